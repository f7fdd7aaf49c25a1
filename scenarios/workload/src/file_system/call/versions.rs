//! The arguments of the calls on versioned buckets. A plan knows neither the time nor the ids of versions.

use cairn_core::message::{
    DefaultRetention, ObjectLock, RemoveIf, Retention, RetentionMode, RetentionUnit, VersioningAction,
};
use cairn_core::time::UnixMs;
use serde::{Deserialize, Serialize};

use super::Precondition;

pub(in crate::file_system) const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// The length of a retention of zero days, which ends during the run.
const BRIEF_MS: u64 = 100;

/// A retention that begins with its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Term {
    pub is_compliance: bool,
    pub days: u32,
}

/// What a new version asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Protection {
    pub term: Option<Term>,
    pub has_legal_hold: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum BucketAction {
    Enable,
    Suspend,
    TurnOff,
    /// Enables object lock, with this default retention.
    Lock(Option<Term>),
    LimitCompliance {
        days: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyChange {
    /// The path relative to the bucket, which begins with `/`.
    pub key: String,
    /// Selects one of the versions, and becomes its id when the call is made.
    pub version: u64,
    pub action: KeyAction,
    pub bypasses_governance: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyAction {
    /// Adds a delete marker.
    Delete(Precondition),
    Remove,
    RemoveIfNoncurrent,
    RemoveIfLoneMarker,
    Retain(Option<Term>),
    LegalHold(bool),
}

impl Term {
    fn mode(self) -> RetentionMode {
        if self.is_compliance { RetentionMode::Compliance } else { RetentionMode::Governance }
    }

    pub(in crate::file_system) fn beginning(self, now: UnixMs) -> Retention {
        Retention { mode: self.mode(), until: UnixMs(now.0 + BRIEF_MS.max(u64::from(self.days) * DAY_MS)) }
    }

    pub(in crate::file_system) fn as_default(self) -> DefaultRetention {
        let (count, unit) = match self.days {
            days if days.is_multiple_of(365) => (days / 365, RetentionUnit::Years),
            days => (days, RetentionUnit::Days),
        };
        DefaultRetention { mode: self.mode(), count, unit }
    }
}

impl Protection {
    pub(in crate::file_system) fn beginning(self, now: UnixMs) -> ObjectLock {
        let retention = self.term.map(|term| term.beginning(now));
        ObjectLock { retention, has_legal_hold: self.has_legal_hold }
    }
}

impl BucketAction {
    pub(in crate::file_system) fn to_protocol(self) -> VersioningAction {
        match self {
            BucketAction::Enable => VersioningAction::Enable,
            BucketAction::Suspend => VersioningAction::Suspend,
            BucketAction::TurnOff => VersioningAction::TurnOff,
            BucketAction::Lock(term) => {
                VersioningAction::SetObjectLock { default_retention: term.map(Term::as_default) }
            }
            BucketAction::LimitCompliance { days } => {
                VersioningAction::LimitCompliance { max_ms: u64::from(days) * DAY_MS }
            }
        }
    }
}

impl KeyAction {
    /// Returns the condition of a removal.
    pub(in crate::file_system) fn condition(self) -> RemoveIf {
        match self {
            KeyAction::RemoveIfNoncurrent => RemoveIf::Noncurrent,
            KeyAction::RemoveIfLoneMarker => RemoveIf::LoneMarker,
            _ => RemoveIf::Always,
        }
    }
}
