//! The in-memory record of a replica, and the tables that are kept by chunk: checksums, tombstones, locks and recent changes.

pub(super) mod blocks;
pub(super) mod changes;
pub(super) mod locks;
pub(super) mod records;
pub(super) mod replicas;
pub mod sidecar;
pub(super) mod tables;
pub(super) mod tombstones;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::records::Logged;
use self::sidecar::{Sidecar, whole_crc};
use super::stream::Stream;
use super::stream::dedup::Marks;
use crate::id::{BootId, ChunkVersion, WriterId};
use crate::message::{Grant, ReplicaState, SealedChunk};

/// A replica on one volume.
#[derive(Clone, Debug, Hash)]
pub(super) struct Replica {
    /// Index of the volume.
    pub(super) volume: u16,
    /// The grant's version until sealed, then the sealed one.
    pub(super) version: ChunkVersion,
    pub(super) state: ReplicaState,
    /// Sealed: exact. Else: the prefix that is as durable as the grant demands (in the journal, or on its way there).
    pub(super) length: u64,
    /// Of the whole content, once sealed.
    pub(super) crc: u32,
    /// How a sealed replica's files are kept; of no meaning before.
    pub(super) stored: Stored,
    /// Changes whenever the files behind the replica may have: answers of earlier disk operations are then void.
    pub(super) generation: u64,
    /// Damaged only in that the disk would not read it when the process started: the next one judges anew.
    pub(super) unread: bool,
    /// What the journal has for certain, and the files perhaps not.
    pub(super) logged: Option<Box<Logged>>,
    /// What only an unsealed replica has.
    pub(super) unsealed: Option<Box<Unsealed>>,
}

/// How the files of a sealed replica are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stored {
    /// On stable storage. Of an unsealed replica what [`Logged`] names is there in the journal alone.
    Durable,
    /// Sealed, and on stable storage in the journal; the files are synced with the whole volume.
    Logged,
    /// In this boot's page cache: that they can be read proves nothing about the disk.
    Cached,
    /// The same, and an earlier process put them there: what its syncs came to is not known.
    Inherited,
    /// On the disk after a power cut, as far as they can be read; the sidecar is still provisional.
    Recovered,
}

impl Stored {
    /// How files are kept that a start found, and whose sidecar says this.
    pub(super) fn after_restart(current: BootId, unsynced: Option<BootId>) -> Stored {
        match unsynced {
            Some(boot) if boot == current => Stored::Inherited,
            Some(_) => Stored::Recovered,
            None => Stored::Durable,
        }
    }

    /// Whether a power cut may take them.
    pub(super) fn is_at_risk(self) -> bool {
        matches!(self, Stored::Cached | Stored::Inherited)
    }

    /// Whether its chunk is to be made durable by a flush of its own.
    pub(super) fn is_flushed_alone(self) -> bool {
        !matches!(self, Stored::Durable | Stored::Logged)
    }
}

/// The part of a replica that ends with its seal.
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
    /// Of a file's tail: who wrote last below `Replica::length`.
    pub(super) marks: Marks,
    /// The file may be longer than what is promised.
    pub(super) has_surplus: bool,
    /// While appends may arrive or are still on their way to the disk.
    pub(super) stream: Option<Stream>,
}

impl Replica {
    /// A new, open replica.
    pub(super) fn open(volume: u16, generation: u64, unsealed: Unsealed) -> Replica {
        Replica {
            volume,
            version: unsealed.grant.version,
            state: ReplicaState::Open,
            length: 0,
            crc: 0,
            stored: Stored::Durable,
            generation,
            unread: false,
            logged: None,
            unsealed: Some(Box::new(unsealed)),
        }
    }

    pub(super) fn stream(&mut self) -> Option<&mut Stream> {
        self.unsealed.as_mut()?.stream.as_mut()
    }

    /// A sealed replica.
    pub(super) fn sealed(volume: u16, generation: u64, sealed: &SealedChunk, stored: Stored) -> Replica {
        Replica {
            volume,
            version: sealed.version,
            state: ReplicaState::Sealed,
            length: sealed.length,
            crc: sealed.crc,
            stored,
            generation,
            unread: false,
            logged: None,
            unsealed: None,
        }
    }

    /// What was sealed nobody knows: its sidecar could not be read. The next start judges it anew.
    pub(super) fn is_unknown(&self) -> bool {
        self.version == ChunkVersion(0) && self.unsealed.is_none()
    }

    /// Whether a sidecar is the one that this sealed replica must have.
    pub(super) fn is_described_by(&self, sidecar: &Sidecar) -> bool {
        let sealed = sidecar.sealed;
        (sealed.version, sealed.length, sealed.crc) == (self.version, self.length, self.crc)
    }

    /// CRC32 of the promised prefix of an unsealed replica.
    pub(super) fn prefix_crc(&self) -> u32 {
        match &self.unsealed {
            Some(unsealed) => whole_crc(&unsealed.crcs, self.length).unwrap_or(0),
            None => self.crc,
        }
    }

    /// Everything staged, promised or not.
    pub(super) fn staged(&self) -> u64 {
        let stream = self.unsealed.as_ref().and_then(|u| u.stream.as_ref());
        stream.map_or(self.length, |s| s.staged_end.max(self.length))
    }
}

impl Unsealed {
    /// Of a replica that has no bytes yet, and of which the journal knows nothing.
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
            marks: Marks::default(),
            has_surplus: false,
            stream,
        }
    }
}
