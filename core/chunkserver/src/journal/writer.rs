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
use crate::out::Continuation;
use crate::volume::script::Script;
use crate::volume::{Volumes, names};
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::invariant_violated;
use cairn_core_types::machine::Level;
use cairn_core_types::reached;

impl Journals {
    /// Starts to write the queued records, unless the journal is busy.
    pub(crate) fn write_next_batch(&mut self, cx: &mut Context, volume: u16) {
        if let Some((offset, bytes)) = self[volume].next_batch() {
            self.write_journal(cx, volume, offset, bytes);
        }
    }

    /// Retries batches that failed for lack of space, and writes an end marker to each idle journal.
    pub(crate) fn write_end_markers(&mut self, cx: &mut Context, volumes: &Volumes) {
        for volume in 0..cx.setup.volumes {
            if let Some((offset, bytes)) = self[volume].unblock() {
                self.write_journal(cx, volume, offset, bytes);
            }
            if volumes[volume].is_ready()
                && !self[volume].has_pending()
                && let Some((offset, bytes)) = self[volume].start_end_marker()
            {
                self.write_journal(cx, volume, offset, bytes);
            }
        }
    }

    fn write_journal(&mut self, cx: &mut Context, volume: u16, offset: u64, bytes: bytes::Bytes) {
        let path = names::journal(volume, self[volume].number);
        let data = alloc::vec![bytes];
        let request = DiskRequest::Write { path, offset, data, create: false };
        cx.out.write_journal(request, volume, cx.now);
    }

    pub(crate) fn on_journal_written(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        volume: u16,
        result: DiskResult,
    ) {
        if !volumes[volume].is_ready() {
            return;
        }
        match result {
            Ok(_) => {}
            Err(DiskError::NoSpace) => {
                reached!("chunkserver.journal_without_space");
                cx.out.note(Level::Warn, format!("volume {volume}: no space for its journal; retrying"));
                return self[volume].on_no_space();
            }
            Err(error) => return cx.fail_volume(volume, "its journal can't be written", &error),
        }
        let super::WrittenBatch { resumable: waiters, needs_sync: sync } = match self[volume].on_written() {
            Ok(progress) => progress,
            Err(violation) => return cx.report_violation(violation),
        };
        if sync {
            let path = names::journal(volume, self[volume].number);
            cx.out.sync_journal(path, volume, cx.now);
        }
        cx.emit(Event::JournalAdvanced { volume, waiters });
    }

    pub(crate) fn on_journal_synced(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        volume: u16,
        result: DiskResult,
    ) {
        if !volumes[volume].is_ready() {
            return;
        }
        if let Err(error) = result {
            return cx.fail_volume(volume, "its journal can't be synced", &error);
        }
        match self[volume].on_synced() {
            Ok(waiters) => cx.emit(Event::JournalAdvanced { volume, waiters }),
            Err(violation) => cx.report_violation(violation),
        }
    }

    /// Starts to replace a volume's journal with a new file that holds `records`.
    pub(crate) fn rewrite(&mut self, cx: &mut Context, volumes: &Volumes, volume: u16, records: &[Record]) {
        let owner = volumes[volume].identity().volume;
        let boot = cx.setup.boot;
        let journal = &mut self[volume];
        if !journal.is_idle() {
            return invariant_violated!(
                cx.out,
                "the journal of volume {volume} is rewritten while it is busy"
            );
        }
        let number = journal.number + 1;
        let (pieces, end) = encode_journal_file(owner, boot, journal.next_index, records);
        journal.rewriting = true;
        journal.is_rewrite_requested = false;
        journal.switch = Some((install(volume, number, pieces), Some((number, end))));
        self.step_rewrite(cx, volume);
    }

    fn step_rewrite(&mut self, cx: &mut Context, volume: u16) {
        let Some((script, _)) = self[volume].switch.as_mut() else {
            return invariant_violated!(cx.out, "the journal of volume {volume} is not being rewritten");
        };
        if let Some(request) = script.next() {
            return cx.out.disk(request, Continuation::JournalSwitch { volume });
        }
        let journal_bytes = cx.setup.config.journal_bytes;
        let journal = &mut self[volume];
        let Some((_, Some((number, end)))) = journal.switch.take() else {
            journal.abandon_rewrite(journal_bytes);
            return cx.emit(Event::JournalIdle { volume });
        };
        let old = names::journal(volume, journal.number);
        journal.switch(number, end, journal_bytes);
        cx.out.disk(DiskRequest::Remove(old), Continuation::Ignore);
        cx.emit(Event::JournalIdle { volume });
    }

    pub(crate) fn on_journal_switch(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        volume: u16,
        result: DiskResult,
    ) {
        if !volumes[volume].is_ready() {
            return;
        }
        let Some((script, successor)) = self[volume].switch.as_mut() else {
            return invariant_violated!(cx.out, "the journal of volume {volume} is not being rewritten");
        };
        match script.check(&result) {
            Ok(()) => self.step_rewrite(cx, volume),
            Err(error) if successor.is_none() || script.will_rename() => {
                // The new file has not been renamed yet, so remove it and continue with the old one.
                reached!("chunkserver.journal_kept");
                let mut cleanup = Script::default();
                if successor.take().is_some() {
                    cleanup.step_if_present(DiskRequest::Remove(names::journal_new(volume)));
                }
                *script = cleanup;
                cx.out.note(
                    Level::Warn,
                    format!("volume {volume}: its journal can't be rewritten yet: {error}"),
                );
                self.step_rewrite(cx, volume);
            }
            Err(error) => cx.fail_volume(volume, "its journal can't be rewritten", &error),
        }
    }

    /// Starts a journal's final sync once no other sync of it is in flight. The kernel reports a failure to
    /// only one of several concurrent syncs, and it must reach the one that has waiters.
    pub(crate) fn close_journal(&mut self, cx: &mut Context, volumes: &Volumes, volume: u16) {
        let journal = &mut self[volume];
        if volumes[volume].is_ready() && journal.closing == Closing::Wanted && !journal.has_active_batch() {
            journal.closing = Closing::Syncing;
            let path = names::journal(volume, journal.number);
            cx.out.disk(DiskRequest::Sync(path), Continuation::ShutdownSynced { volume });
        }
    }

    pub(crate) fn on_shutdown_synced(&mut self, cx: &mut Context, volume: u16, result: DiskResult) {
        if let Err(error) = result {
            cx.out.note(Level::Warn, alloc::format!("a journal could not be synced at shutdown: {error}"));
        }
        self[volume].closing = Closing::Done;
    }
}
