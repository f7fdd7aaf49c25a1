//! Settling: small writes are durable in the journal first, and in the files behind it.
//!
//! Syncing a chunk file for every small record, and its name and its sidecar for every small file, would cost a dozen syncs.
//! Instead the journal's record of what is READY carries the bytes. They are in the chunk file, too, and a seal writes the sidecar,
//! but nothing of that is synced. Order: bytes in the journal, synced → READY → … → the seal in the journal, synced → the replica counts as
//! sealed → … → one sync of the whole volume → the journal forgets it. A crash before the last step leaves bytes, name and sidecar in the journal: the next start writes them
//! again (`recovery/redo.rs`).
//!
//! A sync of the volume that fails does not say which files it was about. What was sealed is then synced on its own
//! (`orders/flush.rs`), which tells; what was open takes no more records, and its bytes are written again before it is sealed.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::chunkserver::context::Context;
use crate::config::ms;
use crate::id::ChunkId;
use crate::time::Time;

/// A replica as it was when a sync of its volume began.
#[derive(Clone, Copy, Debug, Hash)]
pub(in crate::chunkserver) struct Covered {
    pub(in crate::chunkserver) chunk: ChunkId,
    pub(in crate::chunkserver) generation: u64,
    pub(in crate::chunkserver) length: u64,
}

/// One volume's replicas that the journal has and the files have not, for certain.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct WriteBack {
    chunks: BTreeSet<ChunkId>,
    /// How many of their bytes the journal has.
    bytes: u64,
    due: Option<Time>,
    /// What the sync under way covers, and how many bytes.
    under_way: Option<(Vec<Covered>, u64)>,
}

impl WriteBack {
    /// When the next sync of the volume may start.
    pub(in crate::chunkserver) fn wake(&self) -> Option<Time> {
        self.due.filter(|_| self.under_way.is_none())
    }

    /// The bytes that only the journal has durably, including those that the sync in flight covers.
    pub(in crate::chunkserver) fn waiting_bytes(&self) -> u64 {
        self.bytes + self.under_way.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    /// Adds a replica to the next sync of the volume, which is due at once if many bytes wait.
    pub(in crate::chunkserver) fn schedule(&mut self, cx: &Context, chunk: ChunkId, bytes: u64) {
        let (config, now) = (&cx.setup.config, cx.now);
        let (many, later) = (config.journal_bytes / 4, now + ms(config.lazy_sync_ms));
        self.chunks.insert(chunk);
        self.bytes += bytes;
        let due = if self.bytes > many { now } else { later };
        self.due = Some(self.due.map_or(due, |at| at.min(due)));
    }

    /// Removes and returns the chunks that wait for the next sync.
    pub(in crate::chunkserver) fn take_chunks(&mut self) -> BTreeSet<ChunkId> {
        core::mem::take(&mut self.chunks)
    }

    /// Records the start of a sync.
    pub(in crate::chunkserver) fn start_sync(&mut self, covered: Vec<Covered>, bytes: u64) {
        self.under_way = Some((covered, bytes));
    }

    /// Records the end of the sync in flight, and returns what it covered.
    pub(in crate::chunkserver) fn end_sync(&mut self) -> Option<Vec<Covered>> {
        self.under_way.take().map(|(covered, _)| covered)
    }
}
