//! A follower's side of hints: it requests batches from the leader, and keeps its hints in step with its own
//! catalog.

use alloc::vec::Vec;

use super::hint_feed::CHUNKS_PER_BATCH;
use crate::context::Context;
use crate::locations::Locations;
use crate::locations::hints::{BatchId, ChunkHints, HintBatch, HintMessage};
use cairn_core_catalog::Event;
use cairn_core_types::id::ChunkId;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// How often a follower repeats a request that got no response. Its hints are up to this old.
pub(crate) const REQUEST_INTERVAL: Span = Span::from_ms(500);

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct HintReceiver {
    received: Option<BatchId>,
    /// A batch that waits for log records.
    waiting: Option<HintBatch>,
    next_request: Time,
    /// A former leader also has rows of chunks that are not in the catalog, which no batch replaces. Those
    /// after this chunk are still to be removed.
    orphans_after: Option<ChunkId>,
}

impl HintReceiver {
    pub(crate) fn after_step_down() -> HintReceiver {
        HintReceiver { orphans_after: Some(ChunkId::MIN), ..HintReceiver::default() }
    }

    pub(crate) fn on_batch(&mut self, batch: HintBatch) {
        if batch.follows == self.received && batch.chunks.len() <= CHUNKS_PER_BATCH.get() {
            self.waiting = Some(batch);
        }
    }

    /// Stores a batch once the catalog has caught up with it. Returns a request for the leader, if one is due.
    pub(crate) fn advance(&mut self, cx: &Context, locations: &mut Locations) -> Option<HintMessage> {
        if let Some(batch) = self.waiting.take_if(|batch| batch.applied <= cx.catalog.applied()) {
            // Changes that trickle in are collected for a while, instead of costing a round trip each.
            if batch.chunks.len() == CHUNKS_PER_BATCH.get() {
                self.next_request = cx.now;
            }
            self.received = Some(batch.id);
            for ChunkHints { chunk, places } in batch.chunks {
                let places = places.into_iter().filter(|(server, _)| cx.catalog.place(*server).is_some());
                locations.set_hints(chunk, places, cx.expected(chunk));
            }
        }
        if cx.now < self.next_request {
            return None;
        }
        self.next_request = cx.now + REQUEST_INTERVAL;
        self.remove_orphans(cx, locations);
        locations.forget_touched_stripes();
        self.waiting.is_none().then_some(HintMessage::Request { received: self.received })
    }

    fn remove_orphans(&mut self, cx: &Context, locations: &mut Locations) {
        let Some(after) = self.orphans_after else { return };
        let chunks: Vec<ChunkId> = locations.chunks_after(Some(after)).take(CHUNKS_PER_BATCH.get()).collect();
        self.orphans_after = chunks.last().copied();
        for chunk in chunks.into_iter().filter(|chunk| cx.expected(*chunk).is_none()) {
            reached!("hints.orphan_removed");
            locations.set_hints(chunk, core::iter::empty(), None);
        }
    }
}

/// Updates a follower's hints after it has applied a record.
pub(crate) fn on_catalog_event(cx: &Context, locations: &mut Locations, event: Event) {
    match event {
        Event::ChunkSealed(sealed) => locations.refresh(sealed.chunk, cx.expected(sealed.chunk)),
        Event::TargetsChanged(chunks) => {
            chunks.into_iter().for_each(|chunk| locations.refresh(chunk, cx.expected(chunk)))
        }
        // A dead shard stays in the catalog, and keeps its replicas.
        Event::ChunksRemoved { chunks, .. } => {
            for chunk in chunks {
                match cx.expected(chunk) {
                    None => locations.set_hints(chunk, core::iter::empty(), None),
                    expected => locations.refresh(chunk, expected),
                }
            }
        }
        _ => {}
    }
}
