//! Maps a checker's name to the number and text of its invariant. `docs/internals/testing/invariants.md` is
//! the single source of both.

const TABLE: &str = include_str!("../../../docs/internals/testing/invariants.md");

/// A row of the tables of invariants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invariant {
    pub number: u32,
    /// What must hold, including the details below its table.
    pub statement: String,
    /// When it must hold.
    pub when: String,
    checked_by: &'static str,
}

/// Returns all invariants, in the order of their numbers.
pub fn invariants() -> impl Iterator<Item = Invariant> {
    let rows = TABLE.lines().filter_map(|line| {
        let cells: Vec<&'static str> = line.split('|').map(str::trim).collect();
        let [_, number, statement, when, checked_by, ..] = cells[..] else { return None };
        let number = number.parse().ok()?;
        let details = details().filter(|(about, _)| *about == number).map(|(_, text)| text);
        let statement = Vec::from_iter([statement].into_iter().chain(details)).join(" ").replace('`', "");
        Some(Invariant { number, statement, when: when.to_owned(), checked_by })
    });
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|invariant| invariant.number);
    rows.into_iter()
}

/// Returns the number and the text of each line such as `- 14: Only one process commits.`
fn details() -> impl Iterator<Item = (u32, &'static str)> {
    TABLE.lines().filter_map(|line| {
        let (number, text) = line.strip_prefix("- ")?.split_once(": ")?;
        Some((number.parse().ok()?, text))
    })
}

/// Returns the invariant that `checker` checks, or `None` if it is not in the table, as for a state machine's
/// own assertions.
pub fn invariant_of_checker(checker: &str) -> Option<Invariant> {
    invariants().find(|invariant| checkers(invariant.checked_by).any(|name| name == checker))
}

/// Extracts the checker names from a cell such as `` `checker/namespace.rs` (`durability`),
/// `workload/model.rs` ``: the name in parentheses, or else the file's.
fn checkers(cell: &str) -> impl Iterator<Item = String> + '_ {
    let mut parts = cell.split('`').skip(1).step_by(2).zip(cell.split('`').step_by(2).skip(1)).peekable();
    std::iter::from_fn(move || {
        let (path, after) = parts.next()?;
        if after.trim_end().ends_with('(')
            && let Some((name, _)) = parts.next()
        {
            return Some(name.to_owned());
        }
        let file = path.rsplit('/').next().unwrap_or(path);
        Some(file.trim_end_matches(".rs").replace('_', "-"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checker_name_comes_from_parentheses_or_file_name() {
        let names: Vec<_> =
            checkers("`workload/model.rs`, `checker/ack_durability.rs` (`held`), `c/x.rs`").collect();
        assert_eq!(names, ["model", "held", "x"]);
    }

    #[test]
    fn invariant_numbers_are_unique() {
        let numbers: Vec<u32> = invariants().map(|invariant| invariant.number).collect();
        assert!(numbers.len() > 20 && numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    }

    #[test]
    fn every_detail_extends_its_invariant() {
        assert_ne!(details().count(), 0);
        for (number, text) in details() {
            let invariant = invariants().find(|invariant| invariant.number == number);
            assert!(invariant.is_some_and(|row| row.statement.ends_with(&text.replace('`', ""))), "{number}");
        }
    }

    #[test]
    fn every_checker_has_its_row() {
        for (checker, number) in [
            ("durability", 1),
            ("namespace", 2),
            ("ack-durability", 3),
            ("versions", 4),
            ("replication", 5),
            ("leaks", 6),
            ("health", 7),
            ("convergence", 8),
            ("no-wrong-bytes", 9),
            ("log-agreement", 13),
            ("linearizability", 18),
            ("progress", 23),
        ] {
            assert_eq!(invariant_of_checker(checker).map(|i| i.number), Some(number), "{checker}");
        }
        assert_eq!(invariant_of_checker("panic"), None);
    }
}
