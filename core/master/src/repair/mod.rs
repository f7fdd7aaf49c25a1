//! Re-replicates sealed chunks, most endangered first and throttled. Replicas on draining servers serve as
//! sources but do not count.
//!
//! A copy counts only after its target reports that it was synced and read back (chunk protocol, rule 16). A
//! copy that fails or times out is retried with other servers.

mod limits;
mod moves;
mod queue;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::Cell;

use smallvec::SmallVec;

use self::limits::Doubts;
pub(crate) use self::limits::{base_limit, max_repairs};
use self::moves::Moves;
pub(crate) use self::moves::{MoveOrder, PlannedMove};
pub(crate) use self::queue::Position;
use self::queue::{Obstacle, Queue};
use crate::cluster::Cluster;
use crate::cluster::candidates::Wanted;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::locations::Quality;
use crate::locations::small_sort::sort_few;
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

/// Data is critical if one more failure loses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepairUrgency {
    Critical,
    Routine,
}

#[derive(Clone, Debug, Hash)]
struct Copy {
    /// The preferred source of a copy, or the k sources of a reconstruction.
    sources: Servers,
    deadline: Time,
    /// Whether this is a move rather than a repair: the copy replaces another replica.
    moves: bool,
}

type Servers = SmallVec<ServerId, 8>;

impl Copy {
    /// Returns the servers on which this copy takes a stream, each once.
    fn servers(&self, target: ServerId) -> Servers {
        let mut servers = Servers::from([target]);
        for source in &self.sources {
            if !servers.contains(source) {
                servers.push(*source);
            }
        }
        servers
    }
}

