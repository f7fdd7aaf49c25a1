//! Degraded reads on behalf of clients: the chunkserver reads one byte range of k other shards, decodes the
//! wanted shard's bytes, and sends only those. Nothing is stored, so this works on full disks.
//! `core/types/src/access/ticket.rs` explains why the client learns nothing about the other shards.
//!
//! This module admits, queues and completes the requests.

mod peers;
mod shards;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use self::peers::Peers;
use self::shards::{Decode, Fetch};
use super::context::Context;
use super::read::ReadContext;
use super::request::{DecodeRequest, ReadRequest};
use cairn_core_types::access::TicketShard;
use cairn_core_types::config::ms;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::Peer;
use cairn_core_types::invariant_violated;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::ReadMessage;
use cairn_core_types::payload::{MAX_PAYLOAD, Payload};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The maximum number of concurrent decodes. Each holds at most k + m payloads, 72 MiB for all of them.
pub(super) const MAX_ACTIVE: Limit<usize> = Limit::new("decode.active", 8, 1);
/// Requests that wait for their turn. They hold only their tickets.
const MAX_QUEUED: Limit<usize> = Limit::new("decode.queued", 256, 4);

/// All degraded reads of a chunkserver.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Decodes {
    active: BTreeMap<u64, Decode>,
    queue: VecDeque<Decode>,
    /// The key in `active` of the request that waits for each shard read.
    decode_key_by_read: BTreeMap<u64, u64>,
    peers: Peers,
    /// Bytes that were decoded since the start.
    decoded_bytes: u64,
    /// Admitted requests that failed since the start.
    failures: u64,
}

impl Decodes {
    /// Requests that are active or queued.
    pub(super) fn len(&self) -> usize {
        self.active.len() + self.queue.len()
    }

