//! Simulated disks. This is the complete fault model; state machines may rely only on the contract of
//! `cairn_core::disk`.
//!
//! A file has cached bytes, which processes see, and durable bytes, which survive a power cut. The same holds
//! for names.
//!
//! - **Timing.** Each operation has a random latency and takes effect when it completes, so concurrent
//!   operations execute and complete in any order. A slow disk multiplies the latency.
//! - **Process death.** Cached bytes and names survive. Each operation in flight may or may not take effect,
//!   and a write may be partial.
//! - **Sync** makes durable what had *completed when it was issued*, and nothing else. Syncing a file does
//!   not make its name durable, and syncing a directory does not make file contents durable. A rename is
//!   durable as soon as either of its directories is synced, and no later sync restores the old name. A sync
//!   of the whole volume does all of this.
//! - **Power cut.** Each unsynced write is kept, dropped or torn: each 512-byte sector survives
//!   independently. Of the unsynced name changes, either a prefix or an arbitrary subset survives. A rename
//!   is atomic, so its target is the old file or the new one. The names in a lost directory are lost.
//! - **Failed sync.** The operation fails, and each write that it covered is marked clean at random, as real
//!   kernels do. No later sync writes it.
//! - **Bit flips** hit bytes at rest (durable, and not covered by an unsynced write), both in the cache and
//!   on disk, until they are overwritten. The original byte is recorded, so that the remaining damage is
//!   known.
//! - **Bad sectors** fail every read until they are rewritten.
//! - **Misdirected writes.** A sector at rest is zeroed, as if it had never been written, and its bytes
//!   overwrite another sector of any file. This affects the cache and the disk, until overwritten.
//! - **A failed volume sync** does not say which files it affected. The next sync of each of them fails too.
//! - **Stuck syncs**, of everything or only of directories, hang until the fault ends, and make nothing
//!   durable before then.
//! - **A hung disk** completes no operation until the fault ends. They then take effect.
//! - **A locked volume** is encrypted and lacks its key. Every operation fails without effect.
//! - **Stuck listings** return what a directory held when they executed, but a random half of them complete
//!   only when the fault ends.
//! - **I/O errors** fail an operation without effect, with a given probability.
//! - **Full disk.** Writes that would exceed the capacity fail without effect.
//! - **Wipe.** The volume comes back empty, like a replaced disk.
//!
//! Not modelled: phantom writes, hard links, and bytes that change during a read.

mod inode;
mod pieces;
mod volume;

use cairn_core::disk::DiskRequest;
use cairn_core::id::ProcessId;
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};

pub(crate) use volume::{ExecContext, Volume};

use crate::options::DiskFaults;

/// Damage that was injected into a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The true time of the injection.
    pub at: Time,
    /// The node that owns the disk.
    pub node: String,
    pub volume: u16,
    /// The file's path at that time, or empty for a whole volume.
    pub path: String,
    /// The offset of the first damaged byte.
    pub offset: u64,
    pub kind: DamageKind,
}

/// The kinds of disk damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageKind {
    /// One bit was inverted.
    BitFlip,
    /// A sector can't be read.
    BadSector,
    /// A sector was written to the wrong place.
    Misdirected,
    /// A file was written, truncated or removed externally.
    HandEdit,
    /// A volume was emptied.
    Wipe,
    /// A sync failed, and unsynced writes were marked clean.
    SyncFailed,
}

/// A disk operation that failed by injection.
#[derive(Clone, Debug)]
pub struct IoError {
    pub at: Time,
    /// The process that issued it.
    pub process: ProcessId,
    pub volume: u16,
    pub request: DiskRequest,
}

impl IoError {
    /// Returns the affected file or directory, which is the empty string for a whole volume.
    pub fn path(&self) -> &str {
        self.request.path().map_or("", |path| &path.name)
    }

    /// Returns whether the failure left the disk as it was.
    pub fn is_read(&self) -> bool {
        matches!(
            self.request,
            DiskRequest::Read { .. } | DiskRequest::List(_) | DiskRequest::DirectoryStamp(_)
        )
    }
}

/// Returns a random latency for an operation.
pub(crate) fn latency(request: &DiskRequest, faults: &DiskFaults, rng: &mut Rng) -> Span {
    let (base_us, jitter_us, bytes) = match request {
        DiskRequest::Read { length, .. } => (40, 80, u64::from(*length)),
        DiskRequest::Write { data, .. } => (10, 30, data.iter().map(|piece| piece.len() as u64).sum()),
        DiskRequest::Sync(_) => (300, 1_200, 0),
        DiskRequest::SyncDir(_) => (200, 800, 0),
        DiskRequest::SyncAll { .. } => (1_000, 10_000, 0),
        DiskRequest::Space { .. } => (5, 10, 0),
        _ => (20, 60, 0),
    };
    let tail_factor = if rng.chance(1, 100) { 10 } else { 1 };
    let nanos = (base_us * 1_000 + rng.below(jitter_us * 1_000)) * tail_factor + bytes / 2;
    Span(nanos * u64::from(faults.slow_factor.max(1)))
}
