//! The behaviour of a [`File`] in a mount. Applications do not reopen a file after an error, so errors are
//! not permanent here.
//!
//! Positioned writes are retained while the cluster is full or unreachable: applications keep writing after
//! them, and dropping them would leave zeros. Discarded writes are counted, so that the mount can report the
//! loss.

use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use cairn_core::client::FileEdit;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::mount::WriteBuffer;

use super::{File, STATUS_TTL, State};
use crate::Result;

#[derive(Debug)]
pub(super) struct Mounted {
    /// The masters accept the timestamps of writes.
    stamps: bool,
    /// How many times writes were discarded, and the latest cause.
    losses: (u64, Option<ClientError>),
    /// The writes last discarded because a lock or a delegation had ended. A write-back mount saves them.
    discarded: Vec<(Option<u64>, Bytes)>,
}

/// A point-in-time view of an open file.
#[derive(Clone, Copy, Debug)]
pub struct Sight {
    /// The stored content id and length.
    pub stored: (FileId, u64),
    /// When that version was written, if it was through this `File`.
    pub stamp: Option<SystemTime>,
    /// The time of the last buffered write, and the length including all buffered writes.
    pub held: Option<(SystemTime, u64)>,
}

impl State {
    pub(super) fn stamps(&self) -> bool {
        self.mounted.as_ref().is_some_and(|mounted| mounted.stamps)
    }

    /// Discards the writes that cannot be resent after this error.
    pub(super) fn go_on(&mut self, error: &ClientError) {
        use MasterError::{Busy, NotEnoughServers, QuorumLost, Unavailable, UploadGone};
        let may_pass = match error {
            ClientError::Master(why) => {
                matches!(
                    why,
                    Busy(_) | NotEnoughServers { .. } | QuorumLost { .. } | Unavailable(_) | UploadGone(_)
                )
            }
            _ => true,
        };
        match may_pass {
            true => self.lose(error, WriteBuffer::drop_appends),
            false => self.lose(error, drop_all),
        }
    }

    fn lose(&mut self, error: &ClientError, give_up: impl FnOnce(&mut WriteBuffer) -> bool) {
        let Some(mounted) = &mut self.mounted else { return };
        if matches!(error, ClientError::Master(MasterError::Taken { term: 0, .. })) && !self.held.is_empty() {
            mounted.discarded = self.held.writes();
        }
        if give_up(&mut self.held) {
            mounted.losses = (mounted.losses.0 + 1, Some(error.clone()));
            self.update_unsent(false);
        }
    }
}

fn drop_all(held: &mut WriteBuffer) -> bool {
    !std::mem::take(held).is_empty()
}

#[doc(hidden)]
impl File {
    /// Switches the file to mount behaviour. `stamps` says whether the masters accept the timestamps of
    /// writes.
    pub fn mounted(self, stamps: bool) -> File {
        self.state().mounted = Some(Mounted { stamps, losses: (0, None), discarded: Vec::new() });
        self
    }

    /// Records a content id and length reported by the master, so that no later read ends earlier, and
    /// returns the current view.
    pub fn sight(&self, told: (FileId, u64)) -> Sight {
        let mut state = self.state();
        if told > state.stored {
            (state.stored, state.stamp) = (told, None);
        }
        let held = state.unsent.map(|(_, written)| (written, state.end()));
        Sight { stored: state.stored, stamp: state.stamp, held }
    }

    /// Buffers a positioned write or an append without sending it. With `is_begun`, the write is partial and
    /// is held back until its remainder or [`File::finish_write`].
    pub fn hold(&self, offset: Option<u64>, bytes: &[u8], is_begun: bool) {
        let mut state = self.state();
        if is_begun {
            state.held.begin(offset, bytes)
        } else {
            state.held.write(offset, bytes)
        }
        state.update_unsent(true);
    }

    /// Like [`File::sync`], but adds `last` to the log record of the last writes. Returns whether it was applied, which it is not if there are no
    /// positioned writes to send, or if the master rejects it.
    pub async fn sync_with(&self, last: Option<FileEdit>) -> Result<bool> {
        Ok(Box::pin(self.send_due(last)).await?.1)
    }

    /// Marks the partial write as complete.
    pub fn finish_write(&self) {
        self.state().held.finish();
    }

    /// Returns the buffer's size in full batches.
    pub fn weight(&self) -> usize {
        self.state().held.weight()
    }

    /// Returns whether the buffer holds writes that failed to send.
    pub fn is_stuck(&self) -> bool {
        let state = self.state();
        state.failed.is_some() && state.held.due() > 0 && state.unsent.is_some()
    }

    /// Returns how many times writes were discarded, and the latest cause.
    pub fn losses(&self) -> (u64, Option<ClientError>) {
        self.state().mounted.as_ref().map(|mounted| mounted.losses.clone()).unwrap_or_default()
    }

    /// A copy of the writes that are not stored, oldest first. A write without an offset is an append.
    pub fn unsent_writes(&self) -> Vec<(Option<u64>, Bytes)> {
        let state = self.state();
        let discarded = state.mounted.iter().flat_map(|mounted| mounted.discarded.iter().cloned());
        discarded.chain(state.held.writes()).collect()
    }

    /// Discards the buffered writes if sending them has failed.
    pub async fn give_up(&self) {
        let _turn = self.turn.lock().await;
        let mut state = self.state();
        if let Some(error) = state.failed.take() {
            state.lose(&error, drop_all);
        }
    }

    /// Like [`File::read_at`], but overlays buffered writes instead of syncing them. Only appends force a
    /// sync, because their offsets are unknown until then.
    pub async fn read_through(&self, offset: u64, length: usize) -> Result<Bytes> {
        if self.state().held.has_appends() {
            // If the appends are discarded, the error goes to their writer, not to this reader.
            let _ = self.sync().await;
        }
        // Check the buffer first: whatever has left it is already stored.
        let (parts, reach) = self.state().held.within(offset, length);
        let stored = match self.recall(offset, length) {
            Some(stored) => stored,
            None => self.read_stored(offset, length).await?,
        };
        if parts.is_empty() && reach <= stored.len() {
            return Ok(stored);
        }
        let mut bytes = BytesMut::from(stored);
        bytes.resize(bytes.len().max(reach), 0);
        for (at, part) in parts {
            bytes[at..at + part.len()].copy_from_slice(&part);
        }
        Ok(bytes.freeze())
    }

    /// Returns the stored bytes from the cache, if this mount wrote them recently.
    pub fn recall(&self, offset: u64, length: usize) -> Option<Bytes> {
        let (content, end) = Some(self.state()).filter(|state| state.looked.elapsed() < STATUS_TTL)?.stored;
        let range = (offset, end.min(offset.saturating_add(length as u64)));
        self.cluster.recent().read(&self.cluster.identity().user, content, range)
    }

    /// Truncates the file to zero without sending buffered writes, so that it can free space in a full
    /// cluster.
    pub async fn clear(&self) -> Result<()> {
        let _turn = self.turn.lock().await;
        let done = |state: &mut State| {
            (state.held, state.failed) = Default::default();
            state.update_unsent(false);
        };
        self.change(Vec::from([FileEdit::Cut { length: 0 }]), self.now(), done).await.map(drop)
    }

    /// Extends the file with zeros to at least `length` bytes. It never truncates data that other clients
    /// have added.
    pub async fn grow(&self, length: u64) -> Result<()> {
        let _turn = self.sent().await?;
        let (_, from) = self.look().await?;
        if from < length {
            self.change(Vec::from([FileEdit::Grow { from, length }]), self.now(), |_| {}).await?;
        }
        Ok(())
    }
}
