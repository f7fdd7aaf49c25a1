//! Protobuf conversions of versions and locks.

use super::{ConvertError, Wire, plain_enum, record, required, variants};
use crate::message::{
    DefaultRetention, ObjectLock, ObjectVersion, RemoveIf, Retention, RetentionMode, RetentionUnit,
    VersionAction, VersionChange, VersionOutcome, Versioning, VersioningAction,
};
use crate::wire::proto;

plain_enum!(RetentionMode = proto::RetentionMode { Governance, Compliance });
plain_enum!(RetentionUnit = proto::RetentionUnit { Days, Years });
plain_enum!(RemoveIf = proto::RemoveIf { Always, Noncurrent, LoneMarker });

record!(Retention = proto::Retention { mode, until });
record!(ObjectLock = proto::ObjectLock { retention, has_legal_hold });
record!(DefaultRetention = proto::DefaultRetention { mode, count, unit });
record!(
    Versioning = proto::Versioning { is_suspended, has_object_lock, default_retention, max_compliance_ms }
);
record!(ObjectVersion = proto::ObjectVersion { sequence, is_null, is_marker, lock, is_latest });
record!(VersionChange = proto::VersionChange { key, action });

variants! {
    VersioningAction = proto::VersioningAction, proto::versioning_action::Body;
    unit Enable, Suspend, TurnOff;
    value ;
    SetObjectLock(proto::versioning_action::SetObjectLock) { default_retention }
    LimitCompliance(proto::versioning_action::LimitCompliance) { max_ms }
}

variants! {
    VersionAction = proto::VersionAction, proto::version_action::Body;
    unit ;
    value ;
    Delete(proto::version_action::Delete) { only }
    Remove(proto::version_action::Remove) { version, condition, bypasses_governance }
    SetRetention(proto::version_action::SetRetention) { version, retention, bypasses_governance }
    SetLegalHold(proto::version_action::SetLegalHold) { version, is_on }
}

variants! {
    VersionOutcome = proto::VersionOutcome, proto::version_outcome::Body;
    unit Absent;
    value Refused;
    Done(proto::version_outcome::Done) { version, is_marker }
}
