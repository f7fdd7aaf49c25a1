//! The downstream half of the write pipeline: opens a chunk, and forwards and writes its records.
//!
//! With `sync` durability the order is: directory entry durable and data written → file synced → journal
//! record written → journal synced → READY. A crash before the last step has acknowledged nothing. After it,
//! the journal has the length and the checksums, and the data was durable before them. For small writes the
//! journal holds the data too, and the chunk file is not synced. With `async` durability there are no syncs,
//! and both files stay in the page cache. Records are staged in order, so the READY length always ends on a
//! record boundary.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::ready::acknowledge_again;
use crate::context::Context;
use crate::event::{Event, Waiter};
use crate::out::Then;
use crate::replica::Stored;
use crate::store::Store;
use crate::stream::Stream;
use crate::volume::names;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability, Peer, WriterId};
use cairn_core_types::message::{AppendMessage, WriterMark};
use cairn_core_types::payload::{MAX_PAYLOAD, Payload, pieces};
use cairn_core_types::reached;

/// The maximum number of in-flight records per chunk. Without it, tiny records would use far more memory than
/// the window allows in bytes.
const MAX_STAGED_RECORDS: usize = 16 * 1024;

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

/// Runs one step of creating the chunk file: create its directory (0), sync the parent (1), create the file
/// (2), sync the directory (3).
pub(super) fn create_step(cx: &mut Context, store: &mut Store, chunk: ChunkId, generation: u64, step: u8) {
    let Some(replica) = store.replicas.get(&chunk) else { return };
    let volume = replica.volume;
    let request = match step {
        0 => DiskRequest::MakeDir(names::dir(volume, chunk)),
        1 => DiskRequest::SyncDir(DiskPath::new(volume, "chunks")),
        2 => DiskRequest::Write {
            path: names::data(volume, cx.cluster, chunk),
            offset: 0,
            data: Vec::new(),
            create: true,
        },
        _ => DiskRequest::SyncDir(names::dir(volume, chunk)),
    };
    if let Some(stream) = store.replicas.stream(chunk, generation) {
        stream.busy += 1;
        cx.out.disk(request, Then::Created { chunk, generation, step });
    }
}

pub(crate) fn on_created(
    cx: &mut Context,
    store: &mut Store,
    chunk: ChunkId,
    generation: u64,
    step: u8,
    result: DiskResult,
) {
    if !op_ended(cx, store, chunk, generation, result, matches!(step, 1 | 3)) {
        return;
    }
    let Some(replica) = store.replicas.get_mut(&chunk) else { return };
    let volume = replica.volume;
    let sync = replica.unsealed.as_ref().is_some_and(|u| u.grant.durability == Durability::Sync);
    match step {
        0 => create_step(cx, store, chunk, generation, 1),
        1 => {
            store.volumes[volume].add_chunk_dir(chunk);
            create_step(cx, store, chunk, generation, 2);
        }
        2 => {
            let Some(stream) = replica.stream() else { return };
            stream.made = true;
            stream.created = !sync;
            if !stream.created && (stream.has_large() || cx.setup.config.small_write_bytes == 0) {
                name_file(cx, store, chunk, generation);
            }
            start_writes(cx, store, chunk, generation);
        }
        _ => {
            if let Some(stream) = replica.stream() {
                stream.created = true;
            }
            advance(cx, store, chunk, generation);
        }
    }
    resume_if_quiesced(cx, store, chunk);
}

/// Syncs the file's directory entry, unless that has been started already.
fn name_file(cx: &mut Context, store: &mut Store, chunk: ChunkId, generation: u64) {
    if let Some(stream) = store.replicas.stream(chunk, generation).filter(|s| !s.naming) {
        stream.naming = true;
        create_step(cx, store, chunk, generation, 3);
    }
}

