//! A background scan for chunks that are in fewer racks than they could be.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound;

use super::Balancer;
use crate::cluster::Cluster;
use crate::context::Context;
use cairn_core_types::id::ChunkId;

/// Chunks that were found to be in too few racks.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct FewRacks {
    chunks: BTreeSet<ChunkId>,
    /// The cursor of the scan over all chunks. `recheck_cursor` is that of the scan over `chunks`.
    cursor: ChunkId,
    recheck_cursor: ChunkId,
}

impl FewRacks {
    pub(super) fn len(&self) -> u64 {
        self.chunks.len() as u64
    }
}

impl Balancer {
    /// Scans one page of all chunks and rechecks one page of known violations. Returns those of the latter
    /// that are still in too few racks.
    pub(super) fn find_few_racks(&mut self, cx: &Context, cluster: &Cluster) -> Vec<ChunkId> {
        let budget = cx.config.step_budget as usize;
        if cluster.servers.usable().map(|(_, server)| &server.rack).collect::<BTreeSet<_>>().len() < 2 {
            self.racks = FewRacks::default();
            return Vec::new();
        }
        let next = |page: &[ChunkId]| if page.len() < budget { ChunkId(0) } else { page[page.len() - 1] };
        let page: Vec<ChunkId> =
            cx.catalog.chunks_after(Some(self.racks.cursor)).take(budget).map(|(id, _)| id).collect();
        let found: Vec<ChunkId> =
            page.iter().copied().filter(|chunk| cluster.lacks_racks(cx, *chunk) > 0).collect();
        let racks = &mut self.racks;
        racks.cursor = next(&page);
        racks.chunks.extend(found);
        let page: Vec<ChunkId> = racks
            .chunks
            .range((Bound::Excluded(racks.recheck_cursor), Bound::Unbounded))
            .take(budget)
            .copied()
            .collect();
        racks.recheck_cursor = next(&page);
        let (few, repaired): (Vec<ChunkId>, Vec<ChunkId>) =
            page.into_iter().partition(|chunk| cluster.lacks_racks(cx, *chunk) > 0);
        for chunk in repaired {
            self.racks.chunks.remove(&chunk);
        }
        few
    }
}
