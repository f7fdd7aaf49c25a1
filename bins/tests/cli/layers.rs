//! Enforces the structure of the programs and the tools: in each of these folders, the modules form layers.

use std::path::Path;

use cairn_core_testkit::layers::unlayered_modules;

const FOLDERS: [(&str, &str); 5] = [
    ("src", "crate::"),
    ("src/bin/cairn", "crate::"),
    ("tools/src", "crate::"),
    ("tools/src/bench", "crate::bench::"),
    ("tools/src/chaos", "crate::chaos::"),
];

#[test]
fn modules_have_no_import_cycle() {
    for (folder, path) in FOLDERS {
        let modules = unlayered_modules(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), path);
        assert!(modules.is_empty(), "in {folder}, {modules:?} import each other or their parent module");
    }
}

#[test]
fn cycles_and_imports_from_the_parent_are_found() {
    let folder = tempfile::tempdir().unwrap();
    for (name, code) in [
        ("mod", "use self::{a, b, c, d, e};"),
        ("a", "use super::b::B;"),
        ("b", "use crate::top::a::A;"),
        ("c", "use super::CONSTANT;"),
        ("d", "use crate::a::Unrelated;"),
        ("e", "use super::d::D;"),
    ] {
        std::fs::write(folder.path().join(format!("{name}.rs")), code).unwrap();
    }
    assert_eq!(Vec::from_iter(unlayered_modules(folder.path().into(), "crate::top::")), ["a", "b", "c"]);
}
