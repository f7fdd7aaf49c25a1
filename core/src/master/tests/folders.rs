//! Enforces which folders of the master may use which. A reader of one folder must know those that it uses,
//! so a new dependency has to be a deliberate decision.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use std::fs;
use std::path::Path;

/// Each folder with the folders that it may use. A comment justifies each cycle.
const USES: &[(&str, &[&str])] = &[
    ("catalog", &[]),
    // A checkpoint must not discard entries that a follower needs after the checkpoint that it is receiving.
    ("log", &["catalog", "raft"]),
    ("raft", &["catalog", "log"]),
    ("access", &["catalog"]),
    // Replica reports are evaluated at once, and seals, copies and drops are orders to servers.
    ("servers", &["access", "catalog", "chunks", "log", "raft"]),
    ("chunks", &["access", "catalog", "log", "servers"]),
];

/// Fields of [`super::super::Master`], each with the folder that defines its type.
const PARTS: &[(&str, &str)] = &[
    ("access", "access"),
    ("catalog", "catalog"),
    ("checkpoints", "log"),
    ("chunks", "chunks"),
    ("group", "raft"),
    ("log", "log"),
    ("servers", "servers"),
    ("witnesses", "servers"),
];

/// A source file without comments, tests and indentation, and its depth below its folder.
struct Source {
    folder: &'static str,
    name: String,
    depth: usize,
    text: String,
}

fn read(folder: &'static str, path: &Path, depth: usize, found: &mut Vec<Source>) {
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_string_lossy().to_string();
        if name.ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            read(folder, &path, depth + 1, found);
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod ").next().unwrap();
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        // Indentation is removed, so mark the end of each top-level block with a newline.
        let text = lines.map(|line| if line == "}" { "\n" } else { line.trim() }).collect();
        found.push(Source { folder, depth: depth + usize::from(name != "mod"), name, text });
    }
}

impl Source {
    /// Returns the text of each `impl Master` block in this file.
    fn methods(&self) -> impl Iterator<Item = &str> {
        self.text.split("impl Master {").skip(1).map(|rest| rest.split('\n').next().unwrap())
    }

    /// Folders that are imported, or named by a path.
    fn imports(&self) -> Vec<&str> {
        let above = "super::".repeat(self.depth + 1);
        let mut names = Vec::new();
        for (at, root) in self.text.match_indices("crate::master::").chain(self.text.match_indices(&*above)) {
            if !self.text[..at].ends_with("super::") {
                names.push(&self.text[at + root.len()..]);
            }
        }
        let several = |names: &str| names.starts_with('{');
        let braces = names.iter().filter(|names| several(names)).flat_map(|names| {
            names[1..].split('}').next().unwrap_or_default().split(',').map(str::trim).collect::<Vec<_>>()
        });
        braces.chain(names.iter().filter(|names| !several(names)).copied()).map(word).collect()
    }
}

fn word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

#[test]
fn folders_use_only_those_that_they_may() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/master");
    let mut sources = Vec::new();
    for (folder, _) in USES {
        read(folder, &root.join(folder), 0, &mut sources);
    }
    let mut owners = BTreeMap::new();
    for source in &sources {
        for methods in source.methods() {
            owners.extend(methods.split("fn ").skip(1).map(|method| (word(method), source.folder)));
        }
    }
    let mut found = BTreeSet::new();
    for source in &sources {
        let mut uses: BTreeMap<&str, String> = BTreeMap::new();
        for import in source.imports() {
            uses.entry(import).or_insert_with(|| format!("it names master::{import}"));
        }
        for used in source.methods().flat_map(|methods| methods.split("self.").skip(1)) {
            let name = word(used);
            let part = PARTS.iter().find(|(part, _)| *part == name).map(|(_, folder)| *folder);
            let owner = if used[name.len()..].starts_with('(') { owners.get(name).copied() } else { part };
            if let Some(folder) = owner {
                uses.entry(folder).or_insert_with(|| format!("it uses self.{name}"));
            }
        }
        let (_, allowed) = USES.iter().find(|(folder, _)| *folder == source.folder).unwrap();
        for (folder, how) in uses {
            if folder == source.folder || !USES.iter().any(|(known, _)| *known == folder) {
                continue;
            }
            assert!(
                allowed.contains(&folder),
                "{}/{}.rs uses {folder}/, a new dependency of {0}/ ({how}). Have machine.rs pass in what is \
            needed, or return actions for {folder}/. Otherwise add the pair to USES in {}, with the reason \
            if it forms a cycle",
                source.folder,
                source.name,
                file!(),
            );
            found.insert((source.folder, folder));
        }
    }
    for (folder, allowed) in USES {
        for used in *allowed {
            assert!(
                found.contains(&(*folder, *used)),
                "{folder}/ no longer uses {used}/: remove that from USES"
            );
        }
    }
}
