//! The queue, on each volume, of sealed replicas that are not durable yet. `orders/flush.rs` makes them
//! durable one at a time.

use alloc::collections::VecDeque;

use super::Store;
use crate::context::Context;
use cairn_core_types::config::ms;
use cairn_core_types::id::ChunkId;
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// The minimum cost of a chunk in bytes, so that tiny chunks cannot make the queue long.
const MIN_COST: u64 = 1024 * 1024;

#[derive(Clone, Copy, Debug, Hash)]
struct QueuedFlush {
    due: Time,
    chunk: ChunkId,
    cost: u64,
}

/// The flush queue of one volume.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Flusher {
    queue: VecDeque<QueuedFlush>,
    in_flight: Option<QueuedFlush>,
    /// The total cost of the queued and in-flight chunks.
    cost: u64,
}

impl Flusher {
    fn push(&mut self, flush: QueuedFlush) {
        self.cost += flush.cost;
        self.queue.push_back(flush);
    }

    /// Returns when the next flush may start.
    pub(crate) fn wake(&self) -> Option<Time> {
        if self.in_flight.is_some() {
            return None;
        }
        self.queue.front().map(|flush| flush.due)
    }

    pub(crate) fn start(&mut self, now: Time) -> Option<ChunkId> {
        if self.wake().is_none_or(|due| due > now) {
            return None;
        }
        self.in_flight = self.queue.pop_front();
        self.in_flight.map(|flush| flush.chunk)
    }

    fn contains(&self, chunk: ChunkId) -> bool {
        self.queue.iter().chain(&self.in_flight).any(|flush| flush.chunk == chunk)
    }

    /// Ends the in-flight flush. If `retry_at` is set, queues it for a retry at that time.
    pub(crate) fn end(&mut self, retry_at: Option<Time>) {
        let Some(flush) = self.in_flight.take() else { return };
        match retry_at {
            Some(due) => self.queue.push_back(QueuedFlush { due, ..flush }),
            None => self.cost -= flush.cost,
        }
    }

    /// Returns the number of bytes awaiting a flush, with tiny chunks rounded up.
    pub(crate) fn cost(&self) -> u64 {
        self.cost
    }
}

fn cost_of(length: u64) -> u64 {
    length.max(MIN_COST)
}

impl Store {
    /// Returns whether a chunk of this length may be sealed in the page cache. The limit bounds the data that
    /// recovery must verify after a power loss.
    pub(crate) fn may_flush_later(&self, cx: &Context, volume: u16, length: u64) -> bool {
        let config = &cx.setup.config;
        let queued_bytes = self.flushers[volume].cost();
        if queued_bytes.saturating_add(cost_of(length)) > config.lazy_sync_bytes {
            reached!("flush.full");
            return false;
        }
        config.lazy_sync_ms > 0
    }

    /// Queues a flush if the replica is sealed only in the page cache, or was recovered with a provisional
    /// sidecar.
    pub(crate) fn flush_later(&mut self, cx: &Context, chunk: ChunkId) {
        let Some(replica) = self.replicas.get(&chunk).filter(|r| r.stored().needs_own_flush()) else {
            return;
        };
        let due = cx.now + ms(cx.setup.config.lazy_sync_ms);
        let volume = replica.volume;
        let cost = cost_of(replica.length);
        let flusher = &mut self.flushers[volume];
        if !flusher.contains(chunk) {
            flusher.push(QueuedFlush { due, chunk, cost });
        }
    }

    /// When the first queued flush on a usable volume is due.
    pub(crate) fn earliest_flush(&self) -> Option<Time> {
        let usable = self.volumes.iter().zip(self.flushers.iter()).filter(|(volume, _)| volume.is_ready());
        usable.filter_map(|(_, flusher)| flusher.wake()).min()
    }
}
