//! Loads a daemon's identity and TLS configuration, and joins a chunkserver to a secure cluster.

use std::path::Path;
use std::sync::Arc;

use cairn_client::membership::{Admission, join};
use cairn_core::access::{Access, Role, Secret};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::ServerId;
use cairn_node::entropy::random_u64;
use cairn_node::membership::Membership;
use cairn_settings::{ChunkserverOptions, ConfigError, DataPlane, MasterOptions};
use cairn_trust::{Authenticator, Authority, Credentials, Identity, Invitation, random_secret};

use super::StartError;
use crate::entrance::PortAuth;

/// The file of the cluster's certificate authority, in a master's directory.
pub const CA_FILE: &str = "cairn-master-authority";
/// The file of root's invitation, in a master's directory.
pub const ROOT_INVITATION: &str = "cairn-master-invitation";
/// The file of a chunkserver's identity. Every volume has a copy, so the identity survives the loss of a
/// disk.
pub const IDENTITY: &str = "cairn-volume-member";
/// The file that identifies a volume, written by the state machine.
const VOLUME: &str = cairn_core::chunkserver::VOLUME_IDENTITY;

/// A master's security configuration. It is empty if there is no certificate authority.
#[derive(Default)]
pub(super) struct MasterAuth {
    pub(super) authority: Option<Arc<Authority>>,
    pub(super) auth: Option<PortAuth>,
    pub(super) access: Option<Access>,
    pub(super) membership: Membership,
}

fn unusable(path: &Path, what: &dyn std::fmt::Display) -> StartError {
    StartError::Directory { path: path.to_owned(), what: what.to_string() }
}

/// Loads the security configuration from a master's directory.
pub(super) fn of_master(options: &MasterOptions) -> Result<MasterAuth, StartError> {
    let failed = |what: &dyn std::fmt::Display| unusable(&options.data, what);
    let found = Authority::load(&options.data.join(CA_FILE)).map_err(|error| failed(&error))?;
    let Some(authority) = found else {
        if options.closed {
            let what = format!(
                "is set, but this master has no certificate authority yet; run \
            `cairn-master --data {} secure` first, with an invitation from `cairn invite masters` \
            if other masters already have one",
                options.data.display()
            );
            return Err(ConfigError::Value { key: "secure", what }.into());
        }
        return Ok(MasterAuth::default());
    };
    let access = Access {
        closed: options.closed,
        private: options.closed && options.data_plane == DataPlane::Tls,
        requires_encryption: options.require_encryption,
        secret: Secret(random_secret()),
    };
    let credentials = authority.master(&access.master()).map_err(|error| failed(&error))?;
    let authenticator = Authenticator::new(&credentials, true).map_err(|error| failed(&error))?;
    let membership =
        if options.closed { Membership::Member(credentials) } else { Membership::Founder(credentials) };
    Ok(MasterAuth {
        authority: Some(Arc::new(authority)),
        auth: Some(PortAuth { authenticator, closed: options.closed }),
        access: Some(access),
        membership,
    })
}

/// A chunkserver's security configuration.
#[derive(Default)]
pub(super) struct ServerAuth {
    /// The server id in the certificate.
    pub(super) server: Option<ServerId>,
    /// The masters recorded when the chunkserver joined.
    pub(super) masters: Vec<String>,
    pub(super) auth: Option<PortAuth>,
    pub(super) membership: Membership,
}

/// Whether a chunkserver with these settings has an identity, or an invitation to get one.
pub(super) fn has_identity(options: &ChunkserverOptions) -> bool {
    options.invitation.is_some() || options.data.iter().any(|volume| volume.join(IDENTITY).exists())
}

