//! Runs mirrors between the workload's directories, and checks what they publish and report (invariants 90
//! and 91).
//!
//! The model does not follow a working tree. Whenever a mirror pauses or ends, the session asks which
//! snapshots exist and which are published. Each must have the contents that the source had when the mirror
//! took it.

mod lag;
mod process;

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::client::mirror::{CycleReport, Endpoint, Mismatch, verify};
use cairn_core::message::{
    DIVERGED_SNAPSHOT_PREFIX, INITIAL_SNAPSHOT, MIRROR_SNAPSHOT_PREFIX, MasterReply, MasterRequest,
    StandbyStatus,
};

use self::lag::Origin;
use self::process::{CycleResult, Exclusion, Process};
use super::{Checked, Library, Stop, Workspace, expect, violation};
use crate::file_system::environment::{LagClock, Pending};
use crate::file_system::model::{NodeId, Totals, Tree, Trees, is_within, parent};
use crate::file_system::{Attempt, Call, MirrorSettings};
use crate::operation::Outcome;
use crate::perform::master;

/// A snapshot that a mirror has taken.
#[derive(Clone, Debug)]
pub(super) struct Cycle {
    /// Counts the snapshots before it.
    number: usize,
    source: NodeId,
    original: Arc<Tree>,
    copy: Arc<Tree>,
    exclude: Option<String>,
    /// What its source published, if that was demoted.
    demoted_state: Option<Arc<Tree>>,
    origin: Option<Origin>,
}

/// The cycles by the name of their snapshot.
pub(super) type Cycles = BTreeMap<String, Cycle>;

/// What the model expects of a cycle that nothing disturbs.
#[derive(Debug, Default)]
struct Expectation {
    /// Why it must fail.
    obstacle: Option<&'static str>,
    must_succeed: bool,
    /// The standby has the data of every file already.
    has_all_data: bool,
}

fn is_mirror_snapshot(name: &str) -> bool {
    name.starts_with(MIRROR_SNAPSHOT_PREFIX) && name != INITIAL_SNAPSHOT
}

impl Workspace {
    pub(super) async fn mirror(
        &mut self,
        attempt: &Attempt,
        (source, target): (&str, &str),
        settings: &MirrorSettings,
    ) -> Checked<Outcome> {
        let start = self
            .environment
            .lag_clock()
            .map(|clock| Origin::begin(clock, self.state.standby(source).is_some()));
        let process = Process::new(Library { host: attempt.host, ..self.root() }, start);
        let outcome = self.run_cycle(&process, attempt, (source, target), settings).await;
        process.kill().await;
        outcome
    }

    async fn run_cycle(
        &mut self,
        process: &Process,
        attempt: &Attempt,
        (source, target): (&str, &str),
        settings: &MirrorSettings,
    ) -> Checked<Outcome> {
        let expectation = self.expect_cycle(source, target, settings);
        let mut cycle: Pending<'_, CycleResult> =
            Box::pin(process.cycle(self.absolute(source), self.absolute(target), settings));
        let calls = settings.pause_after.map_or(u32::MAX, u32::from);
        let first_cycle = self.cycles.len();
        self.note_common_snapshot(source, target);
        let mut result = process.advance(&mut cycle, calls).await;
        self.follow_mirror(process, (source, target), settings).await?;
        let was_paused = result.is_none();
        if was_paused {
            self.run_meanwhile_to_known_state(&attempt.meanwhile).await?;
            if settings.is_killed || !self.state.can_predict(attempt) {
                return Ok(Outcome::Done);
            }
            self.note_common_snapshot(source, target);
            result = process.advance(&mut cycle, u32::MAX).await;
            self.follow_mirror(process, (source, target), settings).await?;
        }
        self.environment.note(&format_args!("{}: {result:?}", self.top));
        let is_undisturbed = !was_paused && !process.log().was_disturbed;
        match result.expect("nothing has limited its calls") {
            Ok(report) => {
                self.check_report(target, &report, first_cycle)?;
                if is_undisturbed {
                    self.check_undisturbed(target, settings, &expectation, &report)?;
                }
                Ok(Outcome::Done)
            }
            Err(error) if is_undisturbed && expectation.must_succeed => {
                violation(target, format!("a valid cycle has failed: {error}"))
            }
            Err(error) => Ok(Outcome::Failed(
                error.client_error().cloned().unwrap_or(cairn_core::error::ClientError::Closed),
            )),
        }
    }

