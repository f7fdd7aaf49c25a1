//! Requires that the default sweep reaches each coverage mark in enough seeds to detect a bug there.

use cairn_core::coverage::DIRECTED;

use super::*;

const MIN_SEEDS: u64 = 20;
/// A listed mark must leave the list at this count. The margin keeps a change of timing from moving marks
/// back and forth.
const AMPLE_SEEDS: u64 = 4 * MIN_SEEDS;

/// The marks that fall short, one per line.
pub(super) const RARE_MARKS: &str = include_str!("../rare-marks.txt");

pub(super) fn problems(seeds_by_mark: &BTreeMap<String, u64>, rare_marks: &str) -> Vec<String> {
    let rare: BTreeSet<&str> = rare_marks.lines().filter(|line| !line.starts_with('#')).collect();
    let unknown = rare.iter().filter(|name| !seeds_by_mark.contains_key(**name));
    let mut problems: Vec<String> =
        unknown.map(|name| format!("{name} is no mark: remove it from rare-marks.txt")).collect();
    for (name, &seeds) in seeds_by_mark {
        let is_listed = rare.contains(name.as_str());
        if is_listed && seeds >= AMPLE_SEEDS {
            problems.push(format!("{seeds} seeds reach {name}: remove it from rare-marks.txt"));
        } else if !is_listed && seeds < MIN_SEEDS && !DIRECTED.contains(&name.as_str()) {
            problems.push(format!(
                "only {seeds} seeds reach {name}: widen the workload or the faults until {MIN_SEEDS} do"
            ));
        }
    }
    problems
}

#[test]
fn gate_reports_rare_marks_and_outdated_entries() {
    let seeds = [("enough", 20), ("listed", 79), ("no_longer_rare", 80), ("rare", 19), (DIRECTED[0], 0)];
    let seeds = seeds.into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
    assert_eq!(
        problems(&seeds, "# comment\ndeleted\nlisted\nno_longer_rare\n"),
        [
            "deleted is no mark: remove it from rare-marks.txt",
            "80 seeds reach no_longer_rare: remove it from rare-marks.txt",
            "only 19 seeds reach rare: widen the workload or the faults until 20 do",
        ]
    );
}
