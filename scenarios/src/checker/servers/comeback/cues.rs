//! What servers come back beside the run for: the moments at which a crash shows most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::disk::{DiskPath, DiskRequest};
use cairn_core::id::{ChunkId, ChunkVersion};
use cairn_core::message::{AppendMessage, FromServer, Message, ReplicaState, ToServer, Vote};
use cairn_core::rng::Rng;

use crate::cluster::{Cluster, chunk_of, chunk_of_any, chunk_of_either, is_purged, lock, purged_sidecar};
use crate::per_node::PerNode;

/// After what, or while what goes on, a server comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cue {
    /// Nothing in particular.
    Any,
    /// READY or a commit was the answer.
    Ready,
    /// A replica was settled: by a vote, by a change that is told.
    Settled,
    /// A copy is done: what the journal had noted of the replica before it must be gone, and stay so.
    Copied,
    /// A replica was dropped.
    Dropped,
    /// A replica was made durable later than it was sealed: nobody is told, and everybody relies on it.
    Flushed,
    /// A recovery ended, or files are being moved after one that found a chunk twice.
    Recovered,
    /// Files are moved away after an order to drop.
    Moving,
    /// Files are changed after an order to seal.
    Sealing,
    /// A chunk was sealed as empty or at less than was promised, or one that was is moved away.
    Cutting,
    /// Bytes follow their sidecar that was purged before.
    Purging,
    /// A volume is out of use: what can't be read now the next process may find beside what came in its place.
    Returning,
    /// A copy takes the place of a sound replica.
    Replacing,
}

impl Cue {
    /// One in so many such inputs is followed by a comeback.
    fn one_in(self) -> u64 {
        match self {
            Cue::Any => 3_000,
            Cue::Ready => 2_000,
            Cue::Sealing => 300,
            Cue::Settled | Cue::Moving => 60,
            Cue::Returning => 30,
            Cue::Dropped => 20,
            Cue::Replacing | Cue::Copied => 10,
            Cue::Flushed => 6,
            Cue::Cutting => 4,
            Cue::Recovered => 3,
            Cue::Purging => 2,
        }
    }
}

/// Comebacks of one cue after which the next ones of it in a run are half as likely, after as many of those a third, and so on:
/// another seed shows more than another moment of the same kind.
const WORN_AFTER: u64 = 4;
/// Steps of a plan up to which servers come back more often, and how many times as often at the most.
const STORM: u64 = 200;
const CLOSEST: u64 = 50;
/// Inputs of a process after an order to drop or to seal, or after a recovery that found a chunk twice, within which files are moved.
const MOVES: u64 = 20;

/// A moment at which a server comes back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    /// Files are on their way: two crashes show more than one.
    pub(super) is_in_between: bool,
    /// What is of interest is a chunk that lies on two volumes.
    pub(super) of_doubled: bool,
    /// The chunk that something was promised about.
    pub(super) chunk: Option<ChunkId>,
}

/// A server's votes on chunks that are not settled.
pub(super) type Votes = BTreeMap<ChunkId, (ChunkVersion, u64)>;

/// What is known of the servers.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) servers: PerNode<Server>,
    /// How many times as often as in a storm servers come back.
    closeness: u64,
    /// Comebacks so far.
    taken: BTreeMap<Cue, u64>,
}

/// What is known of one.
#[derive(Default)]
pub(super) struct Server {
    pub(super) votes: Votes,
    /// Replicas that it has told to be damaged.
    pub(super) told_damaged: BTreeSet<ChunkId>,
    pub(super) copies: Copies,
    /// Chunks that its present process was told to seal. If it can't, it may know more of their bytes than its journal does, and
    /// nobody was told of those.
    pub(super) told_to_seal: BTreeSet<ChunkId>,
    /// It promises something in answer to the present input, and of what chunk.
    promising: Option<(Cue, Option<ChunkId>)>,
    /// Its present process has not recovered yet.
    recovering: bool,
    /// It is moving files, and for how many inputs that is taken to last.
    moving: Option<(u64, Cue)>,
    /// Replicas that it has made durable after their seal.
    flushed: u64,
    /// What it is told that a chunk is sealed as in the present input.
    sealing: Option<(ChunkId, u64)>,
    /// Chunks that were sealed at less than it had promised.
    cut: BTreeSet<ChunkId>,
    /// Chunks whose sidecar it has purged: their bytes went before, or are still to follow.
    purged: BTreeSet<ChunkId>,
}

/// Copies that a server was told to make.
#[derive(Default)]
pub(super) struct Copies {
    /// How often damage was found before.
    damage_found: u64,
    /// Whether what is there already was sound while the copy was under way: when its files begin to be replaced, its server
    /// counts it among the damaged ones, lest it be read.
    was_sound: BTreeMap<ChunkId, bool>,
    /// Those that are being made: not what is here already.
    making: BTreeSet<ChunkId>,
    made: BTreeSet<ChunkId>,
}

