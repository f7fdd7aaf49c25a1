//! Chooses a second crash for a server in the crash-recovery check. Directory entries and truncations are
//! lost more often by two crashes than by one.

use std::collections::BTreeSet;

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::disk::DiskPath;
use cairn_core::id::ChunkId;
use cairn_core::message::ReplicaState;
use cairn_core::rng::Rng;
use runtime_sim::SecondCrash;

use crate::cluster::{Cluster, SIDECAR, chunk_path};

/// Maximum number of disk operations before the second crash: roughly the length of a recovery, or of what
/// follows its first change of a name.
const MAX_OPS_BEFORE_SECOND_CRASH: u64 = 200;
const SECOND_CRASH_OPS_AFTER_CHANGE: u64 = 12;

/// Draws the second crash. Half of the time the recovering process also cannot read one of a chunk's files.
pub(super) fn draw_second_crash(
    machine: &Chunkserver,
    after_power: bool,
    of_interest: Option<ChunkId>,
    rng: &mut Rng,
) -> SecondCrash {
    // Favor a power loss, because two process crashes lose the least.
    let power = rng.chance(if after_power { 2 } else { 3 }, 4);
    let counts_from_first_change = rng.chance(1, 2);
    let after = rng.below(if counts_from_first_change {
        SECOND_CRASH_OPS_AFTER_CHANGE
    } else {
        MAX_OPS_BEFORE_SECOND_CRASH
    });
    let replicas: Vec<ReplicaView> = machine.replicas().collect();
    if replicas.is_empty() || rng.chance(1, 2) {
        return SecondCrash { after, counts_from_first_change, power, unreadable: None };
    }
    let drawn = replicas[rng.below(replicas.len() as u64) as usize];
    // Until the data is read, only the journal may know that a replica is damaged.
    let damaged: Vec<ReplicaView> =
        replicas.into_iter().filter(|r| r.state == ReplicaState::Damaged).collect();
    let known_damaged = rng.pick(&damaged).copied().filter(|_| rng.chance(1, 3));
    let of_interest = of_interest.and_then(|chunk| machine.replica(chunk));
    let replica = known_damaged.or(of_interest).unwrap_or(drawn);
    let mut path = chunk_path(machine.cluster(), replica.chunk);
    if rng.chance(3, 4) {
        path.push_str(SIDECAR);
    }
    let unreadable = Some(DiskPath::new(replica.volume_index, &path));
    // The server acts on a read error only after it has read everything, so crash later.
    SecondCrash { after: after * 4, counts_from_first_change, power, unreadable }
}

/// Returns a chunk that has files on two of the server's volumes.
pub(super) fn duplicated_chunk(cluster: &Cluster, node: &str) -> Option<ChunkId> {
    let mut visited = BTreeSet::new();
    cluster.chunk_files(node).into_iter().map(|(.., chunk)| chunk).find(|chunk| !visited.insert(*chunk))
}
