//! Applies the decision to a request: fetches the bucket and its settings, and chooses the user to run as.

use std::sync::Arc;

use axum::http::Extensions;
use cairn_client::{Identity, VersionId};
use cairn_core_types::message::is_reserved_key;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

use super::actions::{Action, Effect, Needs, PUT_OBJECT};
use super::decision::{Refusal, Requester, Target, Verdict, decide};
use super::operations::{Feature, Operation};
use super::user::{Grant, User};
use crate::buckets::Bucket;
use crate::conditions::Conditions;
use crate::errors::{is_denied, s3_error_for};
use crate::keys::NOBODY;
use crate::names::{MAX_KEY, is_in_history};
use crate::permissions::READ;
use crate::store::Store;
use crate::versions::reading::Attribute;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acting {
    AsOwner,
    AsCaller,
}

/// The authenticated sender of a request, before any action has been permitted.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    store: Store,
    pub(crate) requester: Arc<Requester>,
    operation: &'static Operation,
    /// The multipart upload that the request names.
    upload: Option<String>,
}

/// Whether the target is a key that only a bucket without versioning can have.
fn is_reserved(target: Target<'_>) -> bool {
    matches!(target, Target::Object(key) if is_reserved_key(key))
}

fn is_history(target: Target<'_>) -> bool {
    matches!(target, Target::Object(key) if is_in_history(key))
}

impl From<Refusal> for S3Error {
    fn from(refusal: Refusal) -> S3Error {
        let reason = match refusal {
            Refusal::NoSuchBucket => return s3_error!(NoSuchBucket, "no such bucket"),
            Refusal::PolicyMissing => {
                return s3_error!(
                    ServiceUnavailable,
                    "this bucket's policy has a Deny and is missing here, because the bucket is a mirror or \
                     a copy, or its settings were deleted: its owner or root must set the policy again \
                     with PutBucketPolicy, or drop it with DeleteBucketPolicy unless this is a standby"
                );
            }
            Refusal::LacksRight(right) => {
                return s3_error!(AccessDenied, "this access key does not have the right {}", right.name());
            }
            Refusal::NeedsKey => "an access key is required; anonymous clients can only read public buckets",
            Refusal::OtherBucket => "this access key is limited to another bucket",
            Refusal::OutsidePrefix => "this access key is limited to another prefix",
            Refusal::DeniedByPolicy => "the bucket policy denies this request",
            Refusal::LacksPermission(Needs::Listing) => "you do not have permission to list this bucket",
            Refusal::LacksPermission(Needs::Ownership) => "you do not own this bucket",
            Refusal::LacksPermission(Needs::Key | Needs::Entry) => "you do not have access to this bucket",
        };
        s3_error!(AccessDenied, "{reason}")
    }
}

impl Caller {
    pub(crate) fn new(
        store: Store,
        requester: Requester,
        operation: &'static Operation,
        upload: Option<String>,
    ) -> Caller {
        Caller { store, requester: Arc::new(requester), operation, upload }
    }

    /// Returns the caller that admission attached to a request.
    pub(crate) fn of(request: &Extensions) -> S3Result<Caller> {
        request.get().cloned().ok_or_else(|| s3_error!(AccessDenied, "the request has no authorized caller"))
    }

    fn identity(&self) -> Identity {
        let anonymous = || Identity { user: NOBODY.into(), groups: Vec::new() };
        self.requester.identity.clone().unwrap_or_else(anonymous)
    }

    /// Permits an action that does not concern an existing bucket.
    pub(crate) fn authorize_without_bucket(&self, action: Action, name: Option<&str>) -> S3Result<User> {
        match decide(&self.requester, &action, name, None, Target::Bucket) {
            Verdict::Refuse(refusal) => Err(refusal.into()),
            _ => Ok(User::new(&self.store, self.identity(), None)),
        }
    }

    /// Permits all actions that the request needs with these features, and returns the user as whom it runs.
    pub(crate) async fn authorize(
        &self,
        name: &str,
        target: Target<'_>,
        features: &[Feature],
    ) -> S3Result<User> {
        let bucket = self.bucket_for(self.operation.main_action(features), name, target).await?;
        self.authorize_in(name, &bucket, target, features).await
    }

