//! Copies symbolic links for `put`, `get`, `cp` and `sync`, without following or rewriting them.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::Result;
use cairn_common::exit::Exists;
use cairn_common::text::shown;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::name::unescape_target;
use runtime_real::client::Cluster;

use super::copier::Copier;
use super::place::{Detail, Place};
use super::source::local_error;

impl Copier<'_> {
    /// Creates a link to `target` with the attributes of `source`. With `force`, replaces anything except a
    /// directory. An existing link to the same target is left as it is.
    pub(super) async fn link(&self, target: &str, source: &Detail, to: &Place) -> Result<()> {
        let force = self.options.force;
        match to {
            Place::Local(path) => {
                let is_new = fetch(OsStr::from_bytes(&unescape_target(target)), path, force)?;
                if let Some(status) = source.status().filter(|_| is_new) {
                    self.keep.apply_to_link(path, status).map_err(|error| local_error(path, &error))?;
                }
            }
            Place::Stored(path) => match (store(self.cluster, target, path, force).await?, source) {
                (Some(link), Detail::Local(local)) => drop(self.keep.finish(link, local).await?),
                (Some(link), Detail::Stored(status)) => self.set_stored(&link, status).await?,
                (None, _) => {}
            },
        }
        Ok(())
    }
}

/// Returns the status of the link if it is new.
async fn store(cluster: &Cluster, target: &str, path: &str, force: bool) -> Result<Option<FileStatus>> {
    match cluster.symlink(target, path).await {
        Err(ClientError::Master(MasterError::AlreadyExists(_))) => {}
        made => return Ok(Some(made?)),
    }
    let there = cluster.stat(path).await?;
    if there.kind == FileKind::Link && there.notes == target {
        return Ok(None);
    }
    if !force || there.directory {
        return Err(Exists { path: path.to_owned(), hint: "use -f to overwrite" }.into());
    }
    cluster.delete(path, false).await?;
    Ok(Some(cluster.symlink(target, path).await?))
}

/// Returns whether the link is new.
fn fetch(target: &OsStr, local: &Path, force: bool) -> Result<bool> {
    let fault = |error| local_error(local, &error);
    match std::os::unix::fs::symlink(target, local) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        made => return made.map(|()| true).map_err(fault),
    }
    if std::fs::read_link(local).is_ok_and(|there| there == Path::new(target)) {
        return Ok(false);
    }
    if !force {
        return Err(Exists { path: shown(local), hint: "use -f to overwrite" }.into());
    }
    std::fs::remove_file(local).and_then(|()| std::os::unix::fs::symlink(target, local)).map_err(fault)?;
    Ok(true)
}
