//! Cluster paths: their syntax, and how a target path selects the destination.

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::FileStatus;
use runtime_real::client::Cluster;

/// Prefix of cluster paths. `sync` requires it; other commands accept it.
pub(crate) const CLUSTER_PREFIX: &str = "cairn:";

/// Returns `path` without trailing slashes. `/` is unchanged.
pub(crate) fn without_slash(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" if path.starts_with('/') => "/",
        trimmed => trimmed,
    }
}

/// Returns the parent of a cluster path.
pub(crate) fn parent(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) => "/",
        Some((parent, _)) => parent,
        None => path,
    }
}

/// Returns `directory/name`.
pub(crate) fn join(directory: &str, name: &str) -> String {
    format!("{}/{name}", directory.trim_end_matches('/'))
}

/// Returns the directory if `path` means its contents, as `data/.` does for cp(1).
pub(crate) fn contents_of(path: &str) -> Option<&str> {
    path.trim_end_matches('/').strip_suffix("/.").map(|directory| match directory.trim_end_matches('/') {
        "" => "/",
        directory => directory,
    })
}

/// The last component of a path.
pub(crate) fn base_name(path: &str) -> Result<&str> {
    path.trim_end_matches('/')
        .rsplit('/')
        .next()
        .filter(|name| !name.is_empty())
        .ok_or_else(|| usage(format!("{path:?} has no file name")))
}

/// Returns `target/name` if `target` is a directory, and otherwise `target`.
pub(crate) async fn resolve_destination(cluster: &Cluster, target: &str, name: &str) -> Result<String> {
    match stat_if_exists(cluster, without_slash(target)).await? {
        Some(status) if status.directory => Ok(join(target, name)),
        _ if !target.ends_with('/') => Ok(target.to_owned()),
        Some(_) => {
            Err(ClientError::Master(MasterError::NotADirectory(without_slash(target).to_owned())).into())
        }
        None => Err(usage(format!("{target}: no such directory; create it with `cairn mkdir -p` first"))),
    }
}

/// Rejects multiple sources if the target is not a directory, or if `-T` was given.
pub(crate) async fn check_target(
    cluster: &Cluster,
    source_count: usize,
    target: &str,
    no_target_directory: bool,
) -> Result<()> {
    if source_count < 2 {
        return Ok(());
    }
    if no_target_directory {
        return Err(usage("-T takes one source, because it names the destination itself"));
    }
    if !is_directory(cluster, target).await? {
        return Err(usage(format!("{target}: not a directory; multiple sources need a target directory")));
    }
    Ok(())
}

/// Whether there is a directory at `path`.
pub(crate) async fn is_directory(cluster: &Cluster, path: &str) -> Result<bool> {
    Ok(stat_if_exists(cluster, without_slash(path)).await?.is_some_and(|status| status.directory))
}

/// Returns the status of `path`, or `None` if it does not exist.
pub(crate) async fn stat_if_exists(cluster: &Cluster, path: &str) -> Result<Option<FileStatus>> {
    match cluster.stat(path).await {
        Ok(status) => Ok(Some(status)),
        Err(ClientError::Master(MasterError::NotFound(_))) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_slashes_are_stripped() {
        assert_eq!(
            ["/", "///", "/a/", "/a/b//", "/a", "a/", ""].map(without_slash),
            ["/", "/", "/a", "/a/b", "/a", "a", ""]
        );
    }

    #[test]
    fn trailing_dot_selects_directory_contents() {
        assert_eq!(
            ["data/.", "/data/./", "/.", "./."].map(contents_of),
            ["data", "/data", "/", "."].map(Some)
        );
        assert_eq!(["data", ".", "data/..", "/", "data/.x", ""].map(contents_of), [None; 6]);
    }
}
