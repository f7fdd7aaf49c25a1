//! The write pipeline: records travel down (`append`), READY travels up (`ready`), and the primary of a
//! file's tail serves many writers and waiting readers (`tail`).
//!
//! [`Pipelines`] decides whether a chunk may be opened. From then on, the stream's state is part of its
//! replica in the store, because jobs stop and end it, so the other steps are functions of the store.

mod append;
mod early_journal;
mod ready;
mod tail;

pub(super) use self::append::{DataHeader, Incoming, on_append_synced, on_appended, on_created, on_data};
pub(super) use self::ready::{
    ReplicaFailure, on_downstream_failed, on_downstream_ready, on_ready, on_stream_peer_lost,
};
pub(super) use self::tail::{gate_housekeeping, gates_due, on_batch, on_measure, on_next, remove_from_gates};

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;

use self::append::create_step;
use super::context::Context;
use super::out::CreateStep;
use super::replica::{Replica, Unsealed};
use super::store::Store;
use super::stream::Stream;
use super::stream::gate::Gate;
use cairn_core_types::access::Tokens;
use cairn_core_types::config::MAX_CHUNK_BYTES;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, Peer, SessionId, WriterId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{AppendMessage, Grant};
use cairn_core_types::reached;

/// The number of upload chunks that are remembered. A duplicate `Open` of an older one leaves only a stale
/// replica, which the master drops: the writer learns the sealed length when it completes the upload.
pub(super) const REMEMBERED_UPLOAD_CHUNKS: Limit<usize> = Limit::new("pipeline.remembered_uploads", 1024, 1);

/// Opens write streams.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Pipelines {
    /// The tails that were opened here, each with its session, so that none is opened twice.
    tails: BTreeMap<ChunkId, SessionId>,
    /// The same for the newest chunks of uploads.
    uploads: BTreeMap<ChunkId, SessionId>,
}

/// A request to open a chunk, or to join its tail.
#[derive(Debug)]
pub(super) struct OpenRequest {
    pub(super) from: Peer,
    pub(super) grant: Grant,
    /// This server's position in the pipeline.
    pub(super) position: u8,
    pub(super) writer: WriterId,
}

impl OpenRequest {
    pub(super) fn reject(self, cx: &mut Context, error: ChunkError) {
        cx.send_failed(self.from, self.grant.chunk, self.grant.version, error);
    }
}

impl Pipelines {
    pub(super) fn on_open(&mut self, cx: &mut Context, store: &mut Store, request: OpenRequest) {
        match self.check_open(cx, store, &request.grant, request.position) {
            Ok(volume) => self.open_replica(cx, store, request, volume),
            Err(error) => request.reject(cx, error),
        }
    }

    /// Handles [`AppendMessage::Join`].
    pub(super) fn on_join(&mut self, cx: &mut Context, store: &mut Store, request: OpenRequest) {
        let Grant { chunk, version, .. } = request.grant;
        if let Some(gate) = store.replicas.gate(chunk, version) {
            return gate.join(request.writer, request.from);
        }
        let volume = match self.check_open(cx, store, &request.grant, request.position) {
            Ok(volume) => volume,
            Err(error) => return request.reject(cx, error),
        };
        let mut gate = Gate::new(chunk, version, cx.now);
        gate.join(request.writer, request.from.clone());
        self.open_replica(cx, store, OpenRequest { writer: WriterId::MANY, ..request }, volume);
        if let Some(view) = store.replicas.require_stream(cx, chunk) {
            view.stream.gate = Some(Box::new(gate));
        }
    }