/// [`AppendMessage::Data`] and [`AppendMessage::Merged`].
pub(crate) fn on_data(
    cx: &mut Context,
    store: &mut Store,
    from: &Peer,
    (chunk, version): (ChunkId, ChunkVersion),
    committed: u64,
    incoming: Incoming,
) {
    let Some(replica) = store.replicas.get_mut(&chunk) else {
        return cx.send_failed(from.clone(), chunk, version, ChunkError::UnknownChunk(chunk));
    };
    let have = replica.version;
    let Some(unsealed) = replica.unsealed.as_mut().filter(|_| have == version) else {
        let error = ChunkError::WrongVersion { chunk, asked: version, have };
        return cx.send_failed(from.clone(), chunk, version, error);
    };
    let is_other_writer = unsealed.writer != incoming.writer;
    let stream = unsealed.stream.as_mut();
    let stream = stream.filter(|s| !s.stopped && s.upstream == *from && s.gate.is_none() && !is_other_writer);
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
    take_record(cx, store, chunk, incoming);
}

/// Validates the next record, and then stages, forwards and writes it.
pub(super) fn take_record(cx: &mut Context, store: &mut Store, chunk: ChunkId, incoming: Incoming) {
    let window = cx.setup.config.append_window_bytes;
    let small = cx.setup.config.small_write_bytes;
    let Incoming { writer, record, marks, payload } = incoming;
    let Some(replica) = store.replicas.get_mut(&chunk) else { return };
    let (version, ready) = (replica.version, replica.length);
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let capacity = unsealed.grant.capacity;
    let Some(stream) = unsealed.stream.as_mut().filter(|stream| !stream.stopped) else { return };
    let expected = stream.next_record;
    // A batch of a file's tail may exceed the window, in which case it has the window to itself.
    let window_from = if marks.is_some() { stream.whole_end } else { payload.end() };
    let shaped = !payload.is_empty()
        && payload.len() <= u64::from(MAX_PAYLOAD)
        && payload.crcs.len() == pieces(payload.offset, payload.len()).count();
    let error = if record > expected {
        reached!("append.gap");
        Some(ChunkError::Gap { chunk, expected })
    } else if !shaped || payload.offset != stream.staged_end || payload.len() > capacity - payload.offset {
        Some(ChunkError::OutOfBounds(chunk))
    } else if window_from - ready > window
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
    stream.stage(record, marks.clone(), &payload, small);
    cx.counters.traffic.written_bytes += payload.len();
    if unsealed.position == 0 {
        stream.uncommitted.push_back((record, payload.end()));
    }
    if let Some(next) = stream.downstream.clone().filter(|_| stream.passing) {
        let committed = stream.committed;
        let message = match marks {
            Some(marks) => AppendMessage::Merged { chunk, version, record, committed, marks, payload },
            None => AppendMessage::Data { chunk, version, writer, record, committed, payload },
        };
        cx.out.send(next, message);
    }
    let generation = replica.generation;
    start_writes(cx, store, chunk, generation);
}

/// Starts writing the staged records, if the file has been created.
fn start_writes(cx: &mut Context, store: &mut Store, chunk: ChunkId, generation: u64) {
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|r| r.generation == generation) else {
        return;
    };
    let path = names::data(replica.volume, cx.cluster, chunk);
    let Some(stream) = replica.stream().filter(|s| s.made) else { return };
    let mut writes = Vec::new();
    for staged in &mut stream.queue {
        if let Some(bytes) = staged.bytes.take() {
            writes.push((staged.record, staged.offset, bytes));
        }
    }
    stream.busy += writes.len() as u32;
    for (record, offset, bytes) in writes {
        let data = alloc::vec![bytes];
        let request = DiskRequest::Write { path: path.clone(), offset, data, create: false };
        cx.out.disk(request, Then::Appended { chunk, generation, record });
    }
}

