//! Decides whether a write is buffered, waits, or is sent synchronously. The mount buffers only what it expects the cluster to take, so that a
//! program gets a refusal from `write` itself.

use alloc::vec::Vec;

use super::calls::Step;
use super::inode::{Inode, PartialWrite};
use super::{Target, Write, WriteKind, WritePath};
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::FileStatus;

/// Programs can keep writing to a file while a batch is in flight, until this many batches are buffered.
const MAX_BATCHES: usize = 3;

/// The total growth that this mount has stored under quotas. The room in a response may not reflect what was stored after its request began.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredGrowth(pub(super) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Buffer,
    Synchronous,
    /// For the file's request in flight, or for its next batch.
    Wait,
    /// Until the file's buffer is empty.
    WaitForFlush,
    /// Until the mount's buffers have shrunk.
    WaitForMemory,
}

/// Returns the bytes by which a write extends the file.
pub(super) fn growth_of(inode: &Inode, write: &Write, length: usize) -> u64 {
    write.offset.map_or(length as u64, |offset| (offset + length as u64).saturating_sub(inode.end()))
}

impl WritePath {
    /// Returns the value to pass to [`WritePath::open`], before the file's status is requested.
    pub fn stored_growth(&self) -> StoredGrowth {
        self.stored_growth
    }

    /// Buffers a write if that needs no waiting. Otherwise it returns false, and the caller makes a [`FileCall::Write`](super::FileCall::Write).
    pub fn try_write(&mut self, target: Target, write: Write, data: &[u8]) -> bool {
        let attempt = |path: &mut WritePath, inode: &mut Inode| {
            let is_admitted = inode.check_io(target.handle).is_ok()
                && path.admit(inode, target, &write, data.len()) == Admission::Buffer;
            if is_admitted {
                path.accept(inode, target, &write, data);
            }
            is_admitted
        };
        self.update(target.file, attempt) == Some(true)
    }

    /// Sets whether all writes are synchronous, as they must be while the mount is stopping or cannot rescue data.
    pub fn set_synchronous(&mut self, is_synchronous: bool) {
        self.is_synchronous = is_synchronous;
    }

    pub(super) fn admit(&self, inode: &Inode, target: Target, write: &Write, length: usize) -> Admission {
        let is_mapped = write.kind == WriteKind::Mapped;
        let is_remainder = write.kind == WriteKind::Whole
            && inode.partial.is_some_and(|partial| partial.thread == target.thread);
        let growth = growth_of(inode, write, length);
        if inode.request.as_ref().is_some_and(|request| request.is_direct()) || inode.needs_room && growth > 0
        {
            return Admission::Wait;
        }
        if !inode.buffer.is_empty()
            && (inode.expired_session.is_some()
                || !is_mapped && inode.identity_of(target.handle) != inode.writer)
        {
            return Admission::WaitForFlush;
        }
        let is_backlogged = match inode.failure {
            // Mapped pages would block their program for the whole outage.
            Some(_) => !is_mapped,
            None => inode.buffer.weight() >= MAX_BATCHES,
        };
        if is_backlogged && !is_remainder {
            return Admission::Wait;
        }
        let is_synchronous =
            write.kind == WriteKind::Durable || inode.access.is_blocked || self.is_synchronous;
        if !is_mapped && (is_synchronous || !self.has_room(inode, growth)) {
            return Admission::Synchronous;
        }
        // The last part of the memory is kept for remainders, so that a split write is not sent in two pieces.
        let reserve = if is_remainder { 0 } else { self.settings.max_buffered_bytes / 64 };
        if self.buffered_bytes + inode.buffer.len() + length + reserve <= self.settings.max_buffered_bytes {
            return Admission::Buffer;
        }
        // Data that one quota refuses must not stop the writers of other files.
        let may_drain = |other: &Inode| !other.buffer.is_empty() && !other.is_refused();
        if is_mapped || self.active_inodes().chain([inode]).any(may_drain) {
            Admission::WaitForMemory
        } else {
            Admission::Synchronous
        }
    }

