//! The retention and the legal hold of a version.

use std::time::{Duration, UNIX_EPOCH};

use axum::http::{Extensions, StatusCode};
use cairn_client::{
    FileStatus, ObjectLock, Retention, RetentionMode, UnixMs, VersionAction, VersionChange, VersionId,
    VersionOutcome, Versioning,
};
use s3s::dto::*;
use s3s::{S3Error, S3Request, S3Result, s3_error};

use super::reading::marker_not_allowed;
use super::{no_such_version, version_of};
use crate::access::actions::{GET_LEGAL_HOLD, GET_RETENTION};
use crate::access::decision::Target;
use crate::access::operations::Feature;
use crate::access::{Caller, User};
use crate::errors::{custom, no_object_lock, s3_error_for};
use crate::names::ObjectPath;
use crate::responses::{ApiResult, respond};
use crate::uploads::parts::now_ms;

/// The headers and form fields that lock a new version, and the feature that each is part of.
pub(crate) const LOCK_HEADERS: [(&str, Feature); 3] = [
    ("x-amz-object-lock-mode", Feature::Retention),
    ("x-amz-object-lock-retain-until-date", Feature::Retention),
    ("x-amz-object-lock-legal-hold", Feature::LegalHold),
];
/// The end of the year 9999. Clients cannot parse a later date.
const LAST_DATE_MS: u64 = 253_402_300_799_999;

pub(crate) fn is_lock_header(name: &str) -> bool {
    LOCK_HEADERS.iter().any(|(known, _)| *known == name)
}

pub(super) fn parse_mode(text: &str) -> Option<RetentionMode> {
    [RetentionMode::Governance, RetentionMode::Compliance].into_iter().find(|mode| mode_name(*mode) == text)
}

pub(super) fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => ObjectLockMode::GOVERNANCE,
        RetentionMode::Compliance => ObjectLockMode::COMPLIANCE,
    }
}

fn parse_hold(text: &str) -> Option<bool> {
    [true, false].into_iter().find(|is_on| hold_status(*is_on).as_str() == text)
}

fn hold_status(is_on: bool) -> ObjectLockLegalHoldStatus {
    let status = if is_on { ObjectLockLegalHoldStatus::ON } else { ObjectLockLegalHoldStatus::OFF };
    ObjectLockLegalHoldStatus::from_static(status)
}

fn date_of(retention: Retention) -> Timestamp {
    (UNIX_EPOCH + Duration::from_millis(retention.until.0.min(LAST_DATE_MS))).into()
}

/// Parses a mode and a date. `invalid` builds the error for a value that S3's schema forbids.
fn parse_retention(
    mode: Option<&str>,
    date: Option<&Timestamp>,
    invalid: fn(&str) -> S3Error,
) -> S3Result<Option<Retention>> {
    let (mode, date) = match (mode, date) {
        (None, None) => return Ok(None),
        (Some(mode), Some(date)) => (mode, date),
        _ => return Err(invalid("a retention needs both a mode and a date")),
    };
    let mode = parse_mode(mode).ok_or_else(|| invalid("the mode must be GOVERNANCE or COMPLIANCE"))?;
    let mut seconds = Vec::new();
    date.format(TimestampFormat::EpochSeconds, &mut seconds).map_err(|_| invalid("the date is invalid"))?;
    let seconds: f64 = String::from_utf8_lossy(&seconds).parse().unwrap_or_default();
    let until = UnixMs(((seconds * 1000.0).round() as u64).min(LAST_DATE_MS));
    if until.0 <= now_ms() {
        return Err(s3_error!(InvalidArgument, "the retain-until date must be in the future"));
    }
    Ok(Some(Retention { mode, until }))
}

/// Parses the lock headers of a request that stores an object.
macro_rules! requested_lock {
    ($input:expr) => {
        $crate::versions::locks::parse_headers(
            $input.object_lock_mode.as_ref(),
            $input.object_lock_retain_until_date.as_ref(),
            $input.object_lock_legal_hold_status.as_ref(),
        )
    };
}
pub(crate) use requested_lock;

