//! A background scan for chunks that are in fewer racks than they could be.

use alloc::vec::Vec;

use crate::cluster::Cluster;
use crate::context::Context;
use crate::locations::ChunkSet;
use cairn_core_types::id::ChunkId;

/// Chunks that were found to be in too few racks.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct FewRacks {
    chunks: ChunkSet,
    len: u64,
    /// The last chunk that the scan over all chunks has examined.
    cursor: ChunkId,
    /// The next of `chunks` to examine again.
    recheck_cursor: ChunkId,
    /// The roster's count of rack changes at this leader's last step.
    rack_changes: Option<u64>,
    /// The number of chunks to examine until the scan has made a full circle since it became urgent.
    unexamined: u64,
}

impl FewRacks {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Whether some chunks have not been examined since the racks changed, or since the scan began to find
    /// violations.
    pub(super) fn is_urgent(&self) -> bool {
        self.unexamined > 0
    }

    /// Scans one page of all chunks.
    pub(super) fn scan(&mut self, cx: &Context, cluster: &Cluster) {
        let budget = cx.config.step_budget as usize;
        let changes = cluster.roster.rack_changes();
        if !cluster.roster.has_several_racks() {
            *self = FewRacks { rack_changes: Some(changes), ..FewRacks::default() };
            return;
        }
        if self.rack_changes.replace(changes).is_some_and(|before| before != changes) {
            self.unexamined = cx.catalog.counts().chunks;
        }
        let page: Vec<ChunkId> =
            cx.catalog.chunks_after(Some(self.cursor)).take(budget).map(|(id, _)| id).collect();
        self.cursor = page.get(budget - 1).copied().unwrap_or_default();
        let known = self.len;
        let was_urgent = self.is_urgent();
        let examined = page.len() as u64;
        // An empty page counts too, because the chunks that remain to be examined may all have been deleted.
        self.unexamined =
            self.unexamined.saturating_sub(page.len().max(1) as u64).min(cx.catalog.counts().chunks);
        for chunk in page {
            if cluster.lacks_racks(cx, chunk) > 0 && !self.chunks.contains(chunk) {
                self.chunks.insert(chunk);
                self.len += 1;
            }
        }
        // The racks may have changed under an earlier leader.
        if self.len > known && !was_urgent {
            self.unexamined = cx.catalog.counts().chunks.saturating_sub(examined);
        }
    }

    /// Examines one page of the known violations again. Returns those that are still in too few racks.
    pub(super) fn recheck(&mut self, cx: &Context, cluster: &Cluster) -> Vec<ChunkId> {
        let budget = cx.config.step_budget as usize;
        let page: Vec<ChunkId> = self.chunks.from(self.recheck_cursor).take(budget).collect();
        self.recheck_cursor = page.get(budget - 1).map_or(ChunkId::MIN, |last| ChunkId(last.0 + 1));
        let (few, repaired): (Vec<ChunkId>, Vec<ChunkId>) =
            page.into_iter().partition(|chunk| cluster.lacks_racks(cx, *chunk) > 0);
        self.len -= repaired.len() as u64;
        repaired.into_iter().for_each(|chunk| self.chunks.remove(chunk));
        few
    }
}
