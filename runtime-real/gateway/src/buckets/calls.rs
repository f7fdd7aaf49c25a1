//! The parts that the S3 operations on bucket settings share.

use axum::http::Extensions;
use s3s::dto::BucketLifecycleConfiguration;
use s3s::{S3Result, s3_error};

use super::storage::{Documents, Stamped, to_xml};
use crate::access::User;
use crate::errors::refused;
use crate::ids;
use crate::lifecycle::rules::Rules;
use crate::store::Store;

/// The number of chunkservers below which no erasure code fits.
const MIN_SERVERS_FOR_TRANSITION: usize = 5;

impl Store {
    /// Returns the current settings of a request's bucket. Tools read a setting back right after they set it,
    /// perhaps through another gateway, so this bypasses the cache.
    pub(crate) async fn documents(&self, request: &Extensions) -> S3Result<Documents> {
        let directory = User::of(request)?.admitted_bucket()?.status.node;
        Ok(self.buckets.load(directory).await.map_err(|error| refused(error, ""))?.documents)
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

    /// Validates lifecycle rules, gives an id to those that lack one, and returns the document to store.
    pub(crate) async fn lifecycle_document(
        &self,
        mut configuration: BucketLifecycleConfiguration,
    ) -> S3Result<String> {
        for rule in
            configuration.rules.iter_mut().filter(|rule| rule.id.as_ref().is_none_or(String::is_empty))
        {
            rule.id = Some(ids::random_name()?);
        }
        if Rules::new(&configuration)?.transitions().next().is_some() {
            let status = self.cluster.status().await.map_err(|error| refused(error, ""))?;
            let live = status.servers.iter().filter(|server| server.live).count();
            if live < MIN_SERVERS_FOR_TRANSITION {
                return Err(s3_error!(
                    InvalidRequest,
                    "a Transition needs erasure coding, and so {MIN_SERVERS_FOR_TRANSITION} chunkservers, but the \
                     cluster has {live}"
                ));
            }
        }
        to_xml(&configuration)
    }
}

/// Stamps a document with the name and the current owner of the request's bucket.
pub(crate) fn stamped(request: &Extensions, bucket: String, text: String) -> S3Result<Stamped> {
    let user = User::of(request)?;
    let status = &user.admitted_bucket()?.status;
    let groups = if user.name == status.owner { user.groups.clone() } else { vec![status.group.clone()] };
    Ok(Stamped { text, bucket, owner: status.owner.clone(), groups })
}
