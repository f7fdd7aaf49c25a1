//! Adds the blocks of each file to a page of a directory listing.

use alloc::vec::Vec;

use super::find_replicas;
use crate::cluster::Cluster;
use crate::context::{Context, MAX_EXTENTS, RECONNECT_TIMEOUT};
use crate::stripes::shards::{self, StripeDetail};
use crate::tails::OpenTails;
use cairn_core_types::blocks::{BlockMerger, BlockServers, data_length};
use cairn_core_types::error::MasterError;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{Block, FileStatus, Identity, LocatedEntry, LocatedPage};
use cairn_core_types::page::EntryPage;
use cairn_core_types::reached;

/// A page ends with the file that brings it to this number of extents.
const PAGE_EXTENTS: Limit<usize> = Limit::new("reads.located_extents", 2_000, 1);

/// Builds one page.
pub(crate) struct PageLocator<'a> {
    cx: &'a Context,
    cluster: &'a mut Cluster,
    tails: &'a OpenTails,
    identity: &'a Identity,
    servers: BlockServers,
    extents: usize,
    lacks_replicas: bool,
}

impl<'a> PageLocator<'a> {
    pub(crate) fn new(
        cx: &'a Context,
        cluster: &'a mut Cluster,
        tails: &'a OpenTails,
        identity: &'a Identity,
    ) -> Self {
        let servers = BlockServers::new();
        PageLocator { cx, cluster, tails, identity, servers, extents: 0, lacks_replicas: false }
    }

    /// Locates the files of `listed`, or as many as fit into a page. The result includes the last reported
    /// lengths of open tails.
    pub(crate) fn locate(mut self, listed: EntryPage<FileStatus>) -> Result<LocatedPage, MasterError> {
        let mut more = listed.more;
        let mut entries = Vec::with_capacity(listed.entries.len());
        for mut status in listed.entries {
            if self.extents >= PAGE_EXTENTS.get() {
                reached!("located.page_ends_early");
                more = true;
                break;
            }
            self.tails.fill_status(self.cx, &mut status);
            let blocks = self.blocks_of(&status);
            entries.push(LocatedEntry { status, blocks });
        }
        // Locations only help a scheduler, so a listing does not wait for the reports of a large cluster.
        let is_new_leader = self.cx.has_led_for_less_than(RECONNECT_TIMEOUT);
        if self.lacks_replicas && is_new_leader && self.cluster.awaits_reports(self.cx) {
            return Err(self.cx.awaiting_reports());
        }
        Ok(LocatedPage { entries, more, servers: self.servers.into_values().collect() })
    }

    fn blocks_of(&mut self, status: &FileStatus) -> Vec<Block> {
        let cx = self.cx;
        let length = data_length(status);
        if length == 0 {
            return Vec::new();
        }
        let is_huge = status.extents as usize > MAX_EXTENTS.get();
        let max_extents = if is_huge { 0 } else { MAX_EXTENTS.get() };
        let mut merger = BlockMerger::new(status.chunk_bytes, length);
        // This checks the permission to read.
        if let Ok(mut plan) = cx.catalog.list_extents(self.identity, status.node, 0, max_extents) {
            if is_huge {
                reached!("located.file_left_to_client");
                return Vec::new();
            }
            for extent in plan.extents.iter_mut().filter(|extent| !extent.is_hole) {
                find_replicas(cx, self.cluster, extent);
                self.lacks_replicas |= extent.replicas.is_empty();
                if extent.corrupt > 0 {
                    extent.group =
                        shards::stripe_plan(cx, self.cluster, extent.chunk.chunk, StripeDetail::Summary);
                }
            }
            self.tails.fill_plan(cx, self.cluster, &mut plan, 0);
            self.extents += plan.extents.len();
            merger.add_plan(&plan, &mut self.servers);
        }
        merger.add_unknown(length);
        merger.finish()
    }
}
