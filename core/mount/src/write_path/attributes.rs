//! Defers attribute changes on a new file until `close`. Programs that unpack or copy files set the time,
//! owner and mode in three calls, which then share the log record of the data.

use alloc::string::String;
use alloc::sync::Arc;

use super::WritePath;
use crate::SeenAttributes;
use cairn_core_client::FileEdit;
use cairn_core_client::delegation::describe_attributes;
use cairn_core_types::access::acl::SET_ID;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Identity, MasterRequest};
use cairn_core_types::time::NOW;
use cairn_core_types::time::{Span, Time, UnixNs};

/// The maximum delay. Other hosts cache attributes for a second anyway.
const MAX_DELAY: Span = Span::from_ms(1_000);

/// Attributes to set. The owner and the group each have an id and a name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AttributeChanges {
    /// New permission bits.
    pub mode: Option<u16>,
    /// The new owner.
    pub owner: Option<(u32, String)>,
    /// The new group.
    pub group: Option<(u32, String)>,
    /// The new modification time.
    pub modified: Option<UnixNs>,
}

impl AttributeChanges {
    /// Returns the request that sets them.
    pub fn request(&self, file: FileId) -> MasterRequest {
        let [owner, group] =
            [&self.owner, &self.group].map(|account| account.as_ref().map(|(_, name)| name.clone()));
        let mode = self.mode;
        match self.modified {
            Some(modified) if UnixNs::from(modified.to_ms()) != modified || modified.to_ms() >= NOW => {
                MasterRequest::SetAttributesNs { file, mode, owner, group, modified }
            }
            // Older masters accept only this form.
            whole_ms => MasterRequest::SetAttributes {
                file,
                mode,
                owner,
                group,
                modified: whole_ms.map(UnixNs::to_ms),
            },
        }
    }

    fn edit(&self) -> FileEdit {
        let [owner, group] =
            [&self.owner, &self.group].map(|account| account.as_ref().map(|(_, name)| name.clone()));
        FileEdit::SetAttributes { mode: self.mode, owner, group, modified: self.modified }
    }

    /// Returns whether the changes can be deferred: the master cannot reject them for the file's creator, and
    /// the delay prolongs no user's access.
    fn may_be_deferred(&self, known: &SeenAttributes, is_root: bool) -> bool {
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

/// A program's call that sets attributes.
#[derive(Debug)]
pub struct AttributeCall {
    /// The identity of the program.
    pub caller: Identity,
    /// The new attributes.
    pub changes: AttributeChanges,
    /// The time of the call, which becomes the file's change time.
    pub time: UnixNs,
}

/// The deferred attributes of a file that its creator still has open.
#[derive(Debug, Default)]
pub(super) struct DeferredAttributes {
    /// Whether changes may be deferred. False once others were sent, because more may then have changed than
    /// is known here.
    is_allowed: bool,
    /// The identity under which the changes are sent.
    creator: Arc<Identity>,
    changes: AttributeChanges,
    /// The times of the first and the last deferred change.
    times: Option<(Time, UnixNs)>,
    is_due: bool,
    /// They follow the data up to this barrier, which would otherwise reset the modification time.
    pub(super) barrier: u64,
}

impl DeferredAttributes {
    pub(super) fn is_pending(&self) -> bool {
        self.times.is_some()
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn has_expired(&self, now: Time) -> bool {
        !self.is_due && self.times.is_some_and(|(since, _)| now >= since + MAX_DELAY)
    }

    pub(super) fn request_flush(&mut self) {
        self.is_due = self.is_pending();
        self.is_allowed &= !self.is_due;
    }

    pub(super) fn end_deferral(&mut self) {
        self.is_allowed = false;
    }

    /// Drops the deferred modification time, because a write sets a new one.
    pub(super) fn on_write(&mut self) {
        self.changes.modified = None;
    }

    pub(super) fn request(&self, file: FileId) -> (Arc<Identity>, MasterRequest) {
        (self.creator.clone(), self.changes.request(file))
    }

    /// Returns the changes as an edit, if they can share the log record of this writer's data.
    pub(super) fn edit_for(&self, writer: &Identity) -> Option<FileEdit> {
        (self.is_due && self.creator.user == writer.user).then(|| self.changes.edit())
    }

    pub(super) fn describe(&self) -> Option<String> {
        let AttributeChanges { mode, owner, group, modified } = &self.changes;
        let [owner, group] = [owner, group].map(|account| account.as_ref().map(|(_, name)| name));
        self.is_pending().then(|| describe_attributes(*mode, owner, group, *modified))
    }
}

impl WritePath {
    /// Allows the creator of a new file to defer changes of its attributes.
    pub fn begin_deferral(&mut self, file: FileId, creator: Identity) {
        self.with_inode(file, |_, inode| {
            inode.attributes.is_allowed = true;
            inode.attributes.creator = Arc::new(creator);
        });
    }

    /// Defers no further changes of a file.
    pub fn end_deferral(&mut self, file: FileId) {
        self.with_inode(file, |_, inode| inode.attributes.end_deferral());
    }

    /// Returns whether changes of a file may still be deferred.
    pub fn may_defer(&self, file: FileId) -> bool {
        self.inodes.get(&file).is_some_and(|inode| inode.attributes.is_allowed)
    }

    /// Returns whether a file has deferred attributes.
    pub fn has_deferred(&self, file: FileId) -> bool {
        self.inodes.get(&file).is_some_and(|inode| inode.attributes.is_pending())
    }

    /// Defers changes to a file with the attributes `known`. Returns false if they must be sent now.
    pub fn defer(&mut self, file: FileId, known: &SeenAttributes, call: AttributeCall) -> bool {
        let AttributeCall { caller, changes: new, time } = call;
        let deferred = self.update(file, |path, inode| {
            let attributes = &mut inode.attributes;
            attributes.is_allowed &= *attributes.creator == caller
                && new != AttributeChanges::default()
                && new.may_be_deferred(known, caller.user == "root");
            if attributes.is_allowed {
                let old = core::mem::take(&mut attributes.changes);
                attributes.changes = AttributeChanges {
                    mode: new.mode.or(old.mode),
                    owner: new.owner.or(old.owner),
                    group: new.group.or(old.group),
                    modified: new.modified.or(old.modified),
                };
                attributes.times = Some((attributes.times.map_or(path.now, |(since, _)| since), time));
                attributes.barrier = inode.accepted_bytes;
            }
            attributes.is_allowed
        });
        deferred == Some(true)
    }

    /// Applies a file's deferred changes to its attributes.
    pub fn show_deferred(&self, file: FileId, known: &mut SeenAttributes) {
        let attributes = self.inodes.get(&file).map(|inode| &inode.attributes);
        let Some(DeferredAttributes { changes, times: Some((_, changed)), .. }) = attributes else { return };
        let AttributeChanges { mode, owner, group, modified } = changes;
        let id =
            |account: &Option<(u32, String)>, otherwise| account.as_ref().map_or(otherwise, |(id, _)| *id);
        known.mode = mode.unwrap_or(known.mode);
        known.owner = (id(owner, known.owner.0), id(group, known.owner.1));
        known.modified = modified.unwrap_or(known.modified);
        known.changed = known.changed.max(*changed);
    }
}
