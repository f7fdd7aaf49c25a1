//! The downstream half of the write pipeline: opens a chunk, and forwards and writes its records.
//!
//! With `sync` durability the order is: directory entry durable and data written → file synced → journal
//! record written → journal synced → READY. A crash before the last step has acknowledged nothing. After it,
//! the journal has the length and the checksums, and the data was durable before them. For small writes the
//! journal holds the data too, and the chunk file is not synced; see also `early_journal.rs`. With `async`
//! durability there are no syncs, and both files stay in the page cache. Records are staged in order, so the
//! READY length always ends on a record boundary.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::early_journal;
use super::ready::acknowledge_again;
use crate::context::Context;
use crate::event::{Event, Waiter};
use crate::out::{Continuation, CreateStep, StreamId, SyncMode};
use crate::replica::records::JournalEntry;
use crate::replica::replicas::StreamView;
use crate::replica::{Replica, Stored};
use crate::store::Store;
use crate::volume::names;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability, Peer, WriterId};
use cairn_core_types::invariant_violated;
use cairn_core_types::message::{AppendMessage, WriterMark};
use cairn_core_types::payload::{MAX_PAYLOAD, Payload, pieces};
use cairn_core_types::reached;

/// The maximum number of in-flight records per chunk. Without it, tiny records would use far more memory than
/// the window allows in bytes.
const MAX_STAGED_RECORDS: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamOp {
    Sync,
    Write,
}

/// A record to be appended to a chunk.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) writer: WriterId,
    pub(crate) record: u64,
    /// For a file's tail: the batches that end with this record. If the list is empty, the next record
    /// continues the same batch.
    pub(crate) marks: Option<Vec<WriterMark>>,
    pub(crate) payload: Payload,
}

/// The fields of a data message that describe the stream instead of the record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DataHeader {
    pub(crate) chunk: ChunkId,
    pub(crate) version: ChunkVersion,
    /// The committed length, as far as the sender knows it.
    pub(crate) committed: u64,
}

/// Starts one step of creating the chunk file.
pub(super) fn create_step(cx: &mut Context, store: &mut Store, chunk: ChunkId, step: CreateStep) {
    let Some(StreamView { id, volume, stream, .. }) = store.replicas.require_stream(cx, chunk) else {
        return;
    };
    let request = match step {
        CreateStep::MakeDir => DiskRequest::MakeDir(names::dir(volume, chunk)),
        CreateStep::SyncParent => DiskRequest::SyncDir(DiskPath::new(volume, "chunks")),
        CreateStep::CreateFile => DiskRequest::Write {
            path: names::data(volume, cx.cluster, chunk),
            offset: 0,
            data: Vec::new(),
            create: true,
        },
        CreateStep::SyncDir => DiskRequest::SyncDir(names::dir(volume, chunk)),
    };
    stream.ops_in_flight += 1;
    cx.out.disk(request, Continuation::Created { stream: id, step });
}

pub(crate) fn on_created(
    cx: &mut Context,
    store: &mut Store,
    id: StreamId,
    step: CreateStep,
    result: DiskResult,
) {
    let op = if matches!(step, CreateStep::SyncParent | CreateStep::SyncDir) {
        StreamOp::Sync
    } else {
        StreamOp::Write
    };
    if !complete_op(cx, store, id, result, op) {
        return;
    }
    let chunk = id.chunk;
    let Some(StreamView { volume, grant, stream, .. }) = store.replicas.require_stream(cx, chunk) else {
        return;
    };
    let sync = grant.durability == Durability::Sync;
    match step {
        CreateStep::MakeDir => create_step(cx, store, chunk, CreateStep::SyncParent),
        CreateStep::SyncParent => {
            store.volumes[volume].add_chunk_dir(chunk);
            create_step(cx, store, chunk, CreateStep::CreateFile);
        }
        CreateStep::CreateFile => {
            stream.file_exists = true;
            stream.entry_is_durable = !sync;
            if !stream.entry_is_durable
                && (stream.has_large_record() || cx.setup.config.small_write_bytes == 0)
            {
                sync_directory_entry(cx, store, id);
            }
            start_writes(cx, store, chunk);
        }
        CreateStep::SyncDir => {
            stream.entry_is_durable = true;
            advance(cx, store, chunk);
        }
    }
    resume_if_quiesced(cx, store, chunk);
}

/// Syncs the file's directory entry, unless that has been started already.
fn sync_directory_entry(cx: &mut Context, store: &mut Store, id: StreamId) {
    if let Some(stream) = store.replicas.stream(id).filter(|stream| !stream.entry_sync_started) {
        stream.entry_sync_started = true;
        create_step(cx, store, id.chunk, CreateStep::SyncDir);
    }
}

