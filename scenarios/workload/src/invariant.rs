//! Maps a checker's name to the number and text of its invariant. `docs/internals/testing/invariants.md` is
//! the single source of both.

const TABLE: &str = include_str!("../../../docs/internals/testing/invariants.md");

/// A row of the table of invariants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invariant {
    pub number: u32,
    /// What must hold.
    pub statement: String,
    /// When it must hold.
    pub when: String,
    checked_by: &'static str,
}

/// Returns all invariants, in the table's order.
pub fn invariants() -> impl Iterator<Item = Invariant> {
    TABLE.lines().filter_map(|line| {
        let cells: Vec<&'static str> = line.split('|').map(str::trim).collect();
        let [_, number, statement, when, checked_by, ..] = cells[..] else { return None };
        let number = number.parse().ok()?;
        let statement = statement.replace('`', "");
        Some(Invariant { number, statement, when: when.to_owned(), checked_by })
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
    fn invariant_numbers_are_sorted_and_unique() {
        let numbers: Vec<u32> = invariants().map(|invariant| invariant.number).collect();
        assert!(numbers.len() > 20 && numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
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
