//! Waits for data that has left the storage class `scratch`.

mod class_map;

use std::time::Duration;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, MasterReply, MasterRequest, Replaces};
use tokio::time::{Instant, sleep};

pub use self::class_map::ClassMap;
pub(crate) use self::class_map::KnownClasses;
use super::{Boxed, Cluster, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A new leader needs a moment to locate replicas. Waiting longer for lost data would stall a mount's other
/// renames, because the kernel serializes them.
const MISSING_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Waits until the data at and below `path` that was moved or copied out of `scratch` would survive a
    /// power loss. Fails with [`ClientError::Timeout`] if no chunk leaves memory within the client's timeout,
    /// or if one stays without a live replica.
    ///
    /// Renames, links, copies and restores do this themselves. It is needed after [`Cluster::set_class`].
    pub async fn wait_until_on_disk(&self, path: &str) -> Result<()> {
        let timeout = Duration::from_millis(self.tuning().operation_deadline_ms);
        let mut after = None;
        let mut last_count = 0;
        let mut last_progress = Instant::now();
        loop {
            let page = self.class_progress(path, after).await?;
            let unsafe_chunks = page.in_memory + page.missing;
            if std::mem::replace(&mut last_count, unsafe_chunks) != unsafe_chunks {
                last_progress = Instant::now();
            }
            if unsafe_chunks == 0 {
                let Some(next) = page.next else { return Ok(()) };
                after = Some(next);
            } else if page.missing > 0 && last_progress.elapsed() >= MISSING_TIMEOUT.min(timeout) {
                return Err(ClientError::Timeout(format!(
                    "{path} exists, but {} of its chunks are on no live chunkserver; see `cairn fsck`",
                    page.missing
                )));
            } else if last_progress.elapsed() < timeout {
                sleep(POLL_INTERVAL).await;
            } else {
                return Err(ClientError::Timeout(format!(
                    "{path} exists, but its data is not on disk; run `cairn status` to see why"
                )));
            }
        }
    }

    /// Whether any data at or below `path` has yet to leave memory. This is the only way to tell for data from
    /// a snapshot or the trash, which keeps the class that it once had.
    #[doc(hidden)]
    pub async fn has_data_to_persist(&self, path: &str) -> Result<bool> {
        let mut after = Some(FileId::FIRST_IF_IN_MEMORY);
        loop {
            let page = match self.class_progress(path, after).await {
                Err(error) if leaves_nothing_to_await(&error) => return Ok(false),
                page => page?,
            };
            if page.in_memory > 0 || page.next.is_none() {
                return Ok(page.in_memory > 0);
            }
            after = page.next;
        }
    }

    /// Waits for the disks if `copy`, which shares the data of `source`, has taken it out of `scratch`.
    #[doc(hidden)]
    pub async fn wait_if_left_scratch(&self, source: &FileStatus, copy: &FileStatus) -> Result<()> {
        self.wait_for_copy(Origin::of(source), copy).await
    }

    async fn wait_for_copy(&self, origin: Origin, copy: &FileStatus) -> Result<()> {
        if copy.pack_key.is_scratch() { Ok(()) } else { self.wait_for_data(origin, &copy.path).await }
    }

    /// Waits until the data that has come to `path` from `origin` is as durable as its class promises.
    pub(crate) async fn wait_for_data(&self, origin: Origin, path: &str) -> Result<()> {
        // Durable data is not awaited, so that its missing chunks do not fail the call.
        if origin == Origin::Durable || origin == Origin::Unknown && !self.has_data_to_persist(path).await? {
            return Ok(());
        }
        match self.wait_until_on_disk(path).await {
            Err(error) if leaves_nothing_to_await(&error) => Ok(()),
            waited => waited,
        }
    }

    pub(crate) async fn wait_for_restore(&self, path: &str) -> Result<()> {
        if self.waits_for_copies() { self.wait_for_data(Origin::Unknown, path).await } else { Ok(()) }
    }

    /// Sends a request that copies the files `sources`, and waits until what it takes out of `scratch` is on
    /// disk.
    pub(crate) fn copy_files(&self, sources: Vec<String>, request: MasterRequest) -> Boxed<'_, FileStatus> {
        if !self.waits_for_copies() {
            return self.file_status(request);
        }
        Box::pin(async move {
            let (classes, copy) = tokio::join!(self.class_map(), self.file_status(request));
            let copy = copy?;
            let origin_of = |source: &String| match &classes {
                Ok(classes) => Origin::at(source, classes.may_be_scratch(source)),
                Err(_) => Origin::Unknown,
            };
            let origin = sources.iter().map(origin_of).max().unwrap_or(Origin::Durable);
            self.wait_for_copy(origin, &copy).await?;
            Ok(copy)
        })
    }

    /// Sends a request that renames files, and waits until what it takes out of `scratch` is on disk.
    #[doc(hidden)]
    pub fn change_names(&self, request: MasterRequest) -> Boxed<'_, MasterReply> {
        let moves = class_changing_moves(&request);
        // A class that is set on the source itself moves with it, so only its directory's class matters. The
        // change does not affect that, so it need not wait for the answer.
        let targets_to_await = async move {
            let mut targets = Vec::new();
            for (from, to) in moves {
                match self.origin_in(parent(&from)).await {
                    Origin::Durable => {}
                    origin => targets.push((origin, to)),
                }
            }
            Ok(targets)
        };
        Box::pin(async move {
            let (reply, targets) = tokio::try_join!(self.master(request), targets_to_await)?;
            for (origin, target) in targets {
                match self.stat(&target).await {
                    Err(error) if leaves_nothing_to_await(&error) => {}
                    moved => self.wait_for_copy(origin, &moved?).await?,
                }
            }
            Ok(reply)
        })
    }

    async fn origin_in(&self, directory: &str) -> Origin {
        if self.waits_for_copies() {
            self.stat(directory).await.map_or(Origin::Unknown, |status| Origin::of(&status))
        } else {
            self.recent_origin(directory).await
        }
    }
}