/// Handles [`AppendMessage::Data`] and [`AppendMessage::Merged`].
pub(crate) fn on_data(
    cx: &mut Context,
    store: &mut Store,
    from: &Peer,
    header: DataHeader,
    incoming: Incoming,
) {
    let DataHeader { chunk, version, committed } = header;
    let Some(replica) = store.replicas.get_mut(&chunk) else {
        return cx.send_failed(from.clone(), chunk, version, ChunkError::UnknownChunk(chunk));
    };
    let unsealed = match replica.unsealed.as_mut() {
        Some(unsealed) if replica.version == version => unsealed,
        _ => {
            let error = ChunkError::WrongVersion { chunk, asked: version, have: replica.version };
            return cx.send_failed(from.clone(), chunk, version, error);
        }
    };
    let is_other_writer = unsealed.writer != incoming.writer;
    let stream = unsealed.stream.as_mut();
    let stream = stream.filter(|stream| {
        !stream.stopped && stream.upstream == *from && stream.gate.is_none() && !is_other_writer
    });
    let Some(stream) = stream else {
        let error = ChunkError::Fenced { chunk, version };
        return cx.send_failed(from.clone(), chunk, version, error);
    };
    // The primary determines the committed length itself, and ignores the writer's claim.
    if unsealed.position > 0 {
        stream.committed = stream.committed.max(committed.min(stream.staged_end));
    }
    if incoming.record < stream.next_record {
        reached!("append.duplicate_record");
        return acknowledge_again(cx, store, chunk);
    }
    accept_record(cx, store, chunk, incoming);
}

/// Validates the next record, and then stages, forwards and writes it.
pub(super) fn accept_record(cx: &mut Context, store: &mut Store, chunk: ChunkId, incoming: Incoming) {
    let window = cx.setup.config.append_window_bytes;
    let small_write_bytes = cx.setup.config.small_write_bytes;
    let Incoming { writer, record, marks, payload } = incoming;
    let Some(view) = store.replicas.require_stream(cx, chunk) else { return };
    let StreamView { version, acknowledged, grant, position, stream, .. } = view;
    if stream.stopped {
        return;
    }
    let capacity = grant.capacity;
    let expected = stream.next_record;
    // A batch of a file's tail may exceed the window, in which case it has the window to itself.
    let window_from = if marks.is_some() { stream.batch_end } else { payload.end() };
    let is_well_formed = !payload.is_empty()
        && payload.len() <= u64::from(MAX_PAYLOAD)
        && payload.crcs.len() == pieces(payload.offset, payload.len()).count();
    let error = if record > expected {
        reached!("append.gap");
        Some(ChunkError::Gap { chunk, expected })
    } else if !is_well_formed
        || payload.offset != stream.staged_end
        || payload.len() > capacity - payload.offset
    {
        Some(ChunkError::OutOfBounds(chunk))
    } else if window_from - acknowledged > window
        || stream.queue.len().max(stream.uncommitted.len()) >= MAX_STAGED_RECORDS
    {
        reached!("append.window_full");
        Some(ChunkError::Busy(format!("{chunk}: append window is full")))
    } else {
        None
    };
    if let Some(error) = error {
        return store.fail_stream(cx, chunk, error);
    }
    stream.stage(record, marks.clone(), &payload, small_write_bytes);
    cx.counters.traffic.written_bytes += payload.len();
    if position == 0 {
        stream.uncommitted.push_back((record, payload.end()));
    }
    if stream.forwarding
        && let Some(next) = stream.downstream.clone()
    {
        let committed = stream.committed;
        let message = match marks {
            Some(marks) => AppendMessage::Merged { chunk, version, record, committed, marks, payload },
            None => AppendMessage::Data { chunk, version, writer, record, committed, payload },
        };
        cx.out.send(next, message);
    }
    start_writes(cx, store, chunk);
    early_journal::start(cx, store, chunk);
}

/// Starts writing the staged records, if the file has been created.
fn start_writes(cx: &mut Context, store: &mut Store, chunk: ChunkId) {
    let Some(StreamView { id, volume, stream, .. }) = store.replicas.require_stream(cx, chunk) else {
        return;
    };
    if !stream.file_exists {
        return;
    }
    let path = names::data(volume, cx.cluster, chunk);
    for staged in &mut stream.queue {
        let Some(bytes) = staged.bytes.take() else { continue };
        let data = alloc::vec![bytes];
        let request = DiskRequest::Write { path: path.clone(), offset: staged.offset, data, create: false };
        stream.ops_in_flight += 1;
        cx.out.disk(request, Continuation::Appended { stream: id, record: staged.record });
    }
}

pub(crate) fn on_appended(
    cx: &mut Context,
    store: &mut Store,
    id: StreamId,
    record: u64,
    result: DiskResult,
) {
    if !complete_op(cx, store, id, result, StreamOp::Write) {
        return early_journal::on_write_failed(cx, store, id, record);
    }
    let Some(StreamView { stream, .. }) = store.replicas.require_stream(cx, id.chunk) else { return };
    for staged in stream.queue.iter_mut().filter(|staged| staged.record == record) {
        staged.written = true;
    }
    early_journal::on_written(cx, store, id);
    advance(cx, store, id.chunk);
    resume_if_quiesced(cx, store, id.chunk);
}

