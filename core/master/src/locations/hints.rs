//! Hints: replica locations that a master has from a leader, or from its own earlier term.
//!
//! A hint is stored, indexed and digested like a replica, but queries omit it. A block report covers the chunk
//! ids in order, so one id per server separates its confirmed replicas from its hints. Confirming a range
//! moves that id, and touches no row. See `docs/internals/block-reports.md`.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::rows::Replicas;
use super::{ChunkSet, Expected, Locations, Quality, RatedReplicas, Replica, quality};
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::message::{END_OF_REPORT, ReplicaReport, ReplicaState, SealedChunk};
use cairn_core_types::reached;

/// The maximum number of hints for one chunk.
pub(crate) const MAX_HINTS_PER_CHUNK: usize = 32;

/// Where the leader knows good replicas of a sealed chunk. The catalog has their version, length and checksum.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChunkHints {
    pub chunk: ChunkId,
    pub places: Vec<(ServerId, VolumeId)>,
}

/// Identifies a [`HintBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct BatchId {
    pub(crate) term: u64,
    pub(crate) number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct HintBatch {
    pub(crate) id: BatchId,
    /// The `received` of the request that this answers.
    pub(crate) follows: Option<BatchId>,
    /// The follower must apply the log up to this record first, so that it knows the chunks.
    pub(crate) applied: u64,
    /// Each entry replaces the follower's hints for its chunk.
    pub(crate) chunks: Vec<ChunkHints>,
}

/// A message between the leader and a follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum HintMessage {
    /// Requests the batch after the last one that the follower has stored.
    Request {
        received: Option<BatchId>,
    },
    Batch(HintBatch),
}

/// The hints of one server.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Unconfirmed {
    /// The server has confirmed the hints before this chunk.
    pub(super) first: ChunkId,
    /// An upper bound of the number of the others, once it has confirmed any.
    remaining: Option<u64>,
}

impl Locations {
    pub(crate) fn has_hints(&self) -> bool {
        !self.hinted.is_empty()
    }

    pub(crate) fn hinted_servers(&self) -> impl ExactSizeIterator<Item = ServerId> {
        self.hinted.keys().copied()
    }

    /// Returns an upper bound of the number of hints.
    pub(crate) fn hint_count(&self) -> u64 {
        let all = |server| self.by_server.get(server).map_or(0, ChunkSet::len);
        self.hinted.iter().map(|(server, hints)| hints.remaining.unwrap_or_else(|| all(server))).sum()
    }

    /// Returns the hints of a chunk, for a reader.
    pub(crate) fn hints(&self, chunk: ChunkId, expected: Expected) -> RatedReplicas {
        let mut hints = self.rows.get(chunk).replicas;
        hints.retain(|replica| replica.is_hint);
        self.rate(&hints, expected)
    }

    /// Returns what a follower is to know about a chunk.
    pub(crate) fn hints_to_send(&self, chunk: ChunkId, expected: Expected) -> ChunkHints {
        let replicas = self.rows.get(chunk).replicas;
        let good = replicas.iter().filter(|replica| quality(&replica.report, expected) == Quality::Good);
        let places = good.map(|replica| (replica.server, replica.report.volume));
        ChunkHints { chunk, places: places.take(MAX_HINTS_PER_CHUNK).collect() }
    }

    /// Replaces a follower's hints for a chunk. It keeps none unless the chunk is sealed.
    pub(crate) fn set_hints(
        &mut self,
        chunk: ChunkId,
        places: impl Iterator<Item = (ServerId, VolumeId)>,
        expected: Expected,
    ) {
        let mut hints = Replicas::new();
        if let Some((sealed, _)) = expected {
            for (server, volume) in places.take(MAX_HINTS_PER_CHUNK) {
                if hints.iter().all(|hint| (hint.server, hint.report.volume) != (server, volume)) {
                    let SealedChunk { version, length, crc, .. } = sealed;
                    let report =
                        ReplicaReport { chunk, volume, version, length, crc, state: ReplicaState::Sealed };
                    hints.push(Replica {
                        server,
                        report,
                        required_from_report: 0,
                        confirmed: true,
                        is_hint: true,
                    });
                }
            }
        }
        let old = self.rows.get(chunk);
        let is_absent_from = |replicas: &Replicas, server| replicas.iter().all(|r| r.server != server);
        for server in hints.iter().map(|hint| hint.server).filter(|id| is_absent_from(&old.replicas, *id)) {
            if self.hinted.insert(server, Unconfirmed::default()).is_none() {
                self.digests.define(server, &(ChunkId::MIN..=END_OF_REPORT), core::iter::empty());
            }
            self.digests.make_room(server, chunk);
            self.by_server.entry(server).or_default().insert(chunk);
        }
        let servers = old.replicas.iter().map(|replica| replica.server);
        let former: Vec<ServerId> = servers.filter(|server| is_absent_from(&hints, *server)).collect();
        self.store(chunk, &old, hints, expected);
        for server in former {
            self.update_server_index(server, chunk, &Replicas::new());
            if self.by_server.get(&server).is_some_and(ChunkSet::is_empty) {
                self.server_died(server);
            }
        }
    }

