//! The steps of one cycle, from the claim to the deletion of expired snapshots.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::inventory::{Inventory, MirrorSnapshot};
use super::scope::{EntryKind, Patterns, global_id, relative};
use super::walk::Walk;
use super::{CycleOptions, CycleReport, Mirror, MirrorError, Result, Side, Versions};
use crate::Caller;
use cairn_core_types::error::{ClientError, MasterError, Reason};
use cairn_core_types::id::ClusterId;
use cairn_core_types::message::{
    FencingToken, FileStatus, MasterRequest, MirrorProgress, RESYNC_BASE, StandbyAction, StandbyStatus,
};
use cairn_core_types::page::EntryPage;
use cairn_core_types::reached;

/// What a mirror finds before it claims the standby.
struct Checked {
    /// The target's.
    cluster: ClusterId,
    source_snapshots: Vec<MirrorSnapshot>,
    /// The standby publishes no entries.
    is_empty: bool,
}

/// How a cycle begins.
struct Start<'a> {
    /// The newest common snapshot, also in a resync.
    base: Option<&'a MirrorSnapshot>,
    is_resync: bool,
    /// The published state may be kept as `diverged-TIME`.
    rewind: bool,
}

impl<'a> Start<'a> {
    fn base_name(&self) -> Option<&'a str> {
        if self.is_resync { Some(RESYNC_BASE) } else { self.base.map(|base| &*base.name) }
    }
}

