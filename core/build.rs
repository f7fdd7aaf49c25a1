//! Collects the names of all coverage marks (`src/coverage.rs`) and limits from the source, so that each name
//! is written only where it is used. Also hashes the source, to name the build in recordings.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "a build script is not a state machine"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

#[derive(Default)]
struct Declarations {
    marks: BTreeSet<String>,
    /// The minimum of each limit.
    limits: BTreeMap<String, u64>,
    /// The text of each source file.
    sources: BTreeMap<PathBuf, String>,
}

fn main() -> io::Result<()> {
    let mut found = Declarations::default();
    for part in ["types", "catalog", "consensus", "master", "chunkserver", "client", "mount"] {
        find(&Path::new(part).join("src"), &mut found)?;
    }
    find(Path::new("src/recording"), &mut found)?;
    println!("cargo::rustc-env=CAIRN_BUILD={}", describe_build(&found)?);
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(out.join("marks.rs"), format!("{:?}", Vec::from_iter(found.marks)))?;
    fs::write(out.join("limits.rs"), format!("{:?}", Vec::from_iter(found.limits)))
}

/// The compiler and the architecture count too, because they determine what `Hash` writes.
fn describe_build(found: &Declarations) -> io::Result<String> {
    let mut hasher = DefaultHasher::new();
    found.sources.hash(&mut hasher);
    let version = Command::new(env::var_os("RUSTC").unwrap_or_default()).arg("--version").output()?.stdout;
    let version = String::from_utf8_lossy(&version);
    let compiler = version.split_whitespace().nth(1).unwrap_or_default();
    let architecture = env::var("CARGO_CFG_TARGET_ARCH").unwrap_or_default();
    Ok(format!("sources {:016x}, Rust {compiler}, {architecture}", hasher.finish()))
}

fn find(path: &Path, found: &mut Declarations) -> io::Result<()> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return Ok(());
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| find(&entry?.path(), found));
    }
    if path.extension().is_some_and(|extension| extension == "rs") {
        println!("cargo::rerun-if-changed={}", path.display());
        let source = fs::read_to_string(path)?;
        let calls = source.split("reached!(\"").skip(1);
        found.marks.extend(calls.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
        for call in source.split("Limit::new(").skip(1) {
            let error = |problem| io::Error::other(format!("{}: {problem}", path.display()));
            let (name, minimum) =
                parse_limit(call).ok_or_else(|| error("a limit's name and minimum must be literals"))?;
            if found.limits.insert(name.to_owned(), minimum).is_some() {
                return Err(error(&format!("a second limit is named {name}")));
            }
        }
        found.sources.insert(path.to_owned(), source);
    }
    Ok(())
}

/// Returns the first and the last argument of a call of `Limit::new`.
fn parse_limit(call: &str) -> Option<(&str, u64)> {
    let arguments = call.split_once(");")?.0.trim().trim_end_matches(',');
    let name = arguments.strip_prefix('"')?.split_once('"')?.0;
    let minimum = arguments.rsplit_once(',')?.1.trim().replace('_', "").parse().ok()?;
    Some((name, minimum))
}
