//! Handles read-only requests.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use crate::access::list_members;
use crate::caller::{Caller, Parked};
use crate::class_progress::ProgressCheck;
use crate::context::{MAX_EXTENTS, MAX_PAGE};
use crate::reads::located::PageLocator;
use crate::reads::stale::{self, MAX_PLACES};
use crate::reads::{self, LocateEnv};
use crate::snapshots::diffs::DiffArgs;
use crate::tails::{LengthQuery, partial_reply, restrict_to_sealed, tails_in};
use crate::{Master, MasterEffects};
use cairn_core_catalog::ROOT_USER;
use cairn_core_catalog::VersionRange;
use cairn_core_types::erasure::Code;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::routed::{ReadRequest, Routed};
use cairn_core_types::message::{
    ClassSetting, ClassStatus, FilePlan, FileStatus, Identity, Lock, LockKind, MasterReply, MasterRequest,
    SmallFiles, StorageClass, UNBOUNDED_STALENESS,
};
use cairn_core_types::page::EntryPage;

/// States whether the caller may write, because in a secure cluster only the master knows the caller's
/// groups.
fn status_reply(identity: &Identity, mut status: FileStatus) -> MasterReply {
    status.write_access.is_denied = !status.permissions().allows(&identity.user, &identity.groups, 0o2);
    MasterReply::Status(status)
}

