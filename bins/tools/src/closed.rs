//! Clusters to try things on that are closed from the beginning, and how clients of any get in.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use cairn_core::access::Role;
use cairn_node::membership::Membership;
use cairn_trust::{Authority, Credentials, Identity, Invitation, RootInvitation, random_secret};
use runtime_real::client::{Cluster, ClusterBuilder, membership};
use runtime_real::daemon::{AUTHORITY, ROOT_INVITATION};

/// Invitations hold for so long: as long as any trial.
const VALID: Duration = Duration::from_secs(24 * 60 * 60);

/// Where the masters are, and what a client proves to them: nothing in an open cluster, else that it is root, who may act for everybody.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) masters: Vec<String>,
    pub(crate) membership: Membership,
}

impl Entry {
    /// Of an open cluster. An identity that this account has is for another one.
    pub(crate) fn open(masters: Vec<String>) -> Entry {
        Entry { masters, membership: Membership::None }
    }

    /// A client to be.
    pub(crate) fn client(&self) -> ClusterBuilder {
        Cluster::builder().masters(&self.masters).known_as(self.membership.clone())
    }
}

/// A cluster that gets members before its masters are started.
#[derive(Debug)]
pub(crate) struct Founded {
    authority: [u8; 32],
    secret: [u8; 32],
}

impl Founded {
    /// Puts an authority into the directories of masters, that of the first one if it has one, and root's invitation: any of them may come to lead.
    pub(crate) fn new<P: AsRef<Path>>(directories: &[P]) -> Result<Founded> {
        let there = directories.first().map(|first| Authority::load(&first.as_ref().join(AUTHORITY)));
        let authority = match there.transpose()?.flatten() {
            Some(authority) => authority,
            None => Authority::create()?,
        };
        let secret = random_secret();
        let until = SystemTime::now().duration_since(UNIX_EPOCH)? + VALID;
        let invitation = RootInvitation::new(&secret, until.as_millis() as u64);
        for directory in directories {
            std::fs::create_dir_all(directory)?;
            authority.save(&directory.as_ref().join(AUTHORITY))?;
            invitation.save(&directory.as_ref().join(ROOT_INVITATION))?;
        }
        Ok(Founded { authority: authority.digest(), secret })
    }

    /// Joins as root, once the first master runs.
    pub(crate) async fn enter(&self, masters: Vec<String>) -> Result<Identity> {
        let invitation = Invitation { masters, authority: self.authority, secret: self.secret };
        Ok(membership::join(&invitation, None).await?.identity(&invitation))
    }
}

/// The way in for whoever has this identity.
pub(crate) fn entry(masters: Vec<String>, identity: Identity) -> Result<Entry> {
    let credentials = Credentials::new(identity).map_err(anyhow::Error::msg)?;
    Ok(Entry { masters, membership: Membership::Member(credentials) })
}

/// A line for chunkservers to join with.
pub(crate) async fn invite_servers(entry: &Entry) -> Result<String> {
    let identity = entry.membership.credentials().context("an open cluster invites nobody")?.identity();
    let cluster = (entry.masters.clone(), identity.authority_digest());
    let client = entry.client().connect();
    Ok(membership::invite(&client, cluster, Role::Server, Default::default(), VALID).await?.to_string())
}

/// Has root invite a user, and joins as that user.
pub(crate) async fn join_as_user(root: &Entry, name: &str) -> Result<Entry> {
    let identity = root.membership.credentials().context("an insecure cluster has no users")?.identity();
    let cluster = (root.masters.clone(), identity.authority_digest());
    let (client, user) = (root.client().connect(), (name.to_owned(), Vec::new()));
    let invitation = membership::invite(&client, cluster, Role::User, user, VALID).await?;
    entry(root.masters.clone(), membership::join(&invitation, None).await?.identity(&invitation))
}
