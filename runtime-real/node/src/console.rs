//! A daemon's standard output and standard error, which can neither fail nor block it.
//!
//! After [`start`], each stream has a bounded queue and a thread that writes it. Before that, and so in every
//! command and library that is not a daemon, text is written directly.

mod queue;

use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use rustix::io::Errno;

use self::queue::Queue;
pub use self::queue::ignore_file_size_limit;

/// The memory for the text that waits for one stream.
const MAX_QUEUED_BYTES: usize = 4 << 20;
/// How long an exiting process waits for its last lines.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a non-blocking stream has accepted nothing.
const RETRY_DELAY: Duration = Duration::from_millis(10);

static STDOUT: OnceLock<Arc<Queue>> = OnceLock::new();
static STDERR: OnceLock<Arc<Queue>> = OnceLock::new();
static BEFORE_WRITE: OnceLock<Box<dyn Fn() + Send + Sync>> = OnceLock::new();

/// Starts the threads. `warn` logs that lines were dropped, in the log's format. A second call has no effect.
pub fn start(warn: fn(&str)) {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        let stdout = |text: &[u8]| write(io::stdout().as_fd(), text);
        let stderr = |text: &[u8]| {
            BEFORE_WRITE.get().inspect(|before_write| before_write());
            write(io::stderr().as_fd(), text)
        };
        // Without a thread, the stream is written directly.
        let _ = Queue::start("stdout", MAX_QUEUED_BYTES, stdout, warn).map(|queue| STDOUT.set(queue));
        let _ = Queue::start("stderr", MAX_QUEUED_BYTES, stderr, warn).map(|queue| STDERR.set(queue));
        // SAFETY: the function takes no arguments, and does not unwind.
        unsafe { libc::atexit(flush_at_exit) };
    });
}

/// Has the thread of standard error call `prepare` before each write, for example to rotate a log file.
pub fn before_each_write(prepare: impl Fn() + Send + Sync + 'static) {
    let _ = BEFORE_WRITE.set(Box::new(prepare));
}

/// Writes whole lines to standard output. Only a direct write can fail.
pub fn print(text: &str) -> io::Result<()> {
    let Some(queue) = STDOUT.get() else { return io::stdout().write_all(text.as_bytes()) };
    queue.push(text.as_bytes());
    Ok(())
}

/// Writes whole lines to standard error. A failure cannot be reported anywhere.
pub fn print_error(text: impl AsRef<[u8]>) {
    match STDERR.get() {
        Some(queue) => queue.push(text.as_ref()),
        None => drop(io::stderr().write_all(text.as_ref())),
    }
    #[cfg(debug_assertions)]
    crate::panics::panic_if_requested(text.as_ref());
}

/// Waits until the queued text is written, for at most `timeout`. It does not wait for a stream that has been
/// blocked for that long.
pub fn flush(timeout: Duration) {
    // Standard error comes last, because it may have to report on the other stream.
    [&STDOUT, &STDERR].into_iter().filter_map(OnceLock::get).for_each(|queue| queue.flush(timeout));
}

/// Writes the last lines of the process.
pub fn flush_before_exit() {
    flush(EXIT_TIMEOUT);
}

extern "C" fn flush_at_exit() {
    flush_before_exit();
}

/// The name and the description of the metric for [`dropped_lines`].
pub const DROPPED_LINES_METRIC: (&str, &str) = (
    "cairn_log_lines_dropped_total",
    "Log lines that were dropped because the log was full, closed or blocked.",
);

/// Returns the number of messages that were not written.
pub fn dropped_lines() -> u64 {
    [&STDOUT, &STDERR].into_iter().filter_map(OnceLock::get).map(|queue| queue.dropped()).sum()
}

/// Standard error for a logger that writes each message with one call.
#[derive(Clone, Copy, Debug)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        print_error(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Bypasses the locks of the standard library, which other threads would wait for.
fn write(stream: BorrowedFd<'_>, text: &[u8]) -> io::Result<usize> {
    loop {
        match rustix::io::write(stream, text) {
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => std::thread::sleep(RETRY_DELAY),
            written => return Ok(written?),
        }
    }
}
