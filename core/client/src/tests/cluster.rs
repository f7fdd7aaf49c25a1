//! A scripted fake cluster with one client. Time advances only when no message is pending.
//!
//! Each chunk is stored once, as its staged bytes, of which a prefix is committed. A seal picks a length
//! between the two.

use std::boxed::Box;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::string::{String, ToString};

use super::fixture::reads::replica;
use super::*;
use cairn_core_types::payload::Payload;

pub(super) const CAPACITY: u64 = 100;
const SERVERS: u64 = 3;
/// The master rejects writes at this offset.
pub(super) const REFUSED: u64 = 999;

/// What happens to one message of the client.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Delivery {
    /// It is executed and gets a response.
    Delivered,
    /// It is silently lost.
    Lost,
    /// It is executed, but the response is silently lost.
    Unanswered,
    /// The connection breaks before it arrives.
    Broken,
    /// It is executed, and then the connection breaks.
    BrokenAfter,
    /// It is executed and the response is duplicated.
    DuplicateResponse,
    /// The master rejects it.
    Refused(MasterError),
    /// It is executed, but the master returns this error.
    Misreported(MasterError),
    /// The chunkserver rejects it.
    Failed(ChunkError),
}

type Script = Box<dyn FnMut(&Address, &Message) -> Delivery>;

#[derive(Debug, Default)]
struct FakeChunk {
    staged: Vec<u8>,
    committed: usize,
    records: u64,
    dead: bool,
    sealed: Option<SealedChunk>,
}

#[derive(Debug, Default)]
struct FakeUpload {
    path: String,
    chunks: Vec<u64>,
}

pub(super) struct Cluster {
    pub(super) client: Client,
    pub(super) now: Time,
    script: Script,
    /// The percentage of staged but uncommitted bytes that a seal retains.
    pub(super) sealed_percent: usize,
    /// Connections that silently drop all messages.
    pub(super) dead: Vec<Address>,
    /// All that the client sent, for assertions.
    pub(super) sent: Vec<(Address, Message)>,
    pub(super) results: BTreeMap<CallId, ClientResult>,
    pub(super) files: BTreeMap<String, (FileId, Vec<u64>)>,
    /// The contents of all files, including replaced ones, until they are purged.
    pub(super) contents_by_id: BTreeMap<FileId, Vec<u64>>,
    /// The edits that the master has applied.
    pub(super) edited: Vec<Edit>,
    /// The chunk size of packs.
    pub(super) capacity: u64,
    /// If set, read plans report this upper bound, as if the length of a tail were unknown.
    pub(super) length_bound: Option<u64>,
    pub(super) quorum: u8,
    /// Whether the master says that files can't share a pack.
    pub(super) alone: bool,
    /// Packs that have not ended.
    packs: BTreeSet<FileId>,
    in_flight: VecDeque<(Peer, Message)>,
    chunks: BTreeMap<u64, FakeChunk>,
    uploads: BTreeMap<u64, FakeUpload>,
    stored_replies: BTreeMap<RequestId, Result<MasterReply, MasterError>>,
    aborted: BTreeSet<u64>,
    calls: u64,
    last_id: u64,
}

impl Cluster {
    pub(super) fn new(
        config: ClientConfig,
        script: impl FnMut(&Address, &Message) -> Delivery + 'static,
    ) -> Cluster {
        Cluster {
            client: client(config, 1, &["m1", "m2"]),
            now: Time::ZERO,
            script: Box::new(script),
            sealed_percent: 50,
            dead: Vec::new(),
            sent: Vec::new(),
            results: BTreeMap::new(),
            files: BTreeMap::new(),
            contents_by_id: BTreeMap::new(),
            edited: Vec::new(),
            capacity: CAPACITY,
            length_bound: None,
            quorum: 2,
            alone: false,
            packs: BTreeSet::new(),
            in_flight: VecDeque::new(),
            chunks: BTreeMap::new(),
            uploads: BTreeMap::new(),
            stored_replies: BTreeMap::new(),
            aborted: BTreeSet::new(),
            calls: 0,
            last_id: 1,
        }
    }