pub(crate) fn on_appended(
    cx: &mut Context,
    store: &mut Store,
    chunk: ChunkId,
    generation: u64,
    record: u64,
    result: DiskResult,
) {
    if !op_ended(cx, store, chunk, generation, result, false) {
        return;
    }
    if let Some(stream) = store.replicas.stream(chunk, generation) {
        for staged in stream.queue.iter_mut().filter(|s| s.record == record) {
            staged.written = true;
        }
        advance(cx, store, chunk, generation);
    }
    resume_if_quiesced(cx, store, chunk);
}

/// Starts the next step toward READY for the written data: a sync or a journal record.
fn advance(cx: &mut Context, store: &mut Store, chunk: ChunkId, generation: u64) {
    let is_logged = store.can_journal_data(cx, chunk);
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|r| r.generation == generation) else {
        return;
    };
    let (volume, floor) = (replica.volume, replica.length);
    let Some(unsealed) = replica.unsealed.as_mut() else { return };
    let sync = unsealed.grant.durability == Durability::Sync;
    let Some(stream) = unsealed.stream.as_mut().filter(|s| s.made && !s.stopped) else { return };
    let end = stream.written_end(floor);
    if end == floor {
        return;
    }
    if is_logged {
        reached!("append.journaled");
        let records = store.absorb(cx, chunk, end, true);
        store.exclude_from_report_scan(chunk);
        store.log(cx, volume, records, Waiter::Ready { chunk, generation, end }, true);
    } else if !stream.created {
        name_file(cx, store, chunk, generation);
    } else if sync {
        if !stream.syncing {
            stream.syncing = true;
            stream.busy += 1;
            let path = names::data(volume, cx.cluster, chunk);
            cx.out.disk(DiskRequest::Sync(path), Then::AppendSynced { chunk, generation, end });
        }
    } else {
        let records = store.absorb(cx, chunk, end, false);
        store.exclude_from_report_scan(chunk);
        store.log(cx, volume, records, Waiter::Ready { chunk, generation, end }, sync);
    }
}

pub(crate) fn on_append_synced(
    cx: &mut Context,
    store: &mut Store,
    chunk: ChunkId,
    generation: u64,
    end: u64,
    result: DiskResult,
) {
    if let Some(stream) = store.replicas.stream(chunk, generation) {
        stream.syncing = false;
    }
    if !op_ended(cx, store, chunk, generation, result, true) {
        return;
    }
    let Some(replica) = store.replicas.get_mut(&chunk) else { return };
    let volume = replica.volume;
    if replica.stored == Stored::Durable {
        replica.durable_to(end);
    }
    let records = store.absorb(cx, chunk, end, false);
    store.exclude_from_report_scan(chunk);
    if !records.is_empty() && store.volumes[volume].is_ready() {
        store.log(cx, volume, records, Waiter::Ready { chunk, generation, end }, true);
    }
    advance(cx, store, chunk, generation);
    resume_if_quiesced(cx, store, chunk);
}

/// Accounts for a completed disk operation of a stream. Returns false if it failed or the replica has changed
/// since.
fn op_ended(
    cx: &mut Context,
    store: &mut Store,
    chunk: ChunkId,
    generation: u64,
    result: DiskResult,
    sync: bool,
) -> bool {
    let Some(stream) = store.replicas.stream(chunk, generation) else { return false };
    stream.busy -= 1;
    let Err(error) = result else { return true };
    if error == DiskError::NoSpace {
        // The acknowledged data is untouched, so the replica can still vote. A later sync would not recover
        // what a failed one lost.
        reached!("append.disk_full");
        if sync {
            stream.queue.clear();
        }
        store.fail_stream(cx, chunk, ChunkError::NoSpace);
        if let Some(volume) = store.replicas.get(&chunk).map(|replica| replica.volume).filter(|_| sync) {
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
        } else if sync {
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
    let quiet = |s: &mut Stream| s.stopped && s.busy == 0;
    if store.replicas.get_mut(&chunk).and_then(|r| r.stream()).is_none_or(quiet) {
        cx.emit(Event::StreamQuiesced { chunk });
    }
}
