//! The upstream half of the write pipeline: READY flows toward the primary, which commits the bytes that W
//! replicas hold, provided that it has a lease.

use alloc::vec::Vec;

use super::tail::{admit, notify_gate_clients};
use crate::context::Context;
use crate::event::Event;
use crate::read::Reads;
use crate::store::Store;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Peer, ServerId};
use cairn_core_types::message::{AppendMessage, FromServer};
use cairn_core_types::reached;

/// Reports READY once the bytes below `end` are as durable on this server as the grant requires.
pub(crate) fn on_ready(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    chunk: ChunkId,
    generation: u64,
    end: u64,
) {
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|r| r.generation == generation) else {
        return;
    };
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let position = usize::from(unsealed.position);
    let Some(stream) = unsealed.stream.as_mut().filter(|s| !s.stopped) else { return };
    stream.ends[position] = stream.ends[position].max(end);
    pass_ready(cx, store, reads, chunk);
    cx.emit(Event::StreamAdvanced { chunk });
}

/// Handles [`AppendMessage::Ready`] from the next replica.
pub(crate) fn on_ready_below(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    from: &Peer,
    chunk: ChunkId,
    version: ChunkVersion,
    ends: &[u64],
) {
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|r| r.version == version) else { return };
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let below = usize::from(unsealed.position) + 1;
    let Some(stream) = unsealed.stream.as_mut() else { return };
    // A failed replica other than the primary still relays the READY lengths of those after it.
    if (stream.stopped && below == 1) || stream.downstream.as_ref() != Some(from) {
        return;
    }
    let staged = stream.staged_end;
    for (known, told) in stream.ends[below..].iter_mut().zip(ends) {
        *known = (*known).max((*told).min(staged));
    }
    pass_ready(cx, store, reads, chunk);
}

fn pass_ready(cx: &mut Context, store: &mut Store, reads: &mut Reads, chunk: ChunkId) {
    let window = cx.setup.config.append_window_bytes;
    let leased = cx.is_leased();
    let Some(replica) = store.replicas.get_mut(&chunk) else { return };
    let version = replica.version;
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let position = unsealed.position;
    let quorum = usize::from(unsealed.grant.quorum);
    let Some(stream) = unsealed.stream.as_mut() else { return };
    if position == 0 && stream.stopped {
        return;
    }
    if position > 0 {
        let ends = stream.ends[usize::from(position)..].to_vec();
        let upstream = stream.upstream.clone();
        return cx.out.send(upstream, AppendMessage::Ready { chunk, version, ends });
    }
    let mut ends: Vec<u64> = stream.ends.clone();
    ends.sort_unstable_by(|a, b| b.cmp(a));
    let mut end = ends[quorum - 1];
    // Pacing: while all replicas are healthy, the writer's window advances only as far as the slowest one can
    // follow, so that none is overrun. After a downstream failure, only the quorum counts.
    let paced = ends[ends.len() - 1].saturating_add(window / 2);
    let is_tail = stream.gate.is_some();
    if !stream.downstream_failed && paced < end && !is_tail {
        let whole = stream.uncommitted.iter().take_while(|(_, at)| *at <= paced).last();
        end = whole.map_or(stream.committed, |(_, at)| *at);
    }
    let everywhere = ends[ends.len() - 1].min(end.max(stream.committed));
    // A writer with `settle_ms` waits for the slowest replica before it requests a seal, so that none ends up
    // short.
    let caught_up = everywhere == stream.committed && everywhere > stream.everywhere && !is_tail;
    if end <= stream.committed && !caught_up {
        // The committed data may only now have become readable on this server.
        return notify_gate_clients(cx, store, reads, chunk, version);
    }
    if !leased {
        reached!("append.lease_expired");
        return store.fail_stream(cx, chunk, ChunkError::LeaseExpired(chunk));
    }
    stream.committed = end.max(stream.committed);
    stream.everywhere = everywhere;
    let end = stream.committed;
    while let Some((record, _)) = stream.uncommitted.pop_front_if(|(_, at)| *at <= end) {
        stream.committed_record = record;
    }
    let record = stream.committed_record;
    let committed = AppendMessage::Committed { chunk, version, end, record, everywhere };
    if !is_tail {
        let to = stream.upstream.clone();
        return cx.out.send(to, committed);
    }
    notify_gate_clients(cx, store, reads, chunk, version);
    admit(cx, store, reads, chunk, version);
    // A record that was just forwarded carries the committed length. Otherwise send it now, so that every
    // replica knows it.
    let stream = store.replicas.get_mut(&chunk).and_then(|replica| replica.stream());
    if let Some(stream) = stream.filter(|stream| stream.uncommitted.is_empty() && stream.passing)
        && let Some(next) = stream.downstream.clone()
    {
        cx.out.send(next, committed);
    }
}

