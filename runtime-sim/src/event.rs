//! The queue of future events, ordered by time and then by scheduling order.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::task::Waker;

use cairn_core::time::Time;

use crate::node::NodeIndex;

/// A connection id, never reused within a run.
pub(crate) type LinkId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The oldest in-flight message from end `from` of the connection arrives.
    Arrive { link: LinkId, from: u8 },
    /// Messages that a partition held back are retransmitted.
    Release { link: LinkId, from: u8 },
    /// A connection attempt reaches its target.
    Connect { link: LinkId },
    /// One end learns that the connection is gone.
    Lost { link: LinkId, end: u8 },
    /// TCP times out, if the partition still exists.
    Timeout { link: LinkId },
    /// A disk operation completes.
    Disk { node: NodeIndex, incarnation: u64, op: u64 },
    /// A state machine's timer fires, unless it has been re-armed since.
    Wake { node: NodeIndex, incarnation: u64, timer_number: u64 },
    /// A test task's sleep ends.
    Sleeper { number: u64 },
}

#[derive(Debug, PartialEq, Eq)]
struct Scheduled {
    at: u64,
    order: u64,
    event: Event,
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Scheduled) -> Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The event heap, and the waker of the pump while it is idle.
#[derive(Debug, Default)]
pub(crate) struct Events {
    heap: BinaryHeap<Reverse<Scheduled>>,
    scheduled_count: u64,
    pub(crate) pump: Option<Waker>,
}

impl Events {
    /// Schedules an event.
    pub(crate) fn at(&mut self, at: Time, event: Event) {
        self.scheduled_count += 1;
        self.heap.push(Reverse(Scheduled { at: at.0, order: self.scheduled_count, event }));
        self.wake_pump();
    }

    /// Wakes the pump if it is idle.
    pub(crate) fn wake_pump(&mut self) {
        if let Some(pump) = self.pump.take() {
            pump.wake();
        }
    }

    /// Takes the next event that is due.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<Event> {
        if self.heap.peek()?.0.at > now.0 {
            return None;
        }
        self.heap.pop().map(|due| due.0.event)
    }

    /// Returns the time of the next event.
    pub(crate) fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|due| due.0.at)
    }

    /// Returns the number of pending events.
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    /// Drops all pending events.
    pub(crate) fn clear(&mut self) {
        self.heap.clear();
    }
}