impl Master {
    fn read_catalog(&mut self, identity: &Identity, body: ReadRequest) -> Result<MasterReply, MasterError> {
        let now = self.cx.now;
        match body {
            ReadRequest::List { path, after, limit } => {
                let limit = limit.clamp(1, MAX_PAGE.get());
                let EntryPage { entries, more } =
                    self.cx.catalog.list(identity, &path, after.as_deref(), limit)?;
                Ok(MasterReply::Entries { entries, more })
            }
            ReadRequest::ListLocated { path, after, limit } => {
                let listed =
                    self.cx.catalog.list(identity, &path, after.as_deref(), limit.min(MAX_PAGE.get()))?;
                let locator = PageLocator::new(&self.cx, &mut self.cluster, &self.leader.tails, identity);
                locator.locate(listed).map(MasterReply::LocatedEntries)
            }
            ReadRequest::ListVersions { path, directory, after, after_version, limit } => {
                let limit = limit.min(MAX_PAGE.get());
                let range =
                    VersionRange { directory: &directory, after: after.as_deref(), after_version, limit };
                let EntryPage { entries, more } = self.cx.catalog.list_versions(identity, &path, range)?;
                Ok(MasterReply::Entries { entries, more })
            }
            ReadRequest::StatVersion { path, key, version } => {
                self.cx.catalog.stat_version(identity, &path, &key, version).map(MasterReply::Status)
            }
            ReadRequest::HistoryUsage { path } => {
                self.cx.catalog.history_usage(identity, &path).map(MasterReply::Usage)
            }
            ReadRequest::OpenDirectory { path, directory, limit } => {
                let status = self.cx.catalog.stat(identity, &path)?;
                if !status.directory || status.node != directory {
                    return Err(MasterError::NotFound(path));
                }
                self.read_catalog(identity, ReadRequest::List { path, after: None, limit })
            }
            ReadRequest::Stat { path } => Ok(status_reply(identity, self.cx.catalog.stat(identity, &path)?)),
            ReadRequest::ListTrash { after, limit } => {
                let EntryPage { entries, more } = self.cx.catalog.list_trash(
                    identity,
                    after,
                    limit.clamp(1, MAX_PAGE.get()),
                    self.cx.config.undelete_ms,
                );
                Ok(MasterReply::Trash { entries, more })
            }
            ReadRequest::AskCleaning => {
                self.leader.gc.request_compaction();
                Ok(MasterReply::Done)
            }
            ReadRequest::ListScattered { from, rest_ms } => {
                self.cx.catalog.require_root(identity)?;
                // Defragmentation takes space before it frees any, and must not cost restorable data.
                if self.leader.space.is_cluster_full() || self.cluster.is_space_needed() {
                    return Ok(MasterReply::Parts { parts: Vec::new(), next: None });
                }
                let (parts, next) = self.cx.catalog.fragmented_runs(
                    from,
                    self.cx.wall.at(now),
                    rest_ms,
                    self.cx.config.chunk_bytes,
                );
                Ok(MasterReply::Parts { parts, next })
            }
            ReadRequest::KeepUpload { upload } => {
                self.cx.catalog.writable_upload(identity, upload).map(|_| MasterReply::Done)
            }
            ReadRequest::Locate { path, offset, length } => {
                let plan = self.cx.catalog.plan(identity, &path, offset, length, MAX_EXTENTS.get())?;
                self.add_locations(identity, plan, offset).map(MasterReply::Located)
            }
            ReadRequest::LocateFile { file, offset, length } => {
                let plan =
                    self.cx.catalog.plan_by_content_id(identity, file, offset, length, MAX_EXTENTS.get())?;
                self.add_locations(identity, plan, offset).map(MasterReply::Located)
            }
            ReadRequest::ListExtents { file, offset } => {
                let plan = self.cx.catalog.list_extents(identity, file, offset, MAX_EXTENTS.get())?;
                let plan = reads::add_replicas(self.locate_env(&plan), identity, plan, offset)?;
                Ok(MasterReply::Located(reads::unsigned(&self.cx, plan)))
            }
            ReadRequest::LocateChunks { mut chunks } => {
                self.cx.catalog.require_root(identity)?;

                chunks.retain(|chunk| !self.cluster.is_lost_scratch(&self.cx, *chunk));
                let plan = self.cx.catalog.plan_of_chunks(&chunks);
                self.add_locations(identity, plan, 0).map(MasterReply::Located)
            }
            ReadRequest::LocateSmallFiles { path, after } => {
                let found = reads::small_files::find(&self.cx.catalog, identity, &path, after.as_deref())?;

                let plan = self.add_locations(identity, found.plan, 0)?;
                Ok(MasterReply::SmallFiles(SmallFiles { files: found.files, plan }))
            }
            ReadRequest::CheckCreate { path, replace, mode } => {
                self.cx.catalog.check_create(identity, &path, replace, mode)?;
                // Packs are on disks and have the default number of replicas, so files of other classes must
                // be stored apart.
                let unpackable_class = self.cx.catalog.class_for_new_file(&path).filter(|keeping| {
                    keeping.class == StorageClass::Scratch || keeping.replicas > self.cx.config.replication
                });
                let Some(keeping) = unpackable_class else { return Ok(MasterReply::Done) };
                let keeping = ClassSetting { class: keeping.class.before_encoding(), ..keeping };
                Ok(MasterReply::Classes {
                    classes: Vec::from([ClassStatus { from: path, keeping, cold_after_ms: None }]),
                })
            }
            ReadRequest::ListClasses { path } => {
                let classes = match path {
                    Some(path) => Vec::from([self.cx.catalog.class_status(
                        identity,
                        &path,
                        self.cx.config.replication,
                    )?]),
                    None => self.cx.catalog.all_classes(identity),
                };
                Ok(MasterReply::Classes { classes })
            }
            ReadRequest::ListSnapshots { path } => {
                let reclaimable_by_snapshot = self.leader.gc.reclaimable_by_snapshot();
                let (snapshots, schedules) =
                    self.cx.catalog.list_snapshots(identity, path.as_deref(), reclaimable_by_snapshot)?;
                Ok(MasterReply::Snapshots { snapshots, schedules })
            }
            ReadRequest::DiffSnapshots { path, from, to, after } => {
                self.leader.diffs.diff_page(&self.cx, identity, DiffArgs { path, from, to, after })
            }
            ReadRequest::CheckClass { path, after } => {
                let mut check = ProgressCheck {
                    cx: &self.cx,
                    cluster: &self.cluster,
                    stripes: &self.leader.stripes,
                    balancer: &self.leader.balancer,
                    seals: &self.leader.seals,
                    compaction: &self.leader.compaction,
                    scan: &mut self.leader.class_scan,
                    awaited: &mut self.leader.awaited_tails,
                };
                check.class_progress(identity, &path, after)
            }
            ReadRequest::Usage { path } => self
                .cx
                .catalog
                .usage(identity, &path, |tail| self.leader.tails.committed(tail))
                .map(MasterReply::Usage),
            ReadRequest::ListQuotas { path, after } => {
                let (quotas, next) = match path {
                    Some(path) => (self.cx.catalog.quotas_at(identity, &path)?, None),
                    None => self.cx.catalog.list_quotas(identity, after),
                };
                Ok(MasterReply::Quotas { quotas, next })
            }
            ReadRequest::StatFileSystem { file } => {
                self.report().file_system_status(identity, file).map(MasterReply::FileSystem)
            }
            ReadRequest::ListFeeds => Ok(MasterReply::Feeds { feeds: self.cx.catalog.list_feeds(identity) }),
            ReadRequest::ReadFeed { path, start, limit } => {
                self.cx.catalog.read_feed(identity, &path, start, limit).map(MasterReply::FeedPage)
            }
            ReadRequest::ListStandbys => {
                self.cx.catalog.require_root(identity)?;
                if !self.cx.wall.is_settled() {
                    // The lags would include the step.
                    return Err(MasterError::Busy("the master is logging a step of its clock".into()));
                }
                let standbys = self.cx.catalog.list_standbys(self.cx.wall.at(now));
                Ok(MasterReply::Standbys { cluster: self.cx.catalog.cluster(), standbys })
            }
            ReadRequest::ListChangedNodes { path, from, to, position } => {
                self.cx.catalog.list_changed_nodes(identity, &path, [&from, &to], &position)
            }
            ReadRequest::ListHardLinks { file, after } => {
                self.cx.catalog.list_hard_links(identity, file, after)
            }
            ReadRequest::ListLostFiles { path, after } => {
                self.cx.catalog.require_root(identity)?;
                let (paths, next) = self.report().lost_files(identity, &path, after)?;
                Ok(MasterReply::LostFiles { paths, next })
            }
            ReadRequest::ListSettings { path } => self.cx.catalog.settings_below(identity, &path),
            ReadRequest::Xattrs { file } => {
                Ok(MasterReply::Xattrs { attributes: self.cx.catalog.xattrs(identity, file)? })
            }
            ReadRequest::TestLock { holder, file, lock } => {
                let conflict = self.cx.catalog.lock_conflict(identity, holder, file, &lock)?;
                Ok(MasterReply::Lock(conflict.unwrap_or(Lock { kind: LockKind::Free, ..lock })))
            }
            ReadRequest::StatFile { file } => {
                Ok(status_reply(identity, self.cx.catalog.stat_file(identity, file)?))
            }
            ReadRequest::ClusterStatus => {
                let mut status = self.report().cluster_status();
                status.usage = Some(self.cx.catalog.usage_summary(identity).into());
                status.stuck_tails = self.leader.seals.stuck_tails(&self.cx, &self.cluster, identity);
                if identity.user != ROOT_USER
                    && let Some(access) = &mut status.access
                {
                    access.strangers.clear();
                }
                Ok(MasterReply::Cluster(status))
            }
            ReadRequest::ListMembers { after, limit } => {
                let at = self.cx.wall.at(now);
                let limit = limit.clamp(1, MAX_PAGE.get()) as usize;
                Ok(list_members(&self.cx.catalog, at, identity, after.as_deref(), limit))
            }
            ReadRequest::FeatureLevel => {
                Ok(MasterReply::FeatureLevel { level: self.cx.catalog.rules().level })
            }
            ReadRequest::Masters => Ok(MasterReply::Masters { masters: self.cx.master_addresses() }),
            ReadRequest::Fsck { after, limit } => Ok(self.report().fsck(after, limit)),
            ReadRequest::ListStrays { after, limit } => Ok(self.report().strays(after, limit)),
        }
    }

