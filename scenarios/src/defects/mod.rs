//! Hand-written mutants: deliberate bugs that the checkers must detect. They are not part of the product.
//! They are defined in `scenarios/defects/` and can be enabled only in the copy of the sources that
//! `cairn-sim mutants` builds.

pub mod text;

use std::fmt;
use std::sync::LazyLock;

use self::text::Definition;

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

    /// Returns the name of the fault profile that exposes the mutant fastest, unless that is `all`.
    pub(crate) fn profile_name(self) -> Option<&'static str> {
        self.definition().profile
    }

    /// Returns the `core` test that detects the mutant, if no simulation run can.
    pub fn test(self) -> Option<&'static str> {
        self.definition().test
    }

    /// Returns its entry in `scenarios/defects/`.
    pub fn definition(self) -> &'static Definition<'static> {
        &DEFINITIONS[usize::from(self.0)]
    }

    /// Returns the number that enables the mutant. 0 means no mutant.
    pub fn number(self) -> u32 {
        u32::from(self.0) + 1
    }

    /// The inverse of [`Defect::number`].
    pub fn numbered(number: u32) -> Defect {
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
/// If this build contains no mutants.
pub fn switch(defect: Option<Defect>) {
    let number = defect.map_or(0, Defect::number);
    #[cfg(feature = "planted")]
    cairn_core::planted::plant(number);
    #[cfg(not(feature = "planted"))]
    assert_eq!(number, 0, "mutants exist only in the copy that `cairn-sim mutants --build` builds");
}
