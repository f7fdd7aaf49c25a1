//! Write-back of small writes: they become durable in the journal first, and in the chunk files later.
//!
//! Syncing the chunk file for every small record, and its directory entry and sidecar for every small file,
//! would cost about a dozen syncs. Instead, the journal logs the data along with READY. The data is also
//! written to the chunk file, and a seal writes the sidecar, but neither is synced. The order is: data synced
//! in the journal → READY → seal synced in the journal → the replica counts as sealed → one sync of the whole
//! volume → the journal forgets the replica. After a crash before the last step, recovery rewrites the chunk
//! file and the sidecar from the journal.
//!
//! A failed volume sync does not identify the affected files. Each sealed replica is then flushed
//! individually, which does. Each open replica accepts no more records, and its data is rewritten before it
//! is sealed.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;

use super::{Record, Waiter};
use crate::chunkserver::Chunkserver;
use crate::chunkserver::out::Then;
use crate::chunkserver::replica::{Replica, Stored};
use crate::config::ms;
use crate::disk::{DiskRequest, DiskResult};
use crate::error::ChunkError;
use crate::id::{ChunkId, Durability};
use crate::machine::Level;
use crate::reached;
use crate::time::Time;

/// Replica state that is durable only in the journal.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) enum Logged {
    /// The data of an unsealed replica, as offsets and bytes in ascending order.
    Pieces(Vec<(u64, Bytes)>),
    /// All journal records of a sealed replica.
    Sealed(Vec<Record>),
}

/// The state of a replica when a volume sync started.
#[derive(Clone, Copy, Debug, Hash)]
struct Covered {
    chunk: ChunkId,
    generation: u64,
    length: u64,
}

/// The replicas of one volume that are durable in the journal but possibly not in their files.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct WriteBack {
    chunks: BTreeSet<ChunkId>,
    /// The number of journaled bytes that await write-back.
    bytes: u64,
    due: Option<Time>,
    /// The replicas and the number of bytes that the in-flight sync covers.
    under_way: Option<(Vec<Covered>, u64)>,
}

impl WriteBack {
    /// Returns when the next volume sync may start.
    pub(in crate::chunkserver) fn wake(&self) -> Option<Time> {
        self.due.filter(|_| self.under_way.is_none())
    }
}

impl Replica {
    /// Retains journaled data until it is durable in the chunk file.
    pub(super) fn keep_logged(&mut self, offset: u64, bytes: Bytes) {
        match self.logged.as_deref_mut() {
            Some(Logged::Pieces(pieces)) => pieces.push((offset, bytes)),
            _ => self.logged = Some(Box::new(Logged::Pieces(alloc::vec![(offset, bytes)]))),
        }
    }

    /// Releases the journaled data below `end`. That data and the file's directory entry must be durable.
    pub(in crate::chunkserver) fn durable_to(&mut self, end: u64) {
        if let Some(Logged::Pieces(pieces)) = self.logged.as_deref_mut() {
            pieces.retain(|(offset, bytes)| offset + bytes.len() as u64 > end);
            if pieces.is_empty() {
                self.logged = None;
            }
        }
    }

    /// Returns the records of the retained data, for a rewritten journal.
    pub(super) fn logged_records(&self, chunk: ChunkId) -> Vec<Record> {
        let Some(Logged::Pieces(pieces)) = self.logged.as_deref() else { return Vec::new() };
        let record = |(offset, bytes): &(u64, Bytes)| {
            let (version, offset, bytes) = (self.version, *offset, bytes.clone());
            Record::Bytes { chunk, version, offset, bytes }
        };
        pieces.iter().map(record).collect()
    }
}

impl Chunkserver {
    /// Returns whether a replica's written but unacknowledged data may be journaled instead of syncing the
    /// chunk file.
    pub(in crate::chunkserver) fn may_log(&self, chunk: ChunkId) -> bool {
        let Some(replica) = self.replicas.get(&chunk).filter(|r| r.stored == Stored::Durable) else {
            return false;
        };
        let Some(unsealed) = replica.unsealed.as_ref() else { return false };
        let Some(stream) = unsealed.stream.as_ref() else { return false };
        let Some(bytes) = stream.small_bytes(replica.length) else { return false };
        let write_back = &self.volume(replica.volume).write_back;
        let waiting = write_back.bytes + write_back.under_way.as_ref().map_or(0, |(_, bytes)| *bytes);
        unsealed.grant.durability == Durability::Sync
            && bytes <= self.setup.config.small_write_bytes
            && waiting + bytes <= self.setup.config.journal_bytes / 2
    }

