//! Wake-up timers of the client's components.

use alloc::collections::{BTreeMap, BTreeSet};

use cairn_core_types::id::{CallId, HandleId};
use cairn_core_types::time::Time;

/// A component that can be woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sleeper {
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
}

/// At most one timer per component.
#[derive(Debug, Default)]
pub(super) struct Timers {
    order: BTreeSet<(Time, Sleeper)>,
    armed: BTreeMap<Sleeper, Time>,
}

impl Timers {
    /// Sets or clears a component's timer.
    pub(super) fn set(&mut self, sleeper: Sleeper, at: Option<Time>) {
        let before = match at {
            Some(at) => self.armed.insert(sleeper, at),
            None => self.armed.remove(&sleeper),
        };
        if before == at {
            return;
        }
        if let Some(before) = before {
            self.order.remove(&(before, sleeper));
        }
        if let Some(at) = at {
            self.order.insert((at, sleeper));
        }
    }

    /// Removes and returns one timer that is due.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<Sleeper> {
        let (at, sleeper) = *self.order.first()?;
        if at > now {
            return None;
        }
        self.set(sleeper, None);
        Some(sleeper)
    }

    /// Returns the number of timers that are set.
    pub(super) fn len(&self) -> usize {
        self.order.len().max(self.armed.len())
    }

    /// Returns the earliest timer.
    pub(super) fn first(&self) -> Option<(Time, Sleeper)> {
        self.order.first().copied()
    }
}
