//! Sealing (chunk protocol, rules 8 and 9): makes an unsealed replica immutable.
//!
//! With `sync` durability the order is: data synced → sidecar written, synced and renamed into place,
//! directory synced → surplus bytes truncated and synced → the journal forgets the replica. The sidecar's
//! rename is the commit point. Until it is durable, the replica is the unsealed one that voted, and nothing
//! has been truncated. Afterwards the replica is sealed, and recovery truncates what the sidecar does not
//! cover.
//!
//! With `async` durability the same steps run without syncs, the sidecar is provisional, and a later flush
//! makes both files durable. A replica whose data is in the journal is also sealed without syncing its files,
//! and the journal forgets it once a volume sync has made them durable.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;

use super::job::{Event, Job, Waits, Work};
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::write_back::Logged;
use crate::chunkserver::journal::{Record, Waiter};
use crate::chunkserver::replica::sidecar::{Sidecar, whole_crc};
use crate::chunkserver::replica::{Replica, Stored};
use crate::chunkserver::volume::{data_of, names};
use crate::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use crate::id::{ChunkId, ChunkVersion, Durability};
use crate::machine::Level;
use crate::message::{FromServer, ReplicaReport, ReplicaState, SealedChunk};
use crate::payload::BLOCK_BYTES;
use crate::reached;

/// A job that seals a replica.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Sealing {
    pub(in crate::chunkserver) job: Job,
    sealed: SealedChunk,
    /// The replica is sealed in the page cache and flushed later.
    lazy: bool,
    /// The journal holds the replica's data and seal until its files are durable.
    logged: bool,
    /// Block checksums of the sidecar.
    table: Vec<u32>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the stream's in-flight disk operations.
    Quieting,
    /// Syncing the chunk file, if needed.
    Syncing,
    /// Reading the block that the seal truncates, to compute its checksum.
    ReadingCut,
    /// Writing the sidecar and truncating the file.
    Finishing,
    /// Journaling the seal of a replica whose data is in the journal.
    Logging,
}

impl Work for Sealing {
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits> {
        let (chunk, sealed) = (self.job.chunk, self.sealed);
        if server.replicas.get(&chunk).is_none_or(|r| r.state == ReplicaState::Damaged) {
            return None;
        }
        match (self.phase, event) {
            (Phase::Quieting, _) => server.sync_sealed(self),
            (Phase::ReadingCut, Event::Disk { result }) => match data_of(result) {
                Ok(payload) if payload.len() == sealed.length % BLOCK_BYTES => {
                    server.write_sidecar(self, Some(payload.crc()))
                }
                Ok(_) => {
                    reached!("seal.file_cut_short");
                    server.seal_failed(chunk, "its file is shorter than the acknowledged length")
                }
                Err(DiskError::NotFound) => server.seal_file_gone(chunk),
                Err(error) => server.seal_later(chunk, &error.to_string()),
            },
            (Phase::Logging, Event::Journalled) => server.finish_seal(self),
            (_, Event::Disk { result }) => server.seal_script(self, Some(result)),
            _ => Some(Waits),
        }
    }

    fn is_quieting(&self) -> bool {
        self.phase == Phase::Quieting
    }
}

impl Chunkserver {
    pub(super) fn start_seal(
        &mut self,
        mut job: Job,
        base: ChunkVersion,
        sealed: SealedChunk,
    ) -> Option<Sealing> {
        let chunk = sealed.chunk;
        let Some(replica) = self.replicas.get(&chunk) else {
            reached!("seal.absent");
            self.tell_gone(chunk, sealed.version, None);
            return None;
        };
        job.volume = replica.volume;
        let fence = replica.unsealed.as_ref().and_then(|u| u.fence);
        let unsealed_at_base = replica.unsealed.is_some() && replica.version == base;
        if !unsealed_at_base
            || fence.is_some_and(|f| f > base)
            || replica.state == ReplicaState::Damaged
            || !self.volume(job.volume).is_ready()
        {
            // The replica is already sealed (perhaps differently), newer than the order, or unusable. The
            // report says which.
            reached!("seal.not_at_base");
            self.tell_changed(chunk);
            return None;
        }
        let mut seal =
            Sealing { job, sealed, lazy: false, logged: false, table: Vec::new(), phase: Phase::Quieting };
        if self.stop_for_good(chunk, base) {
            seal.on_event(self, Event::Quiet)?;
        } else {
            reached!("seal.waits_for_stream");
        }
        Some(seal)
    }

