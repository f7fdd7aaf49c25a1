//! Looks up the invariant behind a checker's name, for display on the page.

use scenarios::workload::invariant::{Invariant, invariant_of_checker, invariants};

/// Returns the invariant that `checker` verifies, or `None` if the table has none, as for panics. An
/// invariant that refers to others is expanded with their text.
pub(crate) fn invariant_of(checker: &str) -> Option<Invariant> {
    let mut invariant = invariant_of_checker(checker)?;
    let mut words = invariant.statement.split(' ');
    if let (Some("Invariants"), Some(first), Some("to"), Some(last)) =
        (words.next(), words.next(), words.next(), words.next())
        && let (Ok(first), Ok(last)) = (first.parse::<u32>(), last.parse::<u32>())
    {
        let others: Vec<_> = invariants()
            .filter(|other| (first..=last).contains(&other.number))
            .map(|other| format!("{}: {}", other.number, other.statement))
            .collect();
        invariant.statement += &format!(" ({})", others.join(" "));
    }
    Some(invariant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invariant_that_refers_to_others_includes_their_text() {
        let about_others = invariant_of("convergence").expect("the table lists this checker").statement;
        assert!(about_others.contains("Every sealed chunk meets its replication target"), "{about_others}");
        assert_eq!(invariant_of("panic"), None);
    }
}
