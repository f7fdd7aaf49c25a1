//! A bounded queue of messages, and the thread that writes them to a stream.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// What a message costs in addition to its text.
const OVERHEAD_BYTES: usize = 64;
/// While the queue does not drain, drops are reported at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Queue {
    max_bytes: usize,
    state: Mutex<State>,
    has_messages: Condvar,
    is_drained: Condvar,
}

#[derive(Default)]
struct State {
    messages: VecDeque<Box<[u8]>>,
    bytes: usize,
    /// Since when the thread has been busy with its current message.
    writing_since: Option<Instant>,
    dropped: u64,
}

impl Queue {
    /// Starts a thread that passes the messages to `write`. Once that succeeds again after drops, the thread
    /// calls `warn`.
    pub(super) fn start(
        name: &'static str,
        max_bytes: usize,
        write: impl FnMut(&[u8]) -> io::Result<usize> + Send + 'static,
        warn: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Arc<Queue>> {
        let queue = Arc::new(Queue {
            max_bytes,
            state: Mutex::default(),
            has_messages: Condvar::new(),
            is_drained: Condvar::new(),
        });
        let served = queue.clone();
        std::thread::Builder::new().name(name.into()).spawn(move || served.serve(name, write, warn))?;
        Ok(queue)
    }

    /// Adds a message. A full queue drops its oldest ones, because the last ones say why a process has ended.
    pub(super) fn push(&self, text: &[u8]) {
        if text.is_empty() {
            return;
        }
        let max_length = self.max_bytes / 4;
        let message: Box<[u8]> =
            if text.len() > max_length { [&text[..max_length], b"\n"].concat().into() } else { text.into() };
        let mut state = self.lock();
        state.bytes += cost(&message);
        state.messages.push_back(message);
        while state.bytes > self.max_bytes && state.pop().is_some() {
            state.dropped += 1;
        }
        let is_idle = state.writing_since.is_none();
        drop(state);
        if is_idle {
            self.has_messages.notify_one();
        }
    }

    pub(super) fn flush(&self, timeout: Duration) {
        let state = self.lock();
        let remaining =
            timeout.saturating_sub(state.writing_since.map_or(Duration::ZERO, |since| since.elapsed()));
        let is_busy = |state: &mut State| state.writing_since.is_some() || !state.messages.is_empty();
        drop(self.is_drained.wait_timeout_while(state, remaining, is_busy));
    }

    pub(super) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    fn serve(&self, name: &str, mut write: impl FnMut(&[u8]) -> io::Result<usize>, warn: impl Fn(&str)) {
        ignore_file_size_limit();
        let mut reported = 0;
        let mut reported_at = Instant::now();
        let mut is_mid_line = false;
        loop {
            let message = self.next();
            // A full disk may have taken only the start of the previous message.
            let is_written = (!is_mid_line || write_all(&mut write, b"\n", &mut is_mid_line))
                && write_all(&mut write, &message, &mut is_mid_line);
            let mut state = self.lock();
            state.dropped += u64::from(!is_written);
            let dropped = state.dropped;
            let is_due = state.messages.is_empty() || reported_at.elapsed() >= REPORT_INTERVAL;
            drop(state);
            if is_written && dropped > reported && is_due {
                let count = dropped - reported;
                warn(&format!(
                    "dropped {count} log lines, {dropped} in all, because {name} was full, closed or blocked"
                ));
                reported = dropped;
                reported_at = Instant::now();
            }
        }
    }

    fn next(&self) -> Box<[u8]> {
        let mut state = self.lock();
        loop {
            let message = state.pop();
            state.writing_since = message.is_some().then(Instant::now);
            if let Some(message) = message {
                return message;
            }
            self.is_drained.notify_all();
            state = self.has_messages.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn pop(&mut self) -> Option<Box<[u8]>> {
        self.messages.pop_front().inspect(|message| self.bytes -= cost(message))
    }
}

fn cost(message: &[u8]) -> usize {
    message.len() + OVERHEAD_BYTES
}

/// Returns whether all of `text` was written.
fn write_all(
    write: &mut impl FnMut(&[u8]) -> io::Result<usize>,
    mut text: &[u8],
    is_mid_line: &mut bool,
) -> bool {
    while !text.is_empty() {
        let Ok(length @ 1..) = write(text) else { return false };
        *is_mid_line = text[length - 1] != b'\n';
        text = &text[length..];
    }
    true
}

/// Makes a write of this thread beyond `ulimit -f` fail, instead of killing the process.
pub fn ignore_file_size_limit() {
    // SAFETY: the set is initialized before it is used, and only this thread's mask changes.
    unsafe {
        let mut signals = std::mem::zeroed();
        libc::sigemptyset(&mut signals);
        libc::sigaddset(&mut signals, libc::SIGXFSZ);
        libc::pthread_sigmask(libc::SIG_BLOCK, &signals, std::ptr::null_mut());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    const FLUSH_TIMEOUT: Duration = Duration::from_secs(600);

    /// A stream that takes `room` more bytes. It blocks while it is locked.
    #[derive(Default)]
    struct Stream {
        text: String,
        room: usize,
    }

    fn start(room: usize) -> (Arc<Queue>, Arc<Mutex<Stream>>, Receiver<String>) {
        let stream = Arc::new(Mutex::new(Stream { room, ..Stream::default() }));
        let written = stream.clone();
        let write = move |text: &[u8]| {
            let mut stream = written.lock().unwrap();
            let length = text.len().min(stream.room);
            stream.room -= length;
            stream.text.push_str(str::from_utf8(&text[..length]).unwrap());
            if length == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(length) }
        };
        let (warn, warnings) = channel();
        (
            Queue::start("test", 1_000, write, move |text| warn.send(text.to_owned()).unwrap()).unwrap(),
            stream,
            warnings,
        )
    }

    #[test]
    fn blocked_stream_keeps_the_newest_lines_and_counts_the_others() {
        let (queue, stream, warnings) = start(usize::MAX);
        let blocked = stream.lock().unwrap();
        (0..1_000).for_each(|number| queue.push(format!("{number}\n").as_bytes()));
        assert!(queue.lock().bytes <= 1_000);
        queue.flush(Duration::from_millis(1));
        drop(blocked);
        queue.flush(FLUSH_TIMEOUT);
        let text = stream.lock().unwrap().text.clone();
        assert!(text.ends_with("997\n998\n999\n"), "{text}");
        assert_eq!(text.lines().count() as u64 + queue.dropped(), 1_000);
        assert!(warnings.try_iter().last().unwrap().contains(&format!(" {} in all", queue.dropped())));
    }

    #[test]
    fn full_disk_drops_lines_and_the_next_one_starts_a_line() {
        let (queue, stream, warnings) = start(6);
        ["one\n", "two\n", "three\n"].iter().for_each(|line| queue.push(line.as_bytes()));
        queue.flush(FLUSH_TIMEOUT);
        assert!(warnings.try_recv().is_err(), "the warning would be lost too");
        stream.lock().unwrap().room = usize::MAX;
        queue.push(b"four\n");
        queue.flush(FLUSH_TIMEOUT);
        assert_eq!(stream.lock().unwrap().text, "one\ntw\nfour\n");
        assert!(warnings.try_recv().unwrap().starts_with("dropped 2 log lines"));
    }

    #[test]
    fn message_longer_than_the_queue_is_cut() {
        let (queue, stream, _warnings) = start(usize::MAX);
        queue.push("x".repeat(5_000).as_bytes());
        queue.flush(FLUSH_TIMEOUT);
        assert_eq!(stream.lock().unwrap().text, "x".repeat(250) + "\n");
    }
}