pub(crate) fn parse_headers(
    mode: Option<&ObjectLockMode>,
    date: Option<&Timestamp>,
    hold: Option<&ObjectLockLegalHoldStatus>,
) -> S3Result<Option<ObjectLock>> {
    let invalid = |reason: &str| s3_error!(InvalidArgument, "invalid x-amz-object-lock headers: {reason}");
    let retention = parse_retention(mode.map(ObjectLockMode::as_str), date, invalid)?;
    let hold = hold.map(|hold| parse_hold(hold.as_str()).ok_or_else(|| invalid("a hold must be ON or OFF")));
    let hold = hold.transpose()?;
    let lock = ObjectLock { retention, has_legal_hold: hold == Some(true) };
    Ok((retention.is_some() || hold.is_some()).then_some(lock))
}

/// Checks a lock against the state of its bucket, as the master will once the body has arrived.
fn check_fits(lock: ObjectLock, bucket: Option<Versioning>) -> S3Result<()> {
    let max_ms = bucket.filter(|bucket| bucket.has_object_lock).ok_or_else(no_object_lock)?.max_compliance_ms;
    match lock.retention {
        Some(Retention { mode: RetentionMode::Compliance, until })
            if until.0.saturating_sub(now_ms()) > max_ms =>
        {
            Err(s3_error!(
                InvalidArgument,
                "a compliance retention in this bucket can last at most {} days; an administrator can raise that with \
                 `cairn admin s3-versioning --max-compliance`",
                max_ms as f64 / 86_400_000.0
            ))
        }
        _ => Ok(()),
    }
}

/// The values of the lock headers in a response to GET or HEAD.
pub(crate) type LockHeaders = (Option<ObjectLockMode>, Option<Timestamp>, Option<ObjectLockLegalHoldStatus>);

impl User {
    /// Checks that a new object can get the requested lock. Returns the lock, unless it protects nothing.
    pub(crate) async fn check_lock(
        &self,
        object: &ObjectPath,
        requested: Option<ObjectLock>,
    ) -> S3Result<Option<ObjectLock>> {
        let Some(lock) = requested else { return Ok(None) };
        if check_fits(lock, self.versioning()).is_err() {
            check_fits(lock, Box::pin(self.current_versioning(&object.bucket)).await?)?;
        }
        let lock = requested.filter(|lock| *lock != ObjectLock::default());
        if lock.is_some() && object.is_directory {
            return Err(not_lockable());
        }
        Ok(lock)
    }

    /// Returns as much of an object's lock as the sender may read.
    pub(crate) fn lock_headers(&self, object: &ObjectPath, status: &FileStatus) -> LockHeaders {
        let lock = self.lock_of(object, status);
        let retention = lock.retention.filter(|_| self.is_permitted(&GET_RETENTION, object.key()));
        let shows_hold = lock.has_legal_hold && self.is_permitted(&GET_LEGAL_HOLD, object.key());
        (
            retention.map(|retention| ObjectLockMode::from_static(mode_name(retention.mode))),
            retention.map(date_of),
            shows_hold.then(|| hold_status(true)),
        )
    }

    /// Returns the lock of a readable version. That of a link's target, or in a snapshot, does not protect
    /// the key.
    fn lock_of(&self, object: &ObjectPath, status: &FileStatus) -> ObjectLock {
        let is_own = status.path == object.path || self.is_noncurrent(object, status);
        if is_own && !object.leads_into_snapshot(status) {
            version_of(status).lock
        } else {
            ObjectLock::default()
        }
    }
}

fn not_lockable() -> S3Error {
    s3_error!(InvalidRequest, "a key that ends with a slash, or is in a snapshot, cannot be locked")
}

fn malformed(reason: &str) -> S3Error {
    s3_error!(MalformedXML, "{reason}")
}

fn no_retention() -> S3Error {
    custom("NoSuchObjectLockConfiguration", StatusCode::NOT_FOUND, "this configuration does not exist")
}

/// Whether a request asks to bypass governance retention, and may. Tools send the header for every deletion, so
/// without the permission it is only ineffective.
pub(crate) async fn bypasses(caller: &Caller, user: &User, key: &str, header: Option<bool>) -> bool {
    header == Some(true) && caller.require(user, Feature::Bypass, Target::Object(key)).await.is_ok()
}