    fn add_locations(
        &mut self,
        identity: &Identity,
        plan: FilePlan,
        offset: u64,
    ) -> Result<FilePlan, MasterError> {
        reads::add_locations(self.locate_env(&plan), identity, plan, offset)
    }

    fn locate_env(&mut self, plan: &FilePlan) -> LocateEnv<'_> {
        self.leader.lookups.want(&self.cx, &self.cluster, plan);
        LocateEnv {
            cx: &self.cx,
            cluster: &mut self.cluster,
            stripes: &mut self.leader.stripes,
            tails: &self.leader.tails,
        }
    }

    /// Serves a stale read, or fails if this master's metadata is older than `stale_ms`.
    pub(super) fn read_stale(
        &mut self,
        stale_ms: u64,
        identity: &Identity,
        body: MasterRequest,
    ) -> Result<MasterReply, MasterError> {
        let name = body.name();
        let Routed::Read(body) = Routed::from(body) else {
            return Err(MasterError::Protocol(format!("{name} is not a read")));
        };
        let now = self.cx.now;
        let age_ms = self.raft.age(now).map(|age| age.as_ms());
        // If this master has not heard from a leader since it started, report the age of its last record.
        let wall_clock_age = self.cx.wall.at(now).0.saturating_sub(self.cx.catalog.latest().0);
        let too_stale = MasterError::Behind(age_ms.unwrap_or(wall_clock_age));
        if age_ms.unwrap_or(UNBOUNDED_STALENESS) > stale_ms {
            return Err(too_stale);
        }
        // For an erasure-coded extent, every chunkserver is named once for each shard.
        let shards = if self.cx.catalog.has_cold() { Code::MOST.width() } else { 1 };
        let extents =
            (MAX_PLACES / shards / self.cx.catalog.places().count().max(1)).clamp(1, MAX_EXTENTS.get());
        let reply = match &body {
            ReadRequest::Locate { path, offset, length } => stale::list_all_servers(
                &self.cx,
                &self.raft,
                self.cx.catalog.plan(identity, path, *offset, *length, extents)?,
            )?,
            ReadRequest::LocateFile { file, offset, length } => stale::list_all_servers(
                &self.cx,
                &self.raft,
                self.cx.catalog.plan_by_content_id(identity, *file, *offset, *length, extents)?,
            )?,
            ReadRequest::ListExtents { file, offset } => {
                let plan = self.cx.catalog.list_extents(identity, *file, *offset, MAX_EXTENTS.get())?;
                MasterReply::Located(reads::unsigned(&self.cx, plan))
            }
            _ => self.read_catalog(identity, body.clone())?,
        };
        if tails_in(&self.cx, &body, &reply).is_empty() {
            return stale::with_lengths(&self.cx, &self.leader.tails, reply);
        }
        let view = self.log_authority.view(&self.cx);
        match reply {
            _ if self.raft.is_served(view) => Err(MasterError::Unavailable(self.raft.leader_name(view))),
            _ if stale_ms != UNBOUNDED_STALENESS => Err(too_stale),
            MasterReply::Located(_) => restrict_to_sealed(&self.cx, reply).ok_or_else(|| {
                let reason = "only the leader knows the length of a file that is being appended to, and there \
            is no leader";
                MasterError::Outdated(reason.into())
            }),
            _ => stale::with_lengths(&self.cx, &self.leader.tails, reply),
        }
    }

    /// Responds to a read, after querying the primaries of all open tails whose lengths the response
    /// contains.
    pub(super) fn serve_read(&mut self, caller: Caller, body: ReadRequest, effects: &mut MasterEffects) {
        let has_open_tails = self.cx.catalog.open_tails().next().is_some();
        if !has_open_tails {
            let result = self.read_catalog(&caller.identity, body);
            return self.respond(&caller, result, effects);
        }
        let mut result = self.read_catalog(&caller.identity, body.clone());
        let tails =
            result.as_ref().map_or_else(|_| BTreeSet::new(), |reply| tails_in(&self.cx, &body, reply));
        if tails.is_empty() {
            self.leader.tails.fill_lengths(&self.cx, &mut result);
            return self.respond(&caller, result, effects);
        }
        let query = LengthQuery::new(Parked { caller, body }, self.cx.now, tails);
        self.run(effects, |master, out| {
            master.leader.tails.await_lengths(&master.cx, &master.cluster, query, out)
        });
    }

    /// Answers a read that has waited for lengths. With `length_error`, only a partial reply is possible.
    pub(super) fn respond_to_parked_read(
        &mut self,
        read: Parked<ReadRequest>,
        length_error: Option<MasterError>,
        effects: &mut MasterEffects,
    ) {
        let Parked { caller, body } = read;
        let mut result = self.read_catalog(&caller.identity, body);
        match length_error {
            Some(error) => result = result.and_then(|reply| partial_reply(&self.cx, reply).ok_or(error)),
            None => self.leader.tails.fill_lengths(&self.cx, &mut result),
        }
        self.respond(&caller, result, effects);
    }
}
