//! Journals a small record while its chunk write is in flight, which saves a writer that waits for each
//! record one round trip to the disk.
//!
//! The acknowledged prefix grows only when the chunk write has ended. Reads and volume syncs depend on that
//! prefix, so they never cover unwritten bytes, and the journal keeps the bytes until a sync that started
//! after the write. READY waits for both the write and the journal. If the write fails, the stream stops
//! without READY, and the replica votes without the record. Until the journal is rewritten, a restart
//! recovers it like any unacknowledged record.

use alloc::boxed::Box;

use crate::context::Context;
use crate::event::{Event, Waiter};
use crate::out::{StreamId, SyncMode};
use crate::replica::records::JournalEntry;
use crate::replica::replicas::StreamView;
use crate::store::Store;
use crate::stream::EarlyRecord;
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::JOURNAL_BATCH_BYTES;
use cairn_core_types::reached;

/// Journals the record whose write has just started, if it is small and the only one.
pub(super) fn start(cx: &mut Context, store: &mut Store, chunk: ChunkId) {
    let Some(StreamView { id, volume, acknowledged, stream, .. }) = store.replicas.stream_view(chunk) else {
        return;
    };
    // The first record also has to create the file and log the grant.
    let is_alone = stream.queue.len() == 1 && acknowledged > 0;
    let Some(staged) = stream.queue.front().filter(|staged| is_alone && staged.ends_batch) else { return };
    let record = staged.record;
    let end = staged.end;
    // Recovery cannot write the record back to a full disk, so a write that may fail for lack of space goes
    // first.
    let free_bytes = store.volumes[volume].usable_bytes().unwrap_or(0);
    let has_space =
        free_bytes.saturating_sub(store.volumes[volume].written()) > cx.setup.config.reserve_bytes;
    // A rewrite between two batches could drop the bytes of a failed write, and keep the READY record that
    // follows them.
    let fits_one_batch =
        (end - acknowledged) as usize + size_of_val(&*staged.marks) <= JOURNAL_BATCH_BYTES.get() / 2;
    if !fits_one_batch {
        reached!("append.too_large_to_journal_early");
    }
    if !has_space
        || !fits_one_batch
        || !store.journals[volume].is_drained()
        || !store.can_journal_bytes(cx, chunk, end - acknowledged)
    {
        return;
    }
    let Some(replica) = store.replicas.get_mut(&chunk) else { return };
    let Some(stream) = replica.stream() else { return };
    reached!("append.journaled_early");
    stream.early = Some(Box::new(EarlyRecord { record, end, is_durable: false }));
    let records = replica.early_journal_records();
    store.log(cx, volume, records, Waiter::Ready { stream: id, end }, SyncMode::Sync);
}

/// Adds the early record to the acknowledged prefix, if its chunk write has ended.
pub(super) fn on_written(cx: &mut Context, store: &mut Store, id: StreamId) {
    // A stopped stream journals its written records when it ends.
    let Some(stream) = store.replicas.stream(id).filter(|stream| !stream.stopped) else { return };
    let is_written = stream.queue.front().is_some_and(|staged| staged.written);
    let Some(early) = stream.early.take_if(|_| is_written) else { return };
    let _already_logged = store.extend_prefix(cx, id.chunk, early.end, JournalEntry::Data);
    store.exclude_from_report_scan(id.chunk);
    if early.is_durable {
        cx.emit(Event::RecordWritten { stream: id, end: early.end });
    }
}

/// Rewrites the journal without the early record if its chunk write has failed. Otherwise a restart would
/// have to write it to the same disk, and would count the replica as damaged until that succeeds.
pub(super) fn on_write_failed(cx: &mut Context, store: &mut Store, id: StreamId, record: u64) {
    let Some(StreamView { volume, stream, .. }) =
        store.replicas.stream_view(id.chunk).filter(|view| view.id == id)
    else {
        return;
    };
    if stream.early.as_ref().is_some_and(|early| early.record == record) {
        store.journals[volume].request_rewrite();
        store.pump_journal(cx, volume);
    }
}
