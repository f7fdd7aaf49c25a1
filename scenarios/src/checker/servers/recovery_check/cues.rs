//! Chooses when to run the crash-recovery check: at the moments when a crash is most revealing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::disk::{DiskPath, DiskRequest};
use cairn_core::id::{ChunkId, ChunkVersion};
use cairn_core::message::{AppendMessage, FromServer, Message, ReplicaState, ToServer, Vote};
use cairn_core::rng::Rng;

use crate::cluster::per_node::PerNode;
use crate::cluster::{
    Cluster, chunk_of, chunk_of_any, chunk_of_data_or_sidecar, is_purged, lock, purged_sidecar,
};

/// The event or activity that triggers a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cue {
    /// Any input.
    Any,
    /// The server sent READY or a commit.
    Ready,
    /// The server voted, or reported a change of a replica.
    Settled,
    /// A copy completed. The journal's records of the previous replica must be gone permanently.
    Copied,
    /// A replica was dropped.
    Dropped,
    /// A sealed replica was made durable by a lazy sync. No message reports that, but the cluster relies on
    /// it.
    Flushed,
    /// A recovery ended, or files are being moved after a recovery that found a chunk twice.
    Recovered,
    /// Files are being moved after a drop order.
    Moving,
    /// Files are being changed after a seal order.
    Sealing,
    /// A chunk was sealed as empty or below its acknowledged length, or such a chunk is being moved away.
    Cutting,
    /// A data file is being moved after its sidecar was already purged.
    Purging,
    /// A volume has failed. The next process may find its replicas next to their replacements.
    Returning,
    /// A copy is replacing a good replica.
    Replacing,
}

impl Cue {
    /// Returns n such that one in n of these inputs is followed by a check.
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

/// After this many checks for one cue, further ones in the run are half as likely, after twice as many a
/// third, and so on. Another seed reveals more than another moment of the same kind.
const BACKOFF_AFTER: u64 = 4;
/// The number of inputs during which files are assumed to move after a drop or seal order, or after a
/// recovery that found a chunk twice.
const INPUTS_WHILE_MOVING: u64 = 20;

/// A moment at which to run the check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    /// Whether files are being moved, in which case two crashes reveal more than one.
    pub(super) is_moving_files: bool,
    /// Whether the chunk of interest is one that exists on two volumes.
    pub(super) is_about_duplicate: bool,
    /// The chunk that was just acknowledged or reported.
    pub(super) chunk: Option<ChunkId>,
}

/// A server's votes on chunks that are not sealed yet.
pub(super) type Votes = BTreeMap<ChunkId, (ChunkVersion, u64)>;

/// The state tracked for all servers.
#[derive(Default)]
pub(super) struct State {
    pub(super) servers: PerNode<Server>,
    /// The check frequency, relative to that of a full-length run.
    frequency_factor: u64,
    /// The number of checks so far, by cue.
    check_counts: BTreeMap<Cue, u64>,
}

/// The state tracked for one server.
#[derive(Default)]
pub(super) struct Server {
    votes: Votes,
    /// Replicas that it has reported as damaged.
    pub(super) reported_damaged: BTreeSet<ChunkId>,
    pub(super) copies: Copies,
    /// Chunks that its current process was told to seal. If a seal fails, the process may know of more bytes
    /// than its journal does, but it has not acknowledged them.
    pub(super) ordered_to_seal: BTreeSet<ChunkId>,
    /// The cue for what it sent in response to the current input, and the chunk concerned.
    just_sent: Option<(Cue, Option<ChunkId>)>,
    /// Whether its current process is still recovering.
    recovering: bool,
    /// Set while it is moving files: the number of inputs for which that is assumed to continue, and the cue.
    moving: Option<(u64, Cue)>,
    /// The number of replicas that it has made durable after their seal.
    flushed: u64,
    /// The chunk and length of a seal order in the current input.
    sealing: Option<(ChunkId, u64)>,
    /// Chunks that were sealed below the length that it had acknowledged.
    truncated: BTreeSet<ChunkId>,
    /// Chunks whose sidecar it has purged. Their data file was removed earlier or will follow.
    purged: BTreeSet<ChunkId>,
}

/// Copies that a server was told to make.
#[derive(Default)]
pub(super) struct Copies {
    /// The server's count of detected corruptions at the last inspection.
    damage_found: u64,
    /// Whether the existing replica was good while the copy was in progress. Once its files start to be
    /// replaced, the server marks it as damaged to prevent reads.
    was_intact: BTreeMap<ChunkId, bool>,
    /// Copies in progress, excluding chunks that the server already has.
    in_progress: BTreeSet<ChunkId>,
    completed: BTreeSet<ChunkId>,
}

