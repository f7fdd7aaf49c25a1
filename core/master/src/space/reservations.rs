//! Releases the space that open chunks reserve. A chunkserver sets a whole chunk aside for each, however
//! little it holds. Sealing loses nothing: the writer continues in a new chunk.

use alloc::vec::Vec;

use super::Storage;
use crate::cluster::space_demand::{Demand, Shortage};
use crate::context::outbox::Outbox;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::StorageClass;
use cairn_core_types::reached;

/// Seals some of the open tails on full chunkservers, longest idle first. Returns whether there were any.
pub(super) fn seal_tails(
    storage: &Storage<'_>,
    demand: Demand,
    includes_packs: bool,
    out: &mut Outbox,
) -> bool {
    let cx = storage.cx;
    let now = storage.cx.wall.at(storage.cx.now);
    // The leader polls a tail only when it has been open for a while.
    let idle_ms = |chunk| storage.tails.last_write(chunk).map_or(0, |at| now.0.saturating_sub(at.0));
    // A missing replica does not justify interrupting other writers. The reported times can be one poll old.
    let min_idle_ms = match storage.cluster.demand(Shortage::WriterBlocked) {
        Some(_) => 0,
        None => cx.config.dead_after_ms.saturating_mul(2),
    };
    let tails = cx.catalog.open_tails().map(|(_, chunk)| chunk);
    let mut tails: Vec<ChunkId> = tails
        .filter(|chunk| {
            idle_ms(*chunk) >= min_idle_ms && (includes_packs || cx.catalog.pack_of_tail(*chunk).is_none())
        })
        .collect();
    tails.sort_unstable_by_key(|chunk| (core::cmp::Reverse(idle_ms(*chunk)), *chunk));
    seal_first_half(storage, demand, tails, out)
}

/// Does the same for uploads. Most of them seal their chunks soon, so this is the last resort before
/// restorable data.
pub(super) fn seal_uploads(storage: &Storage<'_>, demand: Demand, out: &mut Outbox) -> bool {
    seal_first_half(storage, demand, storage.cx.catalog.open_upload_chunks().collect(), out)
}

fn seal_first_half(
    storage: &Storage<'_>,
    demand: Demand,
    mut chunks: Vec<ChunkId>,
    out: &mut Outbox,
) -> bool {
    let Storage { cx, cluster, seals, .. } = storage;
    let is_full =
        |server| cluster.fitting_volumes(cx, server, StorageClass::Standard, demand.bytes).next().is_none();
    chunks.retain(|chunk| {
        let members = cx.catalog.open_chunk(*chunk).into_iter().flat_map(|open| &open.members);
        // After a restore, the granted servers may have passed the chunk on, and would seal it as empty.
        !seals.is_sealing(*chunk)
            && !cx.catalog.predates_accepted_backup(*chunk)
            && members.filter_map(|member| cluster.servers.by_id(member.server)).any(is_full)
    });
    for chunk in chunks.iter().take((chunks.len() / 2 + 1).min(cx.config.step_budget as usize)) {
        reached!("space.reservation_released");
        out.request_seal(*chunk);
    }
    !chunks.is_empty()
}
