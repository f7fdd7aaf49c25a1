//! Mirroring: makes a standby equal to a new snapshot of its source, and publishes it. The mirror keeps no state of its
//! own, so it may be stopped at any point. Design: `docs/internals/mirroring.md`.

mod changes;
mod data;
mod entry;
mod site;
mod walk;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Display, Formatter};

use self::changes::Changes;
use self::site::Site;
use self::walk::Walk;
use crate::Caller;
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::{ClientError, MasterError, Reason};
use cairn_core_types::id::ClusterId;
use cairn_core_types::levels;
use cairn_core_types::message::{
    FencingToken, MIRROR_SNAPSHOT_PREFIX, MasterRequest, MirrorProgress, StandbyAction, StandbyStatus,
};
use cairn_core_types::reached;

/// One of the two clusters of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The cluster that is read.
    Source,
    /// The cluster of the standby.
    Target,
}

impl Display for Side {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Source => "source",
            Side::Target => "target",
        })
    }
}

/// Why a cycle has not been published. Readers of the standby still see the previous one.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// A request failed.
    #[error("{side} cluster: {error}")]
    Request {
        /// The cluster that the request went to.
        side: Side,
        /// Its error.
        error: ClientError,
    },
    /// A request for one entry failed.
    #[error("cannot mirror {path}: {side} cluster: {error}")]
    Entry {
        /// The path of the entry, relative to the mirrored directory.
        path: String,
        /// The cluster that the request went to.
        side: Side,
        /// Its error.
        error: ClientError,
    },
    /// The masters of a cluster do not support mirroring.
    #[error("the {0} cluster cannot mirror yet: upgrade all of its masters")]
    OldMasters(Side),
    /// The source is missing, or is not a directory.
    #[error("the source cluster has no directory {0}")]
    NoSource(String),
    /// The source has no entries.
    #[error("the source {0} is empty: check the path and the cluster, or use `--allow-empty`")]
    EmptySource(String),
    /// The target exists, and is an ordinary file or directory.
    #[error(
        "the target {0} exists and is not a standby: check that source and target are not swapped. If it was \
         promoted, it has the newer data: mirror in the other direction, and demote only the outdated side"
    )]
    NotAStandby(String),
    /// The standby was filled from another source, or the source has lost the mirror's snapshot.
    #[error(
        "the standby {0} has no snapshot in common with this source: check the source, or mirror into a new directory"
    )]
    NoCommonSnapshot(String),
    /// One of the two directories contains the other.
    #[error("the source and the target are in the same cluster, and one contains the other")]
    Nested,
}

impl MirrorError {
    /// Returns the error of the request that failed.
    pub fn client_error(&self) -> Option<&ClientError> {
        match self {
            MirrorError::Request { error, .. } | MirrorError::Entry { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Whether another cycle may succeed without a change of the mirror's arguments.
    pub fn is_retryable(&self) -> bool {
        self.client_error().is_some_and(|error| {
            let is_denied = matches!(
                error,
                ClientError::Closed
                    | ClientError::Master(MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_))
            );
            !is_denied && !matches!(error.reason(), Some(Reason::StandbyDiverged | Reason::MirrorFenced))
        })
    }

    fn is_missing(&self) -> bool {
        matches!(
            self.client_error(),
            Some(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)))
        )
    }

    fn at(self, path: &str) -> MirrorError {
        match self {
            MirrorError::Request { side, error } => {
                MirrorError::Entry { path: format!(".{path}"), side, error }
            }
            other => other,
        }
    }
}

type Result<T> = core::result::Result<T, MirrorError>;

/// The settings of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorOptions {
    /// The number of the mirror's snapshots that the target keeps, including the published one.
    pub keep: u8,
    /// If the standby has changes that the source lacks, keep them in a snapshot and continue.
    pub rewind: bool,
    /// Mirror a source that has no entries.
    pub allow_empty: bool,
    /// Discard an unfinished cycle instead of resuming it. Its snapshot may contain a file that cannot be copied.
    pub restart: bool,
    /// The number of entries that are copied before the target records the progress.
    pub batch_entries: usize,
}

impl Default for MirrorOptions {
    fn default() -> MirrorOptions {
        MirrorOptions { keep: 12, rewind: false, allow_empty: false, restart: false, batch_entries: 128 }
    }
}

/// The result of a published cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CycleReport {
    /// The name of the published snapshot, in both clusters.
    pub snapshot: String,
    /// The names that were created, replaced or deleted.
    pub entries: u64,
    /// The file data that was sent.
    pub bytes: u64,
    /// The cycle continued the work of an interrupted one, so its snapshot is as old as that.
    pub was_resumed: bool,
    /// The source has a directory `.s3`, whose bucket settings do not apply at the target.
    pub has_s3_settings: bool,
}

