//! An entry of the chunk table, and the disk space that it accounts for.

use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::files::stripes::ShardRole;
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability, ExclusiveWriter, FileId, UploadId};
use cairn_core_types::message::{ClassSetting, Member, SealedChunk, StorageClass};

/// An entry of the chunk table.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Chunk {
    /// Open or sealed.
    pub state: ChunkState,
    /// The upload or file that refers to the chunk; one of them if there are several.
    pub owner: Owner,
    /// The version under which the chunk is open, or the version that its seal assigned.
    pub version: ChunkVersion,
    /// The number of references from extents and uploads. For a partially referenced chunk, the sum of the
    /// referenced bytes.
    pub refs: u64,
    /// The replication target, which applies unless the chunk is erasure-coded.
    pub goal: u8,
    /// Whether the chunk is partially referenced: extents may cover any range of it.
    pub is_partially_referenced: bool,
    /// The storage class, which determines where the replicas are placed.
    pub class: StorageClass,
    /// The stripe that the chunk is a shard of, and its role there.
    pub group: Option<(ChunkId, ShardRole)>,
    /// For the open chunk of a pack: the end of the last range that any edit has referred to. `None` if the
    /// chunk was granted before [`cairn_core_types::levels::DURABILITY`].
    pub referenced_end: Option<u64>,
}

/// Whether a chunk can still grow.
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum ChunkState {
    /// Granted to a writer.
    Open(Arc<OpenChunk>),
    /// Permanently immutable.
    Sealed {
        /// Length in bytes.
        length: u64,
        /// CRC32 of the content.
        crc: u32,
    },
}

/// A grant as logged (chunk protocol, rule 1).
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
pub struct OpenChunk {
    /// The replicas in pipeline order. Only these count toward a quorum.
    pub members: Vec<Member>,
    /// Replicas that must be READY before a commit (W).
    pub quorum: u8,
    /// The durability that READY guarantees.
    pub durability: Durability,
    /// Capacity in bytes.
    pub capacity: u64,
    /// For a file's tail: the exclusive writer for which it was opened, or 0 if any client may append.
    pub term: ExclusiveWriter,
}

/// The upload or file that refers to a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    /// An upload in progress.
    Upload(UploadId),
    /// A file, visible or in the trash.
    File(FileId),
}

impl Chunk {
    /// Returns the chunk's class and replication target.
    pub fn keeping(&self) -> ClassSetting {
        ClassSetting { class: self.class, replicas: self.goal }
    }

    /// Whether this is an open chunk that was granted to fewer servers than its replication target.
    pub fn is_granted_below_target(&self) -> bool {
        self.open().is_some_and(|open| open.members.len() < usize::from(self.replicas()))
    }

    /// Whether this is a data chunk that is protected by parity instead of additional replicas.
    pub fn is_encoded(&self) -> bool {
        self.class == StorageClass::Cold && matches!(self.group, Some((_, ShardRole::Data)))
    }

    /// Whether files or snapshots may refer to the chunk. False for parity and for dead shards.
    pub fn is_live_data(&self) -> bool {
        self.group.is_none_or(|(_, role)| role.is_live_data())
    }

    /// Limits `keeping` to what this chunk allows. A shard must stay on disk, because the other shards depend
    /// on it.
    pub(crate) fn clamp_setting(&self, keeping: ClassSetting) -> ClassSetting {
        let must_stay_on_disk = self.group.is_some() && keeping.class == StorageClass::Scratch;
        if must_stay_on_disk { ClassSetting { class: StorageClass::Standard, ..keeping } } else { keeping }
    }

    /// Returns the number of replicas that the chunk should have now.
    pub fn replicas(&self) -> u8 {
        if self.is_encoded() { 1 } else { self.goal }
    }

    /// The chunk's identity, if it is sealed.
    pub fn sealed(&self, chunk: ChunkId) -> Option<SealedChunk> {
        match self.state {
            ChunkState::Sealed { length, crc } => {
                Some(SealedChunk { chunk, version: self.version, length, crc })
            }
            ChunkState::Open(_) => None,
        }
    }

    /// Returns the disk space at the chunk's replication target, or 0 if it is open.
    pub fn bytes(&self) -> u64 {
        match &self.state {
            ChunkState::Sealed { length, .. } => length * u64::from(self.goal),
            ChunkState::Open(_) => 0,
        }
    }

    /// Returns the disk space if the chunk belongs to an upload, and otherwise 0.
    pub(super) fn upload_bytes(&self) -> u64 {
        if matches!(self.owner, Owner::Upload(_)) { self.bytes() } else { 0 }
    }

    /// Returns 1 for a sealed chunk of class `scratch`, and otherwise 0.
    pub(super) fn scratch(&self) -> u64 {
        u64::from(self.open().is_none() && self.class == StorageClass::Scratch)
    }

    /// Returns the disk space of the chunk's unreferenced bytes.
    pub(super) fn dead_bytes(&self) -> u64 {
        match &self.state {
            ChunkState::Sealed { length, .. } if self.is_partially_referenced => {
                length.saturating_sub(self.refs) * u64::from(self.goal)
            }
            _ => 0,
        }
    }

    /// The grant, if it is open.
    pub fn open(&self) -> Option<&OpenChunk> {
        match &self.state {
            ChunkState::Open(open) => Some(open),
            ChunkState::Sealed { .. } => None,
        }
    }
}
