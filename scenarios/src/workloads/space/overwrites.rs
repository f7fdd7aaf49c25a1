//! Overwrites a disk image with ten times the cluster's capacity. No write may fail, the garbage stays
//! bounded, and compaction locates no more than it moves (invariant 79).

use std::sync::{Arc, Mutex};

use cairn_core::client::FileEdit;
use cairn_core::message::{MasterReply, MasterRequest, Message};
use cairn_core::time::Span;

use super::{CheckResult, Scenario, TIMEOUT};
use crate::cluster::{lock, server_name};
use crate::nemesis::compactor;
use crate::workload::content::Content;
use crate::workload::perform::read_bytes;

const PATH: &str = "/image";
const IMAGE_CHUNKS: u64 = 6;
const WRITES_PER_BATCH: usize = 12;
const BLOCK_BYTES: u64 = 1_024;

/// Numbers of extents in the compactor's messages.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    located: usize,
    listed: usize,
    moved: usize,
}

impl Scenario<'_> {
    pub(super) async fn overwrite_an_image(&mut self) -> CheckResult {
        let world = &self.cluster.world;
        let config = &self.cluster.shape.master;
        let traffic = self.watch_compactor();
        let length = IMAGE_CHUNKS * self.chunk_bytes;
        self.put(PATH, length).await?;
        let live = self.stored_bytes();
        let bound = live + config.garbage_allowance_bytes;
        let has_faults = self.rng.chance(1, 2);
        let MasterReply::Status(status) = self.request(MasterRequest::Stat { path: PATH.into() }).await?
        else {
            return Err("the image has no status".into());
        };
        let mut image = self.read_image().await?;
        let mut remaining = 10 * self.capacity();
        if self.rng.chance(1, 3) {
            // Only the bound restrains the writer now.
            self.limit_room(&self.cluster.server_names(), 1_000).await;
        }
        let pause = Span::from_ms(config.heartbeat_ms >> self.rng.between(1, 3));
        // The leader measures the garbage in passes, so it notices that much of it late.
        let lag_bytes = 16 * self.chunk_bytes * config.heartbeat_ms / pause.as_ms() / 2;
        while remaining > 0 {
            let mut edits = Vec::new();
            for _ in 0..WRITES_PER_BATCH {
                let size = BLOCK_BYTES * self.rng.between(1, 8);
                let offset = BLOCK_BYTES * self.rng.below((length - size) / BLOCK_BYTES + 1);
                let data = Content { number: remaining as u32, length: length as u32 }.bytes(offset, size);
                image[offset as usize..][..data.len()].copy_from_slice(&data);
                edits.push(FileEdit::Write { offset, data });
                remaining = remaining.saturating_sub(size);
            }
            self.edit(status.node, edits).await?;
            let garbage = self.stored_bytes().saturating_sub(live);
            if !has_faults && garbage > 2 * bound + lag_bytes {
                return Err(format!("{garbage} bytes are garbage beside a writer, and the bound is {bound}"));
            }
            if has_faults && self.rng.chance(1, 80) {
                let nodes = [self.cluster.leader(), server_name(0), compactor::NODE.to_owned()];
                world.kill_and_restart(&nodes[self.rng.below(3) as usize]);
            }
            world.sleep(pause).await;
        }
        if !world.eventually(TIMEOUT, || self.stored_bytes() <= live + bound).await {
            return Err(format!(
                "chunks hold {} bytes for {live} live ones, and the bound is {bound}",
                self.stored_bytes()
            ));
        }
        if self.read_image().await? != image {
            return Err("the image differs from what was written".into());
        }
        let traffic = *lock(&traffic);
        if traffic.moved > 0 && traffic.located <= 2 * traffic.listed.max(traffic.moved) {
            Ok(())
        } else {
            Err(format!("compaction is idle or wasteful: {traffic:?}"))
        }
    }

    async fn read_image(&self) -> CheckResult<Vec<u8>> {
        read_bytes(self.client, PATH).await.map_err(|error| format!("reading the image fails: {error}"))
    }

    /// Returns the total length of the chunks on the disks, outside the quarantines and before replication.
    fn stored_bytes(&self) -> u64 {
        let files =
            self.cluster.server_names().into_iter().flat_map(|server| self.cluster.chunk_files(&server));
        files.map(|(_, _, length, _)| length).sum::<u64>() / 3
    }

    fn watch_compactor(&self) -> Arc<Mutex<Traffic>> {
        let traffic = Arc::new(Mutex::new(Traffic::default()));
        let traffic_handle = traffic.clone();
        self.cluster.world.observe_messages(move |_, _, to, message| {
            let (compactor::NODE, Message::MasterReply { result: Ok(reply), .. }) = (to, message) else {
                return;
            };
            match reply {
                MasterReply::Located(plan) => lock(&traffic_handle).located += plan.extents.len(),
                MasterReply::Parts { parts, .. } => lock(&traffic_handle).listed += parts.len(),
                MasterReply::Edited { edits } => lock(&traffic_handle).moved += edits.len(),
                _ => {}
            }
        });
        traffic
    }
}