    pub(super) fn is_hopeless_cycle(&self, call: &Call) -> bool {
        let Call::Mirror { source, target, settings } = call else { return false };
        self.expect_cycle(source, target, settings).obstacle.is_some()
    }

    fn common_snapshots(&self, source: &str, target: &str) -> impl Iterator<Item = (&String, &Arc<Tree>)> {
        let snapshots_of = |path| self.state.snapshots.get(&self.state.id(path)?);
        let of_source = snapshots_of(source);
        let is_at_source = move |name: &str| of_source.is_some_and(|all| all.contains_key(name));
        let of_target = snapshots_of(target).into_iter().flatten();
        of_target.filter(move |(name, _)| is_mirror_snapshot(name) && is_at_source(name))
    }

    /// A cycle may replace a standby's data without the operator's consent if both sides have a snapshot of
    /// it.
    fn note_common_snapshot(&mut self, source: &str, target: &str) {
        let published = self.state.tree(target);
        let is_common = self
            .common_snapshots(source, target)
            .any(|(_, tree)| tree.differences(&published).next().is_none());
        if let Some(standby) = self.state.id(target).and_then(|id| self.state.standbys.get_mut(&id)) {
            standby.is_replaceable |= is_common;
        }
    }

    /// Returns the snapshot that a demoted directory publishes.
    fn demoted_state(&self, path: &str) -> Option<&Arc<Tree>> {
        self.state.standby(path).filter(|standby| standby.published == INITIAL_SNAPSHOT)?;
        self.state.snapshots.get(&self.state.id(path)?)?.get(INITIAL_SNAPSHOT)
    }

    /// Returns whether the last cycle between two directories has copied all of `target` since its demotion.
    /// The opposite mirror then needs no rewind.
    fn is_switched_over(&self, source: &str, target: &str) -> bool {
        let common =
            self.common_snapshots(source, target).filter_map(|(name, _)| self.cycles.get_key_value(name));
        let open_base = self.state.standby(target).and_then(|standby| standby.cycle.as_ref());
        common.max_by_key(|(_, cycle)| cycle.number).is_some_and(|(name, cycle)| {
            let states = cycle.demoted_state.as_ref().zip(self.demoted_state(target));
            // A cycle from another base has changed the working tree, so the master must assume a divergence.
            open_base.is_none_or(|base| base.as_ref() == Some(name))
                && cycle.exclude.is_none()
                && states.is_some_and(|(copied, current)| Arc::ptr_eq(copied, current))
        })
    }

