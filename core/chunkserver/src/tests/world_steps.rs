//! Test helpers that send the writer's and the master's requests, and that tamper with files.

use bytes::Bytes;

use super::*;
use crate::ReplicaView;

impl World {
    /// Returns a grant of version 1 to all three servers, with W = 2.
    pub(super) fn grant(&self, chunk: u64, durability: Durability) -> Grant {
        Grant {
            cluster: CLUSTER,
            chunk: ChunkId(chunk),
            version: V1,
            members: (0..3).map(|node| self.member(node)).collect(),
            addresses: (0..3).map(name).collect(),
            replication: 3,
            quorum: 2,
            durability,
            capacity: 1 << 20,
            tokens: <_>::default(),
        }
    }

    pub(super) fn open(&mut self, grant: &Grant) {
        self.send_as_client(
            0,
            AppendMessage::Open { grant: grant.clone(), position: 0, writer: WriterId(7) },
        );
    }

    pub(super) fn append(&mut self, chunk: u64, record: u64, offset: u64, bytes: &[u8]) {
        self.send_as_client(0, data(chunk, record, offset, bytes));
    }

    /// Grants a chunk and opens it.
    pub(super) fn open_chunk(&mut self, chunk: u64, durability: Durability) -> Grant {
        let grant = self.grant(chunk, durability);
        self.open(&grant);
        grant
    }

    /// Opens a chunk and appends `bytes` as one record.
    pub(super) fn write(&mut self, chunk: u64, bytes: &[u8]) -> Grant {
        let grant = self.open_chunk(chunk, Durability::Sync);
        self.append(chunk, 1, 0, bytes);
        grant
    }

    /// Writes a chunk to all servers, and seals it on the given ones.
    pub(super) fn store(&mut self, nodes: &[usize], chunk: u64, bytes: &[u8]) -> SealedChunk {
        self.write(chunk, bytes);
        self.seal(nodes, chunk, bytes)
    }

    /// Writes these chunks, and asserts that this made server 0 rewrite its journal.
    pub(super) fn outgrow_journal(&mut self, chunks: core::ops::Range<u64>, length: usize) {
        let before = self.nodes[0].disk.first("journal-");
        chunks.for_each(|chunk| drop(self.write(chunk, &pattern(length))));
        assert_ne!(self.nodes[0].disk.find("journal-"), [before], "the journal was rewritten");
    }

    pub(super) fn fence(&mut self, node: usize, grant: &Grant) -> Vote {
        self.deliver_order(node, fence(grant, node, 0));
        self.last_vote(node).expect("a vote")
    }

    pub(super) fn last_vote(&self, node: usize) -> Option<Vote> {
        self.master_messages(node).find_map(|message| match message {
            FromServer::Vote { vote, .. } => Some(*vote),
            _ => None,
        })
    }

    /// Orders a replica to complete itself from `source` up to the vote `longer`.
    pub(super) fn complete(&mut self, node: usize, grant: &Grant, longer: Vote, source: &str) {
        let Vote::Prefix { length, crc } = longer else { panic!("{longer:?}") };
        let chunk = grant.chunk;
        let version = V1;
        let incarnation = grant.members[node].incarnation();
        let sources = addresses(&[source]);
        let marks = Vec::new();
        let tokens = <_>::default();
        let order = ToServer::Complete { tokens, chunk, version, incarnation, length, crc, sources, marks };
        self.deliver_order(node, order);
    }

    pub(super) fn copy(&mut self, node: usize, sealed: SealedChunk, sources: &[&str]) {
        self.deliver_order(node, copy(self, node, sealed, sources));
    }

    /// Orders server 0 to copy a chunk from server 1 to one of its volumes. With `moves`, the copy replaces
    /// its own replica.
    pub(super) fn copy_to(&mut self, volume: u16, sealed: SealedChunk, moves: bool) {
        let sources = addresses(&["cs1"]);
        let volume = self.nodes[0].volumes[usize::from(volume)];
        self.deliver_order(0, ToServer::Copy { sealed, sources, tokens: <_>::default(), volume, moves });
    }

