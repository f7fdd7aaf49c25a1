//! The leader's work for snapshots: seals open tails before a snapshot is taken, and creates and deletes
//! scheduled snapshots.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Master;
use super::chunks::seal::Parked;
use super::command::Change;
use super::diffs::Diffs;
use super::machine::Fx;
use crate::error::MasterError;
use crate::id::{ChunkId, FileId};
use crate::machine::Level;
use crate::reached;
use crate::time::{Span, Time, UnixMs};

/// The interval between checks of the schedules.
const PAUSE: Span = Span::from_ms(10_000);
/// The maximum number of scheduled snapshots that are created or deleted at once.
const MAX_DUE: usize = 100;
/// Appenders are blocked until no tail has been sealed for this long.
const HOLD: Span = Span::from_ms(1_000);
/// The longest time for which appenders are blocked, however many tails there are.
const LONGEST_HOLD: Span = Span::from_ms(4_000);
/// After a hold that timed out, appenders are not blocked again for this long.
const TURN: Span = Span::from_ms(4_000);
/// A scheduled snapshot that waits longer than this for a tail is reported to operators.
const LATE: Span = Span::from_ms(2_000);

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
    Turn(ChunkId),
}

/// The leader's volatile state for snapshots.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SnapshotJobs {
    holds: BTreeMap<FileId, Hold>,
    next_due: Time,
    /// Since when a scheduled snapshot has been overdue.
    late: Option<Time>,
    /// The reason why it is overdue, and the wall-clock time since when.
    pub(super) trouble: Option<(String, UnixMs)>,
    pub(super) diffs: Diffs,
}

impl Master {
    /// Handles a request whose `change` creates a snapshot.
    pub(super) fn on_snapshot(&mut self, now: Time, held: Parked, change: Change, fx: &mut Fx) {
        let directory = self.directory_of(&change);
        // A request that would be rejected must not cause seals.
        let closes =
            |id: &FileId| self.catalog.tails_below(*id).is_empty() || self.catalog.check(&change).is_ok();
        let why = match directory.filter(closes).and_then(|directory| self.close_tails(now, directory, fx)) {
            Some(Wait::Seal(chunk)) => return self.after_seal(now, held, chunk, fx),
            Some(Wait::Turn(_)) => {
                "sealing the logs below the directory took too long, so their writers resume first"
            }
            // Data appended to that tail before the restore is applied would be in neither state.
            None if matches!(change, Change::RestoreSnapshot { .. })
                && directory.is_some_and(|id| self.opens_tail_below(id)) =>
            {
                "a log below the directory is just being opened"
            }
            None => return self.on_change(now, held.0, held.1, change, fx),
        };
        self.reply(held.0, held.1.1, Err(MasterError::Busy(why.into())), fx);
    }

    /// Returns the directory of which `change` creates a snapshot.
    fn directory_of(&self, change: &Change) -> Option<FileId> {
        match change {
            Change::ScheduledSnapshot { directory, .. } => Some(*directory),
            Change::Snapshot { path, .. }
            | Change::BorrowSnapshot { path, .. }
            | Change::RestoreSnapshot { path, .. } => self.catalog.file_at(path),
            _ => None,
        }
    }

    fn opens_tail_below(&self, directory: FileId) -> bool {
        self.group.proposes(|change| matches!(change, Change::GrantTail { file, .. } if self.catalog.is_below(*file, directory)))
    }

    /// Seals the tails below a directory, and blocks new ones until the snapshot is logged. The snapshot is
    /// then consistent across files: if it contains an append to one file, it also contains all earlier
    /// appends to the others.
    fn close_tails(&mut self, now: Time, directory: FileId, fx: &mut Fx) -> Option<Wait> {
        let mut open = self.catalog.tails_below(directory);
        if open.is_empty() {
            self.snapshot_jobs.holds.remove(&directory);
            return None;
        }
        reached!("snapshots.tails_sealed");
        let until = self.snapshot_jobs.holds.get(&directory).map(|hold| hold.until);
        if until.is_none_or(|until| now >= until) {
            // Seal slow tails first and without a hold, so that they do not block other appenders.
            let slow: Vec<ChunkId> =
                open.iter().copied().filter(|chunk| self.is_slow_to_seal(now, *chunk, HOLD)).collect();
            if !slow.is_empty() {
                open = slow;
            } else if until.is_some_and(|until| now < until + TURN) {
                return Some(Wait::Turn(open[0]));
            } else {
                let hold = Hold { open: open.iter().copied().collect(), began: now, until: now + HOLD };
                self.snapshot_jobs.holds.insert(directory, hold);
            }
        }
        open.iter().for_each(|chunk| self.want_seal(now, *chunk, fx));
        Some(Wait::Seal(open[0]))
    }