    fn expect_cycle(&self, source: &str, target: &str, settings: &MirrorSettings) -> Expectation {
        let state = &self.state;
        let copy = state.tree(source).mirrored(settings.exclude.as_deref());
        // Even then the copy has the top directory of a history.
        let is_empty = copy.len() == 1 || settings.exclude.as_deref() == Some("*");
        let standby = state.standby(target);
        let obstacle = match () {
            () if !state.is_directory(source) => Some("the source is not a directory"),
            () if state.is_in_history(source) => Some("a history cannot have snapshots"),
            () if is_within(source, target) || is_within(target, source) => {
                Some("the directories are nested")
            }
            () if standby.is_none() && state.id(target).is_some() => Some("the target is not a standby"),
            () if standby.is_none()
                && (!state.is_directory(parent(target)) || state.standby_above(target).is_some()) =>
            {
                Some("the target cannot be created")
            }
            () if state.standby(source).is_some_and(|source| source.is_unfilled) => {
                Some("the source was never filled")
            }
            () if is_empty && !settings.allow_empty => Some("the source is empty"),
            () => None,
        };
        let published = standby.and_then(|standby| self.cycles.get(&standby.published));
        let is_at_source = |name: &str| {
            state.id(source).and_then(|id| state.snapshots.get(&id)).is_some_and(|all| all.contains_key(name))
        };
        let is_incremental = standby.is_some_and(|standby| {
            is_mirror_snapshot(&standby.published) && is_at_source(&standby.published)
        }) && published.is_some_and(|cycle| Some(cycle.source) == state.id(source));
        // A directory that was emptied before its demotion is unfilled too, but may have diverged.
        let is_new = standby.is_none_or(|standby| standby.is_unfilled)
            && self.common_snapshots(source, target).next().is_none();
        let is_idle = standby.is_none_or(|standby| standby.cycle.is_none());
        let has_data = |cycle: &Cycle| {
            let is_copied = |entry: &crate::file_system::model::Entry| {
                cycle.copy.values().any(|old| {
                    old.id == entry.id
                        && old.node.kind == entry.node.kind
                        && old.node.modified == entry.node.modified
                })
            };
            copy.values().filter(|entry| entry.node.file().is_some()).all(is_copied)
                && cycle.exclude == settings.exclude
        };
        Expectation {
            obstacle,
            must_succeed: obstacle.is_none()
                && (is_new || is_incremental || settings.rewind || self.is_switched_over(source, target))
                && state.has_room_for_copy(target, &copy),
            has_all_data: is_incremental && is_idle && !settings.resync && published.is_some_and(has_data),
        }
    }

    /// Brings the model up to date with what a mirror has done since it began or last paused.
    async fn follow_mirror(
        &mut self,
        process: &Process,
        (source, target): (&str, &str),
        settings: &MirrorSettings,
    ) -> Checked {
        if let Some(error) = process.log().unknown.take() {
            return self.discard(&error);
        }
        let taken = std::mem::take(&mut process.log().snapshots);
        for (_, name) in taken {
            self.record_cycle(source, name, settings, process.start);
        }
        if std::mem::take(&mut process.log().has_claimed) {
            self.state.claim_standby(target);
        }
        self.state.trash.forget();
        self.state.new_names.clear();
        match self.follow_standby(target, settings).await {
            Err(Stop::Failed(error)) => return self.discard(&error),
            followed => followed?,
        }
        let pair =
            self.state.id(source).zip(self.state.id(target)).filter(|_| self.state.standby(target).is_some());
        self.state.pairs.extend(pair.filter(|_| {
            self.state.is_directory(source) && !is_within(target, source) && !is_within(source, target)
        }));
        Ok(())
    }

    fn record_cycle(&mut self, source: &str, name: String, settings: &MirrorSettings, start: Option<Origin>) {
        let Some(id) = self.state.id(source) else { return };
        let original = Arc::new(self.state.freeze(source));
        let standby = self.state.standby(source);
        let origin = start.zip(self.environment.lag_clock()).and_then(|(start, now)| {
            match standby.and_then(|standby| self.cycles.get(&standby.published)) {
                Some(upstream) => upstream.origin.map(Origin::inherit),
                None => Some(start.end(now, standby.is_some())),
            }
        });
        let copy = original.mirrored(settings.exclude.as_deref()).into();
        let cycle = Cycle {
            number: self.cycles.len(),
            source: id,
            original,
            copy,
            exclude: settings.exclude.clone(),
            demoted_state: self.demoted_state(source).cloned(),
            origin,
        };
        self.cycles.insert(name, cycle);
    }

    async fn follow_standby(&mut self, target: &str, settings: &MirrorSettings) -> Checked {
        let asked_at = self.environment.lag_clock();
        let reply = expect(target, master(&self.root(), MasterRequest::ListStandbys).await)?;
        let MasterReply::Standbys { standbys, .. } = reply else { return violation(target, reply) };
        let status = standbys.iter().find(|standby| self.relative(&standby.path) == Some(target));
        if status.is_some() && self.state.standby(target).is_none() {
            self.state
                .create_standby(target)
                .or_else(|refusal| violation(target, format!("a mirror has created it: {refusal:?}")))?;
        }
        let listed = self.list_snapshots(&self.root()).await?;
        self.follow_snapshots(target, &listed, settings)?;
        if let Some(status) = status {
            self.follow_publication(target, status)?;
        }
        standbys.iter().try_for_each(|standby| self.check_standby_status(standby, asked_at))
    }

