//! Mistakes that nobody chose: changes of one line, made by rule wherever a source allows it (`rules`), and planted many at once as the
//! known defects are. A quick test or a storm has to notice each that makes a difference (`trial`).

mod rules;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use cairn_core::rng::Rng;
use serde::Serialize;

pub use self::trial::{Trial, Verdict};
use crate::defects::cargo::{Built, compile};
use crate::defects::copy::{planted, workspace};
use crate::defects::plant::{Change, Planted};

/// Tests and texts for people are no places for mistakes.
const LEFT_OUT: &[&str] = &["tests", "tests.rs", "fuzz.rs", "display.rs", "model_tests.rs"];

/// How often what does not compile is taken out before somebody has to look.
const ROUNDS: usize = 12;

/// A line that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Mistake {
    /// The source.
    pub file: String,
    /// The line's number there.
    pub line: usize,
    /// What stands there.
    pub old: String,
    /// What would; `None`: it is left out.
    pub new: Option<String>,
    /// The lines above it that make it the only one of its kind, and itself.
    #[serde(skip)]
    window: Vec<String>,
}

impl Mistake {
    /// The window with the mistake in it.
    fn wrong(&self) -> Vec<&str> {
        let above = self.window.len() - 1;
        self.window[..above].iter().map(String::as_str).chain(self.new.as_deref()).collect()
    }
}

/// `count` of all mistakes that could be made in these files and folders, drawn evenly.
///
/// # Errors
/// Something can't be read.
pub fn draw(places: &[PathBuf], count: usize, seed: u64) -> anyhow::Result<Vec<Mistake>> {
    let mut all = Vec::new();
    for place in places {
        let before = all.len();
        read(place, &mut all)?;
        if all.len() == before {
            bail!(
                "{}: nothing could be wrong there; name sources, or folders that have some",
                place.display()
            );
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

/// All mistakes that could be made in a source, or in those of a folder.
fn read(place: &Path, found: &mut Vec<Mistake>) -> anyhow::Result<()> {
    let at = workspace().join(place);
    if at.is_dir() {
        let entries = fs::read_dir(&at).with_context(|| format!("reading {}", at.display()))?;
        let mut names =
            entries.map(|entry| entry.map(|entry| entry.file_name())).collect::<Result<Vec<_>, _>>()?;
        names.sort();
        names.retain(|name| !LEFT_OUT.iter().any(|left_out| name == *left_out));
        return names.iter().try_for_each(|name| read(&place.join(name), found));
    }
    if place.extension().is_none_or(|extension| extension != "rs") {
        return Ok(());
    }
    let source = fs::read_to_string(&at).with_context(|| format!("reading {}", at.display()))?;
    let lines: Vec<&str> = source.lines().map(str::trim).collect();
    for slip in rules::slips(&source) {
        let Some(window) = window(&lines, slip.line) else { continue };
        found.push(Mistake {
            file: place.to_string_lossy().into_owned(),
            line: slip.line + 1,
            old: lines[slip.line].to_owned(),
            new: slip.new,
            window,
        });
    }
    Ok(())
}

/// A line and those above it, as many as it takes for them to stand there once.
fn window(lines: &[&str], line: usize) -> Option<Vec<String>> {
    let there: Vec<&str> = lines.iter().copied().filter(|line| !line.is_empty()).collect();
    let place = lines[..line].iter().filter(|line| !line.is_empty()).count();
    (0..=place).rev().map(|first| &there[first..=place]).take(30).find_map(|window| {
        let count = there.windows(window.len()).filter(|other| *other == window).count();
        (count == 1).then(|| window.iter().map(|line| (*line).to_owned()).collect())
    })
}

/// A copy of the sources that has some mistakes, each behind its place in the list, counted from 1.
#[derive(Debug)]
pub struct Copy {
    /// Those that compile.
    pub mistakes: Vec<Mistake>,
    /// What was built.
    built: Built,
}

impl Copy {
    /// Plants the first `count` mistakes that compile, and builds `cairn-sim` and the tests of the machines.
    ///
    /// # Errors
    /// The sources can't be built.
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
                    if built.is_whole && mistakes.len() > count {
                        mistakes.truncate(count);
                        continue;
                    }
                    if built.is_whole {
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
            told(&format!(
                "{} of {} mistakes don't compile, and are left out",
                refused.len(),
                mistakes.len()
            ));
            let mut place = 0..;
            mistakes.retain(|_| !refused.contains(&place.next().unwrap_or_default()));
        }
        bail!("after {ROUNDS} rounds there are still mistakes that don't compile; draw others with --draw")
    }
}

/// Builds `cairn-sim` and the tests of the machines, or as much of that as compiles.
fn build_all(sources: &BTreeMap<&str, Planted>, only_check: bool) -> anyhow::Result<Built> {
    let machines = ["--package", "cairn-core", "--package", "cairn-consensus"];
    let steps = [
        // This says quickest what does not compile.
        [&["check"], &machines[..]].concat(),
        ["build", "--package", "scenarios", "--bin", "cairn-sim"].to_vec(),
        [&["test", "--no-run"], &machines[..]].concat(),
    ];
    let mut all = Built::default();
    for arguments in steps {
        let built = compile("mistakes", sources, &arguments)?;
        all.executables.extend(built.executables);
        (all.errors, all.is_whole) = (built.errors, built.is_whole);
        if !all.is_whole || only_check {
            break;
        }
    }
    Ok(all)
}
