//! Checks that one chunkserver with very slow disks does not delay writes for long, if nothing else is wrong
//! (invariant 62).

use cairn_core::message::{Medium, StorageClass};
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::DiskFaults;

use crate::checker::classes;
use crate::cluster::Cluster;
use crate::plan::{Phase, Plan};
use crate::violation::Violations;
use crate::workload::checker::namespace::truncated_debug;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::perform;

const NAME: &str = "quick";

/// A file of one chunk is stored within this time.
const WITHIN: Span = Span::from_ms(5_000);
const FILES: u32 = 8;
/// The maximum slowdown factor of a disk.
const MAX_SLOW_FACTOR: u32 = 400;
/// The time that a disk of normal speed needs to store data.
const WRITE_AND_SYNC_MS: u64 = 2;
/// The longest sync of a simulated disk of normal speed.
const LONGEST_SYNC_MS: u64 = 15;

/// A chunkserver that could take a replica.
struct Candidate {
    name: String,
    rack: String,
    /// Whether it lacks the medium that the storage class prefers.
    is_unsuitable: bool,
}

/// Returns whether every write must wait for `slow`: the quorum is all replicas, and placement cannot skip
/// that server, because racks and media take precedence over speed.
fn quorum_needs(slow: &str, servers: &[Candidate], replicas: usize, quorum: usize) -> bool {
    let mut remaining: Vec<&Candidate> = servers.iter().collect();
    let mut chosen: Vec<&Candidate> = Vec::new();
    while chosen.len() < replicas && !remaining.is_empty() {
        let load = |rack: &str| chosen.iter().filter(|other| other.rack == rack).count();
        remaining.sort_by_key(|server| (load(&server.rack), server.is_unsuitable, server.name == slow));
        chosen.push(remaining.remove(0));
    }
    chosen.iter().filter(|server| server.name != slow).count() < quorum
}

/// Stores files while one server is slow, if the plan has this phase.
pub async fn check(cluster: &Cluster, plan: &Plan, violations: &Violations) {
    if !plan.has_phase(Phase::SlowServer) {
        return;
    }
    let world = &cluster.world;
    let rng = &mut Rng::stream(plan.seed, NAME);
    let storage = cluster.shape.storage();
    let (effective, class) = classes::effective_storage(cluster);
    let candidate = |(name, rack): (String, String)| {
        let has_ssd = (0..cluster.volumes(&name)).any(|volume| cluster.medium(&name, volume) == Medium::Ssd);
        Candidate { name, rack, is_unsuitable: class == StorageClass::Hot && !has_ssd }
    };
    let servers: Vec<Candidate> = cluster.server_racks().into_iter().map(candidate).collect();
    // A seal needs the votes of N − W + 1 replicas, which is more than W for a small write quorum.
    let needed = usize::from(effective.quorum.max(effective.replication + 1 - effective.quorum));
    let replicas = usize::from(effective.replication);
    let dispensable: Vec<&String> = servers
        .iter()
        .map(|server| &server.name)
        .filter(|name| !quorum_needs(name, &servers, replicas, needed))
        .collect();
    let Some(&slow_server) = rng.pick(&dispensable) else { return };
    cluster.record_injection();
    cluster.injected.record("slow-server");
    let disks = servers
        .iter()
        .flat_map(|server| (0..cluster.volumes(&server.name)).map(|volume| (&server.name, volume)));
    let saved_faults: Vec<_> =
        disks.map(|(name, volume)| (name, volume, world.disk_faults(name, volume))).collect();
    let slow_factor = 20 + rng.below(u64::from(MAX_SLOW_FACTOR) - 20) as u32;
    // Some runs slow down every disk, which would be another fault.
    for &(name, volume, faults) in &saved_faults {
        let slow_factor = if name == slow_server { slow_factor } else { 1 };
        world.set_disk_faults(name, volume, DiskFaults { slow_factor, ..faults });
    }
    // Flow control lets an upload get only half a window ahead of its slowest replica.
    let is_paced = quorum_needs(slow_server, &servers, replicas, replicas);
    let waits = storage.chunk_bytes / (cluster.shape.chunkserver.append_window_bytes / 2);
    let paced_ms = if is_paced { waits * u64::from(slow_factor) * WRITE_AND_SYNC_MS } else { 0 };
    // The master detects a slow disk only by writing to it. If the quorum is all replicas, that write waits.
    let mut detection_ms = if replicas == needed { u64::from(slow_factor) * LONGEST_SYNC_MS } else { 0 };
    for number in 0..FILES {
        // These content numbers select a plain upload.
        let content = Content { number: u32::MAX - 2047 + 8 * number, length: storage.chunk_bytes as u32 };
        let path = format!("/quick-{number}");
        let put = Operation::Put { path: path.clone(), content, replace: true, piece: 65_536, storage };
        let started = world.now();
        let outcome = perform(&cluster.clients[0], &put).await;
        let elapsed = world.now().since(started);
        let late_ms = elapsed.as_ms().saturating_sub(WITHIN.as_ms() + paced_ms);
        let has_failed = !matches!(outcome, Outcome::Stored { .. });
        // The client's deadline may be shorter than that wait.
        let has_timed_out = has_failed && elapsed.as_ms() >= cluster.shape.client.operation_deadline_ms;
        let is_late = (late_ms > 0 || has_timed_out) && late_ms >= std::mem::take(&mut detection_ms);
        if has_failed && !has_timed_out || is_late {
            let text = format!(
                "the disks of {slow_server} are {slow_factor} times slower than normal, and {path} took {} ms",
                elapsed.as_ms()
            );
            violations.add(NAME, format!("{text}: {}", truncated_debug(&outcome)));
        }
    }
    for (name, volume, faults) in saved_faults {
        world.set_disk_faults(name, volume, faults);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_needs_a_slow_server_only_if_placement_cannot_skip_it() {
        // Each word is a server's rack, with `!` for an unsuitable medium. The first server is slow.
        for (racks, replicas, quorum, is_needed) in [
            ("a a a", 2, 2, false),
            ("a a", 2, 2, true),
            ("a a", 3, 2, true),
            ("a b b b", 2, 2, true),
            ("a b b b", 3, 2, false),
            ("a b c", 2, 2, false),
            ("a a b b", 3, 3, false),
            ("a a b b b", 4, 4, true),
            ("a a a!", 2, 2, true),
            ("a! a a", 2, 2, false),
        ] {
            let server = |(i, word): (usize, &str)| Candidate {
                name: i.to_string(),
                rack: word.trim_end_matches('!').to_owned(),
                is_unsuitable: word.ends_with('!'),
            };
            let servers: Vec<Candidate> = racks.split(' ').enumerate().map(server).collect();
            assert_eq!(
                quorum_needs("0", &servers, replicas, quorum),
                is_needed,
                "{racks}, {quorum} of {replicas}"
            );
        }
    }
}
