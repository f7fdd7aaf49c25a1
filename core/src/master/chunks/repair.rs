//! Re-replicates sealed chunks, most endangered first and throttled. Replicas on draining servers serve as
//! sources but do not count.
//!
//! A copy counts only after its target reports that it was synced and read back (chunk protocol, rule 16). A
//! copy that fails or times out is retried with other servers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use smallvec::SmallVec;

use super::few::sort_few;
use super::locations::{Locations, Quality, Replica};
use super::placement;
use crate::config::ms;
use crate::id::{Address, ChunkId, ServerId, VolumeId};
use crate::machine::Level;
use crate::master::Master;
use crate::master::machine::Fx;
use crate::master::servers::Server;
use crate::message::{SealedChunk, ToServer};
use crate::reached;
use crate::time::{Span, Time};

/// The delay before a chunk is retried after a failed copy.
const RETRY: Span = Span::from_ms(1_000);
/// How long a server that failed to make a copy is avoided for that chunk.
const AVOID: Span = Span::from_ms(30_000);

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
pub(in crate::master) struct Repair {
    copies: BTreeMap<(ChunkId, ServerId), Copy>,
    delayed: BTreeMap<ChunkId, Time>,
    failed: BTreeMap<(ChunkId, ServerId), Time>,
    /// The cursor of the rotation through the less endangered chunks.
    cursor: (u8, ChunkId),
    pub(in crate::master) done: u64,
    pub(in crate::master) errors: u64,
}

