//! Sets up temporary clusters that are secure from the start, and connects clients to secure or insecure
//! ones.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use cairn_core::access::Role;
use cairn_node::membership::Membership;
use cairn_trust::{Authority, Credentials, Identity, Invitation, RootInvitation, random_secret};
use runtime_real::client::{Cluster, ClusterBuilder, membership};
use runtime_real::daemon::{CA_FILE, ROOT_INVITATION};

/// Validity of invitations: as long as the longest run.
const INVITATION_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// The master addresses and a client's credentials: none in an insecure cluster, otherwise normally those of
/// root, which may act as any user.
#[derive(Clone, Debug)]
pub(crate) struct ClusterAccess {
    pub(crate) masters: Vec<String>,
    pub(crate) membership: Membership,
}

impl ClusterAccess {
    /// Returns the access for an insecure cluster. It ignores this account's identity file, which belongs to
    /// another cluster.
    pub(crate) fn insecure(masters: Vec<String>) -> ClusterAccess {
        ClusterAccess { masters, membership: Membership::None }
    }

    /// Returns a client builder with these masters and credentials.
    pub(crate) fn client(&self) -> ClusterBuilder {
        Cluster::builder().masters(&self.masters).known_as(self.membership.clone())
    }
}

/// The credentials of a secure cluster, created before its masters start.
#[derive(Debug)]
pub(crate) struct SecureBootstrap {
    authority: [u8; 32],
    secret: [u8; 32],
}

impl SecureBootstrap {
    /// Writes a certificate authority and root's invitation into every master's directory, because any of
    /// them may become the leader. Reuses the first directory's authority if there is one.
    pub(crate) fn new<P: AsRef<Path>>(directories: &[P]) -> Result<SecureBootstrap> {
        let existing = directories.first().map(|first| Authority::load(&first.as_ref().join(CA_FILE)));
        let authority = match existing.transpose()?.flatten() {
            Some(authority) => authority,
            None => Authority::create()?,
        };
        let secret = random_secret();
        let expires = SystemTime::now().duration_since(UNIX_EPOCH)? + INVITATION_TTL;
        let invitation = RootInvitation::new(&secret, expires.as_millis() as u64);
        for directory in directories {
            std::fs::create_dir_all(directory)?;
            authority.save(&directory.as_ref().join(CA_FILE))?;
            invitation.save(&directory.as_ref().join(ROOT_INVITATION))?;
        }
        Ok(SecureBootstrap { authority: authority.digest(), secret })
    }

    /// Joins as root. The first master must be running.
    pub(crate) async fn join_as_root(&self, masters: Vec<String>) -> Result<Identity> {
        let invitation = Invitation { masters, authority: self.authority, secret: self.secret };
        Ok(membership::join(&invitation, None).await?.identity(&invitation))
    }
}

/// Returns the access for a client with this identity.
pub(crate) fn with_identity(masters: Vec<String>, identity: Identity) -> Result<ClusterAccess> {
    let credentials = Credentials::new(identity).map_err(anyhow::Error::msg)?;
    Ok(ClusterAccess { masters, membership: Membership::Member(credentials) })
}

/// Returns an invitation for chunkservers.
pub(crate) async fn invite_servers(access: &ClusterAccess) -> Result<String> {
    let identity =
        access.membership.credentials().context("an insecure cluster has no invitations")?.identity();
    let cluster = (access.masters.clone(), identity.authority_digest());
    let client = access.client().connect();
    Ok(membership::invite(&client, cluster, Role::Server, Default::default(), INVITATION_TTL)
        .await?
        .to_string())
}

/// Invites a user as root, and joins as that user.
pub(crate) async fn join_as_user(root: &ClusterAccess, name: &str) -> Result<ClusterAccess> {
    let identity = root.membership.credentials().context("an insecure cluster has no users")?.identity();
    let cluster = (root.masters.clone(), identity.authority_digest());
    let client = root.client().connect();
    let user = (name.to_owned(), Vec::new());
    let invitation = membership::invite(&client, cluster, Role::User, user, INVITATION_TTL).await?;
    with_identity(root.masters.clone(), membership::join(&invitation, None).await?.identity(&invitation))
}
