//! What the leader does for snapshots: tails are sealed before one is made, and those of schedules are made and removed.

pub(super) mod diffs;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::error::MasterError;
use crate::id::{ChunkId, FileId};
use crate::machine::Level;
use crate::master::cluster::Cluster;
use crate::master::command::Change;
use crate::master::context::Context;
use crate::master::context::outbox::{ComponentEvent, Outbox, Parked};
use crate::master::raft::Group;
use crate::master::seal::Seals;
use crate::reached;
use crate::time::{Span, Time, UnixMs};

/// Schedules are looked at so often.
const PAUSE: Span = Span::from_ms(10_000);
/// Snapshots of schedules that are made or removed at once.
const MAX_DUE: usize = 100;
/// Appenders are held up until no tail was sealed for so long,
const HOLD: Span = Span::from_ms(1_000);
/// and no longer than this, however many tails there are.
const LONGEST_HOLD: Span = Span::from_ms(4_000);
/// After a hold that came to nothing they are left alone for so long.
const TURN: Span = Span::from_ms(4_000);
/// Operators are told of a snapshot that waits for a log for longer.
const LATE: Span = Span::from_ms(2_000);

/// No tail is opened below a directory of which a snapshot is about to be made.
#[derive(Clone, Debug, Hash)]
struct Hold {
    /// Those that are being sealed.
    open: BTreeSet<ChunkId>,
    began: Time,
    until: Time,
}

/// What has to happen before a snapshot is made.
enum Wait {
    /// This tail is sealed.
    Seal(ChunkId),
    /// Appenders have their turn: this one was not sealed in time, or was opened since.
    Turn(ChunkId),
}

/// What is being done for them.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SnapshotJobs {
    holds: BTreeMap<FileId, Hold>,
    next_due: Time,
    /// Since when one that a schedule asks for is not made.
    late: Option<Time>,
    /// Why, and since when by the wall clock.
    trouble: Option<(String, UnixMs)>,
}

impl SnapshotJobs {
    pub(in crate::master) fn expire_holds(&mut self, now: Time) {
        self.holds.retain(|_, hold| now < hold.until + TURN);
    }

    /// Why a scheduled snapshot is overdue, and since when.
    pub(in crate::master) fn trouble(&self) -> Option<(String, UnixMs)> {
        self.trouble.clone()
    }

    /// A request whose `change` makes a snapshot.
    pub(super) fn on_snapshot(
        &mut self,
        cx: &Context,
        raft: &Group,
        cluster: &Cluster,
        seals: &Seals,
        held: Parked,
        change: Change,
        out: &mut Outbox,
    ) {
        let directory = directory_of(cx, &change);
        // Who may not make one has nothing sealed for it.
        let closes =
            |id: &FileId| cx.catalog.tails_below(*id).is_empty() || cx.catalog.check(&change).is_ok();
        let why = match directory
            .filter(closes)
            .and_then(|directory| self.close_tails(cx, cluster, seals, directory, out))
        {
            Some(Wait::Seal(chunk)) => return out.after_seal(held, chunk),
            Some(Wait::Turn(_)) => {
                "logs below the directory take too long to be sealed, and their writers go on first"
            }
            // What is appended there before the restore counts would be in neither state.
            None if matches!(change, Change::RestoreSnapshot { .. })
                && directory.is_some_and(|id| opens_tail_below(cx, raft, id)) =>
            {
                "a log below the directory is just being opened"
            }
            None => return out.submit(held.0, held.1, change),
        };
        out.reply(held.0, held.1.1, Err(MasterError::Busy(why.into())));
    }

    /// Has the tails of logs below a directory sealed, and opens none there until a snapshot is in the log: whoever sees in it what was
    /// appended last to one log sees in it what was appended before to others.
    fn close_tails(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        seals: &Seals,
        directory: FileId,
        out: &mut Outbox,
    ) -> Option<Wait> {
        let mut open = cx.catalog.tails_below(directory);
        if open.is_empty() {
            self.holds.remove(&directory);
            return None;
        }
        reached!("snapshots.tails_sealed");
        let until = self.holds.get(&directory).map(|hold| hold.until);
        if until.is_none_or(|until| cx.now >= until) {
            // Nobody else waits for those that may take long: they go first.
            let slow: Vec<ChunkId> = open
                .iter()
                .copied()
                .filter(|chunk| seals.is_slow_to_seal(cx, cluster, *chunk, HOLD))
                .collect();
            if !slow.is_empty() {
                open = slow;
            } else if until.is_some_and(|until| cx.now < until + TURN) {
                return Some(Wait::Turn(open[0]));
            } else {
                let hold = Hold { open: open.iter().copied().collect(), began: cx.now, until: cx.now + HOLD };
                self.holds.insert(directory, hold);
            }
        }
        open.iter().for_each(|chunk| out.want_seal(*chunk));
        Some(Wait::Seal(open[0]))
    }