    pub(super) fn decoded_bytes(&self) -> u64 {
        self.decoded_bytes
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures
    }

    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 4] {
        let (servers, locations) = self.peers.sizes();
        [
            ("degraded reads", self.len()),
            ("shard reads", self.decode_key_by_read.len()),
            ("shard sources", servers),
            ("shard locations", locations),
        ]
    }

    /// Whether the read with this number fetches a shard.
    pub(super) fn owns(&self, read: u64) -> bool {
        self.decode_key_by_read.contains_key(&read)
    }

    /// When the next shard read becomes late.
    pub(super) fn wake(&self) -> Option<Time> {
        self.active.values().flat_map(|decode| &decode.fetches).filter_map(|fetch| fetch.late_at).min()
    }

    fn remove(&mut self, key: u64) -> Option<Decode> {
        let decode = self.active.remove(&key)?;
        for fetch in &decode.fetches {
            self.decode_key_by_read.remove(&fetch.read);
        }
        Some(decode)
    }

    /// [`ReadMessage::Decode`], after its token was checked and its ticket decrypted.
    pub(super) fn on_decode(&mut self, env: &mut ReadContext, from: Peer, request: DecodeRequest) {
        let DecodeRequest { read, offset, length, .. } = request;
        let wanted = request.ticket.wanted_shard();
        let same_client = self.active.values().chain(&self.queue).filter(|other| other.client == from);
        let error = if length > MAX_PAYLOAD || offset.saturating_add(length.into()) > wanted.length {
            ChunkError::BeyondEnd { chunk: wanted.chunk, length: wanted.length }
        } else if same_client.count() >= env.cx.setup.config.reads_per_connection as usize {
            ChunkError::Busy("too many degraded reads on this connection".into())
        } else if self.queue.len() >= MAX_QUEUED.get() {
            ChunkError::Busy("too many degraded reads are waiting".into())
        } else {
            self.queue.push_back(Decode::new(from, request, env.cx.now));
            return self.start_decodes(env);
        };
        env.cx.out.send(from, ReadMessage::Reply { read, result: Err(error) });
    }

    /// The result of a shard read. `from` is `None` for a shard on this chunkserver's own disks.
    pub(super) fn on_shard(
        &mut self,
        env: &mut ReadContext,
        from: Option<&Peer>,
        read: u64,
        result: Result<Payload, ChunkError>,
    ) {
        let Some(key) = self.decode_key_by_read.get(&read).copied() else { return };
        let Some(decode) = self.active.get_mut(&key) else {
            return invariant_violated!(env.cx.out, "shard read {read} outlived its degraded read");
        };
        let is_reply = |fetch: &Fetch| fetch.read == read && fetch.peer.as_ref() == from;
        let Some(index) = decode.fetches.iter().position(is_reply) else { return };
        let fetch = decode.fetches.swap_remove(index);
        self.decode_key_by_read.remove(&read);
        self.peers.record_reply(env.cx.now, fetch.server);
        let chunk = decode.ticket.shards[fetch.shard].chunk;
        if decode.accept(fetch.shard, result) {
            self.peers.record_read_time(env.cx.now.since(fetch.started_at));
            if !decode.ticket.is_located {
                self.peers.record_holder(env.cx.now, chunk, fetch.server);
            }
        }
        self.advance_decode(env, key);
        self.start_decodes(env);
    }

    /// Reads further shards in place of those that are late.
    pub(super) fn decodes_due(&mut self, env: &mut ReadContext) {
        let now = env.cx.now;
        let keys: Vec<u64> = self.active.keys().copied().collect();
        for key in keys {
            let fetches = self.active.get_mut(&key).into_iter().flat_map(|decode| &mut decode.fetches);
            if fetches.filter_map(|fetch| fetch.late_at.take_if(|at| *at <= now)).count() > 0 {
                self.advance_decode(env, key);
            }
        }
        self.start_decodes(env);
    }

    /// Housekeeping: ends what has waited too long, and forgets old observations.
    pub(super) fn expire_decodes(&mut self, env: &mut ReadContext) {
        let now = env.cx.now;
        let timeout = shard_timeout(env.cx);
        while let Some(decode) = self.queue.pop_front_if(|decode| now >= decode.arrived + timeout) {
            self.reply_decoded(
                env.cx,
                decode,
                Err(ChunkError::Busy("too many degraded reads are waiting".into())),
            );
        }
        // Requests that depend on hung chunkservers must not keep others waiting for the whole timeout.
        let max_silence = if self.queue.is_empty() { timeout } else { Span(timeout.0 / 10) };
        self.fail_fetches(env, "a chunkserver did not reply", |fetch, peers| {
            now >= fetch.started_at + timeout
                || now >= fetch.started_at.max(peers.last_reply(fetch.server)) + max_silence
        });
        self.peers.forget_older_than(now, timeout);
    }

    /// A connection ended, to a client or to a source.
    pub(super) fn on_decode_peer_lost(&mut self, env: &mut ReadContext, peer: &Peer) {
        self.queue.retain(|decode| decode.client != *peer);
        let abandoned = self.active.iter().filter(|(_, decode)| decode.client == *peer);
        for key in abandoned.map(|(key, _)| *key).collect::<Vec<u64>>() {
            self.remove(key);
        }
        self.fail_fetches(env, "a connection was lost", |fetch, _| fetch.peer.as_ref() == Some(peer));
    }

    fn fail_fetches(
        &mut self,
        env: &mut ReadContext,
        reason: &str,
        has_failed: impl Fn(&Fetch, &Peers) -> bool,
    ) {
        let Decodes { active, decode_key_by_read, peers, .. } = self;
        let mut affected = Vec::new();
        for (key, decode) in active {
            let failed: Vec<Fetch> =
                decode.fetches.extract_if(.., |fetch| has_failed(fetch, peers)).collect();
            for fetch in &failed {
                decode_key_by_read.remove(&fetch.read);
                peers.suspect(env.cx.now, fetch.server);
            }
            if !failed.is_empty() {
                decode.last_error = Some(reason.to_string());
                affected.push(*key);
            }
        }
        affected.into_iter().for_each(|key| self.advance_decode(env, key));
        self.start_decodes(env);
    }

    fn start_decodes(&mut self, env: &mut ReadContext) {
        while self.active.len() < MAX_ACTIVE.get()
            && let Some(mut decode) = self.queue.pop_front()
        {
            decode.shuffle(&mut env.cx.rng);
            let key = env.cx.next_key();
            self.active.insert(key, decode);
            self.advance_decode(env, key);
        }
    }

    /// Completes a request if k shards have arrived. Otherwise reads more shards, or fails it if too few are
    /// left.
    fn advance_decode(&mut self, env: &mut ReadContext, key: u64) {
        let Some(mut decode) = self.active.remove(&key) else { return };
        let result = match decode.decode(env.cx.gf_kernel) {
            Some(payload) => Some(Ok(payload)),
            None => self.fetch_shards(env, key, &mut decode).err().map(Err),
        };
        let Some(result) = result else {
            self.active.insert(key, decode);
            return;
        };
        for fetch in &decode.fetches {
            self.decode_key_by_read.remove(&fetch.read);
            if fetch.late_at.is_none() {
                self.peers.suspect(env.cx.now, fetch.server);
            }
        }
        self.reply_decoded(env.cx, decode, result);
    }

    fn fetch_shards(
        &mut self,
        env: &mut ReadContext,
        key: u64,
        decode: &mut Decode,
    ) -> Result<(), ChunkError> {
        while decode.is_possible() {
            let is_local = |chunk| env.store.replicas.get(&chunk).is_some();
            let Some((shard, sources)) = decode.next_sources(&self.peers, env.cx.server, is_local) else {
                return Ok(());
            };
            let TicketShard { chunk, version, .. } = decode.ticket.shards[shard];
            let offset = decode.offset;
            let length = decode.length_in(shard);
            let late_at = Some(env.cx.now + self.peers.late_after(shard_timeout(env.cx)));
            for source in sources {
                let (server, address) = decode.ticket.server(&source).clone();
                let read = env.cx.next_read();
                let peer = (server != env.cx.server).then_some(Peer::Dial(address));
                if let Some(peer) = peer.clone() {
                    let token = source.token;
                    env.cx
                        .out
                        .send(peer, ReadMessage::Request { read, chunk, version, offset, length, token });
                } else if let Err(error) = env.reads.read_own_shard(
                    env.cx,
                    env.store,
                    ReadRequest { read, chunk, version, offset, length },
                ) {
                    decode.accept(shard, Err(error));
                    continue;
                }
                self.decode_key_by_read.insert(read, key);
                decode.fetches.push(Fetch { read, shard, server, peer, started_at: env.cx.now, late_at });
            }
        }
        let chunk = decode.ticket.wanted_shard().chunk;
        let needed = decode.ticket.code.data;
        let cause = decode.last_error.as_deref().unwrap_or("their chunkservers are down");
        Err(ChunkError::NotReady(format!(
            "cannot decode {chunk}: fewer than {needed} other shards of its stripe are readable ({cause})"
        )))
    }

    fn reply_decoded(&mut self, cx: &mut Context, decode: Decode, result: Result<Payload, ChunkError>) {
        match &result {
            Ok(payload) => {
                reached!("decode.served");
                self.decoded_bytes += payload.len();
                cx.counters.traffic.read_bytes += payload.len();
            }
            Err(_) => self.failures += 1,
        }
        cx.out.send(decode.client, ReadMessage::Reply { read: decode.read, result });
    }
}

fn shard_timeout(cx: &Context) -> Span {
    ms(cx.setup.config.copy_timeout_ms)
}
