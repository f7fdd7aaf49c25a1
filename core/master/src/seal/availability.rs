//! Assesses an open chunk: how many of its replicas are good, and whether its data can be read.

use alloc::vec::Vec;

use super::Seals;
use super::backup::{may_have_data, may_have_moved, predates_restore, sealed_since_backup};
use super::ballot::{ABSENT, Ballot};
use super::task::{SealTask, presumed_lost_at};
use crate::cluster::Cluster;
use crate::cluster::replicas::OpenReplica;
use crate::context::Context;
use cairn_core_catalog::{Chunk, OpenChunk};
use cairn_core_types::id::{ChunkId, ServerId};

/// The state of an open chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Availability {
    /// The granted replicas that are live and intact.
    pub(crate) good: u8,
    /// Whether acknowledged data cannot be read until chunkservers return or an operator acts.
    pub(crate) is_unreadable: bool,
    /// Whether that operator has to finish a restore.
    pub(crate) awaits_finish_restore: bool,
}

/// A granted replica, with the length for which it has voted.
type Replica = (OpenReplica, Option<u64>);

impl Seals {
    /// Does not depend on a seal having started or timed out: a write quorum of lost replicas may be the only
    /// ones with the last acknowledged bytes.
    pub(crate) fn availability(
        &self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        entry: &Chunk,
        open: &OpenChunk,
    ) -> Availability {
        let task = self.tasks.get(&chunk);
        let replicas: Vec<Replica> = (open.members.iter().enumerate())
            .map(|(slot, member)| {
                let vote = task.and_then(|task| task.votes[slot]);
                with_vote(cx, chunk, cluster.open_replica(cx, chunk, open, member), vote)
            })
            .collect();
        let count = |state| replicas.iter().filter(|(found, _)| *found == state).count();
        let intact =
            || replicas.iter().filter(|(state, _)| *state == OpenReplica::Intact).map(|(_, voted)| *voted);

        let absent = count(OpenReplica::Absent);
        let moved = if absent > 0 && may_have_moved(cx, cluster, chunk) { absent } else { 0 };
        let is_blocked = count(OpenReplica::Lost) + moved >= open.quorum.into()
            || self.is_stuck(cx, cluster, chunk).is_some()
            || task.is_some_and(|task| task.is_conflict_reported);
        let is_unreadable = is_blocked
            && !task.is_some_and(SealTask::is_proposed)
            && sealed_since_backup(cx, cluster, chunk).is_none()
            && !has_extents_of_pack(cx, chunk, entry, intact());

        // Once a seal is overdue, a replica counts only if it has proved that it has all the data.
        let is_overdue = task.is_some_and(|task| !task.is_proposed() && cx.now >= presumed_lost_at(cx, task));
        let longest = intact().flatten().max();
        let good = intact()
            .filter(|voted| !is_overdue || voted.is_some() && *voted == longest)
            // An empty replica is none of the data that the lost ones may have.
            .filter(|voted| !is_unreadable || *voted != Some(0))
            .count();
        Availability {
            good: good as u8,
            is_unreadable,
            awaits_finish_restore: is_unreadable
                && absent > 0
                && !cluster.is_restore_finished
                && may_have_data(cx, chunk, entry),
        }
    }

    /// Counts the seals that use `server` in place of a lost replica. The catalog does not know of them yet.
    pub(crate) fn stand_ins_on(&self, server: ServerId) -> u64 {
        let is_stand_in =
            |task: &&SealTask| task.slot_of(server).is_some_and(|slot| slot >= task.granted_count);
        self.tasks.values().filter(is_stand_in).count() as u64
    }
}

fn with_vote(cx: &Context, chunk: ChunkId, state: OpenReplica, vote: Option<Ballot>) -> Replica {
    match vote {
        _ if state == OpenReplica::Lost => (state, None),
        Some(Ballot::Void) => (OpenReplica::Lost, None),
        Some(ABSENT) if predates_restore(cx, chunk) => (OpenReplica::Absent, None),
        Some(Ballot::Prefix { length, .. }) => (OpenReplica::Intact, Some(length)),
        _ => (state, None),
    }
}

/// Returns whether the chunk belongs to a pack, and no extent is known to reach beyond all of its intact
/// replicas. Unlike the records of a log, extents can be read without knowing where the chunk ends.
fn has_extents_of_pack(
    cx: &Context,
    chunk: ChunkId,
    entry: &Chunk,
    mut voted_lengths: impl Iterator<Item = Option<u64>>,
) -> bool {
    if !entry.is_partially_referenced || predates_restore(cx, chunk) {
        return false;
    }
    let end = cx.catalog.needed_length(chunk).or(entry.referenced_end).unwrap_or(u64::MAX);
    end == 0 || voted_lengths.any(|voted| voted.is_none_or(|length| length >= end))
}