    /// A tail is sealed: others may follow, or it was the last one that a schedule waited for.
    pub(super) fn on_tail_closed(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        seals: &Seals,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let mut was_last = false;
        for hold in self.holds.values_mut().filter(|hold| cx.now < hold.until) {
            if hold.open.remove(&chunk) {
                hold.until = (cx.now + HOLD).min(hold.began + LONGEST_HOLD);
                was_last |= hold.open.is_empty();
            }
        }
        if was_last && self.late.is_some() && cx.is_ready() && !cx.log.is_full() {
            self.keep_schedules(cx, cluster, seals, out);
        }
    }

    /// Whether a snapshot is about to be made of what is above a file.
    pub(super) fn is_closing(&self, cx: &Context, file: FileId) -> bool {
        let mut holds = self.holds.iter().filter(|(_, hold)| cx.now < hold.until);
        holds.any(|(directory, _)| cx.catalog.is_below(file, *directory))
    }

    pub(super) fn step_schedules(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        seals: &Seals,
        out: &mut Outbox,
    ) {
        if (cx.catalog.has_snapshots() || self.late.is_some()) && cx.now >= self.next_due {
            self.keep_schedules(cx, cluster, seals, out);
        }
    }

    fn keep_schedules(&mut self, cx: &Context, cluster: &Cluster, seals: &Seals, out: &mut Outbox) {
        if !cx.wall.is_settled() {
            return;
        }
        self.next_due = cx.now + PAUSE;
        let (mut refused, mut awaited, mut room) = (None, None, MAX_DUE);
        for change in cx.catalog.due_snapshots(cx.wall.at(cx.now)) {
            if let Err(error) = cx.catalog.check(&change) {
                refused.get_or_insert_with(|| error.to_string());
            } else if let holders = cx.catalog.lent_against(None, &change)
                && !holders.is_empty()
            {
                out.push(ComponentEvent::Recall(holders, "a schedule of snapshots"));
                self.next_due = cx.now;
            } else if let Some(Wait::Seal(chunk) | Wait::Turn(chunk)) = directory_of(cx, &change)
                .and_then(|directory| self.close_tails(cx, cluster, seals, directory, out))
            {
                self.next_due = cx.now;
                awaited.get_or_insert(chunk);
            } else if room > 0 {
                room -= 1;
                out.propose(change);
            }
        }
        let since = self.late.unwrap_or(cx.now);
        self.late = (refused.is_some() || awaited.is_some()).then_some(since);
        let awaited = awaited.filter(|_| cx.now >= since + LATE).map(|chunk| {
            let log = cx.catalog.chunk_path(chunk).unwrap_or_default();
            format!("the end of {log} ({chunk}) is not sealed, since its chunkservers are away or slow; appends to other files go on")
        });
        let (trouble, known) = (refused.or(awaited), self.trouble.take());
        if let Some(why) = trouble.as_ref().filter(|why| known.as_ref().is_none_or(|(told, _)| told != *why))
        {
            out.note(Level::Warn, format!("a snapshot that is due can't be made: {why}"));
        }
        let since = known.map_or(cx.wall.at(since), |(_, since)| since);
        self.trouble = trouble.map(|why| (why, since));
    }
}

/// Of which directory a change makes a snapshot.
fn directory_of(cx: &Context, change: &Change) -> Option<FileId> {
    match change {
        Change::ScheduledSnapshot { directory, .. } => Some(*directory),
        Change::Snapshot { path, .. }
        | Change::BorrowSnapshot { path, .. }
        | Change::RestoreSnapshot { path, .. } => cx.catalog.file_at(path),
        _ => None,
    }
}

fn opens_tail_below(cx: &Context, raft: &Group, directory: FileId) -> bool {
    raft.proposes(
        |change| matches!(change, Change::GrantTail { file, .. } if cx.catalog.is_below(*file, directory)),
    )
}