    pub(super) fn scripted(script: impl FnMut(&Address, &Message) -> Delivery + 'static) -> Cluster {
        Cluster::new(Cluster::config(), script)
    }

    /// Creates a cluster without faults.
    pub(super) fn healthy() -> Cluster {
        Cluster::scripted(|_, _| Delivery::Delivered)
    }

    pub(super) fn set_script(&mut self, script: impl FnMut(&Address, &Message) -> Delivery + 'static) {
        self.script = Box::new(script);
    }

    pub(super) fn config() -> ClientConfig {
        ClientConfig {
            frame_bytes: 16,
            read_bytes: 16,
            write_window_bytes: 64,
            parallel_reads: 3,
            cache_entries: 4,
            ..ClientConfig::default()
        }
    }

    /// Submits a call without waiting for its result.
    pub(super) fn call(&mut self, request: ClientRequest) -> CallId {
        self.calls += 1;
        let call = CallId(self.calls);
        self.feed(Input::Call { call, request });
        call
    }

    /// Submits a call and runs the cluster until it completes.
    pub(super) fn call_and_wait(&mut self, request: ClientRequest) -> ClientResult {
        let call = self.call(request);
        self.wait_for(call)
    }

    pub(super) fn wait_for(&mut self, call: CallId) -> ClientResult {
        for _ in 0..100_000 {
            if let Some(response) = self.results.get(&call) {
                return response.clone();
            }
            self.step();
        }
        panic!("{call} never completed");
    }

    /// Delivers one message, or advances to the next wake if there is none.
    pub(super) fn step(&mut self) {
        if let Some((to, message)) = self.in_flight.pop_front() {
            return self.deliver(to, message);
        }
        let (at, _) = self.client.next_wake().expect("the client has no timer set");
        self.now = self.now.max(at);
        self.feed(Input::Wake);
    }

    /// Delivers all messages in flight without advancing time.
    pub(super) fn drain(&mut self) {
        while !self.in_flight.is_empty() {
            self.step();
        }
    }

    pub(super) fn create(&mut self, path: &str) -> HandleId {
        let request = ClientRequest::Create {
            path: path.into(),
            replace: false,
            mode: 0o644,
            options: StorageOptions::default(),
        };
        match self.call_and_wait(request) {
            Ok(ClientResponse::Created { handle, .. }) => handle,
            other => panic!("create: {other:?}"),
        }
    }

    pub(super) fn write(&mut self, handle: HandleId, data: &[u8]) -> ClientResult {
        self.call_and_wait(ClientRequest::Write { handle, data: Bytes::copy_from_slice(data) })
    }

    /// Writes a file in calls of `step` bytes and closes it.
    pub(super) fn put(&mut self, path: &str, data: &[u8], step: usize) -> ClientResult {
        let handle = self.create(path);
        for part in data.chunks(step) {
            let _ = self.write(handle, part);
        }
        self.call_and_wait(ClientRequest::Close { handle })
    }

    pub(super) fn open(&mut self, path: &str) -> (HandleId, u64) {
        match self.call_and_wait(ClientRequest::Open { path: path.into() }) {
            Ok(ClientResponse::Opened { handle, length, .. }) => (handle, length),
            other => panic!("open: {other:?}"),
        }
    }

    pub(super) fn read(&mut self, handle: HandleId, offset: u64, length: u32) -> Result<Vec<u8>, String> {
        match self.call_and_wait(ClientRequest::Read { handle, offset, length }) {
            Ok(ClientResponse::Data(parts)) => Ok(parts.concat()),
            Err(error) => Err(error.to_string()),
            other => panic!("read: {other:?}"),
        }
    }

    pub(super) fn get(&mut self, path: &str) -> Result<Vec<u8>, String> {
        let (handle, length) = self.open(path);
        self.read(handle, 0, length as u32)
    }

