//! Lists a directory tree, several directories at a time.

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::message::FileStatus;
use tokio::task::JoinSet;

use super::{Cluster, Result};

const MAX_LISTINGS_IN_FLIGHT: usize = 32;

impl Cluster {
    /// Returns all entries below a directory with their absolute paths, in no particular order. `max_depth` 1
    /// lists only the directory itself. Symbolic links are not followed, and a subdirectory that disappears
    /// meanwhile is skipped.
    pub async fn walk(
        &self,
        directory: impl Into<String>,
        max_depth: Option<u32>,
    ) -> Result<Vec<FileStatus>> {
        let mut pending = vec![(directory.into(), 1)];
        let mut running = JoinSet::new();
        let mut found = Vec::new();
        loop {
            while running.len() < MAX_LISTINGS_IN_FLIGHT
                && let Some((path, depth)) = pending.pop()
            {
                let listing = self.list(&path);
                running.spawn(async move { (path, depth, listing.all().await) });
            }
            let Some(listed) = running.join_next().await else { return Ok(found) };
            let (path, depth, entries) = listed.map_err(|_| ClientError::Closed)?;
            let entries = match entries {
                Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)))
                    if depth > 1 =>
                {
                    continue;
                }
                entries => entries?,
            };
            for mut entry in entries {
                entry.path = format!("{}/{}", path.trim_end_matches('/'), entry.path);
                if entry.directory && max_depth.is_none_or(|max| depth < max) {
                    pending.push((entry.path.clone(), depth + 1));
                }
                found.push(entry);
            }
        }
    }
}
