//! Checks that a snapshot is a consistent point-in-time view (invariant 57). Its contents could have been
//! read while it was being created, so it includes everything acknowledged before, and it never changes.
//! Space that only the snapshot retained is freed soon after its deletion.

use std::sync::{Arc, Mutex};

use cairn_core::message::{MasterRequest, SnapshotStatus};
use cairn_core::time::Span;
use runtime_sim::ClientHandle;

use super::schedules;
use crate::checker::health;
use crate::cluster::{Cluster, Exemption, lock};
use crate::plan::{Fault, Plan};
use crate::violation::Violations;
use crate::workload::linearizability::history::Recorder;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform, promote_standbys};
use crate::workload::shared::final_reads;

const NAME: &str = "snapshots";

/// Space retained by snapshots must be freed within this time, plus the time for garbage collection.
const WITHIN: Span = Span::from_ms(60_000);
/// The time allowed, in garbage collection passes: one pass, a pause four times as long, and the final pass.
const GC_PASSES: u64 = 6;
const STEP: Span = Span::from_ms(500);

/// A snapshot's name and what was read from it.
type SnapshotReads = (String, Vec<(Operation, Outcome)>);

/// All snapshots that were created.
#[derive(Clone, Default)]
pub struct Snapshots(Arc<Mutex<Vec<SnapshotReads>>>);

/// Creates the snapshots of a plan at their scheduled times, and reads the shared names in each. The
/// result is ready once those reads have ended.
pub fn start_snapshots(
    cluster: &Cluster,
    plan: &Plan,
    names: &[String],
    recorder: &Recorder,
) -> impl Future<Output = Snapshots> + use<> {
    let snapshots = Snapshots::default();
    let mut tasks = Vec::new();
    let injections = plan.injections.iter().filter(|injection| injection.fault == Fault::Snapshot);
    for (number, injection) in injections.enumerate() {
        let world = cluster.world.clone();
        let at = Span::from_ms(injection.at_ms);
        let client = cluster.clients[number % cluster.clients.len()].clone();
        let recorder = recorder.clone();
        let cluster_handle = cluster.clone();
        let snapshots_handle = snapshots.clone();
        let reads = final_reads(names);
        tasks.push(cluster.world.spawn(async move {
            world.sleep(at).await;
            let name = format!("{number}");
            // Everything read from the snapshot reflects a time after this point.
            let calls: Vec<_> =
                reads.iter().map(|read| recorder.record_invocation("snapshot", read, world.now())).collect();
            let request = MasterRequest::CreateSnapshot { path: "/".into(), name: name.clone() };
            if cluster_handle.exempts(Exemption::FailedRequest, master(&client, request).await.is_err()) {
                return;
            }
            let mut results = Vec::new();
            for (read, calls) in reads.into_iter().zip(calls) {
                let outcome = perform(&client, &in_snapshot(&read, &name)).await;
                recorder.record_response(calls, &outcome);
                results.push((read, outcome));
            }
            lock(&snapshots_handle.0).push((name, results));
        }));
    }
    async move {
        for task in tasks {
            // A panic has already ended the run.
            let _ = task.await;
        }
        snapshots
    }
}

/// Redirects an operation into a snapshot of the root.
fn in_snapshot(read: &Operation, name: &str) -> Operation {
    let mut read = read.clone();
    for path in read.paths_mut() {
        *path = format!("/.snapshot/{name}{path}");
    }
    read
}

/// Reads all snapshots again and deletes them. `owns_all` means that no other user retains any.
pub async fn check(
    cluster: &Cluster,
    plan: &Plan,
    snapshots: &Snapshots,
    owns_all: bool,
    violations: &Violations,
) {
    let Some(client) = cluster.clients.first() else { return };
    schedules::check(cluster, plan, violations).await;
    let existing = std::mem::take(&mut *lock(&snapshots.0));
    for (name, reads) in &existing {
        for (read, earlier) in reads {
            let outcome = perform(client, &in_snapshot(read, name)).await;
            let is_lost = matches!(outcome, Outcome::Failed(_) | Outcome::Unknown(_) | Outcome::Broken(_));
            let is_known = !matches!(earlier, Outcome::Failed(_) | Outcome::Unknown(_));
            if is_lost || is_known && outcome.brief() != earlier.brief() {
                let read = read.brief();
                let earlier = earlier.brief();
                let outcome = outcome.brief();
                violations.add(NAME, format!("{read} in snapshot {name}: {earlier}, and now {outcome}"));
            }
        }
    }
    violations.add_err(NAME, delete_all(client, cluster, owns_all).await);
}

/// Deletes the snapshots, including those whose creators never received a response.
async fn delete_all(client: &ClientHandle, cluster: &Cluster, owns_all: bool) -> Result<(), String> {
    let mut until = cluster.world.now() + WITHIN;
    loop {
        let status = health::status(client).await?;
        if status.snapshots > 0 {
            until = until.max(cluster.world.now() + WITHIN + gc_time(cluster, status.snapshots));
            if owns_all {
                // A failed promotion is retried in the next round.
                let _ = promote_standbys(client).await;
            }
            let existing = schedules::list(client).await?;
            for SnapshotStatus { path, name, .. } in
                existing.into_iter().filter(|snapshot| owns_all || snapshot.path == "/")
            {
                // A failed request is retried in the next round.
                let _ = master(client, MasterRequest::DeleteSnapshot { path, name }).await;
            }
        }
        if !owns_all || status.snapshots == 0 && status.snapshot_bytes == 0 {
            return Ok(());
        }
        if cluster.world.now() > until {
            return Err(format!(
                "{} bytes are still retained for snapshots, of which there are {}",
                status.snapshot_bytes, status.snapshots
            ));
        }
        cluster.world.sleep(STEP).await;
    }
}

/// Returns how long garbage collection may take for this number of snapshots, including pauses. Each step
/// visits only a few names and chunks.
fn gc_time(cluster: &Cluster, snapshots: u64) -> Span {
    let config = &cluster.shape.master;
    let visits = cluster.master(|master| {
        let counts = master.catalog().counts();
        2 * (counts.files + counts.directories) + 4 * counts.chunks
    });
    let steps = visits.unwrap_or(0) * snapshots / u64::from(config.step_budget);
    Span::from_ms(steps * config.heartbeat_ms / 4 * GC_PASSES)
}