    fn sync_sealed(&mut self, seal: &mut Sealing) -> Option<Waits> {
        let (chunk, volume, length) = (seal.job.chunk, seal.job.volume, seal.sealed.length);
        seal.phase = Phase::Syncing;
        // Data acknowledged with `sync` durability is already durable, so another sync would only add a
        // chance to fail.
        let relaxed = self.is_async(chunk);
        seal.lazy = relaxed && (self.is_inherited(chunk) || self.may_flush_later(volume, length));
        if length == 0 {
            // The replica may have been fenced before its file was created.
            reached!("seal.empty");
            self.empty_file(&mut seal.job, !seal.lazy);
        }
        seal.logged = self.is_all_logged(chunk, length);
        if !seal.logged {
            self.write_back_alone(&mut seal.job);
        }
        if !self.secure_written(&mut seal.job) && relaxed && !seal.lazy {
            seal.job.script.step(DiskRequest::Sync(names::data(volume, self.cluster, chunk)));
        }
        self.seal_script(seal, None)
    }

    /// Returns whether the journal durably holds everything that recovery would need to redo a seal at this
    /// length.
    fn is_all_logged(&self, chunk: ChunkId, length: u64) -> bool {
        let Some(replica) = self.replicas.get(&chunk) else { return false };
        let is_fenced = replica.unsealed.as_ref().is_some_and(|u| u.stream.is_none() && u.fence_logged);
        replica.logged.is_some() && replica.stored == Stored::Durable && is_fenced && replica.length == length
    }

