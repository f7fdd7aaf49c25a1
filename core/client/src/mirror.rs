//! Mirroring: makes a standby equal to a new snapshot of its source, and publishes it. The mirror keeps no
//! state of its own, so it may be stopped at any point. Design: `docs/internals/mirroring.md`.

mod changes;
mod compare;
mod cursor;
mod cycle;
mod data;
mod entry;
mod error;
mod inventory;
mod scope;
mod site;
mod verify;
mod walk;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use self::error::Result;
pub use self::error::{MirrorError, Side};
pub use self::scope::Patterns;
use self::scope::Scope;
use self::site::Site;
pub use self::verify::{Mismatch, MismatchKind, VerifyReport, verify};
use crate::Caller;
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::MirrorProgress;

/// The number of entries that are looked up, compared or copied concurrently.
const CONCURRENCY: Limit<usize> = Limit::new("mirror.concurrency", 16, 1);

/// The settings of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorOptions {
    /// The number of the mirror's snapshots that the target keeps, including the published one.
    pub keep: u8,
    /// If the standby has changes that the source lacks, keep them in a snapshot and continue.
    pub rewind: bool,
    /// Mirror a source that has no entries.
    pub allow_empty: bool,
    /// Discard an unfinished cycle instead of resuming it. Its snapshot may contain a file that cannot be
    /// copied.
    pub restart: bool,
    /// The number of entries that are copied before the target records the progress.
    pub batch_entries: usize,
}

impl Default for MirrorOptions {
    fn default() -> MirrorOptions {
        MirrorOptions { keep: 12, rewind: false, allow_empty: false, restart: false, batch_entries: 128 }
    }
}

/// The settings of one cycle. [`MirrorOptions`] is a released type, which cannot gain fields.
#[derive(Clone, Copy, Default)]
pub struct CycleOptions<'a> {
    /// The released settings.
    pub mirror: MirrorOptions,
    /// Compare the whole standby with the source, instead of relying on a common snapshot.
    pub resync: bool,
    /// If the target has more snapshots than [`MirrorOptions::keep`], keep that many.
    pub spares_history: bool,
    /// Record the progress at least after this much file data. For a slow link.
    pub batch_bytes: Option<u64>,
    /// The names to leave out.
    pub patterns: Option<Patterns<'a>>,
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
    /// The target had lost data, which the cycle has sent again.
    pub was_repaired: bool,
    /// The standbys below the source that were left out, because their data comes from the target's site.
    pub left_out: Vec<String>,
    /// The number of snapshots that the source keeps from its time as the standby.
    pub source_history: usize,
}

/// A directory, and a client that is root in its cluster and makes no stale reads.
pub struct Endpoint<'a, C> {
    /// The client.
    pub caller: &'a C,
    /// The absolute path of the directory.
    pub path: &'a str,
}

/// Runs one cycle: brings the standby `target` up to date with `source`, creating it if it is missing. If a
/// cycle was interrupted, this finishes that one instead, unless its snapshot is why it fails. `on_progress`
/// is called after each batch of entries.
///
/// # Errors
/// After any error, readers see what they saw before, or else the whole new snapshot.
pub async fn run_cycle<S: Caller, T: Caller>(
    source: Endpoint<'_, S>,
    target: Endpoint<'_, T>,
    mut options: CycleOptions<'_>,
    mut on_progress: impl FnMut(&MirrorProgress),
) -> Result<CycleReport> {
    loop {
        let mirror = Mirror::connect(&source, &target).await?;
        match mirror.cycle(options, &mut on_progress).await? {
            Some(report) => return Ok(report),
            None => options.mirror.restart = true,
        }
    }
}

struct Mirror<'a, S, T> {
    source: Site<'a, S>,
    target: Site<'a, T>,
}

impl<'a, S: Caller, T: Caller> Mirror<'a, S, T> {
    async fn connect(source: &Endpoint<'a, S>, target: &Endpoint<'a, T>) -> Result<Self> {
        Ok(Mirror {
            source: Site::connect(Side::Source, source).await?,
            target: Site::connect(Side::Target, target).await?,
        })
    }
}

/// The trees that a cycle works with. Paths in them are relative: empty, or beginning with `/`.
struct Versions<'a, S, T> {
    mirror: &'a Mirror<'a, S, T>,
    scope: &'a Scope<'a>,
    /// The common snapshot, from which changed files are cloned.
    base: Option<&'a str>,
    /// Without a base: the target's snapshot from which files are cloned, after a comparison of their
    /// contents.
    published: Option<&'a str>,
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
        self.base.into_iter().chain(self.published).chain([self.next]).all(is_short)
    }

    fn in_working_tree(self, path: &str) -> String {
        format!("{}{path}", self.mirror.target.path)
    }
}
