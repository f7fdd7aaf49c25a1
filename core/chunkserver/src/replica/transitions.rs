//! All changes of a replica's state and durability. A change toward less trust is always allowed. A change
//! toward more trust checks its precondition, and leaves the replica unchanged if that fails.
//!
//! ```text
//! Open → Fenced → Sealed (a new `Replica`)
//! any  → Damaged → Fenced or Sealed, once every byte is verified
//! ```

use super::records::Logged;
use super::sidecar::Sidecar;
use super::{Replica, Stored};
use cairn_core_types::id::{BootId, ChunkId};
use cairn_core_types::invariant::Violation;
use cairn_core_types::message::ReplicaState;
use cairn_core_types::payload::BLOCK_BYTES;
use cairn_core_types::{invariant, violation};

impl Replica {
    pub(crate) fn state(&self) -> ReplicaState {
        self.state
    }

    pub(crate) fn stored(&self) -> Stored {
        self.stored
    }

    /// Has no effect unless the replica is open.
    pub(crate) fn mark_fenced(&mut self) {
        if self.state == ReplicaState::Open {
            self.state = ReplicaState::Fenced;
        }
    }

    pub(crate) fn mark_damaged(&mut self) {
        self.state = ReplicaState::Damaged;
    }

    /// Takes the replica out of service while a copy replaces its files, so that reads of the old files are
    /// not mistaken for reads of the new ones. A journal rewrite must not record this as damage, because a
    /// crash may still undo the copy.
    pub(crate) fn mark_being_replaced(&mut self) {
        self.damage_is_transient |= self.state != ReplicaState::Damaged;
        self.state = ReplicaState::Damaged;
    }

    /// Returns a damaged, sealed replica to service. Its files must be durable, because the journal then
    /// forgets it.
    pub(crate) fn reinstate_sealed(&mut self, chunk: ChunkId) -> Result<(), Violation> {
        let is_on_disk = matches!(self.stored, Stored::Durable | Stored::Recovered);
        if self.state != ReplicaState::Damaged || self.unsealed.is_some() || !is_on_disk {
            return Err(self.illegal_transition(chunk, "reinstated as sealed"));
        }
        self.state = ReplicaState::Sealed;
        self.damage_is_transient = false;
        Ok(())
    }

    /// Lets a damaged, unsealed replica vote again.
    pub(crate) fn reinstate_fenced(&mut self, chunk: ChunkId) -> Result<(), Violation> {
        if self.state != ReplicaState::Damaged || self.unsealed.is_none() || self.has_stream() {
            return Err(self.illegal_transition(chunk, "reinstated as fenced"));
        }
        self.state = ReplicaState::Fenced;
        self.damage_is_transient = false;
        Ok(())
    }

    /// Records that the files of a sealed replica were synced, and releases what the journal holds of it.
    pub(crate) fn mark_durable(&mut self, chunk: ChunkId) -> Result<(), Violation> {
        if self.unsealed.is_some() {
            return Err(self.illegal_transition(chunk, "marked as durable"));
        }
        self.stored = Stored::Durable;
        self.logged = None;
        Ok(())
    }

    /// Releases an unsealed replica's journaled data, if any, after that was rewritten to its file and
    /// synced.
    pub(crate) fn mark_written_back(&mut self) {
        if let Some(Logged::Pieces(_)) = self.logged.as_deref() {
            self.logged = None;
            self.stored = Stored::Durable;
        }
    }

    /// Records that a volume sync no longer suffices to make the journaled state durable in the files.
    pub(crate) fn mark_cached(&mut self) {
        invariant!(self.logged.is_some(), "a replica without journaled state cannot lose its durability");
        self.stored = Stored::Cached;
    }

    /// Fills in the version, length and checksum from a sidecar that was unreadable at startup.
    pub(crate) fn adopt_sidecar(&mut self, sidecar: &Sidecar, boot: BootId) {
        invariant!(self.is_unknown(), "{} already has a sealed version", sidecar.sealed.chunk);
        self.version = sidecar.sealed.version;
        self.length = sidecar.sealed.length;
        self.crc = sidecar.sealed.crc;
        if sidecar.unsynced.is_none() {
            self.logged = None;
        }
        if self.logged.is_some() {
            // The replica may be only in the page cache, or only in the journal, from which the next startup
            // restores it.
            self.stored = Stored::Inherited;
        } else {
            self.damage_is_transient = false;
            self.stored = Stored::after_restart(boot, sidecar.cached_by());
        }
    }

    #[track_caller]
    fn illegal_transition(&self, chunk: ChunkId, change: &str) -> Violation {
        violation!("{chunk} is {:?} and {:?}, and cannot be {change}", self.state, self.stored)
    }

    pub(crate) fn check_invariants(&self, chunk: ChunkId) {
        let stream = self.unsealed.as_ref().and_then(|unsealed| unsealed.stream.as_ref());
        let matches_state = match self.state {
            ReplicaState::Open => stream.is_some(),
            ReplicaState::Fenced => self.unsealed.is_some() && stream.is_none_or(|stream| stream.stopped),
            ReplicaState::Sealed => self.unsealed.is_none(),
            ReplicaState::Damaged => true,
            ReplicaState::Gone => false,
        };
        assert!(matches_state, "the grant or stream of {chunk} contradicts its state {:?}", self.state);
        assert!(
            !self.damage_is_transient || self.state == ReplicaState::Damaged,
            "{chunk} is unreadable but in service"
        );
        if self.stored == Stored::Logged {
            assert!(
                matches!(self.logged.as_deref(), Some(Logged::Sealed(_))),
                "{chunk} has no journaled seal"
            );
        }
        if let (Some(unsealed), Some(stream)) = (&self.unsealed, stream) {
            let blocks = self.length.div_ceil(BLOCK_BYTES);
            assert_eq!(unsealed.crcs.len() as u64, blocks, "{chunk} needs one checksum per block");
            assert!(self.length <= stream.staged_end, "{chunk} has acknowledged more than it received");
            let own_ready = stream.ready_lengths[usize::from(unsealed.position)];
            assert!(own_ready <= self.length, "{chunk} is READY beyond its acknowledged length");
            stream.check_invariants(chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::id::ChunkVersion;
    use cairn_core_types::message::SealedChunk;

    const CHUNK: ChunkId = ChunkId(5);

    fn damaged(stored: Stored) -> Replica {
        let sealed = SealedChunk { chunk: CHUNK, version: ChunkVersion(2), length: 0, crc: 0 };
        let mut replica = Replica::sealed(0, 1, &sealed, stored);
        replica.mark_damaged();
        replica
    }

    #[test]
    fn damaged_replica_is_reinstated_once_it_is_durable() {
        let mut replica = damaged(Stored::Cached);
        replica.mark_durable(CHUNK).unwrap();
        replica.reinstate_sealed(CHUNK).unwrap();
        replica.mark_fenced();
        assert_eq!((replica.state(), replica.stored()), (ReplicaState::Sealed, Stored::Durable));
    }

    #[test]
    #[should_panic(expected = "cannot be reinstated as sealed")]
    fn replica_in_the_page_cache_cannot_be_reinstated() {
        let _ = damaged(Stored::Cached).reinstate_sealed(CHUNK);
    }

    #[test]
    #[should_panic(expected = "cannot be reinstated as fenced")]
    fn sealed_replica_cannot_become_fenced() {
        let _ = damaged(Stored::Durable).reinstate_fenced(CHUNK);
    }
}
