//! The parts that the S3 operations on bucket settings share.

use std::collections::BTreeSet;

use axum::http::Extensions;
use s3s::dto::{
    BucketLifecycleConfiguration, ExpirationStatus, LifecycleRule,
    TransitionDefaultMinimumObjectSize as MinimumSize,
};
use s3s::{S3Result, s3_error};

use super::storage::{Documents, Stamped, directory_of, from_xml, to_xml};
use crate::access::User;
use crate::access::policy::Policy;
use crate::errors::s3_error_for;
use crate::ids;
use crate::lifecycle::rules::{Rules, mistake_in};
use crate::store::Store;

/// The number of chunkservers below which no erasure code fits.
const MIN_SERVERS_FOR_TRANSITION: usize = 5;
/// Ends a stored lifecycle document whose minimum object size is not the default. It is a comment, because
/// gateways of earlier releases refuse settings with an unknown field.
const SIZE_VARIES: &str = "<!--varies_by_storage_class-->";

impl Store {
    /// Returns the current settings of a request's bucket. Tools read a setting back right after they set it,
    /// perhaps through another gateway, so this bypasses the cache.
    pub(crate) async fn documents(&self, request: &Extensions) -> S3Result<Documents> {
        let directory = User::of(request)?.admitted_bucket()?.status.node;
        Ok(self.buckets.load(directory).await.map_err(|error| s3_error_for(error, ""))?.documents)
    }

    /// Changes the settings of a request's bucket.
    pub(crate) async fn configure(
        &self,
        request: &Extensions,
        change: impl Fn(&mut Documents) + Send,
    ) -> S3Result<()> {
        let directory = User::of(request)?.admitted_bucket()?.status.node;
        self.buckets.update(directory, change).await
    }

    /// Sets or deletes the policy of a request's bucket.
    pub(crate) async fn set_policy(&self, request: &Extensions, policy: Option<Stamped>) -> S3Result<()> {
        let directory = User::of(request)?.admitted_bucket()?.status.node;
        self.buckets.set_policy(directory, policy).await
    }

    /// Validates lifecycle rules, gives an id to those that lack one, and returns the document to store.
    pub(crate) async fn lifecycle_document(
        &self,
        mut configuration: BucketLifecycleConfiguration,
        minimum_size: Option<MinimumSize>,
    ) -> S3Result<String> {
        let suffix = match minimum_size.as_ref().map(MinimumSize::as_str) {
            None | Some(MinimumSize::ALL_STORAGE_CLASSES_128K) => "",
            Some(MinimumSize::VARIES_BY_STORAGE_CLASS) => SIZE_VARIES,
            Some(other) => {
                return Err(s3_error!(
                    InvalidArgument,
                    "x-amz-transition-default-minimum-object-size cannot be {other:?}"
                ));
            }
        };
        if let Some(reason) = mistake_in(&configuration) {
            return Err(s3_error!(MalformedXML, "{reason}"));
        }
        for rule in
            configuration.rules.iter_mut().filter(|rule| rule.id.as_ref().is_none_or(String::is_empty))
        {
            rule.id = Some(ids::random_name()?);
        }
        if Rules::new(&configuration)?.transitions().next().is_some() {
            let status = self.cluster.status().await.map_err(|error| s3_error_for(error, ""))?;
            let live = status.servers.iter().filter(|server| server.live).count();
            if live < MIN_SERVERS_FOR_TRANSITION {
                return Err(s3_error!(
                    InvalidRequest,
                    "a Transition needs erasure coding, and so {MIN_SERVERS_FOR_TRANSITION} chunkservers, but the \
                     cluster has {live}"
                ));
            }
        }
        Ok(to_xml(&configuration)? + suffix)
    }

