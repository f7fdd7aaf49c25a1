//! Checks that hand-written plans are executed as specified.

use super::*;

/// Returns the tiny plan, with the process of `target` killed while the plan's file exists.
fn plan_with_kill(target: Target) -> Plan {
    let mut plan = Plan::tiny(1);
    plan.users[0][3].pause_ms = 1_000;
    plan.chaos_ms = 3_000;
    plan.injections = vec![Injection { at_ms: 600, cue: None, for_ms: 100, fault: Fault::Kill { target } }];
    plan
}

fn count_kills(target: Target) -> (u64, String) {
    let report = run(&plan_with_kill(target), None, TraceMode::Full);
    assert_eq!(report.violations, []);
    (report.faults.list().into_iter().find(|(name, _)| *name == "kills").map_or(0, |(_, n)| n), report.trace)
}

#[test]
fn file_based_targets_are_resolved_at_injection_time() {
    let (baseline, trace) = count_kills(Target::Holder { path: "/user0/none".into(), chunk: None, place: 0 });
    assert!(trace.contains("skipped: there is no server with a replica of /user0/none"), "{trace}");
    for target in [
        Target::PrimaryOf("/user0/f".into()),
        Target::Holder { path: "/user0/f".into(), chunk: None, place: 0 },
        Target::Holder { path: "/user0/f".into(), chunk: Some(0), place: 7 },
    ] {
        let (kills, trace) = count_kills(target.clone());
        assert_eq!(kills, baseline + 1, "{target:?}\n{trace}");
    }
    let (kills_beyond_end, _) =
        count_kills(Target::Holder { path: "/user0/f".into(), chunk: Some(9), place: 0 });
    assert_eq!(kills_beyond_end, baseline);
}

#[test]
fn plan_loaded_from_a_file_produces_the_same_trace() {
    let plan = plan_with_kill(Target::PrimaryOf("/user0/f".into()));
    let text = PlanFile::new(plan.clone()).to_json();
    let loaded = PlanFile::parse(std::path::Path::new("plan.json"), &text).unwrap();
    let first = run(&plan, None, TraceMode::Hash);
    let second = run(&loaded.plan, None, TraceMode::Hash);
    assert_eq!(first.trace_hash, second.trace_hash);
    assert_ne!(first.trace_hash, 0);
}

/// Runs the tiny plan on four servers, with one fault that begins before its file is written.
fn with_fault(fault: Fault, for_ms: u64) -> scenarios::run::Report {
    let mut plan = Plan::tiny(1);
    plan.shape.servers.push(plan.shape.servers[0].clone());
    plan.chaos_ms = for_ms + 2_000;
    plan.injections = vec![Injection { at_ms: 0, cue: None, for_ms, fault }];
    let report = run(&plan, None, TraceMode::Full);
    assert_eq!(report.violations, []);
    report
}

#[test]
fn lost_server_never_starts_again_and_the_cluster_converges() {
    let report = with_fault(Fault::LoseServer { target: Target::Server(1), power: false }, 1);
    assert_eq!(report.trace.matches("! cs1 starts").count(), 1);
    assert!(report.trace.matches("! cs0 starts").count() > 1);
    assert!(report.injected.contains("lose-server"));
}

#[test]
fn server_with_a_blocked_port_reaches_the_master_but_receives_nothing_from_clients() {
    let report = with_fault(Fault::BlockDataPort { target: Target::Server(1) }, 5_000);
    let lines = report.trace.lines().skip_while(|line| !line.contains("cs1 is blocked"));
    let inputs: Vec<(&str, &str)> = lines
        .take_while(|line| !line.contains("cs1 is unblocked"))
        .filter_map(|line| line.split_once("<- "))
        .collect();
    let receives = |to: &str, from: &str| {
        inputs.iter().any(|(node, input)| node.contains(to) && input.starts_with(from))
    };
    assert!(receives("master", "cs1") && receives("cs1", "master"));
    assert!(!receives("cs1", "client0"));
}

#[test]
fn fault_that_finds_nothing_to_damage_is_not_counted_as_injected() {
    let report = with_fault(Fault::BadSector { target: Target::Server(1) }, 1);
    assert_eq!(report.injected, BTreeSet::new());
}

#[test]
fn majority_overrules_a_master_that_accepted_a_backup_behind_a_partition() {
    let mut plan = Plan { phases: Some([Phase::SplitBrain].into()), ..Plan::tiny(1) };
    plan.shape.masters = 3;
    plan.users[0].truncate(2);
    let report = run(&plan, None, TraceMode::Off);
    assert_eq!(report.violations, []);
    assert!(report.injected.contains("accept-backup"));
}

/// The other masters return just as the survivor stops waiting for them. Then `--accept-backup` fails, or
/// they elect a leader that must not serve, or they serve first and overrule the survivor.
#[test]
fn abandoned_masters_may_return_while_the_backup_is_being_accepted() {
    for seed in 0..12 {
        let mut plan = Plan::tiny(seed);
        plan.shape.masters = 3;
        plan.shape.disk_slow_factor = 40;
        plan.shape.master.accept_backup_hold_ms = 2_000;
        plan.users[0].truncate(1);
        let for_ms = 1_920 + seed * 25;
        plan.injections = vec![Injection { at_ms: 700, cue: None, for_ms, fault: Fault::GivenUp }];
        plan.chaos_ms = 700 + for_ms;
        assert_eq!(run(&plan, None, TraceMode::Off).violations, [], "seed {seed}");
    }
}
