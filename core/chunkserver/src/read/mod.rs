//! Serves reads. Whole blocks are read and verified against their checksums, and only then trimmed to the
//! requested range.
//!
//! Corrupt data is never served: the reader gets `DataCorrupt`, and the replica is marked as damaged and
//! reported to the master.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

use super::context::Context;
use super::event::Event;
use super::out::{Continuation, PartId};
use super::replica::Replica;
use super::replica::blocks::first_bad_block;
use super::request::ReadRequest;
use super::store::Store;
use super::volume::{names, read_payload};
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, Peer};
use cairn_core_types::invariant_violated;
use cairn_core_types::limits::SCAN_READ_BYTES;
use cairn_core_types::message::{ReadMessage, ReplicaState};
use cairn_core_types::payload::{BLOCK_BYTES, MAX_PAYLOAD, Payload};
use cairn_core_types::reached;

/// The components that a caller needs in order to start local reads.
pub(super) struct ReadContext<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) store: &'a mut Store,
    pub(super) reads: &'a mut Reads,
}

/// A read in flight.
#[derive(Clone, Debug, Hash)]
struct Read {
    /// `None` if a degraded read on this chunkserver needs the bytes.
    peer: Option<Peer>,
    read: u64,
    chunk: ChunkId,
    generation: u64,
    offset: u64,
    length: u64,
    /// The replica's length when the read started. An open replica may grow during the read.
    replica_length: u64,
    checksums: Arc<Vec<u32>>,
    parts: Vec<Option<Payload>>,
}

impl Read {
    fn new(peer: Option<Peer>, request: ReadRequest, replica: &Replica) -> Read {
        Read {
            peer,
            read: request.read,
            chunk: request.chunk,
            generation: replica.generation,
            offset: request.offset,
            length: u64::from(request.length),
            replica_length: replica.length,
            checksums: Arc::default(),
            parts: Vec::new(),
        }
    }
}

/// All reads in flight.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Reads {
    in_flight: BTreeMap<u64, Read>,
    /// The number of reads in flight on each connection.
    per_connection: BTreeMap<Peer, u32>,
}

