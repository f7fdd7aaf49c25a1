//! Authentication to a secure cluster: joining it, and choosing the identity to use for given masters.

use std::path::Path;
use std::time::Duration;

use cairn_core_types::access::{Proof, Role, Secret};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::ServerId;
use cairn_core_types::message::{MasterReply, MasterRequest};
use cairn_settings::{ClientOptions, ConfigError, is_loopback};
use cairn_trust::{Authority, Credentials, Identity, Invitation, Key, random_secret};

use crate::Cluster;
pub use cairn_node::membership::Membership;

/// Returns the credentials that a client with these options presents. A default identity is used for the
/// masters that it was issued for, and for all remote masters: a master may have moved, and nothing may be
/// sent to it unencrypted. Other masters on this host may belong to another cluster.
#[doc(hidden)]
pub fn of(options: &ClientOptions) -> Membership {
    match identity(options).and_then(|identity| identity.map(Credentials::new).transpose()) {
        Ok(credentials) => credentials.map_or(Membership::None, Membership::Member),
        Err(reason) => Membership::Unusable(reason.into()),
    }
}

/// Returns the identity that a client with these options uses, if any, or the reason why it is unusable.
pub fn identity(options: &ClientOptions) -> Result<Option<Identity>, String> {
    let is_explicit = !options.identity.as_os_str().is_empty();
    let Some(file) = options.identity_file() else { return Ok(None) };
    let identity = match Identity::load(&file) {
        Ok(None) if is_explicit => return Err(missing(&file)),
        Ok(None) => return Ok(None),
        // The machine's identity is readable only by root.
        Err(cairn_trust::FileError::Io { error, .. })
            if file.starts_with("/etc")
                && !is_explicit
                && error.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            return Ok(None);
        }
        Ok(Some(identity)) => identity,
        Err(error) => return Err(error.to_string()),
    };
    let is_for_master = |master: &String| identity.masters.contains(master) || !is_loopback(master);
    Ok((is_explicit || options.masters.iter().any(is_for_master)).then_some(identity))
}

fn missing(file: &Path) -> String {
    format!("{}: there is no identity; create one with `cairn join`", file.display())
}

/// Loads this user's settings, using the identity in `file` if given. If no masters are configured, uses
/// those of the cluster that was joined.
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

/// The credentials obtained by joining a cluster.
#[derive(Debug)]
pub struct Admission {
    /// The principal that was admitted.
    pub proof: Proof,
    key: Key,
    certificate: Vec<u8>,
    authority: Vec<u8>,
}

impl Admission {
    /// Returns the identity to store.
    pub fn identity(&self, invitation: &Invitation) -> Identity {
        let certificate = self.certificate.clone();
        let authority = self.authority.clone();
        Identity::new(invitation.masters.clone(), &self.key, certificate, authority).made_with(invitation)
    }

    /// Returns the certificate authority, which only masters receive.
    pub fn authority(&self) -> Option<Authority> {
        Authority::from_bytes(&self.authority)
    }
}

/// Creates an invitation with which a user or server can join the cluster. `name` and `groups` apply to
/// users; servers supply their own. `authority` is the SHA-256 digest of the cluster's CA certificate.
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

/// Generates a key and joins the cluster that issued the invitation. A chunkserver passes its id as `server`.
pub async fn join(invitation: &Invitation, server: Option<ServerId>) -> Result<Admission, ClientError> {
    let key =
        Key::generate().map_err(|error| ClientError::Master(MasterError::Protocol(error.to_string())))?;
    let limit = Duration::from_millis(ClientOptions::default().tuning.operation_deadline_ms);
    join_with(invitation, server, key, limit).await
}

/// Like [`join`], with a given key and time limit. A caller that stores the key first can repeat the call
/// after a crash, although a user's invitation works only once.
pub async fn join_with(
    invitation: &Invitation,
    server: Option<ServerId>,
    key: Key,
    limit: Duration,
) -> Result<Admission, ClientError> {
    let options = ClientOptions { masters: invitation.masters.clone(), ..ClientOptions::default() };
    let cluster = Cluster::builder()
        .options(options)
        .timeout(limit)
        .known_as(Membership::Invited(invitation.authority))
        .connect();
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
        other => {
            Err(ClientError::Master(MasterError::Protocol(format!("unexpected response to Join: {other:?}"))))
        }
    }
}
