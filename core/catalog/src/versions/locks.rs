//! Object lock: which retentions may be set, and when a version may be removed (V7).

use alloc::format;

use super::history::{Key, Stored};
use crate::Catalog;
use cairn_core_types::error::{MasterError, Reason};
use cairn_core_types::message::{ObjectLock, ObjectVersion, Retention, RetentionMode, Versioning};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// As in S3.
const MAX_DEFAULT_RETENTION_MS: u64 = 36_500 * DAY_MS;

/// Which retentions a request may ignore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bypass {
    Nothing,
    Governance,
}

impl Bypass {
    pub(super) fn of(bypasses_governance: bool) -> Bypass {
        if bypasses_governance { Bypass::Governance } else { Bypass::Nothing }
    }
}

pub(super) fn check_default_retention(state: &Versioning) -> Result<(), MasterError> {
    let Some(default) = state.default_retention else { return Ok(()) };
    if !(1..=MAX_DEFAULT_RETENTION_MS).contains(&default.duration_ms()) {
        return Err(MasterError::InvalidArgument("a default retention lasts from 1 day to 100 years".into()));
    }
    check_new_retention(state, default_retention(state, UnixMs(0)), UnixMs(0))
}

pub(super) fn default_retention(state: &Versioning, at: UnixMs) -> Option<Retention> {
    let default = state.default_retention?;
    Some(Retention { mode: default.mode, until: UnixMs(at.0.saturating_add(default.duration_ms())) })
}

/// Keeps a stolen key from locking data for decades.
pub(super) fn check_new_retention(
    state: &Versioning,
    retention: Option<Retention>,
    at: UnixMs,
) -> Result<(), MasterError> {
    let is_too_long = |retention: Retention| {
        retention.mode == RetentionMode::Compliance
            && retention.until.0.saturating_sub(at.0) > state.max_compliance_ms
    };
    if !retention.is_some_and(is_too_long) {
        return Ok(());
    }
    Err(MasterError::InvalidArgument(format!(
        "a compliance retention in this bucket lasts at most {} days; root can change that with `cairn admin \
         s3-versioning --max-compliance`",
        state.max_compliance_ms / DAY_MS
    )))
}

fn locked(detail: &str) -> MasterError {
    reached!("versions.lock_enforced");
    MasterError::invalid(Reason::VersionLocked, detail)
}

impl Catalog {
    /// Returns the retention of a version, if it has not ended and the request cannot ignore it.
    fn binding_retention(&self, stored: Stored, bypass: Bypass, at: UnixMs) -> Option<Retention> {
        let retention = stored.version.lock.retention?;
        let is_bypassed = bypass == Bypass::Governance && retention.mode == RetentionMode::Governance;
        let is_running =
            at < retention.until || self.namespace.deadline_of(stored.entry) > Some(self.trash.time(at));
        (is_running && !is_bypassed).then_some(retention)
    }

    pub(super) fn check_removable(
        &self,
        stored: Stored,
        bypass: Bypass,
        at: UnixMs,
    ) -> Result<(), MasterError> {
        if stored.version.lock.has_legal_hold {
            return Err(locked("a legal hold is in place"));
        }
        match self.binding_retention(stored, bypass, at) {
            Some(_) => Err(locked("the retention has not ended")),
            None => Ok(()),
        }
    }

    /// Checks that a version's lock may be changed at all, and passes the version on.
    pub(super) fn lockable(
        &self,
        key: Key<'_>,
        stored: Option<Stored>,
    ) -> Result<Option<Stored>, MasterError> {
        if !key.state.has_object_lock {
            return Err(MasterError::invalid(Reason::NoObjectLock, "the bucket"));
        }
        match stored {
            Some(stored) if stored.version.is_marker => {
                Err(MasterError::InvalidArgument("a delete marker cannot be locked".into()))
            }
            Some(stored) if self.namespace.existing_node(stored.entry).file().is_none() => {
                Err(MasterError::InvalidArgument(
                    "a link, or a file with hard links, cannot be locked; copy it onto its key first".into(),
                ))
            }
            _ => Ok(stored),
        }
    }

    pub(super) fn set_retention(
        &mut self,
        key: Key<'_>,
        stored: Stored,
        retention: Option<Retention>,
        bypass: Bypass,
        at: UnixMs,
    ) -> Result<(), MasterError> {
        let binding = self.binding_retention(stored, bypass, at);
        if binding
            .is_some_and(|old| retention.is_none_or(|new| new.mode != old.mode || new.until < old.until))
        {
            return Err(locked("a retention can only be extended before it ends"));
        }
        if retention != stored.version.lock.retention {
            check_new_retention(&key.state, retention, at)?;
        }
        let old_deadline = self.namespace.deadline_of(stored.entry).filter(|_| binding.is_some());
        let lock = ObjectLock { retention, ..stored.version.lock };
        self.store_version(stored.entry, Some(ObjectVersion { lock, ..stored.version }));
        // After the wall clock has jumped ahead, a later date can be an earlier time on the trash clock.
        self.store_deadline(stored.entry, self.namespace.deadline_of(stored.entry).max(old_deadline));
        Ok(())
    }

    pub(super) fn set_legal_hold(&mut self, stored: Stored, is_on: bool) {
        let deadline = self.namespace.deadline_of(stored.entry);
        let lock = ObjectLock { has_legal_hold: is_on, ..stored.version.lock };
        self.store_version(stored.entry, Some(ObjectVersion { lock, ..stored.version }));
        self.store_deadline(stored.entry, deadline);
    }
}
