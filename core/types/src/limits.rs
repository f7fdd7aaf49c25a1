//! Sizes at which work is split into pieces. The simulator's build uses smaller ones, so that its small
//! files, logs and clusters still reach every boundary case. The limits of formats and protocols are the same
//! in both builds.

use crate::payload::{BLOCK_BYTES, MAX_PAYLOAD};

/// Whether this is the simulator's build.
pub const SIMULATED: bool = cfg!(feature = "simulated");

/// The read size for sequential file scans: a whole number of blocks, within the limit of one disk operation.
pub const SCAN_READ_BYTES: u32 = if SIMULATED { 2 * BLOCK_BYTES as u32 } else { MAX_PAYLOAD };
/// The size of the pieces in which logs and journals are read and rewritten.
pub const LOG_PIECE: u32 = if SIMULATED { 8 * 1024 } else { MAX_PAYLOAD };
/// Replicas in one part of a block report.
pub const REPLICAS_PER_REPORT_PAGE: usize = if SIMULATED { 7 } else { 1_000 };
/// The size in bytes at which a batch of a chunkserver's journal stops accepting records.
pub const JOURNAL_BATCH_BYTES: usize = if SIMULATED { 2 * 1024 } else { 512 * 1024 };
/// The maximum size in bytes of a batch of the operation log. One large record may exceed it.
pub const LOG_BATCH_BYTES: usize = if SIMULATED { 4 * 1024 } else { 4 * 1024 * 1024 };

const _: () = assert!((SCAN_READ_BYTES as u64).is_multiple_of(BLOCK_BYTES) && SCAN_READ_BYTES <= MAX_PAYLOAD);
