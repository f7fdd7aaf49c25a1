//! File contents: extents, the chunks behind them, and the operations that add data to a file or remove it.

pub(super) mod ages;
mod appenders;
pub(super) mod chunks;
pub(super) mod compaction;
pub(super) mod concat;
pub(super) mod concat_into;
pub(super) mod deletes;
pub(super) mod edits;
pub(super) mod file;
pub(super) mod fragmented;
mod generated;
pub(super) mod holes;
pub(super) mod missing_data;
pub(super) mod overwrite;
mod pack_tails;
pub(super) mod packs;
pub(super) mod publish;
mod sharing;
pub(super) mod snapshot_only;
pub(super) mod strays;
pub(super) mod streams;
pub(super) mod stripes;
pub(super) mod tails;
pub(super) mod uploads;