    /// Records that a server has listed, or confirmed by digest, all its replicas up to the chunk `last`.
    pub(crate) fn confirm_hints(&mut self, server: ServerId, last: ChunkId) {
        let Some(hints) = self.hinted.get_mut(&server) else { return };
        let end = last.0.checked_add(1).map(ChunkId);
        self.rows.holders.confirm_hints(server, end);
        if let Some(first) = end {
            reached!("hints.partly_confirmed");
            let remaining =
                self.by_server.get(&server).map(|chunks| chunks.len() - chunks.count_before(first));
            *hints = Unconfirmed { first, remaining };
        } else {
            reached!("hints.confirmed");
            self.hinted.remove(&server);
        }
    }

    /// If a server has hints, forgets them and its other replicas. It must then report from the beginning.
    pub(crate) fn discard_hints(&mut self, server: ServerId) {
        if self.hinted.contains_key(&server) {
            reached!("hints.discarded");
            self.server_died(server);
        }
    }

    /// Turns the replicas into hints when this master stops leading. Those of a server whose report is
    /// incomplete are forgotten, because no digests cover them.
    pub(crate) fn keep_as_hints(&mut self) {
        let unconfirmed = self.rows.holders.unconfirmed_servers();
        let is_covered =
            |server: &ServerId| self.digests.is_complete(*server) && !unconfirmed.contains(server);
        let (kept, others): (Vec<ServerId>, Vec<ServerId>) =
            self.by_server.keys().copied().partition(is_covered);
        if kept.is_empty() {
            *self = Locations::default();
            return;
        }
        reached!("hints.kept_at_step_down");
        others.into_iter().for_each(|server| self.server_died(server));
        self.rows.holders.mark_as_hints();
        self.hinted = kept.into_iter().map(|server| (server, Unconfirmed::default())).collect();
        self.digests.retain(|server| self.hinted.contains_key(&server));
        self.progress.clear();
        self.unacknowledged_drops.clear();
        self.changed = None;
        // The next term learns these from the registrations.
        self.index.draining_servers().into_iter().for_each(|server| self.set_draining(server, false));
        self.set_memory_durable(false);
    }

    /// A follower assesses no stripes. A new leader assesses all of them.
    pub(crate) fn forget_touched_stripes(&mut self) {
        self.stripes_to_assess = ChunkSet::default();
    }

    pub(super) fn note_change(&mut self, chunk: ChunkId) {
        if let Some(changed) = &mut self.changed {
            changed.insert(chunk);
        }
    }

    /// Returns the chunks whose rows have changed since the last call, and tracks further changes.
    pub(crate) fn take_changes(&mut self) -> ChunkSet {
        self.changed.replace(ChunkSet::default()).unwrap_or_default()
    }

    pub(crate) fn stop_tracking_changes(&mut self) {
        self.changed = None;
    }
}

#[cfg(test)]
pub(crate) fn any_message() -> impl proptest::strategy::Strategy<Value = HintMessage> {
    use proptest::collection::vec;
    use proptest::prelude::*;
    let id = || any::<(u64, u64)>().prop_map(|(term, number)| BatchId { term, number });
    let place = any::<(u64, u64)>().prop_map(|(server, volume)| (ServerId(server), VolumeId(volume)));
    let hints =
        (any::<u64>(), vec(place, 0..4)).prop_map(|(id, places)| ChunkHints { chunk: ChunkId(id), places });
    let batch = (id(), proptest::option::of(id()), any::<u64>(), vec(hints, 0..4));
    prop_oneof![
        proptest::option::of(id()).prop_map(|received| HintMessage::Request { received }),
        batch.prop_map(|(id, follows, applied, chunks)| HintMessage::Batch(HintBatch {
            id,
            follows,
            applied,
            chunks
        })),
    ]
}