impl<S: Caller, T: Caller> Mirror<'_, S, T> {
    /// Returns `None` if it has resumed a cycle that only a new snapshot can finish.
    pub(super) async fn cycle(
        mut self,
        options: CycleOptions<'_>,
        on_progress: &mut impl FnMut(&MirrorProgress),
    ) -> Result<Option<CycleReport>> {
        let checked = self.check(options).await?;
        let standby = self.target.standby(StandbyAction::Claim).await?;
        let token = FencingToken(standby.token.unwrap_or_default());
        let id = global_id(checked.cluster, standby.directory);
        self.target.identity = Some(token.identity());

        // No other process can commit from here on, so this inventory stays valid.
        let inventory = self.inventory().await?;
        let scope = self.scope(checked.cluster, options.patterns).await?;
        let start = self.start(&inventory, (&standby, id), checked.is_empty, options)?;
        let pair = start.base.map_or(id, |base| base.pair);
        let in_progress = inventory.in_progress(&standby);
        // The creator of a snapshot that existed before the claim is fenced, so it can no longer begin a
        // cycle with it.
        let abandoned = checked.source_snapshots.iter().filter(|snapshot| {
            snapshot.pair == pair
                && Some(*snapshot) > start.base
                && Some(*snapshot) != in_progress
                && !snapshot.was_sent_by(id)
                && !inventory.target.contains(snapshot)
        });
        self.source.delete_snapshots(abandoned.collect()).await;

        let open = standby.cycle.as_ref().filter(|cycle| cycle.base.as_deref() == start.base_name());
        let resumed = open
            .zip(in_progress)
            .filter(|(_, next)| next.exclusions == scope.digest() && !options.mirror.restart);
        let (next, progress, published) = if let Some((cycle, next)) = resumed {
            reached!("mirror.resumed");
            (next.clone(), cycle.progress.clone(), standby.published.clone())
        } else {
            if self.target.repairs_standbys() {
                self.target
                    .standby(StandbyAction::SetOrigin {
                        age_ms: scope.age_ms,
                        sources: scope.sources.clone(),
                    })
                    .await?;
            }
            let next =
                MirrorSnapshot::new((pair, inventory.next_generation(pair)), token, id, scope.digest());
            let begun = self.begin(&start, &next).await?;
            self.source.delete_snapshots(Vec::from_iter(in_progress)).await;
            (next, MirrorProgress::default(), begun.published)
        };

        // Expired snapshots may hold the space that this cycle needs. The master keeps those that the standby
        // needs.
        let history = inventory.history(pair);
        let keep = usize::from(options.mirror.keep.max(1)).max(if options.spares_history {
            history.len()
        } else {
            0
        });
        self.target.delete_snapshots(history.iter().skip(keep).copied().collect()).await;

        let base = start.base.filter(|_| !start.is_resync);
        let versions = Versions {
            mirror: &self,
            scope: &scope,
            base: base.map(|base| &*base.name),
            published: Some(&published),
            next: &next.name,
        };
        let mut walk = Walk::new(versions, progress, options, on_progress);
        let has_new_scope = base.is_some_and(|base| base.exclusions != next.exclusions);
        let copied = async {
            walk.run(start.is_resync, has_new_scope).await?;
            versions.commit().await
        };
        let has_s3_settings = match copied.await {
            Err(error) if resumed.is_some() && versions.is_obsolete(&error).await == Ok(true) => {
                return Ok(None);
            }
            result => result?,
        };

        let (superseded, source_history) = inventory.superseded(&next, id);
        self.source.delete_snapshots(superseded).await;
        self.target.delete_snapshots(history.iter().skip(keep - 1).copied().collect()).await;
        Ok(Some(CycleReport {
            snapshot: next.name.clone(),
            entries: walk.progress.entries,
            bytes: walk.progress.bytes,
            was_resumed: resumed.is_some(),
            has_s3_settings,
            was_repaired: walk.was_repaired,
            left_out: scope.left_out.iter().cloned().collect(),
            source_history,
        }))
    }

    /// Checks the arguments before it changes anything, and then creates a missing standby.
    async fn check(&self, options: CycleOptions<'_>) -> Result<Checked> {
        let Mirror { source, target } = self;
        let (source_cluster, source_standbys) = source.standbys().await?;
        let (cluster, standbys) = target.standbys().await?;
        if source_cluster == cluster
            && relative(source.path, target.path).or(relative(target.path, source.path)).is_some()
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
        if source_standbys.iter().any(|standby| standby.directory == top.node && standby.is_unfilled) {
            return Err(MirrorError::UnfilledSource(source.path.into()));
        }
        if !options.mirror.allow_empty && !self.has_included_entry(&top, options.patterns).await? {
            return Err(MirrorError::EmptySource(source.path.into()));
        }
        let (Some(standby), Some(published)) = (standby, existing) else {
            target.standby(StandbyAction::Create).await?;
            return Ok(Checked { cluster, source_snapshots: Vec::new(), is_empty: true });
        };
        let inventory = self.inventory().await?;
        let is_empty = published.length == 0;
        self.start(&inventory, (standby, global_id(cluster, standby.directory)), is_empty, options)?;
        Ok(Checked { cluster, source_snapshots: inventory.source, is_empty })
    }

    /// Whether the source directory has an entry that no pattern excludes.
    async fn has_included_entry(&self, top: &FileStatus, patterns: Option<Patterns<'_>>) -> Result<bool> {
        let Some(patterns) = patterns else { return Ok(top.length > 0) };
        let mut after = None;
        loop {
            let EntryPage { entries, more: has_more } =
                self.source.list(self.source.path.into(), after, 100).await?;
            let is_included =
                |entry: &FileStatus| !(patterns.matches)(&format!("/{}", entry.path), entry.directory);
            if entries.iter().any(is_included) {
                return Ok(true);
            }
            after = entries.last().filter(|_| has_more).map(|entry| entry.path.clone());
            if after.is_none() {
                return Ok(false);
            }
        }
    }

    async fn inventory(&self) -> Result<Inventory> {
        Ok(Inventory {
            source: self.source.mirror_snapshots().await?,
            target: self.target.mirror_snapshots().await?,
        })
    }

    /// Fails if the cycle would replace data that the source lacks, without the operator's consent.
    fn start<'a>(
        &self,
        inventory: &'a Inventory,
        (standby, id): (&StandbyStatus, u64),
        is_empty: bool,
        options: CycleOptions<'_>,
    ) -> Result<Start<'a>> {
        let base = inventory.base(standby);
        let is_resyncing = inventory.in_progress(standby).is_some()
            && standby.cycle.as_ref().is_some_and(|cycle| cycle.base.as_deref() == Some(RESYNC_BASE));
        let is_foreign = base.is_none() && !is_empty;
        let has_excluded_files = base.is_some_and(|base| base.exclusions != 0 && base.was_sent_by(id));
        let is_wanted = options.resync && !is_empty || is_resyncing;
        if !(is_wanted || is_foreign || has_excluded_files) {
            return Ok(Start { base, is_resync: false, rewind: options.mirror.rewind });
        }
        let path = self.target.path;
        if self.target.repairs_standbys() && (is_wanted || options.mirror.rewind) {
            let rewind = has_excluded_files || base.is_none_or(|base| base.name != standby.published);
            Ok(Start { base, is_resync: true, rewind })
        } else if is_foreign && !is_wanted {
            Err(MirrorError::NoCommonSnapshot(path.into()))
        } else if self.target.repairs_standbys() {
            let detail = format!(
                "{path} has changes that its source lacks, if only the files that its own mirror excluded"
            );
            let error = MasterError::invalid(Reason::StandbyDiverged, detail).into();
            Err(MirrorError::Request { side: Side::Target, error })
        } else {
            Err(MirrorError::OldMasters(Side::Target))
        }
    }

    async fn begin(&self, start: &Start<'_>, next: &MirrorSnapshot) -> Result<StandbyStatus> {
        let snapshot =
            MasterRequest::CreateSnapshot { path: self.source.path.into(), name: next.name.clone() };
        self.source.master(snapshot).await?;
        let base = start.base_name().map(String::from);
        let rewind = start.rewind;
        let begun = self.target.standby(StandbyAction::Begin { base, next: next.name.clone(), rewind }).await;
        if let Err(MirrorError::Request {
            error: ClientError::Master(MasterError::InvalidArgument(_)), ..
        }) = &begun
        {
            self.source.delete_snapshots(Vec::from([next])).await;
        }
        begun
    }
}

