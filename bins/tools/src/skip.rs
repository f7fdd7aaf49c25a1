//! Reports tests that this machine cannot run.

use std::io::Write;
use std::sync::atomic::{AtomicU32, Ordering};

static SKIPPED: AtomicU32 = AtomicU32::new(0);

/// Says why the current test, or the rest of it, does not run, and how many of this program's tests did not
/// so far.
pub fn skip_test(reason: &str) {
    let number = SKIPPED.fetch_add(1, Ordering::Relaxed) + 1;
    let thread = std::thread::current();
    let line = format!("skipped: {reason} [#{number}, {}]\n", thread.name().unwrap_or("a test"));
    // The test harness would capture `eprintln!`.
    let _ = std::io::stderr().write_all(line.as_bytes());
}
