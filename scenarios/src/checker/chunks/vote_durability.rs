//! Checks that a vote is durable: it is no shorter than any length that the voter acknowledged with READY, it
//! is on disk in `sync` mode, and a restart does not retract it (invariant 16). In `async` mode a vote is
//! bound to one boot (chunk protocol, rules 1 and 4): a power loss voids it, and the master no longer counts
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::Chunkserver;
use cairn_core::id::{ChunkId, ChunkVersion, Durability, Incarnation, ProcessId};
use cairn_core::message::{
    AppendMessage, FromServer, Grant, Message, ReplicaState, SealedChunk, ToServer, Vote,
};
use cairn_core::time::{Span, Time};
use runtime_sim::{Damage, DamageKind};

use crate::checker::journaled::durable_bytes;
use crate::cluster::grants::{grant_in, remember_grant};
use crate::cluster::{Cluster, chunk_path, is_journal, lock, may_affect};
use crate::violation::Violations;

const NAME: &str = "votes";

/// A volume that was wiped this recently may have held the missing bytes.
const RECENT_WIPE_WINDOW: Span = Span::from_ms(30_000);

#[derive(Clone, Copy)]
struct CastVote {
    version: ChunkVersion,
    incarnation: Incarnation,
    durability: Durability,
    length: u64,
}

struct ReplicaHistory {
    /// The earliest journal damage that can affect this replica.
    exposed_since: Time,
    ready: u64,
    vote: Option<CastVote>,
}

#[derive(Default)]
struct State {
    grants: BTreeMap<ChunkId, Grant>,
    replicas: BTreeMap<(ChunkId, String), ReplicaHistory>,
    /// Chunks whose replicas may have been truncated or dropped by now.
    finalized: BTreeSet<ChunkId>,
    /// The votes sent in response to the current input, with the incarnation that each names.
    just_sent: BTreeMap<String, Vec<(ChunkId, Incarnation)>>,
    starts: BTreeMap<String, Starts>,
}

/// A server's processes, and the start times of the last two.
#[derive(Default)]
struct Starts {
    processes: BTreeSet<ProcessId>,
    previous: Time,
    current: Time,
}

impl State {
    /// Returns what is known about a replica. The journal is rewritten at each start, so damage from before
    /// the last two processes cannot affect a new one.
    fn history(&mut self, chunk: ChunkId, server: &str) -> &mut ReplicaHistory {
        let exposed_since = self.starts.get(server).map_or(Time::ZERO, |start| start.previous);
        self.replicas.entry((chunk, server.to_owned())).or_insert(ReplicaHistory {
            exposed_since,
            ready: 0,
            vote: None,
        })
    }
}

impl ReplicaHistory {
    /// Returns whether the server's journal may have lost data of this replica undetectably. Corruption in a
    /// journal's last batch is indistinguishable from a torn write, which is a documented limit. The loss may
    /// show only in a vote that is several restarts later.
    fn lost_journal(&self, cluster: &Cluster, server: &str) -> bool {
        let since = self.exposed_since;
        let hides_loss = |damage: &Damage| {
            damage.at >= since && damage.kind != DamageKind::BitFlip && is_journal(&damage.path)
        };
        cluster.is_journal_torn(server, since) || cluster.was_damaged(server, hides_loss)
    }
}

