//! Compares two small clusters by counted work. Every step takes the same virtual time, so the runs are
//! deterministic.

use cairn_core_types::config::MasterConfig;
use cairn_core_types::id::ChunkId;
use cairn_core_types::time::Span;

use crate::catalog;
use crate::meter::Cost;
use crate::network::Counts;
use crate::options::Options;
use crate::phases::{self, Phase, Results};

const SMALL: usize = 12;
const LARGE: usize = 4 * SMALL;
/// Allows for deeper trees in the larger cluster. Work in proportion to its size would have a ratio of 4.
const MAX_RATIO: f64 = 1.5;

fn run(servers: usize, flags: &str) -> Results {
    let mounts = servers;
    let files = servers * 25;
    let line =
        format!("--servers {servers} --racks 6 --mounts {mounts} --files {files} --limit-seconds 30 {flags}");
    let options = Options::parse(&Vec::from_iter(line.split(' ').map(String::from))).unwrap();
    // Short timers keep the run short, and both sizes exhaust the small budget.
    let config = MasterConfig {
        startup_grace_ms: 2_000,
        block_report_ms: 3_000,
        dead_after_ms: 4_000,
        lease_ms: 3_000,
        step_budget: 100,
        ..MasterConfig::default()
    };
    let results =
        phases::run(&Options { config, fixed_step: Some(Span(20_000)), ..options }, |_| {}).unwrap();
    for result in &results.phases {
        let phase = result.phase;
        let figures = &result.figures;
        assert!(result.counts.errors.is_empty(), "{phase:?}: {:?}", result.counts.errors);
        assert!(figures.iter().all(|(_, figure)| figure.is_some()), "{phase:?} did not finish: {figures:?}");
    }
    results
}

fn counts(results: &Results, phase: Phase) -> &Counts {
    &results.phases.iter().find(|result| result.phase == phase).expect("the phase has run").counts
}

/// Returns a description of the growth, if the mean step allocates much more in the large cluster.
fn growth(name: &str, small: Cost, large: Cost) -> Option<String> {
    let mean = |cost: Cost| [cost.allocations, cost.bytes].map(|total| total as f64 / cost.count as f64);
    let small = mean(small);
    let large = mean(large);
    let has_grown = large[0] > small[0] * MAX_RATIO + 2.0 || large[1] > small[1] * MAX_RATIO + 256.0;
    has_grown.then(|| format!("{name}: allocations and bytes per step grew from {small:.0?} to {large:.0?}"))
}

#[test]
fn work_per_step_does_not_grow_with_the_cluster_but_repair_does() {
    let flags = "--masters 1 --phases idle,load,lose-server --idle-seconds 4 --seconds 5";
    let runs = [run(SMALL, flags), run(LARGE, flags)];
    let both = |phase| [counts(&runs[0], phase), counts(&runs[1], phase)];

    for (servers, start) in [SMALL, LARGE].into_iter().zip(both(Phase::Start)) {
        assert_eq!(start.report_entries, servers as u64 * 25 * 3, "each replica is listed once");
        assert_eq!(start.copies_ordered, 0);
    }
    for idle in both(Phase::Idle) {
        assert!(idle.steps.contains_key(&("chunkserver", "block report")));
        assert_eq!(idle.report_entries, 0, "unchanged replicas are not listed again");
    }

    let [small, large] = both(Phase::Load);
    assert!(small.requests.keys().eq(large.requests.keys()) && small.requests.contains_key("open chunk"));
    let requests = small.requests.iter().map(|(name, cost)| growth(name, *cost, large.requests[name]));
    let steps = [(Phase::Idle, "heartbeat"), (Phase::LoseServer, "copy done")].map(|(phase, name)| {
        let [small, large] = both(phase).map(|counts| counts.steps[&("chunkserver", name)]);
        growth(name, small, large)
    });
    let grown: Vec<String> = requests.chain(steps).flatten().collect();
    assert!(grown.is_empty(), "{grown:#?}");

    let [small, large] = both(Phase::LoseServer);
    assert!(
        large.max_copies >= 2 * small.max_copies,
        "{} and {} copies at once",
        small.max_copies,
        large.max_copies
    );
    assert!(large.max_copies_per_server <= MasterConfig::default().repair_streams_per_server.into());
}

#[test]
fn failover_takes_one_election_lists_only_what_differs_and_copies_only_what_is_lost() {
    let results = run(SMALL, "--phases failover");
    let failover = counts(&results, Phase::Failover);
    assert_eq!((failover.elections, failover.lost_replicas, failover.copies_ordered), (1, 2, 2));
    // Each server has one range, and two of them differ.
    let listed = failover.report_entries;
    assert!(listed > 0 && listed < counts(&results, Phase::Start).report_entries / 3, "{listed}");
}

#[test]
fn files_added_in_bulk_are_like_uploaded_ones() {
    let options =
        Options::parse(&["--files", "1500", "--servers", "4", "--mounts", "1"].map(String::from)).unwrap();
    let catalog = catalog::generate(&options).unwrap();
    catalog.check_invariants().unwrap();
    assert_eq!((catalog.counts().files, catalog.counts().chunks), (1_500, 1_500));
    for chunk in [1, 2, 1_000, 1_001, 1_500].map(ChunkId) {
        assert_eq!(catalog.sealed(chunk), Some(catalog::sealed(chunk)));
    }
}