    /// Returns the error of the last finished copy, or `None` if none has finished.
    pub(super) fn copy_outcome(&self, node: usize) -> Option<Option<String>> {
        self.master_messages(node).find_map(|message| match message {
            FromServer::CopyDone { error, .. } => Some(error.clone()),
            _ => None,
        })
    }

    /// Orders server 0 to drop a replica from its first volume.
    pub(super) fn drop_replica(&mut self, chunk: u64, version: ChunkVersion, reason: DropReason) {
        let volume = self.nodes[0].volumes[0];
        self.deliver_order(0, ToServer::Drop { chunk: ChunkId(chunk), version, volume, reason });
    }

    /// Runs the closure while disk operations that match `part` fail.
    pub(super) fn while_failing<T>(
        &mut self,
        node: usize,
        part: &'static str,
        error: DiskError,
        action: impl FnOnce(&mut World) -> T,
    ) -> T {
        self.nodes[node].disk.failing = Some((part, error));
        let outcome = action(self);
        self.nodes[node].disk.failing = None;
        outcome
    }

    /// Flips a bit in the first file whose name contains `part`.
    pub(super) fn flip(&mut self, node: usize, part: &str, at: usize) {
        let disk = &mut self.nodes[node].disk;
        disk.flip(&disk.first(part), at);
    }

    /// Deletes the first file whose name contains `part`.
    pub(super) fn delete(&mut self, node: usize, part: &str) {
        let disk = &mut self.nodes[node].disk;
        disk.delete(&disk.first(part));
    }

    pub(super) fn contents(&self, node: usize, part: &str) -> Vec<u8> {
        self.nodes[node].disk.contents(&self.nodes[node].disk.first(part))
    }

    /// Seals the chunk with the contents `bytes` on the given servers.
    pub(super) fn seal(&mut self, nodes: &[usize], chunk: u64, bytes: &[u8]) -> SealedChunk {
        let sealed = sealed(chunk, bytes);
        for node in nodes {
            self.order(*node, ToServer::Seal { base: V1, sealed });
        }
        self.run();
        sealed
    }

    /// Durably copies a server's files of a chunk to a volume of server 0.
    pub(super) fn copy_files_from(&mut self, node: usize, chunk: u64, volume: u16) {
        let directory = DiskPath::new(volume, &format!("chunks/{chunk:02x}"));
        let source_disk = &self.nodes[node].disk;
        let paths = source_disk.find(&format!("{}/chunk-", directory.name));
        let files: Vec<_> = paths.into_iter().map(|path| (source_disk.contents(&path), path.name)).collect();
        assert_eq!(files.len(), 2, "a data file and a sidecar");
        let disk = &mut self.nodes[0].disk;
        let mut perform = |request| disk.perform(&request).unwrap();
        perform(DiskRequest::MakeDir(directory.clone()));
        perform(DiskRequest::SyncDir(DiskPath::new(volume, "chunks")));
        for (bytes, name) in files {
            let path = DiskPath { volume, name };
            let data = vec![bytes.into()];
            perform(DiskRequest::Write { path: path.clone(), offset: 0, data, create: true });
            perform(DiskRequest::Sync(path));
        }
        perform(DiskRequest::SyncDir(directory));
    }

    pub(super) fn view(&self, node: usize, chunk: u64) -> Option<ReplicaView> {
        self.nodes[node].machine.replicas().find(|r| r.chunk == ChunkId(chunk))
    }

    pub(super) fn state(&self, node: usize, chunk: u64) -> Option<ReplicaState> {
        self.view(node, chunk).map(|r| r.state)
    }

    /// Returns the highest committed length that was reported to the writer.
    pub(super) fn committed(&self) -> u64 {
        let ends = self.to_client.iter().filter_map(|m| match m {
            Message::Append(AppendMessage::Committed { end, .. }) => Some(*end),
            _ => None,
        });
        ends.max().unwrap_or(0)
    }

    pub(super) fn failure(&self) -> Option<ChunkError> {
        self.to_client.iter().rev().find_map(|m| match m {
            Message::Append(AppendMessage::Failed { error, .. }) => Some(error.clone()),
            _ => None,
        })
    }