    /// The file's bytes as the cluster has them.
    pub(super) fn stored(&self, path: &str) -> Vec<u8> {
        let (_, chunks) = &self.files[path];
        chunks.iter().flat_map(|id| self.chunks[id].staged.clone()).collect()
    }

    /// Moves a file's bytes into new chunks, `step` at a time, as compaction does. Unrelated bytes follow
    /// them in each chunk.
    pub(super) fn compact_file(&mut self, path: &str, step: usize) {
        let stored = self.stored(path);
        let (file, chunks) = self.files.get_mut(path).expect("a file");
        chunks.clear();
        for part in stored.chunks(step) {
            self.last_id += 1;
            let id = self.last_id;
            let length = part.len() as u64;
            let crc = crc32fast::hash(part);
            let sealed = SealedChunk { chunk: ChunkId(id), version: ChunkVersion(2), length, crc };
            let staged = [part, &[0xee; CAPACITY as usize]].concat();
            self.chunks.insert(id, FakeChunk { staged, sealed: Some(sealed), ..FakeChunk::default() });
            chunks.push(id);
        }
        self.contents_by_id.insert(*file, chunks.clone());
    }

    pub(super) fn count(&self, is_match: impl Fn(&Message) -> bool) -> usize {
        self.sent.iter().filter(|(_, message)| is_match(message)).count()
    }

    pub(super) fn feed(&mut self, input: Input<ClientRequest>) {
        for effect in effects_of(&mut self.client, self.now, input) {
            match effect {
                Effect::Send { to, message } => self.in_flight.push_back((to, message)),
                Effect::Reply { call, response } => {
                    let previous = self.results.insert(call, response);
                    assert!(previous.is_none(), "{call} completed twice");
                }
                Effect::Note { level, text } => {
                    assert_ne!(level, Level::Alarm, "{text}");
                }
                Effect::Close { peer } => self.dead.retain(|address| peer != Peer::Dial(address.clone())),
                other => panic!("unexpected effect from a client: {other:?}"),
            }
        }
    }

    fn deliver(&mut self, to: Peer, message: Message) {
        let Peer::Dial(address) = &to else { panic!("a client only uses outgoing connections") };
        let delivery =
            if self.dead.contains(address) { Delivery::Lost } else { (self.script)(address, &message) };
        self.sent.push((address.clone(), message.clone()));
        if matches!(delivery, Delivery::Broken | Delivery::BrokenAfter) {
            if delivery == Delivery::BrokenAfter {
                self.execute(address, &message, &delivery);
            }
            if address.0.starts_with('s') {
                self.chunks.values_mut().for_each(|chunk| chunk.dead = true);
            }
            return self.feed(Input::PeerLost { peer: to });
        }
        if delivery == Delivery::Lost {
            return;
        }
        let Some(response) = self.execute(address, &message, &delivery) else { return };
        if delivery == Delivery::DuplicateResponse {
            self.feed(Input::Message { from: to.clone(), message: response.clone() });
        }
        if delivery != Delivery::Unanswered {
            self.feed(Input::Message { from: to, message: response });
        }
    }

    fn execute(&mut self, address: &Address, message: &Message, delivery: &Delivery) -> Option<Message> {
        match message {
            Message::MasterRequest { request, body, .. } => {
                let result = match delivery {
                    Delivery::Refused(error) => Err(error.clone()),
                    Delivery::Misreported(error) => {
                        self.execute_once(*request, body).map_or_else(Err, |_| Err(error.clone()))
                    }
                    _ => self.execute_once(*request, body),
                };
                Some(Message::MasterReply { request: *request, result })
            }
            Message::Append(append) => self.append(address, append, delivery).map(Message::Append),
            Message::Read(ReadMessage::Request { read, chunk, offset, length, .. }) => {
                let data = &self.chunks[&chunk.0].staged;
                let range = *offset as usize..*offset as usize + *length as usize;
                let result = match (delivery, data.get(range)) {
                    (Delivery::Failed(error), _) => Err(error.clone()),
                    (_, Some(bytes)) => Ok(Payload::new(*offset, Bytes::copy_from_slice(bytes))),
                    (_, None) => Err(ChunkError::BeyondEnd { chunk: *chunk, length: data.len() as u64 }),
                };
                Some(Message::Read(ReadMessage::Reply { read: *read, result }))
            }
            other => panic!("a client does not send {other:?}"),
        }
    }

