//! What counts as work and as progress for each performer.
//!
//! Work is derived from the leader's own state, so a performer that is dead, frozen or was never started
//! still has it. Progress is a result, never an attempt, so a performer that keeps failing makes none.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::subject::Subject;
use super::watch::{Sample, Work};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::deletion::ReplicaDeletion;
use crate::gc::GarbageCollector;
use crate::log::checkpoint::{Checkpoints, RETRY_AFTER};
use crate::raft::RaftNode;
use crate::repair::Repair;
use crate::snapshots::SCHEDULE_INTERVAL;
use crate::space::CompactionWork;
use crate::stripes::Stripes;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::Edit;
use cairn_core_types::time::{Span, Time};

/// The interval between two searches for work that no index lists.
const SEARCH_INTERVAL: Span = Span::from_ms(10_000);

/// The components whose work the leader observes.
pub(crate) struct Performers<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) raft: &'a RaftNode,
    pub(crate) cluster: &'a Cluster,
    pub(crate) checkpoints: &'a Checkpoints,
    pub(crate) repair: &'a Repair,
    pub(crate) stripes: &'a Stripes,
    pub(crate) deletion: &'a ReplicaDeletion,
    pub(crate) gc: &'a GarbageCollector,
    pub(crate) compaction: CompactionWork,
}

/// A chunkserver's responses to drop orders.
#[derive(Clone, Copy, Debug, Default)]
struct Drops {
    done: u64,
    /// When the latest one arrived, if it was a failure.
    failed_at: Option<Time>,
}

/// The results that no other component counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Sampler {
    moves: u64,
    reclaims: u64,
    snapshots: u64,
    ended_stripes: u64,
    drops: BTreeMap<ServerId, Drops>,
    /// One chunk that needs a copy, and how many such chunks have stopped needing one. Under load there is
    /// always some chunk whose last replica is still being sealed, so a backlog without copies alone would be
    /// no stall.
    awaited_chunk: Option<ChunkId>,
    resolved_chunks: u64,
    next_search: Time,
    has_due_snapshots: bool,
    has_due_stripes: bool,
}

impl Sampler {
    pub(super) fn on_applied(&mut self, change: &Change) {
        match change {
            Change::Edit { edits, .. } if matches!(edits.first(), Some(Edit::Move { .. })) => self.moves += 1,
            Change::ReclaimTrash { .. } => self.reclaims += 1,
            Change::ScheduledSnapshot { .. } => self.snapshots += 1,
            Change::EndStripe { .. } | Change::DissolveStripe { .. } => self.ended_stripes += 1,
            _ => {}
        }
    }

    pub(super) fn on_drop_done(&mut self, now: Time, server: ServerId, is_dropped: bool) {
        let drops = self.drops.entry(server).or_default();
        drops.done += u64::from(is_dropped);
        drops.failed_at = (!is_dropped).then_some(now);
    }

    /// A failed drop is ordered again after the next block report, and remains work until then.
    pub(super) fn drops_on(&self, cx: &Context, cluster: &Cluster, server: ServerId) -> Sample {
        let drops = self.drops.get(&server).copied().unwrap_or_default();
        let pause = ms(cx.config.block_report_ms.saturating_mul(2));
        let has_failed = drops.failed_at.is_some_and(|at| cx.now < at + pause);
        Sample {
            work: Work::due_if(has_failed || cluster.locations.is_dropping(server)),
            progress: drops.done,
            pause,
        }
    }

    /// Samples everything but the chunkservers and the gateways.
    pub(super) fn samples(&mut self, performers: &Performers<'_>) -> Vec<(Subject, Sample)> {
        let Performers { cx, raft, cluster, checkpoints, repair, deletion, gc, compaction, .. } = *performers;
        self.search(performers);
        let index = cluster.locations.index();
        if self.awaited_chunk.take_if(|chunk| !index.needs_copy(*chunk)).is_some() {
            self.resolved_chunks += 1;
        }
        self.awaited_chunk = self.awaited_chunk.or_else(|| index.endangered().next());
        let has_expired_trash =
            !cx.catalog.expired_trash(cx.wall.at(cx.now), cx.config.undelete_ms, 1).is_empty();
        let copy_time = ms(cx.config.repair_delay_ms.saturating_add(cx.config.repair_timeout_ms));
        let sample = |has_work, progress, pause| Sample { work: Work::due_if(has_work), progress, pause };
        let held = |is_held, sample: Sample| Sample { work: sample.work.held_if(is_held), ..sample };
        let compactor = sample(compaction.is_due, compaction.completed + self.moves, compaction.pause);
        let replicas = sample(self.awaited_chunk.is_some(), repair.done() + self.resolved_chunks, copy_time);
        let stripes =
            sample(self.has_due_stripes, repair.done() + self.ended_stripes, copy_time + SEARCH_INTERVAL);
        let mut samples = Vec::from([
            (Subject::Compactor, held(gc.delays_compactor(), compactor)),
            (Subject::MarkPhase, sample(gc.has_work(cx), gc.steps(), Span::ZERO)),
            (Subject::ExpiredTrash, sample(has_expired_trash, self.reclaims, Span::ZERO)),
            (Subject::DropQueue, sample(deletion.has_drops(), deletion.examined(), Span::ZERO)),
            (Subject::ReplicaRepair, held(!repair.has_reports(), replicas)),
            (Subject::StripeRepair, held(!repair.has_reports(), stripes)),
            (
                Subject::Schedules,
                sample(self.has_due_snapshots, self.snapshots, SCHEDULE_INTERVAL + SEARCH_INTERVAL),
            ),
        ]);
        // A new leader starts none of those before the chunkservers have had time to report.
        samples.iter_mut().for_each(|(_, sample)| *sample = held(!cx.grace_is_over(), *sample));
        let has_checkpoint = checkpoints.has_work(&cx.checkpoint_source());
        samples.push((Subject::OwnCheckpoints, sample(has_checkpoint, checkpoints.progress(), RETRY_AFTER)));
        samples.extend(cx.catalog.masters().keys().map(|master| {
            let progress = raft.checkpoint_progress(cx.now, *master);
            (
                Subject::FollowerCheckpoints(*master),
                sample(progress.is_some(), progress.unwrap_or(0), RETRY_AFTER),
            )
        }));
        samples
    }

    fn search(&mut self, performers: &Performers<'_>) {
        let Performers { cx, cluster, repair, stripes, .. } = *performers;
        if cx.now < self.next_search {
            return;
        }
        self.next_search = cx.now + SEARCH_INTERVAL;
        self.has_due_snapshots = !cx.catalog.due_snapshots(cx.wall.at(cx.now)).is_empty();
        self.has_due_stripes = stripes.next_stripe_repair(cx, cluster, repair).is_some_and(|at| at <= cx.now);
        self.drops.retain(|server, _| cluster.servers.by_id(*server).is_some());
    }
}
