//! Planted defects: bugs that the checkers must catch. The product has no trace of them: they are texts in `scenarios/defects/`,
//! which a copy of the sources is built with (`copy`, `cargo`). Only there can they be switched on.

pub mod cargo;
pub mod copy;
pub mod plant;
pub mod text;

use std::fmt;
use std::sync::LazyLock;

use self::copy::Complaint;
use self::plant::Change;
use self::text::{Hunk, Text};
use crate::profile::Profile;

include!(concat!(env!("OUT_DIR"), "/defects.rs"));

/// Whether this program has the defects in it.
pub const PLANTED: bool = cfg!(feature = "planted");

/// All texts. What is wrong with one of them stops whoever asks; the tests read them all.
static TEXTS: LazyLock<Vec<Text<'static>>> = LazyLock::new(|| {
    let read = FILES.iter().map(|(file, text)| text::parse(file, text).unwrap_or_else(|why| panic!("{why}")));
    read.flatten().collect()
});

/// One deliberate bug, known by name to `cairn-sim mutants`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Defect(u16);

impl Defect {
    /// All of them.
    pub fn all() -> impl ExactSizeIterator<Item = Defect> {
        (0..TEXTS.len() as u16).map(Defect)
    }

    /// Those that storms have to catch.
    pub fn of_storms() -> impl Iterator<Item = Defect> {
        Defect::all().filter(|defect| defect.test().is_none())
    }

    /// The defect called `name`.
    pub fn by_name(name: &str) -> Option<Defect> {
        Defect::all().find(|defect| defect.name() == name)
    }

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        self.text().name
    }

    /// What is wrong with it, in a sentence.
    pub fn about(self) -> &'static str {
        self.text().about
    }

    /// The storm under which it shows soonest.
    pub fn profile(self) -> Profile {
        self.text().storm.and_then(|storm| storm.parse().ok()).unwrap_or(Profile::All)
    }

    /// The test of `core` that fails by it, if no storm can show it.
    pub fn test(self) -> Option<&'static str> {
        self.text().test
    }

    fn text(self) -> &'static Text<'static> {
        &TEXTS[usize::from(self.0)]
    }

    /// The number that switches it on: none has 0.
    fn number(self) -> u32 {
        u32::from(self.0) + 1
    }

    fn numbered(number: u32) -> Defect {
        Defect(number as u16 - 1)
    }
}

impl fmt::Debug for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Switches a defect on, or all off, in the machines of this thread.
///
/// # Panics
/// In a program that has none: see [`cargo::hand_over`].
pub fn switch(defect: Option<Defect>) {
    let number = defect.map_or(0, Defect::number);
    #[cfg(feature = "planted")]
    cairn_core::planted::plant(number);
    #[cfg(not(feature = "planted"))]
    assert_eq!(number, 0, "defects are only in the copy that `cairn-sim mutants --build` makes");
}

/// All hunks in the order of their defects, and the changes that they are.
fn changes() -> (Vec<&'static Hunk<'static>>, Vec<Change<'static>>) {
    let numbered = |defect: Defect| defect.text().hunks.iter().map(move |hunk| (hunk, defect.number()));
    let change = |(hunk, number): (&'static Hunk<'static>, u32)| {
        (hunk, Change { number, file: hunk.file, old: &hunk.old, new: &hunk.new })
    };
    Defect::all().flat_map(numbered).map(change).unzip()
}

/// What is wrong with the texts, each with its place and what to do: none if they fit the sources.
pub fn complaints() -> Vec<String> {
    let (hunks, changes) = changes();
    let told = |complaint: Complaint| {
        let hunk = hunks[complaint.change];
        format!("{}: {}: {}", hunk.at, hunk.file, complaint.why)
    };
    let names = Defect::all().filter(|defect| Defect::by_name(defect.name()) != Some(*defect));
    let mut all: Vec<String> = names
        .map(|defect| format!("{}: another defect is called {}", defect.text().at, defect.name()))
        .collect();
    let storms = Defect::all().filter_map(|defect| {
        let why = defect.text().storm?.parse::<Profile>().err()?;
        Some(format!("{}: storm: {why}", defect.text().at))
    });
    all.extend(storms);
    all.extend(copy::planted(&changes).err().into_iter().flatten().map(told));
    all
}

#[cfg(test)]
#[cfg(not(feature = "planted"))]
mod tests {
    use super::*;
    use crate::plan::PlanFile;

    /// What keeps the texts honest when code changes.
    #[test]
    fn every_planted_defect_fits_the_sources() {
        let complaints = complaints();
        assert!(complaints.is_empty(), "mend these texts:\n{}", complaints.join("\n"));
    }

    #[test]
    fn kept_plans_name_defects_that_there_are() {
        let kept = std::fs::read_dir(copy::workspace().join("scenarios/regressions")).unwrap();
        let plans =
            kept.map(|file| file.unwrap().path()).filter(|path| path.extension() == Some("json".as_ref()));
        let unknown: Vec<String> =
            plans.filter_map(|path| Some(PlanFile::load(&path).err()?.to_string())).collect();
        let ways = "rename it there, or in scenarios/defects";
        assert!(unknown.is_empty(), "no text has these names; {ways}:\n{}", unknown.join("\n"));
    }
}