/// A directory, and a client that is root in its cluster and makes no stale reads.
pub struct Endpoint<'a, C> {
    /// The client.
    pub caller: &'a C,
    /// The absolute path of the directory.
    pub path: &'a str,
}

/// The parts of the name of a mirror's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MirrorSnapshot {
    generation: u64,
    /// Shared by all snapshots of one source and one standby, in either direction.
    pair: u64,
    name: String,
}

impl MirrorSnapshot {
    /// The token makes the name unique: no snapshot is ever created twice, so equal names mean equal contents.
    fn new(pair: u64, generation: u64, token: FencingToken) -> MirrorSnapshot {
        let name = format!("{MIRROR_SNAPSHOT_PREFIX}{pair:016x}-{generation}-{:016x}", token.0);
        MirrorSnapshot { generation, pair, name }
    }

    fn parse(name: String) -> Option<MirrorSnapshot> {
        let (pair, rest) = name.strip_prefix(MIRROR_SNAPSHOT_PREFIX)?.split_once('-')?;
        let (pair, generation) = (u64::from_str_radix(pair, 16).ok()?, rest.split_once('-')?.0.parse().ok()?);
        Some(MirrorSnapshot { generation, pair, name })
    }
}

/// The snapshots of mirrors on both sides, oldest first.
struct Inventory {
    source: Vec<MirrorSnapshot>,
    target: Vec<MirrorSnapshot>,
}

impl Inventory {
    /// Returns the snapshot from which the next cycle starts.
    fn base(&self, standby: &StandbyStatus) -> Option<&MirrorSnapshot> {
        let mut common = self.source.iter().filter(|snapshot| self.target.contains(snapshot));
        common.clone().find(|snapshot| snapshot.name == standby.published).or_else(|| common.next_back())
    }
}

/// Runs one cycle: brings the standby `target` up to date with `source`, creating it if it is missing. If a cycle was
/// interrupted, this finishes that one instead. `on_progress` is called after each batch of entries.
///
/// # Errors
/// After any error, readers see what they saw before, or else the whole new snapshot.
pub async fn run_cycle<S: Caller, T: Caller>(
    source: Endpoint<'_, S>,
    target: Endpoint<'_, T>,
    options: MirrorOptions,
    on_progress: impl FnMut(&MirrorProgress),
) -> Result<CycleReport> {
    let mut mirror =
        Mirror { source: Site::new(Side::Source, source), target: Site::new(Side::Target, target) };
    let (cluster, earlier) = mirror.check(options).await?;
    let standby = mirror.target.standby(StandbyAction::Claim).await?;
    let token = FencingToken(standby.token.unwrap_or_default());
    mirror.target.identity = Some(token.identity());

    // No other process can commit from here on, so this inventory stays valid.
    let inventory = mirror.inventory().await?;
    let base = inventory.base(&standby);
    let base_name = base.map(|base| base.name.clone());
    let pair = base.map_or(cluster.0.wrapping_add(standby.directory.0), |base| base.pair);
    let open = standby.cycle.filter(|cycle| cycle.base == base_name && !options.restart);
    let resumed =
        open.as_ref().and_then(|cycle| inventory.source.iter().find(|snapshot| snapshot.name == cycle.next));
    // The creator of a snapshot that existed before the claim is fenced, so it can no longer begin a cycle with it.
    let abandoned = earlier.iter().filter(|snapshot| {
        snapshot.pair == pair
            && Some(*snapshot) > base
            && Some(*snapshot) != resumed
            && !inventory.target.contains(snapshot)
    });
    mirror.source.delete_snapshots(abandoned.cloned().collect()).await;

    let (next, progress) = match (resumed, open) {
        (Some(next), Some(cycle)) => {
            reached!("mirror.resumed");
            (next.clone(), cycle.progress)
        }
        _ => {
            let of_pair =
                inventory.source.iter().chain(&inventory.target).filter(|snapshot| snapshot.pair == pair);
            let generation = of_pair.map(|snapshot| snapshot.generation).max().unwrap_or(0).saturating_add(1);
            let next = MirrorSnapshot::new(pair, generation, token);
            mirror.begin(base_name.clone(), &next, options.rewind).await?;
            (next, MirrorProgress::default())
        }
    };
    let versions = Versions { mirror: &mirror, base: base_name.as_deref(), next: &next.name };
    let progress =
        Walk::new(versions, &Changes::read(versions).await?, progress, options).run(on_progress).await?;
    let has_s3_settings = mirror.source.find(versions.in_next("/.s3")).await?.is_some();
    let usage = mirror.source.usage(versions.in_next("")).await?;
    let commit =
        StandbyAction::Commit { bytes: usage.bytes, files: usage.files, directories: usage.directories };
    mirror.target.standby(commit).await?;

    let is_superseded = |snapshot: &&MirrorSnapshot| snapshot.pair == pair && **snapshot != next;
    mirror.source.delete_snapshots(inventory.source.iter().filter(is_superseded).cloned().collect()).await;
    let expired =
        inventory.target.iter().filter(is_superseded).rev().skip(usize::from(options.keep.max(1)) - 1);
    mirror.target.delete_snapshots(expired.cloned().collect()).await;
    let MirrorProgress { entries, bytes, .. } = progress;
    Ok(CycleReport { snapshot: next.name, entries, bytes, was_resumed: resumed.is_some(), has_s3_settings })
}

