//! The upstream half of the write pipeline: READY flows toward the primary, which commits the bytes that W
//! replicas hold, provided that it has a lease.

use alloc::vec::Vec;

use super::tail::{append_batches, notify_gate_clients};
use crate::context::Context;
use crate::event::Event;
use crate::out::StreamId;
use crate::read::ReadContext;
use crate::replica::replicas::StreamView;
use crate::store::Store;
use crate::stream::Stream;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Peer, ServerId};
use cairn_core_types::invariant_violated;
use cairn_core_types::message::{AppendMessage, FromServer};
use cairn_core_types::reached;

/// The fields of [`AppendMessage::Failed`].
#[derive(Debug)]
pub(crate) struct ReplicaFailure {
    pub(crate) chunk: ChunkId,
    pub(crate) version: ChunkVersion,
    pub(crate) server: ServerId,
    pub(crate) error: ChunkError,
}

/// Reports READY once the bytes below `end` are as durable on this server as the grant requires.
pub(crate) fn on_ready(env: &mut ReadContext, id: StreamId, end: u64) {
    let chunk = id.chunk;
    let Some(view) = env.store.replicas.stream_view(chunk).filter(|view| view.id == id) else { return };
    let StreamView { acknowledged, position, stream, .. } = view;
    if stream.stopped {
        return;
    }
    if let Some(early) = stream.early.as_mut().filter(|early| early.end == end) {
        reached!("append.journaled_before_written");
        early.is_durable = true;
        return;
    }
    if end > acknowledged {
        return invariant_violated!(env.cx.out, "{chunk} would be READY at {end}, beyond {acknowledged}");
    }
    stream.ready_lengths[position] = stream.ready_lengths[position].max(end);
    propagate_ready(env, chunk);
    env.cx.emit(Event::StreamAdvanced { chunk });
}

/// Handles [`AppendMessage::Ready`] from the next replica.
pub(crate) fn on_downstream_ready(
    env: &mut ReadContext,
    from: &Peer,
    chunk: ChunkId,
    version: ChunkVersion,
    ends: &[u64],
) {
    let Some(view) = env.store.replicas.stream_view(chunk).filter(|view| view.version == version) else {
        return;
    };
    let StreamView { position, stream, .. } = view;
    let next_position = position + 1;
    // A failed replica other than the primary still relays the READY lengths of those after it.
    if (stream.stopped && next_position == 1) || stream.downstream.as_ref() != Some(from) {
        return;
    }
    let staged = stream.staged_end;
    for (known, reported) in stream.ready_lengths[next_position..].iter_mut().zip(ends) {
        *known = (*known).max((*reported).min(staged));
    }
    propagate_ready(env, chunk);
}

fn propagate_ready(env: &mut ReadContext, chunk: ChunkId) {
    let window = env.cx.setup.config.append_window_bytes;
    let is_leased = env.cx.is_leased();
    let Some(view) = env.store.replicas.require_stream(env.cx, chunk) else { return };
    let StreamView { version, grant, position, stream, .. } = view;
    let quorum = usize::from(grant.quorum);
    if position == 0 && stream.stopped {
        return;
    }
    if position > 0 {
        let ends = stream.ready_lengths[position..].to_vec();
        let upstream = stream.upstream.clone();
        return env.cx.out.send(upstream, AppendMessage::Ready { chunk, version, ends });
    }
    let mut ends: Vec<u64> = stream.ready_lengths.clone();
    ends.sort_unstable_by(|a, b| b.cmp(a));
    let mut end = ends[quorum - 1];
    // Pacing: while all replicas are healthy, the writer's window advances only as far as the slowest one can
    // follow, so that none is overrun. After a downstream failure, only the quorum counts.
    let pacing_limit = ends[ends.len() - 1].saturating_add(window / 2);
    let is_tail = stream.gate.is_some();
    if !stream.downstream_failed && pacing_limit < end && !is_tail {
        let last_paced_record =
            stream.uncommitted.iter().take_while(|(_, record_end)| *record_end <= pacing_limit).last();
        end = last_paced_record.map_or(stream.committed, |(_, record_end)| *record_end);
    }
    let everywhere = ends[ends.len() - 1].min(end.max(stream.committed));
    // A writer with `settle_ms` waits for the slowest replica before it requests a seal, so that none ends up
    // short.
    let caught_up = everywhere == stream.committed && everywhere > stream.ready_everywhere && !is_tail;
    if end <= stream.committed && !caught_up {
        // The committed data may only now have become readable on this server.
        return notify_gate_clients(env, chunk, version);
    }
    if !is_leased {
        reached!("append.lease_expired");
        return env.store.fail_stream(env.cx, chunk, ChunkError::LeaseExpired(chunk));
    }
    if end > stream.staged_end {
        return invariant_violated!(env.cx.out, "{chunk} would be committed at {end}, beyond its data");
    }
    stream.committed = end.max(stream.committed);
    stream.ready_everywhere = everywhere;
    let end = stream.committed;
    while let Some((record, _)) = stream.uncommitted.pop_front_if(|(_, record_end)| *record_end <= end) {
        stream.committed_record = record;
    }
    let record = stream.committed_record;
    if !is_tail {
        let to = stream.upstream.clone();
        return env.cx.out.send(to, AppendMessage::Committed { chunk, version, end, record, everywhere });
    }
    notify_gate_clients(env, chunk, version);
    append_batches(env, chunk, version);
}

