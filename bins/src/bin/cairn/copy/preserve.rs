//! Copies modes, owners and times. A copy is never more widely accessible than its source, even temporarily.

use std::cell::Cell;
use std::fs::{File, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use cairn_common::output::Output;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::FileStatus;
use cairn_core::time::UnixMs;
use runtime_real::client::Cluster;
use tokio::sync::OnceCell;

use super::accounts::Accounts;
use super::local::umask;

/// Mode masks: the owner, group and other bits; those plus the sticky bit, which only restricts access; and
/// all permission bits.
const PLAIN: u32 = 0o777;
pub(super) const STICKY: u32 = 0o1777;
const ALL: u32 = 0o7777;
/// The permissions that the owner of a directory needs to create entries in it.
pub(super) const OWNER: u32 = 0o700;

pub(super) struct Preserve<'a> {
    cluster: &'a Cluster,
    /// Set only with `--preserve`.
    accounts: Option<Accounts>,
    /// Whether to preserve times: true for trees and with `--preserve`.
    pub(super) times: bool,
    /// Bits to clear on new local entries.
    umask: u32,
    /// The owner and group that this user's new cluster entries get, known after the first one.
    creator: OnceCell<(String, String)>,
    disowned: Cell<u64>,
}

impl<'a> Preserve<'a> {
    pub(super) fn new(cluster: &'a Cluster, preserve: bool, times: bool) -> Preserve<'a> {
        Preserve {
            cluster,
            accounts: preserve.then(Accounts::read),
            times: times || preserve,
            umask: if preserve { 0 } else { umask() },
            creator: OnceCell::new(),
            disowned: Cell::new(0),
        }
    }

    /// Returns the mode bits to copy. Without `--preserve`, the copy has a different owner, so setuid and
    /// setgid are dropped.
    fn kept(&self, mode: u32, directory: bool) -> u32 {
        match &self.accounts {
            Some(_) => mode & ALL,
            None if directory => mode & STICKY,
            None => mode & PLAIN,
        }
    }

    /// Returns the final mode in the cluster of a local entry.
    pub(super) fn mode(&self, local: &Metadata) -> u16 {
        self.kept(local.mode(), local.is_dir()) as u16
    }

    /// Returns the mode of a new local copy, assuming that all requested changes are permitted.
    pub(super) fn local_mode(&self, stored: &FileStatus) -> u32 {
        self.kept(stored.mode.into(), stored.directory) & !self.umask
    }

    /// Returns the mode to create an entry with. It is owner-only while its owner or group may still have to
    /// change.
    pub(super) fn first_mode(&self, local: &Metadata) -> u16 {
        let settled = match &self.accounts {
            None => true,
            Some(accounts) => self.creator.get().is_some_and(|(owner, group)| {
                *owner == accounts.users.name(local.uid()) && *group == accounts.groups.name(local.gid())
            }),
        };
        let mode = self.mode(local) & if settled { ALL } else { OWNER } as u16;
        if local.is_dir() { mode | OWNER as u16 } else { mode }
    }

    /// Returns whether an entry needs attributes set after its creation.
    pub(super) fn is_unfinished(&self, local: &Metadata) -> bool {
        self.times || self.first_mode(local) != self.mode(local)
    }

    /// Sets the attributes that a stored entry could not be created with.
    pub(super) async fn finish(&self, stored: &FileStatus, local: &Metadata) -> Result<()> {
        let mut mode = self.mode(local);
        if let Some(accounts) = &self.accounts {
            let ours = || async { (stored.owner.clone(), stored.group.clone()) };
            self.creator.get_or_init(ours).await;
            let (owner, group) = (accounts.users.name(local.uid()), accounts.groups.name(local.gid()));
            if !self.give(stored, owner, group).await? {
                self.disowned.set(self.disowned.get() + 1);
                mode &= STICKY as u16;
            }
        }
        if stored.mode != mode {
            self.cluster.chmod(&stored.path, mode).await?;
        }
        if self.times {
            self.cluster.set_modified(&stored.path, modified(local)?).await?;
        }
        Ok(())
    }

    /// Changes the owner and group, and returns whether both now match.
    async fn give(&self, stored: &FileStatus, owner: String, group: String) -> Result<bool> {
        let owner = Some(owner).filter(|owner| *owner != stored.owner);
        let group = Some(group).filter(|group| *group != stored.group);
        if owner.is_none() && group.is_none() {
            return Ok(true);
        }
        let whole = self.permitted(stored, owner.clone(), group.clone()).await?;
        if !whole && owner.is_some() && group.is_some() {
            // A user that cannot change the owner may still be able to change the group.
            self.permitted(stored, None, group).await?;
        }
        Ok(whole)
    }

    async fn permitted(
        &self,
        stored: &FileStatus,
        owner: Option<String>,
        group: Option<String>,
    ) -> Result<bool> {
        match self.cluster.chown(&stored.path, owner, group).await {
            Err(ClientError::Master(MasterError::PermissionDenied { .. })) => Ok(false),
            done => Ok(done.map(|()| true)?),
        }
    }

    /// Gives a local entry the attributes that it has in the cluster. Without `--preserve`, it keeps the
    /// owner of the `replaced` file.
    pub(super) fn apply(
        &self,
        file: &File,
        status: &FileStatus,
        replaced: Option<&Metadata>,
    ) -> std::io::Result<()> {
        if self.times {
            file.set_modified(UNIX_EPOCH + Duration::from_millis(status.modified.0))?;
        }
        let mode = u32::from(status.mode);
        let mode = match (&self.accounts, replaced) {
            (Some(accounts), _) => {
                let (user, group) = (accounts.users.id(&status.owner), accounts.groups.id(&status.group));
                if give(file, user, group)? {
                    mode
                } else {
                    self.disowned.set(self.disowned.get() + 1);
                    narrowed(mode, file, group)? & STICKY
                }
            }
            // Make it no more accessible than the file that it replaces.
            (None, Some(old)) => {
                give(file, Some(old.uid()), Some(old.gid()))?;
                narrowed(mode & old.mode(), file, Some(old.gid()))? & PLAIN
            }
            (None, None) => self.local_mode(status),
        };
        file.set_permissions(Permissions::from_mode(mode))
    }

    /// Reports the number of entries whose owner could not be preserved.
    pub(super) fn tell(&self, out: Output) -> Result<()> {
        match self.disowned.get() {
            0 => Ok(()),
            entries => out.note(&format!(
                "owner or group of {entries} entries could not be preserved; only root can change ownership"
            )),
        }
    }
}

/// Returns the modification time of a local file. Times before 1970 become 0.
pub(super) fn modified(local: &Metadata) -> std::io::Result<UnixMs> {
    let since = local.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(UnixMs(since.as_millis() as u64))
}

/// Changes the owner and group of `file`, and returns whether both now match. If the owner cannot be changed,
/// still tries the group.
fn give(file: &File, user: Option<u32>, group: Option<u32>) -> std::io::Result<bool> {
    let now = file.metadata()?;
    if (Some(now.uid()), Some(now.gid())) == (user, group) {
        return Ok(true);
    }
    let whole = user.is_some() && group.is_some() && fchown(file, user, group).is_ok();
    if !whole && group.is_some() {
        // If this fails, the caller narrows the mode.
        let _ = fchown(file, None, group);
    }
    Ok(whole)
}

/// Returns `mode`, with the group's permissions limited to those of others if the file is not in `group`.
fn narrowed(mode: u32, file: &File, group: Option<u32>) -> std::io::Result<u32> {
    let same = Some(file.metadata()?.gid()) == group;
    Ok(if same { mode } else { mode & (!0o070 | (mode & 0o007) << 3) })
}