/// Compares READY messages, votes, disks, and the state of restarted servers.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let world = cluster.world.clone();
    let cluster = cluster.clone();
    let violations = violations.clone();
    let state = Arc::new(Mutex::new(State::default()));
    let cluster_handle = cluster.clone();
    let state_handle = state.clone();
    let violations_handle = violations.clone();
    world.observe_sends(move |_, from, _, _, message| {
        let Message::FromServer(FromServer::Vote { chunk, incarnation, vote, .. }) = message else { return };
        let state = &mut *lock(&state_handle);
        if *vote != Vote::OtherIncarnation {
            state.just_sent.entry(from.to_owned()).or_default().push((*chunk, *incarnation));
        }
        let Vote::Prefix { length, .. } = vote else { return };
        // Check at send time, because the disk may change while the vote is in flight.
        let Some(grant) = state.grants.get(chunk) else { return };
        if grant.durability == Durability::Sync
            && !state.finalized.contains(chunk)
            && !on_disk(&cluster_handle, from, grant, *length)
        {
            violations_handle
                .add(NAME, format!("{from} votes {length} bytes of {chunk}, which are not on its disk"));
        }
    });
    let cluster_handle = cluster.clone();
    let state_handle = state.clone();
    let violations_handle = violations.clone();
    world.observe_chunkserver(move |_, name, server| {
        let state = &mut *lock(&state_handle);
        let Some(just_sent) = state.just_sent.remove(name) else { return };
        for (chunk, incarnation) in just_sent {
            let durability = state.grants.get(&chunk).map_or(Durability::Sync, |grant| grant.durability);
            if !(0..cluster_handle.volumes(name))
                .any(|volume| incarnation.stands(durability, server.incarnation(volume)))
            {
                violations_handle.add(
                    NAME,
                    format!("{name} votes on {chunk} as {incarnation:?}, which is not its incarnation"),
                );
            }
        }
    });
    world.observe_messages(move |now, from, _, message| {
        let state = &mut *lock(&state);
        if let Some(evicted_chunk) =
            grant_in(message).and_then(|grant| remember_grant(&mut state.grants, grant.chunk, grant))
        {
            state.replicas.retain(|(chunk, _), _| *chunk != evicted_chunk);
        }
        match message {
            Message::ToServer(
                ToServer::Seal { sealed: SealedChunk { chunk, .. }, .. }
                | ToServer::Copy { sealed: SealedChunk { chunk, .. }, .. }
                | ToServer::Drop { chunk, .. },
            ) => {
                state.finalized.insert(*chunk);
            }
            Message::Append(AppendMessage::Ready { chunk, version, ends }) => {
                let Some(ready_end) = ends.first() else { return };
                let history = state.history(*chunk, from);
                history.ready = history.ready.max(*ready_end);
                let shorter_vote =
                    history.vote.filter(|other| other.length < *ready_end && other.version == *version);
                if let Some(vote) = shorter_vote
                    && !history.lost_journal(&cluster, from)
                {
                    violations.add(
                        NAME,
                        format!(
                            "{from} is READY for {ready_end} bytes of {chunk} {version}, but voted {}",
                            vote.length
                        ),
                    );
                }
            }
            Message::FromServer(FromServer::Vote { chunk, version, incarnation, vote, .. }) => {
                let length = match vote {
                    Vote::Prefix { length, .. } => *length,
                    Vote::Absent => 0,
                    _ => return,
                };
                let grant = state.grants.get(chunk);
                let is_granted = |grant: &Grant| {
                    grant.members.iter().any(|m| m.incarnation().stands(grant.durability, *incarnation))
                };
                if grant.is_some_and(|grant| !is_granted(grant)) {
                    // The voter replaces a lost replica. It may be that replica's own server on a new disk
                    // or after a reboot, and is then no longer bound by its acknowledgements.
                    return;
                }
                let durability = grant.map_or(Durability::Async, |grant| grant.durability);
                let history = state.history(*chunk, from);
                let ready = history.ready;
                let version = *version;
                let incarnation = *incarnation;
                let is_longer = |other: CastVote| {
                    other.length > length && other.incarnation.stands(other.durability, incarnation)
                };
                if !history.vote.is_some_and(is_longer) {
                    history.vote = Some(CastVote { version, incarnation, durability, length });
                }
                if length < ready && history.lost_journal(&cluster, from) {
                    // Undetectable corruption destroyed the rest, so the vote is the new baseline.
                    history.ready = length;
                } else if length < ready {
                    violations.add(
                        NAME,
                        format!(
                            "{from} voted {length} bytes of {chunk} {version}, but was READY for {ready}"
                        ),
                    );
                }
            }
            Message::FromServer(FromServer::Register { process, .. }) => {
                let start = state.starts.entry(from.to_owned()).or_default();
                if start.processes.insert(*process) {
                    start.previous = std::mem::replace(&mut start.current, now);
                }
                for (chunk, vote) in retracted_votes(&cluster, from, *process, state) {
                    violations.add(
                        NAME,
                        format!(
                            "{from} voted {} bytes of {chunk} {}, but lost them in a restart",
                            vote.length, vote.version
                        ),
                    );
                }
            }
            _ => {}
        }
    });
}

/// Returns the valid votes for which a restarted server has fewer bytes, or no replica.
fn retracted_votes(
    cluster: &Cluster,
    server: &str,
    process: ProcessId,
    state: &State,
) -> Vec<(ChunkId, CastVote)> {
    let inspected = cluster.world.inspect(server, |machine: &Chunkserver| {
        let replicas: BTreeMap<ChunkId, _> = machine.replicas().map(|r| (r.chunk, r)).collect();
        let incarnations: Vec<Incarnation> =
            (0..cluster.volumes(server)).map(|volume| machine.incarnation(volume)).collect();
        (replicas, incarnations)
    });
    let Some((replicas, incarnations)) = inspected else { return Vec::new() };
    // A dead process's registration may arrive before the next process has read its disks.
    if incarnations.iter().any(|incarnation| incarnation.process != process) {
        return Vec::new();
    }
    let may_be_damaged = |chunk: ChunkId| {
        cluster.had_io_error(server, |error| may_affect(error.path(), chunk))
            || cluster.was_damaged(server, |damage| may_affect(&damage.path, chunk))
    };
    let histories = state.replicas.iter().filter(|((_, holder), _)| holder == server);
    let retracted = histories.filter_map(|((chunk, _), history)| {
        let vote = history.vote?;
        let is_shorter = match replicas.get(chunk) {
            Some(replica) => {
                let is_valid =
                    vote.incarnation.stands(vote.durability, incarnations[usize::from(replica.volume_index)]);
                let fenced = replica.state == ReplicaState::Fenced && replica.version == vote.version;
                is_valid && fenced && replica.ready < vote.length
            }
            None => {
                let is_valid =
                    incarnations.iter().any(|current| vote.incarnation.stands(vote.durability, *current));
                is_valid && vote.length > 0 && !state.finalized.contains(chunk) && !may_be_damaged(*chunk)
            }
        };
        // A sealed chunk is not voted on again, and bytes beyond the seal may be truncated.
        let is_retracted = is_shorter && !state.finalized.contains(chunk);
        (is_retracted && !history.lost_journal(cluster, server)).then_some((*chunk, vote))
    });
    retracted.collect()
}

fn on_disk(cluster: &Cluster, server: &str, grant: &Grant, end: u64) -> bool {
    let path = chunk_path(grant.cluster, grant.chunk);
    let is_durable_on =
        |volume| cluster.world.durable_length(server, volume, &path).is_some_and(|length| length >= end);
    let now = cluster.world.now();
    end == 0
        || (0..cluster.volumes(server)).any(is_durable_on)
        || durable_bytes(cluster, server, grant.chunk, &path, 0..end).is_some()
        || cluster.was_damaged(server, |damage| {
            let wiped = damage.kind == DamageKind::Wipe && now.since(damage.at) < RECENT_WIPE_WINDOW;
            // The checker cannot parse a journal past a corruption.
            wiped || damage.path == path || is_journal(&damage.path)
        })
}