    /// Handles a sealed tail: extends its hold, and runs the schedules if it was the last tail that they
    /// waited for.
    pub(super) fn on_tail_closed(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let mut was_last = false;
        for hold in self.snapshot_jobs.holds.values_mut().filter(|hold| now < hold.until) {
            if hold.open.remove(&chunk) {
                hold.until = (now + HOLD).min(hold.began + LONGEST_HOLD);
                was_last |= hold.open.is_empty();
            }
        }
        if was_last && self.snapshot_jobs.late.is_some() && self.is_ready() && !self.log.is_full() {
            self.keep_schedules(now, fx);
        }
    }

    /// Returns whether a directory that contains `file` is about to be snapshotted.
    pub(super) fn is_closing(&self, now: Time, file: FileId) -> bool {
        let mut holds = self.snapshot_jobs.holds.iter().filter(|(_, hold)| now < hold.until);
        holds.any(|(directory, _)| self.catalog.is_below(file, *directory))
    }

    /// Runs one bounded step of snapshot schedules and garbage collection.
    pub(super) fn step_snapshots(&mut self, now: Time, fx: &mut Fx) {
        self.snapshot_jobs.holds.retain(|_, hold| now < hold.until + TURN);
        self.snapshot_jobs.diffs.forget(now);
        if self.log.is_full() {
            return;
        }
        if (self.catalog.has_snapshots() || self.snapshot_jobs.late.is_some())
            && now >= self.snapshot_jobs.next_due
        {
            self.keep_schedules(now, fx);
        }
        self.survey(now, fx);
    }

    fn keep_schedules(&mut self, now: Time, fx: &mut Fx) {
        if !self.wall.is_settled() {
            return;
        }
        self.snapshot_jobs.next_due = now + PAUSE;
        let (mut refused, mut awaited, mut room) = (None, None, MAX_DUE);
        for change in self.catalog.due_snapshots(self.wall.at(now)) {
            if let Err(error) = self.catalog.check(&change) {
                refused.get_or_insert_with(|| error.to_string());
            } else if self
                .recall_loans(now, self.catalog.lent_against(None, &change), "a snapshot schedule", fx)
                .is_err()
            {
                self.snapshot_jobs.next_due = now;
            } else if let Some(Wait::Seal(chunk) | Wait::Turn(chunk)) =
                self.directory_of(&change).and_then(|directory| self.close_tails(now, directory, fx))
            {
                self.snapshot_jobs.next_due = now;
                awaited.get_or_insert(chunk);
            } else if room > 0 {
                room -= 1;
                self.propose(now, change);
            }
        }
        let since = self.snapshot_jobs.late.unwrap_or(now);
        self.snapshot_jobs.late = (refused.is_some() || awaited.is_some()).then_some(since);
        let awaited = awaited.filter(|_| now >= since + LATE).map(|chunk| {
            let log = self.catalog.chunk_path(chunk).unwrap_or_default();
            format!("the end of {log} ({chunk}) is not sealed, since its chunkservers are unreachable or \
            slow; appends to other files continue")
        });
        let (trouble, known) = (refused.or(awaited), self.snapshot_jobs.trouble.take());
        if let Some(why) = trouble.as_ref().filter(|why| known.as_ref().is_none_or(|(told, _)| told != *why))
        {
            fx.note(Level::Warn, format!("cannot create a scheduled snapshot: {why}"));
        }
        let since = known.map_or(self.wall.at(since), |(_, since)| since);
        self.snapshot_jobs.trouble = trouble.map(|why| (why, since));
    }

    /// Deletes the oldest scheduled snapshot to free space in a full cluster. Returns whether one was
    /// deleted.
    pub(super) fn give_up_snapshot(&mut self, now: Time, fx: &mut Fx) -> bool {
        if !self.config.snapshots_yield || self.surveyor.is_under_way() {
            // The space of the previously deleted snapshot is freed only when garbage collection finishes.
            return false;
        }
        let Some(change) = self.catalog.oldest_scheduled() else { return false };
        if let Change::DropSnapshot { path, name, .. } = &change {
            let text = format!(
                "the chunkservers are full: deleting snapshot {name} of {path}, the oldest scheduled \
            one, so that writes can continue"
            );
            fx.note(Level::Warn, text);
        }
        self.propose(now, change);
        true
    }
}
