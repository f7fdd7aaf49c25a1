//! Builds the copy of the sources that contains all mutants, and runs commands in it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};
use serde::Deserialize;

use super::copy::{mutate_sources, workspace, write};
use super::inject::MutatedSource;
use super::{Defect, changes, definition_errors};

/// The name of the copy that contains the hand-written mutants, and the cargo arguments for the package that
/// can enable them.
const MUTANT_COPY: &str = "source";
const PACKAGE: &[&str] = &["--package", "scenarios", "--features", "planted"];
/// The targets that have tests with mutants.
const TESTS: &[&str] = &["--example", "main", "--bin", "cairn-sim"];

/// The cargo arguments for the unit tests of the state machines. Optimizing them would take longer than it
/// saves.
pub(crate) const STATE_MACHINES: &[&str] =
    &["--package", "cairn-core*", "--package", "cairn-consensus", "--profile", "dev"];

/// Builds the copy's `cairn-sim` and replaces this process with it, passing the same arguments. Returns only
/// on failure.
pub(crate) fn exec_mutant_build() -> anyhow::Error {
    match build_program() {
        Ok(program) => {
            let error = Command::new(&program).args(std::env::args_os().skip(1)).exec();
            anyhow::Error::new(error).context(format!("starting {}", program.display()))
        }
        Err(error) => error,
    }
}

/// Builds the copy's `cairn-sim` and returns its path.
///
/// # Errors
/// A mutant does not apply to the sources, or does not compile.
pub(crate) fn build_program() -> anyhow::Result<PathBuf> {
    let mut built = build(&[&["build", "--bin", "cairn-sim"], PACKAGE].concat())?;
    let (_, program) = built.executables.pop().context("cairn-sim was not built")?;
    Ok(program)
}

/// Returns, for each mutant, whether the test that it names passes without it and fails with it.
///
/// # Errors
/// A mutant does not apply to the sources, or does not compile.
pub(crate) fn try_named_tests(defects: &[Defect]) -> anyhow::Result<Vec<bool>> {
    let built = build(&[&["test", "--no-run", "--lib"], STATE_MACHINES].concat())?;
    let passes = |test: &str, number: u32| {
        for (name, program) in &built.executables {
            let output = Command::new(program).arg(test).env("CAIRN_PLANTED", number.to_string()).output();
            if !output.with_context(|| format!("starting the tests of {name}"))?.status.success() {
                return anyhow::Ok(false);
            }
        }
        Ok(true)
    };
    let is_caught = |defect: &Defect| match defect.test() {
        Some(test) => Ok(passes(test, 0)? && !passes(test, defect.number())?),
        None => bail!("{} names no test; omit --tests to detect it by simulation", defect.name()),
    };
    defects.iter().map(is_caught).collect()
}

/// Runs the tests that need mutants, in the copy. Returns only on failure.
pub(crate) fn test() -> anyhow::Error {
    match build(&[&["test", "--no-run"], PACKAGE, TESTS].concat()) {
        Ok(_) => {
            let error = cargo(MUTANT_COPY, &[&["test"], PACKAGE, TESTS].concat()).exec();
            anyhow::Error::new(error).context("starting cargo")
        }
        Err(error) => error,
    }
}

/// Returns the directory for the copies of the sources and their build output.
fn directory() -> PathBuf {
    workspace().join("target/planted")
}

/// Returns a cargo command that runs in the copy named `copy`.
fn cargo(copy: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments);
    if !arguments.contains(&"--profile") {
        command.args(["--profile", if env!("BASE_PROFILE") == "release" { "release" } else { "test" }]);
    }
    command.current_dir(directory().join(copy)).env("CARGO_TARGET_DIR", directory().join("build"));
    command
}

/// The result of building a copy.
#[derive(Debug, Default)]
pub(crate) struct Built {
    /// Programs and tests, with the names of their targets.
    pub(crate) executables: Vec<(String, PathBuf)>,
    /// Compiler errors, each with the number of the mutant whose function body caused it.
    pub(crate) errors: Vec<(Option<u32>, String)>,
    /// Whether the build succeeded.
    pub(crate) succeeded: bool,
}

/// Writes a copy named `copy` that contains the mutated `sources`, and runs cargo in it with `arguments`.
///
/// # Errors
/// A file cannot be written, or cargo cannot be started.
pub(crate) fn compile(
    copy: &str,
    sources: &BTreeMap<&str, MutatedSource>,
    arguments: &[&str],
) -> anyhow::Result<Built> {
    let directory = directory();
    fs::create_dir_all(&directory).with_context(|| format!("creating {}", directory.display()))?;
    // A concurrent process waits here, and then finds the copy already built.
    let lock = File::create(directory.join("lock")).context("locking the copy")?;
    lock.lock().context("locking the copy")?;
    let mut command = cargo(copy, arguments);
    if write(&directory.join(copy), sources).context("copying the sources")? {
        writeln!(std::io::stderr(), "building a copy of the sources with mutants inserted")?;
    } else {
        command.arg("--quiet");
    }
    let mut child = command
        .arg("--message-format=json")
        .stdout(Stdio::piped())
        .spawn()
        .context("starting cargo to build the copy")?;
    let output = child.stdout.take().context("cargo has no output")?;
    let mut built = Built::default();
    for line in BufReader::new(output).lines() {
        let line: Line = serde_json::from_str(&line?).unwrap_or_default();
        if let (Some(target), Some(executable)) = (line.target, line.executable) {
            built.executables.push((target.name, executable));
        }
        if let Some(message) = line.message.filter(|message| message.level.starts_with("error")) {
            built.errors.push((responsible_mutant(&message, sources), message.rendered.unwrap_or_default()));
        }
    }
    built.succeeded = child.wait()?.success();
    Ok(built)
}

/// Writes the copy with all hand-written mutants and builds it.
fn build(arguments: &[&str]) -> anyhow::Result<Built> {
    let (_, changes) = changes();
    let Ok(sources) = mutate_sources(&changes) else {
        bail!(
            "some mutants do not apply to the sources; update their definitions:\n{}",
            definition_errors().join("\n")
        );
    };
    let built = compile(MUTANT_COPY, &sources, arguments)?;
    let mut err = std::io::stderr().lock();
    for (number, text) in &built.errors {
        if let Some(defect) = number.map(Defect::numbered) {
            writeln!(err, "\n{}: {} does not compile:", defect.definition().at, defect.name())?;
        }
        write!(err, "{text}")?;
    }
    if !built.succeeded {
        bail!("the copy in {} can't be built", directory().join(MUTANT_COPY).display());
    }
    Ok(built)
}

/// The relevant fields of a line of cargo's JSON output.
#[derive(Default, Deserialize)]
struct Line {
    #[serde(default)]
    message: Option<Message>,
    #[serde(default)]
    target: Option<Target>,
    #[serde(default)]
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

#[derive(Deserialize)]
struct Message {
    level: String,
    rendered: Option<String>,
    spans: Vec<Span>,
}

#[derive(Deserialize)]
struct Span {
    file_name: String,
    line_start: usize,
    is_primary: bool,
}

/// Returns the number of the mutant whose function body contains the error.
fn responsible_mutant(message: &Message, sources: &BTreeMap<&str, MutatedSource>) -> Option<u32> {
    let mut spans: Vec<&Span> = message.spans.iter().collect();
    spans.sort_by_key(|span| !span.is_primary);
    spans.into_iter().find_map(|span| {
        let lines = &sources.get(&span.file_name[..])?.lines;
        lines.iter().find(|(lines, _)| lines.contains(&span.line_start)).map(|(_, number)| *number)
    })
}
