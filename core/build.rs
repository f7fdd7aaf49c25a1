//! Collects the names of all coverage marks (`src/coverage.rs`) from the source, so that each name is written
//! only where it is reached.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "a build script is not a state machine"
)]

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let mut names = BTreeSet::new();
    for part in ["types", "catalog", "master", "chunkserver", "client", "mount"] {
        find(&Path::new(part).join("src"), &mut names)?;
    }
    let out = env::var_os("OUT_DIR").unwrap_or_default();
    fs::write(Path::new(&out).join("marks.rs"), format!("{:?}", Vec::from_iter(names)))
}

fn find(path: &Path, names: &mut BTreeSet<String>) -> io::Result<()> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return Ok(());
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| find(&entry?.path(), names));
    }
    if path.extension().is_some_and(|extension| extension == "rs") {
        println!("cargo::rerun-if-changed={}", path.display());
        let source = fs::read_to_string(path)?;
        let calls = source.split("reached!(\"").skip(1);
        names.extend(calls.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
    }
    Ok(())
}
