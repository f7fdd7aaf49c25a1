//! Defers attribute changes on a new file until `close`. Programs that unpack or copy files set the time,
//! owner and mode in three calls, which then share the log record of the data.

use std::time::{Duration, Instant};

use cairn_client::{Cluster, FileId, MasterRequest};
use cairn_core::client::FileEdit;
use cairn_core::mount::{Known, NOW};
use cairn_core::time::UnixNs;

/// The maximum delay. Other hosts cache attributes for a second anyway.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The set-user-ID and set-group-ID bits.
const SET_ID: u16 = 0o6000;

/// Attributes to set. The owner and the group each have an id and a name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Changes {
    pub(crate) mode: Option<u16>,
    pub(crate) owner: Option<(u32, String)>,
    pub(crate) group: Option<(u32, String)>,
    pub(crate) modified: Option<UnixNs>,
}

impl Changes {
    pub(crate) fn request(&self, file: FileId) -> MasterRequest {
        let [owner, group] =
            [&self.owner, &self.group].map(|caller| caller.as_ref().map(|(_, name)| name.clone()));
        let mode = self.mode;
        match self.modified {
            Some(modified) if UnixNs::from(modified.to_ms()) != modified || modified.to_ms() >= NOW => {
                MasterRequest::SetAttributesNs { file, mode, owner, group, modified }
            }
            // Older masters accept only this form.
            whole => {
                MasterRequest::SetAttributes { file, mode, owner, group, modified: whole.map(UnixNs::to_ms) }
            }
        }
    }

    pub(crate) fn edit(&self) -> FileEdit {
        let [owner, group] =
            [&self.owner, &self.group].map(|caller| caller.as_ref().map(|(_, name)| name.clone()));
        FileEdit::SetAttributes { mode: self.mode, owner, group, modified: self.modified }
    }

    /// Returns whether the changes can be deferred: the master cannot reject them for the file's creator, and
    /// the delay prolongs no user's access.
    pub(crate) fn may_wait(&self, known: &Known, is_root: bool) -> bool {
        let mode = self.mode.unwrap_or(known.mode);
        let group_bits_equal_other_bits = (known.mode >> 3 ^ known.mode) & 7 == 0;
        known.mode & !mode == 0
            && mode & SET_ID == 0
            && self.owner.as_ref().is_none_or(|(id, _)| is_root && [0, *id].contains(&known.owner.0))
            && self.group.as_ref().is_none_or(|(id, _)| {
                is_root && (group_bits_equal_other_bits && !known.has_acl || *id == known.owner.1)
            })
    }
}

/// The deferred attributes of a file that its creator still has open.
#[derive(Debug, Default)]
pub(crate) struct DeferredAttributes {
    /// Whether changes may be deferred. False once others were sent, because more may then have changed than
    /// is known here.
    pub(crate) is_allowed: bool,
    /// The cluster handle with the identity of the file's creator, under which the changes are sent.
    pub(crate) creator: Option<Cluster>,
    /// Whether the changes may be sent as an edit.
    pub(crate) are_edits: bool,
    changes: Changes,
    /// The times of the first and the last deferred change.
    set: Option<(Instant, UnixNs)>,
}

impl DeferredAttributes {
    /// Allows a new file's creator to defer changes, or with `None` nobody.
    pub(crate) fn allow_for(&mut self, creator: Option<Cluster>) {
        self.is_allowed = creator.is_some();
        self.creator = creator.or(self.creator.take());
    }

    pub(crate) fn add(&mut self, new: Changes, now: UnixNs) {
        let old = std::mem::take(&mut self.changes);
        self.changes = Changes {
            mode: new.mode.or(old.mode),
            owner: new.owner.or(old.owner),
            group: new.group.or(old.group),
            modified: new.modified.or(old.modified),
        };
        self.set = Some((self.set.map_or_else(Instant::now, |(since, _)| since), now));
    }

    /// Drops the deferred modification time, because a write sets a new one.
    pub(crate) fn written(&mut self) {
        self.changes.modified = None;
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.set.is_some()
    }

    /// Returns whether changes are waiting that may be sent with the data.
    pub(crate) fn joins_data(&self) -> bool {
        self.are_edits && self.is_waiting()
    }

    pub(crate) fn is_due(&self) -> bool {
        self.set.is_some_and(|(since, _)| since.elapsed() >= MAX_DELAY)
    }

    /// Returns whether any changes are deferred. If so, accepts no more, and keeps showing them until
    /// [`DeferredAttributes::sent`].
    pub(crate) fn close(&mut self) -> bool {
        self.is_allowed &= !self.is_waiting();
        self.is_waiting()
    }

    pub(crate) fn changes(&self) -> &Changes {
        &self.changes
    }

    pub(crate) fn sent(&mut self) {
        *self = DeferredAttributes::default();
    }

    /// Applies the deferred changes to a file's attributes.
    pub(crate) fn show(&self, known: &mut Known) {
        let Some((_, at)) = self.set else { return };
        let Changes { mode, owner, group, modified } = &self.changes;
        let id = |caller: &Option<(u32, String)>, otherwise| caller.as_ref().map_or(otherwise, |(id, _)| *id);
        known.mode = mode.unwrap_or(known.mode);
        known.owner = (id(owner, known.owner.0), id(group, known.owner.1));
        known.modified = modified.unwrap_or(known.modified);
        known.changed = known.changed.max(at);
    }
}