    pub(super) fn accept(&mut self, inode: &mut Inode, target: Target, write: &Write, data: &[u8]) {
        // The kernel writes the same pages back again and again, which would fill the buffers during a long outage.
        let may_replace = write.kind == WriteKind::Mapped && inode.failure.is_some();
        inode.modified = write.modified;
        inode.attributes.on_write();
        if may_replace && write.offset.is_some_and(|offset| inode.buffer.replace(offset, data)) {
            return;
        }
        if inode.buffer.is_empty() {
            inode.writer = inode.identity_of(target.handle);
        }
        if inode.buffer.is_empty() || inode.flush_barrier == inode.accepted_bytes {
            inode.flush_at = self.now + self.settings.flush_delay;
        }
        self.page_copies.on_buffered(inode.file, write, data, inode.stored.1);
        let growth = growth_of(inode, write, data.len());
        inode.buffered_end = inode.end() + growth;
        inode.buffered_growth += growth;
        inode.accepted_bytes += data.len() as u64;
        if write.kind == WriteKind::Partial {
            inode.partial = Some(PartialWrite {
                thread: target.thread,
                since: self.now,
                is_append: write.offset.is_none(),
            });
            inode.buffer.begin(write.offset, data);
        } else {
            inode.partial = None;
            inode.buffer.write(write.offset, data);
        }
    }

    /// Records that a file has got a name in another directory, where other quotas may apply.
    pub fn on_moved(&mut self, file: FileId) {
        self.update(file, |path, inode| {
            inode.needs_room |= path.level >= levels::QUOTAS
                && inode.descriptors.values().any(|descriptor| descriptor.writes);
        });
    }

    /// Returns whether a file can grow within its quotas, beside all that the mount has already accepted under them.
    pub(super) fn has_room(&self, inode: &Inode, growth: u64) -> bool {
        if growth == 0 || inode.access.quota == FileId(0) {
            return true;
        }
        let needed =
            growth + inode.pending_growth() + self.stored_growth.0.wrapping_sub(inode.growth_at_access.0);
        let Some(spare_room) = inode.access.room.checked_sub(needed) else { return false };
        self.pending_growth <= spare_room
            || self.competitors(inode).map(Inode::pending_growth).sum::<u64>() <= spare_room
    }

    fn competitors<'a>(&'a self, inode: &'a Inode) -> impl Iterator<Item = &'a Inode> {
        self.active_inodes().filter(|other| other.access.quota == inode.access.quota)
    }

    /// Returns the steps that precede synchronous growth, which must not take the room of data that other files have buffered.
    pub(super) fn flush_competitors(&mut self, inode: &Inode, growth: u64) -> Vec<Step> {
        if self.has_room(inode, growth) {
            return Vec::new();
        }
        let growing = self.competitors(inode).filter(|other| other.buffered_growth > 0);
        let files: Vec<FileId> = growing.map(|other| other.file).collect();
        let flush =
            |file| Some(Step::AwaitOther(file, self.update(file, |_, other| other.request_flush(0))?));
        files.into_iter().filter_map(flush).collect()
    }

    /// Returns the room that other files under the same quota need for buffers whose flush has failed. Synchronous growth does not wait for
    /// those, so the master must admit it together with them.
    pub(super) fn blocked_growth_of_competitors(&self, inode: &Inode) -> u64 {
        if inode.access.quota == FileId(0) {
            return 0;
        }
        self.competitors(inode)
            .filter(|other| other.failure.is_some())
            .map(|other| other.buffered_growth)
            .sum()
    }

    /// Starts to flush the buffers of all other files, to free memory.
    pub(super) fn flush_others(&mut self) {
        let unflushed = self.active_inodes().filter(|other| other.flush_barrier < other.accepted_bytes);
        for file in unflushed.map(|other| other.file).collect::<Vec<FileId>>() {
            self.update(file, |_, other| other.request_flush(0));
        }
    }

    /// Returns whether the masters have quotas, but do not state the room in their responses. In write-back mode the request would wait for the
    /// whole queue.
    pub(super) fn must_request_room(&self) -> bool {
        self.level == levels::QUOTAS && !self.settings.is_write_back
    }

    pub(super) fn record_status(&self, inode: &mut Inode, status: &FileStatus, stored_growth: StoredGrowth) {
        inode.replication = status.replication;
        inode.pack_key = status.pack_key;
        if self.level >= levels::DURABILITY {
            inode.access = status.write_access;
            inode.growth_at_access = stored_growth;
        }
    }
}
