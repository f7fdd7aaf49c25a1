//! Being a member of a closed cluster: which identity is used for which masters.

use std::path::Path;
use std::time::Duration;

use cairn_core::access::{Proof, Role, Secret};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::ServerId;
use cairn_core::message::{MasterReply, MasterRequest};
use cairn_settings::{ClientOptions, ConfigError, is_loopback};
use cairn_trust::{Authority, Credentials, Identity, Invitation, Key, random_secret};

use crate::Cluster;
pub use cairn_node::membership::Membership;

/// What `options` have a client show. An identity that is not named is used for the masters that it was made for, and for all that are on
/// other machines: a master may have moved, and nothing may go there in the clear. A cluster on this machine may be another one.
#[doc(hidden)]
pub fn of(options: &ClientOptions) -> Membership {
    match identity(options).and_then(|identity| identity.map(Credentials::new).transpose()) {
        Ok(credentials) => credentials.map_or(Membership::None, Membership::Member),
        Err(why) => Membership::Unusable(why.into()),
    }
}

/// The identity that a client with these options uses, if any; else why the one that there is can't be used.
pub fn identity(options: &ClientOptions) -> Result<Option<Identity>, String> {
    let is_named = !options.identity.as_os_str().is_empty();
    let Some(file) = options.identity_file() else { return Ok(None) };
    let identity = match Identity::load(&file) {
        Ok(None) if is_named => return Err(missing(&file)),
        Ok(None) => return Ok(None),
        // That of the machine is for root alone.
        Err(cairn_trust::FileError::Io { error, .. })
            if file.starts_with("/etc")
                && !is_named
                && error.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            return Ok(None);
        }
        Ok(Some(identity)) => identity,
        Err(error) => return Err(error.to_string()),
    };
    let is_for = |master: &String| identity.masters.contains(master) || !is_loopback(master);
    Ok((is_named || options.masters.iter().any(is_for)).then_some(identity))
}

fn missing(file: &Path) -> String {
    format!("{}: there is no identity; make one with `cairn join`", file.display())
}

/// The settings of this account, with the identity in `file` if one is named. Where nobody named masters they are those of the cluster that
/// was joined.
pub fn options(file: Option<&Path>) -> Result<ClientOptions, ConfigError> {
    let mut options = ClientOptions::find()?;
    if let Some(file) = file.filter(|file| !file.as_os_str().is_empty()) {
        options.identity = file.to_owned();
    }
    if options.masters == ClientOptions::default().masters {
        let found = options.identity_file().and_then(|file| Identity::load(&file).ok().flatten());
        if let Some(identity) = found.filter(|identity| !identity.masters.is_empty()) {
            options.masters = identity.masters;
        }
    }
    Ok(options)
}

/// What joining gave.
#[derive(Debug)]
pub struct Admission {
    /// As whom.
    pub proof: Proof,
    key: Key,
    certificate: Vec<u8>,
    authority: Vec<u8>,
}

impl Admission {
    /// What is to be kept.
    pub fn identity(&self, invitation: &Invitation) -> Identity {
        let (certificate, authority) = (self.certificate.clone(), self.authority.clone());
        Identity::new(invitation.masters.clone(), &self.key, certificate, authority).made_with(invitation)
    }

    /// The authority itself, which masters are given.
    pub fn authority(&self) -> Option<Authority> {
        Authority::from_bytes(&self.authority)
    }
}

/// Has the cluster let somebody join who shows the invitation that this returns. `name` and `groups` are a user's; others bring theirs.
/// `authority`: SHA-256 of the certificate of the cluster's authority.
pub async fn invite(
    cluster: &Cluster,
    (masters, authority): (Vec<String>, [u8; 32]),
    role: Role,
    (name, groups): (String, Vec<String>),
    valid: Duration,
) -> Result<Invitation, ClientError> {
    let secret = random_secret();
    let valid_ms = u64::try_from(valid.as_millis()).unwrap_or(u64::MAX);
    let hash = cairn_trust::digest(&secret);
    cluster.master(MasterRequest::Invite { hash, role, name, groups, valid_ms }).await?;
    Ok(Invitation { masters, authority, secret })
}

/// Makes a key, and has the cluster that sent the invitation take its holder in. `server`: the id of a chunkserver.
pub async fn join(invitation: &Invitation, server: Option<ServerId>) -> Result<Admission, ClientError> {
    let key =
        Key::generate().map_err(|error| ClientError::Master(MasterError::Protocol(error.to_string())))?;
    let options = ClientOptions { masters: invitation.masters.clone(), ..ClientOptions::default() };
    let cluster =
        Cluster::builder().options(options).known_as(Membership::Invited(invitation.authority)).connect();
    let public_key = key.public();
    let request = MasterRequest::Join {
        secret: Secret(invitation.secret),
        key: cairn_trust::digest(&public_key),
        server,
        public_key,
    };
    match cluster.master(request).await? {
        MasterReply::Joined { proof, certificate, authority, .. } => {
            Ok(Admission { proof, key, certificate, authority })
        }
        other => Err(ClientError::Master(MasterError::Protocol(format!("{other:?} in answer to Join")))),
    }
}
