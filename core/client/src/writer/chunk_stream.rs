//! The state of one chunk of an upload, from the request for its grant to its seal.

use alloc::vec::Vec;

use cairn_core_types::id::{Address, Peer, ServerId};
use cairn_core_types::message::Grant;
use cairn_core_types::time::Time;

/// The phase of a chunk's life cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// Waiting for a grant from the master.
    #[default]
    Opening,
    /// Records may be sent.
    Writing,
    /// Waiting for the master to seal it.
    Sealing,
}

/// One chunk in progress. Offsets are relative to the chunk.
#[derive(Debug, Default)]
pub(super) struct ChunkStream {
    pub(super) ordinal: u32,
    pub(super) phase: Phase,
    pub(super) grant: Option<Grant>,
    /// The servers that the master was asked to avoid for the grant.
    pub(super) avoided: Vec<ServerId>,
    /// The file offset of its first byte. Set when the lengths of all earlier chunks are known, just before
    /// its first record.
    pub(super) base: Option<u64>,
    pub(super) records: u64,
    pub(super) sent: u64,
    pub(super) committed: u64,
    /// The length that every replica has acknowledged as READY.
    pub(super) fully_replicated: u64,
    /// When the oldest uncommitted record was sent, or the last commit arrived.
    pub(super) waiting_since: Time,
    /// When to send the next request to the master.
    pub(super) due: Time,
    pub(super) is_requested: bool,
    pub(super) attempt: u32,
}

impl ChunkStream {
    pub(super) fn new(ordinal: u32, due: Time) -> ChunkStream {
        ChunkStream { ordinal, waiting_since: due, due, ..ChunkStream::default() }
    }

    /// Returns the address to which records are sent.
    pub(super) fn primary(&self) -> Option<&Address> {
        self.grant.as_ref()?.addresses.first()
    }

    pub(super) fn is_primary(&self, peer: &Peer) -> bool {
        matches!(peer, Peer::Dial(address) if self.primary() == Some(address))
    }

    /// Returns the replicas behind the quorum that the master granted only for lack of other servers.
    pub(super) fn expendable_replicas(&self) -> impl Iterator<Item = ServerId> {
        let behind_quorum =
            self.grant.iter().flat_map(|grant| grant.members.iter().skip(grant.quorum.into()));
        behind_quorum.map(|member| member.server).filter(|server| self.avoided.contains(server))
    }

    /// Returns the number of bytes that the chunk can still accept.
    pub(super) fn room(&self) -> u64 {
        match (&self.grant, self.phase) {
            (Some(grant), Phase::Writing) => grant.capacity.saturating_sub(self.sent),
            _ => 0,
        }
    }

    /// Returns whether the final length is known before the seal: the chunk accepts no more data, and a seal
    /// retains all committed bytes.
    pub(super) fn is_settled(&self) -> bool {
        self.phase == Phase::Sealing && self.committed == self.sent
    }

    /// Whether everything that fits was sent and committed.
    pub(super) fn is_full(&self) -> bool {
        self.phase == Phase::Writing && self.room() == 0 && self.committed == self.sent
    }

    /// Schedules the seal request for `due`.
    pub(super) fn seal(&mut self, due: Time) {
        self.phase = Phase::Sealing;
        self.is_requested = false;
        self.attempt = 0;
        self.due = due;
    }

    /// Stops delaying the seal for the slowest replica.
    pub(super) fn seal_without_delay(&mut self, now: Time) {
        if self.phase == Phase::Sealing && !self.is_requested && self.attempt == 0 {
            self.due = self.due.min(now);
        }
    }
}
