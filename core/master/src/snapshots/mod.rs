//! The leader's work for snapshots: seals open tails before a snapshot is taken, and creates and deletes
//! scheduled snapshots.

pub(super) mod diffs;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::caller::Parked;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::{ComponentEvent, Outbox};
use crate::raft::RaftNode;
use crate::requests::pending;
use crate::seal::Seals;
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::limits::Limit;
use cairn_core_types::machine::Level;
use cairn_core_types::time::{Span, Time, UnixMs};
use cairn_core_types::{invariant, reached};

/// The interval between checks of the schedules.
pub(super) const SCHEDULE_INTERVAL: Span = Span::from_ms(10_000);
/// The maximum number of scheduled snapshots that are created or deleted at once.
const MAX_DUE: Limit<usize> = Limit::new("snapshots.due_per_step", 100, 1);
/// Appenders are blocked until no tail has been sealed for this long.
const HOLD: Span = Span::from_ms(1_000);
/// The longest time for which appenders are blocked, however many tails there are.
const MAX_HOLD: Span = Span::from_ms(4_000);
/// After a hold that timed out, appenders are not blocked again for this long.
const HOLD_COOLDOWN: Span = Span::from_ms(4_000);
/// A scheduled snapshot that waits longer than this for a tail is reported to operators.
const OVERDUE_AFTER: Span = Span::from_ms(2_000);

/// What snapshots use of the rest of the master.
pub(crate) struct SnapshotEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) raft: &'a RaftNode,
    pub(crate) cluster: &'a Cluster,
    pub(crate) seals: &'a Seals,
    pub(crate) out: &'a mut Outbox,
}

/// Blocks new tails below a directory that is about to be snapshotted.
#[derive(Clone, Debug, Hash)]
struct Hold {
    /// The tails that are being sealed.
    open: BTreeSet<ChunkId>,
    began: Time,
    until: Time,
}

/// What a snapshot is waiting for.
enum Wait {
    /// The seal of this tail.
    Seal(ChunkId),
    /// The end of the appenders' turn. This tail was not sealed in time, or was opened since.
    Cooldown(ChunkId),
}

/// The leader's volatile state for snapshots.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SnapshotJobs {
    holds: BTreeMap<FileId, Hold>,
    next_due: Time,
    /// Since when a scheduled snapshot has been overdue.
    delayed_since: Option<Time>,
    /// The reason why it is overdue, and the wall-clock time since when.
    overdue: Option<(String, UnixMs)>,
}

impl SnapshotJobs {
    pub(crate) fn expire_holds(&mut self, now: Time) {
        self.holds.retain(|_, hold| now < hold.until + HOLD_COOLDOWN);
    }

    /// Why a scheduled snapshot is overdue, and since when.
    pub(crate) fn overdue(&self) -> Option<(String, UnixMs)> {
        self.overdue.clone()
    }

    /// Handles a request whose `change` needs the tails below its directory sealed, as a snapshot does.
    pub(super) fn on_snapshot(&mut self, env: &mut SnapshotEnv<'_>, request: Parked, change: Change) {
        let SnapshotEnv { cx, raft, .. } = *env;
        let directory = directory_of(cx, &change);
        let wait = match directory {
            // A request that would be rejected must not cause seals.
            Some(id) if cx.catalog.tails_below(id).is_empty() || cx.catalog.check(&change).is_ok() => {
                self.seal_tails_below(env, id)
            }
            _ => None,
        };
        let reason = match wait {
            Some(Wait::Seal(chunk)) => return env.out.resume_after_seal(request, chunk),
            Some(Wait::Cooldown(_)) => {
                "sealing the logs below the directory took too long, so their writers resume first"
            }
            // Data appended to that tail before a restore or demotion is applied would be in no snapshot.
            None if matches!(
                change,
                Change::RestoreSnapshot { .. } | Change::Standby { .. } | Change::SetVersioning { .. }
            ) && directory.is_some_and(|id| opens_tail_below(cx, raft, id)) =>
            {
                "a log below the directory is just being opened"
            }
            None if awaits_proposal(cx, raft, &change) => pending::LOG_IS_MOVING,
            None => return env.out.submit(request.caller, change),
        };
        env.out.respond(&request.caller, Err(MasterError::Busy(reason.into())));
    }

    /// Seals the tails below a directory, and blocks new ones until the snapshot is logged. The snapshot is
    /// then consistent across files: if it contains an append to one file, it also contains all earlier
    /// appends to the others.
    fn seal_tails_below(&mut self, env: &mut SnapshotEnv<'_>, directory: FileId) -> Option<Wait> {
        let SnapshotEnv { cx, cluster, seals, out, .. } = env;
        let mut open = cx.catalog.tails_below(directory);
        if open.is_empty() {
            self.holds.remove(&directory);
            return None;
        }
        reached!("snapshots.tails_sealed");
        // The snapshot would wait forever for the seal of a chunk that is not open.
        invariant!(
            open.iter().all(|tail| cx.catalog.open_chunk(*tail).is_some()),
            "one of the tails {open:?} is not open"
        );
        let until = self.holds.get(&directory).map(|hold| hold.until);
        if until.is_none_or(|until| cx.now >= until) {
            // Seal slow tails first and without a hold, so that they do not block other appenders.
            let slow: Vec<ChunkId> = open
                .iter()
                .copied()
                .filter(|chunk| seals.is_slow_to_seal(cx, cluster, *chunk, HOLD))
                .collect();
            if !slow.is_empty() {
                open = slow;
            } else if until.is_some_and(|until| cx.now < until + HOLD_COOLDOWN) {
                return Some(Wait::Cooldown(open[0]));
            } else {
                let hold = Hold { open: open.iter().copied().collect(), began: cx.now, until: cx.now + HOLD };
                self.holds.insert(directory, hold);
            }
        }
        open.iter().for_each(|chunk| out.request_seal(*chunk));
        Some(Wait::Seal(open[0]))
    }