impl Reads {
    pub(super) fn len(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn readers(&self) -> usize {
        self.per_connection.len()
    }

    /// Handles [`ReadMessage::Request`].
    pub(super) fn on_read(&mut self, cx: &mut Context, store: &mut Store, from: Peer, request: ReadRequest) {
        let ReadRequest { read, offset, length, .. } = request;
        let in_flight = self.per_connection.get(&from).copied().unwrap_or(0);
        let checked = if in_flight >= cx.setup.config.reads_per_connection {
            reached!("read.busy");
            Err(ChunkError::Busy("too many reads on this connection".into()))
        } else {
            check_read(store, request)
        };
        let replica = match checked {
            Ok(replica) => replica,
            Err(error) => return cx.out.send(from, ReadMessage::Reply { read, result: Err(error) }),
        };
        if length == 0 {
            let result = Ok(Payload::new(offset, Bytes::new()));
            return cx.out.send(from, ReadMessage::Reply { read, result });
        }
        *self.per_connection.entry(from.clone()).or_default() += 1;
        let read = Read::new(Some(from), request, replica);
        self.start_read(cx, store, read);
    }

    /// Reads a range of a local shard for a degraded read. Unless this fails at once, the result goes to
    /// [`Event::ShardRead`] later.
    pub(super) fn read_own_shard(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        request: ReadRequest,
    ) -> Result<(), ChunkError> {
        let read = Read::new(None, request, check_read(store, request)?);
        self.start_read(cx, store, read);
        Ok(())
    }

    fn start_read(&mut self, cx: &mut Context, store: &mut Store, read: Read) {
        let key = cx.next_key();
        let chunk = read.chunk;
        self.in_flight.insert(key, read);
        match store.checksums_of(chunk) {
            Some(checksums) => self.start_block_reads(cx, store, key, checksums),
            None => store.read_sidecar(cx, chunk, Continuation::ReadSidecar { key }),
        }
    }

    pub(super) fn on_sidecar_read(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        key: u64,
        result: DiskResult,
    ) {
        let Some(read) = self.in_flight.get(&key) else { return };
        let chunk = read.chunk;
        if !store.replicas.has_generation(chunk, read.generation) {
            return self.fail_as_changed(cx, key);
        }
        match store.cache_sidecar_checksums(chunk, result) {
            Ok(checksums) => self.start_block_reads(cx, store, key, checksums),
            Err(error) => self.read_failed(cx, store, key, &error),
        }
    }

    /// Reads the blocks that overlap the range, split into disk operations of bounded size.
    fn start_block_reads(&mut self, cx: &mut Context, store: &Store, key: u64, checksums: Arc<Vec<u32>>) {
        let Some(read) = self.in_flight.get_mut(&key) else {
            return invariant_violated!(cx.out, "read {key} is not in flight");
        };
        let Some(replica) = store.replicas.require(cx, read.chunk) else { return };
        let path = names::data(replica.volume, cx.cluster, read.chunk);
        let start = read.offset / BLOCK_BYTES * BLOCK_BYTES;
        let end = ((read.offset + read.length).div_ceil(BLOCK_BYTES) * BLOCK_BYTES).min(read.replica_length);
        let step = u64::from(SCAN_READ_BYTES.get());
        let count = (end - start).div_ceil(step);
        read.checksums = checksums;
        read.parts = (0..count).map(|_| None).collect();
        for part in 0..count {
            let offset = start + part * step;
            let request =
                DiskRequest::Read { path: path.clone(), offset, length: step.min(end - offset) as u32 };
            cx.out.disk(request, Continuation::ReadPart(PartId { key, part: part as u8 }));
        }
    }

    pub(super) fn on_read_part(&mut self, cx: &mut Context, store: &Store, id: PartId, result: DiskResult) {
        let PartId { key, part } = id;
        let Some(read) = self.in_flight.get(&key) else { return };
        let chunk = read.chunk;
        let generation = read.generation;
        if !store.replicas.has_generation(chunk, generation) {
            return self.fail_as_changed(cx, key);
        }
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error) => return self.read_failed(cx, store, key, &error),
        };
        let Some(read) = self.in_flight.get_mut(&key) else { return };
        let start =
            read.offset / BLOCK_BYTES * BLOCK_BYTES + u64::from(part) * u64::from(SCAN_READ_BYTES.get());
        let end = ((read.offset + read.length).div_ceil(BLOCK_BYTES) * BLOCK_BYTES).min(read.replica_length);
        let expected = (end - start).min(u64::from(SCAN_READ_BYTES.get()));
        if let Some(offset) = first_bad_block(&payload, expected, &read.checksums) {
            reached!("read.corrupt");
            // A seal or a copy may be truncating or moving the file right now.
            if store.locks.is_locked(chunk) {
                return self.fail_as_changed(cx, key);
            }
            self.finish_read(cx, key, Err(ChunkError::DataCorrupt { chunk, offset }));
            let reason = alloc::format!("block at offset {offset} fails its checksum");
            return cx.emit(Event::ReadFoundDamage { chunk, reason });
        }
        read.parts[usize::from(part)] = Some(payload);
        if read.parts.iter().all(Option::is_some) {
            let parts: Vec<Payload> = read.parts.drain(..).flatten().collect();
            let offset = read.offset;
            let length = read.length;
            self.finish_read(cx, key, Ok(join(parts).slice(offset, length)));
        }
    }

    /// Fails a read with `Busy` because the replica changed during it. A retry sees the new state.
    fn fail_as_changed(&mut self, cx: &mut Context, key: u64) {
        reached!("read.moved");
        self.finish_read(cx, key, Err(ChunkError::Busy("the replica is being changed".into())));
    }

    fn read_failed(&mut self, cx: &mut Context, store: &Store, key: u64, error: &DiskError) {
        let Some(read) = self.in_flight.get(&key) else { return };
        let chunk = read.chunk;
        if store.locks.is_locked(chunk) {
            return self.fail_as_changed(cx, key);
        }
        self.finish_read(cx, key, Err(ChunkError::Disk { chunk, error: error.to_string() }));
        // The scrubber rechecks a sealed replica, but an unsealed one would stay damaged after a transient
        // error.
        if store.replicas.get(&chunk).is_some_and(|r| r.unsealed.is_none()) {
            cx.emit(Event::ReadFoundDamage { chunk, reason: error.to_string() });
        }
    }

    fn finish_read(&mut self, cx: &mut Context, key: u64, result: Result<Payload, ChunkError>) {
        let Some(read) = self.in_flight.remove(&key) else { return };
        let Some(peer) = read.peer else { return cx.emit(Event::ShardRead { read: read.read, result }) };
        if let Some(count) = self.per_connection.get_mut(&peer) {
            *count -= 1;
            if *count == 0 {
                self.per_connection.remove(&peer);
            }
        }
        cx.counters.traffic.read_bytes += result.as_ref().map_or(0, Payload::len);
        cx.out.send(peer, ReadMessage::Reply { read: read.read, result });
    }

    /// Fails the reads that wait for a disk that hangs, so that their readers try other replicas.
    pub(super) fn fail_hung_reads(&mut self, cx: &mut Context, store: &Store) {
        let hung = self.in_flight.iter().filter(|(_, read)| store.is_on_hung_volume(read.chunk));
        for key in hung.map(|(key, _)| *key).collect::<Vec<u64>>() {
            self.finish_read(cx, key, Err(out_of_use()));
        }
    }

    /// Cancels the reads of a lost connection.
    pub(super) fn on_reader_lost(&mut self, peer: &Peer) {
        if self.per_connection.remove(peer).is_some() {
            self.in_flight.retain(|_, read| read.peer.as_ref() != Some(peer));
        }
    }
}