impl Copies {
    /// Updates the state, and returns whether a copy is replacing a good replica.
    fn update(&mut self, machine: &Chunkserver) -> bool {
        if self.was_intact.is_empty() {
            return false;
        }
        let found_more = machine.damage_found() != self.damage_found;
        self.damage_found = machine.damage_found();
        let mut replacing = false;
        for (chunk, was_intact) in &mut self.was_intact {
            let replica = machine.replica(*chunk);
            if replica.is_none_or(|replica| replica.is_moving) {
                self.in_progress.insert(*chunk);
            }
            if let Some(replica) = replica {
                let is_damaged = replica.state == ReplicaState::Damaged;
                if !is_damaged || !replica.is_moving || found_more {
                    *was_intact = replica.is_moving && !is_damaged;
                }
                replacing |= is_damaged && *was_intact;
            }
        }
        replacing
    }

    fn end(&mut self, chunk: ChunkId, is_done: bool) {
        self.was_intact.remove(&chunk);
        if self.in_progress.remove(&chunk) && is_done {
            self.completed.insert(chunk);
        }
    }

    /// Returns whether a replica is a completed copy that has not been found damaged since. The journal has
    /// then durably forgotten the previous replica.
    pub(super) fn is_copy(&self, chunk: ChunkId) -> bool {
        self.completed.contains(&chunk)
    }

    /// Returns whether a replica is marked as damaged only because a copy is replacing it.
    pub(super) fn is_replaced(&self, replica: &ReplicaView) -> bool {
        replica.state == ReplicaState::Damaged && self.was_intact.get(&replica.chunk) == Some(&true)
    }
}

/// Tracks the servers' orders, their messages and their disk operations.
pub(super) fn watch_cues(cluster: &Cluster, frequency_factor: u64) -> Arc<Mutex<State>> {
    let state = Arc::new(Mutex::new(State { frequency_factor, ..State::default() }));
    let state_handle = state.clone();
    cluster
        .world
        .observe_sends(move |_, node, _, _, message| lock(&state_handle).servers.of(node).on_send(message));
    let state_handle = state.clone();
    cluster.world.observe_messages(move |_, _, to, message| {
        if let Message::ToServer(order) = message {
            lock(&state_handle).servers.of(to).on_order(order);
        }
    });
    let state_handle = state.clone();
    cluster.world.observe_disks(move |_, node, request| match request {
        DiskRequest::Remove(path) => {
            if let Some(chunk) = purged_sidecar(&path.name) {
                lock(&state_handle).servers.of(node).purged.insert(chunk);
            }
        }
        DiskRequest::Rename { from, to } => lock(&state_handle).servers.of(node).on_rename(from, to),
        _ => {}
    });
    state
}

impl State {
    /// Inspects a server after an input, and decides whether to run a check now.
    pub(super) fn next_moment(&mut self, node: &str, machine: &Chunkserver, rng: &mut Rng) -> Option<Moment> {
        let State { servers, check_counts, frequency_factor } = self;
        let server = servers.of(node);
        let just_sent = server.just_sent.take();
        if !machine.has_recovered() {
            if !server.recovering {
                server.recovering = true;
                server.copies = Copies::default();
                server.ordered_to_seal.clear();
            }
            return None;
        }
        let replacing = server.copies.update(machine);
        let recovered = std::mem::take(&mut server.recovering);
        if recovered && machine.duplicate_replicas() > 0 {
            server.moving = Some((INPUTS_WHILE_MOVING, Cue::Recovered));
        }
        server.examine_seal_order(machine);
        let moving = server.take_moving_cue();
        let flushed = std::mem::replace(&mut server.flushed, machine.flushed());
        let returning = machine.failed_volumes().next().is_some();
        let cues = [
            just_sent.map(|(cue, _)| cue),
            returning.then_some(Cue::Returning),
            moving,
            recovered.then_some(Cue::Recovered),
            (server.flushed > 0 && server.flushed != flushed).then_some(Cue::Flushed),
            replacing.then_some(Cue::Replacing),
        ];
        let with_odds = |cue| (one_in(cue, check_counts, *frequency_factor), cue);
        let (one_in, cue) =
            cues.into_iter().flatten().map(with_odds).min().unwrap_or_else(|| with_odds(Cue::Any));
        if !rng.chance(1, one_in) {
            return None;
        }
        *check_counts.entry(cue).or_default() += 1;
        server.votes.retain(|chunk, (version, length)| still_holds_vote(machine, *chunk, *version, *length));
        Some(Moment {
            is_moving_files: moving.is_some() || returning,
            is_about_duplicate: recovered || returning,
            chunk: just_sent.and_then(|(_, chunk)| chunk),
        })
    }
}

/// Returns n such that one in n inputs with this cue is followed by a check, given the checks so far.
fn one_in(cue: Cue, check_counts: &BTreeMap<Cue, u64>, frequency_factor: u64) -> u64 {
    let backoff = check_counts.get(&cue).copied().unwrap_or(0) / (BACKOFF_AFTER * frequency_factor);
    cue.one_in().div_ceil(frequency_factor) * (1 + backoff)
}

impl Server {
    /// Returns the length of its vote on a chunk, or 0 if it has none.
    pub(super) fn voted_length(&self, chunk: ChunkId) -> u64 {
        self.votes.get(&chunk).map_or(0, |(_, length)| *length)
    }

