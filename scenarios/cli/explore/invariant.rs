//! The invariants that the model checker verifies in every state. Numbers in parentheses refer to
//! `docs/internals/testing/invariants.md`.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_core::id::{ChunkId, Durability};
use cairn_core::message::ReplicaState;

use super::fingerprint::PassThrough;
use super::node::Node;
use super::state::{MASTER, State};
use super::step::Explorer;
use super::writer::content;
use scenarios::cluster::SIDECAR;

/// The chunk that every model writes: the first that the master grants.
pub(super) const CHUNK: ChunkId = ChunkId(1);

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Violation {
    pub(crate) invariant: &'static str,
    /// The values that violate it.
    pub(crate) text: String,
}

/// Caches, by node state, the bytes that a server would still hold after the worst crash.
#[derive(Default)]
pub(super) struct DurableBytesCache(HashMap<u32, Option<Arc<[u8]>>, PassThrough>);

fn violation(invariant: &'static str, text: String) -> Option<Violation> {
    Some(Violation { invariant, text })
}

impl Explorer {
    /// Returns the sealed length and checksum in the master's log, if the master is up.
    pub(super) fn logged_seal(&self, state: &State) -> Option<(u32, u32)> {
        let sealed = self.world.node(state.nodes[MASTER]).master()?.catalog().sealed(CHUNK)?;
        Some((sealed.length as u32, sealed.crc))
    }

    /// Returns the acknowledged bytes that a server would still have after losing all unsynced data (in
    /// `async` mode: after a process crash).
    fn durable_bytes(
        &self,
        cache: &mut DurableBytesCache,
        state: &State,
        server: usize,
    ) -> Option<Arc<[u8]>> {
        let number = state.nodes[server];
        if let Some(bytes) = cache.0.get(&number) {
            return bytes.clone();
        }
        let node = self.world.node(number);
        let worst_crash = if node.is_down() {
            Node::clone(node)
        } else {
            node.worst_crash(self.scope.durability == Durability::Sync)
        };
        let (restarted, _) = worst_crash.restarted(self.world.factory, &self.world.names[server].0);
        let bytes = self.voted_bytes(&restarted);
        cache.0.insert(number, bytes.clone());
        bytes
    }

    /// Returns the bytes that a recovered server would report in its vote.
    fn voted_bytes(&self, node: &Node) -> Option<Arc<[u8]>> {
        let replica = node.server()?.replicas().find(|r| r.chunk == CHUNK)?;
        if replica.state == ReplicaState::Damaged {
            return None;
        }
        let bytes = match node.disk.find(&self.chunk_files).iter().find(|name| !name.ends_with(SIDECAR)) {
            Some(name) => node.disk.contents(name)?,
            None => &[],
        };
        Some(Arc::from(bytes.get(..replica.ready as usize)?))
    }

    /// Returns the first violation in `state`.
    pub(super) fn check(&self, cache: &mut DurableBytesCache, state: &State) -> Option<Violation> {
        let acked: Vec<(u8, u64)> = self.acknowledged(state).collect();
        if acked.len() > 1 {
            let text = format!(
                "writers {} and {} were both told that their bytes are at offset 0",
                acked[0].0, acked[1].0
            );
            return violation("one primary, one stream (4)", text);
        }
        for (writer, end) in acked {
            let bytes = content(writer, end);
            let holds = |held: &[u8]| held.starts_with(&bytes);
            let holders = self.holders(cache, state, holds);
            let required = self.scope.quorum.saturating_sub(state.lost);
            if holders < required {
                let text = format!(
                    "{end} bytes were acknowledged; {holders} replicas hold them durably, {required} must"
                );
                return violation("acknowledged bytes are durable on W replicas (3)", text);
            }
        }
        self.check_seal(cache, state)
    }

