//! Reports the tests that this machine cannot run. The tests of `cairn-csi` include this file.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::io::Write;
use std::sync::{Mutex, PoisonError};

/// The number of skipped tests for each reason.
static SKIPPED: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());

// SAFETY: This is the signature in the C library, and any function that lasts until the exit is valid.
unsafe extern "C" {
    safe fn atexit(callback: extern "C" fn()) -> c_int;
}

/// Says why the current test, or the rest of it, does not run. The test harness counts it as passed, so the
/// totals follow the harness's own.
pub fn skip_test(reason: &str) {
    let mut skipped = SKIPPED.lock().unwrap_or_else(PoisonError::into_inner);
    if skipped.is_empty() {
        atexit(print_totals);
    }
    *skipped.entry(reason.into()).or_default() += 1;
    let number: u32 = skipped.values().sum();
    print(&format!("skipped: {reason} [#{number}, {}]\n", std::thread::current().name().unwrap_or("a test")));
}

extern "C" fn print_totals() {
    for (reason, count) in SKIPPED.lock().unwrap_or_else(PoisonError::into_inner).iter() {
        print(&format!("warning: {count} of these tests did not run in full: {reason}\n"));
    }
}

/// The test harness would capture `eprintln!`.
fn print(line: &str) {
    let _ = std::io::stderr().write_all(line.as_bytes());
}
