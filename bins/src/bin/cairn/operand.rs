//! The arguments of `ls`, `find` and `du`, after patterns and links are resolved.

use anyhow::Result;
use runtime_real::client::{Cluster, FileStatus};

use crate::paths::join;

/// An argument of `ls`, `find` or `du`. Scripts pass the output of these commands to `rm`, so it never names
/// a link's target in place of the link.
#[derive(Clone, Debug)]
pub(crate) struct Operand {
    /// The path as the user wrote it, for output.
    pub(crate) display: String,
    /// The path for requests.
    pub(crate) path: String,
}

impl Operand {
    /// Returns the operand for the entry `name` in this directory.
    pub(crate) fn child(&self, name: &str) -> Operand {
        Operand { display: join(&self.display, name), path: join(&self.path, name) }
    }

    /// Returns the status, with the path as the user wrote it.
    pub(crate) async fn stat(&self, cluster: &Cluster) -> Result<FileStatus> {
        let mut status = cluster.stat(&self.path).await?;
        status.path.clone_from(&self.display);
        Ok(status)
    }
}
