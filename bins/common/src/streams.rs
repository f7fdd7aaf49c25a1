//! Detects standard streams that were closed when the program started (`>&-`, `<&-`). Rust's runtime reopens
//! them on `/dev/null` before `main`, so writes vanish and reads are empty, without an error. The check
//! therefore runs before the runtime starts.

use std::os::fd::{BorrowedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::{Errno, fcntl_getfd};

static STDIN_CLOSED: AtomicBool = AtomicBool::new(false);
static STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// Returns whether standard input was closed at startup.
pub fn stdin_closed() -> bool {
    STDIN_CLOSED.load(Ordering::Relaxed)
}

/// Returns whether standard output was closed at startup.
pub fn stdout_closed() -> bool {
    STDOUT_CLOSED.load(Ordering::Relaxed)
}

/// Functions in `.init_array` run before Rust's runtime starts.
#[cfg(target_os = "linux")]
#[used]
// SAFETY: functions in this section run once, on the only thread, after the C library is initialized. This
// one needs nothing else.
#[unsafe(link_section = ".init_array")]
static RECORD_AT_STARTUP: extern "C" fn() = record_closed_streams;

extern "C" fn record_closed_streams() {
    let is_closed = |stream: RawFd| {
        // SAFETY: no other thread exists that could close the descriptor, and it is only used to query
        // whether it is open.
        let stream = unsafe { BorrowedFd::borrow_raw(stream) };
        fcntl_getfd(stream) == Err(Errno::BADF)
    };
    STDIN_CLOSED.store(is_closed(0), Ordering::Relaxed);
    STDOUT_CLOSED.store(is_closed(1), Ordering::Relaxed);
}
