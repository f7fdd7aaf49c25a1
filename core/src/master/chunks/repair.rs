//! Bringing sealed chunks back to their replication factor by copies, the most endangered first, throttled. Replicas on
//! servers that are to go are copied from, and don't count.
//!
//! A copy counts only when its target reported that it was synced and read back (chunk protocol, rule 16); a copy that fails or
//! stays without an answer is tried again with other partners.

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

/// The pause before a chunk is tried again after a failed copy.
const RETRY: Span = Span::from_ms(1_000);
/// How long a server that failed to make a copy is avoided for that chunk.
const AVOID: Span = Span::from_ms(30_000);

#[derive(Clone, Debug, Hash)]
struct Copy {
    /// The replica that is read first; of a member of a group that is derived, k others.
    sources: Servers,
    deadline: Time,
    /// Nothing is lacking: another replica is to go.
    moves: bool,
}

/// A few servers.
type Servers = SmallVec<[ServerId; 8]>;

/// Copies under way, and chunks that must wait.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Repair {
    copies: BTreeMap<(ChunkId, ServerId), Copy>,
    delayed: BTreeMap<ChunkId, Time>,
    failed: BTreeMap<(ChunkId, ServerId), Time>,
    /// Where the next look at the less endangered chunks begins.
    cursor: (u8, ChunkId),
    pub(in crate::master) done: u64,
    pub(in crate::master) errors: u64,
}

/// Servers and their racks, for checkers.
#[derive(Debug)]
pub struct CopyPlaces<'a> {
    /// Those with a replica that counts, or with one on its way.
    pub taken: Vec<(ServerId, &'a str)>,
    /// Others that could take one.
    pub free: Vec<(ServerId, &'a str)>,
    /// Which one goes when the one on its way is there, if nothing is lacking.
    pub leaves: Option<ServerId>,
}

impl Repair {
    /// Chunks to look at in this round: the most endangered ones, and as many others in turn, so that those that can't
    /// be repaired now don't keep the rest waiting.
    fn round(&mut self, locations: &Locations, budget: usize) -> Vec<ChunkId> {
        let mut due: Vec<ChunkId> = locations.index().endangered().take(budget).collect();
        let turn: Vec<(u8, ChunkId)> = locations.index().endangered_after(self.cursor).take(budget).collect();
        self.cursor = if turn.len() < budget { <_>::default() } else { turn[turn.len() - 1] };
        due.extend(turn.into_iter().map(|(_, chunk)| chunk));
        due.retain(|chunk| !self.delayed.contains_key(chunk));
        due
    }

    /// The chunk is not looked at before `until`.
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

    /// Copies under way of what is below its goal.
    pub(in crate::master) fn under_way(&self) -> usize {
        self.copies.values().filter(|copy| !copy.moves).count()
    }

    /// Targets of copies of a chunk.
    pub(in crate::master) fn targets(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.copies.range((chunk, ServerId(0))..=(chunk, ServerId(u64::MAX))).map(|((_, target), _)| *target)
    }

    /// A chunk is gone.
    pub(in crate::master) fn forget(&mut self, chunk: ChunkId) {
        self.delayed.remove(&chunk);
        let targets: Vec<ServerId> = self.targets(chunk).collect();
        for target in targets {
            self.copies.remove(&(chunk, target));
        }
    }

    /// Servers that failed to make a copy of a chunk a short while ago.
    pub(super) fn failed_for(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.failed.range((chunk, ServerId(0))..=(chunk, ServerId(u64::MAX))).map(|((_, server), _)| *server)
    }

    pub(super) fn is_delayed(&self, chunk: ChunkId) -> bool {
        self.delayed.contains_key(&chunk)
    }

    /// A server derives a member of a group.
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
    /// Starts as many copies as may be under way.
    pub(in crate::master) fn step_repairs(&mut self, now: Time, fx: &mut Fx) {
        for (chunk, target) in self.chunks.repair.prune(now) {
            reached!("repair.timeout");
            fx.note(Level::Warn, format!("copy of {chunk} to {target} got no answer; trying again"));
            self.chunks.repair.fail(now, chunk, target);
        }
        let limit = self.config.repair_streams as usize;
        let budget = self.config.step_budget as usize;
        self.derive_asked(now, fx);
        let mut groups = self.chunks.health.round();
        for chunk in self.chunks.repair.round(&self.chunks.locations, budget.max(limit)) {
            // Whatever survives fewer losses goes first, be it by replicas or by parity.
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
            // Where it may go depends on the other members.
            return;
        }
        let replicas = self.chunks.locations.replicas(chunk, expected);
        let mut holders = Servers::default();
        for (_, replica) in replicas.iter().filter(|(quality, _)| *quality != Quality::Bad) {
            if !holders.contains(&replica.server) && self.stays_with(replica, goal) {
                holders.push(replica.server);
            }
        }
        // Who takes its replica to another volume has one already.
        let counts = |id: &ServerId| self.stays(*id) && !holders.contains(id);
        let targets: Servers = self.chunks.repair.targets(chunk).filter(counts).collect();
        let wanted = usize::from(goal.replicas).saturating_sub(holders.len() + targets.len());
        if wanted == 0 {
            return;
        }
        // Whose disk takes no writes has the chunk, and would say so. What is in memory can go to one of its server's disks once it is sealed there.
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
        // While servers are away there may be many such chunks, and nobody to take a copy of any.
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

    /// Has a server make a replica of a chunk that lacks none, or take its own to another volume. Whether it was asked to.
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
        // The others have the time: this one has to write.
        sort_few(&mut holders, |id| (*id == target, self.chunks.repair.streams(*id)));
        let (Some(&source), Some(peer)) = (holders.first(), self.servers.peer(target)) else { return false };
        // A new group needs all of its copies at once, and they may have one source. It has paid for them.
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

    /// Whether a server has as many copies under way as it may.
    pub(super) fn is_busy(&self, id: ServerId) -> bool {
        self.chunks.repair.streams(id) >= self.config.repair_streams_per_server as usize
    }

    /// Where a sealed chunk is or is on its way to, and who else could take a copy of it now, each with its rack.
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

    /// Where a sealed chunk has good replicas that stay, each with its rack.
    pub fn good_places(&self, chunk: ChunkId) -> Vec<(ServerId, &str)> {
        let expected = self.expected(chunk);
        let Some((_, goal)) = expected else { return Vec::new() };
        let replicas = self.chunks.locations.replicas(chunk, expected);
        let good =
            replicas.iter().filter(|(quality, r)| *quality == Quality::Good && self.stays_with(r, goal));
        good.filter_map(|(_, r)| Some((r.server, self.rack_of(r.server)?))).collect()
    }

    /// The rack of a server that is registered.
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
        // It counts by what the server says it is, and where: one that was there already may be on another volume.
        if self.grace_is_over(now) {
            self.step_repairs(now, fx);
        }
    }

    /// A server's connection, session or life ended: copies to it will not be answered.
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
