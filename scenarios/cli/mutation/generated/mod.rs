//! Generated mutants: one-line changes, derived by rule wherever the source allows (`rules`) and compiled in
//! bulk like the hand-written mutants. A unit test or a simulation run should detect each one that changes
//! behavior (`runner`).

mod programs;
mod rules;
mod runner;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use cairn_core::rng::Rng;
use serde::Serialize;

pub(crate) use self::runner::{MutantTestSettings, Verdict};
use crate::mutation::cargo::{Built, STATE_MACHINES, compile};
use crate::mutation::copy::{mutate_sources, workspace};
use crate::mutation::inject::{Change, MutatedSource};

/// Tests, formatting code and code that only checkers call are not mutated.
const EXCLUDED_PATHS: &[&str] = &["tests", "tests.rs", "fuzz.rs", "display.rs", "promises.rs"];

/// Maximum number of rounds of removing mutants that do not compile.
const ROUNDS: usize = 12;

/// A generated one-line mutant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct GeneratedMutant {
    pub(crate) file: String,
    pub(crate) line: usize,
    /// The original line.
    pub(crate) old: String,
    /// The mutated line; `None` if the line is removed.
    pub(crate) new: Option<String>,
    /// The line, preceded by enough context to make it unique in the file.
    #[serde(skip)]
    window: Vec<String>,
}

impl GeneratedMutant {
    /// Returns the window with the mutation applied.
    fn mutated_window(&self) -> Vec<&str> {
        let above = self.window.len() - 1;
        self.window[..above].iter().map(String::as_str).chain(self.new.as_deref()).collect()
    }
}

/// Samples `count` mutants uniformly from all that these files and folders allow.
///
/// # Errors
/// A source cannot be read.
pub(crate) fn draw(
    source_paths: &[PathBuf],
    count: usize,
    seed: u64,
) -> anyhow::Result<Vec<GeneratedMutant>> {
    let mut candidates = Vec::new();
    for source_path in source_paths {
        let before = candidates.len();
        read(source_path, &mut candidates)?;
        if candidates.len() == before {
            bail!(
                "{}: nothing to mutate; name source files, or folders that contain some",
                source_path.display()
            );
        }
    }
    let mut rng = Rng::stream(seed, "mistakes");
    let mut drawn = Vec::new();
    let mut lines = BTreeSet::new();
    while drawn.len() < count && !candidates.is_empty() {
        let mutant: GeneratedMutant = candidates.swap_remove(rng.below(candidates.len() as u64) as usize);
        if lines.insert((mutant.file.clone(), mutant.line)) {
            drawn.push(mutant);
        }
    }
    Ok(drawn)
}

/// Adds all possible mutants of a source file or folder to `mutants`.
fn read(source_path: &Path, mutants: &mut Vec<GeneratedMutant>) -> anyhow::Result<()> {
    let full_path = workspace().join(source_path);
    if full_path.is_dir() {
        let entries = fs::read_dir(&full_path).with_context(|| format!("reading {}", full_path.display()))?;
        let mut names =
            entries.map(|entry| entry.map(|entry| entry.file_name())).collect::<Result<Vec<_>, _>>()?;
        names.sort();
        names.retain(|name| !EXCLUDED_PATHS.iter().any(|excluded| name == *excluded));
        return names.iter().try_for_each(|name| read(&source_path.join(name), mutants));
    }
    if source_path.extension().is_none_or(|extension| extension != "rs") {
        return Ok(());
    }
    let source =
        fs::read_to_string(&full_path).with_context(|| format!("reading {}", full_path.display()))?;
    let lines: Vec<&str> = source.lines().map(str::trim).collect();
    for mutation in rules::mutations(&source) {
        let Some(window) = window(&lines, mutation.line) else { continue };
        mutants.push(GeneratedMutant {
            file: source_path.to_string_lossy().into_owned(),
            line: mutation.line + 1,
            old: lines[mutation.line].to_owned(),
            new: mutation.new,
            window,
        });
    }
    Ok(())
}

