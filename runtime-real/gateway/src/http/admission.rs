//! Authorization of S3 calls. `s3s` consults this module before every call, and the call runs as the [`User`]
//! created here; no other code creates one. A call that is not listed in [`Call::named`] is therefore
//! rejected, and every listed call declares the access it needs.
//!
//! Only access to the bucket is checked here. The master checks permissions on paths inside it, because the
//! gateway sends its requests with the user's identity.

use std::sync::Arc;

use axum::http::{Extensions, StatusCode};
use cairn_client::{Cluster, FileStatus, Identity};
use s3s::access::{S3Access, S3AccessContext};
use s3s::{S3Error, S3Result, s3_error};

use super::access_log::LoggedRequest;
use super::hosts::{Hosts, host_of};
use super::plain::Signer;
use crate::errors::{custom, is_missing, refused};
use crate::keys::NOBODY;
use crate::names::Root;
use crate::permissions::{READ, is_open};
use crate::store::Store;
use crate::ttl_cache::TtlCache;

/// The authorized caller of a request.
#[derive(Clone, Debug)]
pub(crate) struct User {
    pub(crate) cluster: Cluster,
    /// A client that acts as root, for the gateway's internal files.
    gateway: Cluster,
    pub(crate) root: Root,
    pub(crate) name: String,
    pub(crate) groups: Vec<String>,
}

impl User {
    /// Returns the user that admission attached to a request.
    pub(crate) fn of(request: &Extensions) -> S3Result<User> {
        request.get().cloned().ok_or_else(|| s3_error!(AccessDenied, "the request has no authorized user"))
    }

    /// Creates the directory for this user's unfinished uploads, unless it exists.
    pub(crate) async fn make_home(&self) -> cairn_client::Result<()> {
        let home = self.root.home(&self.name);
        match self.gateway.mkdir(&home, false, 0o700).await {
            Err(cairn_client::ClientError::Master(cairn_client::MasterError::AlreadyExists(_))) => {}
            made => made?,
        }
        self.gateway.chown(&home, Some(self.name.clone()), None).await
    }
}

/// The access that a call requires.
#[derive(Clone, Copy, PartialEq)]
enum Needs {
    /// Only an access key: the call does not concern an existing bucket.
    Key,
    /// Permission to read or search the bucket's directory.
    Entry,
    /// Like `Entry`, for calls that have no effect until the master has checked search permission on the
    /// bucket's directory. A recently cached check is then enough, which saves the most frequent calls a
    /// request to the master.
    CachedAdmission,
    /// Permission to list the bucket.
    Listing,
    /// Ownership of the bucket, or root.
    Ownership,
}

/// How the gateway handles a call, provided that the caller has the required access.
#[derive(Clone, Copy, PartialEq)]
enum Call {
    Done(Needs),
    /// Also available to anonymous clients if the bucket is public.
    Public(Needs),
    /// Reads a bucket configuration that the gateway never has. S3 defines an error code for each, which
    /// clients expect and tolerate.
    Without(&'static str),
    Refused,
}

impl Call {
    /// Classifies a call. A test compares this with the table in `docs/reference/s3-compatibility.md`.
    fn named(name: &str) -> Call {
        match name {
            "CreateBucket" | "ListBuckets" => Call::Done(Needs::Key),
            "DeleteBucket" => Call::Done(Needs::Ownership),
            "HeadBucket" => Call::Public(Needs::Entry),
            "ListObjects" | "ListObjectsV2" => Call::Public(Needs::Listing),
            "ListObjectVersions" => Call::Done(Needs::Listing),
            "GetObject" | "HeadObject" => Call::Public(Needs::CachedAdmission),
            "DeleteObject" | "PostObject" | "PutObject" => Call::Done(Needs::CachedAdmission),
            "AbortMultipartUpload"
            | "CompleteMultipartUpload"
            | "CopyObject"
            | "CreateMultipartUpload"
            | "DeleteObjectTagging"
            | "DeleteObjects"
            | "GetBucketAccelerateConfiguration"
            | "GetBucketAcl"
            | "GetBucketLocation"
            | "GetBucketLogging"
            | "GetBucketNotificationConfiguration"
            | "GetBucketRequestPayment"
            | "GetBucketVersioning"
            | "GetObjectAcl"
            | "GetObjectAttributes"
            | "GetObjectTagging"
            | "ListMultipartUploads"
            | "ListParts"
            | "PutObjectTagging"
            | "UploadPart"
            | "UploadPartCopy" => Call::Done(Needs::Entry),
            "GetBucketCors" => Call::Without("NoSuchCORSConfiguration"),
            "GetBucketEncryption" => Call::Without("ServerSideEncryptionConfigurationNotFoundError"),
            "GetBucketLifecycleConfiguration" => Call::Without("NoSuchLifecycleConfiguration"),
            "GetBucketOwnershipControls" => Call::Without("OwnershipControlsNotFoundError"),
            "GetBucketPolicy" | "GetBucketPolicyStatus" => Call::Without("NoSuchBucketPolicy"),
            "GetBucketReplication" => Call::Without("ReplicationConfigurationNotFoundError"),
            "GetBucketTagging" => Call::Without("NoSuchTagSet"),
            "GetBucketWebsite" => Call::Without("NoSuchWebsiteConfiguration"),
            "GetObjectLegalHold" | "GetObjectRetention" => Call::Without("NoSuchObjectLockConfiguration"),
            "GetObjectLockConfiguration" => Call::Without("ObjectLockConfigurationNotFoundError"),
            "GetPublicAccessBlock" => Call::Without("NoSuchPublicAccessBlockConfiguration"),
            _ => Call::Refused,
        }
    }

