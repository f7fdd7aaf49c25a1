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

use super::Stream;
use crate::access::Tokens;
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::Waiter;
use crate::chunkserver::out::Then;
use crate::chunkserver::replica::{Replica, Stored, Unsealed};
use crate::chunkserver::volume::names;
use crate::config::MAX_CHUNK_BYTES;
use crate::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use crate::error::ChunkError;
use crate::id::{ChunkId, ChunkVersion, Durability, Peer, WriterId};
use crate::machine::Level;
use crate::message::{AppendMessage, Grant, ReplicaState, WriterMark};
use crate::payload::{MAX_PAYLOAD, Payload, pieces};
use crate::reached;

/// The maximum number of in-flight records per chunk. Without it, tiny records would use far more memory than
/// the window allows in bytes.
const STAGED_MAX: usize = 16 * 1024;

/// A record to be appended to a chunk.
#[derive(Debug)]
pub(in crate::chunkserver) struct Incoming {
    pub(in crate::chunkserver) writer: WriterId,
    pub(in crate::chunkserver) record: u64,
    /// For a file's tail: the batches that end with this record. If the list is empty, the next record
    /// continues the same batch.
    pub(in crate::chunkserver) marks: Option<Vec<WriterMark>>,
    pub(in crate::chunkserver) payload: Payload,
}

impl Chunkserver {
    pub(in crate::chunkserver) fn on_open(
        &mut self,
        from: Peer,
        grant: Grant,
        position: u8,
        writer: WriterId,
    ) {
        let (chunk, version) = (grant.chunk, grant.version);
        let admitted = self.admit_writer(&from, &grant, position);
        match admitted.and_then(|()| self.check_open(&grant, position)) {
            Ok(volume) => self.open_replica(from, grant, position, writer, volume),
            Err(error) => self.send_failed(from, chunk, version, error),
        }
    }

    /// Checks that the grant names this incarnation of the server and that the chunk can be opened. Returns
    /// the volume's index.
    pub(super) fn check_open(&self, grant: &Grant, position: u8) -> Result<u16, ChunkError> {
        let (chunk, asked) = (grant.chunk, grant.version);
        let Some(session) = self.master.session.id().filter(|_| !self.stopping) else {
            return Err(ChunkError::NotReady("not registered with a master".into()));
        };
        let members = grant.members.len();
        let sane = members == grant.addresses.len()
            && (1..=members).contains(&usize::from(grant.quorum))
            && members <= usize::from(crate::config::MAX_REPLICATION)
            && grant.capacity <= MAX_CHUNK_BYTES
            && chunk.0 < 1 << 62
            && asked.0 < u32::MAX;
        let Some(member) = grant.members.get(usize::from(position)).filter(|_| sane) else {
            return Err(ChunkError::OutOfBounds(chunk));
        };
        if member.server != self.server || grant.cluster != self.cluster || member.session != session {
            reached!("append.open_of_another_session");
            return Err(ChunkError::WrongIncarnation(chunk));
        }
        let volume = self.volume_index(member.volume).ok_or(ChunkError::WrongIncarnation(chunk))?;
        if !member.incarnation().stands(grant.durability, self.incarnation(volume)) {
            return Err(ChunkError::WrongIncarnation(chunk));
        }
        if self.openings.tombstones.get(&chunk).is_some_and(|t| t.version >= asked) {
            reached!("append.tombstone_refused");
            return Err(ChunkError::Fenced { chunk, version: asked });
        }
        if self.openings.tails.contains_key(&chunk) && !self.replicas.contains_key(&chunk) {
            // The tail was opened here before, and has since been sealed and dropped. An upload's writer
            // would notice that on completion, but an appender would be told that its record is in the file.
            reached!("append.tail_gone");
            return Err(ChunkError::Fenced { chunk, version: asked });
        }
        if let Some(replica) = self.replicas.get(&chunk) {
            reached!("append.opened_twice");
            return Err(ChunkError::WrongVersion { chunk, asked, have: replica.version });
        }
        if self.orders.jobs.is_running(chunk) {
            return Err(ChunkError::Busy(format!("{chunk} is being changed")));
        }
        if !self.volume(volume).accepts() {
            return Err(ChunkError::NotReady("volume is not ready".into()));
        }
        if self.room(volume) < grant.capacity {
            return Err(ChunkError::NoSpace);
        }
        Ok(volume)
    }

