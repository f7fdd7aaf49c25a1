//! The primary of a file's tail: passes batches through the gate (`stream/gate.rs`) into the pipeline, and
//! serves readers that wait for new bytes.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

use super::append::{Incoming, accept_record};
use crate::context::Context;
use crate::read::ReadContext;
use crate::replica::replicas::StreamView;
use crate::request::ReadRequest;
use crate::store::Store;
use crate::stream::Stream;
use crate::stream::gate::{BatchPart, Merged, WaitingRead};
use cairn_core_types::config::ms;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Peer, WriterId};
use cairn_core_types::invariant_violated;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{FromServer, ReadMessage};
use cairn_core_types::payload::{BLOCK_BYTES, MAX_PAYLOAD, Payload};
use cairn_core_types::reached;

/// The number of uncommitted merged records at which further batches wait.
const MAX_UNCOMMITTED_RECORDS: Limit<usize> = Limit::new("tail.uncommitted_records", 2, 1);

/// Handles [`AppendMessage::Batch`].
pub(crate) fn on_batch(env: &mut ReadContext, chunk: ChunkId, version: ChunkVersion, part: BatchPart) {
    let last_ready = env
        .store
        .replicas
        .get(&chunk)
        .and_then(|replica| replica.unsealed.as_ref()?.marks.last_batch(part.writer));
    let Some(Stream { gate: Some(gate), committed, .. }) = env.store.replicas.open_stream(chunk, version)
    else {
        return env.cx.send_failed(part.from, chunk, version, ChunkError::Fenced { chunk, version });
    };
    if gate.receive(env.cx, part, last_ready, *committed) {
        append_batches(env, chunk, version);
    }
}

/// Assigns offsets to waiting batches and appends them, up to the in-flight limit.
pub(super) fn append_batches(env: &mut ReadContext, chunk: ChunkId, version: ChunkVersion) {
    loop {
        let Some(StreamView { grant, stream, .. }) = env.store.replicas.require_stream(env.cx, chunk) else {
            return;
        };
        if stream.stopped || stream.uncommitted.len() >= MAX_UNCOMMITTED_RECORDS.get() {
            return;
        }
        let start = stream.staged_end;
        let mut record = stream.next_record;
        let is_busy = !stream.uncommitted.is_empty();
        let Some(gate) = stream.gate.as_deref_mut() else {
            return invariant_violated!(env.cx.out, "the running tail {chunk} has no gate");
        };
        let deadline = gate.wait_deadline();
        if gate.held_bytes() < env.cx.setup.config.small_write_bytes {
            // A small record would wait for the same journal sync as the one in flight, so let more batches
            // join it.
            if is_busy {
                return notify_gate_clients(env, chunk, version);
            }
            if gate.waits_for_writers(env.cx.now) {
                reached!("gate.waits_for_writers");
                return env.store.replicas.set_gate_timer(deadline, chunk);
            }
        }
        let Merged { mut marks, parts } = gate.assign_offsets(env.cx, start, grant.capacity);
        env.store.replicas.clear_gate_timer(deadline, chunk);
        if marks.is_empty() {
            return notify_gate_clients(env, chunk, version);
        }
        let mut pieces = payloads_of(parts, start).into_iter().peekable();
        while let Some(payload) = pieces.next() {
            let marks = if pieces.peek().is_none() { core::mem::take(&mut marks) } else { Vec::new() };
            let incoming = Incoming { writer: WriterId::MANY, record, marks: Some(marks), payload };
            accept_record(env.cx, env.store, chunk, incoming);
            record += 1;
        }
    }
}

/// Appends the batches that have waited for other writers until their deadline.
pub(crate) fn gates_due(env: &mut ReadContext) {
    while let Some(chunk) = env.store.replicas.pop_due_gate(env.cx.now) {
        if let Some(StreamView { version, stream: Stream { gate: Some(_), .. }, .. }) =
            env.store.replicas.stream_view(chunk)
        {
            append_batches(env, chunk, version);
        }
    }
}