    fn needs(self) -> Needs {
        match self {
            Call::Done(needs) | Call::Public(needs) => needs,
            Call::Without(_) | Call::Refused => Needs::Entry,
        }
    }
}

impl Needs {
    fn check(self, user: &User, bucket: &FileStatus) -> S3Result<()> {
        let (has, why) = match self {
            Needs::Key => return Ok(()),
            Needs::Entry | Needs::CachedAdmission => {
                (user.may_enter(bucket), "you do not have access to this bucket")
            }
            Needs::Listing => (user.may(bucket, READ), "you do not have permission to list this bucket"),
            Needs::Ownership => {
                (user.name == "root" || user.name == bucket.owner, "you do not own this bucket")
            }
        };
        if has { Ok(()) } else { Err(s3_error!(AccessDenied, "{why}")) }
    }
}

pub(super) struct Admission {
    store: Store,
    hosts: Hosts,
    /// Pairs of access key and bucket that recently passed the check.
    passed: TtlCache<()>,
}

fn needs_key() -> S3Error {
    s3_error!(AccessDenied, "an access key is required; anonymous clients can only read public buckets")
}

#[async_trait::async_trait]
impl S3Access for Admission {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let signer = request.extensions_mut().get().map(|Signer(key)| key.clone());
        let logged = request.extensions_mut().get::<Arc<LoggedRequest>>().cloned();
        let key = request.credentials().map(|credentials| credentials.access_key.clone()).or(signer);
        let (name, bucket) = (request.s3_op().name(), request.s3_path().get_bucket_name());
        let call = Call::named(name);
        let user = match (key, bucket, call) {
            (Some(key), ..) => {
                let user = self.acting_for(self.store.keys.find(&key).await?.identity());
                logged.inspect(|logged| logged.is_of(&user.name));
                if let Some(bucket) = bucket {
                    let host = host_of(request.headers(), request.uri()).unwrap_or_default();
                    self.check_bucket((&user, &key), call.needs(), bucket, host).await?;
                }
                user
            }
            (None, Some(bucket), Call::Public(needs)) => self.outsider(needs, bucket).await?,
            (None, ..) => return Err(needs_key()),
        };
        match call {
            Call::Done(_) | Call::Public(_) => drop(request.extensions_mut().insert(user)),
            Call::Without(code) => {
                return Err(custom(code, StatusCode::NOT_FOUND, "this configuration does not exist"));
            }
            Call::Refused => return Err(s3_error!(NotImplemented, "{name} is not supported")),
        }
        Ok(())
    }
}

impl Admission {
    pub(super) fn new(store: Store, hosts: Hosts) -> Admission {
        Admission { store, hosts, passed: TtlCache::default() }
    }

    fn acting_for(&self, identity: Identity) -> User {
        let Store { cluster, root, .. } = &self.store;
        let Identity { user: name, groups } = identity.clone();
        User {
            cluster: cluster.with_identity(identity),
            gateway: cluster.clone(),
            root: root.clone(),
            name,
            groups,
        }
    }

    async fn check_bucket(
        &self,
        (user, key): (&User, &str),
        needs: Needs,
        bucket: &str,
        host: &str,
    ) -> S3Result<()> {
        if needs == Needs::Key {
            return self.hosts.check_new(bucket);
        }
        let passage = format!("{key}/{bucket}");
        if needs == Needs::CachedAdmission && self.passed.get(&passage).is_some() {
            return Ok(());
        }
        needs.check(user, &user.bucket(bucket).await.map_err(|error| self.hosts.explain(error, host))?)?;
        if needs == Needs::CachedAdmission {
            self.passed.put(&passage, ());
        }
        Ok(())
    }

    /// Admits an anonymous client to a public bucket. The error does not reveal whether any other bucket
    /// exists.
    async fn outsider(&self, needs: Needs, bucket: &str) -> S3Result<User> {
        match self.store.cluster.stat(self.store.root.bucket(bucket)).await {
            Ok(status) if status.directory && is_open(&status) => {
                let user = self.acting_for(Identity { user: NOBODY.into(), groups: Vec::new() });
                needs.check(&user, &status).map(|()| user)
            }
            Err(error) if !is_missing(&error) => Err(refused(error, "")),
            _ => Err(needs_key()),
        }
    }
}