async fn read_lock(request: &Extensions, bucket: &str, key: &str) -> S3Result<ObjectLock> {
    let user = User::of(request)?;
    // Released gateways respond like this for every bucket.
    check_fits(ObjectLock::default(), Some(user.versioning().ok_or_else(no_retention)?))?;
    let object = user.root.object_path(bucket, key)?;
    let (status, _) = user.readable_version(&object).await?;
    Ok(user.lock_of(&object, &status))
}

/// Applies the action that `action_for` returns for the version that a request names, or else the newest.
async fn change_lock(
    user: &User,
    object: &ObjectPath,
    action_for: impl FnOnce(VersionId) -> VersionAction + Send,
) -> S3Result<()> {
    check_fits(ObjectLock::default(), user.versioning())?;
    if !object.can_have_versions() {
        return Err(not_lockable());
    }
    let missing =
        || user.version().map_or_else(|| s3_error!(NoSuchKey, "no such object"), |_| no_such_version());
    let status = user.stat_version(object, user.version()).await?;
    let id = status.as_ref().map(|status| version_of(status).id());
    user.check_control(object, id.or(user.version())).await?;
    let (status, id) = status.zip(id).ok_or_else(missing)?;
    if version_of(&status).is_marker {
        return Err(marker_not_allowed(&status));
    }
    let change = VersionChange { key: object.key().to_owned(), action: action_for(id) };
    match user.change_version(&object.bucket, change).await? {
        VersionOutcome::Done { .. } => Ok(()),
        VersionOutcome::Absent => Err(missing()),
        VersionOutcome::Refused(error) => Err(s3_error_for(error.into(), &object.bucket)),
    }
}

pub(crate) async fn get_retention(
    req: S3Request<GetObjectRetentionInput>,
) -> ApiResult<GetObjectRetentionOutput> {
    let lock = read_lock(&req.extensions, &req.input.bucket, &req.input.key).await?;
    let retention = lock.retention.ok_or_else(no_retention)?;
    let mode = Some(ObjectLockRetentionMode::from_static(mode_name(retention.mode)));
    let retention = Some(ObjectLockRetention { mode, retain_until_date: Some(date_of(retention)) });
    respond(GetObjectRetentionOutput { retention })
}

pub(crate) async fn put_retention(
    req: S3Request<PutObjectRetentionInput>,
) -> ApiResult<PutObjectRetentionOutput> {
    let input = req.input;
    let user = User::of(&req.extensions)?;
    let object = user.root.object_path(&input.bucket, &input.key)?;
    let document = input.retention.ok_or_else(|| malformed("the request has no Retention"))?;
    let mode = document.mode.as_ref().map(ObjectLockRetentionMode::as_str);
    let retention = parse_retention(mode, document.retain_until_date.as_ref(), malformed)?;
    let caller = Caller::of(&req.extensions)?;
    let bypasses_governance = bypasses(&caller, &user, &input.key, input.bypass_governance_retention).await;
    let action = |version| VersionAction::SetRetention { version, retention, bypasses_governance };
    change_lock(&user, &object, action).await?;
    respond(PutObjectRetentionOutput::default())
}

pub(crate) async fn get_legal_hold(
    req: S3Request<GetObjectLegalHoldInput>,
) -> ApiResult<GetObjectLegalHoldOutput> {
    let lock = read_lock(&req.extensions, &req.input.bucket, &req.input.key).await?;
    let status = Some(hold_status(lock.has_legal_hold));
    respond(GetObjectLegalHoldOutput { legal_hold: Some(ObjectLockLegalHold { status }) })
}

pub(crate) async fn put_legal_hold(
    req: S3Request<PutObjectLegalHoldInput>,
) -> ApiResult<PutObjectLegalHoldOutput> {
    let input = req.input;
    let user = User::of(&req.extensions)?;
    let object = user.root.object_path(&input.bucket, &input.key)?;
    let is_on = input.legal_hold.and_then(|hold| parse_hold(hold.status?.as_str()));
    let is_on = is_on.ok_or_else(|| malformed("the Status of a LegalHold must be ON or OFF"))?;
    if !is_on {
        Caller::of(&req.extensions)?.require(&user, Feature::Release, Target::Object(&input.key)).await?;
    }
    change_lock(&user, &object, |version| VersionAction::SetLegalHold { version, is_on }).await?;
    respond(PutObjectLegalHoldOutput::default())
}
