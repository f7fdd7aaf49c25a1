//! Records a master. The master's thread encodes each step into a queue, and another thread writes the queue
//! to the file. A recording with a gap could not be replayed, so any obstacle ends it.

use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use cairn_core::machine::{Effect, Input, Machine};
use cairn_core::master::{MasterCall, MasterCallReply};
use cairn_core::recording::{self, Ending, Framer, Setup};
use cairn_core::time::Time;
use cairn_node::panics;
use cairn_node::step_observer::StepObserver;

use super::effects_hash::hash_effects;
use super::files::{self, RecordingFile};
use super::locking::lock;
use crate::config::RecordOptions;

/// The writer polls, so that the master's thread makes no system call. SIGKILL loses the steps of this time.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// The most memory that the records may take while they wait for the disk. As much may be being written.
pub(super) const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;
/// The capacity that a buffer keeps after a burst.
const RETAINED_BYTES: usize = 1024 * 1024;
/// How long a stopping daemon waits for the last records to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The master's log may share the file system, so a recording leaves this much free, or a tenth if that is
/// less.
const RESERVED_BYTES: u64 = 1024 * 1024 * 1024;
/// Covers the overhead of one frame, and the last frame.
const CLOSING_BYTES: u64 = 32;

#[derive(Default)]
struct Queue {
    records: Vec<u8>,
    /// Once it is set, no records are added.
    ending: Option<Ending>,
    /// Whether the writer has finished.
    is_closed: bool,
}

#[derive(Default)]
pub(super) struct SharedQueue {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl SharedQueue {
    /// Ends the recording unless it has ended, and waits for the writer.
    fn close(&self, ending: Ending) {
        let mut queue = lock(&self.queue);
        queue.ending.get_or_insert(ending);
        self.changed.notify_all();
        let waited = self.changed.wait_timeout_while(queue, CLOSE_TIMEOUT, |queue| !queue.is_closed);
        if waited.is_ok_and(|(_, wait)| wait.timed_out()) {
            tracing::warn!("the recording lacks its last inputs, because its disk does not respond");
        }
    }

    /// Waits for the next write, and exchanges the queued records with the empty `buffer`.
    pub(super) fn take(&self, buffer: &mut Vec<u8>) -> Option<Ending> {
        let waited = self
            .changed
            .wait_timeout_while(lock(&self.queue), WRITE_INTERVAL, |queue| queue.ending.is_none());
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        std::mem::swap(&mut queue.records, buffer);
        queue.ending
    }

    pub(super) fn mark_closed(&self) {
        *lock(&self.queue) = Queue { is_closed: true, ending: Some(Ending::Stopped), records: Vec::new() };
        self.changed.notify_all();
    }
}

/// The master's end of a recording. Dropping it completes the file.
pub(crate) struct Recorder {
    shared: Arc<SharedQueue>,
    has_halted: bool,
}

impl Recorder {
    /// Starts a new recording. A full or hung disk is only a warning, because it must not keep a master from
    /// starting.
    pub(crate) fn start(options: &RecordOptions, setup: &Setup) -> io::Result<Option<Recorder>> {
        let name = options.file.display();
        let file = match files::create(options) {
            Ok(Some(file)) => file,
            Ok(None) => {
                tracing::warn!(
                    "not recording: {name} and its numbered successors have reached --record-limit; remove \
                     those that you do not need, and restart the master"
                );
                return Ok(None);
            }
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::TimedOut
                ) =>
            {
                tracing::warn!("not recording: {name}: {error}");
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        tracing::info!("recording to {}, which will contain names and secrets", file.path.display());
        let (recorder, shared) = Recorder::new(setup);
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new().name("recorder".into()).spawn(move || run_writer(file, &shared))?;
        panics::before_exit(move || weak.upgrade().iter().for_each(|shared| shared.close(Ending::Panicked)));
        Ok(Some(recorder))
    }

    /// Returns a recorder, and the queue for its writer.
    pub(super) fn new(setup: &Setup) -> (Recorder, Arc<SharedQueue>) {
        let shared = Arc::<SharedQueue>::default();
        recording::put_setup(&mut lock(&shared.queue).records, setup);
        (Recorder { shared: shared.clone(), has_halted: false }, shared)
    }

    fn put(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut queue = lock(&self.shared.queue);
        if queue.ending.is_some() {
            return;
        }
        if queue.records.len() < MAX_QUEUED_BYTES {
            return encode(&mut queue.records);
        }
        queue.ending = Some(Ending::DiskTooSlow);
        drop(queue);
        // The writer may be stuck in a write, so it cannot be the one that warns.
        tracing::warn!("the recording has stopped because its disk is too slow; the master continues");
    }
}

impl<M: Machine<Request = MasterCall, Response = MasterCallReply>> StepObserver<M> for Recorder {
    fn on_input(&mut self, now: Time, input: &Input<MasterCall>) {
        self.put(|records| recording::put_input(records, now, input));
    }

    fn on_effects(&mut self, effects: &[Effect<MasterCallReply>]) {
        self.put(|records| recording::put_effects(records, hash_effects(effects)));
    }

    fn on_halt(&mut self) {
        self.has_halted = true;
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        let unless_halted = if panics::is_panicking() { Ending::Panicked } else { Ending::Stopped };
        self.shared.close(if self.has_halted { Ending::Halted } else { unless_halted });
    }
}

fn run_writer(mut file: RecordingFile, shared: &SharedQueue) {
    cairn_node::console::ignore_file_size_limit();
    let obstacle = match write(&mut file, shared) {
        Ok(Ending::SizeLimit) => Some("it has reached --record-limit".to_owned()),
        Ok(Ending::DiskFull) => Some("its disk is almost full".to_owned()),
        Ok(Ending::Halted | Ending::Stopped | Ending::Panicked | Ending::DiskTooSlow) => None,
        Err(error) => Some(format!("it can't be written: {error}")),
    };
    if let Some(obstacle) = obstacle {
        tracing::warn!(
            "the recording {} has stopped because {obstacle}; the master continues",
            file.path.display()
        );
    }
    shared.mark_closed();
}

fn write(
    RecordingFile { file, room_bytes, .. }: &mut RecordingFile,
    shared: &SharedQueue,
) -> io::Result<Ending> {
    let (mut framer, start) = Framer::start(&recording::build_name());
    file.write_all(&start)?;
    let mut records = Vec::new();
    let ending = 'writing: loop {
        let ending = shared.take(&mut records);
        for piece in records.chunks(Framer::MAX_PIECE_BYTES) {
            if framer.length() + piece.len() as u64 + CLOSING_BYTES > *room_bytes {
                break 'writing Ending::SizeLimit;
            }
            if rustix::fs::fstatvfs(&*file).is_ok_and(|space| is_almost_full(&space)) {
                break 'writing Ending::DiskFull;
            }
            if file.metadata().is_ok_and(|found| found.nlink() == 0 || found.len() < framer.length()) {
                return Err(io::Error::other("it was deleted or truncated"));
            }
            file.write_all(&framer.records(piece))?;
        }
        if let Some(ending) = ending {
            break ending;
        }
        records.clear();
        records.shrink_to(RETAINED_BYTES);
    };
    file.write_all(&framer.end(ending))?;
    Ok(ending)
}

fn is_almost_full(space: &rustix::fs::StatVfs) -> bool {
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    bytes(space.f_bavail) < RESERVED_BYTES.min(bytes(space.f_blocks) / 10)
}