impl<S: Caller, T: Caller> Versions<'_, S, T> {
    /// Publishes the working tree. Returns whether the source has bucket settings.
    async fn commit(self) -> Result<bool> {
        let Mirror { source, target } = self.mirror;
        let has_s3_settings = source.find(self.in_next("/.s3")).await?.is_some()
            && !self.scope.excludes("/.s3", EntryKind::Directory);
        let mut usage = source.usage(self.in_next("")).await?;
        if self.scope.digest() != 0 {
            // The source has no totals of a part. Its answer has still shown that the snapshot exists.
            usage = target.usage(self.in_working_tree("")).await?;
        }
        let commit =
            StandbyAction::Commit { bytes: usage.bytes, files: usage.files, directories: usage.directories };
        target.standby(commit).await.map(|_| has_s3_settings)
    }

    /// Whether the cause of `error` is in the cycle's snapshot, and no longer in the source. A new snapshot
    /// discards the work that is done, so an outage is no reason to take one.
    async fn is_obsolete(self, error: &MirrorError) -> Result<bool> {
        let source = &self.mirror.source;
        let is_rejected = matches!(
            error.client_error(),
            Some(ClientError::Master(MasterError::InvalidArgument(_) | MasterError::InvalidPath { .. }))
        ) && error.reason() != Some(Reason::MirrorFenced);
        let MirrorError::Entry { path, side, error: cause } = error else {
            // The totals of the commit differ.
            return Ok(is_rejected && error.reason().is_none());
        };
        let path = &path[1..];
        let live = format!("{}{path}", source.path.trim_end_matches('/'));
        let is_gone = !path.is_empty() && source.find(live.clone()).await?.is_none();
        if *side == Side::Source {
            let was_lost = source.has_lost(self.in_next(path)).await?;
            return Ok(if is_gone {
                was_lost || error.is_unreadable_at(Side::Source)
            } else {
                was_lost && !source.has_lost(live).await?
            });
        }
        let is_full = matches!(
            cause,
            ClientError::WriteRefused(_) | ClientError::Master(MasterError::NotEnoughServers { .. })
        );
        let is_over_quota = error.reason() == Some(Reason::QuotaExceeded);
        if is_gone || !(is_full || is_over_quota) {
            return Ok(is_gone && (is_full || is_rejected));
        }
        let then = source.usage(self.in_next("")).await?;
        let now = source.usage(source.path.into()).await?;
        Ok(if is_over_quota {
            now.bytes < then.bytes || now.files + now.directories < then.files + then.directories
        } else {
            // An outage of chunkservers has the same errors, so a small change does not count.
            now.bytes < then.bytes - then.bytes / 10
        })
    }
}