/// Starts the next step toward READY for the written data: a sync or a journal record.
fn advance(cx: &mut Context, store: &mut Store, chunk: ChunkId) {
    let is_journaled = store.can_journal_data(cx, chunk);
    let Some(view) = store.replicas.require_stream(cx, chunk) else { return };
    let StreamView { id, volume, acknowledged, grant, stream, .. } = view;
    let sync = grant.durability == Durability::Sync;
    let end = stream.written_end(acknowledged);
    if !stream.file_exists || stream.stopped || end == acknowledged {
        return;
    }
    if is_journaled {
        reached!("append.journaled");
        let records = store.extend_prefix(cx, chunk, end, JournalEntry::Data);
        store.exclude_from_report_scan(chunk);
        store.log(cx, volume, records, Waiter::Ready { stream: id, end }, SyncMode::Sync);
    } else if !stream.entry_is_durable {
        sync_directory_entry(cx, store, id);
    } else if sync {
        if !stream.syncing {
            stream.syncing = true;
            stream.ops_in_flight += 1;
            let path = names::data(volume, cx.cluster, chunk);
            cx.out.disk(DiskRequest::Sync(path), Continuation::AppendSynced { stream: id, end });
        }
    } else {
        let records = store.extend_prefix(cx, chunk, end, JournalEntry::LengthOnly);
        store.exclude_from_report_scan(chunk);
        let sync_mode = if sync { SyncMode::Sync } else { SyncMode::NoSync };
        store.log(cx, volume, records, Waiter::Ready { stream: id, end }, sync_mode);
    }
}

pub(crate) fn on_append_synced(
    cx: &mut Context,
    store: &mut Store,
    id: StreamId,
    end: u64,
    result: DiskResult,
) {
    let chunk = id.chunk;
    if let Some(stream) = store.replicas.stream(id) {
        stream.syncing = false;
    }
    if !complete_op(cx, store, id, result, StreamOp::Sync) {
        return;
    }
    let Some(replica) = store.replicas.require_mut(cx, chunk) else { return };
    let volume = replica.volume;
    if replica.stored() == Stored::Durable {
        replica.durable_to(end);
    }
    let records = store.extend_prefix(cx, chunk, end, JournalEntry::LengthOnly);
    store.exclude_from_report_scan(chunk);
    if !records.is_empty() && store.volumes[volume].is_ready() {
        store.log(cx, volume, records, Waiter::Ready { stream: id, end }, SyncMode::Sync);
    }
    advance(cx, store, chunk);
    resume_if_quiesced(cx, store, chunk);
}

/// Accounts for a completed disk operation of a stream. Returns false if it failed or the replica has changed
/// since.
fn complete_op(cx: &mut Context, store: &mut Store, id: StreamId, result: DiskResult, op: StreamOp) -> bool {
    let chunk = id.chunk;
    let Some(stream) = store.replicas.stream(id) else { return false };
    if stream.ops_in_flight == 0 {
        invariant_violated!(cx.out, "the stream of {chunk} has no disk operation in flight");
        return false;
    }
    stream.ops_in_flight -= 1;
    let Err(error) = result else { return true };
    if error == DiskError::NoSpace {
        // The acknowledged data is untouched, so the replica can still vote. A later sync would not recover
        // what a failed one lost.
        reached!("append.disk_full");
        if op == StreamOp::Sync {
            stream.queue.clear();
        }
        store.fail_stream(cx, chunk, ChunkError::NoSpace);
        if op == StreamOp::Sync
            && let Some(volume) = store.replicas.get(&chunk).map(|replica| replica.volume)
        {
            // The failed sync may also have lost small writes that were acknowledged from the journal, so the
            // journal must keep them.
            store.mark_not_durable(cx, volume, chunk, &error.to_string());
        }
    } else {
        store.fail_stream(cx, chunk, ChunkError::Disk { chunk, error: error.to_string() });
        if error == DiskError::NotFound {
            // The file was removed from outside, and the acknowledged data with it.
            reached!("append.file_gone");
            store.mark_damaged(cx, chunk, "its file is gone");
        } else if op == StreamOp::Sync {
            // The state on disk is unknown, including the last block of the acknowledged prefix. A failed
            // sync is never retried.
            reached!("append.sync_error");
            store.mark_damaged(cx, chunk, &error.to_string());
        } else {
            // The write was beyond the acknowledged prefix, which is unaffected, so the replica can still
            // vote.
            reached!("append.disk_error");
        }
    }
    resume_if_quiesced(cx, store, chunk);
    false
}

/// Resumes a job that waits for a stopped stream, if the stream's last disk operation has completed.
fn resume_if_quiesced(cx: &mut Context, store: &mut Store, chunk: ChunkId) {
    if store.replicas.get(&chunk).is_none_or(Replica::is_quiesced) {
        cx.emit(Event::StreamQuiesced { chunk });
    }
}