    /// Returns the stored lifecycle rules of a request's bucket. Void rules are `Disabled`, the only status
    /// with which S3 can say that no pass applies them.
    pub(crate) async fn effective_rules(
        &self,
        request: &Extensions,
        stored: &Stamped,
    ) -> S3Result<Vec<LifecycleRule>> {
        let mut rules = from_xml::<BucketLifecycleConfiguration>(&stored.text)?.rules;
        let owner = stored.identity();
        let is_void = owner.user != User::of(request)?.admitted_bucket()?.status.owner
            || self.keys.current(&owner).await.map_err(|error| s3_error_for(error, ""))?.is_none();
        if is_void {
            for rule in &mut rules {
                rule.status = ExpirationStatus::from_static(ExpirationStatus::DISABLED);
            }
        }
        Ok(rules)
    }

    /// Returns the first mistake in a policy. Without one, warns of denied users that do not exist yet.
    async fn review_policy(&self, policy: &Policy, bucket: &str) -> cairn_client::Result<Option<String>> {
        let denied = policy.denied_users();
        let known = if denied.is_empty() { BTreeSet::new() } else { self.keys.known_users().await? };
        let mistake = policy.mistake(&known);
        let unknown: Vec<_> = denied.into_iter().filter(|user| !known.contains(*user)).collect();
        if mistake.is_none() && !unknown.is_empty() {
            tracing::warn!(
                "S3: a Deny in the policy of the bucket {bucket} names the unknown users {unknown:?}: \
                 check the spelling, unless they will get access keys later"
            );
        }
        Ok(mistake)
    }

    /// Validates a new policy, more strictly than a stored one.
    pub(crate) async fn check_policy(&self, document: &Stamped) -> S3Result<()> {
        let reason = match Policy::parse(&document.text, &document.bucket) {
            Ok(policy) => self
                .review_policy(&policy, &document.bucket)
                .await
                .map_err(|error| s3_error_for(error, ""))?,
            Err(reason) => Some(reason),
        };
        reason.map_or(Ok(()), |reason| Err(s3_error!(MalformedPolicy, "{reason}")))
    }

    /// Logs the stored settings that would be rejected now. They stay in force.
    pub(crate) async fn warn_of_mistakes(&self) -> cairn_client::Result<()> {
        for file in self.buckets.files().await? {
            if file.path.contains('.') {
                continue;
            }
            let Some(directory) = directory_of(&file.path) else { continue };
            let Ok(settings) = self.buckets.load(directory).await else { continue };
            if let (Some((policy, _)), Some(Stamped { bucket, .. })) =
                (&settings.policy, &settings.documents.policy)
                && let Some(reason) = self.review_policy(policy, bucket).await?
            {
                tracing::warn!(
                    "S3: a Deny in the policy of the bucket {bucket} may protect nothing: {reason}"
                );
            }
            if let Some(Stamped { bucket, text, .. }) = &settings.documents.lifecycle
                && let Some(reason) = from_xml(text).ok().as_ref().and_then(mistake_in)
            {
                tracing::warn!(
                    "S3: a lifecycle rule of the bucket {bucket} applies to all objects: {reason}"
                );
            }
        }
        Ok(())
    }
}

/// Returns the minimum object size with which lifecycle rules were set. For `STANDARD_IA`, both values mean
/// the same, but Terraform waits until it reads its value back.
pub(crate) fn minimum_size(rules: &Stamped) -> MinimumSize {
    MinimumSize::from_static(if rules.text.ends_with(SIZE_VARIES) {
        MinimumSize::VARIES_BY_STORAGE_CLASS
    } else {
        MinimumSize::ALL_STORAGE_CLASSES_128K
    })
}

/// Stamps a document with the name and the current owner of the request's bucket.
pub(crate) fn stamped(request: &Extensions, bucket: String, text: String) -> S3Result<Stamped> {
    let user = User::of(request)?;
    let status = &user.admitted_bucket()?.status;
    let groups = if user.name == status.owner { user.groups.clone() } else { vec![status.group.clone()] };
    Ok(Stamped { text, bucket, owner: status.owner.clone(), groups })
}