    fn append(
        &mut self,
        address: &Address,
        message: &AppendMessage,
        delivery: &Delivery,
    ) -> Option<AppendMessage> {
        match message {
            AppendMessage::Open { grant, position, .. } => {
                assert_eq!((*position, address), (0, &grant.addresses[0]));
                let chunk = grant.chunk;
                let version = grant.version;
                let Delivery::Failed(error) = delivery else { return None };
                self.chunks.get_mut(&chunk.0)?.dead = true;
                let server = grant.members[0].server;
                Some(AppendMessage::Failed { chunk, version, server, error: error.clone() })
            }
            AppendMessage::Data { chunk, version, record, payload, .. } => {
                let chunk = *chunk;
                let version = *version;
                let record = *record;
                let state = self.chunks.get_mut(&chunk.0)?;
                if state.dead || state.sealed.is_some() {
                    return None;
                }
                assert!(payload.is_intact() && payload.end() <= CAPACITY);
                if record != state.records + 1 {
                    state.dead = true;
                    let error = ChunkError::Gap { chunk, expected: state.records + 1 };
                    return Some(AppendMessage::Failed { chunk, version, server: ServerId(1), error });
                }
                assert_eq!(payload.offset, state.staged.len() as u64);
                state.records = record;
                state.staged.extend_from_slice(&payload.bytes);
                if let Delivery::Failed(error) = delivery {
                    state.dead = true;
                    let server = ServerId(2);
                    return Some(AppendMessage::Failed { chunk, version, server, error: error.clone() });
                }
                if !matches!(delivery, Delivery::Unanswered | Delivery::BrokenAfter) {
                    state.committed = state.staged.len();
                }
                Some(AppendMessage::Committed {
                    chunk,
                    version,
                    end: state.committed as u64,
                    record,
                    everywhere: state.committed as u64,
                })
            }
            AppendMessage::Join { .. } => None,
            AppendMessage::Batch { chunk, version, writer, number, length, payload, .. } => {
                let state = self.chunks.get_mut(&chunk.0)?;
                state.staged.extend_from_slice(&payload.bytes);
                state.committed = state.staged.len();
                let mark = WriterMark { writer: *writer, number: *number, end: state.committed as u64 };
                let is_whole = payload.end() == u64::from(*length);
                is_whole.then_some(AppendMessage::Placed { chunk: *chunk, version: *version, mark })
            }
            other => panic!("a client does not send {other:?}"),
        }
    }

    /// Delivers a request that appeared to be lost.
    pub(super) fn deliver_late(&mut self, message: &Message) -> Result<MasterReply, MasterError> {
        let Message::MasterRequest { request, body, .. } = message else { panic!("{message:?}") };
        self.execute_once(*request, body)
    }

    fn execute_once(&mut self, request: RequestId, body: &MasterRequest) -> Result<MasterReply, MasterError> {
        if let Some(result) = self.stored_replies.get(&request) {
            return result.clone();
        }
        let result = self.master(body);
        if body.rules().changes {
            self.stored_replies.insert(request, result.clone());
        }
        result
    }

