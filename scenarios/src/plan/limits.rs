//! Draws the limits of a run. Small files, logs and clusters rarely reach a production limit, so without this
//! the code that continues after a full page, batch or queue would not run.

use std::collections::BTreeMap;

use cairn_core::LIMITS;
use cairn_core::rng::Rng;
use runtime_sim::small_limits;

/// A lowered limit is one of these multiples of its minimum.
const FACTORS: [u64; 6] = [1, 1, 1, 2, 3, 8];

/// Limits of operations that few seeds perform. They are lowered three times as often.
const OF_RARE_OPERATIONS: [&str; 1] = ["restores.entries_at_once"];

/// Lowers a quarter of all limits, and gives a few of [`small_limits`] their production values.
pub(super) fn draw(seed: u64) -> BTreeMap<String, u64> {
    let mut limits = small_limits();
    for &(name, minimum) in LIMITS {
        // With a stream per limit, a new limit changes no other.
        let mut rng = Rng::stream(seed, name);
        if rng.chance(if OF_RARE_OPERATIONS.contains(&name) { 3 } else { 1 }, 4) {
            limits.insert(name.to_owned(), minimum * FACTORS[rng.below(FACTORS.len() as u64) as usize]);
        } else if rng.chance(1, 8) {
            limits.remove(name);
        }
    }
    limits
}

/// Returns why a plan cannot give this value to the limit with this name.
pub(super) fn find_problem(name: &str, value: u64) -> Option<String> {
    let Some((_, minimum)) = LIMITS.iter().find(|(known, _)| *known == name) else {
        return Some("there is no such limit; search `core` for `Limit::new`".into());
    };
    (value == 0 || !value.is_multiple_of(*minimum))
        .then(|| format!("must be a positive multiple of {minimum}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_has_its_minimum_in_some_seeds_and_its_production_value_in_others() {
        let drawn: Vec<_> = (0..200).map(draw).collect();
        for (name, minimum) in LIMITS {
            assert!(drawn.iter().any(|limits| limits.get(*name) == Some(minimum)), "{name}");
            assert!(drawn.iter().any(|limits| !limits.contains_key(*name)), "{name}");
        }
        for (name, value) in drawn.iter().flatten() {
            assert_eq!(find_problem(name, *value), None, "{name}");
        }
    }

    #[test]
    fn unknown_limit_and_value_between_multiples_are_rejected() {
        assert!(find_problem("log.piece", 2_048).is_some());
        assert!(find_problem("log.piece_bytes", 0).is_some());
        assert!(find_problem("log.piece_bytes", 3_000).is_some());
    }
}
