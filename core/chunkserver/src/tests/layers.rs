//! Checks the chunkserver's structure: folders form layers without cycles, and only a few files at the top
//! can reach all components.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use std::fs;
use std::path::Path;

/// Each folder with the folders that it imports. A folder may import only folders that are listed before it.
const LAYERS: &[(&str, &[&str])] = &[
    ("volume", &[]),
    ("stream", &[]),
    ("journal", &["stream", "volume"]),
    ("replica", &["journal", "stream", "volume"]),
    ("store", &["journal", "replica", "volume"]),
    ("read", &["replica", "store", "volume"]),
    ("quarantine", &["journal", "replica", "store", "volume"]),
    ("maintenance", &["replica", "store", "volume"]),
    ("master", &["journal", "store", "volume"]),
    ("pipeline", &["read", "replica", "store", "stream", "volume"]),
    ("decode", &["read"]),
    ("orders", &["journal", "quarantine", "replica", "store", "volume"]),
    ("recovery", &["journal", "master", "quarantine", "replica", "store", "volume"]),
];

/// The top-level files that every folder may import. They import no folder.
const SHARED: &[&str] = &["context", "event", "out", "request"];

/// The maximum number of files with an `impl` block for `Chunkserver`.
const MAX_MACHINE_FILES: usize = 10;

/// A source file outside the tests.
struct Source {
    /// The module's path below `chunkserver`.
    module: Vec<String>,
    /// The code, without comments and unit tests.
    code: String,
}

impl Source {
    /// The folder or top-level file that the module belongs to; empty for `lib.rs`.
    fn top(&self) -> &str {
        self.module.first().map_or("", String::as_str)
    }

    /// The items of `chunkserver` that the code names by a path.
    fn imports(&self) -> BTreeSet<&str> {
        let root = "super::".repeat(self.module.len().max(1));
        let paths = self.code.match_indices("crate::").chain(self.code.match_indices(&*root));
        let paths = paths.flat_map(|(at, prefix)| first_segments(&self.code[at + prefix.len()..]));
        paths.filter(|name| *name != self.top()).collect()
    }

    fn names_machine(&self) -> bool {
        self.code.split(|c: char| !is_in_identifier(c)).any(|word| word == "Chunkserver")
    }

    fn implements_machine(&self) -> bool {
        self.code
            .lines()
            .any(|line| line.trim_start().starts_with("impl") && line.ends_with(" Chunkserver {"))
    }
}

fn is_in_identifier(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The first segment of a path, or of each path in a `{...}` list.
fn first_segments(path: &str) -> Vec<&str> {
    let segment_at = |at: usize| path[at..].trim_start().split(|c| !is_in_identifier(c)).next().unwrap();
    if !path.starts_with('{') {
        return Vec::from([segment_at(0)]);
    }
    let mut depth = 0;
    let mut segments = Vec::new();
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (c, depth) {
            (_, 0) => break,
            ('{' | ',', 1) => segments.push(segment_at(at + 1)),
            _ => {}
        }
    }
    segments.retain(|segment| !segment.is_empty());
    segments
}

fn read_sources(dir: &Path, parent: &[String], found: &mut Vec<Source>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_string_lossy().to_string();
        let mut module = parent.to_vec();
        module.extend((name != "mod" && name != "lib").then(|| name.clone()));
        if path.is_dir() && name != "tests" {
            read_sources(&path, &module, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let lines: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            found.push(Source { module, code: lines.join("\n") });
        }
    }
}

fn root() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    read_sources(&root(), &[], &mut found);
    found
}

fn is_folder(name: &str) -> bool {
    !name.is_empty() && root().join(name).is_dir()
}

#[test]
fn the_declared_layers_have_no_cycle() {
    for (index, (folder, imports)) in LAYERS.iter().enumerate() {
        for import in *imports {
            let is_lower = LAYERS[..index].iter().any(|(lower, _)| lower == import);
            assert!(
                is_lower,
                "{folder}/ must not import {import}/, which is not below it; emit an Event instead"
            );
        }
    }
}

#[test]
fn each_folder_imports_exactly_its_declared_layers() {
    let sources = sources();
    let folders: BTreeSet<&str> = sources.iter().map(Source::top).filter(|top| is_folder(top)).collect();
    assert_eq!(folders, LAYERS.iter().map(|(folder, _)| *folder).collect(), "list every folder in LAYERS");
    for (folder, declared) in LAYERS {
        let imports = sources.iter().filter(|source| source.top() == *folder).flat_map(Source::imports);
        let actual: BTreeSet<&str> = imports.filter(|import| !SHARED.contains(import)).collect();
        let declared: BTreeSet<&str> = declared.iter().copied().collect();
        assert_eq!(actual, declared, "the imports of {folder}/ differ from LAYERS in {}", file!());
    }
}

#[test]
fn shared_files_import_no_folder() {
    for source in sources().iter().filter(|source| SHARED.contains(&source.top())) {
        let folder = source.imports().into_iter().find(|import| is_folder(import));
        assert_eq!(folder, None, "{}.rs is below all folders and must not import one", source.top());
    }
}

#[test]
fn only_a_few_top_level_files_reach_the_whole_chunkserver() {
    let sources = sources();
    for source in sources.iter().filter(|source| source.names_machine()) {
        let is_component = is_folder(source.top()) || SHARED.contains(&source.top());
        assert!(
            !is_component,
            "{} names Chunkserver; pass it the components that it needs",
            source.module.join("::")
        );
    }
    let files = sources.iter().filter(|source| source.implements_machine()).count();
    assert!((1..=MAX_MACHINE_FILES).contains(&files), "{files} files implement Chunkserver");
}

#[test]
fn nested_import_lists_yield_their_first_segments() {
    assert_eq!(first_segments("store::Store;"), ["store"]);
    assert_eq!(first_segments("{\n    a::{b, c},\n    d,\n};\nuse e::{f, g};"), ["a", "d"]);
}
