//! Capped exponential backoff, with jitter so that clients do not all retry at once.

use cairn_core_types::config::ms;
use cairn_core_types::rng::Rng;
use cairn_core_types::time::Span;

/// The longest pause, as a power of two of the first one.
const MAX_DOUBLINGS: u32 = 4;

/// Returns the pause after failure number `attempt`, counted from 0. `first_ms` doubles up to 16-fold, and
/// the result is a random value between half and all of that.
pub(super) fn backoff_delay(attempt: u32, first_ms: u64, rng: &mut Rng) -> Span {
    let max_delay = ms(first_ms.max(1)).0.saturating_mul(1 << attempt.min(MAX_DOUBLINGS));
    Span(rng.between(max_delay / 2, max_delay))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_and_are_capped() {
        let mut rng = Rng::new(7);
        for (attempt, high) in [(0, 100), (1, 200), (3, 800), (4, 1_600), (60, 1_600)] {
            for _ in 0..50 {
                let span = backoff_delay(attempt, 100, &mut rng).0;
                assert!(span >= ms(high / 2).0 && span <= ms(high).0, "attempt {attempt}: {span} ns");
            }
        }
    }
}
