//! Degraded reads. If the server of an erasure-coded chunk does not respond, the client decodes the range
//! from the same range of any k other shards of the stripe.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

use super::sources::{Flight, Sources};
use crate::action::Context;
use cairn_core_types::id::{CallId, ChunkId, ServerId};
use cairn_core_types::message::GroupPlan;
use cairn_core_types::payload::Payload;

/// An offset and a length within a chunk.
pub(super) type Range = (u64, u32);

/// A degraded read in progress. Shards are immutable, so received data stays valid when the locations are
/// refreshed.
#[derive(Debug)]
pub(super) struct DegradedRead {
    pub(super) of: (ChunkId, Range),
    arrived: BTreeMap<ChunkId, Bytes>,
    /// Each read in flight, with its shard and length.
    flights: Vec<(ChunkId, u32, Flight)>,
    pub(super) failed: Vec<(ChunkId, ServerId)>,
}

impl DegradedRead {
    pub(super) fn new(of: (ChunkId, Range)) -> DegradedRead {
        DegradedRead { of, arrived: BTreeMap::new(), flights: Vec::new(), failed: Vec::new() }
    }

    pub(super) fn flights(&self) -> impl Iterator<Item = &Flight> {
        self.flights.iter().map(|(.., flight)| flight)
    }

    pub(super) fn flights_mut(&mut self) -> impl Iterator<Item = &mut Flight> {
        self.flights.iter_mut().map(|(.., flight)| flight)
    }

    /// Returns the shards whose bytes are available, each with its index in the stripe.
    fn terms<'a>(&'a self, group: &'a GroupPlan) -> impl Iterator<Item = (usize, &'a [u8])> {
        let (offset, _) = self.of.1;
        group.members.iter().enumerate().filter_map(move |(number, member)| {
            match member.chunk.length <= offset {
                // A shorter shard is implicitly padded with zeros.
                true => Some((number, &[][..])),
                false => Some((number, &self.arrived.get(&member.chunk.chunk)?[..])),
            }
        })
    }

    /// Requests enough shards to reach k, if that many are available. Returns whether a response is pending.
    pub(super) fn ask(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        call: CallId,
        group: &GroupPlan,
    ) -> bool {
        let (chunk, (offset, length)) = self.of;
        let mut open = Vec::new();
        for member in group.members.iter().filter(|member| member.chunk.length > offset) {
            let id = member.chunk.chunk;
            if id != chunk && !self.arrived.contains_key(&id) && self.flights.iter().all(|(of, ..)| *of != id)
            {
                let tried: Vec<ServerId> =
                    self.failed.iter().filter(|(of, _)| *of == id).map(|(_, at)| *at).collect();
                open.extend(
                    sources.choose(cx, &member.replicas, &tried).map(|replica| (member.chunk, replica)),
                );
            }
        }
        cx.rng.shuffle(&mut open);
        open.sort_by_key(|(_, replica)| sources.rank(cx.now, replica));
        let lacking =
            usize::from(group.code.data).saturating_sub(self.terms(group).count() + self.flights.len());
        // A late read may still succeed, but another shard is read in its place.
        let late = self.flights().filter(|flight| flight.is_late()).count();
        let expected = self.terms(group).count() + self.flights.len() - late;
        let wanted = usize::from(group.code.data).saturating_sub(expected);
        let enough = if open.len() >= lacking { wanted } else { 0 };
        let late_at = Some(cx.now + sources.late_after(cx.config));
        for (member, replica) in open.into_iter().take(enough) {
            let length = length.min((member.length - offset).min(u32::MAX.into()) as u32);
            let flight = sources.request_range(cx, call, replica, member, (offset, length));
            self.flights.push((member.chunk, length, Flight { late_at, ..flight }));
        }
        !self.flights.is_empty()
    }

    /// Handles the response or failure of a shard read. Returns the read, and whether it delivered the bytes.
    pub(super) fn land(
        &mut self,
        sources: &mut Sources,
        read: u64,
        payload: Option<Payload>,
    ) -> Option<(Flight, bool)> {
        let at = self.flights.iter().position(|(.., flight)| flight.read == read)?;
        let (member, length, flight) = self.flights.swap_remove(at);
        sources.finish_read(read, &flight.replica);
        let payload =
            payload.filter(|payload| (payload.offset, payload.len()) == (self.of.1.0, length.into()));
        let has_arrived = payload.is_some();
        match payload {
            Some(payload) => drop(self.arrived.insert(member, payload.bytes)),
            None => self.failed.push((member, flight.replica.server)),
        }
        Some((flight, has_arrived))
    }

    /// Decodes the range once k shards have arrived.
    pub(super) fn bytes(&self, sources: &Sources, group: &GroupPlan) -> Option<Bytes> {
        let (from, bytes): (Vec<usize>, Vec<&[u8]>) = self.terms(group).take(group.code.data.into()).unzip();
        let terms: Vec<(u8, &[u8])> =
            group.code.factors(group.place.into(), &from)?.into_iter().zip(bytes).collect();
        Some(sources.adder.sum(&terms, self.of.1.1 as usize).into())
    }
}
