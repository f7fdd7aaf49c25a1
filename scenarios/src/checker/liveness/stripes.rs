//! The duties of erasure coding: encoding cold chunks, and reconstructing lost shards.

use std::collections::BTreeMap;

use cairn_core::config::ms;
use cairn_core::id::ChunkId;
use cairn_core::master::Background;
use cairn_core::message::StorageClass;

use super::duties::Duty;
use super::timers::Allowance;
use super::view::{ChunkView, View};

/// A stripe that can lose this many more shards waits for `cold_repair_delay_ms`.
const SAFE_TOLERANCE: usize = 2;
/// The master assesses at least this many stripes between two background steps.
const ASSESSED_PER_STEP: u32 = 8;
/// The share of `step_budget` that the search for one chunk's partners takes in a round.
const PARTNER_SEARCH_COST: u64 = 32;
/// With more candidates than this, the master's pool may overflow, and partners may miss each other.
const MAX_CANDIDATES: u64 = 200;

pub(super) fn first_lost_shard(leader: Background<'_>, name: ChunkId) -> Option<ChunkId> {
    leader.0.catalog().group(name)?.members(name).find(|shard| leader.0.good_replicas(*shard) == 0)
}

/// The choice of a target and of k sources depends on the other copies in flight, so there must be none.
pub(super) fn reconstruction(view: &View<'_>, shard: &ChunkView) -> Option<(Duty, Allowance)> {
    let leader = view.leader;
    let catalog = view.leader.0.catalog();
    let name = shard.stripe?;
    if shard.sources().next().is_some()
        || !view.copies.is_empty()
        || leader.is_delayed(shard.id)
        || !view.hosts().any(|server| view.has_room(server, shard.length))
    {
        return None;
    }
    let stripe = catalog.group(name)?;
    let shards: Vec<ChunkView> = stripe.members(name).filter_map(|id| ChunkView::of(leader, id)).collect();
    let sources = shards.iter().filter(|other| other.sources().any(|id| view.is_available(id))).count();
    let is_encoded = |id: &&ChunkId| catalog.chunk(**id).is_some_and(|chunk| chunk.is_encoded());
    let encoded = stripe.data.iter().filter(is_encoded).count();
    if encoded == 0 || sources < stripe.data.len() {
        return None;
    }
    // Dead shards and surplus replicas can raise the tolerance above what the number of shards suggests.
    let shard_replicas: usize = shards.iter().map(|other| other.sources().count()).sum();
    let is_urgent = encoded == stripe.data.len() && shard_replicas < stripe.data.len() + SAFE_TOLERANCE;
    let delay = ms(if is_urgent { 0 } else { view.config.cold_repair_delay_ms });
    let scan = Allowance::scan(catalog.stripe_codes().values().sum(), ASSESSED_PER_STEP);
    Some((Duty::Reconstruct { shard: shard.id, is_urgent }, scan.after(delay)))
}

/// Requires an idle cluster. k chunks of equal length are compatible with whatever else joins their stripe.
pub(super) fn encoding(view: &View<'_>) -> Option<(Duty, Allowance)> {
    let leader = view.leader;
    let catalog = view.leader.0.catalog();
    let code = leader.code()?;
    let mut by_length: BTreeMap<u64, usize> = BTreeMap::new();
    let mut chunks = 0;
    let mut longest = 0;
    let mut candidates: u64 = catalog.stripe_codes().values().sum();
    for (id, entry) in catalog.chunks_after(None) {
        chunks += 1;
        longest = entry.sealed(id).map_or(longest, |sealed| sealed.length.max(longest));
        if entry.class == StorageClass::Cold && entry.group.is_none() && entry.goal > 1 {
            candidates += 1;
            let is_ready = |chunk: &ChunkView| {
                chunk.length >= view.config.cold_least_bytes
                    && chunk.replicas.len() >= chunk.target
                    && chunk.is_plain()
            };
            if let Some(chunk) = ChunkView::of(leader, id).filter(is_ready) {
                *by_length.entry(chunk.length).or_default() += 1;
            }
        }
    }
    let mut staying = view.servers.iter().filter(|server| !server.is_draining);
    let can_encode = by_length.values().any(|count| *count >= code.data.into())
        && candidates <= MAX_CANDIDATES
        && staying.all(|server| server.is_connected && view.has_room(server, 2 * longest));
    // A step may end a round early, or fall between two of the encoder's steps.
    let full_scan = Allowance::scan(2 * (chunks + PARTNER_SEARCH_COST * candidates), view.config.step_budget);
    can_encode.then(|| (Duty::Encode { next_chunk: catalog.next_chunk() }, full_scan))
}