impl Copies {
    /// True while one of them is replacing what was sound.
    fn look(&mut self, machine: &Chunkserver) -> bool {
        if self.was_sound.is_empty() {
            return false;
        }
        let found_more = machine.damage_found() != self.damage_found;
        self.damage_found = machine.damage_found();
        let mut replacing = false;
        for (chunk, was_sound) in &mut self.was_sound {
            let replica = machine.replica(*chunk);
            if replica.is_none_or(|replica| replica.is_moving) {
                self.making.insert(*chunk);
            }
            if let Some(replica) = replica {
                let is_damaged = replica.state == ReplicaState::Damaged;
                if !is_damaged || !replica.is_moving || found_more {
                    *was_sound = replica.is_moving && !is_damaged;
                }
                replacing |= is_damaged && *was_sound;
            }
        }
        replacing
    }

    fn end(&mut self, chunk: ChunkId, is_done: bool) {
        self.was_sound.remove(&chunk);
        if self.making.remove(&chunk) && is_done {
            self.made.insert(chunk);
        }
    }

    /// Whether a replica is one of them, and was not found damaged since: the journal has durably forgotten what it had noted of the
    /// one before.
    pub(super) fn is_copy(&self, chunk: ChunkId) -> bool {
        self.made.contains(&chunk)
    }

    /// Whether a replica counts as damaged because a copy is replacing it, and for no other reason.
    pub(super) fn is_replaced(&self, replica: &ReplicaView) -> bool {
        replica.state == ReplicaState::Damaged && self.was_sound.get(&replica.chunk) == Some(&true)
    }
}

/// Follows what servers are told, what they tell, and what they do to their disks.
pub(super) fn follow(cluster: &Cluster, steps: usize) -> Arc<Mutex<Memory>> {
    let memory = Arc::new(Mutex::new(Memory { closeness: closeness(steps), ..Memory::default() }));
    let told = memory.clone();
    cluster.world.observe_sends(move |_, node, _, _, message| lock(&told).servers.of(node).hear(message));
    let ordered = memory.clone();
    cluster.world.observe_messages(move |_, _, to, message| {
        if let Message::ToServer(order) = message {
            lock(&ordered).servers.of(to).order(order);
        }
    });
    let asked = memory.clone();
    cluster.world.observe_disks(move |_, node, request| match request {
        DiskRequest::Remove(path) => {
            if let Some(chunk) = purged_sidecar(&path.name) {
                lock(&asked).servers.of(node).purged.insert(chunk);
            }
        }
        DiskRequest::Rename { from, to } => lock(&asked).servers.of(node).rename(from, to),
        _ => {}
    });
    memory
}

impl Memory {
    /// Looks at a server after an input. A comeback is to follow, or not.
    pub(super) fn look(&mut self, node: &str, machine: &Chunkserver, rng: &mut Rng) -> Option<Moment> {
        let Memory { servers, taken, closeness } = self;
        let server = servers.of(node);
        let promising = server.promising.take();
        if !machine.has_recovered() {
            if !server.recovering {
                server.recovering = true;
                server.copies = Copies::default();
                server.told_to_seal.clear();
            }
            return None;
        }
        let replacing = server.copies.look(machine);
        let recovered = std::mem::take(&mut server.recovering);
        if recovered && machine.second_replicas() > 0 {
            server.moving = Some((MOVES, Cue::Recovered));
        }
        server.look_at_seal(machine);
        let moving = server.is_moving();
        let flushed = std::mem::replace(&mut server.flushed, machine.flushed());
        let returning = machine.failed_volumes().next().is_some();
        let cues = [
            promising.map(|(cue, _)| cue),
            returning.then_some(Cue::Returning),
            moving,
            recovered.then_some(Cue::Recovered),
            (server.flushed > 0 && server.flushed != flushed).then_some(Cue::Flushed),
            replacing.then_some(Cue::Replacing),
        ];
        let likely = |cue| (one_in(cue, taken, *closeness), cue);
        let (one_in, cue) = cues.into_iter().flatten().map(likely).min().unwrap_or_else(|| likely(Cue::Any));
        if !rng.chance(1, one_in) {
            return None;
        }
        *taken.entry(cue).or_default() += 1;
        server.votes.retain(|chunk, (version, length)| stands(machine, *chunk, *version, *length));
        Some(Moment {
            is_in_between: moving.is_some() || returning,
            of_doubled: recovered || returning,
            chunk: promising.and_then(|(_, chunk)| chunk),
        })
    }
}

/// One in so many such inputs is followed by a comeback, after those that were.
fn one_in(cue: Cue, taken: &BTreeMap<Cue, u64>, closeness: u64) -> u64 {
    let worn = taken.get(&cue).copied().unwrap_or(0) / (WORN_AFTER * closeness);
    cue.one_in().div_ceil(closeness) * (1 + worn)
}

/// Little happens in a plan of a few steps, so that more of its moments can be looked at in the same time.
fn closeness(steps: usize) -> u64 {
    (STORM / steps.max(1) as u64).clamp(1, CLOSEST)
}