fn out_of_use() -> ChunkError {
    ChunkError::NotReady("volume is out of use".into())
}

/// Concatenates adjacent parts into one payload.
fn join(mut parts: Vec<Payload>) -> Payload {
    if parts.len() == 1 {
        return parts.swap_remove(0);
    }
    let offset = parts.first().map_or(0, |p| p.offset);
    let mut bytes = BytesMut::with_capacity(parts.iter().map(|part| part.bytes.len()).sum());
    let mut crcs = Vec::new();
    for part in parts {
        bytes.extend_from_slice(&part.bytes);
        crcs.extend(part.crcs);
    }
    Payload { offset, bytes: bytes.freeze(), crcs }
}

/// Checks that the replica can serve the range at that version.
fn check_read(store: &Store, request: ReadRequest) -> Result<&Replica, ChunkError> {
    let ReadRequest { chunk, version, offset, length, .. } = request;
    let replica = store.replicas.get(&chunk).ok_or(ChunkError::UnknownChunk(chunk))?;
    let own_version = replica.version;
    let serves_version = match replica.state() {
        // A reader that follows a file knows its tail by the version before the seal.
        ReplicaState::Sealed => own_version == version || own_version == version.next(),
        ReplicaState::Fenced => own_version == version || own_version.next() == version,
        ReplicaState::Damaged => return Err(ChunkError::DataCorrupt { chunk, offset }),
        ReplicaState::Open => own_version == version,
        ReplicaState::Gone => false,
    };
    if !serves_version {
        return Err(ChunkError::WrongVersion { chunk, asked: version, have: own_version });
    }
    let length = u64::from(length);
    let is_behind = |end| replica.state() == ReplicaState::Open && end > replica.length;
    if offset.checked_add(length).is_some_and(is_behind) {
        reached!("read.behind");
        return Err(ChunkError::Busy(alloc::format!("{chunk} is still being written here")));
    }
    if length > u64::from(MAX_PAYLOAD) || offset > replica.length || length > replica.length - offset {
        return Err(ChunkError::BeyondEnd { chunk, length: replica.length });
    }
    if !store.volumes[replica.volume].serves_reads() {
        return Err(out_of_use());
    }
    Ok(replica)
}