    /// Handles a sealed tail: extends its hold, and runs the schedules if it was the last tail that they
    /// waited for.
    pub(super) fn on_tail_sealed(&mut self, env: &mut SnapshotEnv<'_>, chunk: ChunkId) {
        let cx = env.cx;
        let mut was_last = false;
        for hold in self.holds.values_mut().filter(|hold| cx.now < hold.until) {
            if hold.open.remove(&chunk) {
                hold.until = (cx.now + HOLD).min(hold.began + MAX_HOLD);
                was_last |= hold.open.is_empty();
            }
        }
        if was_last && self.delayed_since.is_some() && cx.is_ready() && !cx.log.is_full() {
            self.run_schedules(env);
        }
    }

    /// Returns whether a directory that contains `file` is about to be snapshotted.
    pub(super) fn blocks_new_tails(&self, cx: &Context, file: FileId) -> bool {
        let mut holds = self.holds.iter().filter(|(_, hold)| cx.now < hold.until);
        holds.any(|(directory, _)| cx.catalog.is_below(file, *directory))
    }

    pub(super) fn step_schedules(&mut self, env: &mut SnapshotEnv<'_>) {
        let cx = env.cx;
        if (cx.catalog.has_snapshots() || self.delayed_since.is_some()) && cx.now >= self.next_due {
            self.run_schedules(env);
        }
    }

    fn run_schedules(&mut self, env: &mut SnapshotEnv<'_>) {
        let SnapshotEnv { cx, raft, .. } = *env;
        if !cx.wall.is_settled() {
            return;
        }
        self.next_due = cx.now + SCHEDULE_INTERVAL;
        let mut rejection = None;
        let mut awaited_tail = None;
        let mut budget = MAX_DUE.get();
        for change in cx.catalog.due_snapshots(cx.wall.at(cx.now)) {
            if let Err(error) = cx.catalog.check(&change) {
                rejection.get_or_insert_with(|| error.to_string());
            } else if let holders = cx.catalog.conflicting_holders(None, &change)
                && !holders.is_empty()
            {
                env.out.push(ComponentEvent::Recall(holders, "a snapshot schedule"));
                self.next_due = cx.now;
            } else if let Some(Wait::Seal(chunk) | Wait::Cooldown(chunk)) =
                directory_of(cx, &change).and_then(|directory| self.seal_tails_below(env, directory))
            {
                self.next_due = cx.now;
                awaited_tail.get_or_insert(chunk);
            } else if awaits_proposal(cx, raft, &change) {
                self.next_due = cx.now;
            } else if budget > 0 {
                budget -= 1;
                env.out.propose(change);
            }
        }
        self.record_delay(env, rejection, awaited_tail);
    }

    /// Keeps the reason why a scheduled snapshot is overdue for `status`, and logs it when it changes.
    fn record_delay(
        &mut self,
        env: &mut SnapshotEnv<'_>,
        rejection: Option<String>,
        awaited_tail: Option<ChunkId>,
    ) {
        let cx = env.cx;
        let since = self.delayed_since.unwrap_or(cx.now);
        let previous = self.overdue.take();
        self.delayed_since = (rejection.is_some() || awaited_tail.is_some()).then_some(since);
        let reason = match (rejection, awaited_tail) {
            (Some(rejection), _) => rejection,
            (None, Some(chunk)) if cx.now >= since + OVERDUE_AFTER => {
                let log = cx.catalog.chunk_path(chunk).unwrap_or_default();
                format!(
                    "the end of {log} ({chunk}) is not sealed, since its chunkservers are unreachable or \
                     slow; appends to other files continue"
                )
            }
            (None, _) => return,
        };
        if previous.as_ref().is_none_or(|(logged_reason, _)| *logged_reason != reason) {
            env.out.note(Level::Warn, format!("cannot create a scheduled snapshot: {reason}"));
        }
        let since = previous.map_or(cx.wall.at(since), |(_, since)| since);
        self.overdue = Some((reason, since));
    }
}

/// Returns the directory of which `change` creates a snapshot.
fn directory_of(cx: &Context, change: &Change) -> Option<FileId> {
    match change {
        Change::ScheduledSnapshot { directory, .. } => Some(*directory),
        Change::Snapshot { path, .. }
        | Change::BorrowSnapshot { path, .. }
        | Change::Standby { path, .. }
        | Change::SetVersioning { path, .. }
        | Change::RestoreSnapshot { path, .. } => cx.catalog.file_at(path),
        _ => None,
    }
}

/// Whether `change` must wait for a proposal that changes what its directory or path contains.
fn awaits_proposal(cx: &Context, raft: &RaftNode, change: &Change) -> bool {
    let path = match change {
        Change::ScheduledSnapshot { directory, .. } => cx.catalog.path_of(*directory),
        Change::Snapshot { path, .. }
        | Change::BorrowSnapshot { path, .. }
        | Change::Standby { path, .. }
        | Change::SetVersioning { path, .. }
        | Change::RestoreSnapshot { path, .. } => Some(path.clone()),
        _ => return pending::affects_deletion(&cx.catalog, raft, change),
    };
    pending::moves_open_tail(&cx.catalog, raft, path.as_slice())
}

fn opens_tail_below(cx: &Context, raft: &RaftNode, directory: FileId) -> bool {
    raft.proposes(
        |change| matches!(change, Change::GrantTail { file, .. } if cx.catalog.is_below(*file, directory)),
    )
}
