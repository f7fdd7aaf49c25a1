//! Mirroring between two clusters.

mod exclusions;
mod pacing;

use std::num::NonZeroU64;

use cairn_core_client::mirror::{
    self, CycleOptions, CycleReport, Endpoint, MirrorError, MirrorOptions, Mismatch, Patterns, VerifyReport,
};
use cairn_core_types::error::MasterError;
use cairn_core_types::message::MirrorProgress;

use self::exclusions::Exclusions;
use self::pacing::Paced;
use super::{Cluster, Result};

/// Under a bandwidth limit, the target records the progress about this often.
const BATCH_SECONDS: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CycleKind {
    Resync,
    Incremental,
}

/// Keeps a standby equal to snapshots of a source directory. Both clients must be root.
#[derive(Clone, Debug)]
pub struct Mirror {
    source: (Cluster, String),
    target: (Cluster, String),
    options: MirrorOptions,
    exclusions: Exclusions,
    bytes_per_second: Option<NonZeroU64>,
    spares_history: bool,
}

impl Mirror {
    /// Describes a mirror. Each side is a client and the absolute path of a directory.
    ///
    /// # Errors
    /// Fails if a client allows [stale reads](crate::ClusterBuilder::stale), with which a cycle could skip
    /// changes.
    pub fn new(source: (&Cluster, &str), target: (&Cluster, &str), options: MirrorOptions) -> Result<Mirror> {
        if source.0.tuning().stale_ms != 0 || target.0.tuning().stale_ms != 0 {
            let text = "a mirror needs clients that do not allow stale reads";
            return Err(MasterError::InvalidArgument(text.into()).into());
        }
        let owned = |(cluster, path): (&Cluster, &str)| (cluster.clone(), path.to_owned());
        Ok(Mirror {
            source: owned(source),
            target: owned(target),
            options,
            exclusions: Exclusions::default(),
            bytes_per_second: None,
            spares_history: false,
        })
    }

    /// Leaves out the names that match a pattern, and deletes them from the standby. A pattern without `/`
    /// matches a name at any depth, and any other a path from the source directory. A final `/` restricts it
    /// to directories.
    ///
    /// # Errors
    /// Fails if the pattern is malformed, or can match nothing.
    pub fn exclude(mut self, pattern: &str) -> Result<Mirror> {
        let invalid =
            |problem| MasterError::InvalidArgument(format!("the pattern {pattern:?} is invalid: {problem}"));
        self.exclusions.add(pattern).map_err(invalid)?;
        Ok(self)
    }

    /// Limits the average rate at which file data is read from the source.
    #[must_use]
    pub fn limit_bandwidth(self, bytes_per_second: NonZeroU64) -> Mirror {
        Mirror { bytes_per_second: Some(bytes_per_second), ..self }
    }

    /// If the standby has more snapshots than [`MirrorOptions::keep`], keeps that many.
    #[must_use]
    pub fn spare_history(self) -> Mirror {
        Mirror { spares_history: true, ..self }
    }

    /// Brings the standby up to date, and creates it if it is missing. If a cycle was interrupted, this
    /// finishes that one instead; see [`CycleReport::was_resumed`]. The future may be dropped at any point.
    ///
    /// # Errors
    /// After any error, readers see what they saw before, or else the whole new snapshot. See
    /// [`MirrorError::is_retryable`].
    pub async fn run_cycle(
        &self,
        on_progress: impl FnMut(&MirrorProgress),
    ) -> std::result::Result<CycleReport, MirrorError> {
        self.cycle(CycleKind::Incremental, on_progress).await
    }

    /// Runs a cycle that compares the whole standby with the source and sends what differs. It needs no
    /// common snapshot: without one, the published state is kept as the snapshot `diverged-TIME`.
    ///
    /// # Errors
    /// As for [`run_cycle`](Self::run_cycle).
    pub async fn resync(
        &self,
        on_progress: impl FnMut(&MirrorProgress),
    ) -> std::result::Result<CycleReport, MirrorError> {
        self.cycle(CycleKind::Resync, on_progress).await
    }

    /// Compares the published snapshot with the source's, byte by byte, and changes nothing.
    ///
    /// # Errors
    /// Fails if the comparison is incomplete. Differences are no error.
    pub async fn verify(
        &self,
        on_mismatch: impl FnMut(&Mismatch),
    ) -> std::result::Result<VerifyReport, MirrorError> {
        let paced = Paced::new(&self.source.0, self.bytes_per_second);
        let source = Endpoint { caller: &paced, path: &self.source.1 };
        let target = Endpoint { caller: &self.target.0, path: &self.target.1 };
        let matches = |path: &str, is_directory| self.exclusions.matches(path, is_directory);
        let patterns = Some(Patterns { texts: self.exclusions.texts(), matches: &matches });
        Box::pin(mirror::verify(source, target, patterns, on_mismatch)).await
    }

    async fn cycle(
        &self,
        kind: CycleKind,
        on_progress: impl FnMut(&MirrorProgress),
    ) -> std::result::Result<CycleReport, MirrorError> {
        let paced = Paced::new(&self.source.0, self.bytes_per_second);
        let source = Endpoint { caller: &paced, path: &self.source.1 };
        let target = Endpoint { caller: &self.target.0, path: &self.target.1 };
        let matches = |path: &str, is_directory| self.exclusions.matches(path, is_directory);
        let patterns = Some(Patterns { texts: self.exclusions.texts(), matches: &matches });
        let batch_bytes = self.bytes_per_second.map(|rate| rate.get().saturating_mul(BATCH_SECONDS));
        let options = CycleOptions {
            mirror: self.options,
            resync: kind == CycleKind::Resync,
            spares_history: self.spares_history,
            batch_bytes,
            patterns,
        };
        Box::pin(mirror::run_cycle(source, target, options, on_progress)).await
    }
}
