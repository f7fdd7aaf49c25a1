//! S3 versioning and object lock: the state of buckets and versions, and the changes to them. Design:
//! `docs/internals/versioning.md`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Display, Formatter};
use core::str::FromStr;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::error::MasterError;
use crate::id::FileId;
use crate::time::UnixMs;

/// The directory in a versioned bucket that holds its noncurrent versions and delete markers.
pub const HISTORY_DIRECTORY: &str = ".cairn-versions";
/// The maximum number of changes in one `ChangeVersions` request.
pub const MAX_VERSION_CHANGES: usize = 1_000;

/// A file in the history is named by this, followed by its version id.
const VERSION_FILE_PREFIX: &str = ".cairn-version-";
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const MAX_ATTRIBUTE_BYTES: usize = 64;

/// Whether a key has a component that a versioned bucket reserves for its history.
pub fn is_reserved_key(key: &str) -> bool {
    key.split('/').any(|name| name == HISTORY_DIRECTORY || name.starts_with(VERSION_FILE_PREFIX))
}

/// Returns the part of a version's object metadata that cannot change: its first line.
pub fn fixed_metadata(notes: &str) -> &str {
    notes.split_once('\n').map_or(notes, |(first, _)| first)
}

/// Identifies one version of a key. Later versions have higher numbers, but their texts sort first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VersionId(pub u64);

impl VersionId {
    /// The id of a version that was stored before versioning was enabled, or while it was suspended.
    pub const NULL: VersionId = VersionId(0);

    /// Returns the name of this version's file in the history.
    pub fn file_name(self) -> String {
        format!("{VERSION_FILE_PREFIX}{self}")
    }

    /// The inverse of [`VersionId::file_name`].
    pub fn of_file_name(name: &str) -> Option<VersionId> {
        name.strip_prefix(VERSION_FILE_PREFIX)?.parse().ok()
    }
}

impl Display for VersionId {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if *self == VersionId::NULL { f.write_str("null") } else { write!(f, "{:016x}", !self.0) }
    }
}

/// The text is not a version id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a version id is `null` or 16 hexadecimal digits")]
pub struct InvalidVersionId;

impl FromStr for VersionId {
    type Err = InvalidVersionId;

    fn from_str(text: &str) -> Result<VersionId, InvalidVersionId> {
        if text == "null" {
            return Ok(VersionId::NULL);
        }
        let is_canonical =
            text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let number = u64::from_str_radix(text, 16).ok().filter(|number| is_canonical && *number != u64::MAX);
        number.map(|number| VersionId(!number)).ok_or(InvalidVersionId)
    }
}

/// Which requests can end a retention early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RetentionMode {
    /// A request that bypasses governance can.
    Governance,
    /// No request can, not even root's.
    Compliance,
}

/// Protects a version from removal until a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Retention {
    /// Which requests can end it early.
    pub mode: RetentionMode,
    /// Its end, on the wall clock.
    pub until: UnixMs,
}

/// What protects a version from removal. The default protects nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ObjectLock {
    /// The retention, which may have ended.
    pub retention: Option<Retention>,
    /// A legal hold lasts until it is released.
    pub has_legal_hold: bool,
}

/// The unit in which a [`DefaultRetention`] was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RetentionUnit {
    /// 24 hours.
    Days,
    /// 365 days.
    Years,
}

/// The retention of a bucket's new versions that have none of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DefaultRetention {
    /// Which requests can end it early.
    pub mode: RetentionMode,
    /// Its length, in units.
    pub count: u32,
    /// The unit of `count`.
    pub unit: RetentionUnit,
}

impl DefaultRetention {
    /// Returns the length in milliseconds.
    pub fn duration_ms(self) -> u64 {
        let unit_ms = match self.unit {
            RetentionUnit::Days => DAY_MS,
            RetentionUnit::Years => 365 * DAY_MS,
        };
        unit_ms.saturating_mul(self.count.into())
    }
}

/// The state of a bucket in which versioning has been enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Versioning {
    /// New versions get the id `null`, and replace the previous version with that id.
    pub is_suspended: bool,
    /// Versions can be locked. This is permanent.
    pub has_object_lock: bool,
    /// Only with object lock.
    pub default_retention: Option<DefaultRetention>,
    /// How far ahead a compliance retention may end, in milliseconds.
    pub max_compliance_ms: u64,
}

impl Default for Versioning {
    fn default() -> Versioning {
        Versioning {
            is_suspended: false,
            has_object_lock: false,
            default_retention: None,
            max_compliance_ms: 400 * DAY_MS,
        }
    }
}

impl Versioning {
    /// The extended attribute of the bucket's directory that stores this.
    pub const XATTR: &str = "cairn.versioning";

    /// Returns the value of the extended attribute.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// The inverse of [`Versioning::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Versioning> {
        codec::decode::<_, MAX_ATTRIBUTE_BYTES>(bytes).ok()
    }
}

/// The state of one version. The default is that of a file without one: an unlocked `null` version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ObjectVersion {
    /// Orders the noncurrent versions of a key, and is the id of all but the `null` version.
    pub sequence: u64,
    /// Whether the id is `null`.
    pub is_null: bool,
    /// Whether it is a delete marker.
    pub is_marker: bool,
    /// What protects it.
    pub lock: ObjectLock,
    /// Whether it is the key's newest version. Only `ListVersions` and `StatVersion` set it.
    #[serde(skip)]
    pub is_latest: bool,
}

impl Default for ObjectVersion {
    fn default() -> ObjectVersion {
        let lock = ObjectLock::default();
        ObjectVersion { sequence: 0, is_null: true, is_marker: false, lock, is_latest: false }
    }
}

