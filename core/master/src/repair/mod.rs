//! Re-replicates sealed chunks, most endangered first and throttled. Replicas on draining servers serve as
//! sources but do not count.
//!
//! A copy counts only after its target reports that it was synced and read back (chunk protocol, rule 16). A
//! copy that fails or times out is retried with other servers.

mod moves;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use smallvec::SmallVec;

use self::moves::Moves;
pub(crate) use self::moves::{MoveOrder, PlannedMove};
use crate::cluster::Cluster;
use crate::cluster::placement;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::locations::small_sort::sort_few;
use crate::locations::{Locations, Quality};
use crate::servers::Server;
use cairn_core_types::config::ms;
use cairn_core_types::id::{Address, ChunkId, ServerId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::ToServer;
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant, invariant_violated, reached};

/// The delay before a chunk is retried after a failed copy.
const RETRY_DELAY: Span = Span::from_ms(1_000);
/// How long a server that failed to make a copy is avoided for that chunk.
const AVOID_TTL: Span = Span::from_ms(30_000);

#[derive(Clone, Debug, Hash)]
struct Copy {
    /// The preferred source of a copy, or the k sources of a reconstruction.
    sources: Servers,
    deadline: Time,
    /// Whether this is a move rather than a repair: the copy replaces another replica.
    moves: bool,
}

type Servers = SmallVec<[ServerId; 8]>;

/// The copies in flight, and the chunks and servers that are backing off after a failure.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Repair {
    copies: BTreeMap<(ChunkId, ServerId), Copy>,
    delayed: BTreeMap<ChunkId, Time>,
    failed: BTreeMap<(ChunkId, ServerId), Time>,
    /// The cursor of the rotation through the less endangered chunks.
    cursor: (u8, ChunkId),
    moves: Moves,
    done: u64,
    errors: u64,
}

/// A target server's report on a copy or a reconstruction.
pub(crate) struct CopyResult {
    pub(crate) server: ServerId,
    pub(crate) chunk: ChunkId,
    pub(crate) error: Option<String>,
}

impl Repair {
    /// Returns the chunks for this step: the most endangered ones, and as many others in rotation, so that
    /// chunks that cannot be repaired now do not starve the rest.
    pub(crate) fn round(&mut self, locations: &Locations, budget: usize) -> Vec<ChunkId> {
        let mut due: Vec<ChunkId> = locations.index().endangered().take(budget).collect();
        let rotation: Vec<(u8, ChunkId)> =
            locations.index().endangered_after(self.cursor).take(budget).collect();
        self.cursor = if rotation.len() < budget { <_>::default() } else { rotation[rotation.len() - 1] };
        due.extend(rotation.into_iter().map(|(_, chunk)| chunk));
        due.retain(|chunk| !self.delayed.contains_key(chunk));
        due
    }

