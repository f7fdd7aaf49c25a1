//! Lookups of `.` and `..`. The kernel sends them when `open_by_handle_at` names an inode that it no longer
//! caches.

use cairn_client::{FileStatus, MasterRequest};
use cairn_core_mount::ROOT;
use fuser::asynchronous::{EntryResponse, RequestContext, Result};
use fuser::{Errno, INodeNo};

use super::FileSystem;
use super::errno::errno;
use crate::CommitMode;
use crate::files::is_missing;

impl FileSystem {
    /// Looks up an inode by its number.
    pub(super) async fn find_itself(
        &self,
        context: &RequestContext,
        number: INodeNo,
    ) -> Result<EntryResponse> {
        let (status, relative) = self.status_in_mount(context, number).await?;
        if !status.directory {
            self.name_origin(context, &relative).await;
        }
        Ok(self.entry(self.call(context).record_unnamed_entry(number.0, &status).await))
    }

    /// Looks up the parent of a directory.
    pub(super) async fn find_parent(
        &self,
        context: &RequestContext,
        number: INodeNo,
    ) -> Result<EntryResponse> {
        let path = self.status_in_mount(context, number).await?.0.path;
        if number.0 == ROOT {
            return Err(Errno::ESTALE);
        }
        let (parent_path, _) = path.rsplit_once('/').ok_or(Errno::ESTALE)?;
        let path = if parent_path.is_empty() { "/" } else { parent_path }.to_owned();
        let status = self.existing(context, MasterRequest::Stat { path }).await?;
        let parent = if status.node == self.file(INodeNo(ROOT)) { ROOT } else { status.node.0 };
        Ok(self.entry(self.call(context).record_unnamed_entry(parent, &status).await))
    }

    /// Returns the status of an inode that still has a name below the mounted directory, and its path from
    /// there. A handle may come from another mount.
    async fn status_in_mount(
        &self,
        context: &RequestContext,
        number: INodeNo,
    ) -> Result<(FileStatus, String)> {
        let stat = |number| self.existing(context, MasterRequest::StatFile { file: self.file(number) });
        let root = stat(INodeNo(ROOT)).await?;
        let status = stat(number).await?;
        // The master gives an id instead of a path that the caller may not see.
        let relative = status.path.strip_prefix(root.path.trim_end_matches('/'));
        let is_inside = status.names > 0
            && status.node != root.node
            // The master also accepts a content id, which would give the file a second inode.
            && status.node.0 == number.0
            && relative.is_some_and(|rest| rest.starts_with('/'));
        let relative = relative.unwrap_or_default().to_owned();
        if is_inside || number.0 == ROOT { Ok((status, relative)) } else { Err(Errno::ESTALE) }
    }

    pub(super) async fn existing(
        &self,
        context: &RequestContext,
        request: MasterRequest,
    ) -> Result<FileStatus> {
        let mut cluster = self.cluster(context).await;
        if self.mode == CommitMode::WriteBack {
            // A delegation would answer from memory, where files have no paths. It serves only the very
            // identity that holds it.
            let mut identity = cluster.identity();
            let primary_group = identity.groups.first().unwrap_or(&identity.user).clone();
            identity.groups.insert(0, primary_group);
            cluster = cluster.with_identity(identity);
        }
        self.await_result(context, cluster.file_status(request))
            .await?
            .map_err(|error| if is_missing(&error) { Errno::ESTALE } else { errno(&error) })
    }
}