    /// Checks that the grant names this incarnation of the server and that the chunk can be opened. Returns
    /// the volume's index.
    fn check_open(
        &self,
        cx: &Context,
        store: &Store,
        grant: &Grant,
        position: u8,
    ) -> Result<u16, ChunkError> {
        let Grant { chunk, version, .. } = *grant;
        let session = match cx.session_id() {
            Some(session) if !cx.stopping => session,
            _ => return Err(ChunkError::NotReady("not registered with a master".into())),
        };
        let members = grant.members.len();
        let is_valid = members == grant.addresses.len()
            && (1..=members).contains(&usize::from(grant.quorum))
            && members <= usize::from(cairn_core_types::config::MAX_REPLICATION)
            && grant.capacity <= MAX_CHUNK_BYTES
            && chunk.0 < 1 << 62
            && version.0 < u32::MAX;
        if !is_valid || usize::from(position) >= members {
            return Err(ChunkError::OutOfBounds(chunk));
        }
        let member = &grant.members[usize::from(position)];
        if member.server != cx.server || grant.cluster != cx.cluster || member.session != session {
            reached!("append.open_of_another_session");
            return Err(ChunkError::WrongIncarnation(chunk));
        }
        let volume = store.volumes.volume_index(member.volume).ok_or(ChunkError::WrongIncarnation(chunk))?;
        if !member.incarnation().stands(grant.durability, store.volumes.incarnation(cx, volume)) {
            return Err(ChunkError::WrongIncarnation(chunk));
        }
        if store.tombstones.get(&chunk).is_some_and(|tombstone| tombstone.version >= version) {
            reached!("append.tombstone_refused");
            return Err(ChunkError::Fenced { chunk, version });
        }
        if self.tails.contains_key(&chunk) && !store.replicas.contains_key(&chunk) {
            // The tail was opened here before, and has since been sealed and dropped. An upload's writer
            // would notice that on completion, but an appender would be told that its record is in the file.
            reached!("append.tail_gone");
            return Err(ChunkError::Fenced { chunk, version });
        }
        if self.uploads.contains_key(&chunk) && !store.replicas.contains_key(&chunk) {
            // The fence was dropped with the replica.
            return Err(ChunkError::Fenced { chunk, version });
        }
        if let Some(replica) = store.replicas.get(&chunk) {
            reached!("append.opened_twice");
            return Err(ChunkError::WrongVersion { chunk, asked: version, have: replica.version });
        }
        if store.locks.is_locked(chunk) {
            return Err(ChunkError::Busy(format!("{chunk} is being changed")));
        }
        if !store.volumes[volume].accepts_chunks() {
            return Err(ChunkError::NotReady("volume is not ready".into()));
        }
        if store.available_bytes(cx, volume) < grant.capacity {
            return Err(ChunkError::NoSpace);
        }
        Ok(volume)
    }

    fn open_replica(&mut self, cx: &mut Context, store: &mut Store, request: OpenRequest, volume: u16) {
        let OpenRequest { from, grant, position, writer } = request;
        let chunk = grant.chunk;
        let downstream = grant.addresses.get(usize::from(position) + 1).cloned().map(Peer::Dial);
        if let Some(next) = &downstream {
            let grant = grant.clone();
            let position = position + 1;
            let message = match writer {
                WriterId::MANY => AppendMessage::OpenTail { grant, position },
                _ => AppendMessage::Open { grant, position, writer },
            };
            cx.out.send(next.clone(), message);
        }
        if let Some(session) = cx.session_id() {
            let opened = if writer == WriterId::MANY { &mut self.tails } else { &mut self.uploads };
            opened.insert(chunk, session);
        }
        if self.uploads.len() > REMEMBERED_UPLOAD_CHUNKS.get() {
            self.uploads.pop_first();
        }
        // The tokens are no longer needed.
        let grant = Grant { tokens: Tokens::default(), ..grant };
        let generation = store.replicas.next_generation();
        let stream = Stream::new(from, downstream, grant.members.len());
        let unsealed = Unsealed::new(grant, position, writer, Some(stream));
        store.replicas.insert(chunk, Replica::open(volume, generation, unsealed));
        store.replicas.add_open(chunk);
        store.changes.touch(chunk);
        store.volumes.charge_chunk_inodes(volume);
        let has_dir = store.volumes[volume].has_chunk_dir(chunk);
        create_step(cx, store, chunk, if has_dir { CreateStep::CreateFile } else { CreateStep::MakeDir });
    }

    /// Forgets the chunks of earlier sessions, whose grants are rejected anyway.
    pub(super) fn forget_earlier_sessions(&mut self, session: SessionId) {
        self.tails.retain(|_, opened| *opened == session);
        self.uploads.retain(|_, opened| *opened == session);
    }

    /// The number of upload chunks that are remembered.
    pub(super) fn upload_count(&self) -> usize {
        self.uploads.len()
    }

    /// The number of tails that are remembered.
    pub(super) fn tail_count(&self) -> usize {
        self.tails.len()
    }
}
