//! Resolves symbolic links in the client. The master only follows a link that is the last component of a path
//! opened for reading.

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::message::{FileKind, FileStatus};
use cairn_core_types::name::{escape_target, target_as_path, unescape};
use cairn_core_types::path::{MAX_LINKS, target_of};

use super::{Boxed, Cluster, Result};

/// The permission bits of a sticky, world-writable directory.
const WORLD_WRITABLE_AND_STICKY: u16 = 0o1002;

/// Which symbolic links are followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Links {
    OnlyTrusted,
    All,
}

/// Splits a path before the first `..` that follows a name.
fn split_at_parent_component(target_path: &str) -> (&str, Option<&str>) {
    let mut at = 0;
    let mut has_name = false;
    for name in target_path.split('/') {
        if name == ".." && has_name {
            return (&target_path[..at], Some(&target_path[at..]));
        }
        has_name |= !matches!(name, "" | "." | "..");
        at += name.len() + 1;
    }
    (target_path, None)
}

impl Cluster {
    /// Like [`Cluster::stat`], but follows a symbolic link at the end of the path.
    pub async fn stat_target(&self, path: impl Into<String>) -> Result<FileStatus> {
        let path = path.into();
        match self.stat(&path).await? {
            status if status.kind == FileKind::Link => self.stat(self.real_path(path).await?).await,
            status => Ok(status),
        }
    }

    /// Resolves all symbolic links in a path, like `realpath`. Components that are missing or inaccessible
    /// are left as written. An absolute link target starts at the cluster's root.
    pub async fn real_path(&self, path: impl Into<String>) -> Result<String> {
        self.resolved(path.into(), Links::All).await
    }

    /// Like [`Cluster::real_path`], for a path that is about to be modified. Rejects a link that another user
    /// created in a sticky, world-writable directory such as `/`, because it could redirect the change to the
    /// caller's own files. This matches Linux's `fs.protected_symlinks`.
    pub async fn trusted_path(&self, path: impl Into<String>) -> Result<String> {
        self.resolved(path.into(), Links::OnlyTrusted).await
    }

    fn resolved(&self, original: String, links: Links) -> Boxed<'_, String> {
        Box::pin(self.resolve(original, links == Links::OnlyTrusted))
    }

    async fn resolve(&self, original: String, check_trust: bool) -> Result<String> {
        // A suffix that starts with `..` is deferred until the names before it are resolved.
        let mut path = original.clone();
        let mut remainders = Vec::new();
        for _ in 0..=MAX_LINKS {
            let (from, target_path) = match self.first_link(&path).await? {
                Some((end, link)) => {
                    if check_trust {
                        self.check_trusted(&path[..end], &link).await?;
                    }
                    (path[..end].to_owned(), format!("{}{}", target_as_path(&link.notes), &path[end..]))
                }
                None => match remainders.pop() {
                    Some(target_path) => (format!("{path}/."), target_path),
                    None => return Ok(path),
                },
            };
            let (head, tail) = split_at_parent_component(&target_path);
            remainders.extend(tail.map(String::from));
            path = target_of(&from, &escape_target(&unescape(head)))
                .ok_or_else(|| ClientError::Master(MasterError::NotFound(target_path.clone())))?;
        }
        let text = format!("{original}: too many links in the path, or a cycle");
        Err(ClientError::Master(MasterError::InvalidArgument(text)))
    }

    async fn check_trusted(&self, path: &str, link: &FileStatus) -> Result<()> {
        if link.owner == self.identity().user {
            return Ok(());
        }
        let directory = self.stat(&path[..path.rfind('/').unwrap_or(0).max(1)]).await?;
        if directory.mode & WORLD_WRITABLE_AND_STICKY != WORLD_WRITABLE_AND_STICKY
            || directory.owner == link.owner
        {
            return Ok(());
        }
        let text = format!(
            "{path} is a link created by {} in a world-writable directory; \
            use its target {} directly if you trust it",
            link.owner,
            target_as_path(&link.notes)
        );
        Err(ClientError::Master(MasterError::InvalidArgument(text)))
    }

    /// Returns the length of the path prefix that is a link, and that link's status.
    async fn first_link(&self, path: &str) -> Result<Option<(usize, FileStatus)>> {
        let mut end = path.len();
        loop {
            end = match self.stat(&path[..end]).await {
                Ok(status) => return Ok((status.kind == FileKind::Link).then_some((end, status))),
                Err(ClientError::Master(MasterError::NotADirectory(_))) => {
                    path[..end].rfind('/').unwrap_or(0)
                }
                // The operation that uses the path will report this error.
                Err(ClientError::Master(_)) => return Ok(None),
                Err(error) => return Err(error),
            };
            if end == 0 {
                return Ok(None);
            }
        }
    }

    /// Runs an operation on files, and retries with their targets if it was rejected because one is a link.
    /// Links in the middle of a path are not followed, so that a tree walk cannot be led out of its tree.
    pub(super) async fn through_links<T, F: Future<Output = Result<T>>>(
        &self,
        paths: Vec<String>,
        operation: impl Fn(Vec<String>) -> F,
    ) -> Result<T> {
        let first_error = match operation(paths.clone()).await {
            Err(
                error @ ClientError::Master(MasterError::InvalidArgument(_) | MasterError::NotADirectory(_)),
            ) => error,
            result => return result,
        };
        let mut real = Vec::with_capacity(paths.len());
        for path in &paths {
            let is_link = self.stat(path).await.is_ok_and(|status| status.kind == FileKind::Link);
            real.push(if is_link { self.real_path(path).await? } else { path.clone() });
        }
        if real == paths { Err(first_error) } else { operation(real).await }
    }
}
