//! Hand-written mutants: deliberate bugs that the checkers must detect. They are not part of the product.
//! They are defined in `scenarios/defects/` and compiled into a copy of the sources (`copy`, `cargo`), and
//! can be enabled only in that copy.

pub mod cargo;
pub mod copy;
pub mod inject;
pub mod text;

use std::fmt;
use std::sync::LazyLock;

use self::copy::DefinitionError;
use self::inject::Change;
use self::text::{Definition, Hunk};
use crate::profile::Profile;

include!(concat!(env!("OUT_DIR"), "/defects.rs"));

/// Whether this build contains the mutants.
pub const HAS_MUTANTS: bool = cfg!(feature = "planted");

/// All mutant definitions. A malformed one causes a panic on first use; the tests parse them all.
static DEFINITIONS: LazyLock<Vec<Definition<'static>>> = LazyLock::new(|| {
    let read =
        FILES.iter().map(|(file, text)| text::parse(file, text).unwrap_or_else(|reason| panic!("{reason}")));
    read.flatten().collect()
});

/// A hand-written mutant, which `cairn-sim mutants` identifies by name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Defect(u16);

impl Defect {
    pub fn all() -> impl ExactSizeIterator<Item = Defect> {
        (0..DEFINITIONS.len() as u16).map(Defect)
    }

    /// Returns the mutants that simulation runs must detect.
    pub fn for_simulation() -> impl Iterator<Item = Defect> {
        Defect::all().filter(|defect| defect.test().is_none())
    }

    /// Looks up a mutant by name.
    pub fn by_name(name: &str) -> Option<Defect> {
        Defect::all().find(|defect| defect.name() == name)
    }

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        self.definition().name
    }

    /// Returns a one-sentence description of the bug.
    pub fn about(self) -> &'static str {
        self.definition().about
    }

    /// Returns the fault profile that exposes the mutant fastest.
    pub fn profile(self) -> Profile {
        self.definition().profile.and_then(|profile| profile.parse().ok()).unwrap_or(Profile::All)
    }

    /// Returns the `core` test that detects the mutant, if no simulation run can.
    pub fn test(self) -> Option<&'static str> {
        self.definition().test
    }

    fn definition(self) -> &'static Definition<'static> {
        &DEFINITIONS[usize::from(self.0)]
    }

    /// Returns the number that enables the mutant. 0 means no mutant.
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

/// Enables one mutant, or disables all, for the state machines on this thread.
///
/// # Panics
/// If this build contains no mutants: see [`cargo::exec_mutant_build`].
pub fn switch(defect: Option<Defect>) {
    let number = defect.map_or(0, Defect::number);
    #[cfg(feature = "planted")]
    cairn_core::planted::plant(number);
    #[cfg(not(feature = "planted"))]
    assert_eq!(number, 0, "mutants exist only in the copy that `cairn-sim mutants --build` builds");
}

/// Returns all hunks in the order of their mutants, and the corresponding changes.
fn changes() -> (Vec<&'static Hunk<'static>>, Vec<Change<'static>>) {
    let numbered = |defect: Defect| defect.definition().hunks.iter().map(move |hunk| (hunk, defect.number()));
    let change = |(hunk, number): (&'static Hunk<'static>, u32)| {
        (hunk, Change { number, file: hunk.file, old: &hunk.old, new: &hunk.new })
    };
    Defect::all().flat_map(numbered).map(change).unzip()
}

/// Returns the problems with the mutant definitions, each with its location and a remedy. The list is empty
/// if all apply to the sources.
pub fn definition_errors() -> Vec<String> {
    let (hunks, changes) = changes();
    let describe = |error: DefinitionError| {
        let hunk = hunks[error.change];
        format!("{}: {}: {}", hunk.at, hunk.file, error.reason)
    };
    let duplicates = Defect::all().filter(|defect| Defect::by_name(defect.name()) != Some(*defect));
    let mut errors: Vec<String> = duplicates
        .map(|defect| {
            format!("{}: another mutant is already named {}", defect.definition().at, defect.name())
        })
        .collect();
    let bad_profiles = Defect::all().filter_map(|defect| {
        let reason = defect.definition().profile?.parse::<Profile>().err()?;
        Some(format!("{}: storm: {reason}", defect.definition().at))
    });
    errors.extend(bad_profiles);
    errors.extend(copy::mutate_sources(&changes).err().into_iter().flatten().map(describe));
    errors
}

#[cfg(test)]
#[cfg(not(feature = "planted"))]
mod tests {
    use super::*;
    use crate::plan::PlanFile;

    /// Keeps the mutant definitions in step with the code.
    #[test]
    fn every_planted_defect_fits_the_sources() {
        let errors = definition_errors();
        assert!(errors.is_empty(), "update these mutant definitions:\n{}", errors.join("\n"));
    }

    #[test]
    fn regression_plans_name_existing_mutants() {
        let entries = std::fs::read_dir(copy::workspace().join("scenarios/regressions")).unwrap();
        let plans =
            entries.map(|file| file.unwrap().path()).filter(|path| path.extension() == Some("json".as_ref()));
        let unknown: Vec<String> =
            plans.filter_map(|path| Some(PlanFile::load(&path).err()?.to_string())).collect();
        let remedy = "rename them in the plans or in scenarios/defects";
        assert!(unknown.is_empty(), "plans name unknown mutants; {remedy}:\n{}", unknown.join("\n"));
    }
}
