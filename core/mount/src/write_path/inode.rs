//! The state of one file. It outlives the file's descriptors for as long as it has unstored changes or an
//! unreported loss.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::admission::{STALL_TIMEOUT, StoredGrowth};
use super::attributes::DeferredAttributes;
use super::calls::{Step, Task};
use super::flush::{Failure, InFlight};
use super::losses::LossMark;
use crate::{ContentVersion, WriteBuffer};
use cairn_core_types::error::{ClientError, MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Identity, PackKey, WriteAccess};
use cairn_core_types::time::{Time, UnixNs};

#[derive(Debug, Default)]
pub(super) struct Inode {
    pub(super) file: FileId,
    pub(super) descriptors: BTreeMap<u64, Descriptor>,
    /// The unfinished calls, oldest first.
    pub(super) tasks: Vec<Task>,

    /// The last known content id and length in the cluster.
    pub(super) stored: ContentVersion,
    /// The modification time of that version, if this mount wrote it.
    pub(super) stamp: Option<UnixNs>,
    pub(super) replication: u8,
    pub(super) pack_key: PackKey,
    pub(super) access: WriteAccess,
    /// The room in `access` reflects all growth up to this total.
    pub(super) growth_at_access: StoredGrowth,
    /// No response has stated the current room, so it must be requested.
    pub(super) needs_room: bool,

    pub(super) buffer: WriteBuffer,
    /// The identity under which the buffer is sent. Another identity's `write` waits until it is empty.
    pub(super) writer: Arc<Identity>,
    /// The time of the last buffered write.
    pub(super) modified: UnixNs,
    pub(super) partial: Option<PartialWrite>,
    /// The length with all buffered writes, and how much of it they add.
    pub(super) buffered_end: u64,
    pub(super) buffered_growth: u64,
    /// The version that the buffer's offsets refer to. Unlike `stored`, it lacks what other clients have
    /// added since.
    pub(super) base: ContentVersion,
    /// The refusal of the buffer, if an exclusive writer had the file. See [`exclusion`](super::exclusion).
    pub(super) exclusion: Option<MasterError>,
    pub(super) attributes: DeferredAttributes,

    /// The number of bytes that were ever accepted. A value of this counter is a *barrier*: it is reached
    /// when those bytes have left the buffer.
    pub(super) accepted_bytes: u64,
    /// The barrier up to which a flush is wanted.
    pub(super) flush_barrier: u64,
    /// When to flush what is beyond that barrier.
    pub(super) flush_at: Time,
    /// At most one request changes the file at a time, which keeps its changes in order.
    pub(super) request: Option<InFlight>,
    pub(super) request_sent: Time,
    /// When the cluster last stored data of this file.
    pub(super) last_stored: Option<Time>,
    pub(super) failure: Option<Failure>,
    /// The barrier of the data for which synchronous growth under the same quota has not waited.
    pub(super) overtaken_barrier: u64,
    /// The barrier of the data that the last failure has delayed. Reads may not have waited for it.
    pub(super) delayed_barrier: u64,
    /// The buffer was written under the locks of a session that has probably expired. The master decides
    /// whether it has.
    pub(super) expired_session: Option<FileId>,

    pub(super) loss: Option<LossMark>,
    /// The last loss happened because the file's directory has become a standby.
    pub(super) was_demoted: bool,
    pub(super) unlinked: Option<Unlinked>,
}

/// The result of one `open`, which several processes may share.
#[derive(Debug)]
pub(super) struct Descriptor {
    pub(super) identity: Arc<Identity>,
    pub(super) writes: bool,
    /// The file has lost data or locks while it was open, so it fails permanently.
    pub(super) is_stale: bool,
    pub(super) state: DescriptorState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DescriptorState {
    Open,
    /// No program can use it, but it still holds the file.
    Released,
    Drained,
}

/// What may be the first part of a split write.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartialWrite {
    pub(super) thread: u32,
    pub(super) since: Time,
    pub(super) is_append: bool,
}

/// How this mount removed a name of the file, which may have others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unlinked {
    ToTrash,
    Permanently,
}

pub(super) fn stale_error() -> ClientError {
    ClientError::Stale("a file that has lost writes or locks".into())
}

