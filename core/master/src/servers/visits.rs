//! Counts the visits of servers, so that tests can compare the work of a step in clusters of two sizes.

use core::cell::Cell;

std::thread_local! {
    static VISITS: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn record() {
    VISITS.set(VISITS.get() + 1);
}

/// Returns the visits of this thread so far.
pub(crate) fn count() -> u64 {
    VISITS.get()
}
