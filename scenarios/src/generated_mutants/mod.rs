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

pub use self::runner::{MutantTestSettings, Verdict};
use crate::defects::cargo::{Built, STATE_MACHINES, compile};
use crate::defects::copy::{planted, workspace};
use crate::defects::inject::{Change, Planted};

/// Tests and formatting code are not mutated.
const EXCLUDED_PATHS: &[&str] = &["tests", "tests.rs", "fuzz.rs", "display.rs", "model_tests.rs"];

/// Maximum number of rounds of removing mutants that do not compile.
const ROUNDS: usize = 12;

/// A generated one-line mutant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Mistake {
    pub file: String,
    pub line: usize,
    /// The original line.
    pub old: String,
    /// The mutated line; `None` if the line is removed.
    pub new: Option<String>,
    /// The line, preceded by enough context to make it unique in the file.
    #[serde(skip)]
    window: Vec<String>,
}

impl Mistake {
    /// Returns the window with the mutation applied.
    fn wrong(&self) -> Vec<&str> {
        let above = self.window.len() - 1;
        self.window[..above].iter().map(String::as_str).chain(self.new.as_deref()).collect()
    }
}

/// Samples `count` mutants uniformly from all that these files and folders allow.
///
/// # Errors
/// A source cannot be read.
pub fn draw(places: &[PathBuf], count: usize, seed: u64) -> anyhow::Result<Vec<Mistake>> {
    let mut all = Vec::new();
    for place in places {
        let before = all.len();
        read(place, &mut all)?;
        if all.len() == before {
            bail!("{}: nothing to mutate; name source files, or folders that contain some", place.display());
        }
    }
    let mut rng = Rng::stream(seed, "mistakes");
    let mut drawn = Vec::new();
    let mut lines = BTreeSet::new();
    while drawn.len() < count && !all.is_empty() {
        let mistake: Mistake = all.swap_remove(rng.below(all.len() as u64) as usize);
        if lines.insert((mistake.file.clone(), mistake.line)) {
            drawn.push(mistake);
        }
    }
    Ok(drawn)
}

/// Adds all possible mutants of a source file or folder to `found`.
fn read(place: &Path, found: &mut Vec<Mistake>) -> anyhow::Result<()> {
    let at = workspace().join(place);
    if at.is_dir() {
        let entries = fs::read_dir(&at).with_context(|| format!("reading {}", at.display()))?;
        let mut names =
            entries.map(|entry| entry.map(|entry| entry.file_name())).collect::<Result<Vec<_>, _>>()?;
        names.sort();
        names.retain(|name| !EXCLUDED_PATHS.iter().any(|left_out| name == *left_out));
        return names.iter().try_for_each(|name| read(&place.join(name), found));
    }
    if place.extension().is_none_or(|extension| extension != "rs") {
        return Ok(());
    }
    let source = fs::read_to_string(&at).with_context(|| format!("reading {}", at.display()))?;
    let lines: Vec<&str> = source.lines().map(str::trim).collect();
    for mutation in rules::mutations(&source) {
        let Some(window) = window(&lines, mutation.line) else { continue };
        found.push(Mistake {
            file: place.to_string_lossy().into_owned(),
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
    let there: Vec<&str> = lines.iter().copied().filter(|line| !line.is_empty()).collect();
    let place = lines[..line].iter().filter(|line| !line.is_empty()).count();
    (0..=place).rev().map(|first| &there[first..=place]).take(30).find_map(|window| {
        let count = there.windows(window.len()).filter(|other| *other == window).count();
        (count == 1).then(|| window.iter().map(|line| (*line).to_owned()).collect())
    })
}

/// A built copy of the sources with generated mutants. Each is enabled by its position in the list, counted
/// from 1.
#[derive(Debug)]
pub struct Copy {
    /// The mutants that compile.
    pub mistakes: Vec<Mistake>,
    built: Built,
}

impl Copy {
    /// Inserts the first `count` mutants that compile, and builds `cairn-sim` and the state machines' tests.
    ///
    /// # Errors
    /// The sources cannot be built.
    pub fn build(mut mistakes: Vec<Mistake>, count: usize, told: impl Fn(&str)) -> anyhow::Result<Copy> {
        for _ in 0..ROUNDS {
            let texts: Vec<(Vec<&str>, Vec<&str>)> =
                mistakes.iter().map(|m| (m.window.iter().map(String::as_str).collect(), m.wrong())).collect();
            let changes: Vec<Change<'_>> = (1..)
                .zip(mistakes.iter().zip(&texts))
                .map(|(number, (mistake, (old, new)))| Change { number, file: &mistake.file, old, new })
                .collect();
            let refused: BTreeSet<usize> = match planted(&changes) {
                Err(complaints) => complaints.into_iter().map(|complaint| complaint.change).collect(),
                Ok(sources) => {
                    let built = build_all(&sources, mistakes.len() > count)?;
                    if built.succeeded && mistakes.len() > count {
                        mistakes.truncate(count);
                        continue;
                    }
                    if built.succeeded {
                        return Ok(Copy { mistakes, built });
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
            told(&format!("skipping {} of {} mutants, which do not compile", refused.len(), mistakes.len()));
            let mut place = 0..;
            mistakes.retain(|_| !refused.contains(&place.next().unwrap_or_default()));
        }
        bail!("some mutants still do not compile after {ROUNDS} rounds; try another --draw")
    }
}

/// Builds `cairn-sim` and the state machines' tests, stopping at the first step that fails.
fn build_all(sources: &BTreeMap<&str, Planted>, only_check: bool) -> anyhow::Result<Built> {
    let steps = [
        // The fastest way to find what does not compile.
        [&["check"], STATE_MACHINES].concat(),
        ["build", "--package", "scenarios", "--bin", "cairn-sim"].to_vec(),
        [&["test", "--no-run"], STATE_MACHINES].concat(),
    ];
    let mut all = Built::default();
    for arguments in steps {
        let built = compile("mistakes", sources, &arguments)?;
        all.executables.extend(built.executables);
        all.errors = built.errors;
        all.succeeded = built.succeeded;
        if !all.succeeded || only_check {
            break;
        }
    }
    Ok(all)
}
