//! Saves the request for the attributes of a file that a program has just opened and read, or created.
//!
//! A read makes the kernel discard the access time, so the next `fstat` asks for all attributes, however new
//! they are. Archivers and `cp` make that call for every file. It is answered once with what `open` got, for
//! the rest of the time that the kernel could have cached that. A write likewise discards the length and the
//! times, which the mount knows for a file that it has just created.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_core_mount::SeenAttributes;
use fuser::{FileAttr, INodeNo};

use super::FileSystem;
use crate::locked;

/// The number of opens remembered.
const MAX_OPENS: usize = 64;

#[derive(Default)]
pub(super) struct JustOpened(Mutex<VecDeque<Open>>);

struct Open {
    number: u64,
    thread: u32,
    /// When the open began, and the mount's count of namespace changes at that time.
    since: Instant,
    changes: u64,
    /// What the open reported; `None` until it has succeeded.
    known: Option<SeenAttributes>,
    is_read: bool,
    is_created: bool,
}

impl JustOpened {
    /// Records the result of the open that began at `since`.
    pub(super) fn opened(&self, number: u64, since: Instant, known: SeenAttributes) {
        self.update(number, |open| open.known = open.known.or((open.since == since).then_some(known)));
    }

    pub(super) fn read(&self, number: u64) {
        self.update(number, |open| open.is_read = open.known.is_some());
    }

    /// Forgets a file that this mount has changed, or may be about to change.
    pub(super) fn forget(&self, number: u64) {
        locked(&self.0).retain(|open| open.number != number);
    }

    fn push(&self, open: Open) {
        let mut opens = locked(&self.0);
        opens.push_back(open);
        if opens.len() > MAX_OPENS {
            opens.pop_front();
        }
    }

    fn update(&self, number: u64, change: impl FnOnce(&mut Open)) {
        locked(&self.0).iter_mut().rfind(|open| open.number == number).map(change);
    }
}

impl FileSystem {
    /// Records the start of an open, before its request to the master. Returns that time.
    pub(super) fn begin_open(&self, number: u64, thread: u32, writes: bool) -> Instant {
        let since = Instant::now();
        let changes = self.changes.load(Ordering::Relaxed);
        self.just_opened.forget(number);
        if !writes && !self.files.has_handles(number) {
            self.just_opened.push(Open {
                number,
                thread,
                since,
                changes,
                known: None,
                is_read: false,
                is_created: false,
            });
        }
        since
    }

    /// Records that `thread` has created a file with a request that it sent at `since`.
    pub(super) fn record_creation(&self, number: u64, thread: u32, since: Instant) {
        let changes = self.changes.load(Ordering::Relaxed);
        self.just_opened.push(Open {
            number,
            thread,
            since,
            changes,
            known: None,
            is_read: false,
            is_created: true,
        });
    }

    /// Returns a file's attributes and their remaining lifetime, if `thread` has just opened and read it or
    /// created it, and if `is_exempt` says that it needs no current permissions.
    pub(super) fn attributes_after_open(
        &self,
        number: INodeNo,
        thread: u32,
        is_exempt: impl FnOnce() -> bool,
    ) -> Option<(Duration, FileAttr)> {
        let open = {
            let mut opens = locked(&self.just_opened.0);
            let index = opens.iter().rposition(|open| open.number == number.0)?;
            opens.remove(index)?
        };
        let ttl = self.timeouts.attributes.checked_sub(open.since.elapsed())?;
        // While the file has unsent writes, they determine its length and times, whatever the master would
        // report.
        let is_new = open.is_created && {
            let writes = self.writes.state();
            writes.may_defer(self.file(number)) && writes.is_dirty(self.file(number))
        };
        let is_current = (open.is_read || is_new)
            && open.thread == thread
            && open.changes == self.changes.load(Ordering::Relaxed)
            && locked(&self.nodes).handles(number.0) == 1
            && !self.locks.is_used(self.file(number))
            && is_exempt();
        let known =
            self.known(number.0).filter(|known| is_current && (is_new || open.known == Some(*known)))?;
        let mut attributes = self.file_attr(number.0, &known);
        attributes.ino = INodeNo(locked(&self.nodes).visible_inode_number(number.0, &known));
        Some((ttl, attributes))
    }
}