/// Responds to the writers and waiting readers that newly committed data concerns.
pub(super) fn notify_gate_clients(env: &mut ReadContext, chunk: ChunkId, version: ChunkVersion) {
    let Some(StreamView { acknowledged, stream, .. }) = env.store.replicas.require_stream(env.cx, chunk)
    else {
        return;
    };
    let Stream { gate: Some(gate), stopped: false, committed, .. } = stream else { return };
    for WaitingRead { peer, read, offset, length } in gate.respond(env.cx, *committed, acknowledged) {
        env.reads.on_read(env.cx, env.store, peer, ReadRequest { read, chunk, version, offset, length });
    }
}

/// [`ReadMessage::Next`].
pub(crate) fn on_next(env: &mut ReadContext, peer: Peer, request: ReadRequest) {
    let ReadRequest { read, chunk, version, offset, length } = request;
    let error = match env.store.replicas.gate(chunk, version) {
        Some(_) if !env.cx.is_leased() => ChunkError::Fenced { chunk, version },
        Some(gate) if gate.has_room_for_waiting_read() => {
            gate.add_waiting_read(WaitingRead { peer, read, offset, length: length.min(MAX_PAYLOAD) });
            return notify_gate_clients(env, chunk, version);
        }
        Some(_) => ChunkError::Busy(format!("too many readers are following {chunk}")),
        None => ChunkError::Fenced { chunk, version },
    };
    env.cx.out.send(peer, ReadMessage::Reply { read, result: Err(error) });
}

/// [`cairn_core_types::message::ToServer::Measure`].
pub(crate) fn on_measure(
    cx: &mut Context,
    store: &mut Store,
    chunk: ChunkId,
    version: ChunkVersion,
    question: u64,
) {
    let (committed, idle_ms) = match store.replicas.open_stream(chunk, version) {
        Some(Stream { gate: Some(gate), committed, .. }) => {
            (Some(*committed), cx.now.since(gate.idle_since()).as_ms())
        }
        _ => (None, 0),
    };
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

/// Requests a seal of each tail that is idle or has lost a replica. Also fails waiting readers if the lease
/// has expired, since this server may then not know the committed length.
pub(crate) fn gate_housekeeping(cx: &mut Context, store: &mut Store) {
    let timeout = ms(cx.setup.config.tail_idle_ms);
    for chunk in store.replicas.open().iter().copied().collect::<Vec<ChunkId>>() {
        let Some(StreamView { version, stream, .. }) = store.replicas.require_stream(cx, chunk) else {
            continue;
        };
        let Stream { gate: Some(gate), stopped: false, .. } = stream else { continue };
        let is_idle = cx.now >= gate.idle_since() + timeout;
        if !cx.is_leased() {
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
    let mut next_offset = start;
    let mut next_payload = |bytes: Bytes, known_crcs: Option<(u64, Vec<u32>)>| {
        let payload = match known_crcs {
            // The writer's checksums stay valid if the block boundaries fall on the same bytes.
            Some((offset, crcs)) if offset % BLOCK_BYTES == next_offset % BLOCK_BYTES => {
                Payload { offset: next_offset, bytes, crcs }
            }
            _ => Payload::new(next_offset, bytes),
        };
        next_offset = payload.end();
        payload
    };
    // A large batch arrives in full frames, which need no copy.
    let has_full_frames = |(last, others): (&Payload, &[Payload])| {
        (1..=max).contains(&last.bytes.len()) && others.iter().all(|part| part.bytes.len() == max)
    };
    if parts.split_last().is_some_and(has_full_frames) {
        return parts
            .into_iter()
            .map(|part| next_payload(part.bytes, Some((part.offset, part.crcs))))
            .collect();
    }
    let joined = Bytes::from(parts.iter().map(|part| &part.bytes[..]).collect::<Vec<_>>().concat());
    (0..joined.len())
        .step_by(max)
        .map(|from| next_payload(joined.slice(from..joined.len().min(from + max)), None))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a batch as its writer sends it, in frames of the given lengths.
    fn frames(lengths: &[usize]) -> Vec<Payload> {
        let mut next_offset = 0;
        let frame = |length: &usize| {
            let bytes: Vec<u8> = (next_offset..next_offset + length).map(|i| (i % 251) as u8).collect();
            next_offset += length;
            Payload::new((next_offset - length) as u64, bytes.into())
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
