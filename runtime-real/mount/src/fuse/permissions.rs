//! Permission checks. They happen when a file is opened, and an open file keeps its access.

use cairn_client::{ClientError, Cluster, FileStatus, MasterError, MasterRequest};
use cairn_core_mount::SeenAttributes;
use cairn_core_mount::calls::EntryName;
use cairn_core_mount::write_path::AttributeChanges;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{AccessFlags, Errno, INodeNo};

use super::FileSystem;
use super::errno::{errno, errno_of};
use super::requests::ServedUsers;
use crate::locked;

pub(super) fn is_root(cluster: &Cluster) -> bool {
    cluster.identity().user == "root"
}

pub(super) fn permission_bits(requested: AccessFlags) -> u16 {
    requested.bits() as u16 & 7
}

impl FileSystem {
    /// Returns whether the mount serves all users.
    pub(super) fn is_shared(&self) -> bool {
        matches!(self.served_users, ServedUsers::AllUsers)
    }

    /// Returns the handle through which to access a file that `opener` was allowed to open.
    pub(super) fn data_cluster(&self, opener: Cluster) -> Cluster {
        if self.acts_as_root { self.masters.cluster.clone() } else { opener }
    }

    /// Returns whether these changes could take a permission away from a program that has a file open.
    pub(super) fn may_revoke_access(&self, number: INodeNo, requested: &AttributeChanges) -> bool {
        let Some(SeenAttributes { mode, owner, .. }) = locked(&self.nodes).known(number.0) else {
            return false;
        };
        let removed = mode & !requested.mode.unwrap_or(mode);
        let changes_owner = [(&requested.owner, owner.0), (&requested.group, owner.1)]
            .iter()
            .any(|(new, old)| new.as_ref().is_some_and(|(id, _)| id != old));
        // The only user of a private mount is the owner, whom the master always allows to write.
        if self.is_shared() { removed != 0 || changes_owner } else { removed & 0o500 != 0 }
    }

    /// Holds the open files now, if their access depends on the permissions of this file or directory.
    pub(super) async fn hold_open_files(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        let is_directory = locked(&self.nodes).known(number.0).is_some_and(|known| known.directory);
        let is_affected = is_directory || self.files.has_handles(number.0);
        if !is_affected || self.acts_as_root || !self.masters.support_all_features() {
            return Ok(());
        }
        match self.await_result(context, self.holds.hold_all()).await? {
            Err(error @ ClientError::Timeout(_)) => Err(errno(&error)),
            // A refusal must not keep a program from changing permissions.
            _ => Ok(()),
        }
    }

    /// Checks the caller's access to a file against its mode and ACL.
    pub(super) async fn check_access(
        &self,
        context: &RequestContext,
        status: &FileStatus,
        requested: AccessFlags,
    ) -> Result<()> {
        self.call(context).check_access(status, permission_bits(requested)).await.map_err(errno_of)
    }

    /// Handles `access`.
    pub(super) async fn test_access(
        &self,
        context: &RequestContext,
        number: INodeNo,
        requested: AccessFlags,
    ) -> Result<()> {
        self.settle_attributes(context, number).await?;
        let status = self.status_of(context, number).await?;
        self.check_access(context, &status, requested).await?;
        if !self.cluster(context).await.identity().groups.is_empty() {
            return Ok(());
        }
        // The groups are unknown here, so probe with requests that need the permission.
        let mut probes = Vec::new();
        if requested.contains(AccessFlags::R_OK) {
            probes.push(if status.directory {
                MasterRequest::List { path: self.path(number)?, after: None, limit: 1 }
            } else {
                MasterRequest::LocateFile { file: status.id, offset: 0, length: 0 }
            });
        }
        if requested.contains(AccessFlags::X_OK) && status.directory {
            probes.push(MasterRequest::Stat {
                path: self.caches().child(EntryName { parent: number.0, name: "-" }).map_err(errno_of)?,
            });
        }
        for probe in probes {
            if let Err(ClientError::Master(MasterError::PermissionDenied { .. })) =
                self.master_request(context, probe).await?
            {
                return Err(Errno::EACCES);
            }
        }
        Ok(())
    }
}