/// The placement options of a chunk, as servers with their racks. Used by the simulator's checkers.
#[derive(Debug)]
pub struct CopyPlaces<'a> {
    /// Servers that have a replica that counts, or are receiving one.
    pub taken: Vec<(ServerId, &'a str)>,
    /// Other servers that could take a replica.
    pub free: Vec<(ServerId, &'a str)>,
    /// If the chunk is being moved, the server whose replica is dropped afterwards.
    pub leaves: Option<ServerId>,
}

impl Repair {
    /// Returns the chunks for this step: the most endangered ones, and as many others in rotation, so that
    /// chunks that cannot be repaired now do not starve the rest.
    fn round(&mut self, locations: &Locations, budget: usize) -> Vec<ChunkId> {
        let mut due: Vec<ChunkId> = locations.index().endangered().take(budget).collect();
        let turn: Vec<(u8, ChunkId)> = locations.index().endangered_after(self.cursor).take(budget).collect();
        self.cursor = if turn.len() < budget { <_>::default() } else { turn[turn.len() - 1] };
        due.extend(turn.into_iter().map(|(_, chunk)| chunk));
        due.retain(|chunk| !self.delayed.contains_key(chunk));
        due
    }

    /// Postpones the repair of a chunk until `until`.
    pub(in crate::master) fn delay(&mut self, chunk: ChunkId, until: Time) {
        self.delayed.insert(chunk, until);
    }

    pub(in crate::master) fn table_sizes(&self) -> [(&'static str, usize); 3] {
        [
            ("copies", self.copies.len()),
            ("delayed repairs", self.delayed.len()),
            ("failed copies", self.failed.len()),
        ]
    }

    /// Returns the number of repairs in flight, excluding moves.
    pub(in crate::master) fn under_way(&self) -> usize {
        self.copies.values().filter(|copy| !copy.moves).count()
    }

    /// Returns the targets of a chunk's copies in flight.
    pub(in crate::master) fn targets(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.copies.range((chunk, ServerId(0))..=(chunk, ServerId(u64::MAX))).map(|((_, target), _)| *target)
    }

    /// Forgets a chunk that was deleted.
    pub(in crate::master) fn forget(&mut self, chunk: ChunkId) {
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
    pub(super) fn begin_sum(&mut self, of: (ChunkId, ServerId), sources: Vec<ServerId>, deadline: Time) {
        self.copies.insert(of, Copy { sources: sources.into(), deadline, moves: false });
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
            self.failed.insert((chunk, target), now + AVOID);
            self.delayed.insert(chunk, now + RETRY);
        }
    }

    fn prune(&mut self, now: Time) -> Vec<(ChunkId, ServerId)> {
        self.delayed.retain(|_, until| now < *until);
        self.failed.retain(|_, until| now < *until);
        self.copies.iter().filter(|(_, copy)| now >= copy.deadline).map(|(key, _)| *key).collect()
    }
}

impl Master {
    /// Starts repairs, up to the concurrency limit.
    pub(in crate::master) fn step_repairs(&mut self, now: Time, fx: &mut Fx) {
        for (chunk, target) in self.chunks.repair.prune(now) {
            reached!("repair.timeout");
            fx.note(Level::Warn, format!("copy of {chunk} to {target} timed out; retrying"));
            self.chunks.repair.fail(now, chunk, target);
        }
        let limit = self.config.repair_streams as usize;
        let budget = self.config.step_budget as usize;
        self.derive_asked(now, fx);
        let mut groups = self.chunks.health.round();
        for chunk in self.chunks.repair.round(&self.chunks.locations, budget.max(limit)) {
            // Interleave stripes and replicated chunks, so that the data that survives the fewest failures is
            // repaired first.
            while let Some((_, group)) = groups.pop_if(|(survives, _)| *survives < self.good_replicas(chunk))
            {
                self.mend_group(now, group, fx);
            }
            if self.chunks.repair.under_way() >= limit {
                break;
            }
            self.repair_chunk(now, chunk, fx);
        }
        groups.into_iter().rev().for_each(|(_, group)| self.mend_group(now, group, fx));
    }

    fn repair_chunk(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let expected = self.expected(chunk);
        let Some((sealed, goal)) = expected else { return };
        if goal.only_group().is_some_and(|group| self.is_needed_group(group)) {
            // The placement of a shard depends on the other shards, so stripe repair handles it.
            return;
        }
        let replicas = self.chunks.locations.replicas(chunk, expected);
        let mut holders = Servers::default();
        for (_, replica) in replicas.iter().filter(|(quality, _)| *quality != Quality::Bad) {
            if !holders.contains(&replica.server) && self.stays_with(replica, goal) {
                holders.push(replica.server);
            }
        }
        // A server that is moving its replica to another volume is already counted as a holder.
        let counts = |id: &ServerId| self.stays(*id) && !holders.contains(id);
        let targets: Servers = self.chunks.repair.targets(chunk).filter(counts).collect();
        let wanted = usize::from(goal.replicas).saturating_sub(holders.len() + targets.len());
        if wanted == 0 {
            return;
        }
        // A server with the chunk on a read-only disk is no target: it would report that it already has it. A
        // replica in memory can be copied to a disk of the same server once it is sealed.
        let locations = &self.chunks.locations;
        let has = |id: &ServerId| {
            let here = |(quality, r): &(Quality, Replica)| *quality != Quality::Bad && r.server == *id;
            let stays =
                |found: &(Quality, Replica)| found.0 == Quality::Readable || locations.lasts(&found.1, goal);
            replicas.iter().any(|found| here(found) && stays(found))
        };
        let has_any =
            |id: ServerId| replicas.iter().any(|(quality, r)| *quality != Quality::Bad && r.server == id);
        let is_target = |id: &ServerId| self.chunks.repair.targets(chunk).any(|target| target == *id);
        let could = |id: &ServerId| self.stays(*id) && !has(id) && !is_target(id) && !self.is_busy(*id);
        let takers: Servers = self.servers.usable().map(|(id, _)| id).filter(could).collect();
        // Return early: while servers are down, there may be many such chunks and no target for any of them.
        if takers.is_empty() {
            return;
        }
        let mut sources: Vec<(Quality, usize, ServerId, Address)> = replicas
            .iter()
            .filter(|(quality, _)| *quality != Quality::Bad)
            .filter_map(|(quality, r)| {
                let server = self.servers.by_id(r.server).filter(|s| s.is_usable())?;
                Some((*quality, self.chunks.repair.streams(r.server), r.server, server.address.clone()))
            })
            .filter(|(_, _, id, _)| !self.is_busy(*id))
            .collect();
        self.rng.shuffle(&mut sources);
        sort_few(&mut sources, |(quality, streams, ..)| (*quality, *streams));
        let Some(first) = sources.first().map(|s| s.2) else { return };
        let avoid: Vec<ServerId> = self.chunks.repair.failed_for(chunk).collect();
        let candidates = self.candidates(sealed.length, goal.class, &avoid, |id| takers.contains(&id));
        let racks = self.racks_of(holders.iter().chain(&targets).copied());
        let chosen = placement::choose(&candidates, wanted, &racks, &mut self.rng);
        let count = chosen.len() - usize::from(self.awaits_other_rack((sealed, goal), &racks, &chosen));
        let tokens = self.access.read_tokens((chunk, sealed.version), sources.iter().map(|source| source.2));
        let addresses: Vec<Address> = sources.into_iter().map(|s| s.3).collect();
        for target in chosen.into_iter().take(count) {
            let Some(peer) = self.servers.peer(target.server) else { continue };
            if self.chunks.repair.under_way() >= self.config.repair_streams as usize {
                return;
            }
            reached!("repair.copy");
            self.chunks.mover.forget(chunk);
            let deadline = now + ms(self.config.repair_timeout_ms);
            let copy = Copy { sources: [first].into_iter().collect(), deadline, moves: false };
            self.chunks.repair.copies.insert((chunk, target.server), copy);
            self.servers.reserve(target.server, target.volume, sealed.length);
            let (sources, tokens) = (addresses.clone(), tokens.clone());
            let moves = has_any(target.server);
            fx.send(peer, ToServer::Copy { sealed, sources, tokens, volume: target.volume, moves });
        }
    }

    /// Orders a server to copy a chunk that is not under-replicated, or to move its own replica to another
    /// volume. Returns whether the order was sent.
    pub(super) fn order_move(
        &mut self,
        now: Time,
        sealed: SealedChunk,
        (target, volume): (ServerId, VolumeId),
        is_for_new_group: bool,
        fx: &mut Fx,
    ) -> bool {
        let chunk = sealed.chunk;
        let replicas = self.chunks.locations.replicas(chunk, self.expected(chunk));
        let good = replicas.iter().filter(|(quality, _)| *quality == Quality::Good).map(|(_, r)| r.server);
        let mut holders: Vec<ServerId> = good.filter(|id| self.servers.peer(*id).is_some()).collect();
        // Prefer other sources, because the target also has to write.
        sort_few(&mut holders, |id| (*id == target, self.chunks.repair.streams(*id)));
        let (Some(&source), Some(peer)) = (holders.first(), self.servers.peer(target)) else { return false };
        // A new stripe needs all its copies at once, and they may share a source. Their bandwidth is already
        // charged.
        if (self.is_busy(target) || self.is_busy(source)) && !is_for_new_group {
            return false;
        }
        let tokens = self.access.read_tokens((chunk, sealed.version), holders.iter().copied());
        let address = |id: &ServerId| Some(self.servers.by_id(*id)?.address.clone());
        let sources: Vec<Address> = holders.iter().filter_map(address).collect();
        let deadline = now + ms(self.config.repair_timeout_ms);
        self.chunks
            .repair
            .copies
            .insert((chunk, target), Copy { sources: [source].into_iter().collect(), deadline, moves: true });
        self.servers.reserve(target, volume, sealed.length);
        let moves = holders.contains(&target);
        fx.send(peer, ToServer::Copy { sealed, sources, tokens, volume, moves });
        true
    }

    /// Returns whether a server has reached its limit of concurrent copies.
    pub(super) fn is_busy(&self, id: ServerId) -> bool {
        self.chunks.repair.streams(id) >= self.config.repair_streams_per_server as usize
    }

    /// Returns the servers that have or are receiving a sealed chunk, and those that could take a copy now.
    pub fn copy_places(&self, chunk: ChunkId) -> CopyPlaces<'_> {
        let expected = self.expected(chunk);
        let Some((SealedChunk { length: bytes, .. }, goal)) = expected else {
            return CopyPlaces { taken: Vec::new(), free: Vec::new(), leaves: None };
        };
        let replicas = self.chunks.locations.replicas(chunk, expected);
        let holds = |(quality, r): &&(Quality, Replica)| {
            *quality != Quality::Bad && self.chunks.locations.lasts(r, goal)
        };
        let holders = replicas.iter().filter(holds).map(|(_, r)| r.server);
        let taken: BTreeSet<ServerId> =
            holders.chain(self.chunks.repair.targets(chunk)).filter(|id| self.stays(*id)).collect();
        let failed: BTreeSet<ServerId> = self.chunks.repair.failed_for(chunk).collect();
        let rack = |id: &ServerId| Some((*id, self.rack_of(*id)?));
        let is_barred = self.barred_for(chunk, goal);
        let could = |(id, server): &(ServerId, &Server)| {
            let here = taken.contains(id) || failed.contains(id) || self.is_busy(*id) || is_barred(*id);
            !here && self.stays(*id) && self.fitting_volumes(server, goal.class, bytes).next().is_some()
        };
        let free =
            self.servers.usable().filter(could).map(|(id, server)| (id, server.rack.as_str())).collect();
        let leaves = self.chunks.mover.source(chunk).map(|(server, _)| server);
        CopyPlaces { taken: taken.iter().filter_map(rack).collect(), free, leaves }
    }

    /// Returns the servers and racks of a sealed chunk's good replicas, excluding those that are due to be
    /// removed.
    pub fn good_places(&self, chunk: ChunkId) -> Vec<(ServerId, &str)> {
        let expected = self.expected(chunk);
        let Some((_, goal)) = expected else { return Vec::new() };
        let replicas = self.chunks.locations.replicas(chunk, expected);
        let good =
            replicas.iter().filter(|(quality, r)| *quality == Quality::Good && self.stays_with(r, goal));
        good.filter_map(|(_, r)| Some((r.server, self.rack_of(r.server)?))).collect()
    }

    /// Returns the rack of a registered server.
    pub fn rack_of(&self, server: ServerId) -> Option<&str> {
        self.servers.by_id(server).map(|server| server.rack.as_str())
    }

    pub(in crate::master) fn on_copy_done(
        &mut self,
        now: Time,
        server: ServerId,
        chunk: ChunkId,
        error: Option<String>,
        fx: &mut Fx,
    ) {
        let was_derived =
            self.chunks.repair.copies.get(&(chunk, server)).is_some_and(|copy| copy.sources.len() > 1);
        if let Some(error) = error {
            reached!("repair.copy_failed");
            fx.note(Level::Warn, format!("copy of {chunk} to {server} failed: {error}"));
            self.chunks.coder.errors += u64::from(was_derived);
            self.chunks.repair.fail(now, chunk, server);
            return;
        }
        if self.chunks.repair.copies.remove(&(chunk, server)).is_none() {
            return;
        }
        self.chunks.repair.done += 1;
        self.chunks.coder.derived += u64::from(was_derived);
        // The replica counts through the server's own report of it, because one that already existed may be
        // on another volume.
        if self.grace_is_over(now) {
            self.step_repairs(now, fx);
        }
    }

    /// Fails all copies to a server that has disconnected, started a new session or died.
    pub(in crate::master) fn copies_lost_with(&mut self, now: Time, server: ServerId) {
        let lost: Vec<(ChunkId, ServerId)> =
            self.chunks.repair.copies.keys().filter(|(_, target)| *target == server).copied().collect();
        for (chunk, target) in lost {
            reached!("repair.target_lost");
            self.chunks.repair.fail(now, chunk, target);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ChunkVersion;
    use crate::master::chunks::locations::Goal;
    use crate::message::{ReplicaReport, ReplicaState, StorageClass};

    #[test]
    fn every_endangered_chunk_has_its_turn() {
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
            let goal = Goal { replicas: 3, class: StorageClass::Standard, group: None };
            locations.set(ServerId(1), replica, Some((sealed, goal)));
        }
        let mut repair = Repair::default();
        let mut looked_at = BTreeSet::new();
        for _ in 0..5 {
            let round = repair.round(&locations, 2);
            assert!(round.len() <= 4 && round.starts_with(&[ChunkId(1), ChunkId(2)]), "{round:?}");
            looked_at.extend(round);
        }
        assert_eq!(looked_at.len(), 10);
    }
}
