//! The in-memory record of a replica, and the tables that are kept by chunk: checksums, tombstones, locks and
//! recent changes.

pub(super) mod blocks;
pub(super) mod changes;
pub(super) mod checksum_cache;
pub(super) mod locks;
pub(super) mod promises;
pub(super) mod records;
pub(super) mod replicas;
pub mod sidecar;
pub(super) mod tombstones;
pub(super) mod totals;
mod transitions;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::records::Logged;
use self::sidecar::{Sidecar, whole_crc};
use super::stream::Stream;
use super::stream::dedup::WriterSequences;
use cairn_core_types::id::{BootId, ChunkVersion, WriterId};
use cairn_core_types::message::{Grant, ReplicaState, SealedChunk};

/// A replica on one volume.
#[derive(Clone, Debug, Hash)]
pub(super) struct Replica {
    /// Index of the volume. It never changes: a move replaces the replica.
    pub(super) volume: u16,
    /// The grant's version until sealed, then the sealed one.
    pub(super) version: ChunkVersion,
    state: ReplicaState,
    /// The sealed length, or for an unsealed replica the acknowledged length: the prefix that is as durable
    /// as the grant requires. Its journal record may still be in flight.
    pub(super) length: u64,
    /// The CRC32 of the whole chunk, once sealed.
    pub(super) crc: u32,
    stored: Stored,
    /// Changes whenever the replica's files may have changed, which invalidates the results of earlier disk
    /// operations.
    pub(super) generation: u64,
    /// The replica is marked as damaged only because it cannot be read: a read failed at startup, or a copy
    /// is replacing its files. This is not journaled, so the next startup checks it again.
    pub(super) damage_is_transient: bool,
    /// Recovery found no corruption in this sealed replica. Used only to rank duplicates at startup.
    pub(super) may_be_intact: bool,
    /// State that is durable in the journal but possibly not in the files.
    pub(super) logged: Option<Box<Logged>>,
    /// `None` once the replica is sealed.
    pub(super) unsealed: Option<Box<Unsealed>>,
}

/// How durable a replica's files are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stored {
    /// On stable storage. For an unsealed replica, the data in [`Logged`] is durable only in the journal.
    Durable,
    /// Sealed and durable in the journal. The next volume sync makes the files durable.
    Logged,
    /// In this boot's page cache. A successful read proves nothing about the disk.
    Cached,
    /// Like `Cached`, but written by an earlier process, whose syncs may have failed.
    Inherited,
    /// Found on disk after a power loss, with a sidecar that is still provisional. Whatever can be read is
    /// durable.
    Recovered,
}

impl Stored {
    /// Returns the durability of a replica found at startup, given the boot in its sidecar.
    pub(super) fn after_restart(current: BootId, unsynced: Option<BootId>) -> Stored {
        match unsynced {
            Some(boot) if boot == current => Stored::Inherited,
            Some(_) => Stored::Recovered,
            None => Stored::Durable,
        }
    }

    /// Returns whether a power loss could destroy the files.
    pub(super) fn is_at_risk(self) -> bool {
        matches!(self, Stored::Cached | Stored::Inherited)
    }

    /// Returns whether the replica needs an individual flush to become durable.
    pub(super) fn needs_own_flush(self) -> bool {
        !matches!(self, Stored::Durable | Stored::Logged)
    }
}

/// The state that a replica has only until it is sealed.
#[derive(Clone, Debug, Hash)]
pub(super) struct Unsealed {
    pub(super) grant: Grant,
    pub(super) position: u8,
    pub(super) writer: WriterId,
    /// The highest fenced version.
    pub(super) fence: Option<ChunkVersion>,
    /// Whether the fence is in the journal.
    pub(super) fence_logged: bool,
    /// Whether the journal has the grant.
    pub(super) opened_logged: bool,
    /// Checksums of the blocks below `Replica::length`.
    pub(super) crcs: Vec<u32>,
    /// The last record below `Replica::length`.
    pub(super) record: u64,
    /// For a file's tail: each writer's last sequence number below `Replica::length`.
    pub(super) marks: WriterSequences,
    /// The file may be longer than the acknowledged length.
    pub(super) has_surplus: bool,
    /// The journal may have a longer length, from an early record whose chunk write failed. Replay would then
    /// ignore a journaled seal.
    pub(super) is_journal_ahead: bool,
    /// A failed seal or redo may have left a sidecar. The chunkserver must quarantine it before the journal
    /// forgets the replica: recovery would trust it, although the data may never have reached the file.
    pub(super) may_have_sidecar: bool,
    /// Present while appends may arrive or are still being written.
    pub(super) stream: Option<Stream>,
}

