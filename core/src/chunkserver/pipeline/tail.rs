//! The primary of a file's tail: passes batches through the gate (`stream/gate.rs`) into the pipeline, and serves readers that wait for new bytes.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

use super::append::{Incoming, take_record};
use crate::chunkserver::context::Context;
use crate::chunkserver::read::Reads;
use crate::chunkserver::store::Store;
use crate::chunkserver::stream::gate::{BatchPart, Follower, Merged};
use crate::config::ms;
use crate::error::ChunkError;
use crate::id::{ChunkId, ChunkVersion, Peer, WriterId};
use crate::message::{FromServer, ReadMessage};
use crate::payload::{MAX_PAYLOAD, Payload};
use crate::reached;

/// The number of uncommitted merged records at which further batches wait.
const MAX_UNCOMMITTED_RECORDS: usize = 2;

/// Handles [`AppendMessage::Batch`].
pub(in crate::chunkserver) fn on_batch(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    from: Peer,
    (chunk, version): (ChunkId, ChunkVersion),
    part: &BatchPart,
) {
    let known =
        store.replicas.get(&chunk).and_then(|replica| replica.unsealed.as_ref()?.marks.of(part.writer));
    let Some(stream) = store.replicas.open_stream(chunk, version).filter(|stream| stream.gate.is_some())
    else {
        return cx.send_failed(from, chunk, version, ChunkError::Fenced { chunk, version });
    };
    let committed = stream.committed;
    let Some(gate) = stream.gate.as_deref_mut() else { return };
    if gate.receive(cx, from, (chunk, version), part, known, committed) {
        admit(cx, store, reads, chunk, version);
    }
}

/// Assigns offsets to waiting batches and appends them, up to the in-flight limit.
pub(super) fn admit(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    chunk: ChunkId,
    version: ChunkVersion,
) {
    loop {
        let capacity = match store.replicas.get(&chunk).and_then(|replica| replica.unsealed.as_ref()) {
            Some(unsealed) => unsealed.grant.capacity,
            None => return,
        };
        let Some(stream) = store.replicas.open_stream(chunk, version) else { return };
        if stream.uncommitted.len() >= MAX_UNCOMMITTED_RECORDS {
            return;
        }
        let (start, mut record) = (stream.staged_end, stream.next_record);
        let Some(gate) = stream.gate.as_deref_mut() else { return };
        let Merged { mut marks, parts, end } = gate.place(cx, (chunk, version), start, capacity);
        if marks.is_empty() {
            return notify_gate_clients(cx, store, reads, chunk, version);
        }
        let mut at = start;
        let mut pieces = pieces_of(parts, end - start).into_iter().peekable();
        while let Some(bytes) = pieces.next() {
            let payload = Payload::new(at, bytes);
            at = payload.end();
            let marks = if pieces.peek().is_none() { core::mem::take(&mut marks) } else { Vec::new() };
            let incoming = Incoming { writer: WriterId::MANY, record, marks: Some(marks), payload };
            take_record(cx, store, chunk, incoming);
            record += 1;
        }
    }
}

/// Responds to the writers and waiting readers that newly committed data concerns.
pub(super) fn notify_gate_clients(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    chunk: ChunkId,
    version: ChunkVersion,
) {
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|replica| replica.version == version) else {
        return;
    };
    let ready = replica.length;
    let Some(stream) = replica.stream().filter(|stream| !stream.stopped) else { return };
    let committed = stream.committed;
    let Some(gate) = stream.gate.as_deref_mut() else { return };
    for Follower { peer, read, offset, length } in gate.answer(cx, (chunk, version), committed, ready) {
        reads.on_read(cx, store, (peer, read), (chunk, version), (offset, length));
    }
}

/// [`ReadMessage::Next`].
pub(in crate::chunkserver) fn on_next(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    (peer, read): (Peer, u64),
    (chunk, version): (ChunkId, ChunkVersion),
    (offset, length): (u64, u32),
) {
    let is_leased = cx.is_leased();
    let error = match store.replicas.gate(chunk, version).filter(|_| is_leased) {
        Some(gate) if gate.has_room_for_follower() => {
            gate.add_follower(Follower { peer, read, offset, length: length.min(MAX_PAYLOAD) });
            return notify_gate_clients(cx, store, reads, chunk, version);
        }
        Some(_) => ChunkError::Busy(format!("too many readers are following {chunk}")),
        None => ChunkError::Fenced { chunk, version },
    };
    cx.out.send(peer, ReadMessage::Reply { read, result: Err(error) });
}

/// [`crate::message::ToServer::Measure`].
pub(in crate::chunkserver) fn on_measure(
    cx: &mut Context,
    store: &mut Store,
    chunk: ChunkId,
    version: ChunkVersion,
    question: u64,
) {
    let now = cx.now;
    let told = store.replicas.open_stream(chunk, version).and_then(|stream| {
        let quiet_since = stream.gate.as_ref()?.quiet_since();
        Some((stream.committed, now.since(quiet_since).as_ms()))
    });
    let (committed, idle_ms) = (told.map(|(committed, _)| committed), told.map_or(0, |(_, idle)| idle));
    cx.send_to_master(FromServer::Measured { chunk, version, question, committed, idle_ms });
}

/// Removes the writers and readers of a lost connection from all gates.
pub(in crate::chunkserver) fn remove_from_gates(store: &mut Store, peer: &Peer) {
    for chunk in store.replicas.open().iter().copied().collect::<Vec<ChunkId>>() {
        let stream = store.replicas.get_mut(&chunk).and_then(|replica| replica.stream());
        if let Some(gate) = stream.and_then(|stream| stream.gate.as_deref_mut()) {
            gate.leave(peer);
        }
    }
}

/// Requests a seal of each idle tail. Also fails waiting readers if the lease has expired, since this server
/// may then not know the committed length.
pub(in crate::chunkserver) fn gate_housekeeping(cx: &mut Context, store: &mut Store) {
    let (now, is_leased) = (cx.now, cx.is_leased());
    let timeout = ms(cx.setup.config.tail_idle_ms);
    for chunk in store.replicas.open().iter().copied().collect::<Vec<ChunkId>>() {
        let Some(replica) = store.replicas.get_mut(&chunk) else { continue };
        let version = replica.version;
        let Some(gate) = replica.stream().filter(|s| !s.stopped).and_then(|s| s.gate.as_deref_mut()) else {
            continue;
        };
        let is_idle = now >= gate.quiet_since() + timeout;
        if !is_leased {
            gate.fail_waiting_reads(cx, chunk);
        }
        if is_idle {
            reached!("gate.idle");
            cx.send_to_master(FromServer::Retire { chunk, version });
        }
    }
}

/// Splits the data of merged batches into payloads.
fn pieces_of(parts: Vec<Bytes>, length: u64) -> Vec<Bytes> {
    let max = MAX_PAYLOAD as usize;
    if parts.len() == 1 && length as usize <= max {
        return parts;
    }
    let mut whole = Bytes::from(parts.concat());
    let mut pieces = Vec::with_capacity(whole.len().div_ceil(max));
    while !whole.is_empty() {
        pieces.push(whole.split_to(whole.len().min(max)));
    }
    pieces
}
