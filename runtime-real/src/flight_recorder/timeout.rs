//! Bounds the wait for a disk that may hang.

use std::io::{self, ErrorKind};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Runs `work` on a new thread with this `name`. After `timeout`, the thread continues alone.
pub(super) fn run_with_timeout<T: Send + 'static>(
    name: &str,
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = mpsc::channel();
    thread::Builder::new().name(name.into()).spawn(move || {
        // The receiver may have given up.
        let _ = sender.send(work());
    })?;
    receiver.recv_timeout(timeout).map_err(|_| ErrorKind::TimedOut.into())
}
