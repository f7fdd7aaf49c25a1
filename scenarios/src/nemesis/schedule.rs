//! Injects a plan's faults concurrently, each at its scheduled time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::time::Span;

use crate::cluster::CueWatcher;
use crate::cluster::{Cluster, Exemption};
use crate::plan::Injection;
use crate::plan::Target;

/// Injects the planned faults until `chaos_ms` have passed. Faults that last longer end when the cluster is
/// healed.
pub(crate) async fn chaos(cluster: &Cluster, injections: &[Injection], chaos_ms: u64) {
    // The generators of such plans draw no fault that destroys data, or cut the power of only one
    // chunkserver.
    cluster.exempts(Exemption::WriteQuorumOfOne, cluster.shape.max_victims() == 0);
    cluster.exempts(Exemption::PowerCut, cluster.shape.is_relaxed());
    let cue_watcher = CueWatcher::watch(&cluster.world);
    let is_finished = Arc::new(AtomicBool::new(false));
    for injection in injections.iter().filter(|injection| injection.at_ms < chaos_ms) {
        let cluster = cluster.clone();
        let cue_watcher = cue_watcher.clone();
        let is_finished = is_finished.clone();
        let injection = injection.clone();
        cluster
            .world
            .clone()
            .spawn(async move { run_injection(&cluster, &cue_watcher, &injection, &is_finished).await });
    }
    cluster.world.sleep(Span::from_ms(chaos_ms)).await;
    is_finished.store(true, Ordering::Relaxed);
}

async fn run_injection(
    cluster: &Cluster,
    cue_watcher: &CueWatcher,
    injection: &Injection,
    is_finished: &AtomicBool,
) {
    let world = &cluster.world;
    world.sleep(Span::from_ms(injection.at_ms)).await;
    let mut cued = None;
    if let Some(moment) = injection.cue {
        let at = moment.at.map(|server| cluster.resolve(&Target::Server(server)));
        let waiting = cue_watcher.wait(moment.what, at);
        let Some(hit) = world.within(moment.what.timeout(), waiting).await else { return };
        cued = Some(hit);
        world.sleep_exactly(Span(moment.after_us * 1_000)).await;
    }
    if is_finished.load(Ordering::Relaxed) {
        return;
    }
    if let Some((node, chunk)) = cued {
        cluster.record_cue(node, chunk);
    }
    cluster.announce(injection.fault.announcement(cluster, injection.for_ms));
    let undo = injection.fault.inject(cluster);
    world.sleep(Span::from_ms(injection.for_ms)).await;
    if let Some(undo) = undo
        && !is_finished.load(Ordering::Relaxed)
    {
        undo(cluster);
    }
}