/// Loads a chunkserver's identity from its volumes. Joins the cluster first if there is an invitation that it
/// has not used yet.
pub(super) async fn of_chunkserver(
    volumes: &[&Path],
    options: &ChunkserverOptions,
    waits_for_master: bool,
) -> Result<ServerAuth, StartError> {
    let invitation = options.invitation.as_deref().map(str::parse::<Invitation>).transpose();
    let invalid_invitation = |what: &dyn std::fmt::Display| {
        StartError::Config(ConfigError::Value { key: "--join", what: what.to_string() })
    };
    let invitation = invitation.map_err(|error| invalid_invitation(&error))?;
    let identity = match (newest_identity(volumes)?, invitation) {
        (None, None) => return Ok(ServerAuth::default()),
        (Some(identity), None) => identity,
        (Some(identity), Some(invitation)) if identity.is_made_with(&invitation) => identity,
        (existing, Some(invitation)) => {
            let server = server_of(volumes).unwrap_or(ServerId(random_u64()));
            match (join_as(&invitation, server, waits_for_master).await, existing) {
                (Ok(admission), _) => {
                    tracing::info!("joined as {}", admission.proof.name);
                    admission.identity(&invitation)
                }
                // The server already has an identity in this cluster that was not revoked; the invitation is
                // just another one.
                (Err(error), Some(existing)) if existing.authority_digest() == invitation.authority => {
                    tracing::info!("this chunkserver keeps its existing identity: {error}");
                    existing
                }
                (Err(error), _) => return Err(invalid_invitation(&error)),
            }
        }
    };
    save_identity(volumes, &identity)?;
    let certified = identity.proof().filter(|proof| proof.role == Role::Server);
    let server = certified.and_then(|proof| proof.name.strip_prefix("server-")?.parse().ok().map(ServerId));
    let failed = |what: &dyn std::fmt::Display| unusable(volumes.first().unwrap_or(&Path::new("")), what);
    let server = server.ok_or_else(|| failed(&format!("{IDENTITY} is not a chunkserver's identity")))?;
    let masters = identity.masters.clone();
    let credentials = Credentials::new(identity).map_err(|error| failed(&error))?;
    let authenticator = Authenticator::new(&credentials, false).map_err(|error| failed(&error))?;
    Ok(ServerAuth {
        server: Some(server),
        masters,
        // The state machine decides on plaintext peers, because it knows what the master allows.
        auth: Some(PortAuth { authenticator, closed: false }),
        membership: Membership::Member(credentials),
    })
}

/// Joins the cluster. If `waits_for_master`, retries until a master responds, as a running chunkserver would:
/// disks are often replaced while masters are restarted.
async fn join_as(
    invitation: &Invitation,
    server: ServerId,
    waits_for_master: bool,
) -> Result<Admission, ClientError> {
    loop {
        match join(invitation, Some(server)).await {
            Err(error @ (ClientError::Timeout(_) | ClientError::Master(MasterError::Unavailable(_))))
                if waits_for_master =>
            {
                tracing::warn!("cannot join the cluster yet: {error}; trying again");
            }
            result => return result,
        }
    }
}

/// Returns the most recent identity on the volumes, since a disk that was absent may return with an older
/// one. An unreadable disk is ignored if another has an identity.
fn newest_identity(volumes: &[&Path]) -> Result<Option<Identity>, StartError> {
    let mut found = Vec::new();
    let mut first_error = None;
    for volume in volumes {
        match Identity::load(&volume.join(IDENTITY)) {
            Ok(identity) => found.extend(identity),
            Err(error) => {
                tracing::warn!("{error}");
                first_error = first_error.or(Some(unusable(volume, &error)));
            }
        }
    }
    let newest = found.into_iter().max_by_key(|identity| identity.proof().map(|proof| proof.joined));
    match (newest, first_error) {
        // The server may have an identity. Starting it in insecure mode would serve any client.
        (None, Some(first_error)) => Err(first_error),
        (newest, _) => Ok(newest),
    }
}

/// Writes the identity to every volume that lacks it. Fails only if no volume ends up with a copy.
fn save_identity(volumes: &[&Path], identity: &Identity) -> Result<(), StartError> {
    let mut is_saved = false;
    let mut first_error = None;
    for volume in volumes {
        let file = volume.join(IDENTITY);
        if Identity::load(&file).ok().flatten().as_ref() == Some(identity) {
            is_saved = true;
            continue;
        }
        match identity.save(&file) {
            Ok(()) => is_saved = true,
            Err(error) => {
                tracing::warn!("{error}");
                first_error = first_error.or(Some(unusable(volume, &error)));
            }
        }
    }
    match first_error {
        Some(error) if !is_saved => Err(error),
        _ => Ok(()),
    }
}

/// Returns the id of the server that used these volumes before, if any.
fn server_of(volumes: &[&Path]) -> Option<ServerId> {
    let read = |volume: &&Path| std::fs::read(volume.join(VOLUME)).ok();
    volumes.iter().filter_map(read).find_map(|identity| cairn_core::chunkserver::server_of(&identity))
}