/// Returns a line with as many preceding lines as are needed to make the sequence unique.
fn window(lines: &[&str], line: usize) -> Option<Vec<String>> {
    let non_empty: Vec<&str> = lines.iter().copied().filter(|line| !line.is_empty()).collect();
    let index = lines[..line].iter().filter(|line| !line.is_empty()).count();
    (0..=index).rev().map(|first| &non_empty[first..=index]).take(30).find_map(|window| {
        let count = non_empty.windows(window.len()).filter(|other| *other == window).count();
        (count == 1).then(|| window.iter().map(|line| (*line).to_owned()).collect())
    })
}

/// A built copy of the sources with generated mutants. Each is enabled by its position in the list, counted
/// from 1.
#[derive(Debug)]
pub(crate) struct MutantBuild {
    /// The mutants that compile.
    pub(crate) mutants: Vec<GeneratedMutant>,
    built: Built,
}

impl MutantBuild {
    /// Inserts the first `count` mutants that compile, and builds `cairn-sim` and the state machines' tests.
    ///
    /// # Errors
    /// The sources cannot be built.
    pub(crate) fn build(
        mut mutants: Vec<GeneratedMutant>,
        count: usize,
        log: impl Fn(&str),
    ) -> anyhow::Result<MutantBuild> {
        for _ in 0..ROUNDS {
            let texts: Vec<(Vec<&str>, Vec<&str>)> = mutants
                .iter()
                .map(|m| (m.window.iter().map(String::as_str).collect(), m.mutated_window()))
                .collect();
            let changes: Vec<Change<'_>> = (1..)
                .zip(mutants.iter().zip(&texts))
                .map(|(number, (mutant, (old, new)))| Change { number, file: &mutant.file, old, new })
                .collect();
            let rejected: BTreeSet<usize> = match mutate_sources(&changes) {
                Err(definition_errors) => definition_errors.into_iter().map(|error| error.change).collect(),
                Ok(sources) => {
                    let built = build_all(&sources, mutants.len() > count)?;
                    if built.succeeded && mutants.len() > count {
                        mutants.truncate(count);
                        continue;
                    }
                    if built.succeeded {
                        return Ok(MutantBuild { mutants, built });
                    }
                    let blamed = built.errors.iter().filter_map(|(number, _)| Some((*number)? as usize - 1));
                    let blamed: BTreeSet<usize> = blamed.collect();
                    if blamed.is_empty() {
                        let texts: Vec<&str> = built.errors.iter().map(|(_, text)| text.as_str()).collect();
                        bail!("the copy can't be built:\n{}", texts.join("\n"));
                    }
                    blamed
                }
            };
            log(&format!("skipping {} of {} mutants, which do not compile", rejected.len(), mutants.len()));
            let mut index = 0..;
            mutants.retain(|_| !rejected.contains(&index.next().unwrap_or_default()));
        }
        bail!("some mutants still do not compile after {ROUNDS} rounds; try another --draw")
    }
}

/// Builds `cairn-sim` and the state machines' tests, stopping at the first step that fails.
fn build_all(sources: &BTreeMap<&str, MutatedSource>, only_check: bool) -> anyhow::Result<Built> {
    let steps = [
        // The fastest way to find what does not compile.
        [&["check"], STATE_MACHINES].concat(),
        ["build", "--package", "scenarios", "--bin", "cairn-sim"].to_vec(),
        [&["test", "--no-run"], STATE_MACHINES].concat(),
    ];
    let mut combined = Built::default();
    for arguments in steps {
        let built = compile("mistakes", sources, &arguments)?;
        combined.executables.extend(built.executables);
        combined.errors = built.errors;
        combined.succeeded = built.succeeded;
        if !combined.succeeded || only_check {
            break;
        }
    }
    Ok(combined)
}