    fn master(&mut self, body: &MasterRequest) -> Result<MasterReply, MasterError> {
        match body {
            MasterRequest::BeginUpload { path, .. } => {
                self.last_id += 1;
                self.uploads.insert(self.last_id, FakeUpload { path: path.clone(), chunks: Vec::new() });
                let options = StorageOptions { chunk_bytes: CAPACITY, ..StorageOptions::default() };
                Ok(MasterReply::Upload { upload: UploadId(self.last_id), options })
            }
            MasterRequest::OpenChunk { upload, ordinal, avoid } => self.open_chunk(*upload, *ordinal, avoid),
            MasterRequest::SealChunk { upload, chunk, version, .. } => {
                self.upload(*upload)?;
                assert_eq!(*version, ChunkVersion(1));
                Ok(MasterReply::Sealed(self.seal(*chunk)))
            }
            MasterRequest::CompleteUpload { upload, length } => self.complete(*upload, *length),
            MasterRequest::AbortUpload { upload } => {
                self.uploads.remove(&upload.0).ok_or(MasterError::UploadGone(*upload))?;
                self.aborted.insert(upload.0);
                Ok(MasterReply::Done)
            }
            MasterRequest::KeepUpload { upload } => self.upload(*upload).map(|_| MasterReply::Done),
            MasterRequest::Locate { path, offset, length } => {
                let (file, _) = self.files.get(path).ok_or_else(|| MasterError::NotFound(path.into()))?;
                self.locate(*file, *offset, *length)
            }
            MasterRequest::LocateFile { file, offset, length } => self.locate(*file, *offset, *length),
            MasterRequest::CreateFile { path, .. } => {
                self.last_id += 1;
                Ok(MasterReply::Status(status(path.clone(), FileId(self.last_id))))
            }
            // Always open a new tail: the previous one is sealed by now.
            MasterRequest::OpenTail { avoid, .. } => {
                self.last_id += 1;
                self.chunks.insert(self.last_id, FakeChunk::default());
                Ok(MasterReply::Tail { grant: self.grant(ChunkId(self.last_id), avoid), offset: 0 })
            }
            MasterRequest::SealTail { chunk, .. } => {
                Ok(MasterReply::TailEnd { sealed: self.seal(*chunk), offset: 0, mark: None })
            }
            MasterRequest::BeginPack { .. } => {
                self.last_id += 1;
                let file = FileId(self.last_id);
                self.packs.insert(file);
                Ok(MasterReply::Pack(Pack { file, chunk_bytes: self.capacity, alone: self.alone }))
            }
            MasterRequest::EndPack { pack } => {
                self.packs.remove(pack);
                Ok(MasterReply::Done)
            }
            MasterRequest::Edit { pack, .. } if !self.packs.contains(pack) => {
                Err(MasterError::UploadGone(UploadId(pack.0)))
            }
            MasterRequest::Edit { edits, .. } => {
                self.edited.extend(edits.iter().cloned());
                let done = |edit: &Edit| match edit {
                    Edit::Write { offset: REFUSED, .. } => {
                        Edited::Refused(MasterError::Changed(String::new()))
                    }
                    edit => {
                        let content = edit.file().unwrap_or_default();
                        Edited::Done { offset: 0, length: 0, content }
                    }
                };
                Ok(MasterReply::Edited { edits: edits.iter().map(done).collect() })
            }
            _ => Ok(MasterReply::Done),
        }
    }

    fn upload(&mut self, upload: UploadId) -> Result<&mut FakeUpload, MasterError> {
        self.uploads.get_mut(&upload.0).ok_or(MasterError::UploadGone(upload))
    }

    fn open_chunk(
        &mut self,
        upload: UploadId,
        ordinal: u32,
        avoid: &[ServerId],
    ) -> Result<MasterReply, MasterError> {
        let count = self.upload(upload)?.chunks.len();
        assert!(ordinal as usize <= count, "chunk {ordinal} of {count}: a gap");
        if ordinal as usize == count {
            self.last_id += 1;
            let id = self.last_id;
            self.upload(upload)?.chunks.push(id);
            self.chunks.insert(id, FakeChunk::default());
        }
        let id = self.upload(upload)?.chunks[ordinal as usize];
        if let Some(sealed) = self.chunks[&id].sealed {
            return Ok(MasterReply::Sealed(sealed));
        }
        Ok(MasterReply::Grant(self.grant(ChunkId(id), avoid)))
    }

