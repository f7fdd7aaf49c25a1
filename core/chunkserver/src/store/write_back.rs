//! Schedules and completes the volume syncs that make journaled small writes durable in their files.
//! `journal/write_back.rs` describes the order.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::Store;
use crate::context::Context;
use crate::journal::write_back::Covered;
use crate::out::{Continuation, SyncMode};
use crate::replica::Stored;
use cairn_core_types::disk::{DiskRequest, DiskResult};
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, Durability};
use cairn_core_types::machine::Level;
use cairn_core_types::reached;

impl Store {
    /// Returns whether a replica's written but unacknowledged data may be journaled instead of syncing the
    /// chunk file.
    pub(crate) fn can_journal_data(&self, cx: &Context, chunk: ChunkId) -> bool {
        let Some(replica) = self.replicas.get(&chunk) else { return false };
        let stream = replica.unsealed.as_ref().and_then(|unsealed| unsealed.stream.as_ref());
        let bytes = stream.and_then(|stream| stream.small_bytes(replica.length));
        bytes.is_some_and(|bytes| self.can_journal_bytes(cx, chunk, bytes))
    }

    /// Returns whether the journal takes this many more bytes of a replica.
    pub(crate) fn can_journal_bytes(&self, cx: &Context, chunk: ChunkId, bytes: u64) -> bool {
        let Some(replica) = self.replicas.get(&chunk).filter(|r| r.stored() == Stored::Durable) else {
            return false;
        };
        let Some(unsealed) = replica.unsealed.as_ref() else { return false };
        let waiting = self.write_back[replica.volume].waiting_bytes();
        unsealed.grant.durability == Durability::Sync
            && bytes <= cx.setup.config.small_write_bytes
            && waiting + bytes <= self.journal_limit(cx, replica.volume) / 2
    }

    fn journal_limit(&self, cx: &Context, volume: u16) -> u64 {
        self.volumes[volume].journal_cap(cx).unwrap_or(cx.setup.config.journal_bytes)
    }

    /// Schedules a volume sync after `bytes` of a replica, or its seal, were journaled.
    pub(crate) fn write_back_later(&mut self, cx: &Context, volume: u16, chunk: ChunkId, bytes: u64) {
        let journal_limit = self.journal_limit(cx, volume);
        self.write_back[volume].schedule(cx, chunk, bytes, journal_limit);
    }

    /// Starts a sync of the volume if one is due.
    pub(crate) fn write_back_due(&mut self, cx: &mut Context) {
        for volume in 0..cx.setup.volumes {
            let due = self.write_back[volume].wake();
            if due.is_some_and(|due| due <= cx.now) && self.volumes[volume].is_ready() {
                self.write_back(cx, volume);
            }
        }
    }

    fn write_back(&mut self, cx: &mut Context, volume: u16) {
        let mut write_back = core::mem::take(&mut self.write_back[volume]);
        let covered = |chunk: &ChunkId| {
            let replica = self.replicas.get(chunk).filter(|r| r.volume == volume && r.logged.is_some())?;
            let generation = replica.generation;
            let length = replica.length;
            // After a failed sync, another volume sync guarantees nothing for this replica.
            let is_covered = matches!(replica.stored(), Stored::Durable | Stored::Logged);
            is_covered.then_some(Covered { chunk: *chunk, generation, length })
        };
        let covered: Vec<Covered> = write_back.take_chunks().iter().filter_map(covered).collect();
        if covered.is_empty() {
            return;
        }
        self.write_back[volume].start_sync(covered, write_back.waiting_bytes());
        cx.out.disk(DiskRequest::SyncAll { volume }, Continuation::VolumeSynced { volume });
    }

    pub(crate) fn on_volume_synced(&mut self, cx: &mut Context, volume: u16, result: DiskResult) {
        let Some(covered) = self.write_back[volume].end_sync() else { return };
        if !self.volumes[volume].is_ready() {
            return;
        }
        match result {
            Err(error) => {
                reached!("write_back.sync_failed");
                let text = alloc::format!(
                    "volume {volume} could not be synced: {error}; syncing its files individually"
                );
                cx.out.note(Level::Warn, text);
                // The failure may also concern data that was written after the sync started.
                let later_chunks = self.write_back[volume].take_chunks();
                for chunk in covered.into_iter().map(|covered| covered.chunk).chain(later_chunks) {
                    self.mark_not_durable(cx, volume, chunk, &error.to_string());
                }
                self.discard_unjournaled_writes(cx, volume, &error.to_string());
            }
            Ok(_) => self.written_back(cx, volume, &covered),
        }
    }

    /// Discards the small writes that a failed volume sync may have lost before they were journaled. The next
    /// volume sync would find no dirty pages, and the journal would then release their only copy.
    fn discard_unjournaled_writes(&mut self, cx: &mut Context, volume: u16, error: &str) {
        let open: Vec<ChunkId> = self.replicas.open().iter().copied().collect();
        for chunk in open {
            let is_sync = !self.replicas.is_async(chunk);
            let replica = self.replicas.get_mut(&chunk).filter(|r| is_sync && r.volume == volume);
            if let Some(stream) = replica.and_then(|r| r.stream())
                && stream.queue.iter().any(|staged| staged.journal_copy.is_some() && staged.bytes.is_none())
            {
                stream.queue.clear();
                self.fail_stream(cx, chunk, ChunkError::Disk { chunk, error: error.into() });
            }
        }
    }

    fn written_back(&mut self, cx: &mut Context, volume: u16, covered: &[Covered]) {
        for Covered { chunk, generation, length } in covered {
            let Some(replica) = self.replicas.get_mut(chunk) else { continue };
            if replica.volume != volume || replica.generation != *generation {
                // The replica was sealed or moved after the sync started.
                reached!("write_back.changed_meanwhile");
                self.write_back_later(cx, volume, *chunk, 0);
                continue;
            }
            if replica.stored() == Stored::Cached {
                reached!("write_back.doubted_meanwhile");
            } else if replica.unsealed.is_some() {
                replica.durable_to(*length);
                if let Some(stream) = replica.stream() {
                    stream.entry_is_durable = true;
                }
                if replica.logged.is_some() {
                    self.write_back_later(cx, volume, *chunk, 0);
                }
            } else if replica.stored() == Stored::Logged {
                if let Err(violation) = replica.mark_durable(*chunk) {
                    cx.report_violation(violation);
                    continue;
                }
                cx.counters.flushed += 1;
                self.forget_journaled_data(cx, volume, *chunk, SyncMode::NoSync);
            }
        }
    }

    /// Records that a replica's files may not be durable after a failed sync, so the journal must keep its
    /// data.
    pub(crate) fn mark_not_durable(&mut self, cx: &mut Context, volume: u16, chunk: ChunkId, error: &str) {
        let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.volume == volume) else { return };
        if replica.logged.is_none() {
            return;
        }
        replica.mark_cached();
        if let Some(stream) = replica.stream() {
            // Unacknowledged data may be lost too.
            stream.queue.clear();
            self.fail_stream(cx, chunk, ChunkError::Disk { chunk, error: error.into() });
        } else {
            self.flush_later(cx, chunk);
        }
    }
}
