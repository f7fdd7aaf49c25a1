//! Tests of when, in which order and how fast the master does its background work.
//!
//! Time advances by one background step at a time, so the tests compare delays exactly.

mod balance;
mod classes;
mod cluster_queries;
mod compaction_steps;
mod deletion;
mod encoding;
mod fixture;
mod invariants;
mod leadership;
mod lost_quorum;
mod repair;
mod scan_queries;
mod seal_outcomes;
mod sealing;
mod servers;
mod serving;
mod stripe_health;
mod stripe_placement;
mod stripe_repair;
mod stripe_rewriting;
mod stripe_selection;
mod tail_lengths;
mod tails;
mod transfers;

use core::fmt::Debug;

use self::fixture::*;
use super::*;

/// Something that happens to the cluster in one row of a table.
type Event = fn(&mut Fixture);

/// Asserts that `run` returns the expected result for each input, and reports all rows that differ.
#[track_caller]
fn assert_table<I: Copy + Debug, O: Debug + PartialEq>(rows: &[(I, O)], run: impl Fn(I) -> O) {
    let failure = |(input, expected): &(I, O)| {
        let actual = run(*input);
        (actual != *expected).then(|| format!("{input:?}: {actual:?}, expected {expected:?}"))
    };
    let failures: Vec<String> = rows.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Like [`assert_table`], for named events.
#[track_caller]
fn assert_events<O: Copy + Debug + PartialEq>(rows: &[(&str, Event, O)], run: impl Fn(Event) -> O) {
    let identity_of: Vec<(&str, O)> = rows.iter().map(|(name, _, expected)| (*name, *expected)).collect();
    assert_table(&identity_of, |name| run(rows.iter().find(|row| row.0 == name).unwrap().1));
}

fn servers_of(orders: &[Order]) -> Vec<u64> {
    orders.iter().map(|order| order.server).collect()
}

fn members(grant: &Grant) -> Vec<u64> {
    grant.members.iter().map(|member| member.server.0).collect()
}
