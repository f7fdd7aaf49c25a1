//! Standbys: directories that only a mirror changes, and whose readers see a published snapshot. This file
//! has their state and its transitions; [`rules`] protects them, and [`published`] is what readers see.
//! Design: `docs/internals/mirroring.md`.

mod contents;
mod origin;
mod published;
mod rules;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub(crate) use self::origin::Origins;
pub use self::origin::{MAX_DOWNTIME_MS, UNKNOWN_LAG_MS};
use crate::apply::Plan;
use crate::changes::{MissingParents, Mkdir};
use crate::names::namespace::ROOT;
use crate::names::permission;
use crate::snapshots::{SnapshotRestore, TakenBy, format_second};
use crate::{Catalog, Event};
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{
    DIVERGED_SNAPSHOT_PREFIX, FencingToken, INITIAL_SNAPSHOT, Identity, MAX_STANDBY_SOURCES,
    MIRROR_SNAPSHOT_PREFIX, MasterReply, MirrorCycle, MirrorProgress, RESYNC_BASE, StandbyAction,
    StandbyStatus,
};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;
use cairn_core_types::{invariant, levels};

const MAX_STANDBYS: usize = 1_000;

/// Unless a cycle is open, the working tree equals the published snapshot.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Standby {
    /// The number of the published snapshot.
    published: u16,
    as_of: UnixMs,
    /// The newest token, and a time at which the data of its cycle was current.
    claim: Option<(FencingToken, UnixMs)>,
    cycle: Option<MirrorCycle>,
}

impl Standby {
    fn is_claimed_by(&self, identity: &Identity) -> bool {
        self.claim.is_some_and(|(token, _)| FencingToken::of(identity) == Some(token))
    }
}

/// All standbys, by directory. They do not nest, and none is in the trash.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Standbys(BTreeMap<FileId, Standby>);

impl Standbys {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, directory: FileId) -> bool {
        self.0.contains_key(&directory)
    }

    pub(crate) fn revoke_tokens(&mut self) {
        self.0.values_mut().for_each(|standby| standby.claim = None);
    }
}

pub(crate) enum StandbyPlan<'a> {
    Create(Mkdir<'a>),
    Demote(FileId),
    Claim(FileId),
    SetOrigin {
        directory: FileId,
        age_ms: u64,
        sources: &'a [u64],
    },
    Begin {
        directory: FileId,
        base: Option<&'a str>,
        next: &'a str,
        rollback: Option<Box<SnapshotRestore>>,
        is_diverged: bool,
    },
    Mark(FileId, &'a MirrorProgress),
    Commit(FileId),
    Promote(FileId, Option<Box<SnapshotRestore>>),
}

impl StandbyPlan<'_> {
    pub(crate) fn creates_directory(&self) -> bool {
        matches!(self, StandbyPlan::Create(_))
    }

    /// The standby whose readers see other contents afterwards.
    pub(crate) fn republished(&self) -> Option<FileId> {
        match self {
            StandbyPlan::Commit(directory) | StandbyPlan::Promote(directory, _) => Some(*directory),
            _ => None,
        }
    }
}

fn invalid<T>(text: String) -> Result<T, MasterError> {
    Err(MasterError::InvalidArgument(text))
}

