//! Enforces the structure of the master: its modules form layers, and only the routing code can reach all
//! components.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use std::fs;
use std::path::Path;

/// The modules of the master, lowest layer first. A module may import only from lower layers, so there is no
/// cycle.
const LAYERS: &[&[&str]] = &[
    &["caller"],
    &["access", "locations", "log"],
    &["context", "raft"],
    &["servers"],
    &["cluster"],
    &["class_scan", "history", "lock_queues", "repair", "reports", "requests", "tails"],
    &["delegations", "seal", "stripes"],
    &["balance", "compaction", "deletion", "drain", "reads", "snapshots"],
    &["class_progress", "gc", "grants"],
    &["space"],
    &["duties"],
    &["status"],
    &["machine"],
];

/// The root module, which declares `Master`.
const ROOT: &str = "lib";
/// The names of the root module that every layer may import.
const SHARED: &[&str] = &["MasterEffects", "read_record"];
const MAX_MASTER_FILES: usize = 8;

/// A source file without its comments and tests.
struct Source {
    /// Relative to the master's folder.
    path: String,
    code: String,
}

impl Source {
    /// The top-level module that the file belongs to.
    fn module(&self) -> &str {
        word(&self.path)
    }

    /// The first segments of all paths that start at the master's root module.
    fn imports(&self) -> BTreeSet<&str> {
        let depth = self.path.matches('/').count() + usize::from(!self.path.ends_with("/mod.rs"));
        let relative_root = "super::".repeat(depth);
        let mut names = BTreeSet::new();
        for (at, root) in self.code.match_indices("crate::").chain(self.code.match_indices(&*relative_root)) {
            let rest = &self.code[at + root.len()..];
            match rest.strip_prefix('{') {
                Some(list) => names.extend(first_segments(list)),
                None => names.extend([word(rest)]),
            }
        }
        names.remove("super");
        names
    }

    /// Whether the file has an inherent or trait `impl` block for `Master`.
    fn implements_master(&self) -> bool {
        let mut headers = self.code.lines().map(str::trim_start).filter(|line| word(line) == "impl");
        headers.any(|header| header.split(is_separator).any(|name| name == "Master"))
    }
}

fn is_separator(c: char) -> bool {
    !c.is_alphanumeric() && c != '_'
}

fn word(text: &str) -> &str {
    text.split(is_separator).next().unwrap_or_default()
}

/// The first segment of each path in a `use` list. `list` starts behind the opening brace.
fn first_segments(list: &str) -> Vec<&str> {
    let mut depth = 0;
    let mut starts = Vec::from([0]);
    for (at, c) in list.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => starts.push(at + 1),
            _ => {}
        }
    }
    starts.into_iter().map(|at| word(list[at..].trim_start())).filter(|name| !name.is_empty()).collect()
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut pending = Vec::from([root.clone()]);
    let mut found = Vec::new();
    while let Some(path) = pending.pop() {
        if path.file_stem().unwrap().to_string_lossy().ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let lines: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
            let path = path.strip_prefix(&root).unwrap().to_string_lossy().to_string();
            found.push(Source { path, code: lines.join("\n") });
        }
    }
    found
}

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|modules| modules.contains(&module))
}

#[test]
fn every_module_has_a_layer() {
    let sources = sources();
    let found: BTreeSet<&str> = sources.iter().map(Source::module).filter(|module| *module != ROOT).collect();
    assert_eq!(found, LAYERS.concat().into_iter().collect(), "update LAYERS in {}", file!());
}

#[test]
fn components_import_only_from_lower_layers() {
    for source in sources().iter().filter(|source| ![ROOT, "machine"].contains(&source.module())) {
        let own = source.module();
        for import in source.imports().into_iter().filter(|name| *name != own && !SHARED.contains(name)) {
            assert!(
                layer(import).is_some() && layer(import) < layer(own),
                "{} imports master::{import}, which is not in a lower layer. Emit a ComponentEvent, or let machine/ pass the value in",
                source.path,
            );
        }
    }
}

#[test]
fn only_a_few_routing_files_implement_master() {
    let sources = sources();
    let files: Vec<&str> =
        sources.iter().filter(|source| source.implements_master()).map(|source| &*source.path).collect();
    assert!((1..=MAX_MASTER_FILES).contains(&files.len()), "Master is implemented in {files:?}");
    assert!(
        files.iter().all(|path| [ROOT, "machine"].contains(&word(path))),
        "Master is implemented in {files:?}"
    );
}

#[test]
fn imports_and_impl_blocks_are_recognized_in_every_form() {
    let code = "use crate::{a::{x, y}, b};\nuse super::super::c::Z;\nuse super::sibling;\nimpl<T> Trait for Master<T> {}";
    let source = Source { path: "seal/votes.rs".into(), code: code.into() };
    assert_eq!(source.imports(), BTreeSet::from(["a", "b", "c"]));
    assert!(source.implements_master());
    let source = Source { path: "seal/mod.rs".into(), code: "use super::d;\nimpl MasterSetup {}".into() };
    assert_eq!(source.imports(), BTreeSet::from(["d"]));
    assert!(!source.implements_master());
}
