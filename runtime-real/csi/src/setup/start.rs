//! Prepares a pod's disk before its daemon starts. A daemon whose disk is prepared starts without the API
//! server, unless it takes its rack from a label of its node.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_trust::{Authority, Identity, RootInvitation};
use runtime_real::config::ChunkserverOptions;
use runtime_real::daemon::{CA_FILE, ChunkserverDaemon, IDENTITY, MasterDaemon, ROOT_INVITATION};
use runtime_real::encryption::{EncryptionSettings, IfBlank};

use super::cluster::now;
use super::records::{CLUSTER, INVITATION, Records, authority_in, root_secret_in};

/// How long root's invitation is valid after a master has started.
const ROOT_INVITATION_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// Unlocks a pod's disk, or encrypts a new one if there is a key. Returns the data directory.
///
/// The root of a file system can't be encrypted, so encrypted data is in a subdirectory. What the disk holds
/// decides, not the settings: a key that is added or removed must never make a used disk look blank.
pub(super) async fn unlock(disk: &Path, key_file: Option<&Path>) -> Result<PathBuf> {
    let encrypted = disk.join("encrypted");
    let has_plain_data = [CA_FILE, IDENTITY].iter().any(|name| disk.join(name).exists());
    if has_plain_data || key_file.is_none() && !encrypted.exists() {
        return Ok(disk.to_owned());
    }
    std::fs::create_dir_all(&encrypted).with_context(|| format!("can't create {}", encrypted.display()))?;
    let encryption_key_file = key_file.map(Path::to_owned).unwrap_or_default();
    let options = ChunkserverOptions { encryption_key_file, ..Default::default() };
    EncryptionSettings::of_chunkserver(&options)?.unlock(&[&encrypted], IfBlank::Encrypt).await?;
    Ok(encrypted)
}

/// Makes the key files private again. The kubelet opens all files to the pod's `fsGroup`, and the daemons
/// refuse a key that others can read.
pub(super) fn restrict_keys(data: &Path) -> Result<()> {
    for file in [CA_FILE, ROOT_INVITATION, IDENTITY].map(|name| data.join(name)) {
        match std::fs::set_permissions(&file, Permissions::from_mode(0o600)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => result.with_context(|| format!("can't make {} private", file.display()))?,
        }
    }
    Ok(())
}

/// Prepares a master's directory. Returns whether this master may create the cluster.
pub(super) async fn master(records: &Records, data: &Path, is_first: bool) -> Result<bool> {
    let local_authority = Authority::load(&data.join(CA_FILE))?;
    match import(records, data, local_authority.as_ref(), is_first).await {
        // A master with a blank directory must not go on: it may be the one that has to create the cluster.
        Err(error) if local_authority.is_some() && MasterDaemon::is_formatted(data) => {
            tracing::warn!("{error:#}; starting with the certificate authority on this disk");
            Ok(false)
        }
        creates_cluster => creates_cluster,
    }
}

async fn import(
    records: &Records,
    data: &Path,
    local_authority: Option<&Authority>,
    is_first: bool,
) -> Result<bool> {
    let secret = records.authority().await?;
    ensure!(secret.exists(), "the {secret} does not exist; see the log of the setup pod");
    let authority = authority_in(&secret)?;
    ensure!(
        local_authority.is_none_or(|local_authority| *local_authority == authority),
        "refusing the {secret}: this disk belongs to a cluster with another certificate authority"
    );
    let state = records.state().await?;
    let root_secret = root_secret_in(&secret);
    if let Some(root_secret) = &root_secret {
        let until = u64::try_from((now() + ROOT_INVITATION_TTL).as_millis())?;
        RootInvitation::new(root_secret, until).save(&data.join(ROOT_INVITATION))?;
    }
    let recorded = state.text(CLUSTER);
    if local_authority.is_none() {
        authority.save(&data.join(CA_FILE))?;
        if is_first && let Some(cluster) = recorded {
            tracing::warn!(
                "this disk is blank, and waits for the other masters of {cluster}. If all their disks are gone, \
                 uninstall, and delete the Secrets and the {state} to create a new cluster"
            );
        }
    }
    // Either object alone shows that a cluster exists, in case the other one was deleted.
    Ok(is_first && recorded.is_none() && root_secret.is_some())
}

/// Joins a chunkserver's directory to the cluster, unless it has an identity.
pub(super) async fn chunkserver(records: &Records, data: &Path) -> Result<()> {
    if Identity::load(&data.join(IDENTITY))?.is_some() {
        return Ok(());
    }
    let secret = records.invitation().await?;
    let invitation = secret.text(INVITATION).map(str::to_owned);
    ensure!(invitation.is_some(), "waiting for the {secret}; see the log of the setup pod");
    let options = ChunkserverOptions { data: vec![data.to_owned()], invitation, ..Default::default() };
    ChunkserverDaemon::join(options).await?;
    Ok(())
}

/// Copies an identity out of a Secret's volume, whose files belong to root and are readable by a group.
pub(super) fn client(from: &Path, to: &Path) -> Result<()> {
    let bytes = std::fs::read(from).with_context(|| format!("--from: can't read {}", from.display()))?;
    let identity = Identity::from_bytes(&bytes)
        .with_context(|| format!("--from: {} is not an identity file from `cairn join`", from.display()))?;
    Ok(identity.save(to)?)
}