    fn on_send(&mut self, message: &Message) {
        let cue_and_chunk = match message {
            Message::FromServer(FromServer::Vote { chunk, version, vote, .. }) => {
                if let Vote::Prefix { length, .. } = vote {
                    self.votes.insert(*chunk, (*version, *length));
                } else if *vote == Vote::Damaged {
                    self.reported_damaged.insert(*chunk);
                }
                (Cue::Settled, Some(*chunk))
            }
            Message::FromServer(FromServer::ReplicaChanged(replica)) => {
                if replica.state == ReplicaState::Damaged {
                    self.reported_damaged.insert(replica.chunk);
                    self.copies.completed.remove(&replica.chunk);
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
        self.just_sent = Some(cue_and_chunk);
    }

    fn on_order(&mut self, order: &ToServer) {
        match order {
            ToServer::Drop { .. } => self.moving = Some((INPUTS_WHILE_MOVING, Cue::Moving)),
            ToServer::Seal { sealed, .. } => {
                self.moving.get_or_insert((INPUTS_WHILE_MOVING, Cue::Sealing));
                self.sealing = Some((sealed.chunk, sealed.length));
                self.ordered_to_seal.insert(sealed.chunk);
            }
            ToServer::Copy { sealed, .. } | ToServer::Derive { sealed, .. } => {
                self.copies.was_intact.insert(sealed.chunk, false);
            }
            _ => {}
        }
    }

    fn on_rename(&mut self, from: &DiskPath, to: &DiskPath) {
        if self.purged.is_empty() && self.truncated.is_empty() {
            return;
        }
        let Some(chunk) = chunk_of_any(&from.name) else { return };
        // Once a sidecar is moved or recreated, no data file is left to follow the previous sidecar.
        if self.purged.remove(&chunk) && chunk_of(&from.name).is_some() {
            self.moving = Some((3 * INPUTS_WHILE_MOVING, Cue::Purging));
        } else if is_purged(&to.name)
            && chunk_of_data_or_sidecar(&from.name).is_some()
            && self.truncated.remove(&chunk)
        {
            // The drop order waited behind a slow seal, so the journal may still hold the acknowledged
            // length.
            self.moving = Some((INPUTS_WHILE_MOVING, Cue::Cutting));
        }
    }

    /// Returns the reason why files are being moved, if they are.
    fn take_moving_cue(&mut self) -> Option<Cue> {
        let (remaining, cue) = self.moving?;
        self.moving = (remaining > 1).then_some((remaining - 1, cue));
        Some(cue)
    }

    /// Examines a seal order in the current input. If it truncates the replica, the following disk operations
    /// need an order that two crashes would test.
    fn examine_seal_order(&mut self, machine: &Chunkserver) {
        if let Some((chunk, length)) = self.sealing.take()
            && let Some(replica) = machine.replica(chunk)
            && (replica.promised > length || length == 0)
        {
            self.moving = Some((INPUTS_WHILE_MOVING, Cue::Cutting));
            if replica.promised > length {
                self.truncated.insert(chunk);
            }
        }
    }
}

/// Returns whether a server still holds its vote. Another checker covers votes that the server itself
/// retracts.
fn still_holds_vote(machine: &Chunkserver, chunk: ChunkId, version: ChunkVersion, length: u64) -> bool {
    machine.replica(chunk).is_some_and(|replica| {
        replica.state == ReplicaState::Fenced
            && replica.version == version
            && replica.ready >= length
            && replica.fence.is_some()
    })
}

#[cfg(test)]
mod tests {
    use cairn_core::id::{ChunkUuid, ClusterId};

    use super::*;
    use crate::cluster::SIDECAR;

    #[test]
    fn frequent_cue_backs_off_without_affecting_others() {
        let mut check_counts = BTreeMap::new();
        check_counts.insert(Cue::Moving, BACKOFF_AFTER - 1);
        assert_eq!(one_in(Cue::Moving, &check_counts, 1), Cue::Moving.one_in());
        check_counts.insert(Cue::Moving, 3 * BACKOFF_AFTER);
        assert_eq!(one_in(Cue::Moving, &check_counts, 1), 4 * Cue::Moving.one_in());
        assert_eq!(one_in(Cue::Settled, &check_counts, 1), Cue::Settled.one_in());
    }

    /// The sidecar of a replica that was sealed below its acknowledged length is moved long after the order,
    /// behind a slow seal.
    #[test]
    fn drop_of_truncated_replica_triggers_a_check_when_its_files_move() {
        let mut server = Server::default();
        let chunk = ChunkId(5);
        let other = ChunkId(6);
        server.truncated.insert(chunk);
        let path = |name: String| DiskPath::new(0, &name);
        let mut rename = |subject: ChunkId| {
            let file_name = format!("chunk-{}{SIDECAR}", ChunkUuid::new(ClusterId(1), subject));
            server.on_rename(
                &path(format!("chunks/05/{file_name}")),
                &path(format!("quarantine/{file_name}.1")),
            );
            server.moving.take().map(|(_, cue)| cue)
        };
        assert_eq!(rename(other), None);
        assert_eq!(rename(chunk), Some(Cue::Cutting));
        assert_eq!(rename(chunk), None, "the cue fires only once");
    }
}