    /// Adds the steps that create an empty chunk file.
    pub(super) fn empty_file(&self, job: &mut Job, sync: bool) {
        let Job { chunk, volume, ref mut script, .. } = *job;
        script.step(DiskRequest::MakeDir(names::dir(volume, chunk)));
        script.step(DiskRequest::SyncDir(DiskPath::new(volume, "chunks")));
        let path = names::data(volume, self.cluster, chunk);
        script.step(DiskRequest::Write { path, offset: 0, data: Vec::new(), create: true });
        if sync {
            // Recovery would treat a sidecar without its data file as damage.
            script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
    }

    /// Adds the steps that write an unsealed replica's journaled data to its chunk file and sync it.
    pub(super) fn write_back_alone(&self, job: &mut Job) {
        let Job { chunk, volume, ref mut script, .. } = *job;
        let logged = self.replicas.get(&chunk).and_then(|replica| replica.logged.as_deref());
        let Some(Logged::Pieces(pieces)) = logged else { return };
        reached!("write_back.alone");
        let path = names::data(volume, self.cluster, chunk);
        for (offset, bytes) in pieces {
            let (path, offset, data) = (path.clone(), *offset, alloc::vec![bytes.clone()]);
            script.step(DiskRequest::Write { path, offset, data, create: false });
        }
        script.step(DiskRequest::Sync(path));
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
    }

    /// Releases the replica's journaled data after the steps of `write_back_alone` have succeeded.
    pub(super) fn written_back_alone(&mut self, chunk: ChunkId) {
        if let Some(replica) = self.replicas.get_mut(&chunk)
            && let Some(Logged::Pieces(_)) = replica.logged.as_deref()
        {
            replica.logged = None;
            replica.stored = Stored::Durable;
        }
    }

    fn seal_script(&mut self, seal: &mut Sealing, result: Option<DiskResult>) -> Option<Waits> {
        let (chunk, volume) = (seal.job.chunk, seal.job.volume);
        let syncs = seal.phase == Phase::Syncing;
        match self.run_script(&mut seal.job, result) {
            Ok(false) => Some(Waits),
            Ok(true) if syncs => self.seal_synced(seal),
            Ok(true) if seal.logged => {
                seal.phase = Phase::Logging;
                let records = alloc::vec![Record::Sealed { sealed: seal.sealed }];
                self.log(volume, records, seal.job.waiter(), true);
                Some(Waits)
            }
            Ok(true) => self.finish_seal(seal),
            // A retry would fail again, and the running job would keep every block report from checking the
            // file.
            Err(DiskError::NotFound)
                if seal.job.script.is_about(&names::data(volume, self.cluster, chunk)) =>
            {
                self.seal_file_gone(chunk)
            }
            Err(error) if syncs && !seal.lazy && self.is_async(chunk) => {
                reached!("seal.sync_failed");
                self.seal_failed(chunk, &format!("its bytes can't be synced: {error}"))
            }
            Err(error) => {
                self.cut_to_sealed(seal);
                self.seal_later(chunk, &error.to_string())
            }
        }
    }

    /// Shortens the replica after a failed seal. The sidecar may be in place and the file truncated, so bytes
    /// beyond the sealed length may be gone.
    fn cut_to_sealed(&mut self, seal: &mut Sealing) {
        let replica = self.replicas.get_mut(&seal.job.chunk);
        let Some(replica) = replica.filter(|_| seal.phase == Phase::Finishing) else { return };
        replica.length = seal.sealed.length;
        if let Some(unsealed) = replica.unsealed.as_mut() {
            unsealed.crcs = core::mem::take(&mut seal.table);
        }
    }

    /// Returns whether an earlier process left the data in the page cache. A sync then guarantees nothing
    /// unless the data is rewritten.
    fn is_inherited(&self, chunk: ChunkId) -> bool {
        self.replicas.get(&chunk).is_some_and(|r| r.stored == Stored::Inherited)
    }

    fn is_async(&self, chunk: ChunkId) -> bool {
        let unsealed = self.replicas.get(&chunk).and_then(|r| r.unsealed.as_ref());
        unsealed.is_some_and(|u| u.grant.durability == Durability::Async)
    }

    /// Continues after any required sync by comparing the replica with the sealed length.
    fn seal_synced(&mut self, seal: &mut Sealing) -> Option<Waits> {
        let (chunk, volume, sealed) = (seal.job.chunk, seal.job.volume, seal.sealed);
        if !seal.logged {
            self.written_back_alone(chunk);
        }
        // The sidecar is about to supersede these records, so nothing waits for them. They are logged in case
        // writing the sidecar fails.
        let records = self.end_stream(chunk);
        self.log(volume, records, Waiter::Nobody, false);
        let replica = self.replicas.get(&chunk)?;
        if replica.length < sealed.length {
            reached!("seal.short_replica");
            self.mark_behind(chunk, sealed.length);
            return None;
        }
        if replica.length > sealed.length && sealed.length % BLOCK_BYTES != 0 {
            reached!("seal.cut_in_block");
            let path = names::data(volume, self.cluster, chunk);
            let offset = sealed.length / BLOCK_BYTES * BLOCK_BYTES;
            let length = (sealed.length - offset) as u32;
            seal.phase = Phase::ReadingCut;
            return self.job_disk(&seal.job, DiskRequest::Read { path, offset, length });
        }
        self.write_sidecar(seal, None)
    }

    fn write_sidecar(&mut self, seal: &mut Sealing, last: Option<u32>) -> Option<Waits> {
        let Sealing { job: Job { chunk, volume, ref mut script, .. }, sealed, lazy, logged, .. } = *seal;
        let is_synced = !lazy && !logged;
        let mut blocks = self.replicas.get(&chunk)?.unsealed.as_ref()?.crcs.clone();
        match last {
            Some(crc) => {
                blocks.truncate((sealed.length / BLOCK_BYTES) as usize);
                blocks.push(crc);
            }
            None => blocks.truncate(sealed.length.div_ceil(BLOCK_BYTES) as usize),
        }
        if whole_crc(&blocks, sealed.length) != Some(sealed.crc) {
            reached!("seal.other_bytes");
            return self.seal_failed(chunk, "its data does not match the sealed checksum");
        }
        let cluster = self.cluster;
        let unsynced = (!is_synced).then_some(self.setup.boot);
        let sidecar = Sidecar { cluster, sealed, blocks, unsynced, journaled: logged };
        let path = names::data(volume, cluster, chunk);
        if logged {
            // Write the sidecar in place: the journal can restore a torn one.
            let (path, data) =
                (names::meta(volume, cluster, chunk), alloc::vec![Bytes::from(sidecar.encode())]);
            script.step(DiskRequest::Write { path, offset: 0, data, create: true });
            if self.replicas.get(&chunk)?.unsealed.as_ref()?.has_surplus {
                script.step(DiskRequest::Truncate {
                    path: names::data(volume, cluster, chunk),
                    length: sealed.length,
                });
            }
            seal.table = sidecar.blocks;
            seal.phase = Phase::Finishing;
            return self.seal_script(seal, None);
        }
        let new = sidecar.stage(script, volume, is_synced);
        script.step(DiskRequest::Rename { from: new, to: names::meta(volume, cluster, chunk) });
        if is_synced {
            script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
        script.step(DiskRequest::Truncate { path: path.clone(), length: sealed.length });
        if is_synced {
            script.step(DiskRequest::Sync(path));
        }
        seal.table = sidecar.blocks;
        seal.phase = Phase::Finishing;
        self.seal_script(seal, None)
    }

    fn finish_seal(&mut self, seal: &mut Sealing) -> Option<Waits> {
        let (chunk, volume) = (seal.job.chunk, seal.job.volume);
        let is_doubted = seal.logged && self.replicas.get(&chunk).is_some_and(|r| r.stored == Stored::Cached);
        let stored = match seal.lazy {
            true if self.is_inherited(chunk) => Stored::Inherited,
            true => Stored::Cached,
            false if is_doubted => Stored::Cached,
            false if seal.logged => Stored::Logged,
            false => Stored::Durable,
        };
        let sealed = Record::Sealed { sealed: seal.sealed };
        let promise = self.replicas.get(&chunk).filter(|_| seal.logged).map(|r| {
            let mut records = r.snapshot(chunk);
            records.push(sealed);
            records
        });
        self.become_sealed(volume, &seal.sealed, core::mem::take(&mut seal.table), stored);
        if let Some(promise) = promise {
            reached!("seal.journaled");
            if let Some(replica) = self.replicas.get_mut(&chunk) {
                replica.logged = Some(Box::new(Logged::Sealed(promise)));
            }
            self.write_back_later(volume, chunk, 0);
            return None;
        }
        // No sync is needed: the sidecar already supersedes the journal's records of the unsealed replica.
        self.log(volume, alloc::vec![Record::Forget { chunk }], Waiter::Nobody, false);
        None
    }

    /// Registers a sealed replica whose files are in place, and reports it to the master.
    pub(super) fn become_sealed(
        &mut self,
        volume: u16,
        sealed: &SealedChunk,
        table: Vec<u32>,
        stored: Stored,
    ) {
        let chunk = sealed.chunk;
        let generation = self.next_generation();
        self.volume_mut(volume).dirs.insert(chunk.0 as u8);
        self.openings.open.remove(&chunk);
        self.replicas.insert(chunk, Replica::sealed(volume, generation, sealed, stored));
        self.flush_later(chunk);
        self.tables.put(chunk, table);
        self.tell_changed(chunk);
    }

    fn seal_failed(&mut self, chunk: ChunkId, why: &str) -> Option<Waits> {
        self.mark_damaged(chunk, why);
        None
    }

    /// Marks the replica as damaged because its file was removed from outside while the server was running.
    fn seal_file_gone(&mut self, chunk: ChunkId) -> Option<Waits> {
        reached!("seal.file_gone");
        self.seal_failed(chunk, "its file is gone")
    }

    /// Abandons the seal after a disk error. The acknowledged data is unaffected, so the replica stays fenced
    /// and the master repeats the order. Unacknowledged data may be lost and is discarded.
    fn seal_later(&mut self, chunk: ChunkId, why: &str) -> Option<Waits> {
        reached!("seal.put_off");
        if let Some(stream) = self.replicas.get_mut(&chunk).and_then(|r| r.stream())
            && !stream.queue.is_empty()
        {
            reached!("seal.lets_go");
            stream.queue.clear();
        }
        self.end_stream(chunk);
        if let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.logged.is_some()) {
            // After a failed sync, a later volume sync would find no dirty pages and falsely succeed.
            replica.stored = Stored::Cached;
        }
        self.out.note(Level::Warn, format!("{chunk} can't be sealed yet: {why}"));
        None
    }

    /// Reports to the master that this server does not have the replica.
    pub(in crate::chunkserver) fn tell_gone(
        &mut self,
        chunk: ChunkId,
        version: ChunkVersion,
        volume: Option<u16>,
    ) {
        let volume = volume.map_or_else(Default::default, |index| self.volume(index).identity.volume);
        let state = ReplicaState::Gone;
        let report = ReplicaReport { chunk, volume, version, length: 0, crc: 0, state };
        self.tell_master(FromServer::ReplicaChanged(report));
    }
}
