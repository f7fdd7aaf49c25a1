//! Checks small models exhaustively, and checks that disabling any protocol rule yields a shortest
//! counterexample.

use scenarios::defects::Defect;

use crate::explore::{Outcome, Scope, explore};

fn run(scope: &str, defect: Option<Defect>) -> Outcome {
    let scope = Scope::by_name(scope).expect("the model exists");
    explore(scope, defect, 2_000_000)
}

#[test]
fn small_models_are_exhausted_without_violations() {
    let scopes = [
        ("alone-kill", 500),
        ("spare", 50),
        ("alone-gap", 100),
        ("pair-calm", 5_000),
        ("pair-resend", 10_000),
        ("trio-calm", 10_000),
    ];
    for (scope, at_least) in scopes {
        let outcome = run(scope, None);
        assert!(outcome.counterexample.is_none(), "{scope}: {:#?}", outcome.counterexample);
        assert!(outcome.exhausted && outcome.states > at_least, "{scope}: {} states", outcome.states);
        let again = run(scope, None);
        assert_eq!((outcome.states, outcome.transitions), (again.states, again.transitions), "{scope}");
    }
}

/// Each rule that the models can express, the mutant that disables it, and the model that exposes the mutant.
const RULES: &[(&str, &str, &str)] = &[
    ("1", "seal-one-vote-short", "pair-one"),
    ("1", "non-members-vote", "spare"),
    ("2", "any-incarnation-votes", "pair-disk"),
    ("3", "no-tombstone", "pair-calm"),
    ("4", "resume-after-restart", "pair-reopen"),
    ("5", "fence-not-persisted", "pair-calm"),
    ("5", "ack-before-data-sync", "pair-calm"),
    ("5", "ack-before-journal-sync", "pair-calm"),
    ("5", "vote-before-sync", "pair-calm"),
    ("6", "damaged-votes", "pair-disk"),
    ("6", "truncate-damage", "pair-disk"),
    ("7", "seal-single-holder", "pair-calm"),
    ("7", "seal-shortest", "pair-one"),
    ("8", "seal-again", "pair-calm"),
    ("10", "ack-duplicate-early", "pair-resend"),
    ("10", "commit-below-quorum", "pair-calm"),
    ("11", "gap-accepted", "alone-gap"),
    ("log", "reply-before-log-sync", "pair-master"),
    ("names", "skip-dir-sync", "pair-calm"),
];

#[test]
fn each_rule_names_an_existing_mutant() {
    let missing: Vec<_> = RULES.iter().filter(|(_, name, _)| Defect::by_name(name).is_none()).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
#[cfg_attr(not(feature = "planted"), ignore = "needs mutants: run `cairn-sim mutants --tests`")]
fn with_mutant_disabling_a_rule_yields_a_counterexample() {
    for (rule, name, scope) in RULES {
        let outcome = run(scope, Defect::by_name(name));
        let Some(counterexample) = outcome.counterexample else {
            panic!("rule {rule}: {name} survived in {scope}, {} states", outcome.states);
        };
        assert_eq!(counterexample.steps.len() as u32, outcome.depth, "{name}");
    }
}