impl Catalog {
    pub(crate) fn prepare_standby<'a>(
        &self,
        identity: &'a Identity,
        path: &'a str,
        action: &'a StandbyAction,
    ) -> Result<Plan<'a>, MasterError> {
        if !permission::is_root(identity) {
            return Err(MasterError::denied(path, Denial::Root));
        }
        if *action == StandbyAction::Create {
            let Plan::Mkdir(mkdir) = self.prepare_mkdir(identity, path, MissingParents::Fail, 0o755)? else {
                return Err(MasterError::AlreadyExists(path.into()));
            };
            self.check_room_for_standby(mkdir.parent, path)?;
            return Ok(Plan::Standby(Box::new(StandbyPlan::Create(mkdir))));
        }
        let directory = self.live_directory(identity, path)?;
        let standby = self.standbys.0.get(&directory);
        let claimed = || {
            let standby = standby.filter(|standby| standby.is_claimed_by(identity));
            standby.ok_or_else(|| MasterError::invalid(Reason::MirrorFenced, path))
        };
        let open_cycle = || {
            let no_cycle = || MasterError::InvalidArgument(format!("{path} has no open cycle"));
            claimed()?.cycle.as_ref().ok_or_else(no_cycle)
        };
        let plan = match (action, standby) {
            (StandbyAction::Begin { base, next, rewind }, _) => {
                let standby = claimed()?;
                let is_open = |cycle: &MirrorCycle| (&cycle.base, &cycle.next) == (base, next);
                if standby.cycle.as_ref().is_some_and(is_open) {
                    return Ok(Plan::Reply(self.standby_reply(directory)));
                }
                let plan = self.plan_begin(identity, path, (base.as_deref(), next), *rewind)?;
                if matches!(plan, StandbyPlan::Begin { is_diverged: true, .. }) && !rewind {
                    reached!("catalog.diverged_standby_not_overwritten");
                    let detail = format!("{path} has changes that its source lacks");
                    return Err(MasterError::invalid(Reason::StandbyDiverged, detail));
                }
                plan
            }
            (StandbyAction::SetOrigin { age_ms, sources }, _) => {
                claimed()?;
                if sources.len() > MAX_STANDBY_SOURCES {
                    return invalid(format!("a standby can have at most {MAX_STANDBY_SOURCES} sources"));
                }
                StandbyPlan::SetOrigin { directory, age_ms: *age_ms, sources }
            }
            (StandbyAction::Mark(progress), _) => {
                open_cycle().map(|_| StandbyPlan::Mark(directory, progress))?
            }
            (&StandbyAction::Commit { bytes, files, directories }, _) => {
                self.check_new_snapshot(identity, path, &open_cycle()?.next)?;
                let usage = self.usage(identity, path, |_| 0)?;
                let actual = (usage.bytes, usage.files, usage.directories);
                let expected = (bytes, files, directories);
                if actual != expected {
                    return invalid(format!(
                        "the copy in {path} has {actual:?} bytes, files and directories, but its source has {expected:?}"
                    ));
                }
                StandbyPlan::Commit(directory)
            }
            (StandbyAction::Create | StandbyAction::Demote, Some(_)) => {
                return invalid(format!("{path} is a standby already"));
            }
            (StandbyAction::Create | StandbyAction::Demote, None) => {
                if directory == ROOT {
                    return invalid("the root directory cannot be a standby".into());
                }
                if let Some(nested) = self.standby_below(directory) {
                    return invalid(format!(
                        "{path} contains the standby {}",
                        self.visible_name_of(identity, nested)
                    ));
                }
                self.check_room_for_standby(directory, path)?;
                self.check_new_snapshot(identity, path, INITIAL_SNAPSHOT)?;
                StandbyPlan::Demote(directory)
            }
            (StandbyAction::Claim | StandbyAction::Promote | StandbyAction::PromoteIfComplete, None) => {
                return invalid(format!("{path} is not a standby"));
            }
            (StandbyAction::Claim, Some(_)) => StandbyPlan::Claim(directory),
            (StandbyAction::Promote | StandbyAction::PromoteIfComplete, Some(standby)) => {
                let rollback =
                    standby.cycle.as_ref().map(|_| self.plan_rollback(identity, path, standby.published));
                StandbyPlan::Promote(directory, rollback.transpose()?)
            }
        };
        Ok(Plan::Standby(Box::new(plan)))
    }

    fn check_room_for_standby(&self, location: FileId, path: &str) -> Result<(), MasterError> {
        if self.standby_above(location).is_some() {
            return invalid(format!("{path} is inside another standby"));
        }
        if self.standbys.0.len() >= MAX_STANDBYS || !self.has_room_for_snapshot() {
            return invalid("the cluster has the maximum number of standbys or snapshots".into());
        }
        Ok(())
    }

    fn plan_begin<'a>(
        &self,
        identity: &'a Identity,
        path: &'a str,
        (base, next): (Option<&'a str>, &'a str),
        rewind: bool,
    ) -> Result<StandbyPlan<'a>, MasterError> {
        if !base.into_iter().chain([next]).all(|name| name.starts_with(MIRROR_SNAPSHOT_PREFIX)) {
            return invalid(format!("the snapshots of a mirror must begin with {MIRROR_SNAPSHOT_PREFIX}"));
        }
        let directory = self.check_new_snapshot(identity, path, next)?;
        let standby = &self.standbys.0[&directory];
        if base == Some(RESYNC_BASE) && self.has_level(levels::STANDBY_REPAIR) {
            // A resync compares whatever it finds, so it keeps the work of an earlier one.
            let discarded = standby.cycle.as_ref().filter(|cycle| cycle.base.as_deref() != base);
            let rollback =
                discarded.map(|_| self.plan_rollback(identity, path, standby.published)).transpose()?;
            let is_own = self.snapshot_name(standby.published) == INITIAL_SNAPSHOT;
            let is_diverged = (rewind || is_own) && !self.is_snapshot_empty(standby.published);
            return Ok(StandbyPlan::Begin { directory, base, next, rollback, is_diverged });
        }
        let base_number = match base {
            Some(name) => self.own_snapshot(identity, path, name)?,
            None if self.is_snapshot_empty(standby.published) => standby.published,
            None => return invalid(format!("{path} has no snapshot in common with its source")),
        };
        let is_published = base_number == standby.published;
        let rollback = (standby.cycle.is_some() || !is_published)
            .then(|| self.plan_rollback(identity, path, base_number))
            .transpose()?;
        let is_diverged = match &standby.cycle {
            _ if is_published => false,
            // The open cycle was accepted with this base. With another one, the working tree proves nothing.
            Some(cycle) => cycle.base.as_deref() != base,
            None => rollback.as_ref().is_some_and(|rollback| !rollback.is_empty()),
        };
        Ok(StandbyPlan::Begin { directory, base, next, rollback, is_diverged })
    }

    pub(crate) fn commit_standby(
        &mut self,
        plan: StandbyPlan<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let directory = match plan {
            StandbyPlan::Create(mkdir) => {
                self.commit_mkdir(&mkdir, at);
                let created = mkdir.names.first().and_then(|name| self.namespace.entry(mkdir.parent, name));
                let directory = self.commit_demote(created.expect("the directory was just created"), at);
                if self.has_level(levels::STANDBY_REPAIR) {
                    self.origins.insert(directory, Vec::new());
                }
                directory
            }
            StandbyPlan::Demote(directory) => self.commit_demote(directory, at),
            StandbyPlan::Claim(directory) => {
                let token = FencingToken(self.unique_to_record(at));
                self.standby_mut(directory).claim = Some((token, at));
                directory
            }
            StandbyPlan::SetOrigin { directory, age_ms, sources } => {
                if let Some((_, current_at)) = &mut self.standby_mut(directory).claim {
                    current_at.0 = current_at.0.saturating_sub(age_ms);
                }
                self.origins.insert(directory, sources.into());
                directory
            }
            StandbyPlan::Begin { directory, base, next, rollback, is_diverged } => {
                if let Some(rollback) = rollback {
                    self.commit_restore_snapshot(rollback, at, events);
                }
                let standby = self.standby_mut(directory);
                // The source took its snapshot after the claim.
                let began = standby.claim.map_or(at, |(_, claimed_at)| claimed_at);
                let base = base.map(String::from);
                let next = next.into();
                let progress = MirrorProgress::default();
                standby.cycle = Some(MirrorCycle { base, next, began, progress });
                if is_diverged {
                    self.keep_diverged(directory, at);
                }
                directory
            }
            StandbyPlan::Mark(directory, progress) => {
                self.standby_mut(directory)
                    .cycle
                    .iter_mut()
                    .for_each(|cycle| cycle.progress = progress.clone());
                directory
            }
            StandbyPlan::Commit(directory) => {
                let cycle = self.standby_mut(directory).cycle.take().expect("the plan has found the cycle");
                let published = self.commit_snapshot(directory, &cycle.next, TakenBy::Request, at);
                let standby = self.standby_mut(directory);
                let previous = core::mem::replace(&mut standby.published, published);
                standby.as_of = cycle.began;
                standby.claim = None;
                self.drop_if_initial(previous);
                directory
            }
            StandbyPlan::Promote(directory, rollback) => {
                if let Some(rollback) = rollback {
                    self.commit_restore_snapshot(rollback, at, events);
                }
                self.origins.remove(&directory);
                let standby = self.standbys.0.remove(&directory);
                standby.into_iter().for_each(|standby| self.drop_if_initial(standby.published));
                directory
            }
        };
        self.standby_reply(directory)
    }

    fn commit_demote(&mut self, directory: FileId, at: UnixMs) -> FileId {
        let published = self.commit_snapshot(directory, INITIAL_SNAPSHOT, TakenBy::Request, at);
        let previous =
            self.standbys.0.insert(directory, Standby { published, as_of: at, claim: None, cycle: None });
        invariant!(previous.is_none(), "{directory} is demoted twice");
        directory
    }

    /// Renames the published snapshot, so that neither the next commit nor the mirror's retention deletes it.
    fn keep_diverged(&mut self, directory: FileId, at: UnixMs) {
        let published = self.standby_mut(directory).published;
        if self.snapshot_name(published).starts_with(MIRROR_SNAPSHOT_PREFIX) {
            let stem = format!("{DIVERGED_SNAPSHOT_PREFIX}{}", format_second(at));
            let mut names =
                core::iter::once(stem.clone()).chain((2_u32..).map(|count| format!("{stem}-{count}")));
            let name = names.find(|name| !self.has_snapshot_named(directory, name)).unwrap_or_default();
            self.commit_rename_snapshot(published, &name);
        }
    }

    fn drop_if_initial(&mut self, snapshot: u16) {
        if self.snapshot_name(snapshot) == INITIAL_SNAPSHOT {
            self.commit_drop_snapshot(snapshot);
        }
    }

    fn standby_mut(&mut self, directory: FileId) -> &mut Standby {
        self.standbys.0.get_mut(&directory).expect("the plan has found the standby")
    }

    fn standby_reply(&self, directory: FileId) -> MasterReply {
        let standbys = Vec::from_iter(self.standby_status(directory, self.latest));
        MasterReply::Standbys { cluster: self.cluster, standbys }
    }

    fn standby_status(&self, directory: FileId, now: UnixMs) -> Option<StandbyStatus> {
        let Standby { published, as_of, claim, cycle } = self.standbys.0.get(&directory)?;
        Some(StandbyStatus {
            path: self.path_of(directory)?,
            directory,
            published: self.snapshot_name(*published).into(),
            as_of: *as_of,
            lag_ms: origin::lag_ms(*as_of, now),
            token: claim.map(|(token, _)| token.0),
            cycle: cycle.clone(),
            // The log's responses must equal those of earlier releases.
            is_unfilled: false,
            sources: Vec::new(),
        })
    }

    /// Returns the state of all standbys.
    pub fn list_standbys(&self, now: UnixMs) -> Vec<StandbyStatus> {
        let status = |directory: &FileId| {
            Some(StandbyStatus {
                is_unfilled: self.is_unfilled_standby(*directory),
                sources: self.origins.get(directory).cloned().unwrap_or_default(),
                ..self.standby_status(*directory, now)?
            })
        };
        self.standbys.0.keys().filter_map(status).collect()
    }
}