    pub(super) fn open_replica(
        &mut self,
        from: Peer,
        grant: Grant,
        position: u8,
        writer: WriterId,
        volume: u16,
    ) {
        let chunk = grant.chunk;
        let downstream = grant.addresses.get(usize::from(position) + 1).cloned().map(Peer::Dial);
        if let Some(next) = &downstream {
            let (grant, position) = (grant.clone(), position + 1);
            let message = match writer {
                WriterId::MANY => AppendMessage::OpenTail { grant, position },
                _ => AppendMessage::Open { grant, position, writer },
            };
            self.out.send(next.clone(), message);
        }
        if let Some(session) = self.master.session.id().filter(|_| writer == WriterId::MANY) {
            self.openings.tails.insert(chunk, session);
        }
        // The tokens are no longer needed.
        let grant = Grant { tokens: Tokens::default(), ..grant };
        let generation = self.next_generation();
        let stream = Stream::new(from, downstream, grant.members.len());
        let unsealed = Unsealed::new(grant, position, writer, Some(stream));
        self.replicas.insert(chunk, Replica::open(volume, generation, unsealed));
        self.openings.open.insert(chunk);
        self.touch(chunk);
        self.spend_files(volume);
        let known = self.volume(volume).dirs.contains(&(chunk.0 as u8));
        self.create_step(chunk, generation, if known { 2 } else { 0 });
    }

    /// Runs one step of creating the chunk file: create its directory (0), sync the parent (1), create the
    /// file (2), sync the directory (3).
    fn create_step(&mut self, chunk: ChunkId, generation: u64, step: u8) {
        let Some(replica) = self.replicas.get(&chunk) else { return };
        let volume = replica.volume;
        let request = match step {
            0 => DiskRequest::MakeDir(names::dir(volume, chunk)),
            1 => DiskRequest::SyncDir(DiskPath::new(volume, "chunks")),
            2 => DiskRequest::Write {
                path: names::data(volume, self.cluster, chunk),
                offset: 0,
                data: Vec::new(),
                create: true,
            },
            _ => DiskRequest::SyncDir(names::dir(volume, chunk)),
        };
        if let Some(stream) = self.stream(chunk, generation) {
            stream.busy += 1;
            self.out.disk(request, Then::Created { chunk, generation, step });
        }
    }

    pub(in crate::chunkserver) fn on_created(
        &mut self,
        chunk: ChunkId,
        generation: u64,
        step: u8,
        result: DiskResult,
    ) {
        if !self.op_ended(chunk, generation, result, matches!(step, 1 | 3)) {
            return;
        }
        let Some(replica) = self.replicas.get_mut(&chunk) else { return };
        let volume = replica.volume;
        let sync = replica.unsealed.as_ref().is_some_and(|u| u.grant.durability == Durability::Sync);
        match step {
            0 => self.create_step(chunk, generation, 1),
            1 => {
                self.volume_mut(volume).dirs.insert(chunk.0 as u8);
                self.create_step(chunk, generation, 2);
            }
            2 => {
                let Some(stream) = replica.stream() else { return };
                stream.made = true;
                stream.created = !sync;
                if !stream.created && (stream.has_large() || self.setup.config.small_write_bytes == 0) {
                    self.name_file(chunk, generation);
                }
                self.start_writes(chunk, generation);
            }
            _ => {
                if let Some(stream) = replica.stream() {
                    stream.created = true;
                }
                self.advance(chunk, generation);
            }
        }
        self.note_quiet(chunk);
    }

    /// Syncs the file's directory entry, unless that has been started already.
    fn name_file(&mut self, chunk: ChunkId, generation: u64) {
        if let Some(stream) = self.stream(chunk, generation).filter(|s| !s.naming) {
            stream.naming = true;
            self.create_step(chunk, generation, 3);
        }
    }

