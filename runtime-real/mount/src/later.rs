//! Attributes that wait for `close`. Who unpacks or copies files gives each its time, owner and mode by three calls, and they take one record of the log.

use std::time::{Duration, Instant, SystemTime};

use cairn_client::{FileId, MasterRequest, UnixMs};
use cairn_core::mount::Known;

/// They wait no longer: other machines see attributes a second late anyway.
const WAIT: Duration = Duration::from_secs(1);
/// The bits by which a program runs as its owner or group.
const SET_ID: u16 = 0o6000;

/// Attributes to set. Owner and group have a number and a name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Changes {
    pub(crate) mode: Option<u16>,
    pub(crate) owner: Option<(u32, String)>,
    pub(crate) group: Option<(u32, String)>,
    pub(crate) modified: Option<UnixMs>,
}

impl Changes {
    pub(crate) fn request(&self, file: FileId) -> MasterRequest {
        let [owner, group] = [&self.owner, &self.group].map(|who| who.as_ref().map(|(_, name)| name.clone()));
        MasterRequest::SetAttributes { file, mode: self.mode, owner, group, modified: self.modified }
    }

    /// Whether the master can't refuse them to who made the file, and nobody has a right for longer if they wait.
    pub(crate) fn may_wait(&self, known: &Known, is_root: bool) -> bool {
        let mode = self.mode.unwrap_or(known.mode);
        let is_group_like_others = (known.mode >> 3 ^ known.mode) & 7 == 0;
        known.mode & !mode == 0
            && mode & SET_ID == 0
            && self.owner.as_ref().is_none_or(|(id, _)| is_root && [0, *id].contains(&known.owner.0))
            && self
                .group
                .as_ref()
                .is_none_or(|(id, _)| is_root && (is_group_like_others || *id == known.owner.1))
    }
}

/// Those of a file that is still open for who made it.
#[derive(Debug, Default)]
pub(crate) struct Later {
    /// Whether any may wait: not after others were sent, for then more may have changed than is known here.
    pub(crate) is_allowed: bool,
    changes: Changes,
    /// Since when any wait, and when the last was set.
    set: Option<(Instant, UnixMs)>,
}

impl Later {
    pub(crate) fn add(&mut self, new: Changes) {
        let old = std::mem::take(&mut self.changes);
        self.changes = Changes {
            mode: new.mode.or(old.mode),
            owner: new.owner.or(old.owner),
            group: new.group.or(old.group),
            modified: new.modified.or(old.modified),
        };
        self.set = Some((self.set.map_or_else(Instant::now, |(since, _)| since), SystemTime::now().into()));
    }

    /// A write sets the time anew.
    pub(crate) fn written(&mut self) {
        self.changes.modified = None;
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.set.is_some()
    }

    pub(crate) fn is_due(&self) -> bool {
        self.set.is_some_and(|(since, _)| since.elapsed() >= WAIT)
    }

    /// Returns whether any wait. Then no more are added, and they show until they are [`Later::sent`].
    pub(crate) fn close(&mut self) -> bool {
        self.is_allowed &= !self.is_waiting();
        self.is_waiting()
    }

    pub(crate) fn changes(&self) -> &Changes {
        &self.changes
    }

    pub(crate) fn sent(&mut self) {
        *self = Later::default();
    }

    /// How a file is with them.
    pub(crate) fn show(&self, known: &mut Known) {
        let Some((_, at)) = self.set else { return };
        let Changes { mode, owner, group, modified } = &self.changes;
        let id = |who: &Option<(u32, String)>, otherwise| who.as_ref().map_or(otherwise, |(id, _)| *id);
        known.mode = mode.unwrap_or(known.mode);
        known.owner = (id(owner, known.owner.0), id(group, known.owner.1));
        known.modified = modified.unwrap_or(known.modified);
        known.changed = known.changed.max(at).max(known.modified);
    }
}
