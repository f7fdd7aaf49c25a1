//! Settling: small writes are durable in the journal first, and in the files behind it.
//!
//! Syncing a chunk file for every small record, and its name and its sidecar for every small file, would cost a dozen syncs.
//! Instead the journal's record of what is READY carries the bytes. They are in the chunk file, too, and a seal writes the sidecar,
//! but nothing of that is synced. Order: bytes in the journal, synced → READY → … → the seal in the journal, synced → the replica counts as
//! sealed → … → one sync of the whole volume → the journal forgets it. A crash before the last step leaves bytes, name and sidecar in the journal: the next start writes them
//! again (`start/redo.rs`).
//!
//! A sync of the volume that fails does not say which files it was about. What was sealed is then synced on its own
//! (`orders/flush.rs`), which tells; what was open takes no more records, and its bytes are written again before it is sealed.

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

/// What only the journal has on stable storage.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) enum Logged {
    /// Of an unsealed replica: bytes with their places, in order.
    Pieces(Vec<(u64, Bytes)>),
    /// Of a sealed one: all that the journal says of it.
    Sealed(Vec<Record>),
}

/// A replica as it was when a sync of its volume began.
#[derive(Clone, Copy, Debug, Hash)]
struct Covered {
    chunk: ChunkId,
    generation: u64,
    length: u64,
}

/// One volume's replicas that the journal has and the files have not, for certain.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct WriteBack {
    chunks: BTreeSet<ChunkId>,
    /// How many of their bytes the journal has.
    bytes: u64,
    due: Option<Time>,
    /// What the sync under way covers, and how many bytes.
    under_way: Option<(Vec<Covered>, u64)>,
}

impl WriteBack {
    /// When the next sync of the volume may start.
    pub(in crate::chunkserver) fn wake(&self) -> Option<Time> {
        self.due.filter(|_| self.under_way.is_none())
    }
}

impl Replica {
    /// Takes bytes into the journal's care.
    pub(super) fn keep_logged(&mut self, offset: u64, bytes: Bytes) {
        match self.logged.as_deref_mut() {
            Some(Logged::Pieces(pieces)) => pieces.push((offset, bytes)),
            _ => self.logged = Some(Box::new(Logged::Pieces(alloc::vec![(offset, bytes)]))),
        }
    }

    /// The bytes below `end`, and the file's name, are on stable storage.
    pub(in crate::chunkserver) fn durable_to(&mut self, end: u64) {
        if let Some(Logged::Pieces(pieces)) = self.logged.as_deref_mut() {
            pieces.retain(|(offset, bytes)| offset + bytes.len() as u64 > end);
            if pieces.is_empty() {
                self.logged = None;
            }
        }
    }

    /// What the journal must be told again of the bytes in its care.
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
    /// Whether the journal can take what is written of a replica and not promised yet, instead of a sync of its file.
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

    /// The journal was given `bytes` of a replica, or the promise of a seal.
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
            // After a failed sync another one of all promises nothing.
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
                    "volume {index} could not be synced: {error}; its files are synced one by one"
                );
                self.out.note(Level::Warn, text);
                // Of what was written since it began, too, nobody knows whether it was about that.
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
                // It was sealed or moved meanwhile, after the sync began.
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
                // Whether it is damaged the journal is still to know.
                let known = replica.snapshot(*chunk);
                self.upkeep.flushed += 1;
                let records = [Record::Forget { chunk: *chunk }].into_iter().chain(known).collect();
                self.log(index, records, Waiter::Nobody, false);
            }
        }
    }

    /// What the disk has of a replica is not known any more; the journal has it.
    pub(in crate::chunkserver) fn doubt(&mut self, index: u16, chunk: ChunkId, error: &str) {
        let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.volume == index) else { return };
        if replica.logged.is_none() {
            return;
        }
        replica.stored = Stored::Cached;
        if let Some(stream) = replica.stream() {
            // Bytes that are not promised yet may be lost, too.
            stream.queue.clear();
            self.fail_stream(chunk, ChunkError::Disk { chunk, error: error.into() });
        } else {
            self.flush_later(chunk);
        }
    }
}
