//! Checks that the modules of a state machine form layers, and that only its routing code can reach all
//! components.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use std::fs;
use std::path::{Path, PathBuf};

/// The root module and the routing code, which may import everything.
const ROUTING: [&str; 2] = ["lib", "machine"];

/// The intended structure of a state machine's crate.
#[derive(Debug)]
pub struct Structure {
    pub crate_dir: &'static str,
    /// The modules, lowest layer first. A module may import only from lower layers, so there is no cycle.
    pub layers: &'static [&'static [&'static str]],
    /// The names of the root module that every layer may import.
    pub shared: &'static [&'static str],
    /// The name of the state machine's type.
    pub machine: &'static str,
    pub max_machine_files: usize,
}

impl Structure {
    /// Panics if the crate's source code has another structure.
    pub fn check(&self) {
        check_layers(self.crate_dir, self.layers, self.shared);
        let sources = sources(Path::new(self.crate_dir).join("src"));
        let files: Vec<&str> = sources
            .iter()
            .filter(|source| source.implements(self.machine))
            .map(|source| &*source.path)
            .collect();
        let is_routing = files.iter().all(|path| ROUTING.contains(&word(path)));
        assert!(
            is_routing && (1..=self.max_machine_files).contains(&files.len()),
            "{} is implemented in {files:?}",
            self.machine
        );
    }
}

/// Panics unless each module of a crate imports only from lower `layers`, and the `shared` names of its root.
pub fn check_layers(crate_dir: &str, layers: &[&[&str]], shared: &[&str]) {
    let sources = sources(Path::new(crate_dir).join("src"));
    let modules: BTreeSet<&str> =
        sources.iter().map(Source::module).filter(|module| *module != "lib").collect();
    assert_eq!(modules, layers.concat().into_iter().collect(), "list every module in LAYERS");
    let layer = |module| layers.iter().position(|modules| modules.contains(&module));
    for source in sources.iter().filter(|source| !ROUTING.contains(&source.module())) {
        let own = source.module();
        for import in source.imports().into_iter().filter(|name| *name != own && !shared.contains(name)) {
            assert!(
                layer(import).is_some() && layer(import) < layer(own),
                "{} imports {import}, which is not in a lower layer. Emit an event, or let the caller pass the value in",
                source.path,
            );
        }
    }
}

/// Returns the modules of `folder` that fit in no layer, because they lead to an import cycle. An import from
/// the folder's own root is such a cycle. `path` is the folder's module path, such as `crate::bench::`.
pub fn unlayered_modules(folder: PathBuf, path: &str) -> BTreeSet<String> {
    let mut sources = sources(folder);
    sources.retain(|source| !["lib", "main", "mod", "bin"].contains(&source.module()));
    for source in &mut sources {
        let parts = source.code.split(path).map(|part| part.replace("crate::", "outside::"));
        source.code = Vec::from_iter(parts).join("crate::");
    }
    let mut unplaced: BTreeSet<&str> = sources.iter().map(Source::module).collect();
    let mut placed = BTreeSet::new();
    while let Some(module) = unplaced.iter().copied().find(|module| {
        let files = sources.iter().filter(|source| source.module() == *module);
        files.flat_map(Source::imports).all(|import| import == *module || placed.contains(import))
    }) {
        unplaced.remove(module);
        placed.insert(module);
    }
    unplaced.into_iter().map(String::from).collect()
}

/// A source file without its comments and tests.
struct Source {
    /// Relative to `src`.
    path: String,
    code: String,
}

impl Source {
    /// The top-level module that the file belongs to.
    fn module(&self) -> &str {
        word(&self.path)
    }

    /// The first segments of all paths that start at the crate's root module.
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

    /// Whether the file has an inherent or trait `impl` block for `machine`.
    fn implements(&self, machine: &str) -> bool {
        let mut headers = self.code.lines().map(str::trim_start).filter(|line| word(line) == "impl");
        headers.any(|header| header.split(is_separator).any(|name| name == machine))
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

fn sources(root: PathBuf) -> Vec<Source> {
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

#[test]
fn imports_and_impl_blocks_are_recognized_in_every_form() {
    let code = "use crate::{a::{x, y}, b};\nuse super::super::c::Z;\nuse super::sibling;\nimpl<T> Trait for Master<T> {}";
    let source = Source { path: "seal/votes.rs".into(), code: code.into() };
    assert_eq!(source.imports(), BTreeSet::from(["a", "b", "c"]));
    assert!(source.implements("Master"));
    let source = Source { path: "seal/mod.rs".into(), code: "use super::d;\nimpl MasterSetup {}".into() };
    assert_eq!(source.imports(), BTreeSet::from(["d"]));
    assert!(!source.implements("Master"));
}
