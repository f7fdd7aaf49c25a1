//! Storage options and storage classes, and the progress of class changes.

use alloc::string::String;
use serde::{Deserialize, Serialize};

use crate::id::{Durability, FileId};

/// How a file's data is stored. A zero field selects the master's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StorageOptions {
    /// The number of replicas (N).
    pub replication: u8,
    /// Replicas that must hold a record before it is acknowledged (W).
    pub quorum: u8,
    /// The chunk size in bytes.
    pub chunk_bytes: u64,
    /// The durability that a replica guarantees when it acknowledges a write.
    pub durability: Durability,
}

/// A policy for the medium and redundancy of files. If files of several classes share a chunk, the greatest
/// class by `Ord` applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub enum StorageClass {
    /// Memory only. The data is lost if all machines that hold it lose power.
    Scratch,
    /// Replicas on any kind of disk.
    #[default]
    Standard,
    /// Replicas on SSDs while they have space, otherwise on other disks.
    Hot,
    /// Replicas on disks at first. Chunks are erasure-coded once they are old enough.
    Cold,
}

/// Orders classes by how demanding they are. The declaration order differs, because log records depend on it.
impl Ord for StorageClass {
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        use StorageClass::{Cold, Hot, Scratch, Standard};
        let rank = |class| [Scratch, Cold, Standard, Hot].iter().position(|known| known == class);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for StorageClass {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl StorageClass {
    /// Returns the class that applies to chunks that are not yet old enough for erasure coding.
    #[doc(hidden)]
    pub fn before_encoding(self) -> StorageClass {
        if self == StorageClass::Cold { StorageClass::Standard } else { self }
    }

    /// Returns the lowercase name that commands and output use.
    pub fn name(self) -> &'static str {
        match self {
            StorageClass::Scratch => "scratch",
            StorageClass::Standard => "standard",
            StorageClass::Hot => "hot",
            StorageClass::Cold => "cold",
        }
    }
}

/// A storage class together with a number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Keeping {
    /// The storage class.
    pub class: StorageClass,
    /// The number of replicas.
    pub replicas: u8,
}

/// The internal name of [`Keeping`]. That name is released, and traces and JSON contain it.
#[doc(hidden)]
pub type ClassSetting = Keeping;

/// The storage class setting that applies to a file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ClassStatus {
    /// The path on which the class was set. Empty if no class is set, in which case files stay as they were
    /// written.
    pub from: String,
    /// The class and replica count of that path and everything below it.
    pub keeping: Keeping,
    /// For [`StorageClass::Cold`], the age at which chunks are erasure-coded.
    #[serde(skip)]
    pub cold_after_ms: Option<u64>,
}

/// Counts how far the chunks of some files match their storage class. A chunk that several files share is
/// counted once per file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ClassProgress {
    /// Chunks whose replicas still have to be created, moved or dropped.
    pub pending: u64,
    /// Pending chunks that should be on disk but would currently be lost in a power failure.
    pub in_memory: u64,
    /// Chunks that no live chunkserver holds.
    pub missing: u64,
    /// Chunks that stay in a more demanding class because snapshots reference them.
    pub held: u64,
    /// The total bytes that the files reference.
    pub bytes: u64,
    /// The bytes that the files reference in erasure-coded chunks.
    pub coded_bytes: u64,
    /// Bytes that are not erasure-coded because their files have another class.
    pub other_class_bytes: u64,
    /// Bytes that are not erasure-coded because their chunks are not old enough, or are still being written.
    pub young_bytes: u64,
    /// Bytes that are not erasure-coded because a file of another class, a younger file or a snapshot needs
    /// the replicas of their chunks.
    pub shared_bytes: u64,
    /// Bytes that are not erasure-coded because their chunks are shorter than `cold_least_bytes`.
    pub short_bytes: u64,
    /// Bytes that are not erasure-coded because too few cold chunks of similar length are left to fill a
    /// stripe.
    pub unmatched_bytes: u64,
    /// Continue after this; `None` at the end.
    pub next: Option<FileId>,
}
