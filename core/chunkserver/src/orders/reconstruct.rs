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

use super::job::{Job, JobContext, JobEvent, JobKind, Suspended};
use super::pull::{Pull, RemoteChunk, drive_pull};
use crate::replica::blocks::read_step;
use crate::replica::sidecar::whole_crc;
use cairn_core_types::config::{ChunkserverConfig, MAX_CHUNK_BYTES};
use cairn_core_types::disk::{DiskPath, DiskRequest};
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{FromServer, SealedChunk, Term};
use cairn_core_types::payload::Payload;

/// The maximum number of computed pieces that may be waiting for the disk.
const MAX_PENDING_WRITES: Limit<u32> = Limit::new("reconstruct.pending_writes", 2, 1);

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
    pending_writes: u32,
    /// The block checksums of the result so far.
    checksums: Vec<u32>,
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
        let data_length =
            if length <= MAX_CHUNK_BYTES { length.checked_sub(trailer.len() as u64) } else { None };
        let pull = |term: &Term| {
            let SealedChunk { chunk, version, length, .. } = term.chunk;
            let source =
                RemoteChunk { chunk, version, addresses: term.sources.clone(), tokens: term.tokens.clone() };
            Pull::sequential(config, source, length.min(data_length.unwrap_or(0)))
        };
        ShardComputation {
            pulls: terms.iter().map(pull).collect(),
            terms: terms.iter().map(|term| (term.factor, term.chunk)).collect(),
            trailer,
            length,
            step: read_step(config.copy_read_bytes),
            next: 0,
            pending_writes: 0,
            checksums: Vec::new(),
            error: data_length.is_none().then(|| "invalid chunk length".into()),
        }
    }

    /// Advances the computation, and writes the result to `path` if given. Once it has finished and no write
    /// is in flight, returns the block checksums or the error.
    pub(super) fn on_event(
        &mut self,
        env: &mut JobContext,
        job: &Job,
        path: Option<&DiskPath>,
        event: JobEvent,
    ) -> Option<Result<Vec<u32>, String>> {
        if let JobEvent::Disk { result } = event {
            self.pending_writes -= 1;
            self.error = self.error.take().or(result.err().map(|error| format!("{error}")));
        }
        while self.error.is_none() && self.pending_writes < MAX_PENDING_WRITES.get() && self.has_next_inputs()
        {
            let piece = self.compute_piece(env);
            self.checksums.extend(&piece.crcs);
            if let Some(path) = path.cloned() {
                self.pending_writes += 1;
                let data = alloc::vec![piece.bytes];
                job.start_disk_op(
                    env,
                    DiskRequest::Write { path, offset: piece.offset, data, create: false },
                );
            }
        }
        if let Some(failed) = self.pulls.iter().find(|pull| pull.has_failed() && pull.end() > self.next) {
            self.error.get_or_insert_with(|| format!("no source of {} could be read", failed.chunk()));
        }
        if self.error.is_some() {
            self.pulls.iter_mut().for_each(Pull::give_up);
        }
        self.pulls.iter_mut().for_each(|pull| drive_pull(env, job.chunk, pull));
        let is_over = self.pending_writes == 0 && (self.error.is_some() || self.next == self.length);
        if !is_over {
            return None;
        }
        match self.error.take().or_else(|| self.corrupt_input()) {
            Some(error) => Some(Err(error)),
            None => Some(Ok(core::mem::take(&mut self.checksums))),
        }
    }

    fn has_next_inputs(&self) -> bool {
        self.next < self.length && self.pulls.iter().all(|pull| pull.end() <= self.next || pull.has_piece())
    }

    fn compute_piece(&mut self, env: &JobContext) -> Payload {
        let offset = self.next;
        let length = self.step.min(self.length - self.next);
        let pieces: Vec<Bytes> = self.pulls.iter_mut().map(Pull::take_piece).collect();
        let terms: Vec<(u8, &[u8])> =
            self.terms.iter().zip(&pieces).map(|(term, piece)| (term.0, &piece[..])).collect();
        let mut bytes = env.cx.gf_kernel.sum(&terms, length as usize);
        let data_length = self.length - self.trailer.len() as u64;
        let trailer_region = bytes.iter_mut().skip(data_length.saturating_sub(offset) as usize);
        let trailer = self.trailer.iter().skip(offset.saturating_sub(data_length) as usize);
        trailer_region.zip(trailer).for_each(|(byte, trailer_byte)| *byte = *trailer_byte);
        self.next += length;
        Payload::new(offset, bytes.into())
    }

    fn corrupt_input(&self) -> Option<String> {
        let is_wrong = |((_, chunk), pull): &(&(u8, SealedChunk), &Pull)| {
            pull.end() == chunk.length
                && whole_crc(&pull.extend_checksums(Vec::new()), chunk.length) != Some(chunk.crc)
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
    computation: ShardComputation,
}

impl JobKind for VerifyingParity {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        let Some(checksums) = self.computation.on_event(env, &self.job, None, event) else {
            return Some(Suspended);
        };
        let error = match checksums.map(|checksums| whole_crc(&checksums, self.sealed.length)) {
            Ok(crc) if crc == Some(self.sealed.crc) => None,
            Ok(_) => Some("the data decoded from the parity does not match the sealed checksum".into()),
            Err(error) => Some(error),
        };
        env.cx.send_to_master(FromServer::Checked { group: self.group, chunk: self.sealed.chunk, error });
        None
    }

    fn pulls(&mut self) -> &mut [Pull] {
        &mut self.computation.pulls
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
        let computation = ShardComputation::new(&env.cx.setup.config, terms, sealed.length, Vec::new());
        let mut verification = VerifyingParity { job, group, sealed, computation };
        verification.on_event(env, JobEvent::Pull)?;
        Some(verification)
    }
}