impl Server {
    fn hear(&mut self, message: &Message) {
        let promise = match message {
            Message::FromServer(FromServer::Vote { chunk, version, vote, .. }) => {
                if let Vote::Prefix { length, .. } = vote {
                    self.votes.insert(*chunk, (*version, *length));
                }
                (Cue::Settled, Some(*chunk))
            }
            Message::FromServer(FromServer::ReplicaChanged(replica)) => {
                if replica.state == ReplicaState::Damaged {
                    self.told_damaged.insert(replica.chunk);
                    self.copies.made.remove(&replica.chunk);
                }
                (Cue::Settled, Some(replica.chunk))
            }
            Message::FromServer(FromServer::CopyDone { target, error, .. }) => {
                self.copies.end(target.chunk, error.is_none());
                (Cue::Copied, Some(target.chunk))
            }
            Message::FromServer(FromServer::DropDone { .. }) => (Cue::Dropped, None),
            Message::Append(AppendMessage::Ready { .. } | AppendMessage::Committed { .. }) => {
                (Cue::Ready, None)
            }
            _ => return,
        };
        self.promising = Some(promise);
    }

    fn order(&mut self, order: &ToServer) {
        match order {
            ToServer::Drop { .. } => self.moving = Some((MOVES, Cue::Moving)),
            ToServer::Seal { sealed, .. } => {
                self.moving.get_or_insert((MOVES, Cue::Sealing));
                self.sealing = Some((sealed.chunk, sealed.length));
                self.told_to_seal.insert(sealed.chunk);
            }
            ToServer::Copy { sealed, .. } | ToServer::Derive { sealed, .. } => {
                self.copies.was_sound.insert(sealed.chunk, false);
            }
            _ => {}
        }
    }

    fn rename(&mut self, from: &DiskPath, to: &DiskPath) {
        if self.purged.is_empty() && self.cut.is_empty() {
            return;
        }
        let Some(chunk) = chunk_of_any(&from.name) else { return };
        // Where a sidecar is moved, or comes anew, nothing is left to follow the one before.
        if self.purged.remove(&chunk) && chunk_of(&from.name).is_some() {
            self.moving = Some((3 * MOVES, Cue::Purging));
        } else if is_purged(&to.name) && chunk_of_either(&from.name).is_some() && self.cut.remove(&chunk) {
            // Behind a slow seal the order has waited: the journal may not have forgotten yet what was promised.
            self.moving = Some((MOVES, Cue::Cutting));
        }
    }

    /// Why files are being moved, if they are.
    fn is_moving(&mut self) -> Option<Cue> {
        let (left, cue) = self.moving?;
        self.moving = (left > 1).then_some((left - 1, cue));
        Some(cue)
    }

    /// Looks into what the server was told to seal in the present input: what it does next must be done in an order that two crashes
    /// in the midst of it would show.
    fn look_at_seal(&mut self, machine: &Chunkserver) {
        if let Some((chunk, length)) = self.sealing.take()
            && let Some(replica) = machine.replica(chunk)
            && (replica.promised > length || length == 0)
        {
            self.moving = Some((MOVES, Cue::Cutting));
            if replica.promised > length {
                self.cut.insert(chunk);
            }
        }
    }
}

/// Whether a voter still stands by what it said: what it takes back itself is another checker's business.
fn stands(machine: &Chunkserver, chunk: ChunkId, version: ChunkVersion, length: u64) -> bool {
    machine.replica(chunk).is_some_and(|r| {
        r.state == ReplicaState::Fenced && r.version == version && r.ready >= length && r.fence.is_some()
    })
}

#[cfg(test)]
mod tests {
    use cairn_core::id::{ChunkUuid, ClusterId};

    use super::*;
    use crate::cluster::SIDECAR;

    #[test]
    fn what_has_been_taken_often_is_taken_less_and_the_rest_as_before() {
        let mut taken = BTreeMap::new();
        taken.insert(Cue::Moving, WORN_AFTER - 1);
        assert_eq!(one_in(Cue::Moving, &taken, 1), Cue::Moving.one_in());
        taken.insert(Cue::Moving, 3 * WORN_AFTER);
        assert_eq!(one_in(Cue::Moving, &taken, 1), 4 * Cue::Moving.one_in());
        assert_eq!(one_in(Cue::Settled, &taken, 1), Cue::Settled.one_in());
    }

    /// The sidecar of what was sealed at less than was promised is moved away behind a slow seal, long after the order.
    #[test]
    fn a_drop_of_what_was_cut_is_looked_at_when_it_happens() {
        let mut server = Server::default();
        let (chunk, other) = (ChunkId(5), ChunkId(6));
        server.cut.insert(chunk);
        let path = |name: String| DiskPath::new(0, &name);
        let mut rename = |of: ChunkId| {
            let own = format!("chunk-{}{SIDECAR}", ChunkUuid::new(ClusterId(1), of));
            server.rename(&path(format!("chunks/05/{own}")), &path(format!("quarantine/{own}.1")));
            server.moving.take().map(|(_, cue)| cue)
        };
        assert_eq!(rename(other), None);
        assert_eq!(rename(chunk), Some(Cue::Cutting));
        assert_eq!(rename(chunk), None, "it is gone");
    }
}
