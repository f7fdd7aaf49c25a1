//! Gives each caller of the client its own range of call ids, so that each reply reaches its caller.
//!
//! The program numbers its calls from zero. The simulator renumbers the calls of a mount's delegations, so it
//! cannot see an overlap with their range.

use core::ops::Range;

/// The calls that a mount's delegations make. For the client, they are calls of the program.
pub(crate) const DELEGATIONS: Range<u64> = 1 << 61..1 << 62;
/// The calls of streams to their appenders and to the packs: the start plus the stream's handle.
pub(crate) const STREAMS: Range<u64> = DELEGATIONS.end..1 << 63;
/// The calls of the packs to their appenders.
pub(crate) const PACKS: Range<u64> = STREAMS.end..u64::MAX;
