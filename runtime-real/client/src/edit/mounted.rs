//! A file of a mount. Programs don't open theirs again after an error, so none stays. What they have written at a place is kept while the cluster is
//! full or away, for they write on behind it, and zeros would stand in its place. What has to be given up is counted, so that they can be told.

use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use cairn_core::client::FileEdit;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::mount::WriteBuffer;

use super::{File, KNOWN, State};
use crate::Result;

#[derive(Debug)]
pub(super) struct Mounted {
    /// The masters take the times of writes.
    stamps: bool,
    /// How often something was given up, and why the last time.
    losses: (u64, Option<ClientError>),
    /// The writes that were last given up because a lock or a delegation had ended. A write-back mount saves them.
    discarded: Vec<(Option<u64>, Bytes)>,
}

/// What is known of a file, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sight {
    /// The content and the length that are stored.
    pub stored: (FileId, u64),
    /// When they were written, if through this `File`.
    pub stamp: Option<SystemTime>,
    /// When the last was written of what is held, and the length with that.
    pub held: Option<(SystemTime, u64)>,
}

impl State {
    pub(super) fn stamps(&self) -> bool {
        self.mounted.as_ref().is_some_and(|mounted| mounted.stamps)
    }

    /// Gives up what can't be sent again after an error.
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
            self.note_held(false);
        }
    }
}

fn drop_all(held: &mut WriteBuffer) -> bool {
    !std::mem::take(held).is_empty()
}

#[doc(hidden)]
impl File {
    /// Makes it a file of a mount. `stamps`: the masters take the times of writes.
    pub fn mounted(self, stamps: bool) -> File {
        self.state().mounted = Some(Mounted { stamps, losses: (0, None), discarded: Vec::new() });
        self
    }

    /// What is known of it now that the master has told of this content and length: no read ends before.
    pub fn sight(&self, told: (FileId, u64)) -> Sight {
        let mut state = self.state();
        if told > state.stored {
            (state.stored, state.stamp) = (told, None);
        }
        let held = state.unsent.map(|(_, written)| (written, state.end()));
        Sight { stored: state.stored, stamp: state.stamp, held }
    }

    /// Takes a write at a place or at the end, and sends nothing. `is_begun`: its rest may follow, and it is not sent without that or
    /// [`File::finish_write`].
    pub fn hold(&self, offset: Option<u64>, bytes: &[u8], is_begun: bool) {
        let mut state = self.state();
        if is_begun {
            state.held.begin(offset, bytes)
        } else {
            state.held.write(offset, bytes)
        }
        state.note_held(true);
    }

    /// No rest follows the write that was begun.
    pub fn finish_write(&self) {
        self.state().held.finish();
    }

    /// How many full batches are held.
    pub fn weight(&self) -> usize {
        self.state().held.weight()
    }

    /// Whether something is held that could not be sent.
    pub fn is_stuck(&self) -> bool {
        let state = self.state();
        state.failed.is_some() && state.held.due() > 0 && state.unsent.is_some()
    }

    /// How often something that was written had to be given up, and why the last time.
    pub fn losses(&self) -> (u64, Option<ClientError>) {
        self.state().mounted.as_ref().map(|mounted| mounted.losses.clone()).unwrap_or_default()
    }

    /// A copy of the writes that are not stored, oldest first. A write without an offset is an append.
    pub fn unsent_writes(&self) -> Vec<(Option<u64>, Bytes)> {
        let state = self.state();
        let discarded = state.mounted.iter().flat_map(|mounted| mounted.discarded.iter().cloned());
        discarded.chain(state.held.writes()).collect()
    }

    /// Gives up what is held because it could not be sent.
    pub async fn give_up(&self) {
        let _turn = self.turn.lock().await;
        let mut state = self.state();
        if let Some(error) = state.failed.take() {
            state.lose(&error, drop_all);
        }
    }

    /// Reads as [`File::read_at`] does, but sends only what goes to the end: nobody knows where that is before.
    pub async fn read_through(&self, offset: u64, length: usize) -> Result<Bytes> {
        if self.state().held.has_appends() {
            // If they are given up, that is for who wrote them to hear.
            let _ = self.sync().await;
        }
        // In this order: what is not held any more is stored.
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

    /// What is stored there, if it was written through this mount a short while ago.
    fn recall(&self, offset: u64, length: usize) -> Option<Bytes> {
        let (content, end) = Some(self.state()).filter(|state| state.looked.elapsed() < KNOWN)?.stored;
        let range = (offset, end.min(offset.saturating_add(length as u64)));
        self.cluster.recent().read(&self.cluster.identity().user, content, range)
    }

    /// Cuts all away, without sending what is held: that is how room is made.
    pub async fn clear(&self) -> Result<()> {
        let _turn = self.turn.lock().await;
        let done = |state: &mut State| {
            (state.held, state.failed) = Default::default();
            state.note_held(false);
        };
        self.change(Vec::from([FileEdit::Cut { length: 0 }]), SystemTime::now(), done).await.map(drop)
    }

    /// Adds zeros if it has fewer than `length` bytes. Nothing is cut that others have added meanwhile.
    pub async fn grow(&self, length: u64) -> Result<()> {
        let _turn = self.sent().await?;
        let (_, from) = self.look().await?;
        if from < length {
            self.change(Vec::from([FileEdit::Grow { from, length }]), SystemTime::now(), |_| {}).await?;
        }
        Ok(())
    }
}
