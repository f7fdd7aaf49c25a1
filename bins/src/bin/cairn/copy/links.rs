//! Copies symbolic links for `put`, `get` and `sync`, without following or rewriting them.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::Result;
use cairn_common::exit::Exists;
use cairn_common::text::shown;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::FileKind;
use cairn_core::name::unescape_target;
use runtime_real::client::Cluster;

use super::place::Place;
use super::source::local_error;

/// Creates a link to `target`. With `force`, replaces anything except a directory.
pub(super) async fn make(cluster: &Cluster, target: &str, place: &Place, force: bool) -> Result<()> {
    match place {
        Place::Local(path) => fetch(OsStr::from_bytes(&unescape_target(target)), path, force),
        Place::Stored(path) => store(cluster, target, path, force).await,
    }
}

pub(super) async fn store(cluster: &Cluster, target: &str, path: &str, force: bool) -> Result<()> {
    match cluster.symlink(target, path).await {
        Err(ClientError::Master(MasterError::AlreadyExists(_))) => {}
        made => return made.map(drop).map_err(Into::into),
    }
    let there = cluster.stat(path).await?;
    if there.kind == FileKind::Link && there.notes == target {
        return Ok(());
    }
    if !force || there.directory {
        return Err(Exists { path: path.to_owned(), hint: "use -f to overwrite" }.into());
    }
    cluster.delete(path, false).await?;
    Ok(cluster.symlink(target, path).await.map(drop)?)
}

fn fetch(target: &OsStr, local: &Path, force: bool) -> Result<()> {
    let fault = |error| local_error(local, &error);
    match std::os::unix::fs::symlink(target, local) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        made => return made.map_err(fault),
    }
    if std::fs::read_link(local).is_ok_and(|there| there == Path::new(target)) {
        return Ok(());
    }
    if !force {
        return Err(Exists { path: shown(local), hint: "use -f to overwrite" }.into());
    }
    std::fs::remove_file(local).and_then(|()| std::os::unix::fs::symlink(target, local)).map_err(fault)
}
