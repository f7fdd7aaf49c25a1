//! Operation weights that differ from seed to seed. With one fixed mix, frequent operations undo what rare
//! ones need: a directory never fills if deletions keep pace with creations.

use cairn_core::rng::Rng;
use serde::{Deserialize, Serialize};

/// The number of bands into which the values of a roll are split.
const BANDS: usize = 8;
/// Each band's likelihood is multiplied by one of these.
const FACTORS: [u64; 8] = [0, 0, 1, 1, 1, 2, 4, 16];

/// Skews the rolls with which generators choose operations and names. The default leaves them uniform.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Mix(Option<u32>);

impl Mix {
    /// Returns the mix of a seed. A third of the seeds keep the generators' own weights.
    pub fn draw(seed: u64) -> Mix {
        let mut rng = Rng::stream(seed, "mix");
        Mix(rng.chance(2, 3).then(|| rng.u64() as u32))
    }

    pub fn is_uniform(&self) -> bool {
        self.0.is_none()
    }

    /// Returns a number below `bound`. For each bound, a mix makes some ranges more likely and omits others,
    /// so the arms of a `match` on the result get new weights.
    pub fn roll(self, rng: &mut Rng, bound: u64) -> u64 {
        let Some(seed) = self.0 else { return rng.below(bound) };
        let mut shape = Rng::new(u64::from(seed) << 32 | bound);
        let mut ends: [u64; BANDS] = std::array::from_fn(|_| shape.between(1, bound));
        ends[0] = bound;
        ends.sort_unstable();
        let factors: [u64; BANDS] =
            std::array::from_fn(|_| FACTORS[shape.below(FACTORS.len() as u64) as usize]);
        let weights = (0..bound).map(|value| (value, factors[ends.partition_point(|end| *end <= value)]));
        if weights.clone().all(|(_, weight)| weight == 0) { rng.below(bound) } else { weighted(rng, weights) }
    }
}

/// Draws one of `choices`, each with a likelihood in proportion to its weight. Some weight must not be zero.
pub fn weighted<T>(rng: &mut Rng, mut choices: impl Iterator<Item = (T, u64)> + Clone) -> T {
    let mut roll = rng.below(choices.clone().map(|(_, weight)| weight).sum());
    let hit = choices.find(|(_, weight)| roll.checked_sub(*weight).map(|rest| roll = rest).is_none());
    hit.expect("the roll is below the sum of the weights").0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 1,000 rolls fall into each tenth of the range.
    fn tenths(mix: Mix) -> [u32; 10] {
        let mut rng = Rng::new(1);
        let mut counts = [0; 10];
        for _ in 0..1_000 {
            counts[mix.roll(&mut rng, 100) as usize / 10] += 1;
        }
        counts
    }

    #[test]
    fn every_range_is_absent_in_some_seeds_and_frequent_in_others() {
        let all: Vec<_> = (0..200).map(|seed| tenths(Mix::draw(seed))).collect();
        for tenth in 0..10 {
            assert!(all.iter().any(|counts| counts[tenth] == 0), "{tenth}");
            assert!(all.iter().any(|counts| counts[tenth] > 300), "{tenth}");
        }
    }

    /// Stored plans have no mix, and must replay as before.
    #[test]
    fn default_mix_rolls_like_the_generator() {
        let mut rng = Rng::new(7);
        let mut reference = Rng::new(7);
        assert!((1..100).all(|bound| Mix::default().roll(&mut rng, bound) == reference.below(bound)));
    }
}
