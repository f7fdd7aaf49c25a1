//! Copies symbolic links for `put`, `get`, `cp` and `sync`, without following or rewriting them.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::Result;
use cairn_common::exit::Exists;
use cairn_common::text::display_path;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::name::unescape_target;
use runtime_real::client::Cluster;

use super::copier::Copier;
use super::local::local_error;
use super::location::{Attributes, Location};

impl Copier<'_> {
    /// Creates a link to `target` with the attributes of `source`. With `force`, replaces anything except a
    /// directory. An existing link to the same target is left as it is.
    pub(super) async fn copy_link(&self, target: &str, source: &Attributes, to: &Location) -> Result<()> {
        let force = self.options.force;
        match to {
            Location::Local(path) => {
                let is_new = create_local_link(OsStr::from_bytes(&unescape_target(target)), path, force)?;
                if is_new && let Some(status) = source.status() {
                    self.preserver.apply_to_link(path, status).map_err(|error| local_error(path, &error))?;
                }
            }
            Location::Remote(path) => {
                match (create_remote_link(self.cluster, target, path, force).await?, source) {
                    (Some(link), Attributes::Local(local)) => drop(self.preserver.finish(link, local).await?),
                    (Some(link), Attributes::Remote(status)) => {
                        self.set_remote_attributes(&link, status).await?
                    }
                    (None, _) => {}
                }
            }
        }
        Ok(())
    }
}

/// Returns the status of the link if it is new.
async fn create_remote_link(
    cluster: &Cluster,
    target: &str,
    path: &str,
    force: bool,
) -> Result<Option<FileStatus>> {
    match cluster.symlink(target, path).await {
        Err(ClientError::Master(MasterError::AlreadyExists(_))) => {}
        result => return Ok(Some(result?)),
    }
    let existing = cluster.stat(path).await?;
    if existing.kind == FileKind::Link && existing.notes == target {
        return Ok(None);
    }
    if !force || existing.directory {
        return Err(Exists { path: path.to_owned(), hint: "use -f to overwrite" }.into());
    }
    cluster.delete(path, false).await?;
    Ok(Some(cluster.symlink(target, path).await?))
}

/// Returns whether the link is new.
fn create_local_link(target: &OsStr, local: &Path, force: bool) -> Result<bool> {
    let io_error = |error| local_error(local, &error);
    match std::os::unix::fs::symlink(target, local) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        result => return result.map(|()| true).map_err(io_error),
    }
    if std::fs::read_link(local).is_ok_and(|existing| existing == Path::new(target)) {
        return Ok(false);
    }
    if !force {
        return Err(Exists { path: display_path(local), hint: "use -f to overwrite" }.into());
    }
    std::fs::remove_file(local).and_then(|()| std::os::unix::fs::symlink(target, local)).map_err(io_error)?;
    Ok(true)
}