    /// Like `authorize`, for a bucket that has been fetched.
    pub(crate) async fn authorize_in(
        &self,
        name: &str,
        bucket: &Arc<Bucket>,
        target: Target<'_>,
        features: &[Feature],
    ) -> S3Result<User> {
        let action = self.operation.main_action(features);
        let user = self.choose_user(action, name, bucket, target, Feature::version_in(features)).await?;
        for feature in features {
            self.require(&user, *feature, target).await?;
        }
        Ok(user)
    }

    /// Permits reading the source of a copy, and returns the user as whom it is read.
    pub(crate) async fn authorize_source(
        &self,
        name: &str,
        key: &str,
        version: Option<VersionId>,
    ) -> S3Result<User> {
        let action = self.operation.action_for(Feature::Source);
        let action = action.ok_or_else(|| s3_error!(AccessDenied, "this operation has no source"))?;
        let action = if version.is_some() { action.on_version() } else { action };
        let target = Target::Object(key);
        let bucket = self.bucket_for(action, name, target).await?;
        self.choose_user(action, name, &bucket, target, version).await
    }

    /// Permits the additional action, if any, that a feature needs in a request that runs as `user`.
    pub(crate) async fn require(&self, user: &User, feature: Feature, target: Target<'_>) -> S3Result<()> {
        let Some(action) = self.operation.action_for(feature) else { return Ok(()) };
        let grant = user.grant()?;
        let action = grant.on_same_version(action);
        let is_permitted = match grant.verdict(&action, target) {
            Verdict::Refuse(Refusal::DeniedByPolicy) => {
                return Err(s3_error!(AccessDenied, "the bucket policy denies s3:{}", action.name));
            }
            Verdict::Refuse(Refusal::LacksPermission(_)) => false,
            Verdict::Refuse(refusal) => return Err(refusal.into()),
            // The master sees only the owner, whose permissions the policy has not lent for this action.
            Verdict::AsCaller if grant.is_as_owner => {
                let sender = User::new(&self.store, self.identity(), None);
                // The sender's access to the current version says nothing about another.
                action.effect == Effect::ReadsObject
                    && (grant.version.is_none() || user.versioning().is_none())
                    && Box::pin(self.has_own_access(&sender, action, &grant.name, target)).await
            }
            _ => true,
        };
        if is_permitted {
            Ok(())
        } else {
            Err(s3_error!(
                AccessDenied,
                "this request also needs s3:{}, which the bucket policy does not allow",
                action.name
            ))
        }
    }

    /// Returns the bucket, unless the action is refused.
    pub(crate) async fn bucket_for(
        &self,
        action: Action,
        name: &str,
        target: Target<'_>,
    ) -> S3Result<Arc<Bucket>> {
        let verdict = |bucket: Option<&Bucket>| decide(&self.requester, &action, Some(name), bucket, target);
        let buckets = &self.store.buckets;
        let has_key = self.requester.identity.is_some();
        if has_key
            && action.accepts_cached_bucket()
            && target != Target::UnknownObjects
            && !is_reserved(target)
            && let Some(bucket) = buckets.cached(name)
            && verdict(Some(&bucket)) == Verdict::AsCaller
        {
            return Ok(bucket);
        }
        let client = if has_key {
            self.store.cluster.with_identity(self.identity())
        } else {
            self.store.cluster.clone()
        };
        let bucket = match buckets.fetch(&client, name).await {
            // A policy can admit a user who may not search the directories above the bucket.
            Err(error) if is_denied(&error) => {
                let found = buckets
                    .fetch(&self.store.cluster, name)
                    .await
                    .map_err(|error| s3_error_for(error, ""))?;
                let unreachable_bucket = found.ok_or_else(|| s3_error_for(error, ""))?;
                Some(Arc::new(Bucket { is_reachable: false, ..Bucket::clone(&unreachable_bucket) }))
            }
            found => found.map_err(|error| s3_error_for(error, ""))?,
        };
        // This bounds the time spent on matching patterns.
        if let Target::Listing { prefix, delimiter } = target
            && prefix.len().max(delimiter.len()) > MAX_KEY
            && bucket.as_ref().is_some_and(|bucket| bucket.settings.policy.is_some())
        {
            return Err(s3_error!(AccessDenied, "a prefix or delimiter can have at most {MAX_KEY} bytes"));
        }
        match (verdict(bucket.as_deref()), bucket) {
            (Verdict::Refuse(refusal), _) => Err(refusal.into()),
            (_, bucket) => bucket.ok_or_else(|| Refusal::NoSuchBucket.into()),
        }
    }