/// Handles [`AppendMessage::Committed`] from the previous replica. It is sent downstream only for a file's
/// tail.
pub(crate) fn on_committed_above(
    cx: &mut Context,
    store: &mut Store,
    from: &Peer,
    chunk: ChunkId,
    version: ChunkVersion,
    end: u64,
) {
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|r| r.version == version) else { return };
    let Some(unsealed) = replica.unsealed.as_mut().filter(|u| u.position > 0) else { return };
    let Some(stream) = unsealed.stream.as_mut().filter(|s| s.upstream == *from && !s.stopped) else {
        return;
    };
    stream.committed = stream.committed.max(end.min(stream.staged_end));
    if let Some(next) = stream.downstream.clone().filter(|_| stream.passing) {
        let (record, everywhere) = (stream.next_record - 1, 0);
        cx.out.send(next, AppendMessage::Committed { chunk, version, end, record, everywhere });
    }
}

/// Responds to a duplicate record by repeating the current acknowledgement, and no more than that (rule 10).
pub(super) fn acknowledge_again(cx: &mut Context, store: &mut Store, chunk: ChunkId) {
    let Some(replica) = store.replicas.get_mut(&chunk) else { return };
    let version = replica.version;
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let position = usize::from(unsealed.position);
    let Some(stream) = unsealed.stream.as_mut() else { return };
    let to = stream.upstream.clone();
    let message = if position > 0 {
        AppendMessage::Ready { chunk, version, ends: stream.ends[position..].to_vec() }
    } else {
        AppendMessage::Committed {
            chunk,
            version,
            end: stream.committed,
            record: stream.committed_record,
            everywhere: stream.everywhere,
        }
    };
    cx.out.send(to, message);
}

/// Handles [`AppendMessage::Failed`] from the next replica by notifying the writer, or the master for a tail.
/// The other replicas can still form a quorum.
pub(crate) fn on_failed_below(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    from: &Peer,
    (chunk, version): (ChunkId, ChunkVersion),
    (server, error): (ServerId, ChunkError),
) {
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|r| r.version == version) else { return };
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let next = unsealed.grant.members.get(usize::from(unsealed.position) + 1).map(|m| m.server);
    let Some(stream) = unsealed.stream.as_mut() else { return };
    if stream.downstream.as_ref() != Some(from) {
        return;
    }
    if next == Some(server) {
        stream.passing = false;
    }
    stream.downstream_failed = true;
    let (upstream, is_tail) = (stream.upstream.clone(), stream.gate.is_some());
    match is_tail {
        // The quorum continues. Request a seal, so that the next tail gets a full set of replicas.
        true => cx.send_to_master(FromServer::Retire { chunk, version }),
        false => cx.out.send(upstream, AppendMessage::Failed { chunk, version, server, error }),
    }
    pass_ready(cx, store, reads, chunk);
}

/// Handles a lost data connection: streams that it fed stop, and streams that forwarded to it continue
/// without it.
pub(crate) fn on_stream_peer_lost(
    cx: &mut Context,
    store: &mut Store,
    reads: &mut Reads,
    chunk: ChunkId,
    peer: &Peer,
) {
    let Some(replica) = store.replicas.get_mut(&chunk) else { return };
    let version = replica.version;
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let below = unsealed.grant.members.get(usize::from(unsealed.position) + 1).map(|m| m.server);
    let Some(stream) = unsealed.stream.as_mut() else { return };
    if stream.upstream == *peer && !stream.stopped && stream.gate.is_none() {
        reached!("append.upstream_lost");
        let quiet = stream.stop();
        if quiet {
            cx.emit(Event::StreamQuiesced { chunk });
        }
    } else if stream.downstream.as_ref() == Some(peer)
        && let Some(server) = below
    {
        reached!("append.downstream_lost");
        stream.downstream = None;
        stream.downstream_failed = true;
        let (upstream, is_tail) = (stream.upstream.clone(), stream.gate.is_some());
        let error = ChunkError::ReplicaLost { chunk, server };
        match is_tail {
            true => cx.send_to_master(FromServer::Retire { chunk, version }),
            false => cx.out.send(upstream, AppendMessage::Failed { chunk, version, server, error }),
        }
        pass_ready(cx, store, reads, chunk);
    }
}
