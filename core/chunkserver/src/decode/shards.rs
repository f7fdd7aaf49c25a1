//! One degraded read: which shards have arrived, and which to read next.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

use super::peers::Peers;
use crate::request::DecodeRequest;
use cairn_core_types::access::{ShardSource, Ticket, TicketShard};
use cairn_core_types::erasure::GfKernel;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, Peer, ServerId};
use cairn_core_types::payload::Payload;
use cairn_core_types::rng::Rng;
use cairn_core_types::time::Time;

#[derive(Clone, Debug, Hash)]
pub(super) struct Decode {
    pub(super) client: Peer,
    /// The client's number for the request.
    pub(super) read: u64,
    pub(super) arrived: Time,
    /// Decrypted. A source is removed from it when it is tried.
    pub(super) ticket: Ticket,
    pub(super) offset: u64,
    length: u32,
    /// The requested range of each shard that has been read.
    bytes: Vec<Option<Bytes>>,
    /// The indexes of the other shards. Among equally good ones, the first is read first.
    order: Vec<usize>,
    pub(super) fetches: Vec<Fetch>,
    pub(super) last_error: Option<String>,
}

/// A shard read in flight.
#[derive(Clone, Debug, Hash)]
pub(super) struct Fetch {
    pub(super) read: u64,
    pub(super) shard: usize,
    pub(super) server: ServerId,
    /// `None` for a read from this chunkserver's own disks.
    pub(super) peer: Option<Peer>,
    pub(super) started_at: Time,
    /// When another shard is read in its place; `None` once it is late.
    pub(super) late_at: Option<Time>,
}

impl Decode {
    pub(super) fn new(client: Peer, request: DecodeRequest, arrived: Time) -> Decode {
        let DecodeRequest { read, offset, length, ticket, .. } = request;
        let order = (0..ticket.shards.len()).filter(|shard| *shard != usize::from(ticket.wanted)).collect();
        // The code pads short shards with zeros, so a shard that has no bytes in the range need not be read.
        let is_empty = |shard: &TicketShard| shard.length <= offset || length == 0;
        let bytes = ticket.shards.iter().map(|shard| is_empty(shard).then(Bytes::new)).collect();
        Decode {
            client,
            read,
            arrived,
            ticket: *ticket,
            offset,
            length,
            bytes,
            order,
            fetches: Vec::new(),
            last_error: None,
        }
    }

    /// Spreads the load of many requests over all shards.
    pub(super) fn shuffle(&mut self, rng: &mut Rng) {
        rng.shuffle(&mut self.order);
    }

    /// The number of bytes that a shard has in the requested range.
    pub(super) fn length_in(&self, shard: usize) -> u32 {
        self.ticket.shards[shard].length.saturating_sub(self.offset).min(self.length.into()) as u32
    }

    fn needed(&self) -> usize {
        self.ticket.code.data.into()
    }

    /// Whether k shards have arrived or may still arrive.
    pub(super) fn is_possible(&self) -> bool {
        let may_arrive = |shard: &&usize| {
            self.bytes[**shard].is_some()
                || !self.ticket.shards[**shard].sources.is_empty()
                || self.fetches.iter().any(|fetch| fetch.shard == **shard)
        };
        self.order.iter().filter(may_arrive).count() >= self.needed()
    }

    /// Whether a shard has arrived, or a read of it is in flight and not late.
    fn is_expected(&self, shard: usize) -> bool {
        self.bytes[shard].is_some()
            || self.fetches.iter().any(|fetch| fetch.shard == shard && fetch.late_at.is_some())
    }

    /// The next shard to read and the sources to send the read to, unless k shards are expected already or
    /// none is left.
    ///
    /// A shard with an unknown location is requested from all of its sources at once. Only the holder replies
    /// with data.
    pub(super) fn next_sources(
        &mut self,
        peers: &Peers,
        own_server: ServerId,
        is_local: impl Fn(ChunkId) -> bool,
    ) -> Option<(usize, Vec<ShardSource>)> {
        if self.order.iter().filter(|shard| self.is_expected(**shard)).count() >= self.needed() {
            return None;
        }
        let mut candidates = Vec::new();
        for shard in self.order.iter().copied().filter(|shard| !self.is_expected(*shard)) {
            let chunk = self.ticket.shards[shard].chunk;
            let holder = if is_local(chunk) { Some(own_server) } else { peers.holder(chunk) };
            for (index, source) in self.ticket.shards[shard].sources.iter().enumerate() {
                let server = self.ticket.server(source).0;
                let is_guess = !self.ticket.is_located && holder != Some(server);
                candidates.push(((peers.is_suspect(server), is_guess, server != own_server), shard, index));
            }
        }
        let ((_, is_guess, _), shard, index) = candidates.into_iter().min_by_key(|(rank, ..)| *rank)?;
        let sources = &mut self.ticket.shards[shard].sources;
        Some((shard, if is_guess { core::mem::take(sources) } else { Vec::from([sources.remove(index)]) }))
    }

    /// Records the result of a shard read, and returns whether it has the requested bytes.
    pub(super) fn accept(&mut self, shard: usize, result: Result<Payload, ChunkError>) -> bool {
        match result {
            Ok(payload) if (payload.offset, payload.len()) == (self.offset, self.length_in(shard).into()) => {
                self.bytes[shard] = Some(payload.bytes);
                return true;
            }
            Ok(_) => self.last_error = Some("a chunkserver sent the wrong range".into()),
            // The expected reply from all but one source of a search.
            Err(ChunkError::UnknownChunk(_)) if !self.ticket.is_located => {}
            Err(error) => self.last_error = Some(error.to_string()),
        }
        false
    }

    /// The requested bytes, once k shards have arrived.
    pub(super) fn decode(&self, gf_kernel: GfKernel) -> Option<Payload> {
        let arrived = self.order.iter().filter_map(|shard| Some((*shard, &self.bytes[*shard].as_ref()?[..])));
        let (shards, bytes): (Vec<usize>, Vec<&[u8]>) = arrived.take(self.needed()).unzip();
        let factors = self.ticket.code.factors(self.ticket.wanted.into(), &shards)?;
        let terms: Vec<(u8, &[u8])> = factors.into_iter().zip(bytes).collect();
        Some(Payload::new(self.offset, gf_kernel.sum(&terms, self.length as usize).into()))
    }
}