/// What is known about the class of data before it was moved or copied, by increasing need to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Durable,
    Unknown,
    Scratch,
}

impl Origin {
    pub(crate) fn of(source: &FileStatus) -> Origin {
        Origin::at(&source.path, source.pack_key.is_scratch())
    }

    fn at(path: &str, is_scratch: bool) -> Origin {
        if path.split('/').any(|name| name == ".snapshot") {
            Origin::Unknown
        } else if is_scratch {
            Origin::Scratch
        } else {
            Origin::Durable
        }
    }
}

/// Whether another client has moved or deleted the path since, or the master is too old to report progress.
fn leaves_nothing_to_await(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(_) | MasterError::Protocol(_)))
}

/// Returns the source and target of each move in `request` that can change a class: by a new directory, or by
/// taking over the class of a replaced file.
fn class_changing_moves(request: &MasterRequest) -> Vec<(String, String)> {
    let (moves, may_replace) = match request {
        MasterRequest::Rename { from, to, replace } | MasterRequest::Move { from, to, replace, .. } => {
            (vec![(from, to)], *replace)
        }
        MasterRequest::Publish { from, to, replaces, .. }
        | MasterRequest::PublishNew { from, to, replaces, .. } => {
            (vec![(from, to)], *replaces != Replaces::Nothing)
        }
        MasterRequest::Exchange { first, second } => (vec![(first, second), (second, first)], false),
        _ => (Vec::new(), false),
    };
    moves
        .into_iter()
        .filter(|(from, to)| from != to && (may_replace || parent(from) != parent(to)))
        .map(|(from, to)| (from.clone(), to.clone()))
        .collect()
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map(|(parent, _)| parent).filter(|parent| !parent.is_empty()).unwrap_or("/")
}
