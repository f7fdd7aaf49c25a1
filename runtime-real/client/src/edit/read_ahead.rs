//! Read-ahead for mounts whose kernel does none: for users other than root, it requests 128 KiB at a time and
//! waits for each.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};

use super::File;
use super::failed_reads::FailedReads;
use crate::{FileReader, Result};

const BLOCK_BYTES: u64 = 1 << 20;
/// The maximum number of blocks to prefetch.
const MAX_BLOCKS_AHEAD: u64 = 4;
/// A kernel that requests more than this does its own read-ahead. Also the distance by which sequential reads
/// may be reordered.
const SHORT_READ_BYTES: u64 = 256 << 10;

/// Limits the prefetched blocks of all files together.
static BLOCK_PERMITS: Semaphore = Semaphore::const_new(64);

#[derive(Debug)]
struct Block {
    /// `None` if it could not be read.
    bytes: OnceCell<Option<Bytes>>,
    _permit: SemaphorePermit<'static>,
}

impl Block {
    async fn bytes(&self, source: &Source, number: u64) -> Option<&Bytes> {
        let read = || async { source.read(number * BLOCK_BYTES..(number + 1) * BLOCK_BYTES).await.ok() };
        self.bytes.get_or_init(read).await.as_ref()
    }
}

/// One content, as a mount reads it.
#[derive(Clone)]
struct Source {
    reader: Arc<FileReader>,
    failed: Arc<FailedReads>,
    timeout: Duration,
}

impl Source {
    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        let read = self.reader.read_at(range.start, (range.end - range.start) as usize);
        self.failed.limit(range, self.timeout, read).await
    }
}

/// The read-ahead state for sequential reads of one content.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    reader: Weak<FileReader>,
    run: Range<u64>,
    blocks: BTreeMap<u64, Arc<Block>>,
    failed: Arc<FailedReads>,
}

/// Extends the sequential run with a read, or starts a new run. Returns the blocks to keep or prefetch.
fn extend_run(run: &mut Range<u64>, read: Range<u64>) -> Range<u64> {
    let is_sequential =
        read.start.abs_diff(run.end) <= SHORT_READ_BYTES && read.end - read.start <= SHORT_READ_BYTES;
    *run = if is_sequential { run.start..run.end.max(read.end) } else { read.clone() };
    // Never prefetch more than the run has already read.
    let ahead = MAX_BLOCKS_AHEAD.min((run.end - run.start) / BLOCK_BYTES);
    if is_sequential && ahead > 0 {
        read.start / BLOCK_BYTES..read.start / BLOCK_BYTES + 1 + ahead
    } else {
        0..0
    }
}

impl File {
    /// Reads stored data. For a mount, also starts read-ahead.
    pub(super) async fn read_with_read_ahead(
        &self,
        reader: &Arc<FileReader>,
        offset: u64,
        length: usize,
    ) -> Result<Bytes> {
        let read = offset..reader.len().min(offset.saturating_add(length as u64));
        if !self.state().is_mounted || read.is_empty() {
            return reader.read_at(offset, length).await;
        }
        let source = self.source(reader, read.start);
        if let Some(blocks) = self.blocks_of(&source, read.clone())
            && let Some(bytes) = assemble(&source, blocks, read.clone()).await
        {
            return Ok(bytes);
        }
        source.read(read).await
    }

    /// Switches read-ahead to `reader`'s content. If that is a change, a new run starts at `offset`.
    fn source(&self, reader: &Arc<FileReader>, offset: u64) -> Source {
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        if !Weak::ptr_eq(&ahead.reader, &Arc::downgrade(reader)) {
            // Failures are kept: a file that is being written has a new content every moment, with the same
            // unreadable chunks.
            let failed = ahead.failed.clone();
            *ahead = ReadAhead {
                reader: Arc::downgrade(reader),
                run: offset..offset,
                failed,
                ..ReadAhead::default()
            };
        }
        Source { reader: reader.clone(), failed: ahead.failed.clone(), timeout: self.timeout() }
    }

    /// Returns the blocks that cover this range, if all of them are cached or being fetched.
    fn blocks_of(&self, source: &Source, read: Range<u64>) -> Option<Vec<(u64, Arc<Block>)>> {
        let reader = &source.reader;
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        if !Weak::ptr_eq(&ahead.reader, &Arc::downgrade(reader)) {
            return None;
        }
        let wanted = extend_run(&mut ahead.run, read.clone());
        ahead.blocks.retain(|number, _| (wanted.start.saturating_sub(1)..wanted.end).contains(number));
        for number in wanted.take_while(|number| number * BLOCK_BYTES < reader.len()) {
            if !ahead.blocks.contains_key(&number)
                && let Ok(permit) = BLOCK_PERMITS.try_acquire()
            {
                let block = Arc::new(Block { bytes: OnceCell::new(), _permit: permit });
                let source = source.clone();
                ahead.blocks.insert(number, block.clone());
                tokio::spawn(async move { block.bytes(&source, number).await.is_some() });
            }
        }
        let numbers = read.start / BLOCK_BYTES..read.end.div_ceil(BLOCK_BYTES);
        let found = numbers.map(|number| Some((number, ahead.blocks.get(&number)?.clone()))).collect();
        if read.end == reader.len() {
            // Free the blocks at the end of the file, which may stay open for a long time.
            ahead.blocks.clear();
        }
        found
    }
}

async fn assemble(source: &Source, blocks: Vec<(u64, Arc<Block>)>, read: Range<u64>) -> Option<Bytes> {
    let mut whole = BytesMut::new();
    for (number, block) in &blocks {
        let bytes = block.bytes(source, *number).await?;
        let first = number * BLOCK_BYTES;
        let part = read.start.saturating_sub(first) as usize..(read.end - first).min(BLOCK_BYTES) as usize;
        if blocks.len() == 1 {
            return Some(bytes.slice(part));
        }
        whole.extend_from_slice(&bytes[part]);
    }
    Some(whole.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the largest read-ahead window, in blocks, for reads of this length at these positions.
    fn blocks_ahead(length: u64, indexes: impl Iterator<Item = u64>) -> Option<usize> {
        let mut run = 0..0;
        indexes.map(|index| extend_run(&mut run, index * length..(index + 1) * length).count()).max()
    }

    #[test]
    fn only_long_runs_of_short_sequential_reads_trigger_read_ahead() {
        assert_eq!(blocks_ahead(128 << 10, 0..7), Some(0));
        assert_eq!(blocks_ahead(128 << 10, 0..100), Some(5));
        assert_eq!(blocks_ahead(128 << 10, (0..100).map(|index| index ^ 1)), Some(5));
        assert_eq!(blocks_ahead(1 << 20, 0..100), Some(0));
        assert_eq!(blocks_ahead(4_096, (0..9_000).map(|index| index % 50)), Some(0));
        assert_eq!(blocks_ahead(4_096, (0..9_000).map(|index| index * 1_000)), Some(0));
    }
}