    /// A mirror creates and deletes its own snapshots, and keeps a standby's own data as another one.
    fn follow_snapshots(
        &mut self,
        target: &str,
        listed: &[(String, String)],
        settings: &MirrorSettings,
    ) -> Checked {
        let known = self.state.all_snapshots();
        let published = Arc::new(self.state.tree(target));
        for snapshot @ (directory, name) in listed.iter().filter(|snapshot| !known.contains(snapshot)) {
            let Some(id) = self.state.id(directory) else {
                return violation(directory, "it exists but should not");
            };
            let tree = match (self.cycles.get(name), self.state.standbys.get_mut(&id)) {
                (Some(cycle), _) if cycle.source == id => cycle.original.clone(),
                (Some(cycle), Some(_)) if directory == target => cycle.copy.clone(),
                (None, Some(standby))
                    if name.starts_with(DIVERGED_SNAPSHOT_PREFIX) && (settings.rewind || settings.resync) =>
                {
                    standby.is_replaceable = true;
                    standby.is_unfilled = false;
                    standby.published.clone_from(name);
                    published.clone()
                }
                _ => return violation(directory, format!("a mirror has left the snapshot {snapshot:?}")),
            };
            self.state.add_snapshot(id, name, tree).expect("the name is not known yet");
        }
        for (directory, name) in known.iter().filter(|snapshot| !listed.contains(snapshot)) {
            if !name.starts_with(MIRROR_SNAPSHOT_PREFIX) {
                return violation(directory, format!("a mirror has deleted its snapshot {name}"));
            }
            self.state.id(directory).and_then(|id| self.state.remove_snapshot(id, name));
        }
        Ok(())
    }

    fn follow_publication(&mut self, target: &str, status: &StandbyStatus) -> Checked {
        let Some((id, standby)) = self.state.id(target).zip(self.state.standby(target)) else {
            return Ok(());
        };
        if standby.published != status.published {
            let previous = self.cycles.get(&standby.published).map(|cycle| cycle.number);
            let Some(cycle) =
                self.cycles.get(&status.published).filter(|cycle| Some(cycle.number) > previous)
            else {
                return violation(
                    target,
                    format!("it publishes {}, which is outdated or was never taken", status.published),
                );
            };
            if !standby.is_replaceable && self.state.tree(target).len() > 1 {
                return violation(
                    target,
                    format!("a cycle has discarded its own data, from {}", standby.published),
                );
            }
            self.state.publish_cycle(target, &status.published, &cycle.copy);
        }
        let base = status.cycle.as_ref().map(|cycle| cycle.base.clone());
        self.state.standbys.entry(id).and_modify(|standby| standby.cycle = base);
        Ok(())
    }

    /// The status must say what a standby publishes, and how old that is.
    fn check_standby_status(&self, status: &StandbyStatus, asked_at: Option<LagClock>) -> Checked {
        let Some(path) = self.relative(&status.path) else { return Ok(()) };
        let Some(standby) = self.state.standby(path).filter(|standby| standby.published == status.published)
        else {
            return violation(
                path,
                format!("it is listed as {status:?}, expected {:?}", self.state.standby(path)),
            );
        };
        let origin = self.cycles.get(&standby.published).and_then(|cycle| cycle.origin);
        let lags = origin.zip(asked_at).zip(self.environment.lag_clock());
        let lags_ms = lags.map(|((origin, asked_at), now)| origin.lags_ms(asked_at, now));
        // A master whose clock has stepped may report the age as unknown, with a lag beyond all bounds.
        let lags_ms = lags_ms.map(|lags| if status.as_of.0 == 0 { *lags.start()..=u64::MAX } else { lags });
        if lags_ms.as_ref().is_some_and(|lags_ms| !lags_ms.contains(&status.lag_ms))
            || standby.is_unfilled != status.is_unfilled
        {
            return violation(
                path,
                format!("it is listed as {status:?}, but is {standby:?} and {lags_ms:?} ms old"),
            );
        }
        Ok(())
    }

