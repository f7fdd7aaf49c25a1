//! Messages for directory usage and quotas.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, FileId};

/// The totals of everything below a directory, or of one file. A file counts once for each of its names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct Usage {
    /// The sum of the files' lengths, including holes.
    pub bytes: u64,
    /// The number of names that are not directories.
    pub files: u64,
    /// The number of directories, excluding the directory itself.
    pub directories: u64,
    /// The sum of length × replicas. It ignores shared chunks, erasure coding and hard-linked files.
    pub replicated_bytes: u64,
    /// Whether the byte counts may be too low, because the chunkservers of a file that is being appended to
    /// are lost.
    pub incomplete: bool,
}

impl Usage {
    /// Returns the number of names, which is what an inode limit counts.
    pub fn inodes(&self) -> u64 {
        self.files.saturating_add(self.directories)
    }
}

/// The limits of a directory tree. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QuotaLimits {
    /// The maximum of [`Usage::bytes`].
    pub bytes: Option<u64>,
    /// The maximum of [`Usage::inodes`].
    pub inodes: Option<u64>,
    /// The maximum number of snapshots of the directory and its subdirectories.
    pub snapshots: Option<u64>,
}

impl QuotaLimits {
    /// The highest valid limit. The root directory always has it as its byte limit, so no total overflows.
    pub const MAX: u64 = 1 << 62;

    /// Whether no limit is set.
    pub fn is_empty(&self) -> bool {
        *self == QuotaLimits::default()
    }
}

/// A directory that has a quota.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct QuotaStatus {
    /// The path of the directory.
    pub path: String,
    /// The id of the directory, by which metrics name it.
    pub directory: FileId,
    /// The limits.
    pub limits: QuotaLimits,
    /// The usage, excluding appended data that is not sealed yet.
    pub usage: Usage,
    /// The number of snapshots of the directory and its subdirectories.
    pub snapshots: u64,
}

impl QuotaStatus {
    /// Returns the usage of the fullest limit in percent. A limit of 0 is full.
    pub fn percent_used(&self) -> u64 {
        let QuotaLimits { bytes, inodes, snapshots } = self.limits;
        let percent = |(used, limit): (u64, Option<u64>)| {
            let percent = (u128::from(used) * 100).checked_div(limit?.into()).unwrap_or(100);
            Some(u64::try_from(percent).unwrap_or(u64::MAX))
        };
        let pairs = [(self.usage.bytes, bytes), (self.usage.inodes(), inodes), (self.snapshots, snapshots)];
        pairs.into_iter().filter_map(percent).max().unwrap_or(0)
    }
}

/// A limit and the usage that counts against it, which may exceed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Capacity {
    /// The limit.
    pub limit: u64,
    /// The usage.
    pub used: u64,
}

impl Capacity {
    /// Returns how much more fits.
    pub fn free(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// The space that is available at a file or directory: what `df` shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct FileSystemStatus {
    /// The byte limit at or above the node that has the least free space.
    pub bytes: Option<Capacity>,
    /// The inode limit at or above the node that has the fewest free inodes.
    pub inodes: Option<Capacity>,
    /// The logical bytes that can be written: the lesser of what `bytes` leaves and what the cluster's free
    /// space holds at the default replication.
    pub available_bytes: u64,
    /// The raw capacity of the live chunkservers.
    pub cluster_bytes: u64,
    /// The raw free space of the live chunkservers.
    pub cluster_free_bytes: u64,
    /// The number of files and directories in the cluster.
    pub cluster_inodes: u64,
    /// The id of the cluster, or 0 if the master is of release 0.2.0, which reports neither this nor the next
    /// field.
    #[serde(default)]
    pub cluster: ClusterId,
    /// The number of chunkservers that are live and connected.
    #[serde(default)]
    pub usable_servers: u64,
}

/// A directory and its usage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct DirectoryUsage {
    /// The path of the directory.
    pub path: String,
    /// The usage, excluding appended data that is not sealed yet.
    pub usage: Usage,
}

/// The part of the cluster status that describes directories. It lists only those that the caller may read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct UsageSummary {
    /// Whether the master is still counting the files of an earlier release. `largest` is empty meanwhile.
    pub counting: bool,
    /// Up to 10 of the largest directories in the first two levels, largest first.
    pub largest: Vec<DirectoryUsage>,
    /// The number of directories with a quota.
    pub quotas: u64,
    /// Up to 20 quotas that are at least 90 % full, fullest first.
    pub nearly_full: Vec<QuotaStatus>,
}
