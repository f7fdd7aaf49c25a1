//! Writes a copy of the workspace's sources with mutants inserted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::inject::{Change, MutatedSource, mutate};

/// Returns the root of the workspace that this program was built from.
pub(crate) fn workspace() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().unwrap_or(package)
}

/// Directories that are not copied. Cargo finds the workspace's `.cargo` settings in a parent directory of
/// the copy.
const EXCLUDED_PATHS: &[&str] = &["target", ".git", ".cargo", "node_modules"];

/// With this number instead of a mutant's, each thread prints the mutants whose functions it enters.
pub(crate) const REPORT_ENTRIES: u32 = u32::MAX;

/// Path and source of the module that tells mutated functions which mutant is enabled.
const SWITCH: (&str, &str) = (
    "core/types/src/planted.rs",
    "//! Which planted change is on in this thread.
extern crate std;

std::thread_local! {
    static ON: std::cell::Cell<u32> = std::cell::Cell::new(named());
}

/// What the process was started with, for programs that can't switch.
fn named() -> u32 {
    std::env::var(\"CAIRN_PLANTED\").ok().and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Whether it is `number`.
#[inline]
pub fn is(number: u32) -> bool {
    let on = ON.get();
    if on == u32::MAX {
        report_entry(number);
    }
    on == number
}

/// Prints that this thread has entered the function of a mutant, the first time that it does.
#[cold]
fn report_entry(number: u32) {
    std::thread_local! {
        static ENTERED: std::cell::RefCell<std::collections::BTreeSet<u32>> = Default::default();
    }
    if ENTERED.try_with(|entered| entered.borrow_mut().insert(number)) == Ok(true) {
        let line = std::format!(\"entered {number} {}\\n\", std::thread::current().name().unwrap_or_default());
        let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
    }
}

/// Switches `number` on and every other one off.
pub fn plant(number: u32) {
    ON.set(number);
}
",
);

/// The root of the crate that contains that module.
const ROOT: &str = "core/types/src/lib.rs";

/// A change that cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DefinitionError {
    /// Index in the list of changes.
    pub(crate) change: usize,
    /// The reason, and how to fix it.
    pub(crate) reason: String,
}

/// Applies `changes` to the workspace's sources in memory, and returns each mutated file by its path.
///
/// # Errors
/// Some changes cannot be applied.
pub(crate) fn mutate_sources<'a>(
    changes: &[Change<'a>],
) -> Result<BTreeMap<&'a str, MutatedSource>, Vec<DefinitionError>> {
    let mut by_file: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (i, change) in changes.iter().enumerate() {
        by_file.entry(change.file).or_default().push(i);
    }
    let mut mutated = BTreeMap::new();
    let mut errors = Vec::new();
    for (file, indexes) in by_file {
        let switch = if file.starts_with("core/types/") {
            "crate::planted::is"
        } else if file.starts_with("core/") {
            "cairn_core_types::planted::is"
        } else {
            "cairn_core::planted::is"
        };
        let file_changes: Vec<Change<'_>> = indexes.iter().map(|i| changes[*i]).collect();
        let result = match fs::read_to_string(workspace().join(file)) {
            Ok(source) => mutate(&source, switch, &file_changes),
            Err(error) => {
                Err(vec![(0, format!("cannot read the file ({error}); name an existing source file"))])
            }
        };
        match result {
            Ok(source) => {
                mutated.insert(file, source);
            }
            Err(reasons) => {
                errors.extend(
                    reasons.into_iter().map(|(i, reason)| DefinitionError { change: indexes[i], reason }),
                );
            }
        }
    }
    if errors.is_empty() { Ok(mutated) } else { Err(errors) }
}

/// Updates `to` to be a copy of the workspace with the mutated sources, and returns whether anything changed.
/// Unchanged files are not rewritten, which keeps rebuilds small.
///
/// # Errors
/// A file cannot be read or written.
pub(crate) fn write(to: &Path, mutated: &BTreeMap<&str, MutatedSource>) -> io::Result<bool> {
    let workspace = workspace();
    let mut files = BTreeSet::new();
    let mut differs = false;
    list(workspace, Path::new(""), &mut files)?;
    for file in &files {
        let mut bytes = match file.to_str().and_then(|file| mutated.get(file)) {
            Some(source) => source.text.clone().into_bytes(),
            None => fs::read(workspace.join(file))?,
        };
        if file.starts_with("core") && file.ends_with("src/lib.rs") {
            // Duplicated function bodies would repeat every warning.
            bytes.splice(0..0, *b"#![allow(warnings)]\n");
        }
        if file == Path::new(ROOT) {
            bytes.extend_from_slice(b"pub mod planted;\n");
        }
        differs |= write_if_changed(&to.join(file), &bytes)?;
    }
    differs |= write_if_changed(&to.join(SWITCH.0), SWITCH.1.as_bytes())?;
    files.insert(SWITCH.0.into());
    let mut existing = BTreeSet::new();
    list(to, Path::new(""), &mut existing)?;
    for file in existing.difference(&files) {
        fs::remove_file(to.join(file))?;
        differs = true;
    }
    Ok(differs)
}

fn write_if_changed(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    if fs::read(path).is_ok_and(|existing| existing == bytes) {
        return Ok(false);
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, bytes).map(|()| true)
}

/// Adds the paths of all files in `directory` of `root`.
fn list(root: &Path, directory: &Path, files: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(root.join(directory))? {
        let entry = entry?;
        if EXCLUDED_PATHS.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        let path = directory.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            list(root, &path, files)?;
        } else if kind.is_file() {
            files.insert(path);
        }
    }
    Ok(())
}