    fn check_report(&self, target: &str, report: &CycleReport, first_cycle: usize) -> Checked {
        let Some(cycle) = self.cycles.get(&report.snapshot) else {
            return violation(target, format!("{report:?} names no snapshot"));
        };
        if !report.was_resumed && cycle.number < first_cycle {
            return violation(
                target,
                format!("{report:?} does not say that its snapshot is older than the call"),
            );
        }
        Ok(())
    }

    fn check_undisturbed(
        &self,
        target: &str,
        settings: &MirrorSettings,
        expectation: &Expectation,
        report: &CycleReport,
    ) -> Checked {
        if let Some(obstacle) = expectation.obstacle {
            return violation(target, format!("a cycle has succeeded, although {obstacle}"));
        }
        if self.state.standby(target).is_none_or(|standby| standby.published != report.snapshot) {
            return violation(target, format!("it does not publish {report:?}"));
        }
        if expectation.has_all_data && report.bytes > 0 && !report.was_repaired {
            return violation(
                target,
                format!("a cycle has sent {} bytes, although no data has changed", report.bytes),
            );
        }
        let source = self.cycles[&report.snapshot].source;
        let is_history = |(directory, name): &(String, String)| {
            directory == target && self.cycles.get(name).is_some_and(|cycle| cycle.source == source)
        };
        let history = self.state.all_snapshots().into_iter().filter(is_history);
        // Snapshots that were taken before a resync belong to another series.
        let series = report.snapshot.split('-').nth(1);
        let count = history.filter(|(_, name)| name.split('-').nth(1) == series).count();
        if count > usize::from(settings.keep.max(1))
            && !settings.spares_history
            && self.state.pairs.len() == 1
        {
            return violation(target, format!("it keeps {count} snapshots of its mirror"));
        }
        Ok(())
    }

    /// A verification finds no difference, and counts everything.
    pub(super) async fn verify_standby(&self, target: &str) -> Checked {
        let Some(standby) = self.state.standby(target) else { return Ok(()) };
        let Some(cycle) = self.cycles.get(&standby.published) else { return Ok(()) };
        let has_snapshot =
            self.state.snapshots.get(&cycle.source).is_some_and(|all| all.contains_key(&standby.published));
        let is_usable =
            |source: &&String| has_snapshot && !is_within(target, source) && !is_within(source, target);
        let Some(source) = self.state.names_of(cycle.source).next().filter(is_usable) else {
            return Ok(());
        };
        let root = &self.root();
        let exclusion = Exclusion::new(cycle.exclude.as_deref());
        let mut mismatches: Vec<Mismatch> = Vec::new();
        let [source, standby] = [source, target].map(|path| self.absolute(path));
        let endpoint = |path| Endpoint { caller: root, path };
        let verified: Pending<'_, _> =
            Box::pin(verify(endpoint(&source), endpoint(&standby), exclusion.patterns(), |found| {
                mismatches.push(found.clone())
            }));
        let report = match verified.await {
            Ok(report) => report,
            Err(error) => match error.client_error() {
                Some(cause) => return expect(target, Err(cause.clone())),
                None => return violation(target, format!("its verification has failed: {error}")),
            },
        };
        // Faults can make data unreadable.
        mismatches.retain(|found| !found.kind.name().starts_with("unreadable"));
        let Totals { files, directories, .. } = Totals::of(&cycle.copy);
        if !mismatches.is_empty() || report.entries < files + directories {
            return violation(target, format!("its verification reports {report:?} and {mismatches:?}"));
        }
        Ok(())
    }
}
