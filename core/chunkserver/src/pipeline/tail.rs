//! The primary of a file's tail: passes batches through the gate (`stream/gate.rs`) into the pipeline, and serves readers that wait for new bytes.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

use super::append::{Incoming, take_record};
use crate::context::Context;
use crate::read::Reads;
use crate::store::Store;
use crate::stream::gate::{BatchPart, Follower, Merged};
use cairn_core_types::config::ms;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Peer, WriterId};
use cairn_core_types::message::{FromServer, ReadMessage};
use cairn_core_types::payload::{BLOCK_BYTES, MAX_PAYLOAD, Payload};
use cairn_core_types::reached;

/// The number of uncommitted merged records at which further batches wait.
const MAX_UNCOMMITTED_RECORDS: usize = 2;

/// Handles [`AppendMessage::Batch`].
pub(crate) fn on_batch(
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
        let Merged { mut marks, parts } = gate.place(cx, (chunk, version), start, capacity);
        if marks.is_empty() {
            return notify_gate_clients(cx, store, reads, chunk, version);
        }
        let mut pieces = payloads_of(parts, start).into_iter().peekable();
        while let Some(payload) = pieces.next() {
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
pub(crate) fn on_next(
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

/// [`cairn_core_types::message::ToServer::Measure`].
pub(crate) fn on_measure(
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
pub(crate) fn remove_from_gates(store: &mut Store, peer: &Peer) {
    for chunk in store.replicas.open().iter().copied().collect::<Vec<ChunkId>>() {
        let stream = store.replicas.get_mut(&chunk).and_then(|replica| replica.stream());
        if let Some(gate) = stream.and_then(|stream| stream.gate.as_deref_mut()) {
            gate.leave(peer);
        }
    }
}

/// Requests a seal of each tail that is idle or has lost a replica. Also fails waiting readers if the lease has expired, since this server
/// may then not know the committed length.
pub(crate) fn gate_housekeeping(cx: &mut Context, store: &mut Store) {
    let (now, is_leased) = (cx.now, cx.is_leased());
    let timeout = ms(cx.setup.config.tail_idle_ms);
    for chunk in store.replicas.open().iter().copied().collect::<Vec<ChunkId>>() {
        let Some(replica) = store.replicas.get_mut(&chunk) else { continue };
        let version = replica.version;
        let Some(stream) = replica.stream().filter(|stream| !stream.stopped) else { continue };
        let Some(gate) = stream.gate.as_deref_mut() else { continue };
        let is_idle = now >= gate.quiet_since() + timeout;
        if !is_leased {
            gate.fail_waiting_reads(cx, chunk);
        }
        if is_idle {
            reached!("gate.idle");
        }
        // The first request after a replica failed may have been lost, for example during an election.
        if is_idle || stream.downstream_failed {
            cx.send_to_master(FromServer::Retire { chunk, version });
        }
    }
}

/// Cuts the data of merged batches into payloads that follow each other from the chunk offset `start`.
fn payloads_of(parts: Vec<Payload>, start: u64) -> Vec<Payload> {
    let max = MAX_PAYLOAD as usize;
    let mut at = start;
    let mut place = |bytes: Bytes, known: Option<(u64, Vec<u32>)>| {
        let payload = match known {
            // The writer's checksums stay valid if the block boundaries fall on the same bytes.
            Some((offset, crcs)) if offset % BLOCK_BYTES == at % BLOCK_BYTES => {
                Payload { offset: at, bytes, crcs }
            }
            _ => Payload::new(at, bytes),
        };
        at = payload.end();
        payload
    };
    // A large batch arrives in full frames, which need no copy.
    let is_cut = |(last, others): (&Payload, &[Payload])| {
        (1..=max).contains(&last.bytes.len()) && others.iter().all(|part| part.bytes.len() == max)
    };
    if parts.split_last().is_some_and(is_cut) {
        return parts.into_iter().map(|part| place(part.bytes, Some((part.offset, part.crcs)))).collect();
    }
    let whole = Bytes::from(parts.iter().map(|part| &part.bytes[..]).collect::<Vec<_>>().concat());
    (0..whole.len())
        .step_by(max)
        .map(|from| place(whole.slice(from..whole.len().min(from + max)), None))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a batch as its writer sends it, in frames of the given lengths.
    fn frames(lengths: &[usize]) -> Vec<Payload> {
        let mut at = 0;
        let frame = |length: &usize| {
            let bytes: Vec<u8> = (at..at + length).map(|i| (i % 251) as u8).collect();
            at += length;
            Payload::new((at - length) as u64, bytes.into())
        };
        lengths.iter().map(frame).collect()
    }

    #[test]
    fn payloads_have_the_bytes_and_the_checksums_of_their_place_in_the_chunk() {
        let max = MAX_PAYLOAD as usize;
        for lengths in [&[5][..], &[max], &[max, max, 70_000], &[max, 0], &[7, max, 9], &[100, 200]] {
            for start in [0, 3, BLOCK_BYTES, BLOCK_BYTES + 4096] {
                let parts = frames(lengths);
                let sent: Vec<u8> = parts.iter().flat_map(|part| part.bytes.to_vec()).collect();
                let payloads = payloads_of(parts, start);
                assert_eq!(payloads.len(), sent.len().div_ceil(max));
                for (i, (payload, bytes)) in payloads.iter().zip(sent.chunks(max)).enumerate() {
                    assert_eq!(payload.offset, start + (i * max) as u64);
                    assert!(payload.bytes == bytes && payload.is_intact(), "{lengths:?} at {start}");
                }
            }
        }
    }

    #[test]
    fn full_frames_are_not_copied() {
        let parts = frames(&[MAX_PAYLOAD as usize, 9]);
        let addresses = |all: &[Payload]| all.iter().map(|part| part.bytes.as_ptr()).collect::<Vec<_>>();
        assert_eq!(addresses(&payloads_of(parts.clone(), 3)), addresses(&parts));
    }
}