    /// Schedules a volume sync after `bytes` of a replica, or its seal, were journaled.
    pub(in crate::chunkserver) fn write_back_later(&mut self, volume: u16, chunk: ChunkId, bytes: u64) {
        let (config, now) = (&self.setup.config, self.now);
        let (many, later) = (config.journal_bytes / 4, now + ms(config.lazy_sync_ms));
        let write_back = &mut self.volume_mut(volume).write_back;
        write_back.chunks.insert(chunk);
        write_back.bytes += bytes;
        let due = if write_back.bytes > many { now } else { later };
        write_back.due = Some(write_back.due.map_or(due, |at| at.min(due)));
    }

    /// Starts a sync of the volume if one is due.
    pub(in crate::chunkserver) fn write_back_due(&mut self) {
        for index in 0..self.setup.volumes {
            let due = self.volume(index).write_back.wake();
            if due.is_some_and(|due| due <= self.now) && self.volume(index).is_ready() {
                self.write_back(index);
            }
        }
    }

    fn write_back(&mut self, index: u16) {
        let write_back = core::mem::take(&mut self.volume_mut(index).write_back);
        let covered = |chunk: &ChunkId| {
            let replica = self.replicas.get(chunk).filter(|r| r.volume == index && r.logged.is_some())?;
            let (generation, length) = (replica.generation, replica.length);
            // After a failed sync, another volume sync guarantees nothing for this replica.
            let is_sure = matches!(replica.stored, Stored::Durable | Stored::Logged);
            is_sure.then_some(Covered { chunk: *chunk, generation, length })
        };
        let covered: Vec<Covered> = write_back.chunks.iter().filter_map(covered).collect();
        if covered.is_empty() {
            return;
        }
        self.volume_mut(index).write_back.under_way = Some((covered, write_back.bytes));
        self.out.disk(DiskRequest::SyncAll { volume: index }, Then::VolumeSynced { volume: index });
    }

    pub(in crate::chunkserver) fn on_volume_synced(&mut self, index: u16, result: DiskResult) {
        let Some((covered, _)) = self.volume_mut(index).write_back.under_way.take() else { return };
        if !self.volume(index).is_ready() {
            return;
        }
        match result {
            Err(error) => {
                reached!("write_back.sync_failed");
                let text = alloc::format!(
                    "volume {index} could not be synced: {error}; syncing its files individually"
                );
                self.out.note(Level::Warn, text);
                // The failure may also concern data that was written after the sync started.
                let since = core::mem::take(&mut self.volume_mut(index).write_back.chunks);
                for chunk in covered.into_iter().map(|covered| covered.chunk).chain(since) {
                    self.doubt(index, chunk, &error.to_string());
                }
            }
            Ok(_) => self.written_back(index, &covered),
        }
    }

    fn written_back(&mut self, index: u16, covered: &[Covered]) {
        for Covered { chunk, generation, length } in covered {
            let Some(replica) = self.replicas.get_mut(chunk) else { continue };
            if replica.volume != index || replica.generation != *generation {
                // The replica was sealed or moved after the sync started.
                reached!("write_back.changed_meanwhile");
                self.write_back_later(index, *chunk, 0);
                continue;
            }
            if replica.stored == Stored::Cached {
                reached!("write_back.doubted_meanwhile");
            } else if replica.unsealed.is_some() {
                replica.durable_to(*length);
                if let Some(stream) = replica.stream() {
                    stream.created = true;
                }
                if replica.logged.is_some() {
                    self.write_back_later(index, *chunk, 0);
                }
            } else if replica.stored == Stored::Logged {
                replica.stored = Stored::Durable;
                replica.logged = None;
                // If the replica is damaged, that must stay in the journal.
                let known = replica.snapshot(*chunk);
                self.upkeep.flushed += 1;
                let records = [Record::Forget { chunk: *chunk }].into_iter().chain(known).collect();
                self.log(index, records, Waiter::Nobody, false);
            }
        }
    }

    /// Records that a replica's files may not be durable after a failed sync, so the journal must keep its
    /// data.
    pub(in crate::chunkserver) fn doubt(&mut self, index: u16, chunk: ChunkId, error: &str) {
        let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.volume == index) else { return };
        if replica.logged.is_none() {
            return;
        }
        replica.stored = Stored::Cached;
        if let Some(stream) = replica.stream() {
            // Unacknowledged data may be lost too.
            stream.queue.clear();
            self.fail_stream(chunk, ChunkError::Disk { chunk, error: error.into() });
        } else {
            self.flush_later(chunk);
        }
    }
}
