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
use alloc::vec::Vec;

use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::{self, Record, Waiter};
use crate::chunkserver::orders::job::Event;
use crate::chunkserver::out::Then;
use crate::chunkserver::replica::Replica;
use crate::chunkserver::volume::names;
use crate::chunkserver::volume::script::Script;
use crate::disk::{DiskError, DiskRequest, DiskResult};
use crate::id::ChunkId;
use crate::machine::Level;
use crate::reached;

impl Chunkserver {
    /// Appends records to a volume's journal. `waiter` resumes after the last of them.
    pub(in crate::chunkserver) fn log(
        &mut self,
        volume: u16,
        records: Vec<Record>,
        waiter: Waiter,
        sync: bool,
    ) {
        let count = records.len();
        for (i, record) in records.into_iter().enumerate() {
            let last = i + 1 == count;
            let waiter = if last { waiter } else { Waiter::Nobody };
            self.volume_mut(volume).journal.push(record, waiter, sync);
        }
        self.pump_journal(volume);
    }

    /// Starts the next batch, unless one is in flight.
    fn pump_journal(&mut self, index: u16) {
        if !self.volume(index).is_ready() {
            return;
        }
        if self.stopping {
            return self.close_journal(index);
        }
        if self.volume(index).journal.wants_rewrite() {
            self.start_rewrite(index);
        }
        if let Some((offset, bytes)) = self.volume_mut(index).journal.next_group() {
            self.write_journal(index, offset, bytes);
        }
    }

    /// Retries batches that failed for lack of space, and writes an end marker to each idle journal.
    pub(in crate::chunkserver) fn mark_journals(&mut self) {
        for index in 0..self.setup.volumes {
            if let Some((offset, bytes)) = self.volume_mut(index).journal.unblock() {
                self.write_journal(index, offset, bytes);
            }
            if self.volume(index).is_ready()
                && !self.volume(index).journal.has_pending()
                && let Some((offset, bytes)) = self.volume_mut(index).journal.mark()
            {
                self.write_journal(index, offset, bytes);
            }
        }
    }

    fn write_journal(&mut self, index: u16, offset: u64, bytes: bytes::Bytes) {
        let path = names::journal(index, self.volume(index).journal.number);
        let data = alloc::vec![bytes];
        let request = DiskRequest::Write { path, offset, data, create: false };
        self.out.disk(request, Then::JournalWritten { volume: index });
    }

    pub(in crate::chunkserver) fn on_journal_written(&mut self, index: u16, result: DiskResult) {
        if !self.volume(index).is_ready() {
            return;
        }
        match result {
            Ok(_) => {}
            Err(DiskError::NoSpace) => {
                reached!("chunkserver.journal_without_space");
                self.out.note(Level::Warn, format!("volume {index}: no space for its journal; retrying"));
                return self.volume_mut(index).journal.on_no_space();
            }
            Err(error) => return self.fail_volume(index, "its journal can't be written", &error),
        }
        let (waiters, sync) = self.volume_mut(index).journal.on_written();
        if sync {
            let path = names::journal(index, self.volume(index).journal.number);
            self.out.sync_journal(path, index, self.now);
        }
        self.wake_waiters(index, waiters);
        self.pump_journal(index);
    }

    pub(in crate::chunkserver) fn on_journal_synced(&mut self, index: u16, result: DiskResult) {
        if !self.volume(index).is_ready() {
            return;
        }
        if let Err(error) = result {
            return self.fail_volume(index, "its journal can't be synced", &error);
        }
        let waiters = self.volume_mut(index).journal.on_synced();
        self.wake_waiters(index, waiters);
        self.pump_journal(index);
    }

    /// Resumes all waiters before the next batch or rewrite may start. Otherwise a rewrite could snapshot
    /// state that the remaining waiters are about to change.
    fn wake_waiters(&mut self, index: u16, waiters: Vec<Waiter>) {
        self.volume_mut(index).journal.waking = true;
        for waiter in waiters {
            match waiter {
                Waiter::Nobody => {}
                Waiter::Ready { chunk, generation, end } => self.on_ready(chunk, generation, end),
                Waiter::Job { chunk, job } => self.on_job_event(chunk, job, Event::Journalled),
                Waiter::Duplicate => self.on_duplicate_forgotten(),
            }
        }
        self.volume_mut(index).journal.waking = false;
    }

    /// Returns the records that a rewritten journal of the volume must hold.
    fn journal_snapshot(&self, index: u16) -> Vec<Record> {
        let mut records = Vec::new();
        let kept = |(chunk, replica): &(&ChunkId, &Replica)| {
            let is_forgotten = self.orders.jobs.get(**chunk).is_some_and(|task| task.is_forgotten(replica));
            replica.volume == index && !is_forgotten
        };
        for (chunk, replica) in self.replicas.iter().filter(kept) {
            records.extend(replica.snapshot(*chunk));
        }
        for (chunk, tombstone) in self.openings.tombstones.iter().filter(|(_, t)| t.volume == index) {
            let (version, session) = (tombstone.version, tombstone.session);
            records.push(Record::Tombstone { chunk: *chunk, version, session });
        }
        records
    }

    fn start_rewrite(&mut self, index: u16) {
        reached!("chunkserver.journal_rewritten");
        let session = self.master.session.id();
        // A tombstone is needed only until its session ends: an `Open` from an earlier session is rejected
        // anyway.
        self.openings.tombstones.retain(|_, t| t.volume != index || session.is_none_or(|id| id == t.session));
        let records = self.journal_snapshot(index);
        let boot = self.setup.boot;
        let volume = self.volume_mut(index);
        let number = volume.journal.number + 1;
        let (owner, first_index) = (volume.identity.volume, volume.journal.next_index());
        let (pieces, end) = journal::whole_file(owner, boot, first_index, &records);
        volume.journal.rewriting = true;
        volume.switch = Some((journal::install(index, number, pieces), Some((number, end))));
        self.step_rewrite(index);
    }

    fn step_rewrite(&mut self, index: u16) {
        let Some((script, _)) = self.volume_mut(index).switch.as_mut() else { return };
        if let Some(request) = script.next() {
            return self.out.disk(request, Then::JournalSwitch { volume: index });
        }
        let journal_bytes = self.setup.config.journal_bytes;
        let volume = self.volume_mut(index);
        let Some((_, switched)) = volume.switch.take() else { return };
        let Some((number, end)) = switched else {
            volume.journal.keep(journal_bytes);
            return self.pump_journal(index);
        };
        let old = names::journal(index, volume.journal.number);
        volume.journal.switch(number, end, journal_bytes);
        self.out.disk(DiskRequest::Remove(old), Then::Nothing);
        self.pump_journal(index);
    }

    pub(in crate::chunkserver) fn on_journal_switch(&mut self, index: u16, result: DiskResult) {
        if !self.volume(index).is_ready() {
            return;
        }
        let Some((script, switched)) = self.volume_mut(index).switch.as_mut() else { return };
        match script.check(&result) {
            Ok(()) => self.step_rewrite(index),
            Err(error) if switched.is_none() || script.will_rename() => {
                // The new file has not been renamed yet, so remove it and continue with the old one.
                reached!("chunkserver.journal_kept");
                let mut cleaning = Script::default();
                if switched.take().is_some() {
                    cleaning.attempt(DiskRequest::Remove(names::journal_new(index)));
                }
                *script = cleaning;
                self.out.note(
                    Level::Warn,
                    format!("volume {index}: its journal can't be rewritten yet: {error}"),
                );
                self.step_rewrite(index);
            }
            Err(error) => self.fail_volume(index, "its journal can't be rewritten", &error),
        }
    }
}
