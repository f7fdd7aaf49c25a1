//! The background work that a leader could start now, each with its allowance.
//!
//! Each condition is sufficient, not necessary: where the master may have a reason to wait, there is no duty.

use std::fmt;

use cairn_core::config::ms;
use cairn_core::id::{ChunkId, ServerId, VolumeId};
use cairn_core::master::Background;

use super::timers::Allowance;
use super::view::{ChunkView, View, base_limit};
use super::{moves, stripes};

/// The delay before the master retries a chunk whose copy has failed.
const RETRY_DELAY_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    /// Copy a chunk that is under-replicated, or depends on a draining server or a read-only disk.
    Repair(ChunkId),
    EndDelay(ChunkId),
    AbandonCopy(ChunkId, ServerId),
    Reconstruct {
        shard: ChunkId,
        is_urgent: bool,
    },
    /// A new stripe allocates chunk ids, so progress makes this another duty.
    Encode {
        next_chunk: ChunkId,
    },
    FreeTrash,
    DropOrphan(ChunkId),
    DropSurplus(ChunkId),
    FinishMove(ChunkId),
    SpreadOverRacks(ChunkId),
    Balance(ChunkId, VolumeId),
}

pub(super) type Duties = Vec<(Duty, Allowance)>;

impl Duty {
    pub(super) fn chunk(&self) -> Option<ChunkId> {
        match *self {
            Duty::Repair(chunk)
            | Duty::EndDelay(chunk)
            | Duty::AbandonCopy(chunk, _)
            | Duty::Reconstruct { shard: chunk, .. }
            | Duty::DropOrphan(chunk)
            | Duty::DropSurplus(chunk)
            | Duty::FinishMove(chunk)
            | Duty::SpreadOverRacks(chunk)
            | Duty::Balance(chunk, _) => Some(chunk),
            Duty::Encode { .. } | Duty::FreeTrash => None,
        }
    }
}

/// Completes the sentence "the master has not ...".
impl fmt::Display for Duty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Duty::Repair(chunk) => write!(f, "ordered a missing copy of {chunk}"),
            Duty::EndDelay(chunk) => write!(f, "ended the repair delay of {chunk}"),
            Duty::AbandonCopy(chunk, target) => write!(f, "abandoned the copy of {chunk} to {target}"),
            Duty::Reconstruct { shard, .. } => write!(f, "ordered the reconstruction of {shard}"),
            Duty::Encode { .. } => write!(f, "begun a stripe for cold chunks of equal length"),
            Duty::FreeTrash => write!(f, "freed an expired trash entry"),
            Duty::DropOrphan(chunk) => write!(f, "dropped a replica of the deleted {chunk}"),
            Duty::DropSurplus(chunk) => write!(f, "dropped a surplus replica of {chunk}"),
            Duty::FinishMove(chunk) => write!(f, "dropped the replica of {chunk} that a move has replaced"),
            Duty::SpreadOverRacks(chunk) => write!(f, "moved a replica of {chunk} to a rack without one"),
            Duty::Balance(chunk, volume) => write!(f, "moved {chunk} from {volume} to an emptier disk"),
        }
    }
}

/// Adds the duties that concern no particular chunk.
pub(super) fn add_cluster_duties(leader: Background<'_>, due_duties: &mut Duties) {
    if leader.is_log_idle() && leader.has_expired_trash() {
        due_duties.push((Duty::FreeTrash, Allowance::NONE));
    }
}

/// Adds the duties of one chunk. `was_copied` means that this leader has ordered a copy of it before.
pub(super) fn add_chunk_duties(
    view: &View<'_>,
    id: ChunkId,
    was_copied: bool,
    may_move: bool,
    due_duties: &mut Duties,
) {
    let Some(chunk) = ChunkView::of(view.leader, id) else {
        return due_duties.extend(orphan(view, id));
    };
    for copy in view.copies.iter().filter(|copy| copy.chunk == id) {
        // A reconstruction reads k shards, and gets k times as long.
        let timeout = ms(view.config.repair_timeout_ms * copy.sources.len() as u64);
        due_duties.push((Duty::AbandonCopy(id, copy.target), Allowance::NONE.after(timeout)));
    }
    due_duties.extend(repair(view, &chunk, was_copied));
    due_duties.extend(stripes::reconstruction(view, &chunk));
    due_duties.extend(surplus(view, &chunk));
    if may_move && chunk.replicas.len() == chunk.target && chunk.is_plain() {
        due_duties.extend(moves::rack_move(view, &chunk));
        due_duties.extend(moves::balancing_move(view, &chunk));
    }
}

fn repair(view: &View<'_>, chunk: &ChunkView, was_copied: bool) -> Option<(Duty, Allowance)> {
    // A chunk that leaves its stripe may wait for a busy server in another rack for its last replica. This
    // also exempts shards, whose target is 1.
    if view.expected_holders(chunk) + usize::from(chunk.stripe.is_some()) >= chunk.target {
        return None;
    }
    let config = view.config;
    if view.leader.is_delayed(chunk.id) {
        let delay = config.repair_delay_ms.max(if was_copied { RETRY_DELAY_MS } else { 0 });
        // A copy in flight can fail at any time, which renews the delay.
        let is_fixed = view.receivers(chunk.id).next().is_none();
        return is_fixed.then_some((Duty::EndDelay(chunk.id), Allowance::NONE.after(ms(delay))));
    }
    (view.repairs() < base_limit(config) && view.can_copy(chunk)).then(|| {
        (Duty::Repair(chunk.id), Allowance::scan(view.leader.endangered_count(), config.step_budget))
    })
}

/// Whether a drop would be proposed at once. After `--accept-backup`, the master retains older replicas.
fn may_drop(view: &View<'_>) -> bool {
    view.leader.is_log_idle() && view.leader.0.catalog().adopted().is_none()
}

fn orphan(view: &View<'_>, id: ChunkId) -> Option<(Duty, Allowance)> {
    let catalog = view.leader.0.catalog();
    let is_deleted =
        catalog.chunk(id).is_none() && catalog.has_allocated(id) && !catalog.is_pending_parity(id);
    (is_deleted && may_drop(view) && view.leader.replicas(id).iter().any(|replica| replica.is_confirmed))
        .then_some((Duty::DropOrphan(id), Allowance::NONE))
}

fn surplus(view: &View<'_>, chunk: &ChunkView) -> Option<(Duty, Allowance)> {
    let leader = view.leader;
    if chunk.replicas.len() <= chunk.target
        || !chunk.is_plain()
        || !may_drop(view)
        || view.receivers(chunk.id).next().is_some()
        || leader.is_encoding(chunk.id)
    {
        return None;
    }
    let scan = Allowance::scan(leader.over_replicated_count(), view.config.step_budget);
    match leader.moving_from(chunk.id) {
        Some(from) => (chunk.is_on(from) && moves::may_leave(view, chunk, from, None))
            .then_some((Duty::FinishMove(chunk.id), scan)),
        None => Some((Duty::DropSurplus(chunk.id), scan.after(ms(view.config.dead_after_ms)))),
    }
}