struct Mirror<'a, S, T> {
    source: Site<'a, S>,
    target: Site<'a, T>,
}

impl<S: Caller, T: Caller> Mirror<'_, S, T> {
    /// Checks the arguments before it changes anything, and then creates a missing standby. Returns the id of the target
    /// cluster, and the snapshots of the source.
    async fn check(&self, options: MirrorOptions) -> Result<(ClusterId, Vec<MirrorSnapshot>)> {
        let Mirror { source, target } = self;
        source.require_level(levels::MIRRORING).await?;
        target.require_level(levels::MIRRORING).await?;
        let (source_cluster, _) = source.standbys().await?;
        let (cluster, standbys) = target.standbys().await?;
        let contains = |outer: &str, inner: &str| {
            format!("{inner}/").starts_with(&format!("{}/", outer.trim_end_matches('/')))
        };
        if source_cluster == cluster
            && (contains(source.path, target.path) || contains(target.path, source.path))
        {
            return Err(MirrorError::Nested);
        }
        let top = source.find(source.path.into()).await?.filter(|top| top.directory);
        let top = top.ok_or_else(|| MirrorError::NoSource(source.path.into()))?;
        let existing = target.find(target.path.into()).await?;
        let standby = standbys.iter().find(|standby| standby.path == target.path);
        if existing.is_some() && standby.is_none() {
            return Err(MirrorError::NotAStandby(target.path.into()));
        }
        if top.length == 0 && !options.allow_empty {
            return Err(MirrorError::EmptySource(source.path.into()));
        }
        let (Some(standby), Some(published)) = (standby, existing) else {
            target.standby(StandbyAction::Create).await?;
            return Ok((cluster, Vec::new()));
        };
        let inventory = self.inventory().await?;
        if inventory.base(standby).is_none() && published.length > 0 {
            return Err(MirrorError::NoCommonSnapshot(target.path.into()));
        }
        Ok((cluster, inventory.source))
    }

    async fn inventory(&self) -> Result<Inventory> {
        Ok(Inventory {
            source: self.source.mirror_snapshots().await?,
            target: self.target.mirror_snapshots().await?,
        })
    }

    async fn begin(&self, base: Option<String>, next: &MirrorSnapshot, rewind: bool) -> Result<()> {
        let snapshot =
            MasterRequest::CreateSnapshot { path: self.source.path.into(), name: next.name.clone() };
        self.source.master(snapshot).await?;
        let begun = self.target.standby(StandbyAction::Begin { base, next: next.name.clone(), rewind }).await;
        if let Err(MirrorError::Request {
            error: ClientError::Master(MasterError::InvalidArgument(_)), ..
        }) = &begun
        {
            self.source.delete_snapshots(Vec::from([next.clone()])).await;
        }
        begun.map(drop)
    }
}

/// The trees that a cycle works with. Paths in them are relative: empty, or beginning with `/`.
struct Versions<'a, S, T> {
    mirror: &'a Mirror<'a, S, T>,
    base: Option<&'a str>,
    next: &'a str,
}

impl<S, T> Clone for Versions<'_, S, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S, T> Copy for Versions<'_, S, T> {}

impl<S, T> Versions<'_, S, T> {
    fn in_next(self, path: &str) -> String {
        self.mirror.source.in_snapshot(self.next, path)
    }

    /// Whether a path is short enough to be named in the snapshots of both sides.
    fn fits_in_snapshots(self, path: &str) -> bool {
        let Mirror { source, target } = self.mirror;
        let is_short = |name| {
            source.in_snapshot(name, path).len().max(target.in_snapshot(name, path).len()) <= MAX_PATH_BYTES
        };
        self.base.into_iter().chain([self.next]).all(is_short)
    }

    fn in_working_tree(self, path: &str) -> String {
        format!("{}{path}", self.mirror.target.path)
    }
}