/// Responds to a duplicate record by repeating the current acknowledgement, and no more than that (rule 10).
pub(super) fn acknowledge_again(cx: &mut Context, store: &mut Store, chunk: ChunkId) {
    let Some(view) = store.replicas.require_stream(cx, chunk) else { return };
    let StreamView { version, position, stream, .. } = view;
    let to = stream.upstream.clone();
    let message = if position > 0 {
        AppendMessage::Ready { chunk, version, ends: stream.ready_lengths[position..].to_vec() }
    } else {
        AppendMessage::Committed {
            chunk,
            version,
            end: stream.committed,
            record: stream.committed_record,
            everywhere: stream.ready_everywhere,
        }
    };
    cx.out.send(to, message);
}

/// Handles [`AppendMessage::Failed`] from the next replica by notifying the writer, or the master for a tail.
/// The other replicas can still form a quorum.
pub(crate) fn on_downstream_failed(env: &mut ReadContext, from: &Peer, failure: ReplicaFailure) {
    let ReplicaFailure { chunk, version, server, .. } = failure;
    let Some(view) = env.store.replicas.stream_view(chunk).filter(|view| view.version == version) else {
        return;
    };
    let StreamView { grant, position, stream, .. } = view;
    let next = grant.members.get(position + 1).map(|member| member.server);
    if stream.downstream.as_ref() != Some(from) {
        return;
    }
    if next == Some(server) {
        stream.forwarding = false;
    }
    report_downstream_failure(env.cx, stream, failure);
    propagate_ready(env, chunk);
}

fn report_downstream_failure(cx: &mut Context, stream: &mut Stream, failure: ReplicaFailure) {
    let ReplicaFailure { chunk, version, server, error } = failure;
    stream.downstream_failed = true;
    if stream.gate.is_some() {
        // The quorum continues. Request a seal, so that the next tail gets a full set of replicas.
        cx.send_to_master(FromServer::Retire { chunk, version });
    } else {
        cx.out.send(stream.upstream.clone(), AppendMessage::Failed { chunk, version, server, error });
    }
}

/// Handles a lost data connection: streams that it fed stop, and streams that forwarded to it continue
/// without it.
pub(crate) fn on_stream_peer_lost(env: &mut ReadContext, chunk: ChunkId, peer: &Peer) {
    let Some(StreamView { version, grant, position, stream, .. }) = env.store.replicas.stream_view(chunk)
    else {
        return;
    };
    let next_server = grant.members.get(position + 1).map(|member| member.server);
    if stream.upstream == *peer && !stream.stopped && stream.gate.is_none() {
        reached!("append.upstream_lost");
        let is_idle = stream.stop();
        if is_idle {
            env.cx.emit(Event::StreamQuiesced { chunk });
        }
    } else if stream.downstream.as_ref() == Some(peer)
        && let Some(server) = next_server
    {
        reached!("append.downstream_lost");
        stream.downstream = None;
        let error = ChunkError::ReplicaLost { chunk, server };
        report_downstream_failure(env.cx, stream, ReplicaFailure { chunk, version, server, error });
        propagate_ready(env, chunk);
    }
}