impl Inode {
    pub(super) fn new(file: FileId, writer: Arc<Identity>) -> Box<Inode> {
        Box::new(Inode { file, writer, ..Inode::default() })
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.buffer.is_empty() || self.attributes.is_pending()
    }

    pub(super) fn is_open(&self) -> bool {
        self.descriptors.values().any(|descriptor| descriptor.state == DescriptorState::Open)
    }

    /// Returns whether the file's data may not be stored soon, so that other files must not wait for it.
    pub(super) fn is_stalled(&self, now: Time) -> bool {
        self.failure.is_some() || self.request.is_some() && now >= self.request_sent + STALL_TIMEOUT
    }

    /// Moves all barriers to the end of the buffer. They no longer say what is stored if bytes can leave it
    /// out of order.
    pub(super) fn raise_barriers(&mut self) {
        self.flush_barrier = self.accepted_bytes;
        self.attributes.barrier = self.accepted_bytes;
        for step in self.tasks.iter_mut().flat_map(|task| &mut task.steps) {
            if let Step::Await(barrier) | Step::TryAwait(barrier) = step {
                *barrier = self.accepted_bytes;
            }
        }
    }

    pub(super) fn has_reached(&self, barrier: u64) -> bool {
        self.accepted_bytes - self.buffer.len() as u64 >= barrier
    }

    /// Returns the length with all buffered writes.
    pub(super) fn end(&self) -> u64 {
        if self.buffer.is_empty() { self.stored.1 } else { self.buffered_end.max(self.stored.1) }
    }

    /// Returns the bytes that the buffer and the synchronous calls are about to add.
    pub(super) fn pending_growth(&self) -> u64 {
        self.buffered_growth + self.tasks.iter().map(|task| task.growth).sum::<u64>()
    }

    pub(super) fn identity_of(&self, handle: u64) -> Arc<Identity> {
        self.descriptors.get(&handle).map_or(&self.writer, |descriptor| &descriptor.identity).clone()
    }

    /// Returns the error that tells a writer of a loss, whether or not it was waiting when that happened.
    pub(super) fn loss_error(&self) -> ClientError {
        let read_only = || {
            MasterError::invalid(Reason::ReadOnlySnapshot, "the file is in a standby, which shows a snapshot")
        };
        if self.was_demoted { read_only().into() } else { stale_error() }
    }

    pub(super) fn check_descriptor(&self, handle: u64) -> Result<(), ClientError> {
        match self.descriptors.get(&handle) {
            Some(descriptor) if descriptor.is_stale && descriptor.writes => Err(self.loss_error()),
            Some(descriptor) if descriptor.is_stale => Err(stale_error()),
            Some(_) => Ok(()),
            None => Err(ClientError::BadHandle),
        }
    }

    /// Checks that a descriptor may read and write.
    pub(super) fn check_io(&self, handle: u64) -> Result<(), ClientError> {
        self.check_descriptor(handle)?;
        if self.loss.as_ref().is_some_and(|loss| loss.blocks_io) { Err(stale_error()) } else { Ok(()) }
    }

    /// Records a version unless a later one is known.
    pub(super) fn observe(&mut self, version: ContentVersion) {
        if version > self.stored {
            self.stored = version;
            self.stamp = None;
        }
    }

    /// Records the version in the response to a request that was sent when `previous_version` was current.
    pub(super) fn observe_response(&mut self, previous_version: ContentVersion, version: ContentVersion) {
        if self.stored == previous_version && version != previous_version {
            self.stored = version;
            self.stamp = None;
        }
        self.observe(version);
    }

    /// Treats the partial write as complete.
    pub(super) fn finish_partial(&mut self) {
        self.partial = None;
        self.buffer.finish();
    }

    /// Updates what depends on the buffer after data has left it.
    pub(super) fn on_buffer_shrunk(&mut self) {
        self.buffered_end = self.buffer.end(self.stored.1);
        self.buffered_growth = self.buffered_end - self.stored.1;
        if self.buffer.is_empty() {
            self.partial = None;
            self.expired_session = None;
            self.exclusion = None;
        }
        if !self.is_dirty() {
            self.failure = None;
        }
    }
}
