//! Tests what a page's player is given. `.ci/explain-page` tests the player in a browser.

use std::path::Path;

use scenarios::plan::{Fault, Injection, Plan, PlanFile, Target};

use crate::explain::Run;
use crate::explain::playback::{NodeKind, Playback};
use crate::explain::roles::Role;

fn played(plan: &Plan) -> (Run, Playback) {
    let run = Run::of(plan, None);
    assert_eq!(run.report.violations, []);
    let playback = Playback::of(&run, plan);
    (run, playback)
}

fn with_three_masters(fault: Fault) -> Plan {
    let mut plan = Plan::tiny(1);
    plan.shape.masters = 3;
    plan.chaos_ms = 6_000;
    plan.injections = vec![Injection { at_ms: 500, cue: None, for_ms: 5_000, fault }];
    plan
}

fn value_at<T>(changes: &[(u64, T)], time: u64) -> Option<&T> {
    changes.iter().rev().find(|(at, _)| *at <= time).map(|(_, value)| value)
}

#[test]
fn isolated_leader_is_replaced_and_its_cuts_are_recorded() {
    let (run, playback) = played(&with_three_masters(Fault::Isolate { target: Target::Master }));
    let (start, text) = &playback.faults[0];
    assert_eq!(text, "master is cut off from all other nodes for 5000 ms");
    assert!(run.digest().contains(text), "{}", run.digest());
    let leaders = |time| {
        let leads =
            |node: &usize| matches!(value_at(&playback.nodes[*node].roles, time), Some(Role::Leader { .. }));
        Vec::from_iter((0..playback.nodes.len()).filter(leads).map(|node| run.record.nodes[node].as_str()))
    };
    let end = start + 5_000_000_000;
    assert_eq!(leaders(*start), ["master"]);
    assert!(matches!(leaders(end)[..], ["master2" | "master3"]), "{:?}", leaders(end));
    // The final checks restart all masters, which claim to lead until they have read their logs.
    let changes = playback.nodes.iter().flat_map(|node| &node.roles);
    assert!(changes.clone().any(|(at, role)| *at > end && *role == Role::Leaderless));
    assert!(changes.filter(|(at, _)| *at > end).all(|(at, _)| leaders(*at).len() <= 1));
    assert_eq!(value_at(&playback.cuts, start - 1), None);
    // Both directions to two masters, three chunkservers and one client.
    assert_eq!(value_at(&playback.cuts, *start).map(Vec::len), Some(12));
    assert_eq!(value_at(&playback.cuts, end + 1_000_000).map(Vec::len), Some(0));
}

#[test]
fn master_that_shuts_down_is_shown_as_down_from_that_moment() {
    let (run, playback) = played(&with_three_masters(Fault::Stop { target: Target::MasterAt(1) }));
    let start = playback.faults[0].0;
    let ended = run.record.conditions.iter().find(|condition| condition.text.starts_with("ended"));
    let ended = ended.expect("the master has ended");
    assert!((start..start + 2_000_000_000).contains(&ended.from.0), "{ended:?} after {start}");
}

#[test]
fn outage_is_recorded_although_no_node_handles_an_input() {
    let (run, playback) = played(&with_three_masters(Fault::Outage { rack: None, power: true }));
    let outages = run.record.conditions.iter().filter(|condition| condition.from.0 == playback.faults[0].0);
    assert_eq!(outages.filter(|condition| condition.text == "without power").count(), 3 + 3 + 1);
}

#[test]
fn fault_without_its_target_is_not_marked() {
    let target = Target::PrimaryOf("/absent".into());
    let (run, playback) = played(&with_three_masters(Fault::Kill { target }));
    assert!(playback.faults.iter().all(|(_, text)| !text.contains("/absent")), "{:?}", playback.faults);
    assert!(run.report.trace.contains("skipped: there is no primary of /absent now"));
}

#[test]
fn plan_in_the_readme_loses_a_server_and_repairs_its_chunks() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("plans/repair.json");
    let (run, playback) = played(&PlanFile::load(&path).unwrap().plan);
    let lost = run.record.nodes.iter().position(|name| name == "cs2").unwrap();
    assert_eq!(playback.nodes[lost].kind, NodeKind::Server);
    assert_eq!(playback.nodes[lost].racks, [(0, "rack1".to_owned())]);
    let affected = playback.chunks.iter().filter(|chunk| chunk.replicas.contains_key(&(lost as u16)));
    let affected = Vec::from_iter(affected.map(|chunk| chunk.id));
    assert!(affected.len() >= 4, "{affected:?}");
    for chunk in affected {
        let is_repaired =
            playback.copies.iter().any(|copy| copy.chunk == chunk && copy.from > playback.faults[0].0);
        assert!(is_repaired, "chunk {chunk}");
    }
}