impl ObjectVersion {
    /// The extended attribute of the version's file that stores this.
    pub const XATTR: &str = "cairn.version";
    /// Leaves room for all later versions.
    pub const MAX_SEQUENCE: u64 = 1 << 62;

    /// Returns the id under which clients know the version.
    pub fn id(&self) -> VersionId {
        if self.is_null { VersionId::NULL } else { VersionId(self.sequence) }
    }

    /// Returns the value of the extended attribute.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// The inverse of [`ObjectVersion::encode`].
    pub fn decode(bytes: &[u8]) -> Option<ObjectVersion> {
        let version: ObjectVersion = codec::decode::<_, MAX_ATTRIBUTE_BYTES>(bytes).ok()?;
        (version.sequence <= 2 * Self::MAX_SEQUENCE && (version.is_null || version.sequence > 0))
            .then_some(version)
    }
}

/// A change of a bucket's [`Versioning`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VersioningAction {
    /// Enables or resumes versioning.
    Enable,
    /// Suspends versioning. It is refused with object lock.
    Suspend,
    /// Makes the bucket an ordinary directory, and moves its history to the trash. It is refused with object
    /// lock.
    TurnOff,
    /// Enables object lock, which needs versioning to be enabled, and replaces the default retention.
    SetObjectLock {
        /// `None` removes it.
        default_retention: Option<DefaultRetention>,
    },
    /// Sets [`Versioning::max_compliance_ms`] of a bucket that has object lock.
    LimitCompliance {
        /// The new limit.
        max_ms: u64,
    },
}

/// When a version is removed. The conditions keep a lifecycle rule from acting on an outdated listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RemoveIf {
    /// Whatever its place among the key's versions.
    Always,
    /// Only if the key has a newer version.
    Noncurrent,
    /// Only if it is a delete marker, and the key's only version.
    LoneMarker,
}

/// What a [`VersionChange`] does to its key. All but `Delete` need root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VersionAction {
    /// Adds a delete marker, also to a key that has no versions. It needs the permission to delete the file.
    Delete {
        /// Only if the current version has this [`FileStatus::id`](super::FileStatus::id).
        only: Option<FileId>,
    },
    /// Moves a version to the trash. If it was the newest, its predecessor becomes current. That fails with
    /// `NotFound` if the key's directory is missing, and with `IsADirectory` or `NotADirectory` if something
    /// is in the way.
    Remove {
        /// The version.
        version: VersionId,
        /// If this does not hold, the change fails with `Changed`.
        condition: RemoveIf,
        /// Ignore a governance retention.
        bypasses_governance: bool,
    },
    /// Replaces a version's retention. One that is in force can only be extended.
    SetRetention {
        /// The version.
        version: VersionId,
        /// `None` removes it.
        retention: Option<Retention>,
        /// Ignore a governance retention.
        bypasses_governance: bool,
    },
    /// Places or releases a legal hold.
    SetLegalHold {
        /// The version.
        version: VersionId,
        /// Whether the hold is placed.
        is_on: bool,
    },
}

/// One change of a `ChangeVersions` request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VersionChange {
    /// The path relative to the bucket.
    pub key: String,
    /// What to do.
    pub action: VersionAction,
}

/// The result of a [`VersionChange`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VersionOutcome {
    /// The change was applied.
    Done {
        /// The version that was added, removed or changed.
        version: VersionId,
        /// Whether that is a delete marker.
        is_marker: bool,
    },
    /// The key has no such version.
    Absent,
    /// Nothing has changed. The error omits the path, because the master retains responses for retries.
    Refused(MasterError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::prelude::*;

    #[test]
    fn attributes_keep_their_bytes() {
        let retention = Some(Retention { mode: RetentionMode::Compliance, until: UnixMs(3) });
        let lock = ObjectLock { retention, has_legal_hold: true };
        let version = ObjectVersion { sequence: 2, is_null: false, lock, ..ObjectVersion::default() };
        assert_eq!(
            version.encode(),
            [2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1]
        );
        let default_retention =
            Some(DefaultRetention { mode: RetentionMode::Governance, count: 7, unit: RetentionUnit::Years });
        let bucket = Versioning {
            is_suspended: false,
            has_object_lock: true,
            default_retention,
            max_compliance_ms: 9,
        };
        assert_eq!(bucket.encode(), [0, 1, 1, 0, 0, 0, 0, 7, 0, 0, 0, 1, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(ObjectVersion::decode(&version.encode()), Some(version));
        assert_eq!(Versioning::decode(&bucket.encode()), Some(bucket));
    }

    #[test]
    fn each_id_has_one_text() {
        for text in ["", "NULL", "ffffffffffffffff", "+fffffffffffff00", "FFFFFFFFFFFFFF00", "ff", "../a"] {
            assert_eq!(text.parse::<VersionId>(), Err(InvalidVersionId), "{text}");
        }
    }

    proptest! {
        #[test]
        fn file_names_round_trip_and_sort_newest_first(older in 1_u64.., newer in 1_u64..) {
            let older = VersionId(older);
            let newer = VersionId(newer);
            prop_assert_eq!(VersionId::of_file_name(&older.file_name()), Some(older));
            prop_assert_eq!(older.cmp(&newer), newer.to_string().cmp(&older.to_string()));
            prop_assert!(older.file_name() < VersionId::NULL.file_name());
        }

        #[test]
        fn attribute_that_decodes_encodes_to_the_same_bytes(bytes in prop::collection::vec(0..3_u8, 0..30)) {
            prop_assert!(ObjectVersion::decode(&bytes).is_none_or(|version| version.encode() == bytes));
            prop_assert!(Versioning::decode(&bytes).is_none_or(|bucket| bucket.encode() == bytes));
        }
    }
}