    /// Postpones the repair of a chunk until `until`.
    pub(crate) fn delay(&mut self, chunk: ChunkId, until: Time) {
        self.delayed.insert(chunk, until);
    }

    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 3] {
        [
            ("copies", self.copies.len()),
            ("delayed repairs", self.delayed.len()),
            ("failed copies", self.failed.len()),
        ]
    }

    /// Returns the number of repairs in flight, excluding moves.
    pub(crate) fn in_flight(&self) -> usize {
        self.copies.values().filter(|copy| !copy.moves).count()
    }

    /// Returns the targets of a chunk's copies in flight.
    pub(crate) fn targets(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.copies.range((chunk, ServerId(0))..=(chunk, ServerId(u64::MAX))).map(|((_, target), _)| *target)
    }

    /// Returns each copy in flight: its chunk, its target, its sources, and whether it is a move.
    pub(super) fn copies(&self) -> impl Iterator<Item = (ChunkId, ServerId, &[ServerId], bool)> {
        self.copies.iter().map(|((chunk, target), copy)| (*chunk, *target, &copy.sources[..], copy.moves))
    }

    /// Forgets a chunk that was deleted.
    pub(crate) fn forget(&mut self, chunk: ChunkId) {
        self.delayed.remove(&chunk);
        let targets: Vec<ServerId> = self.targets(chunk).collect();
        for target in targets {
            self.copies.remove(&(chunk, target));
        }
    }

    /// Returns the servers that recently failed to copy a chunk.
    pub(super) fn failed_for(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.failed.range((chunk, ServerId(0))..=(chunk, ServerId(u64::MAX))).map(|((_, server), _)| *server)
    }

    pub(super) fn is_delayed(&self, chunk: ChunkId) -> bool {
        self.delayed.contains_key(&chunk)
    }

    /// Records that a server has started to reconstruct a shard.
    pub(super) fn begin_reconstruction(
        &mut self,
        chunk: ChunkId,
        target: ServerId,
        sources: Vec<ServerId>,
        deadline: Time,
    ) {
        let previous =
            self.copies.insert((chunk, target), Copy { sources: sources.into(), deadline, moves: false });
        invariant!(previous.is_none(), "{target} is already receiving {chunk}");
    }

    pub(super) fn streams(&self, server: ServerId) -> usize {
        self.copies
            .iter()
            .filter(|((_, target), copy)| *target == server || copy.sources.contains(&server))
            .count()
    }

    fn fail(&mut self, now: Time, chunk: ChunkId, target: ServerId) {
        if self.copies.remove(&(chunk, target)).is_some() {
            self.errors += 1;
            self.failed.insert((chunk, target), now + AVOID_TTL);
            self.delayed.insert(chunk, now + RETRY_DELAY);
        }
    }

    fn prune(&mut self, now: Time) -> Vec<(ChunkId, ServerId)> {
        self.delayed.retain(|_, until| now < *until);
        self.failed.retain(|_, until| now < *until);
        self.copies.iter().filter(|(_, copy)| now >= copy.deadline).map(|(key, _)| *key).collect()
    }

    /// The number of copies that have succeeded.
    pub(crate) fn done(&self) -> u64 {
        self.done
    }

    /// The number of copies that have failed.
    pub(crate) fn errors(&self) -> u64 {
        self.errors
    }

    pub(crate) fn moves(&self) -> &Moves {
        &self.moves
    }

    pub(crate) fn moved_bytes(&self) -> u64 {
        self.moves.moved
    }

    /// Whether `target` is reconstructing the chunk from other shards.
    pub(crate) fn is_reconstruction(&self, chunk: ChunkId, target: ServerId) -> bool {
        self.copies.get(&(chunk, target)).is_some_and(|copy| copy.sources.len() > 1)
    }

    /// Fails the copies that have timed out.
    pub(super) fn expire_copies(&mut self, cx: &Context, out: &mut Outbox) {
        for (chunk, target) in self.prune(cx.now) {
            reached!("repair.timeout");
            out.note(Level::Warn, format!("copy of {chunk} to {target} timed out; retrying"));
            self.fail(cx.now, chunk, target);
        }
    }

    pub(super) fn repair_chunk(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let expected = cx.expected(chunk);
        let Some((sealed, storage_target)) = expected else { return };

        let replicas = cluster.locations.replicas(chunk, expected);
        let mut holders = Servers::default();
        for (_, replica) in replicas.iter().filter(|(quality, _)| *quality != Quality::Bad) {
            if !holders.contains(&replica.server) && cluster.counts_towards_target(replica, storage_target) {
                holders.push(replica.server);
            }
        }
        // A server that is moving its replica to another volume is already counted as a holder.
        let counts = |id: &ServerId| cluster.remains_in_cluster(*id) && !holders.contains(id);
        let targets: Servers = self.targets(chunk).filter(counts).collect();
        let wanted = usize::from(storage_target.replicas).saturating_sub(holders.len() + targets.len());
        if wanted == 0 {
            return;
        }
        let blocks_copy = |id: &ServerId| {
            replicas
                .iter()
                .any(|found| found.1.server == *id && cluster.locations.blocks_copy(found, storage_target))
        };
        let has_any =
            |id: ServerId| replicas.iter().any(|(quality, r)| *quality != Quality::Bad && r.server == id);
        let is_target = |id: &ServerId| self.targets(chunk).any(|target| target == *id);
        let can_receive = |id: &ServerId| {
            cluster.remains_in_cluster(*id) && !blocks_copy(id) && !is_target(id) && !self.is_busy(cx, *id)
        };
        let eligible: Servers = cluster.servers.usable().map(|(id, _)| id).filter(can_receive).collect();
        // Return early: while servers are down, there may be many such chunks and no target for any of them.
        if eligible.is_empty() {
            return;
        }
        let mut sources: Vec<(Quality, usize, ServerId, Address)> = replicas
            .iter()
            .filter(|(quality, _)| *quality != Quality::Bad)
            .filter_map(|(quality, r)| {
                let server = cluster.servers.by_id(r.server).filter(|s| s.is_usable())?;
                Some((*quality, self.streams(r.server), r.server, server.address.clone()))
            })
            .filter(|(_, _, id, _)| !self.is_busy(cx, *id))
            .collect();
        cluster.rng.shuffle(&mut sources);
        sort_few(&mut sources, |(quality, streams, ..)| (*quality, *streams));
        let Some(first_source) = sources.first().map(|s| s.2) else { return };
        let avoid: Vec<ServerId> = self.failed_for(chunk).collect();
        let candidates = cluster.candidates_with(
            cx.config.min_free_bytes.saturating_add(sealed.length),
            storage_target.class,
            &avoid,
            |id| eligible.contains(&id),
        );
        let racks = cluster.racks_of(holders.iter().chain(&targets).copied());
        let chosen = placement::choose(&candidates, wanted, &racks, &mut cluster.rng);
        let planned_racks: Vec<&String> =
            racks.iter().chain(chosen.iter().map(|target| &target.rack)).collect();
        let defers_last = !chosen.is_empty() && self.awaits_other_rack(cx, cluster, chunk, &planned_racks);
        let count = chosen.len() - usize::from(defers_last);
        let tokens = cx.access.read_tokens(chunk, sealed.version, sources.iter().map(|source| source.2));
        let addresses: Vec<Address> = sources.into_iter().map(|s| s.3).collect();
        for target in chosen.into_iter().take(count) {
            let Some(peer) = cluster.servers.peer(target.server) else {
                return invariant_violated!(
                    out,
                    "{} was chosen for a copy, but is not connected",
                    target.server
                );
            };
            // All these copies read from one source, so an earlier one may have taken its last stream.
            if self.in_flight() >= cx.config.repair_streams as usize || self.is_busy(cx, first_source) {
                return;
            }
            reached!("repair.copy");
            self.moves.forget(chunk);
            let deadline = cx.now + ms(cx.config.repair_timeout_ms);
            let copy = Copy { sources: [first_source].into_iter().collect(), deadline, moves: false };
            let previous = self.copies.insert((chunk, target.server), copy);
            invariant!(previous.is_none(), "{} is already receiving {chunk}", target.server);
            cluster.servers.reserve(target.server, target.volume, sealed.length);
            let sources = addresses.clone();
            let tokens = tokens.clone();
            let moves = has_any(target.server);
            out.send(peer, ToServer::Copy { sealed, sources, tokens, volume: target.volume, moves });
        }
    }

    /// Returns whether a server has reached its limit of concurrent copies.
    pub(super) fn is_busy(&self, cx: &Context, id: ServerId) -> bool {
        self.streams(id) >= cx.config.repair_streams_per_server as usize
    }

    /// Returns whether a copy in flight has succeeded.
    pub(super) fn on_copy_done(&mut self, cx: &Context, result: CopyResult, out: &mut Outbox) -> bool {
        let CopyResult { server, chunk, error } = result;
        if let Some(error) = error {
            reached!("repair.copy_failed");
            out.note(Level::Warn, format!("copy of {chunk} to {server} failed: {error}"));
            self.fail(cx.now, chunk, server);
            return false;
        }
        if self.copies.remove(&(chunk, server)).is_none() {
            return false;
        }
        self.done += 1;
        true
    }

    /// Fails all copies to a server that has disconnected, started a new session or died.
    pub(super) fn fail_copies_to(&mut self, cx: &Context, server: ServerId) {
        let lost: Vec<(ChunkId, ServerId)> =
            self.copies.keys().filter(|(_, target)| *target == server).copied().collect();
        for (chunk, target) in lost {
            reached!("repair.target_lost");
            self.fail(cx.now, chunk, target);
        }
    }

    /// Whether the last replica of a chunk that leaves a stripe should wait for a busy server in another rack. The stripe ends with that
    /// replica, and the chunk would then depend on a single rack.
    fn awaits_other_rack(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId, racks: &[&String]) -> bool {
        let Some((sealed, storage_target)) = cx.expected(chunk) else { return false };
        let Some(&rack) = racks.first() else { return false };
        let could_take = |(id, server): (ServerId, &Server)| {
            server.rack != *rack
                && cluster.remains_in_cluster(id)
                && self.failed_for(chunk).all(|failed| failed != id)
                && cluster.fitting_volumes(cx, server, storage_target.class, sealed.length).next().is_some()
        };
        storage_target.group.is_some()
            && storage_target.replicas > 1
            && racks.len() >= storage_target.replicas.into()
            && racks.iter().all(|other| *other == rack)
            && cluster.servers.usable().any(could_take)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    use crate::locations::StorageTarget;
    use cairn_core_types::id::{ChunkVersion, VolumeId};
    use cairn_core_types::message::{ReplicaReport, ReplicaState, SealedChunk, StorageClass};

    #[test]
    fn repair_rotation_reaches_every_under_replicated_chunk() {
        let mut locations = Locations::default();
        for chunk in (1..=10).map(ChunkId) {
            let sealed = SealedChunk { chunk, version: ChunkVersion(2), length: 10, crc: 7 };
            let replica = ReplicaReport {
                chunk,
                volume: VolumeId(1),
                version: sealed.version,
                length: sealed.length,
                crc: sealed.crc,
                state: ReplicaState::Sealed,
            };
            let storage_target = StorageTarget { replicas: 3, class: StorageClass::Standard, group: None };
            locations.set(ServerId(1), replica, Some((sealed, storage_target)));
        }
        let mut repair = Repair::default();
        let mut visited = BTreeSet::new();
        for _ in 0..5 {
            let round = repair.round(&locations, 2);
            assert!(round.len() <= 4 && round.starts_with(&[ChunkId(1), ChunkId(2)]), "{round:?}");
            visited.extend(round);
        }
        assert_eq!(visited.len(), 10);
    }
}
