//! Write-back of small writes: they become durable in the journal first, and in the chunk files later.
//!
//! Syncing the chunk file for every small record, and its name and sidecar for every small file, would cost a
//! dozen syncs. Instead, the journal's READY record carries the bytes. The chunkserver also writes the chunk
//! file, and the sidecar when it seals, but syncs neither. The order is:
//!
//! 1. The bytes are synced in the journal, and the chunkserver reports READY.
//! 2. The seal is synced in the journal, and the replica counts as sealed.
//! 3. The whole volume is synced once, and the journal can discard the records.
//!
//! After a crash before the last step, recovery rewrites the bytes, name and sidecar from the journal
//! (`recovery/redo.rs`).
//!
//! A failed volume sync does not identify the affected files. Each sealed replica is then flushed
//! individually, which does. Each open replica accepts no more records, and its data is rewritten before it
//! is sealed.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::context::Context;
use cairn_core_types::config::ms;
use cairn_core_types::id::ChunkId;
use cairn_core_types::time::Time;

/// The state of a replica when a volume sync started.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Covered {
    pub(crate) chunk: ChunkId,
    pub(crate) generation: u64,
    pub(crate) length: u64,
}

/// The replicas of one volume that are durable in the journal but possibly not in their files.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct WriteBack {
    chunks: BTreeSet<ChunkId>,
    /// The number of journaled bytes that await write-back.
    bytes: u64,
    due: Option<Time>,
    /// The replicas and the number of bytes that the in-flight sync covers.
    in_flight: Option<(Vec<Covered>, u64)>,
}

impl WriteBack {
    /// Returns when the next volume sync may start.
    pub(crate) fn wake(&self) -> Option<Time> {
        if self.in_flight.is_some() { None } else { self.due }
    }

    /// The bytes that only the journal has durably, including those that the sync in flight covers.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.bytes + self.in_flight.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    /// Adds a replica to the next sync of the volume, which is due at once if many bytes wait.
    pub(crate) fn schedule(&mut self, cx: &Context, chunk: ChunkId, bytes: u64, journal_limit: u64) {
        self.chunks.insert(chunk);
        self.bytes += bytes;
        let due =
            if self.bytes > journal_limit / 4 { cx.now } else { cx.now + ms(cx.setup.config.lazy_sync_ms) };
        self.due = Some(self.due.map_or(due, |at| at.min(due)));
    }

    /// Removes and returns the chunks that wait for the next sync.
    pub(crate) fn take_chunks(&mut self) -> BTreeSet<ChunkId> {
        core::mem::take(&mut self.chunks)
    }

    /// Records the start of a sync.
    pub(crate) fn start_sync(&mut self, covered: Vec<Covered>, bytes: u64) {
        self.in_flight = Some((covered, bytes));
    }

    /// Records the end of the sync in flight, and returns what it covered.
    pub(crate) fn end_sync(&mut self) -> Option<Vec<Covered>> {
        self.in_flight.take().map(|(covered, _)| covered)
    }
}
