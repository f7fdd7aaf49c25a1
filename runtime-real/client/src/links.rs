//! Where symbolic links lead. Masters follow one only at the end of a path whose bytes are read.

use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::mount::{MAX_LINKS, target_of};

use super::{Cluster, Result};

impl Cluster {
    /// The attributes of what a path leads to, if it ends with a symbolic link.
    pub async fn stat_target(&self, path: impl Into<String>) -> Result<FileStatus> {
        let path = path.into();
        match self.stat(&path).await? {
            status if status.kind == FileKind::Link => self.stat(self.real_path(path).await?).await,
            status => Ok(status),
        }
    }

    /// The path without symbolic links to which a path leads, as `realpath` has it. What is not there, or may not be looked at, stays as it is
    /// written. A link that begins with a slash begins at the cluster's root.
    pub async fn real_path(&self, path: impl Into<String>) -> Result<String> {
        let named = path.into();
        let mut path = named.clone();
        for _ in 0..=MAX_LINKS {
            let Some((end, target)) = self.first_link(&path).await? else { return Ok(path) };
            let missing = || ClientError::Master(MasterError::NotFound(target.clone()));
            let there = target_of(&path[..end], &target).ok_or_else(missing)?;
            path =
                if there == "/" && end < path.len() { path[end..].to_owned() } else { there + &path[end..] };
        }
        let text = format!("{named} leads through too many links, or in a circle");
        Err(ClientError::Master(MasterError::InvalidArgument(text)))
    }

    /// How long the beginning of a path is that is a link, and where that leads.
    async fn first_link(&self, path: &str) -> Result<Option<(usize, String)>> {
        let mut end = path.len();
        loop {
            end = match self.stat(&path[..end]).await {
                Ok(status) => return Ok((status.kind == FileKind::Link).then_some((end, status.notes))),
                Err(ClientError::Master(MasterError::NotADirectory(_))) => {
                    path[..end].rfind('/').unwrap_or(0)
                }
                // Whoever uses the path is told.
                Err(ClientError::Master(_)) => return Ok(None),
                Err(error) => return Err(error),
            };
            if end == 0 {
                return Ok(None);
            }
        }
    }

    /// Does something with files; if that is refused since one of them is a link, with what they lead to. Links in the middle of these paths are not
    /// followed: who walks a tree must not be led out of it.
    pub(super) async fn through_links<T, F: Future<Output = Result<T>>>(
        &self,
        paths: Vec<String>,
        act: impl Fn(Vec<String>) -> F,
    ) -> Result<T> {
        let refused = match act(paths.clone()).await {
            Err(
                error @ ClientError::Master(MasterError::InvalidArgument(_) | MasterError::NotADirectory(_)),
            ) => error,
            done => return done,
        };
        let mut real = Vec::with_capacity(paths.len());
        for path in &paths {
            let is_link = self.stat(path).await.is_ok_and(|status| status.kind == FileKind::Link);
            real.push(if is_link { self.real_path(path).await? } else { path.clone() });
        }
        if real == paths { Err(refused) } else { act(real).await }
    }
}