    fn grant(&self, chunk: ChunkId, avoid: &[ServerId]) -> Grant {
        let mut servers: Vec<u64> = (1..=SERVERS).collect();
        servers.sort_by_key(|server| avoid.contains(&ServerId(*server)));
        let member = |server: &u64| Member {
            server: ServerId(*server),
            session: SessionId(1),
            volume: VolumeId(*server),
            boot: BootId(1),
            process: ProcessId(1),
        };
        Grant {
            cluster: ClusterId(1),
            chunk,
            version: ChunkVersion(1),
            members: servers.iter().map(member).collect(),
            addresses: servers.iter().map(|server| replica(*server).address).collect(),
            replication: 3,
            quorum: self.quorum,
            durability: Durability::Sync,
            capacity: self.capacity,
            tokens: <_>::default(),
        }
    }

    fn seal(&mut self, id: ChunkId) -> SealedChunk {
        let percent = self.sealed_percent;
        let chunk = self.chunks.get_mut(&id.0).expect("a granted chunk");
        if let Some(sealed) = chunk.sealed {
            return sealed;
        }
        let length = chunk.committed + (chunk.staged.len() - chunk.committed) * percent / 100;
        chunk.staged.truncate(length);
        let crc = crc32fast::hash(&chunk.staged);
        let sealed = SealedChunk { chunk: id, version: ChunkVersion(2), length: length as u64, crc };
        chunk.sealed = Some(sealed);
        sealed
    }

    fn complete(&mut self, upload: UploadId, length: u64) -> Result<MasterReply, MasterError> {
        let FakeUpload { path, chunks } = self.upload(upload)?;
        let path = path.clone();
        let chunks = chunks.clone();
        let sealed: Vec<u64> = chunks.iter().map(|id| self.seal(ChunkId(*id)).length).collect();
        assert_eq!(sealed.iter().sum::<u64>(), length);
        self.uploads.remove(&upload.0);
        self.last_id += 1;
        let id = FileId(self.last_id);
        self.files.insert(path.clone(), (id, chunks.clone()));
        self.contents_by_id.insert(id, chunks.clone());
        Ok(MasterReply::Status(FileStatus { length, extents: chunks.len() as u32, ..status(path, id) }))
    }

    fn locate(&self, file: FileId, offset: u64, length: u64) -> Result<MasterReply, MasterError> {
        let chunks = self.contents_by_id.get(&file).ok_or_else(|| MasterError::NotFound(file.to_string()))?;
        let mut extents = Vec::new();
        let mut at = 0;
        for sealed in chunks.iter().filter_map(|id| self.chunks[id].sealed).filter(|sealed| sealed.length > 0)
        {
            if at + sealed.length > offset && at < offset.saturating_add(length) {
                extents.push(ExtentPlan {
                    index: extents.len() as u32,
                    file_offset: at,
                    chunk_offset: 0,
                    length: sealed.length,
                    chunk: sealed,
                    replicas: (1..=SERVERS).map(replica).collect(),
                    group: None,
                    corrupt: 0,
                    is_hole: false,
                    decode: None,
                });
            }
            at += sealed.length;
        }
        let tail =
            self.length_bound.and(extents.first()).map(|first| ExtentPlan { length: 0, ..first.clone() });
        Ok(MasterReply::Located(FilePlan { file, length: self.length_bound.unwrap_or(at), extents, tail }))
    }

    /// Returns whether an upload was aborted.
    pub(super) fn was_aborted(&self) -> bool {
        !self.aborted.is_empty()
    }
}

/// An empty file.
fn status(path: String, id: FileId) -> FileStatus {
    FileStatus { path, id, mode: 0o644, replication: 3, chunk_bytes: CAPACITY, ..FileStatus::default() }
}
