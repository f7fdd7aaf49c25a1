//! Mutation testing: builds a copy of the sources that has bugs behind a switch, and checks that they are
//! detected.

pub(crate) mod cargo;
pub(crate) mod copy;
pub(crate) mod generated;
pub(crate) mod inject;
pub(crate) mod verdicts;

use scenarios::defects::Defect;
use scenarios::defects::text::Hunk;
use scenarios::plan::profile::Profile;

use self::copy::DefinitionError;
use self::inject::Change;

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
pub(crate) fn definition_errors() -> Vec<String> {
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
    use scenarios::plan::PlanFile;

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
