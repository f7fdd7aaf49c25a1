//! Standard streams that were closed when the program was started (`>&-`, `<&-`). Rust's runtime opens `/dev/null` in their place before
//! `main`: what is written there vanishes, and what is read is empty, without an error. So somebody has to look before.

use std::os::fd::{BorrowedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::{Errno, fcntl_getfd};

static STDIN_CLOSED: AtomicBool = AtomicBool::new(false);
static STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// Whether there was no standard input.
pub fn stdin_closed() -> bool {
    STDIN_CLOSED.load(Ordering::Relaxed)
}

/// Whether there was no standard output.
pub fn stdout_closed() -> bool {
    STDOUT_CLOSED.load(Ordering::Relaxed)
}

/// What is listed here is called before Rust's runtime starts.
#[cfg(target_os = "linux")]
#[used]
// SAFETY: the functions of this section are called once, by the only thread, with the C library ready; this one uses nothing else.
#[unsafe(link_section = ".init_array")]
static LOOK: extern "C" fn() = look;

extern "C" fn look() {
    let is_closed = |stream: RawFd| {
        // SAFETY: nobody else runs who could close it, and the kernel is asked for nothing but whether it is open.
        let stream = unsafe { BorrowedFd::borrow_raw(stream) };
        fcntl_getfd(stream) == Err(Errno::BADF)
    };
    STDIN_CLOSED.store(is_closed(0), Ordering::Relaxed);
    STDOUT_CLOSED.store(is_closed(1), Ordering::Relaxed);
}
