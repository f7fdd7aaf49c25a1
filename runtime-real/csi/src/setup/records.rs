//! The Kubernetes objects that describe a cluster. They outlive the release, as its disks do.

use anyhow::{Context, Result};
use cairn_trust::Authority;

use super::api::{Api, Kind, Object};

/// In the authority's Secret: the certificate authority.
pub(super) const AUTHORITY: &str = "authority";
/// In the authority's Secret, only until root has joined: the secret of root's invitation.
pub(super) const ROOT_SECRET: &str = "root-secret";
/// Likewise: the key with which root joins. The invitation works for one key, so a retry needs the same one.
pub(super) const ROOT_KEY: &str = "root-key";
/// In root's Secret: its identity file.
pub(super) const IDENTITY: &str = "identity";
/// In the invitation's Secret: the invitation for chunkservers.
pub(super) const INVITATION: &str = "invitation";
/// In the invitation's Secret: when it was issued, in seconds since the Unix epoch.
pub(super) const ISSUED: &str = "issued";
/// In the ConfigMap: the id of the cluster. Once it is there, no master creates another cluster.
pub(super) const CLUSTER: &str = "cluster";
/// In the ConfigMap: the masters that have been added, separated by commas.
pub(super) const MASTERS: &str = "masters";

/// Reads the objects of one release. There are several, so that each pod can be given only what it needs.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) api: Api,
    name: String,
}

impl Records {
    pub(super) fn new(api: Api, name: String) -> Records {
        Records { api, name }
    }

    pub(super) async fn authority(&self) -> Result<Object> {
        self.api.get(Kind::Secret, &format!("{}-authority", self.name)).await
    }

    pub(super) async fn root(&self) -> Result<Object> {
        self.api.get(Kind::Secret, &format!("{}-root", self.name)).await
    }

    pub(super) async fn invitation(&self) -> Result<Object> {
        self.api.get(Kind::Secret, &format!("{}-invitation", self.name)).await
    }

    pub(super) async fn state(&self) -> Result<Object> {
        self.api.get(Kind::ConfigMap, &format!("{}-state", self.name)).await
    }
}

/// Returns the certificate authority in its Secret.
pub(super) fn authority_in(secret: &Object) -> Result<Authority> {
    let authority = secret.data.get(AUTHORITY).and_then(|bytes| Authority::from_bytes(bytes));
    authority.with_context(|| format!("the {secret} has no valid key {AUTHORITY:?}; restore or delete it"))
}

/// Returns the secret of root's invitation, if root has yet to join.
pub(super) fn root_secret_in(secret: &Object) -> Option<[u8; 32]> {
    secret.data.get(ROOT_SECRET)?.as_slice().try_into().ok()
}
