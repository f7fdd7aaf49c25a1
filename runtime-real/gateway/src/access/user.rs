//! The user as whom a permitted request runs. The gateway sends its requests with this user's identity, so the
//! master checks the permissions on paths inside the bucket.

use std::sync::Arc;

use axum::http::Extensions;
use cairn_client::{ClientError, Cluster, FileStatus, Identity, MasterError};
use s3s::{S3Result, s3_error};

use super::actions::{Action, Effect, LIST_OBJECTS, PUT_OBJECT_ACL, PUT_OBJECT_TAGS};
use super::decision::{Refusal, Requester, Target, Verdict, decide};
use crate::buckets::Bucket;
use crate::names::Root;
use crate::objects::delete_batches::DeleteBatches;
use crate::objects::small::RecentDirectories;
use crate::space::Staging;
use crate::store::{BulkClient, Store};

/// What a request was permitted to do. It is kept to decide on what the request reaches indirectly.
#[derive(Debug)]
pub(crate) struct Grant {
    pub(super) requester: Arc<Requester>,
    pub(super) action: Action,
    pub(super) name: String,
    pub(super) bucket: Arc<Bucket>,
    /// Whether the request runs as the bucket's owner on the strength of the policy.
    pub(super) is_as_owner: bool,
}

impl Grant {
    fn verdict(&self, action: &Action, target: Target<'_>) -> Verdict {
        decide(&self.requester, action, Some(&self.name), Some(&self.bucket), target)
    }

    /// Whether the request could also do this, as the same user.
    fn extends_to(&self, action: &Action, target: Target<'_>) -> bool {
        match self.verdict(action, target) {
            Verdict::Refuse(_) => false,
            Verdict::AsCaller => !self.is_as_owner,
            Verdict::AsOwner => self.is_as_owner,
            Verdict::AsCallerOrOwner => true,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct User {
    pub(crate) cluster: Cluster,
    /// A client that acts as root, for the gateway's internal files.
    pub(crate) gateway: Cluster,
    pub(crate) root: Root,
    pub(crate) staging: Arc<Staging>,
    pub(crate) bulk: Option<Arc<BulkClient>>,
    pub(crate) directories: Arc<RecentDirectories>,
    pub(crate) deletes: Arc<DeleteBatches>,
    pub(crate) name: String,
    pub(crate) groups: Vec<String>,
    /// `None` if there is no bucket yet, or no request.
    grant: Option<Arc<Grant>>,
}

impl User {
    pub(super) fn new(store: &Store, identity: Identity, grant: Option<Grant>) -> User {
        let Identity { user: name, groups } = identity.clone();
        User {
            cluster: store.cluster.with_identity(identity),
            gateway: store.cluster.clone(),
            root: store.root.clone(),
            staging: store.staging.clone(),
            bulk: store.bulk.clone(),
            directories: store.directories.clone(),
            deletes: store.deletes.clone(),
            name,
            groups,
            grant: grant.map(Arc::new),
        }
    }

    /// Returns a bucket's owner, for applying lifecycle rules. As in S3, no policy restricts that.
    pub(crate) fn for_lifecycle(store: &Store, owner: Identity) -> User {
        User::new(store, owner, None)
    }

    /// Returns the user that admission attached to a request.
    pub(crate) fn of(request: &Extensions) -> S3Result<User> {
        request.get().cloned().ok_or_else(|| s3_error!(AccessDenied, "the request has no authorized user"))
    }

    /// Returns the bucket in which the request was permitted.
    pub(crate) fn admitted_bucket(&self) -> S3Result<&Bucket> {
        let bucket = self.grant.as_ref().map(|grant| &*grant.bucket);
        bucket.ok_or_else(|| s3_error!(AccessDenied, "the request has no authorized bucket"))
    }

    /// Whether the request runs as the bucket's owner on the strength of the policy.
    pub(crate) fn is_lent(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.is_as_owner)
    }

    /// Returns the name of the user who sent the request.
    pub(crate) fn sender(&self) -> &str {
        let identity = self.grant.as_ref().and_then(|grant| grant.requester.identity.as_ref());
        identity.map_or(&self.name, |identity| &identity.user)
    }

    pub(crate) fn owns(&self, status: &FileStatus) -> bool {
        self.name == "root" || self.name == status.owner
    }

    /// Whether the request would also have been permitted for `key`, to which a symbolic link leads.
    pub(crate) fn may_reach(&self, key: &str) -> bool {
        self.grant.as_ref().is_none_or(|grant| {
            let is_listing = grant.action.effect == Effect::Lists;
            let target =
                if is_listing { Target::Listing { prefix: key, delimiter: "" } } else { Target::Object(key) };
            grant.extends_to(&grant.action, target)
        })
    }

    /// Whether the request may give other users access to what exists at `key`.
    pub(crate) fn may_share(&self, key: &str) -> bool {
        self.grant.as_ref().is_none_or(|grant| grant.extends_to(&PUT_OBJECT_ACL, Target::Object(key)))
    }

    /// Whether the sender may learn that `key` does not exist. Search permission on the bucket is enough for
    /// a user's own requests, because it reveals the same through the other interfaces.
    pub(crate) fn may_learn_absence(&self, key: &str) -> bool {
        self.grant.as_ref().is_none_or(|grant| {
            match grant.verdict(&LIST_OBJECTS, Target::Listing { prefix: key, delimiter: "" }) {
                Verdict::Refuse(Refusal::LacksPermission(_)) => !grant.is_as_owner,
                Verdict::Refuse(_) => false,
                _ => true,
            }
        })
    }

    /// Rejects a new object with an ACL or tags if the policy denies setting them.
    pub(crate) fn check_attributes(&self, key: &str, has_acl: bool, has_tags: bool) -> S3Result<()> {
        let implied = [(has_acl, PUT_OBJECT_ACL), (has_tags, PUT_OBJECT_TAGS)];
        implied
            .iter()
            .filter(|(is_set, _)| *is_set)
            .try_for_each(|(_, action)| self.check_implied(action, key))
    }

    /// Rejects a request that performs `action` besides its own, if the policy denies that.
    pub(crate) fn check_implied(&self, action: &Action, key: &str) -> S3Result<()> {
        let Some(grant) = &self.grant else { return Ok(()) };
        // The scope has permitted the request, and would hide a Deny for an action that it lacks.
        let requester = Requester { scope: None, ..Requester::clone(&grant.requester) };
        match decide(&requester, action, None, Some(&grant.bucket), Target::Object(key)) {
            Verdict::Refuse(Refusal::DeniedByPolicy) => {
                Err(s3_error!(AccessDenied, "the bucket policy denies s3:{}", action.name))
            }
            _ => Ok(()),
        }
    }

    /// Creates the directory for this user's unfinished uploads, unless it exists.
    pub(crate) async fn make_home(&self) -> cairn_client::Result<()> {
        let home = self.root.home(&self.name);
        match self.gateway.mkdir(&home, false, 0o700).await {
            Err(ClientError::Master(MasterError::AlreadyExists(_))) => {}
            made => made?,
        }
        self.gateway.chown(&home, Some(self.name.clone()), None).await
    }
}
