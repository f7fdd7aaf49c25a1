//! Large restores, from a snapshot or from the trash. They advance in bounded `ContinueRestore` records, so
//! that the master serves other requests in between. One runs at a time.
//!
//! A restore still appears atomic, because [requests that could observe its tree](conflicts) wait until it has
//! ended. Its state is part of the catalog, so any later leader completes it.

mod conflicts;

use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::feeds::events::Recording;
use crate::record::Record;
use crate::snapshots::SnapshotRestore;
use crate::subtree_walk::SubtreeWalk;
use crate::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, FileId, RequestId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::MasterReply;
use cairn_core_types::reached;
use cairn_core_types::time::{UnixMs, UnixNs};

/// A restore that has more entries to examine or change is large. The value is part of the feature level.
pub(crate) const ENTRIES_AT_ONCE: Limit<usize> = Limit::new("restores.entries_at_once", 500, 1);
/// Setting this many change times, or freeing this many items, costs about as much as recreating one entry.
const SMALL_TASKS_PER_ENTRY: usize = 4;

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
enum Stage {
    #[default]
    Idle,
    /// A snapshot restore is being planned, and may still fail.
    Planning,
    Executing,
    /// A snapshot restore has ended, and its tables are being freed.
    Freeing,
    /// The tree at this node has returned from the trash, and these nodes lack their change time.
    Touching(FileId, SubtreeWalk<()>),
}

/// The large restore, if there is one.
#[derive(Clone, Debug, Default, Hash, Deserialize)]
pub(crate) struct LargeRestore {
    stage: Stage,
    /// The request that waits for the outcome of a snapshot restore.
    origin: Option<(ClientId, RequestId)>,
    /// The change time of all restored nodes.
    time: UnixNs,
    snapshot: Box<SnapshotRestore>,
}

impl LargeRestore {
    pub(crate) fn write(&self, record: &mut Record) {
        let LargeRestore { stage, origin, time, snapshot } = self;
        record.value(&(stage, origin, time));
        snapshot.write(record);
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    /// Makes the outcome of the snapshot restore that has just begun that of the request `origin`.
    pub(crate) fn set_origin(&mut self, origin: Option<(ClientId, RequestId)>) {
        self.origin = origin;
    }

    pub(crate) fn is_planning(&self) -> bool {
        matches!(self.stage, Stage::Planning)
    }
}

/// Returns the error for a request that must wait for a restore. It is not stored as the request's outcome,
/// so a later retry is executed.
pub(crate) fn restore_pending() -> MasterError {
    MasterError::Busy("a large restore is in progress".into())
}

impl Catalog {
    /// Returns whether the leader has to log `ContinueRestore`.
    pub fn is_restoring(&self) -> bool {
        !self.restore.is_idle()
    }

    pub(crate) fn commit_begin_restore(&mut self, snapshot: Box<SnapshotRestore>, at: UnixMs) {
        reached!("restores.large_snapshot");
        self.restore = LargeRestore {
            stage: Stage::Planning,
            origin: None,
            time: self.namespace.clock.time(at),
            snapshot,
        };
    }

    /// Sets the change time of a tree that has returned from the trash, or begins to.
    pub(crate) fn touch_tree(&mut self, top: FileId, at: UnixMs) {
        let mut walk = SubtreeWalk::default();
        self.namespace.touch(self.namespace.link_target(top), at);
        walk.enter(top, ());
        if !self.touch_some(&mut walk, ENTRIES_AT_ONCE.get(), at) {
            reached!("restores.large_trash_entry");
            let time = self.namespace.clock.time(at);
            self.restore =
                LargeRestore { stage: Stage::Touching(top, walk), time, ..LargeRestore::default() };
        }
    }

    /// Returns whether the walk is complete.
    fn touch_some(&mut self, walk: &mut SubtreeWalk<()>, count: usize, at: UnixMs) -> bool {
        for _ in 0..count {
            let Some((_, entry, ())) = walk.next(&self.namespace) else { return true };
            self.namespace.touch(self.namespace.link_target(entry), at);
            walk.enter(entry, ());
        }
        false
    }

    pub(crate) fn commit_continue_restore(&mut self, entries: u32, at: UnixMs, events: &mut Vec<Event>) {
        let budget = entries as usize;
        let LargeRestore { stage, origin, time, mut snapshot } = core::mem::take(&mut self.restore);
        self.namespace.clock.client = Some(time);
        let mut outcome = None;
        let stage = match stage {
            Stage::Idle => return,
            Stage::Planning => match snapshot.plan(self, budget) {
                Ok(false) => Stage::Planning,
                planned => {
                    outcome = planned.and_then(|_| snapshot.check_limits(self)).err().map(Err);
                    if outcome.is_none() {
                        // The snapshot of the present state must be taken together with those checks.
                        self.execute_restore(&mut snapshot, 0, at, events);
                    }
                    Stage::Executing
                }
            },
            Stage::Executing => {
                if self.execute_restore(&mut snapshot, budget, at, events) {
                    self.finish_feed_events(Recording::Rescan(Vec::from([snapshot.top()])), at);
                    outcome = Some(Ok(MasterReply::Done));
                }
                Stage::Executing
            }
            Stage::Freeing => Stage::Freeing,
            Stage::Touching(top, mut walk) => {
                if self.touch_some(&mut walk, budget * SMALL_TASKS_PER_ENTRY, at) {
                    return;
                }
                Stage::Touching(top, walk)
            }
        };
        let stage = if outcome.is_some() { Stage::Freeing } else { stage };
        if let Some(((client, request), outcome)) = origin.zip(outcome) {
            self.dedup.remember(client, request, outcome, self.applied);
        }
        if !matches!(stage, Stage::Freeing)
            || (0..budget * SMALL_TASKS_PER_ENTRY).all(|_| snapshot.free_one())
        {
            self.restore = LargeRestore { stage, origin, time, snapshot };
        }
    }
}