/// The copies in flight, and the chunks and servers that are backing off after a failure.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Repair {
    copies: BTreeMap<(ChunkId, ServerId), Copy>,
    /// The number of copies to or from each server that has any.
    streams: BTreeMap<ServerId, usize>,
    /// The number of copies that are not moves.
    repairs: usize,
    delayed: BTreeMap<ChunkId, Time>,
    failed: BTreeMap<(ChunkId, ServerId), Time>,
    pub(crate) queue: Queue,
    doubts: Doubts,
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
    /// Observes which servers are absent or still reporting. The master calls this in every background step.
    pub(crate) fn observe_servers(&mut self, cx: &Context, cluster: &Cluster) {
        self.doubts.update(cx, cluster);
    }

    /// Returns whether this leader has stopped waiting for its first block reports.
    pub(crate) fn has_reports(&self) -> bool {
        self.doubts.has_reports
    }

    /// Returns whether the cluster's limit allows another repair.
    pub(crate) fn has_free_stream(&self, cx: &Context, cluster: &Cluster, urgency: RepairUrgency) -> bool {
        let is_slowed =
            self.doubts.are_many_reporting || self.doubts.is_outage && urgency == RepairUrgency::Routine;
        self.repairs < if is_slowed { base_limit(cx) } else { max_repairs(cx, cluster) }
    }

    fn add_copy(&mut self, chunk: ChunkId, target: ServerId, copy: Copy) {
        let previous = self.remove_copy(chunk, target);
        invariant!(previous.is_none() || copy.moves, "{target} is already receiving {chunk}");
        for server in copy.servers(target) {
            *self.streams.entry(server).or_default() += 1;
        }
        self.repairs += usize::from(!copy.moves);
        self.copies.insert((chunk, target), copy);
    }

    fn remove_copy(&mut self, chunk: ChunkId, target: ServerId) -> Option<Copy> {
        let copy = self.copies.remove(&(chunk, target))?;
        for server in copy.servers(target) {
            match self.streams.get_mut(&server) {
                Some(streams @ 2..) => *streams -= 1,
                _ => _ = self.streams.remove(&server),
            }
        }
        self.repairs -= usize::from(!copy.moves);
        Some(copy)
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
        self.repairs
    }

    /// Returns the targets of a chunk's copies in flight.
    pub(crate) fn targets(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.copies.range((chunk, ServerId::MIN)..=(chunk, ServerId::MAX)).map(|((_, target), _)| *target)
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
            self.remove_copy(chunk, target);
        }
    }

    /// Returns the servers that recently failed to copy a chunk.
    pub(super) fn failed_for(&self, chunk: ChunkId) -> impl Iterator<Item = ServerId> {
        self.failed.range((chunk, ServerId::MIN)..=(chunk, ServerId::MAX)).map(|((_, server), _)| *server)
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
        self.add_copy(chunk, target, Copy { sources: sources.into(), deadline, moves: false });
    }

    pub(super) fn streams(&self, server: ServerId) -> usize {
        self.streams.get(&server).copied().unwrap_or(0)
    }

    fn fail(&mut self, now: Time, chunk: ChunkId, target: ServerId) {
        if let Some(copy) = self.remove_copy(chunk, target) {
            if copy.moves {
                self.moves.on_copy_failed(chunk, now + AVOID_TTL);
            }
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

    /// Starts the copies that a chunk needs, and queues it if some have to wait for a stream.
    pub(super) fn repair_chunk(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        position: Position,
        out: &mut Outbox,
    ) {
        cluster.spend(1);
        let obstacle = self.start_copies(cx, cluster, position, out);
        self.queue.requeue(position, obstacle);
    }

    /// Removes a chunk from the queues, because its stripe repairs it.
    pub(super) fn skip_chunk(&mut self, position: Position) {
        self.queue.requeue(position, None);
    }

    /// Returns `None` if the chunk needs no further copy, or if a free stream would not help it.
    fn start_copies(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        (good, chunk): Position,
        out: &mut Outbox,
    ) -> Option<Obstacle> {
        if self.is_delayed(chunk) {
            return None;
        }
        let expected = cx.expected(chunk);
        let (sealed, storage_target) = expected?;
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
            return None;
        }
        let urgency = if good <= 1 { RepairUrgency::Critical } else { RepairUrgency::Routine };
        if !self.has_free_stream(cx, cluster, urgency) {
            return Some(Obstacle::Streams);
        }
        let has_any =
            |id: ServerId| replicas.iter().any(|(quality, r)| *quality != Quality::Bad && r.server == id);
        let mut sources: Vec<(Quality, usize, ServerId, Address)> = replicas
            .iter()
            .filter(|(quality, _)| *quality != Quality::Bad)
            .filter_map(|(quality, r)| {
                let server = cluster.servers.by_id(r.server).filter(|s| s.is_usable())?;
                Some((*quality, self.streams(r.server), r.server, server.address.clone()))
            })
            .collect();
        let busy: Servers =
            sources.extract_if(.., |source| self.is_busy(cx, source.2)).map(|s| s.2).collect();
        cluster.rng.shuffle(&mut sources);
        sort_few(&mut sources, |(quality, streams, ..)| (*quality, *streams));
        let Some(first_source) = sources.first().map(|s| s.2) else { return Some(Obstacle::Sources(busy)) };
        let blocking = replicas.iter().filter(|found| cluster.locations.blocks_copy(found, storage_target));
        let excluded: Servers =
            blocking.map(|(_, replica)| replica.server).chain(self.targets(chunk)).collect();
        let has_busy_target = Cell::new(false);
        let can_receive = |id: ServerId, _: &Server| {
            let is_possible = !excluded.contains(&id);
            let is_busy = is_possible && self.is_busy(cx, id);
            has_busy_target.set(has_busy_target.get() || is_busy);
            is_possible && !is_busy
        };
        let avoid: Vec<ServerId> = self.failed_for(chunk).collect();
        let racks = cluster.racks_of(holders.iter().chain(&targets).copied());
        let one = Wanted::one(cx.config.min_free_bytes.saturating_add(sealed.length), storage_target.class);
        let chosen =
            cluster.place(Wanted { count: wanted, racks: &racks, avoid: &avoid, ..one }, can_receive);
        let planned_racks: Vec<&String> =
            racks.iter().chain(chosen.iter().map(|target| &target.rack)).collect();
        let defers_last = !chosen.is_empty() && self.awaits_other_rack(cx, cluster, chunk, &planned_racks);
        let count = chosen.len() - usize::from(defers_last);
        let tokens = cx.access.read_tokens(chunk, sealed.version, sources.iter().map(|source| source.2));
        let addresses: Vec<Address> = sources.into_iter().map(|s| s.3).collect();
        for target in chosen.into_iter().take(count) {
            let Some(peer) = cluster.servers.peer(target.server) else {
                invariant_violated!(out, "{} was chosen for a copy, but is not connected", target.server);
                return None;
            };
            // All these copies read from one source, so an earlier one may have taken its last stream.
            if !self.has_free_stream(cx, cluster, urgency) || self.is_busy(cx, first_source) {
                return Some(Obstacle::Streams);
            }
            reached!("repair.copy");
            self.moves.forget(chunk);
            let deadline = cx.now + ms(cx.config.repair_timeout_ms);
            let copy = Copy { sources: [first_source].into_iter().collect(), deadline, moves: false };
            self.add_copy(chunk, target.server, copy);
            cluster.servers.reserve(target.server, target.volume, sealed.length);
            let sources = addresses.clone();
            let tokens = tokens.clone();
            let moves = has_any(target.server);
            out.send(peer, ToServer::Copy { sealed, sources, tokens, volume: target.volume, moves });
        }
        (count < wanted && has_busy_target.get()).then_some(Obstacle::Streams)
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
        let Some(copy) = self.remove_copy(chunk, server) else { return false };
        self.queue.on_copy_done(copy.servers(server));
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

    /// Whether the last replica of a chunk that leaves a stripe should wait for a busy server in another
    /// rack. The stripe ends with that replica, and the chunk would then depend on a single rack.
    fn awaits_other_rack(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId, racks: &[&String]) -> bool {
        let Some((sealed, storage_target)) = cx.expected(chunk) else { return false };
        let Some(&rack) = racks.first() else { return false };
        let floor = cx.config.min_free_bytes.saturating_add(sealed.length);
        let could_take = |(id, _): (ServerId, &Server)| self.failed_for(chunk).all(|failed| failed != id);
        storage_target.group.is_some()
            && storage_target.replicas > 1
            && racks.len() >= storage_target.replicas.into()
            && racks.iter().all(|other| *other == rack)
            && cluster
                .racks_with_room(storage_target.class, floor)
                .any(|(other, mut servers)| other != rack && servers.any(could_take))
    }
}
