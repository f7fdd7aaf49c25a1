//! Wake-up timers of the client's components.

use alloc::collections::{BTreeMap, BTreeSet};

use cairn_core_types::id::{CallId, HandleId};
use cairn_core_types::time::Time;

/// A component that can be woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerOwner {
    /// A file being written.
    Writer(HandleId),
    /// A read call.
    Read(CallId),
    /// A file being appended to.
    Appender(HandleId),
    /// A call that is waiting for a file to grow.
    Follower(CallId),
    /// A pack, by its number.
    Pack(u64),
    /// A session of streams, by its number.
    Session(u64),
}

/// At most one timer per component.
#[derive(Debug, Default)]
pub(super) struct Timers {
    by_time: BTreeSet<(Time, TimerOwner)>,
    by_owner: BTreeMap<TimerOwner, Time>,
}

impl Timers {
    /// Sets or clears a component's timer.
    pub(super) fn set(&mut self, owner: TimerOwner, at: Option<Time>) {
        let previous = match at {
            Some(at) => self.by_owner.insert(owner, at),
            None => self.by_owner.remove(&owner),
        };
        if previous == at {
            return;
        }
        if let Some(previous) = previous {
            self.by_time.remove(&(previous, owner));
        }
        if let Some(at) = at {
            self.by_time.insert((at, owner));
        }
    }

    /// Removes and returns one timer that is due.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<TimerOwner> {
        let (at, owner) = *self.by_time.first()?;
        if at > now {
            return None;
        }
        self.set(owner, None);
        Some(owner)
    }

    /// Returns the number of timers that are set.
    pub(super) fn len(&self) -> usize {
        self.by_time.len().max(self.by_owner.len())
    }

    /// Returns the earliest timer.
    pub(super) fn first(&self) -> Option<(Time, TimerOwner)> {
        self.by_time.first().copied()
    }
}
