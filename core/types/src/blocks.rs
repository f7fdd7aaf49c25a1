//! Divides a file into *blocks*, the ranges by which schedulers place tasks near their data. The master does
//! this for listings, and the client for single files.
//!
//! An extent of at least half the file's chunk size is one block. Consecutive smaller extents form one block
//! if they begin between the same two multiples of the chunk size. A file therefore has at most five blocks
//! per chunk size, and each boundary depends only on the two extents beside it.

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::config::DEFAULT_CHUNK_BYTES;
use crate::id::ServerId;
use crate::message::{Block, BlockServer, ExtentPlan, FileKind, FilePlan, FileStatus, ReplicaPlace};

/// The chunkservers that some blocks name.
pub type BlockServers = BTreeMap<ServerId, BlockServer>;

/// Returns the number of bytes that the blocks of a file must cover. Only regular files have data.
pub fn data_length(status: &FileStatus) -> u64 {
    if !status.directory && status.kind == FileKind::Regular { status.length } else { 0 }
}

/// Merges the extents of one file, in order, into contiguous blocks.
#[derive(Debug)]
pub struct BlockMerger {
    chunk_bytes: u64,
    file_length: u64,
    /// The end of the last extent, or `None` before the first.
    end: Option<u64>,
    blocks: Vec<Block>,
    /// The small extents that the next one may join.
    run: Option<Run>,
}

/// Consecutive extents that will be one block.
#[derive(Debug, Default)]
struct Run {
    offset: u64,
    length: u64,
    /// In the order in which the master named them.
    holders: Vec<Holder>,
    /// The most replicas that one extent has.
    replicas: usize,
    is_corrupt: bool,
}

#[derive(Debug)]
struct Holder {
    server: ServerId,
    bytes: u64,
}

impl Run {
    fn add(&mut self, length: u64, replicas: &[ReplicaPlace]) {
        self.length += length;
        self.replicas = self.replicas.max(replicas.len());
        for replica in replicas {
            match self.holders.iter_mut().find(|holder| holder.server == replica.server) {
                Some(holder) => holder.bytes += length,
                None => self.holders.push(Holder { server: replica.server, bytes: length }),
            }
        }
    }

    fn into_block(mut self) -> Block {
        self.holders.sort_by_key(|holder| Reverse(holder.bytes));
        let servers = self.holders.iter().take(self.replicas).map(|holder| holder.server).collect();
        Block { offset: self.offset, length: self.length, servers, is_corrupt: self.is_corrupt }
    }
}

impl BlockMerger {
    /// Starts on a file with this chunk size, or 0 for the default. Bytes beyond `file_length` are ignored.
    pub fn new(chunk_bytes: u64, file_length: u64) -> BlockMerger {
        let chunk_bytes = if chunk_bytes == 0 { DEFAULT_CHUNK_BYTES } else { chunk_bytes };
        BlockMerger { chunk_bytes, file_length, end: None, blocks: Vec::new(), run: None }
    }

    /// Returns the offset from which extents are needed, for the block that contains byte `offset` to be the
    /// same as in the whole file. Earlier blocks may be incomplete.
    pub fn first_needed(&self, offset: u64) -> u64 {
        offset.saturating_sub(self.chunk_bytes / 2) / self.chunk_bytes * self.chunk_bytes
    }

    /// Returns where the next extent must begin, or `None` before the first.
    pub fn end(&self) -> Option<u64> {
        self.end
    }

    /// Returns whether no further extent can change the blocks that begin before `offset`.
    pub fn is_complete_before(&self, offset: u64) -> bool {
        let Some(end) = self.end else { return false };
        end >= self.file_length || self.run.as_ref().map_or(end, |run| run.offset) >= offset
    }

    /// Adds the extents of a plan, and records their chunkservers in `servers`. Bytes that were added before
    /// are skipped, because compaction may have joined extents since the previous plan.
    pub fn add_plan(&mut self, plan: &FilePlan, servers: &mut BlockServers) {
        for extent in &plan.extents {
            // The open tail holds the rest of the file, even if this plan has an older length for it.
            let is_tail = plan.tail.as_ref().is_some_and(|tail| tail.file_offset == extent.file_offset);
            let end = if is_tail { u64::MAX } else { extent.file_offset.saturating_add(extent.length) };
            // The replicas of a hole are those of some zeros, which say nothing about where the file is.
            let replicas = if extent.is_hole { &[] } else { &extent.replicas[..] };
            for ReplicaPlace { server, address, rack, .. } in replicas {
                let place = || BlockServer { server: *server, address: address.clone(), rack: rack.clone() };
                servers.entry(*server).or_insert_with(place);
            }
            self.end.get_or_insert(extent.file_offset);
            self.add_unknown(extent.file_offset);
            self.extend_to(end, replicas, is_corrupt(extent));
        }
    }

    /// Adds the bytes before `end` without any replica.
    pub fn add_unknown(&mut self, end: u64) {
        self.extend_to(end, &[], false);
    }

    /// Returns the blocks.
    pub fn finish(mut self) -> Vec<Block> {
        self.end_run();
        self.blocks
    }

    fn extend_to(&mut self, end: u64, replicas: &[ReplicaPlace], is_corrupt: bool) {
        let offset = self.end.unwrap_or(0);
        let end = end.min(self.file_length);
        if end <= offset {
            return;
        }
        self.end = Some(end);
        let is_large = end - offset >= self.chunk_bytes / 2;
        let is_elsewhere = |run: &Run| run.offset / self.chunk_bytes != offset / self.chunk_bytes;
        if is_large || self.run.as_ref().is_some_and(is_elsewhere) {
            self.end_run();
        }
        let run = self.run.get_or_insert_with(|| Run { offset, ..Run::default() });
        run.add(end - offset, replicas);
        run.is_corrupt |= is_corrupt;
        if is_large {
            self.end_run();
        }
    }

    fn end_run(&mut self) {
        self.blocks.extend(self.run.take().map(Run::into_block));
    }
}

fn is_corrupt(extent: &ExtentPlan) -> bool {
    let is_decodable = extent.group.as_ref().is_some_and(|stripe| stripe.there >= stripe.code.data);
    extent.corrupt > 0 && !is_decodable
}
