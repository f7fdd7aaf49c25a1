//! Degraded reads. If the server of an erasure-coded chunk does not respond, the client decodes the range
//! from the same range of any k other shards of the stripe.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

use super::ByteRange;
use super::sources::{ChunkRange, Flight, Sources};
use crate::action::Context;
use cairn_core_types::id::{CallId, ChunkId, ServerId};
use cairn_core_types::message::GroupPlan;
use cairn_core_types::payload::Payload;

/// A finished read of a shard.
pub(super) struct ShardRead {
    pub(super) flight: Flight,
    pub(super) has_arrived: bool,
}

/// A degraded read in progress. Shards are immutable, so received data stays valid when the locations are
/// refreshed.
#[derive(Debug)]
pub(super) struct DegradedRead {
    pub(super) chunk: ChunkId,
    pub(super) range: ByteRange,
    arrived: BTreeMap<ChunkId, Bytes>,
    /// Each read in flight, with its shard and length.
    flights: Vec<(ChunkId, u32, Flight)>,
    pub(super) failed: Vec<(ChunkId, ServerId)>,
}

impl DegradedRead {
    pub(super) fn new(chunk: ChunkId, range: ByteRange) -> DegradedRead {
        DegradedRead { chunk, range, arrived: BTreeMap::new(), flights: Vec::new(), failed: Vec::new() }
    }

    pub(super) fn flights(&self) -> impl Iterator<Item = &Flight> {
        self.flights.iter().map(|(.., flight)| flight)
    }

    pub(super) fn flights_mut(&mut self) -> impl Iterator<Item = &mut Flight> {
        self.flights.iter_mut().map(|(.., flight)| flight)
    }

    /// Returns the shards whose bytes are available, each with its index in the stripe.
    fn available_shards<'a>(&'a self, stripe: &'a GroupPlan) -> impl Iterator<Item = (usize, &'a [u8])> {
        let offset = self.range.offset;
        stripe.members.iter().enumerate().filter_map(move |(index, shard)| {
            if shard.chunk.length <= offset {
                // A shorter shard is implicitly padded with zeros.
                Some((index, &[][..]))
            } else {
                Some((index, &self.arrived.get(&shard.chunk.chunk)?[..]))
            }
        })
    }

    /// Requests enough shards to reach k, if that many are available. Returns whether a response is pending.
    pub(super) fn request_shards(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        call: CallId,
        stripe: &GroupPlan,
    ) -> bool {
        let ByteRange { offset, length } = self.range;
        let mut candidates = Vec::new();
        for shard in stripe.members.iter().filter(|shard| shard.chunk.length > offset) {
            let id = shard.chunk.chunk;
            if id != self.chunk
                && !self.arrived.contains_key(&id)
                && self.flights.iter().all(|(shard_id, ..)| *shard_id != id)
            {
                let tried: Vec<ServerId> = self
                    .failed
                    .iter()
                    .filter(|(shard_id, _)| *shard_id == id)
                    .map(|(_, server)| *server)
                    .collect();
                candidates.extend(
                    sources.choose(cx, &shard.replicas, &tried).map(|replica| (shard.chunk, replica)),
                );
            }
        }
        cx.rng.shuffle(&mut candidates);
        candidates.sort_by_key(|(_, replica)| sources.rank(cx.now, replica));
        let missing_shards = usize::from(stripe.code.data)
            .saturating_sub(self.available_shards(stripe).count() + self.flights.len());
        // A late read may still succeed, but another shard is read in its place.
        let late_reads = self.flights().filter(|flight| flight.is_late()).count();
        let punctual_shards = self.available_shards(stripe).count() + self.flights.len() - late_reads;
        let needed_reads = usize::from(stripe.code.data).saturating_sub(punctual_shards);
        let count = if candidates.len() >= missing_shards { needed_reads } else { 0 };
        let late_at = Some(cx.now + sources.late_after(cx.config));
        for (shard, replica) in candidates.into_iter().take(count) {
            let length = length.min((shard.length - offset).min(u32::MAX.into()) as u32);
            let flight = sources.request_range(
                cx,
                call,
                replica,
                ChunkRange { chunk: shard, range: ByteRange { offset, length } },
            );
            self.flights.push((shard.chunk, length, Flight { late_at, ..flight }));
        }
        !self.flights.is_empty()
    }

    /// Handles the response or failure of a shard read.
    pub(super) fn finish_read(
        &mut self,
        sources: &mut Sources,
        read: u64,
        payload: Option<Payload>,
    ) -> Option<ShardRead> {
        let index = self.flights.iter().position(|(.., flight)| flight.read == read)?;
        let (shard, length, flight) = self.flights.swap_remove(index);
        sources.finish_read(read, &flight.replica);
        let payload = payload
            .filter(|payload| payload.offset == self.range.offset && payload.len() == u64::from(length));
        let has_arrived = payload.is_some();
        match payload {
            Some(payload) => {
                self.arrived.insert(shard, payload.bytes);
            }
            None => self.failed.push((shard, flight.replica.server)),
        }
        Some(ShardRead { flight, has_arrived })
    }

    /// Decodes the range once k shards have arrived.
    pub(super) fn decode(&self, sources: &Sources, stripe: &GroupPlan) -> Option<Bytes> {
        let (indexes, bytes): (Vec<usize>, Vec<&[u8]>) =
            self.available_shards(stripe).take(stripe.code.data.into()).unzip();
        let terms: Vec<(u8, &[u8])> =
            stripe.code.factors(stripe.place.into(), &indexes)?.into_iter().zip(bytes).collect();
        Some(sources.gf_kernel.sum(&terms, self.range.length as usize).into())
    }
}
