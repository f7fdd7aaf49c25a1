//! Appends records to a volume's journal, and rewrites the journal from the replicas in memory when it has
//! grown too long.

use alloc::vec::Vec;

use super::Store;
use crate::context::Context;
use crate::event::Waiter;
use crate::journal::Record;
use crate::out::SyncMode;
use crate::replica::Replica;
use cairn_core_types::id::ChunkId;
use cairn_core_types::reached;

impl Store {
    /// Appends records to a volume's journal. `waiter` resumes after the last of them.
    pub(crate) fn log(
        &mut self,
        cx: &mut Context,
        volume: u16,
        records: Vec<Record>,
        waiter: Waiter,
        sync_mode: SyncMode,
    ) {
        let count = records.len();
        for (i, record) in records.into_iter().enumerate() {
            let last = i + 1 == count;
            let waiter = if last { waiter } else { Waiter::None };
            if let Record::Forget { chunk } = record {
                self.duplicate_records.remove(&(volume, chunk));
            }
            self.journals[volume].push(record, waiter, sync_mode == SyncMode::Sync);
        }
        self.pump_journal(cx, volume);
    }

    /// Logs durably that a volume's journal forgets a chunk, without waiting for it.
    pub(crate) fn forget_in_journal(&mut self, cx: &mut Context, volume: u16, chunk: ChunkId) {
        self.log(cx, volume, alloc::vec![Record::Forget { chunk }], Waiter::None, SyncMode::Sync);
    }

    /// Has a volume's journal forget the data of a sealed replica, whose files are now durable. A damage
    /// record stays.
    pub(crate) fn forget_journaled_data(
        &mut self,
        cx: &mut Context,
        volume: u16,
        chunk: ChunkId,
        sync_mode: SyncMode,
    ) {
        let replica = self.replicas.get(&chunk).filter(|replica| replica.volume == volume);
        if replica.is_some_and(|replica| !replica.snapshot(chunk).is_empty()) {
            // A power loss could keep a `Forget` and lose a damage record after it, but a rewrite is atomic.
            self.journals[volume].request_rewrite();
            return self.pump_journal(cx, volume);
        }
        self.log(cx, volume, alloc::vec![Record::Forget { chunk }], Waiter::None, sync_mode);
    }

    /// Returns whether a volume still has the files of a duplicate replica of the chunk.
    pub(crate) fn has_duplicate(&self, volume: u16, chunk: ChunkId) -> bool {
        self.duplicate_records.contains_key(&(volume, chunk))
    }

    /// Starts the next batch, unless one is in flight.
    pub(crate) fn pump_journal(&mut self, cx: &mut Context, index: u16) {
        if !self.volumes[index].is_ready() {
            return;
        }
        if cx.stopping {
            return self.journals.close_journal(cx, &self.volumes, index);
        }
        if self.journals[index].wants_rewrite(self.volumes[index].journal_cap(cx)) {
            self.start_rewrite(cx, index);
        }
        self.journals.write_next_batch(cx, index);
    }

    /// Returns the records that a rewritten journal of the volume must hold.
    fn journal_snapshot(&self, index: u16) -> Vec<Record> {
        let mut records = Vec::new();
        let is_included = |(chunk, replica): &(&ChunkId, &Replica)| {
            let is_forgotten = self.locks.is_forgotten(**chunk, replica);
            replica.volume == index && !is_forgotten
        };
        for (chunk, replica) in self.replicas.iter().filter(is_included) {
            records.extend(replica.snapshot(*chunk));
        }
        for ((volume, chunk), duplicate) in &self.duplicate_records {
            if *volume == index && self.replicas.get(chunk).is_none_or(|replica| replica.volume != index) {
                records.extend_from_slice(&duplicate.records);
            }
        }
        for (chunk, tombstone) in self.tombstones.iter().filter(|(_, tombstone)| tombstone.volume == index) {
            let version = tombstone.version;
            let session = tombstone.session;
            records.push(Record::Tombstone { chunk: *chunk, version, session });
        }
        records
    }

    fn start_rewrite(&mut self, cx: &mut Context, index: u16) {
        reached!("chunkserver.journal_rewritten");
        let session = cx.session_id();
        // A tombstone is needed only until its session ends: an `Open` from an earlier session is rejected
        // anyway.
        self.tombstones.expire(index, session);
        let records = self.journal_snapshot(index);
        self.journals.rewrite(cx, &self.volumes, index, &records);
    }
}
