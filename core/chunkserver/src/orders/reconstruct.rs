//! Computes a shard from other shards of its stripe (`docs/internals/erasure-coding.md`). Encoding new
//! parity, reconstructing a lost shard and verifying parity are all one linear combination.
//!
//! The job fetches one piece of each input shard, combines the pieces, and writes the result to staging. From
//! there it proceeds like a copy. An input shard that is read in full must match its logged checksum: a wrong
//! byte in it would enter all parity shards, where parity verification cannot detect it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

use super::job::{Job, JobContext, JobEvent, Waits, Work};
use super::pull::{Pull, drive_pull};
use crate::replica::blocks::read_step;
use crate::replica::sidecar::whole_crc;
use cairn_core_types::config::{ChunkserverConfig, MAX_CHUNK_BYTES};
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::{FromServer, SealedChunk, Term};
use cairn_core_types::payload::Payload;

/// The maximum number of computed pieces that may be waiting for the disk.
const MAX_PENDING_WRITES: u32 = 2;

/// A linear combination of shards, computed piece by piece.
#[derive(Clone, Debug, Hash)]
pub(super) struct ShardComputation {
    terms: Vec<(u8, SealedChunk)>,
    pub(super) pulls: Vec<Pull>,
    trailer: Vec<u8>,
    /// The length of the result, including the trailer.
    length: u64,
    step: u64,
    /// The offset of the next piece.
    next: u64,
    writing: u32,
    /// The block checksums of the result so far.
    table: Vec<u32>,
    error: Option<String>,
}

impl ShardComputation {
    /// Starts computing a result of `length` bytes that ends with `trailer`.
    pub(super) fn new(
        config: &ChunkserverConfig,
        terms: Vec<Term>,
        length: u64,
        trailer: Vec<u8>,
    ) -> ShardComputation {
        let summed = length.checked_sub(trailer.len() as u64).filter(|_| length <= MAX_CHUNK_BYTES);
        let pull = |term: &Term| {
            let (what, end) =
                ((term.chunk.chunk, term.chunk.version), term.chunk.length.min(summed.unwrap_or(0)));
            Pull::sequential(config, what, end, (term.sources.clone(), term.tokens.clone()))
        };
        ShardComputation {
            pulls: terms.iter().map(pull).collect(),
            terms: terms.iter().map(|term| (term.factor, term.chunk)).collect(),
            trailer,
            length,
            step: read_step(config.copy_read_bytes),
            next: 0,
            writing: 0,
            table: Vec::new(),
            error: summed.is_none().then(|| "invalid chunk length".into()),
        }
    }

    /// Advances the computation, and writes the result to `path` if given. Once it has finished and no write
    /// is in flight, returns the block checksums or the error.
    pub(super) fn on_event(
        &mut self,
        env: &mut JobContext,
        (job, path): (&Job, Option<&DiskPath>),
        event: JobEvent,
    ) -> Option<Result<Vec<u32>, String>> {
        if let JobEvent::Disk { result } = event {
            self.writing -= 1;
            self.error = self.error.take().or(result.err().map(|error| format!("{error}")));
        }
        while self.error.is_none() && self.writing < MAX_PENDING_WRITES && self.has_next_inputs() {
            let piece = self.compute_piece(env);
            self.table.extend(&piece.crcs);
            if let Some(path) = path.cloned() {
                self.writing += 1;
                let data = alloc::vec![piece.bytes];
                job.job_disk(env, DiskRequest::Write { path, offset: piece.offset, data, create: false });
            }
        }
        if let Some(failed) = self.pulls.iter().find(|pull| pull.has_failed() && pull.end() > self.next) {
            self.error.get_or_insert_with(|| format!("no source of {} could be read", failed.chunk()));
        }
        if self.error.is_some() {
            self.pulls.iter_mut().for_each(Pull::give_up);
        }
        self.pulls.iter_mut().for_each(|pull| drive_pull(env, job.chunk, pull));
        let is_over = self.writing == 0 && (self.error.is_some() || self.next == self.length);
        is_over.then(|| {
            self.error
                .take()
                .or_else(|| self.corrupt_input())
                .map_or_else(|| Ok(core::mem::take(&mut self.table)), Err)
        })
    }

    fn has_next_inputs(&self) -> bool {
        self.next < self.length && self.pulls.iter().all(|pull| pull.end() <= self.next || pull.has_piece())
    }

    fn compute_piece(&mut self, env: &JobContext) -> Payload {
        let (offset, length) = (self.next, self.step.min(self.length - self.next));
        let pieces: Vec<Bytes> = self.pulls.iter_mut().map(Pull::take_piece).collect();
        let terms: Vec<(u8, &[u8])> =
            self.terms.iter().zip(&pieces).map(|(term, piece)| (term.0, &piece[..])).collect();
        let mut bytes = env.cx.adder.sum(&terms, length as usize);
        let summed = self.length - self.trailer.len() as u64;
        let behind = bytes.iter_mut().skip(summed.saturating_sub(offset) as usize);
        let trailer = self.trailer.iter().skip(offset.saturating_sub(summed) as usize);
        behind.zip(trailer).for_each(|(byte, of_trailer)| *byte = *of_trailer);
        self.next += length;
        Payload::new(offset, bytes.into())
    }

    fn corrupt_input(&self) -> Option<String> {
        let is_wrong = |((_, chunk), pull): &(&(u8, SealedChunk), &Pull)| {
            pull.end() == chunk.length && whole_crc(&pull.join(Vec::new()), chunk.length) != Some(chunk.crc)
        };
        let ((_, chunk), _) = self.terms.iter().zip(&self.pulls).find(is_wrong)?;
        Some(format!("the data of {} does not match the sealed checksum", chunk.chunk))
    }
}

/// A parity verification job: it decodes a shard only to compare its checksum.
#[derive(Clone, Debug, Hash)]
pub(super) struct VerifyingParity {
    pub(super) job: Job,
    group: ChunkId,
    sealed: SealedChunk,
    sum: ShardComputation,
}

impl Work for VerifyingParity {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Waits> {
        let Some(table) = self.sum.on_event(env, (&self.job, None), event) else { return Some(Waits) };
        let error = match table.map(|table| whole_crc(&table, self.sealed.length)) {
            Ok(crc) if crc == Some(self.sealed.crc) => None,
            Ok(_) => Some("the data decoded from the parity does not match the sealed checksum".into()),
            Err(error) => Some(error),
        };
        env.cx.send_to_master(FromServer::Checked { group: self.group, chunk: self.sealed.chunk, error });
        None
    }

    fn pulls(&mut self) -> &mut [Pull] {
        &mut self.sum.pulls
    }
}

impl VerifyingParity {
    /// [`cairn_core_types::message::ToServer::Try`].
    pub(super) fn start_parity_verification(
        env: &mut JobContext,
        job: Job,
        group: ChunkId,
        sealed: SealedChunk,
        terms: Vec<Term>,
    ) -> Option<VerifyingParity> {
        let sum = ShardComputation::new(&env.cx.setup.config, terms, sealed.length, Vec::new());
        let mut trial = VerifyingParity { job, group, sealed, sum };
        trial.on_event(env, JobEvent::Pull)?;
        Some(trial)
    }
}