    pub(super) fn read(
        &mut self,
        node: usize,
        chunk: u64,
        version: ChunkVersion,
        range: Range<u64>,
    ) -> Result<Payload, ChunkError> {
        let offset = range.start;
        let length = (range.end - range.start) as u32;
        let chunk = ChunkId(chunk);
        self.request_read(node, ReadMessage::Request { read: 1, chunk, version, offset, length, token: None })
    }

    /// Sends a read and returns its response.
    pub(super) fn request_read(&mut self, node: usize, read: ReadMessage) -> Result<Payload, ChunkError> {
        self.to_client.clear();
        self.send_as_client(node, read);
        match self.to_client.pop() {
            Some(Message::Read(ReadMessage::Reply { result, .. })) => result,
            other => panic!("no response to a read: {other:?}"),
        }
    }
}

pub(super) fn data(chunk: u64, record: u64, offset: u64, bytes: &[u8]) -> AppendMessage {
    AppendMessage::Data {
        chunk: ChunkId(chunk),
        version: V1,
        writer: WriterId(7),
        record,
        committed: 0,
        payload: Payload::new(offset, Bytes::copy_from_slice(bytes)),
    }
}

pub(super) fn sealed(chunk: u64, bytes: &[u8]) -> SealedChunk {
    let length = bytes.len() as u64;
    let crc = crc32fast::hash(bytes);
    SealedChunk { chunk: ChunkId(chunk), version: V2, length, crc }
}

/// Returns the vote of a replica that holds these bytes.
pub(super) fn prefix(bytes: &[u8]) -> Vote {
    Vote::Prefix { length: bytes.len() as u64, crc: crc32fast::hash(bytes) }
}

/// Returns an order for a replica to vote once it has `awaits` bytes.
pub(super) fn fence(grant: &Grant, node: usize, awaits: u64) -> ToServer {
    let Grant { chunk, version, durability, .. } = *grant;
    ToServer::Fence { chunk, version, incarnation: grant.members[node].incarnation(), durability, awaits }
}

/// Returns the master's response to a heartbeat.
pub(super) fn heartbeat_ack(sequence: u64, position: Option<LogPosition>) -> ToServer {
    ToServer::HeartbeatAck {
        sequence,
        lease_ms: 5_000,
        position,
        masters: Vec::new(),
        lineage: None,
        probe: false,
    }
}

/// Returns a heartbeat response that only lists the masters.
pub(super) fn ack_with_masters(masters: &[&str], probe: bool) -> ToServer {
    let masters = addresses(masters);
    ToServer::HeartbeatAck { sequence: 0, lease_ms: 0, position: None, masters, lineage: None, probe }
}

/// Returns test data that varies with the offset.
pub(super) fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|i| (i * 31 % 251) as u8).collect()
}

/// Returns an order to copy a chunk to a server.
pub(super) fn copy(world: &World, node: usize, sealed: SealedChunk, sources: &[&str]) -> ToServer {
    let sources = addresses(sources);
    let volume = world.nodes[node].volumes[0];
    ToServer::Copy { sealed, sources, tokens: <_>::default(), volume, moves: false }
}

/// Returns the `MemoryDisk::failing` pattern for reads in chunk 5's directory on a volume.
pub(super) fn reads_of_5(volume: u16) -> &'static str {
    match volume {
        0 => "Read { path: DiskPath { volume: 0, name: \"chunks/05/",
        _ => "Read { path: DiskPath { volume: 1, name: \"chunks/05/",
    }
}

/// Like [`reads_of_5`], but only for server 0's data file, so that the sidecar stays readable.
pub(super) fn data_reads_of_5(world: &World, volume: u16) -> &'static str {
    let data = world.nodes[0].disk.find("chunks/05/chunk-").into_iter().find(|path| path.volume == volume);
    format!("Read {{ path: {:?}", data.unwrap()).leak()
}

/// Returns a transient disk error.
pub(super) fn io_error() -> DiskError {
    DiskError::Io("for a while".into())
}
