//! Property tests with random histories: linearizable ones always pass, and corrupted ones get the same
//! verdict as from brute force.

use cairn_core::rng::Rng;
use proptest::prelude::*;

use super::super::explain::contradiction;
use super::super::search::{MAX_SEARCH_STEPS, search};
use super::super::{Entry, Verdict};
use super::brute_force::{Op, Register, Ret, corrupt_response, is_linearizable, linearizable_history};

fn entries(history: Vec<(usize, Entry<(Op, Ret)>)>) -> Vec<Entry<(Op, Ret)>> {
    history.into_iter().map(|(_, entry)| entry).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn sequentially_generated_history_is_linearizable(seed: u64, calls in 1_usize..400, threads in 1_usize..12) {
        let history = entries(linearizable_history(&mut Rng::new(seed), calls, threads));
        prop_assert_eq!(search(&Register, &history, MAX_SEARCH_STEPS), Verdict::Linearizable);
        prop_assert_eq!(contradiction(&Register, &history, MAX_SEARCH_STEPS), None);
    }

    #[test]
    fn corrupted_history_matches_brute_force_verdict(seed: u64, calls in 1_usize..9, threads in 1_usize..5, corruptions in 0_usize..3) {
        let mut rng = Rng::new(seed);
        let mut history = linearizable_history(&mut rng, calls, threads);
        for _ in 0..corruptions {
            corrupt_response(&mut rng, &mut history);
        }
        let history = entries(history);
        let expected =
            if is_linearizable(&Register, &history) { Verdict::Linearizable } else { Verdict::Violated };
        prop_assert_eq!(search(&Register, &history, MAX_SEARCH_STEPS), expected);
    }

    #[test]
    fn contradiction_names_the_first_impossible_response(seed: u64, calls in 1_usize..9, threads in 1_usize..5) {
        let mut rng = Rng::new(seed);
        let mut history = linearizable_history(&mut rng, calls, threads);
        corrupt_response(&mut rng, &mut history);
        let history = entries(history);
        if let Some(found) = contradiction(&Register, &history, MAX_SEARCH_STEPS) {
            let end = history[found.call].returned.unwrap();
            // The history up to that response is not linearizable, but the history just before it is.
            let known = |end: u64| -> Vec<Entry<(Op, Ret)>> {
                history
                    .iter()
                    .filter(|e| e.invoked < end)
                    .map(|e| Entry { returned: e.returned.filter(|at| *at <= end), ..e.clone() })
                    .collect()
            };
            prop_assert!(!is_linearizable(&Register, &known(end)));
            prop_assert!(is_linearizable(&Register, &known(end - 1)));
            prop_assert!(!found.states.is_empty());
        }
    }
}

#[test]
fn exceeding_the_step_limit_returns_too_large() {
    let history = entries(linearizable_history(&mut Rng::new(1), 100, 8));
    assert_eq!(search(&Register, &history, 3), Verdict::TooLarge);
}

#[test]
fn many_lost_writes_cost_little() {
    // Forty writes with an unknown outcome, and reads that saw them. Without dominance pruning there would be
    // 2^40 situations.
    let mut history = Vec::new();
    for i in 0..40_u64 {
        let call = (Op::Write(i as u8 + 1), Ret::Ok);
        history.push(Entry { call, invoked: i, returned: None });
    }
    for i in 0..40_u64 {
        let call = (Op::Read, Ret::Value(40 - i as u8));
        history.push(Entry { call, invoked: 100 + 2 * i, returned: Some(101 + 2 * i) });
    }
    assert_eq!(search(&Register, &history, 100_000), Verdict::Linearizable);
    // One value is seen again after another, but each write takes effect at most once.
    let call = (Op::Read, Ret::Value(40));
    history.push(Entry { call, invoked: 300, returned: Some(301) });
    assert_eq!(search(&Register, &history, 100_000), Verdict::Violated);
}
