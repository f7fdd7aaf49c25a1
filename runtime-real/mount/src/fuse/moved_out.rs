//! Rejects the handle of a file that has left the mounted directory while the kernel caches its inode. The
//! kernel opens such an inode without a lookup.

use cairn_client::{FileId, MasterRequest};
use cairn_core_mount::ROOT;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{Errno, INodeNo};

use super::FileSystem;
use super::system_calls::SystemCall;
use crate::locked;

const CLUSTER_ROOT: FileId = FileId(1);

impl FileSystem {
    /// Call this after an open has checked the cached names that lead to the inode.
    pub(super) async fn check_moved_out(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        let root = self.masters.root;
        // Working directories and descriptors stay valid wherever their files go.
        if root == CLUSTER_ROOT
            || locked(&self.nodes).route(number.0).start == ROOT
            || !SystemCall::of(context.pid()).is_some_and(|call| call.opens_by_handle())
        {
            return Ok(());
        }
        let stat = |file| self.existing(context, MasterRequest::StatFile { file });
        let (root, status) = tokio::try_join!(stat(root), stat(self.file(number)))?;
        // The master shows one of several hard links, and an id for a file in a snapshot.
        let has_only_path = status.names == 1 && status.path.starts_with('/') && root.path.starts_with('/');
        let is_below = status.path.strip_prefix(&root.path).is_some_and(|rest| rest.starts_with('/'));
        if has_only_path && !is_below { Err(Errno::ESTALE) } else { Ok(()) }
    }
}