    fn acknowledged<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (u8, u64)> + 'a {
        let writers =
            state.nodes[self.servers() + 1..].iter().filter_map(|number| self.world.node(*number).writer());
        writers.filter(|writer| writer.acked > 0).map(|writer| (writer.number, writer.acked))
    }

    fn holders(&self, cache: &mut DurableBytesCache, state: &State, holds: impl Fn(&[u8]) -> bool) -> u8 {
        let mut count = 0;
        for server in 1..=self.servers() {
            count += u8::from(self.durable_bytes(cache, state, server).is_some_and(|held| holds(&held)));
        }
        count
    }

    fn check_seal(&self, cache: &mut DurableBytesCache, state: &State) -> Option<Violation> {
        let first_seal = state.sealed;
        if first_seal.is_some()
            && !self.world.node(state.nodes[MASTER]).is_down()
            && self.logged_seal(state) != first_seal
        {
            let text = format!(
                "it was first sealed as {first_seal:?}, but the log now says {:?}",
                self.logged_seal(state)
            );
            return violation("a chunk's seal never changes (4)", text);
        }
        for number in &state.nodes[self.servers() + 1..] {
            let reported = self.world.node(*number).writer().and_then(|writer| writer.sealed());
            if let Some(reported) =
                reported.filter(|reported| Some((reported.length as u32, reported.crc)) != first_seal)
            {
                return violation(
                    "the seal reported to a writer matches the log (4)",
                    format!("reported {reported:?}, logged {first_seal:?}"),
                );
            }
        }
        let sealed = first_seal.map(|(length, crc)| (u64::from(length), crc));
        if let Some(inconsistency) = self.inconsistent_replica(state, sealed) {
            return Some(inconsistency);
        }
        let (length, crc) = sealed?;
        for (writer, end) in self.acknowledged(state) {
            if end > length || crc != crc32fast::hash(&content(writer, length)) {
                let text = format!(
                    "{end} bytes of writer {writer} were acknowledged, the chunk is sealed at {length}"
                );
                return violation("the sealed chunk contains all acknowledged bytes (1)", text);
            }
        }
        let required = if length == 0 {
            0
        } else {
            self.scope.quorum.min(2).saturating_sub(state.lost - state.lost_early)
        };
        let matches_seal =
            |held: &[u8]| held.get(..length as usize).is_some_and(|held| crc32fast::hash(held) == crc);
        let holders = self.holders(cache, state, matches_seal);
        if holders < required {
            let text =
                format!("{length} bytes were sealed; {holders} replicas hold them durably, {required} must");
            return violation("sealed bytes are durable on min(W, 2) replicas (5)", text);
        }
        None
    }

    /// Returns whether the server's running process is the one that the grant names.
    fn was_granted_to(&self, state: &State, server: usize, node: &Node) -> bool {
        let writer = self.world.node(state.nodes[self.servers() + 1]).writer();
        let grant = writer.and_then(|writer| writer.grant.as_ref());
        let position = self.members.iter().position(|member| *member == server);
        let member = grant.zip(position).and_then(|(grant, position)| grant.members.get(position));
        member.is_none_or(|member| member.process == node.process())
    }

    /// Finds a replica that contradicts the log or the grant.
    fn inconsistent_replica(&self, state: &State, sealed: Option<(u64, u32)>) -> Option<Violation> {
        for server in 1..=self.servers() {
            let node = self.world.node(state.nodes[server]);
            let replica = node.server().and_then(|s| s.replicas().find(|r| r.chunk == CHUNK));
            let Some(replica) = replica else { continue };
            if replica.state == ReplicaState::Open && !self.was_granted_to(state, server, node) {
                let text =
                    format!("{} accepts appends again after its restart: {replica:?}", self.name(server));
                return violation("an open replica never outlives its process (rule 4)", text);
            }
            if replica.state != ReplicaState::Sealed {
                continue;
            }
            if Some((replica.ready, replica.crc)) != sealed {
                let text = format!("{} has {replica:?}, but the log says {sealed:?}", self.name(server));
                return violation("sealed replicas are identical (5)", text);
            }
            let file = node.disk.find(&self.chunk_files).into_iter().find(|name| !name.ends_with(SIDECAR));
            let bytes = file.and_then(|name| node.disk.contents(&name)).unwrap_or_default();
            if state.lost == 0
                && (bytes.len() as u64 != replica.ready || crc32fast::hash(bytes) != replica.crc)
            {
                let text = format!(
                    "{} is sealed at {} bytes, but its file has different contents",
                    self.name(server),
                    replica.ready
                );
                return violation("sealed replicas are identical (5)", text);
            }
        }
        None
    }
}
