//! Decides whether a write is buffered, waits, or is sent synchronously. The mount buffers only what it
//! expects the cluster to take, so that a program gets a refusal from `write` itself.

use alloc::vec::Vec;

use super::calls::Step;
use super::inode::{Inode, PartialWrite};
use super::{Target, Write, WriteKind, WritePath};
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::FileStatus;
use cairn_core_types::time::Span;

/// Programs can keep writing to a file while a batch is in flight, until this many batches are buffered.
const MAX_BATCHES: Limit<usize> = Limit::new("write_buffer.batches", 3, 1);
/// A file whose request has been in flight for this long counts as stalled.
pub(super) const STALL_TIMEOUT: Span = Span::from_ms(2_000);

/// The total growth that this mount has stored under quotas. The room in a response may not reflect what was
/// stored after its request began.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredGrowth(pub(super) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Buffer,
    Synchronous,
    /// Synchronous, because the mount's buffers are full.
    Bypass,
    /// See [`spill`](super::spill).
    Spill,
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

    /// Buffers a write if that needs no waiting. Otherwise it returns false, and the caller makes a
    /// [`FileCall::Write`](super::FileCall::Write).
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

    /// Sets whether all writes are synchronous, as they must be while the mount is stopping or cannot rescue
    /// data.
    pub fn set_synchronous(&mut self, is_synchronous: bool) {
        self.is_synchronous = is_synchronous;
    }

    pub(super) fn admit(&self, inode: &Inode, target: Target, write: &Write, length: usize) -> Admission {
        let is_mapped = write.kind == WriteKind::Mapped;
        let is_remainder = write.kind == WriteKind::Whole
            && inode.partial.is_some_and(|partial| partial.thread == target.thread);
        let growth = growth_of(inode, write, length);
        // Mapped pages would block their program for the whole outage, and the mappings of other files too.
        let must_not_wait = is_mapped && inode.is_stalled(self.now);
        let is_editing = inode.request.as_ref().is_some_and(|request| request.is_direct());
        if is_editing && !must_not_wait || inode.needs_room && growth > 0 {
            return Admission::Wait;
        }
        if !inode.buffer.is_empty()
            && (inode.expired_session.is_some()
                || !is_mapped && inode.identity_of(target.handle) != inode.writer)
        {
            return Admission::WaitForFlush;
        }
        if inode.buffer.has_spilled() {
            return if must_not_wait { Admission::Spill } else { Admission::WaitForFlush };
        }
        let is_backlogged = inode.failure.is_some() || inode.buffer.weight() >= MAX_BATCHES.get();
        if is_backlogged && !is_remainder && !must_not_wait {
            return Admission::Wait;
        }
        let is_synchronous =
            write.kind == WriteKind::Durable || inode.access.is_blocked || self.is_synchronous;
        if !is_mapped && (is_synchronous || !self.has_room(inode, growth)) {
            return Admission::Synchronous;
        }
        self.admit_to_memory(inode, write.kind, is_remainder, length)
    }

    /// Stalled files may keep their buffers indefinitely, so no write depends on their memory.
    fn admit_to_memory(
        &self,
        inode: &Inode,
        kind: WriteKind,
        is_remainder: bool,
        length: usize,
    ) -> Admission {
        let max = self.settings.max_buffered_bytes;
        let is_flowing = inode.last_stored.is_some_and(|at| self.now < at + self.settings.flush_delay);
        let reserve = match kind {
            // The last part is kept for remainders, so that a split write is not sent in two pieces.
            _ if is_remainder => 0,
            WriteKind::Mapped if inode.is_stalled(self.now) => max / 4,
            // A file gets the part before it by showing, with a synchronous write, that the cluster takes its
            // data.
            WriteKind::Whole if !is_flowing => max / 8,
            _ => max / 64,
        };
        if self.buffered_bytes + inode.buffer.resident_bytes() + length + reserve <= max {
            return Admission::Buffer;
        }
        let drains_enough = |is_stuck: &dyn Fn(&Inode) -> bool| {
            let stuck = self.active_inodes().chain([inode]).filter(|other| is_stuck(other));
            stuck.map(|other| other.buffer.resident_bytes()).sum::<usize>() + length + reserve <= max
        };
        match kind {
            WriteKind::Mapped if inode.is_stalled(self.now) => Admission::Spill,
            WriteKind::Mapped if !drains_enough(&|other| other.is_stalled(self.now)) => Admission::Spill,
            WriteKind::Whole if !is_remainder => Admission::Bypass,
            // A split write is no longer atomic if it is synchronous, so a slow cluster is no reason for
            // that.
            _ if !drains_enough(&|other| other.failure.is_some()) => Admission::Bypass,
            _ => Admission::WaitForMemory,
        }
    }

    /// Prepares the buffer for a write that is accepted.
    pub(super) fn begin_write(&self, inode: &mut Inode, target: Target, write: &Write) {
        inode.modified = write.modified;
        inode.attributes.on_write();
        if inode.buffer.is_empty() {
            inode.writer = inode.identity_of(target.handle);
            inode.base = inode.stored;
        }
        if inode.buffer.is_empty() || inode.flush_barrier == inode.accepted_bytes {
            inode.flush_at = self.now + self.settings.flush_delay;
        }
    }

    pub(super) fn accept(&mut self, inode: &mut Inode, target: Target, write: &Write, data: &[u8]) {
        self.begin_write(inode, target, write);
        // The kernel writes the same pages back again and again, which would fill the buffers during a long
        // outage.
        let may_replace = write.kind == WriteKind::Mapped && inode.failure.is_some();
        if may_replace && write.offset.is_some_and(|offset| inode.buffer.replace(offset, data)) {
            return;
        }
        self.page_copies.on_buffered(inode.file, write, data);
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

    /// Returns whether a file can grow within its quotas, beside all that the mount has already accepted
    /// under them.
    pub(super) fn has_room(&self, inode: &Inode, growth: u64) -> bool {
        if growth == 0 || inode.access.quota.non_zero().is_none() {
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

    /// Returns the steps that precede synchronous growth, which must not take the room of data that other
    /// files have buffered.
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

    /// Returns the room that other files under the same quota need for stalled buffers. Synchronous growth
    /// does not wait for those, so the master must admit it together with them.
    pub(super) fn blocked_growth_of_competitors(&self, inode: &Inode) -> u64 {
        if inode.access.quota.non_zero().is_none() {
            return 0;
        }
        self.competitors(inode)
            .filter(|other| other.failure.is_some() || !other.has_reached(other.overtaken_barrier))
            .map(|other| other.buffered_growth)
            .sum()
    }

    /// Returns whether synchronous growth has waited long enough for another file under its quota to reach a
    /// barrier.
    pub(super) fn may_overtake(&mut self, other: FileId, barrier: u64) -> bool {
        let Some(other) = self.inodes.get_mut(&other) else { return true };
        if other.is_stalled(self.now) {
            other.overtaken_barrier = other.accepted_bytes;
            return true;
        }
        other.has_reached(other.flush_barrier.min(barrier))
    }

    /// Starts to flush the buffers of all other files, to free memory.
    pub(super) fn flush_others(&mut self) {
        let unflushed = self.active_inodes().filter(|other| other.flush_barrier < other.accepted_bytes);
        for file in unflushed.map(|other| other.file).collect::<Vec<FileId>>() {
            self.update(file, |_, other| other.request_flush(0));
        }
    }

    /// Returns whether the masters have quotas, but do not state the room in their responses. In write-back
    /// mode the request would wait for the whole queue.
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