    /// Handles [`AppendMessage::Data`] and [`AppendMessage::Merged`].
    pub(in crate::chunkserver) fn on_data(
        &mut self,
        from: &Peer,
        (chunk, version): (ChunkId, ChunkVersion),
        committed: u64,
        incoming: Incoming,
    ) {
        let Some(replica) = self.replicas.get_mut(&chunk) else {
            return self.send_failed(from.clone(), chunk, version, ChunkError::UnknownChunk(chunk));
        };
        let have = replica.version;
        let Some(unsealed) = replica.unsealed.as_mut().filter(|_| have == version) else {
            let error = ChunkError::WrongVersion { chunk, asked: version, have };
            return self.send_failed(from.clone(), chunk, version, error);
        };
        let is_anothers = unsealed.writer != incoming.writer;
        let stream = unsealed.stream.as_mut();
        let stream = stream.filter(|s| !s.stopped && s.upstream == *from && s.gate.is_none() && !is_anothers);
        let Some(stream) = stream else {
            let error = ChunkError::Fenced { chunk, version };
            return self.send_failed(from.clone(), chunk, version, error);
        };
        // The primary determines the committed length itself, and ignores the writer's claim.
        if unsealed.position > 0 {
            stream.committed = stream.committed.max(committed.min(stream.staged_end));
        }
        if incoming.record < stream.next_record {
            reached!("append.duplicate_record");
            return self.acknowledge_again(chunk);
        }
        self.take_record(chunk, incoming);
    }