impl Replica {
    /// Creates an empty, open replica.
    pub(super) fn open(volume: u16, generation: u64, unsealed: Unsealed) -> Replica {
        Replica {
            volume,
            version: unsealed.grant.version,
            state: ReplicaState::Open,
            length: 0,
            crc: 0,
            stored: Stored::Durable,
            generation,
            damage_is_transient: false,
            may_be_intact: false,
            logged: None,
            unsealed: Some(Box::new(unsealed)),
        }
    }

    /// Creates an empty, fenced replica without a stream.
    pub(super) fn fenced(volume: u16, generation: u64, unsealed: Unsealed, stored: Stored) -> Replica {
        Replica { state: ReplicaState::Fenced, stored, ..Replica::open(volume, generation, unsealed) }
    }

    pub(super) fn has_stream(&self) -> bool {
        self.unsealed.as_ref().is_some_and(|unsealed| unsealed.stream.is_some())
    }

    /// Returns whether no stream can still write to the replica's file.
    pub(super) fn is_quiesced(&self) -> bool {
        let stream = self.unsealed.as_ref().and_then(|unsealed| unsealed.stream.as_ref());
        stream.is_none_or(|stream| stream.stopped && stream.ops_in_flight == 0)
    }

    pub(super) fn stream(&mut self) -> Option<&mut Stream> {
        self.unsealed.as_mut()?.stream.as_mut()
    }

    pub(super) fn sealed(volume: u16, generation: u64, sealed: &SealedChunk, stored: Stored) -> Replica {
        Replica {
            volume,
            version: sealed.version,
            state: ReplicaState::Sealed,
            length: sealed.length,
            crc: sealed.crc,
            stored,
            generation,
            damage_is_transient: false,
            may_be_intact: false,
            logged: None,
            unsealed: None,
        }
    }

    /// Returns whether the sealed version and length are unknown because the sidecar could not be read. The
    /// next startup checks it again.
    pub(super) fn is_unknown(&self) -> bool {
        self.version == ChunkVersion::NONE && self.unsealed.is_none()
    }

    /// Returns whether this replica may be intact and newer than a duplicate, because its version is unknown.
    pub(super) fn may_be_newer(&self) -> bool {
        self.may_be_intact && self.is_unknown()
    }

    /// Returns whether a sidecar matches this sealed replica.
    pub(super) fn is_described_by(&self, sidecar: &Sidecar) -> bool {
        let sealed = sidecar.sealed;
        (sealed.version, sealed.length, sealed.crc) == (self.version, self.length, self.crc)
    }

    /// Returns the CRC32 of the acknowledged prefix, or of the whole chunk if it is sealed.
    pub(super) fn prefix_crc(&self) -> u32 {
        match &self.unsealed {
            Some(unsealed) => whole_crc(&unsealed.crcs, self.length).unwrap_or(0),
            None => self.crc,
        }
    }

    /// Returns the number of bytes received, whether acknowledged or not.
    pub(super) fn staged(&self) -> u64 {
        let stream = self.unsealed.as_ref().and_then(|u| u.stream.as_ref());
        stream.map_or(self.length, |s| s.staged_end.max(self.length))
    }
}

impl Unsealed {
    /// Creates the state of an empty replica that has no journal records yet.
    pub(super) fn new(grant: Grant, position: u8, writer: WriterId, stream: Option<Stream>) -> Unsealed {
        Unsealed {
            grant,
            position,
            writer,
            fence: None,
            fence_logged: false,
            opened_logged: false,
            crcs: Vec::new(),
            record: 0,
            marks: WriterSequences::default(),
            has_surplus: false,
            is_journal_ahead: false,
            may_have_sidecar: false,
            stream,
        }
    }
}
