//! Sizes at which work is split into pieces, and capacities of queues and caches. A simulation run lowers
//! some of them, so that its small files, logs and clusters still reach every boundary case. The limits of
//! formats and protocols are plain constants.

use crate::hash::fnv1a;
use crate::payload::{BLOCK_BYTES, MAX_PAYLOAD};

/// Whether this build includes the simulator's hooks.
pub const SIMULATED: bool = cfg!(feature = "simulated");

/// A limit that is constant in daemons, and that a simulation run may lower.
#[derive(Clone, Copy, Debug)]
pub struct Limit<T> {
    key: u64,
    default: T,
    minimum: T,
}

impl<T: Copy + Ord + TryFrom<u64>> Limit<T> {
    /// Declares a limit. The code must work with every multiple of `minimum` up to `default`. The build
    /// script of `cairn-core` reads the name and the minimum from the source, so both must be literals.
    pub const fn new(name: &str, default: T, minimum: T) -> Self {
        Self { key: fnv1a(name.as_bytes()), default, minimum }
    }

    /// Returns the limit's value, which does not change while a state machine exists.
    #[inline]
    pub fn get(self) -> T {
        let lowered = lowered(self.key).and_then(|value| T::try_from(value).ok());
        lowered.map_or(self.default, |value| value.clamp(self.minimum, self.default))
    }
}

#[cfg(feature = "simulated")]
pub use self::simulated::lower;
#[cfg(feature = "simulated")]
use self::simulated::lowered;

#[cfg(not(feature = "simulated"))]
#[inline]
fn lowered(_key: u64) -> Option<u64> {
    None
}

#[cfg(feature = "simulated")]
mod simulated {
    extern crate std;

    use alloc::vec::Vec;
    use core::cell::RefCell;

    use crate::hash::fnv1a;

    std::thread_local! {
        /// Keys and values. Each simulation run has its own thread.
        static LOWERED: RefCell<Vec<(u64, u64)>> = const { RefCell::new(Vec::new()) };
    }

    /// Lowers the limit with this name on the calling thread. Call it before creating any state machine
    /// there.
    pub fn lower(name: &str, value: u64) {
        LOWERED.with_borrow_mut(|lowered| lowered.push((fnv1a(name.as_bytes()), value)));
    }

    pub(super) fn lowered(key: u64) -> Option<u64> {
        LOWERED.with_borrow(|lowered| lowered.iter().find(|entry| entry.0 == key).map(|entry| entry.1))
    }
}

/// The read size for sequential file scans: a whole number of blocks, within the limit of one disk operation.
pub const SCAN_READ_BYTES: Limit<u32> = Limit::new("scan.read_bytes", MAX_PAYLOAD, 65_536);
/// The size of the pieces in which logs and journals are read and rewritten.
pub const LOG_PIECE: Limit<u32> = Limit::new("log.piece_bytes", MAX_PAYLOAD, 2_048);
/// Replicas in one part of a block report.
pub const REPLICAS_PER_REPORT_PAGE: Limit<usize> = Limit::new("reports.page_replicas", 1_000, 1);
/// The size in bytes at which a batch of a chunkserver's journal stops accepting records.
pub const JOURNAL_BATCH_BYTES: Limit<usize> = Limit::new("journal.batch_bytes", 512 * 1024, 512);
/// The maximum size in bytes of a batch of the operation log. One large record may exceed it.
pub const LOG_BATCH_BYTES: Limit<usize> = Limit::new("log.batch_bytes", 4 * 1024 * 1024, 512);

const _: () = assert!((SCAN_READ_BYTES.minimum as u64).is_multiple_of(BLOCK_BYTES));

#[cfg(all(test, feature = "simulated"))]
mod tests {
    extern crate std;

    use super::*;

    #[test]
    fn lowered_limit_applies_only_to_its_name_and_thread() {
        lower("log.piece_bytes", 4_096);
        assert_eq!(LOG_PIECE.get(), 4_096);
        assert_eq!(SCAN_READ_BYTES.get(), MAX_PAYLOAD);
        let elsewhere = std::thread::spawn(|| LOG_PIECE.get());
        assert_eq!(elsewhere.join().unwrap(), MAX_PAYLOAD);
    }

    #[test]
    fn lowered_limit_stays_between_its_minimum_and_its_default() {
        lower("log.piece_bytes", 1);
        lower("reports.page_replicas", 5_000);
        assert_eq!(LOG_PIECE.get(), 2_048);
        assert_eq!(REPLICAS_PER_REPORT_PAGE.get(), 1_000);
    }
}
