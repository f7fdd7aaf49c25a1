//! The leader's side of hints. Each follower gets all sealed chunks once, in order, and then those whose
//! replicas change.
//!
//! The leader only answers requests, with one small batch each. A Raft message therefore waits for at most one
//! batch, and a master of an earlier release receives none.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::context::Context;
use crate::locations::hints::{BatchId, ChunkHints, HintBatch};
use crate::locations::{ChunkSet, Locations, StorageTarget};
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::Limit;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// With three replicas each, a batch has 32 KiB.
pub(crate) const CHUNKS_PER_BATCH: Limit<usize> = Limit::new("hints.chunks_per_batch", 512, 1);
/// The leader forgets a follower that has sent no request for this long. It then gets all chunks again.
pub(crate) const STREAM_TTL: Span = Span::from_ms(60_000);

/// What one follower still needs.
#[derive(Clone, Debug, Default, Hash)]
struct Stream {
    /// The last chunk of the first pass so far.
    scanned_to: Option<ChunkId>,
    is_scan_complete: bool,
    changed: ChunkSet,
    /// It is sent again if the follower repeats its request.
    last_batch: Option<HintBatch>,
    requested_at: Time,
}

impl Stream {
    fn next_chunks(&mut self, cx: &Context, locations: &Locations) -> Vec<ChunkHints> {
        let limit = CHUNKS_PER_BATCH.get();
        let mut chunks = Vec::new();
        if !self.is_scan_complete {
            // Changes wait, because chunks out of order would give the follower ranges of uneven size.
            for (chunk, entry) in cx.catalog.chunks_after(self.scanned_to).take(limit) {
                let expected = entry.sealed(chunk).map(|sealed| (sealed, StorageTarget::of(&entry)));
                chunks.push(locations.hints_to_send(chunk, expected));
                self.changed.remove(chunk);
                self.scanned_to = Some(chunk);
            }
            self.is_scan_complete = chunks.len() < limit;
            return chunks;
        }
        for chunk in self.changed.from(ChunkId::MIN).take(limit).collect::<Vec<ChunkId>>() {
            chunks.push(locations.hints_to_send(chunk, cx.expected(chunk)));
            self.changed.remove(chunk);
        }
        chunks
    }
}

/// The streams of hints to the followers.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct HintFeed {
    streams: BTreeMap<u64, Stream>,
    batches: u64,
}

/// A follower's request for hints.
#[derive(Clone, Copy)]
pub(crate) struct HintRequest {
    pub(crate) follower: u64,
    pub(crate) received: Option<BatchId>,
}

impl HintFeed {
    /// Returns the response to a request, unless the follower is up to date.
    pub(crate) fn on_request(
        &mut self,
        cx: &Context,
        locations: &mut Locations,
        HintRequest { follower, received }: HintRequest,
    ) -> Option<HintBatch> {
        self.collect_changes(locations);
        let stream = self.streams.entry(follower).or_default();
        match &stream.last_batch {
            Some(batch) if Some(batch.id) == received => {}
            Some(batch) if batch.follows == received => {
                reached!("hints.batch_repeated");
                stream.requested_at = cx.now;
                return Some(batch.clone());
            }
            Some(_) => {
                reached!("hints.stream_restarted");
                *stream = Stream::default();
            }
            None => {}
        }
        stream.requested_at = cx.now;
        let was_scan_complete = stream.is_scan_complete;
        let chunks = stream.next_chunks(cx, locations);
        if chunks.is_empty() && was_scan_complete {
            return None;
        }
        self.batches += 1;
        let id = BatchId { term: cx.catalog.term(), number: self.batches };
        let batch = HintBatch { id, follows: received, applied: cx.catalog.applied(), chunks };
        Some(stream.last_batch.insert(batch).clone())
    }

    fn collect_changes(&mut self, locations: &mut Locations) {
        let changed = locations.take_changes();
        if !changed.is_empty() {
            self.streams.values_mut().for_each(|stream| stream.changed.insert_all(&changed));
        }
    }

    /// Forgets the followers that have stopped requesting hints.
    pub(crate) fn expire(&mut self, now: Time, locations: &mut Locations) {
        self.streams.retain(|_, stream| now < stream.requested_at + STREAM_TTL);
        if self.streams.is_empty() {
            locations.stop_tracking_changes();
        }
    }
}
