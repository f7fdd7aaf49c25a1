//! Keeps the dead and retained bytes of replicated chunks below the live bytes plus an allowance for each
//! writer.

use super::Storage;
use super::packs::LivePacks;
use super::schedule::HALF_DEAD;
use crate::context::outbox::Outbox;
use cairn_core_catalog::as_root;
use cairn_core_catalog::command::{Change, MAX_PURGED};
use cairn_core_types::reached;

/// Overwrites fill the quarantines as fast as they write. Emptying those takes a few heartbeats, so it begins
/// while each volume still has room for this many chunks, or a quarter of its size if that is less.
const QUARANTINE_MARGIN_CHUNKS: u64 = 16;

/// The garbage at the last step, in bytes before replication.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Garbage {
    pub(super) bytes: u64,
    pub(super) limit: u64,
    /// The amount to reclaim now.
    pub(super) excess: u64,
    in_live_packs: u64,
}

impl Garbage {
    pub(super) fn measure(storage: &Storage<'_>, packs: &LivePacks) -> Garbage {
        let cx = storage.cx;
        let uses = storage.gc.uses();
        let space = storage.gc.space(storage.cx);
        let replication = u64::from(cx.config.replication.max(1));
        let retained = cx.catalog.retained_bytes() / replication;
        // The totals count replicas, so they understate files that have fewer than the default number.
        let stored = space
            .files
            .saturating_add(space.trash)
            .saturating_add(space.snapshots)
            .saturating_sub(space.shared);
        let replicated = (stored / replication).saturating_sub(cx.catalog.stripe_bytes().encoded);
        let live = replicated.max(uses.replicated_live.saturating_sub(retained));
        let allowance = cx.config.garbage_allowance_bytes.saturating_mul(packs.writers().max(1));
        let in_live_packs = packs.dead_bytes(cx);
        let bytes = uses.replicated_dead + retained + in_live_packs;
        // Reclaiming takes time, so it begins below the bound, and before a small cluster runs out of space.
        let mut target = live.saturating_add(allowance / 2);
        if packs.has_heavy_overwriter(cx) {
            target = target.min(storage.cluster.capacity(cx).available / replication);
        }
        Garbage {
            bytes,
            limit: live.saturating_add(allowance),
            excess: bytes.saturating_sub(target),
            in_live_packs,
        }
    }

    /// Makes the excess available to compaction, which the scheduler then starts.
    pub(super) fn enforce_bound(&self, storage: &Storage<'_>, packs: &LivePacks, out: &mut Outbox) {
        let cx = storage.cx;
        if self.excess > 0 {
            free_retained(storage, self.excess.saturating_mul(cx.config.replication.into()), out);
            if self.in_live_packs > self.bytes / 2 {
                packs.end_sparse(storage, HALF_DEAD, out);
            }
        }
        if packs.has_heavy_overwriter(cx) {
            let capacity = storage.cluster.capacity(cx);
            let margin = cx.config.chunk_bytes.saturating_mul(QUARANTINE_MARGIN_CHUNKS * capacity.volumes);
            if capacity.spare < margin.min(capacity.total / 4) {
                storage.cluster.empty_quarantines(out);
            }
        }
    }
}

/// Frees the oldest retained extents, up to `bytes` of disk space. Returns whether any are retained.
pub(super) fn free_retained(storage: &Storage<'_>, mut bytes: u64, out: &mut Outbox) -> bool {
    let retained = storage.cx.catalog.retained();
    if retained.len() == 0 {
        return false;
    }
    if !storage.raft.proposes(|change| matches!(change, Change::PurgeTrash { .. })) {
        reached!("space.retained_freed");
        let oldest = retained.take(MAX_PURGED).take_while(|(_, size)| {
            let is_needed = bytes > 0;
            bytes = bytes.saturating_sub(*size);
            is_needed
        });
        out.propose(Change::PurgeTrash {
            identity: as_root(),
            entries: oldest.map(|(entry, _)| entry).collect(),
        });
    }
    true
}