    /// Permits one action, and returns the user as whom it runs.
    async fn choose_user(
        &self,
        action: Action,
        name: &str,
        bucket: &Arc<Bucket>,
        target: Target<'_>,
        version: Option<VersionId>,
    ) -> S3Result<User> {
        let user = |identity, acting: Acting| {
            let requester = self.requester.clone();
            let bucket = bucket.clone();
            let grant = Grant {
                requester,
                action,
                name: name.to_owned(),
                bucket,
                is_as_owner: acting == Acting::AsOwner,
                version,
            };
            User::new(&self.store, identity, Some(grant))
        };
        match decide(&self.requester, &action, Some(name), Some(bucket), target) {
            Verdict::Refuse(refusal) => return Err(refusal.into()),
            // Other reserved names may be older than the versioning, and must stay readable and removable.
            _ if (is_history(target) || is_reserved(target) && action.name == PUT_OBJECT.name)
                && bucket.status.versioning.is_some() =>
            {
                return Err(s3_error!(
                    InvalidArgument,
                    "invalid key: a versioned bucket reserves the names .cairn-versions and .cairn-version-*"
                ));
            }
            Verdict::AsCaller => return Ok(user(self.identity(), Acting::AsCaller)),
            Verdict::AsCallerOrOwner => {
                let caller = user(self.identity(), Acting::AsCaller);
                if caller.name == bucket.status.owner
                    || self.has_own_access(&caller, action, name, target).await
                {
                    return Ok(caller);
                }
            }
            Verdict::AsOwner => {}
        }
        let owner = match &bucket.settings.policy {
            Some((_, grantor)) => {
                self.store.keys.current(grantor).await.map_err(|error| s3_error_for(error, ""))?
            }
            None => None,
        };
        let revoked =
            || s3_error!(AccessDenied, "the bucket policy grants nothing, because the owner was revoked");
        Ok(user(owner.ok_or_else(revoked)?, Acting::AsOwner))
    }

    /// Whether the caller's own permissions inside the bucket suffice. Other errors are left to the request.
    async fn has_own_access(&self, user: &User, action: Action, bucket: &str, target: Target<'_>) -> bool {
        let is_other_error = |error: S3Error| *error.code() != S3ErrorCode::AccessDenied;
        let key = match target {
            Target::Bucket | Target::UnknownObjects => return true,
            Target::Object(key) => key,
            Target::Listing { prefix, .. } => prefix.rfind('/').map_or("", |at| &prefix[..=at]),
        };
        let Ok(object) = user.root.object_path(bucket, key) else { return true };
        match action.effect {
            Effect::OnBucket => true,
            Effect::Lists => match user.cluster.stat(&object.path).await {
                Ok(directory) => user.may(&directory, READ),
                Err(error) => !is_denied(&error),
            },
            Effect::WritesName | Effect::ChangesLock
                if user.has_history(&object)
                    && (action.effect == Effect::ChangesLock || user.version().is_some()) =>
            {
                user.check_control(&object, user.version()).await.map_or_else(is_other_error, |()| true)
            }
            Effect::WritesName | Effect::ChangesLock => user
                .check_destination(&object, &Conditions::default())
                .await
                .map_or_else(is_other_error, |_| true),
            // An upload continues as the user as whom it began.
            Effect::OnUpload => self.upload.as_ref().is_none_or(|id| user.holds_upload(id)),
            Effect::ReadsObject | Effect::ChangesTags | Effect::ChangesMode => user
                .readable_version(&object)
                .await
                .map_or_else(is_other_error, |(status, _)| match action.effect {
                    Effect::ChangesTags => user.may_change(&status, Attribute::Tags),
                    Effect::ChangesMode => user.may_change(&status, Attribute::Acl),
                    _ => true,
                }),
        }
    }
}
