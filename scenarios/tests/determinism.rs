//! Checks that a seed always produces the same run, down to the last byte of the trace. All other simulation
//! tests depend on this.

use super::*;

/// Returns a plan that is long enough to use every source of randomness, and short enough to record whole
/// traces.
fn short_plan(seed: u64) -> Plan {
    let mut plan = Plan::draw(seed, Profile::All);
    plan.users.iter_mut().for_each(|steps| steps.truncate(15));
    plan.chaos_ms = 6_000;
    plan
}

#[test]
fn same_seed_produces_an_identical_trace() {
    for seed in [1, 2] {
        let first = run(&short_plan(seed), None, TraceMode::Full);
        let second = run(&short_plan(seed), None, TraceMode::Full);
        if let Some((i, (a, b))) =
            first.trace.lines().zip(second.trace.lines()).enumerate().find(|(_, (a, b))| a != b)
        {
            panic!("seed {seed}: line {} differs\n  {a}\n  {b}", i + 1);
        }
        assert_eq!(first.trace.len(), second.trace.len());
        assert_eq!(first.trace_hash, second.trace_hash);
        assert!(first.figures.inputs > 1_000, "{:?}", first.figures);
    }
}

/// A reference cycle between a checker and the world would leak a megabyte per run.
#[test]
fn finished_run_frees_its_world() {
    let (sender, receiver) = mpsc::channel();
    let report = run_watched(&short_plan(1), None, TraceMode::Hash, move |cluster| {
        sender.send(cluster.world.leak_probe()).unwrap();
    });
    assert_eq!(report.violations, []);
    let leak_probe = receiver.recv().unwrap();
    assert!(!leak_probe(), "the world of a finished run is still referenced");
}

#[test]
fn recording_the_trace_does_not_change_the_run() {
    let hashed = run(&short_plan(3), None, TraceMode::Hash);
    let recorded = run(&short_plan(3), None, TraceMode::Full);
    assert_eq!(hashed.trace_hash, recorded.trace_hash);
    assert_eq!(hashed.figures, recorded.figures);
}

#[test]
#[ignore = "slow"]
fn run_is_independent_of_other_seeds_and_job_count() {
    let swept = |first, seeds, jobs| {
        let settings = Sweep { first, seeds, jobs, profile: Profile::All, feature: None };
        let hashes = Mutex::new(BTreeMap::new());
        sweep_traced(settings, TraceMode::Hash, |report| {
            hashes.lock().unwrap().insert(report.seed, report.trace_hash);
        });
        hashes.into_inner().unwrap()
    };
    let together = swept(5, 2, 1);
    assert_eq!(together, swept(5, 2, 2));
    for (seed, hash) in together {
        let alone = run(&Plan::draw(seed, Profile::All), None, TraceMode::Hash);
        assert_eq!(hash, alone.trace_hash, "seed {seed}");
    }
}
