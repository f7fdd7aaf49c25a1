//! The messages that writers, readers, sources and the master send to a [`Server`].

use bytes::Bytes;

use super::*;

/// Returns the bytes that every test chunk has in this range.
pub(super) fn payload(range: Range<u64>) -> Payload {
    let skip = (range.start % 251) as usize;
    let length = (range.end - range.start) as usize;
    let bytes = Bytes::from(pattern(251).repeat((skip + length) / 251 + 1));
    Payload::new(range.start, bytes.slice(skip..skip + length))
}

impl Server {
    /// Returns a grant of 4 MiB to three servers with W = 2. The others have the id 100 + position.
    pub(super) fn grant(&self, chunk: u64, durability: Durability) -> Grant {
        let Incarnation { volume, boot, process } = self.machine.incarnation(self.volume);
        let member = |position: u8| {
            let other = ServerId(100 + u64::from(position));
            let server = if position == self.position { self.machine.server() } else { other };
            Member { server, session: self.session, volume, boot, process }
        };
        Grant {
            cluster: CLUSTER,
            chunk: ChunkId(chunk),
            version: V1,
            members: (0..3).map(member).collect(),
            addresses: (0..3).map(name).collect(),
            replication: 3,
            quorum: 2,
            durability,
            capacity: 4 * MIB,
            tokens: <_>::default(),
        }
    }

    /// Sends `Open` on connection 1, which is the upstream of all test chunks.
    pub(super) fn open(&mut self, grant: Grant) {
        self.receive(conn(1), AppendMessage::Open { grant, position: self.position, writer: WriterId(7) });
    }

    /// Opens chunk 5 at this position, and forgets the output.
    pub(super) fn opened(mut self, position: u8, durability: Durability) -> Server {
        self.position = position;
        self.open(self.grant(5, durability));
        self.clear();
        self
    }

    pub(super) fn append(&mut self, chunk: u64, record: u64, offset: u64, bytes: &[u8]) {
        self.receive(conn(1), data(chunk, record, offset, bytes));
    }

    /// Appends a range of the test pattern to chunk 5.
    pub(super) fn append_range(&mut self, record: u64, range: Range<u64>) {
        self.append(5, record, range.start, &payload(range).bytes);
    }

    /// Opens a chunk as one of three replicas, and appends one record.
    pub(super) fn write(&mut self, chunk: u64, length: u64, durability: Durability) {
        self.open(self.grant(chunk, durability));
        self.append(chunk, 1, 0, &payload(0..length).bytes);
    }

    /// Opens a chunk as its only replica, appends `bytes` unless they are empty, and forgets the output.
    pub(super) fn write_alone(&mut self, chunk: u64, durability: Durability, bytes: &[u8]) -> Grant {
        let mut grant = Grant { replication: 1, quorum: 1, ..self.grant(chunk, durability) };
        grant.members.truncate(1);
        grant.addresses.truncate(1);
        self.open(grant.clone());
        if !bytes.is_empty() {
            self.append(chunk, 1, 0, bytes);
        }
        self.clear();
        grant
    }

    pub(super) fn fence(&mut self, chunk: u64) {
        self.order(fence(&self.grant(chunk, Durability::Sync), self.position.into(), 0));
    }

    pub(super) fn seal(&mut self, chunk: u64, bytes: &[u8]) {
        self.order(ToServer::Seal { base: V1, sealed: sealed(chunk, bytes) });
    }

    /// Creates a durable, sealed replica.
    pub(super) fn store(&mut self, chunk: u64, bytes: &[u8]) {
        self.write_alone(chunk, Durability::Sync, bytes);
        self.seal(chunk, bytes);
        assert_eq!(self.state(chunk), Some(ReplicaState::Sealed));
        self.clear();
    }

    /// Writes, fences and seals a chunk, and forgets the output.
    pub(super) fn store_replicated(&mut self, chunk: u64, length: u64, durability: Durability) {
        self.write(chunk, length, durability);
        self.fence(chunk);
        self.seal(chunk, &payload(0..length).bytes);
        self.clear();
    }

    pub(super) fn copy(&mut self, sealed: SealedChunk, sources: &[&str]) {
        let sources = addresses(sources);
        let volume = self.volume_id(self.volume);
        self.order(ToServer::Copy { sealed, sources, tokens: <_>::default(), volume, moves: false });
    }

    /// Orders a copy from the source `a` to a volume.
    pub(super) fn copy_to(&mut self, volume: u16, sealed: SealedChunk, moves: bool) {
        let sources = addresses(&["a"]);
        let volume = self.volume_id(volume);
        self.order(ToServer::Copy { sealed, sources, tokens: <_>::default(), volume, moves });
    }

    pub(super) fn drop_replica(&mut self, chunk: u64, version: ChunkVersion, reason: DropReason) {
        self.order(ToServer::Drop {
            chunk: ChunkId(chunk),
            version,
            volume: self.volume_id(self.volume),
            reason,
        });
    }

    pub(super) fn verify(&mut self, chunk: u64, version: ChunkVersion) {
        self.order(ToServer::Verify { chunk: ChunkId(chunk), version });
    }

    /// Orders a copy from a source that never responds.
    pub(super) fn start_copy(&mut self, chunk: u64, length: usize) {
        self.copy(sealed(chunk, &pattern(length)), &["source"]);
    }

    /// Responds to the oldest unanswered fetch.
    pub(super) fn reply(&mut self, result: Result<Payload, ChunkError>) {
        let Fetch { source, read, .. } = self.fetches.remove(0);
        self.receive(source, ReadMessage::Reply { read, result });
    }

    /// Responds to the oldest unanswered fetch with its range of `bytes`.
    pub(super) fn serve(&mut self, bytes: &[u8]) {
        let Fetch { offset, length, .. } = self.fetches[0];
        let piece = Bytes::copy_from_slice(&bytes[offset as usize..][..length as usize]);
        self.reply(Ok(Payload::new(offset, piece)));
    }

    pub(super) fn serve_all(&mut self, bytes: &[u8]) {
        while !self.fetches.is_empty() {
            self.serve(bytes);
        }
    }

    /// The next replica of the pipeline.
    pub(super) fn downstream(&self) -> Peer {
        World::dial(usize::from(self.position) + 1)
    }

    /// Reports the READY lengths of the downstream replicas of chunk 5.
    pub(super) fn ready(&mut self, ends: &[u64]) {
        self.receive(
            self.downstream(),
            AppendMessage::Ready { chunk: CHUNK, version: V1, ends: ends.into() },
        );
    }

    /// Reports the failure of the downstream replica of chunk 5 at this position.
    pub(super) fn fail_replica(&mut self, position: u64) {
        let server = ServerId(100 + position);
        let error = ChunkError::NoSpace;
        self.receive(self.downstream(), AppendMessage::Failed { chunk: CHUNK, version: V1, server, error });
    }

    /// Sends read number 1 for chunk 5 on a connection.
    pub(super) fn read(&mut self, from: u64, version: ChunkVersion, range: Range<u64>) {
        let offset = range.start;
        let length = (range.end - range.start) as u32;
        let request = ReadMessage::Request { read: 1, chunk: CHUNK, version, offset, length, token: None };
        self.receive(conn(from), request);
    }
}