    /// Validates the next record, and then stages, forwards and writes it.
    pub(super) fn take_record(&mut self, chunk: ChunkId, incoming: Incoming) {
        let window = self.setup.config.append_window_bytes;
        let small = self.setup.config.small_write_bytes;
        let Incoming { writer, record, marks, payload } = incoming;
        let Some(replica) = self.replicas.get_mut(&chunk) else { return };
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
        } else if !shaped || payload.offset != stream.staged_end || payload.len() > capacity - payload.offset
        {
            Some(ChunkError::OutOfBounds(chunk))
        } else if window_from - ready > window
            || stream.queue.len().max(stream.uncommitted.len()) >= STAGED_MAX
        {
            reached!("append.window_full");
            Some(ChunkError::Busy(format!("{chunk}: append window is full")))
        } else {
            None
        };
        if let Some(error) = error {
            return self.fail_stream(chunk, error);
        }
        stream.stage(record, marks.clone(), &payload, small);
        self.upkeep.traffic.written_bytes += payload.len();
        if unsealed.position == 0 {
            stream.uncommitted.push_back((record, payload.end()));
        }
        if let Some(next) = stream.downstream.clone().filter(|_| stream.passing) {
            let committed = stream.committed;
            let message = match marks {
                Some(marks) => AppendMessage::Merged { chunk, version, record, committed, marks, payload },
                None => AppendMessage::Data { chunk, version, writer, record, committed, payload },
            };
            self.out.send(next, message);
        }
        let generation = replica.generation;
        self.start_writes(chunk, generation);
    }

    /// Starts writing the staged records, if the file has been created.
    fn start_writes(&mut self, chunk: ChunkId, generation: u64) {
        let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.generation == generation) else {
            return;
        };
        let path = names::data(replica.volume, self.cluster, chunk);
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
            self.out.disk(request, Then::Appended { chunk, generation, record });
        }
    }

    pub(in crate::chunkserver) fn on_appended(
        &mut self,
        chunk: ChunkId,
        generation: u64,
        record: u64,
        result: DiskResult,
    ) {
        if !self.op_ended(chunk, generation, result, false) {
            return;
        }
        if let Some(stream) = self.stream(chunk, generation) {
            for staged in stream.queue.iter_mut().filter(|s| s.record == record) {
                staged.written = true;
            }
            self.advance(chunk, generation);
        }
        self.note_quiet(chunk);
    }

    /// Starts the next step toward READY for the written data: a sync or a journal record.
    fn advance(&mut self, chunk: ChunkId, generation: u64) {
        let is_logged = self.may_log(chunk);
        let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.generation == generation) else {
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
            let records = self.absorb(chunk, end, true);
            self.note_growth(chunk);
            self.log(volume, records, Waiter::Ready { chunk, generation, end }, true);
        } else if !stream.created {
            self.name_file(chunk, generation);
        } else if sync {
            if !stream.syncing {
                stream.syncing = true;
                stream.busy += 1;
                let path = names::data(volume, self.cluster, chunk);
                self.out.disk(DiskRequest::Sync(path), Then::AppendSynced { chunk, generation, end });
            }
        } else {
            let records = self.absorb(chunk, end, false);
            self.note_growth(chunk);
            self.log(volume, records, Waiter::Ready { chunk, generation, end }, sync);
        }
    }

    pub(in crate::chunkserver) fn on_append_synced(
        &mut self,
        chunk: ChunkId,
        generation: u64,
        end: u64,
        result: DiskResult,
    ) {
        if let Some(stream) = self.stream(chunk, generation) {
            stream.syncing = false;
        }
        if !self.op_ended(chunk, generation, result, true) {
            return;
        }
        let Some(replica) = self.replicas.get_mut(&chunk) else { return };
        let volume = replica.volume;
        if replica.stored == Stored::Durable {
            replica.durable_to(end);
        }
        let records = self.absorb(chunk, end, false);
        self.note_growth(chunk);
        if !records.is_empty() && self.volume(volume).is_ready() {
            self.log(volume, records, Waiter::Ready { chunk, generation, end }, true);
        }
        self.advance(chunk, generation);
        self.note_quiet(chunk);
    }

    /// Excludes the chunk from a running block report scan, whose listing may show less than the new
    /// acknowledged length.
    pub(in crate::chunkserver) fn note_growth(&mut self, chunk: ChunkId) {
        self.touch(chunk);
    }

    /// Accounts for a completed disk operation of a stream. Returns false if it failed or the replica has
    /// changed since.
    fn op_ended(&mut self, chunk: ChunkId, generation: u64, result: DiskResult, sync: bool) -> bool {
        let Some(stream) = self.stream(chunk, generation) else { return false };
        stream.busy -= 1;
        let Err(error) = result else { return true };
        if error == DiskError::NoSpace {
            // The acknowledged data is untouched, so the replica can still vote. A later sync would not
            // recover what a failed one lost.
            reached!("append.disk_full");
            if sync {
                stream.queue.clear();
            }
            self.fail_stream(chunk, ChunkError::NoSpace);
            if let Some(volume) = self.replicas.get(&chunk).map(|replica| replica.volume).filter(|_| sync) {
                // The failed sync may also have lost small writes that were acknowledged from the journal, so
                // the journal must keep them.
                self.doubt(volume, chunk, &error.to_string());
            }
        } else {
            self.fail_stream(chunk, ChunkError::Disk { chunk, error: error.to_string() });
            if error == DiskError::NotFound {
                // The file was removed from outside, and the acknowledged data with it.
                reached!("append.file_gone");
                self.mark_damaged(chunk, "its file is gone");
            } else if sync {
                // The state on disk is unknown, including the last block of the acknowledged prefix. A failed
                // sync is never retried.
                reached!("append.sync_error");
                self.mark_damaged(chunk, &error.to_string());
            } else {
                // The write was beyond the acknowledged prefix, which is unaffected, so the replica can still
                // vote.
                reached!("append.disk_error");
            }
        }
        self.note_quiet(chunk);
        false
    }

    /// Stops the stream and reports the error to its writers.
    pub(in crate::chunkserver) fn fail_stream(&mut self, chunk: ChunkId, error: ChunkError) {
        let Some(replica) = self.replicas.get_mut(&chunk) else { return };
        let version = replica.version;
        let Some(stream) = replica.stream().filter(|s| !s.stopped) else { return };
        let (upstream, gate) = (stream.upstream.clone(), stream.gate.take());
        stream.stop();
        self.out.note(Level::Info, format!("{chunk} {version}: stream stopped: {error}"));
        match gate {
            Some(gate) => self.close_gate(chunk, version, &gate, &error),
            None => self.send_failed(upstream, chunk, version, error),
        }
    }

    pub(super) fn send_failed(&mut self, to: Peer, chunk: ChunkId, version: ChunkVersion, error: ChunkError) {
        let server = self.server;
        self.out.send(to, AppendMessage::Failed { chunk, version, server, error });
    }

    /// Resumes a job that waits for a stopped stream, if the stream's last disk operation has completed.
    fn note_quiet(&mut self, chunk: ChunkId) {
        let quiet = |s: &mut Stream| s.stopped && s.busy == 0;
        if self.replicas.get_mut(&chunk).and_then(|r| r.stream()).is_none_or(quiet) {
            self.on_quiet(chunk);
        }
    }

    /// Returns the replica's stream if its generation matches.
    pub(in crate::chunkserver) fn stream(&mut self, chunk: ChunkId, generation: u64) -> Option<&mut Stream> {
        self.replicas.get_mut(&chunk).filter(|r| r.generation == generation)?.stream()
    }

    /// Returns whether a replica accepts appends.
    pub(in crate::chunkserver) fn is_open(&self, chunk: ChunkId) -> bool {
        self.replicas.get(&chunk).is_some_and(|r| r.state == ReplicaState::Open)
    }
}
