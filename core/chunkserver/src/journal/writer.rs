//! Group commit for the journal: one write and one sync cover all records that accumulated during the
//! previous batch.
//!
//! Crash safety: a waiter resumes only after its batch was written (`async`) or synced (`sync`). A failed
//! write or sync is never retried. The file's contents are then unknown, so the volume is taken out of
//! service. The exception is a write that failed for lack of space, because none of it was ever read or
//! acknowledged. A rewritten journal is complete and synced before it is renamed into place, and the old one
//! is removed only once that rename is durable. The journal with the highest number is therefore always
//! complete.

use alloc::format;

use super::{Closing, Journals, Record, encode_journal_file, install};
use crate::context::Context;
use crate::event::Event;
use crate::out::Then;
use crate::volume::script::Script;
use crate::volume::{Volumes, names};
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::machine::Level;
use cairn_core_types::reached;

impl Journals {
    /// Starts to write the queued records, unless the journal is busy.
    pub(crate) fn write_next_batch(&mut self, cx: &mut Context, index: u16) {
        if let Some((offset, bytes)) = self[index].next_batch() {
            self.write_journal(cx, index, offset, bytes);
        }
    }

    /// Retries batches that failed for lack of space, and writes an end marker to each idle journal.
    pub(crate) fn write_end_markers(&mut self, cx: &mut Context, volumes: &Volumes) {
        for index in 0..cx.setup.volumes {
            if let Some((offset, bytes)) = self[index].unblock() {
                self.write_journal(cx, index, offset, bytes);
            }
            if volumes[index].is_ready()
                && !self[index].has_pending()
                && let Some((offset, bytes)) = self[index].mark()
            {
                self.write_journal(cx, index, offset, bytes);
            }
        }
    }

    fn write_journal(&mut self, cx: &mut Context, index: u16, offset: u64, bytes: bytes::Bytes) {
        let path = names::journal(index, self[index].number);
        let data = alloc::vec![bytes];
        let request = DiskRequest::Write { path, offset, data, create: false };
        cx.out.write_journal(request, index, cx.now);
    }

    pub(crate) fn on_journal_written(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        index: u16,
        result: DiskResult,
    ) {
        if !volumes[index].is_ready() {
            return;
        }
        match result {
            Ok(_) => {}
            Err(DiskError::NoSpace) => {
                reached!("chunkserver.journal_without_space");
                cx.out.note(Level::Warn, format!("volume {index}: no space for its journal; retrying"));
                return self[index].on_no_space();
            }
            Err(error) => return cx.fail_volume(index, "its journal can't be written", &error),
        }
        let (waiters, sync) = self[index].on_written();
        if sync {
            let path = names::journal(index, self[index].number);
            cx.out.sync_journal(path, index, cx.now);
        }
        cx.emit(Event::JournalAdvanced { volume: index, waiters });
    }

    pub(crate) fn on_journal_synced(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        index: u16,
        result: DiskResult,
    ) {
        if !volumes[index].is_ready() {
            return;
        }
        if let Err(error) = result {
            return cx.fail_volume(index, "its journal can't be synced", &error);
        }
        let waiters = self[index].on_synced();
        cx.emit(Event::JournalAdvanced { volume: index, waiters });
    }

    /// Starts to replace a volume's journal with a new file that holds `records`.
    pub(crate) fn rewrite(&mut self, cx: &mut Context, volumes: &Volumes, index: u16, records: &[Record]) {
        let (owner, boot) = (volumes[index].identity().volume, cx.setup.boot);
        let journal = &mut self[index];
        let number = journal.number + 1;
        let (pieces, end) = encode_journal_file(owner, boot, journal.next_index(), records);
        journal.rewriting = true;
        journal.switch = Some((install(index, number, pieces), Some((number, end))));
        self.step_rewrite(cx, index);
    }

    fn step_rewrite(&mut self, cx: &mut Context, index: u16) {
        let Some((script, _)) = self[index].switch.as_mut() else { return };
        if let Some(request) = script.next() {
            return cx.out.disk(request, Then::JournalSwitch { volume: index });
        }
        let journal_bytes = cx.setup.config.journal_bytes;
        let journal = &mut self[index];
        let Some((_, switched)) = journal.switch.take() else { return };
        let Some((number, end)) = switched else {
            journal.keep(journal_bytes);
            return cx.emit(Event::JournalIdle { volume: index });
        };
        let old = names::journal(index, journal.number);
        journal.switch(number, end, journal_bytes);
        cx.out.disk(DiskRequest::Remove(old), Then::Nothing);
        cx.emit(Event::JournalIdle { volume: index });
    }

    pub(crate) fn on_journal_switch(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        index: u16,
        result: DiskResult,
    ) {
        if !volumes[index].is_ready() {
            return;
        }
        let Some((script, switched)) = self[index].switch.as_mut() else { return };
        match script.check(&result) {
            Ok(()) => self.step_rewrite(cx, index),
            Err(error) if switched.is_none() || script.will_rename() => {
                // The new file has not been renamed yet, so remove it and continue with the old one.
                reached!("chunkserver.journal_kept");
                let mut cleanup = Script::default();
                if switched.take().is_some() {
                    cleanup.attempt(DiskRequest::Remove(names::journal_new(index)));
                }
                *script = cleanup;
                cx.out.note(
                    Level::Warn,
                    format!("volume {index}: its journal can't be rewritten yet: {error}"),
                );
                self.step_rewrite(cx, index);
            }
            Err(error) => cx.fail_volume(index, "its journal can't be rewritten", &error),
        }
    }

    /// Starts a journal's final sync once no other sync of it is in flight. The kernel reports a failure to
    /// only one of several concurrent syncs, and it must reach the one that has waiters.
    pub(crate) fn close_journal(&mut self, cx: &mut Context, volumes: &Volumes, index: u16) {
        let journal = &mut self[index];
        if volumes[index].is_ready() && journal.closing == Closing::Wanted && !journal.is_syncing() {
            journal.closing = Closing::Syncing;
            let path = names::journal(index, journal.number);
            cx.out.disk(DiskRequest::Sync(path), Then::ShutdownSynced { volume: index });
        }
    }

    pub(crate) fn on_shutdown_synced(&mut self, cx: &mut Context, index: u16, result: DiskResult) {
        if let Err(error) = result {
            cx.out.note(Level::Warn, alloc::format!("a journal could not be synced at shutdown: {error}"));
        }
        self[index].closing = Closing::Done;
    }
}
