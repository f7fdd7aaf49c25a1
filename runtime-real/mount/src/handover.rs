//! Mounts that outlive the process that serves them. A supervisor owns the [`Connection`], and starts one
//! process after another on it. See `docs/internals/mount-handover.md`.

mod connection;
pub(crate) mod isolation;

use std::io;
use std::path::Path;
use std::time::Duration;

use cairn_client::{Cluster, FileId};
pub use cairn_core_mount::{MAX_SAVED_BYTES, Negotiated, SavedMount, SavedMountError};
use cairn_core_types::path::numbered;
pub use connection::Connection;

use crate::{MountError, MountOptions, Mounted, Starting, delegations, mounted_directory};

/// How long a handover waits for the dirty pages that other hosts share.
const SHARED_PAGES_TIMEOUT: Duration = Duration::from_secs(5);

/// What the earlier processes of a connection have left.
#[derive(Debug)]
pub enum Predecessor {
    /// There was none: the kernel still waits for the reply to `FUSE_INIT`.
    None,
    /// It stopped in order. The descriptor must be the one that it read from, because the calls that it has
    /// left unanswered belong to that one.
    HandedOver(Negotiated, Box<SavedMount>),
    /// It left no state, so the files that were open fail with `ESTALE`.
    Crashed(Negotiated),
}

/// The arguments of [`take_over`].
pub struct Takeover {
    /// The descriptor from which to read requests.
    pub connection: Connection,
    /// What to resume from.
    pub predecessor: Predecessor,
    /// Groups to add to the identity of every caller.
    pub extra_groups: Vec<String>,
    /// Runs before the first request is served. From then on the saved state is outdated, so this must make
    /// sure that no later process uses it.
    pub before_serving: Box<dyn FnOnce() -> io::Result<()> + Send>,
}

/// Serves a connection that is already mounted at `at` with the same options. Returns what later processes
/// need to know about the connection.
pub async fn take_over(
    cluster: Cluster,
    at: &Path,
    options: MountOptions,
    takeover: Takeover,
) -> Result<(Mounted, Negotiated), MountError> {
    if options.is_immutable {
        let error = io::Error::new(io::ErrorKind::Unsupported, "an immutable mount cannot be handed over");
        return Err(MountError::Kernel { at: at.to_owned(), error, hint: "" });
    }
    let Takeover { connection, predecessor, extra_groups, before_serving } = takeover;
    let (negotiated, saved) = match predecessor {
        Predecessor::None => (None, None),
        Predecessor::HandedOver(negotiated, saved) => (Some(negotiated), Some(*saved)),
        Predecessor::Crashed(negotiated) => (Some(negotiated), None),
    };
    // The mount stays with its directory, even if that was renamed.
    let path = negotiated.map_or_else(|| options.path.clone(), |earlier| numbered(FileId(earlier.root)));
    let mut root = mounted_directory(&cluster, &path).await?;
    root.path = options.path.clone();
    let starting = Starting::new(cluster, &root, at, &options, extra_groups).await?;
    let lock_waits = starting.file_system.resume(saved, negotiated.is_some()).await?;
    before_serving().map_err(|error| MountError::Kernel { at: at.to_owned(), error, hint: "" })?;
    let mount_point = at.to_owned();
    let attach = move |file_system: std::sync::Arc<crate::FileSystem>, runtime, on_exit| {
        let inherited = crate::fuse::InheritedConnection { connection, earlier: negotiated, lock_waits };
        file_system.serve_connection(&mount_point, &options, inherited, runtime, on_exit)
    };
    let file_system = starting.file_system.clone();
    let (mounted, negotiated) = starting.serve(at, attach).await?;
    file_system.resume_page_copies();
    Ok((mounted, negotiated))
}

impl Mounted {
    /// Stops reading requests, completes the calls in flight, stores all changes, and returns the state for
    /// [`Predecessor::HandedOver`]. Only for a mount from [`take_over`]. The process must exit afterwards,
    /// before its successor starts; the mount stays, and calls wait for the successor.
    ///
    /// This waits for the cluster, so the caller needs a timeout. Giving up amounts to a crash.
    pub async fn hand_over(self) -> Result<SavedMount, String> {
        let changes = self.changes.as_ref().ok_or("an immutable mount cannot be handed over")?;
        let mut lock_waits = Vec::new();
        // Every step can wait for the cluster, so all of them run under `stop`, which saves a rescue copy of
        // the unstored changes if they take long.
        let stopping = async {
            changes.file_system.write_back_shared_pages(SHARED_PAGES_TIMEOUT).await;
            lock_waits = tokio::select! {
                stopped = changes.file_system.stop_reading(&self.at) => stopped.map_err(|error| error.to_string())?,
                _ = self.unmounted() => return changes.flush().await.and(Err("the mount has ended".to_owned())),
            };
            // A failure concerns only single files. Their data is rescued, and the state marks them as lost.
            let _ = changes.writes.flush_all().await;
            delegations::end(&changes.cluster)
                .await
                .map_err(|error| format!("not all changes are stored: {error}"))
        };
        changes.rescuer.stop(stopping).await?;
        Ok(changes.file_system.save(lock_waits).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An upgrade resumes from the previous release's state, so this file must never change.
    #[test]
    fn state_of_version_1_is_read_in_full() {
        let bytes = include_bytes!("handover/version-1.state");
        let saved = SavedMount::decode(bytes).unwrap();
        assert_eq!((saved.files[0].handles[0].id, saved.locks.holder), (11, Some(FileId(40))));
        assert_eq!((saved.lock_waits[0].range, saved.lock_waits[0].process), (Some((1, 2)), 42));
        assert_eq!(saved.encode(), bytes);
    }
}
