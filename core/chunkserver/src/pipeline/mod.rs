//! The write pipeline: records travel down (`append`), READY travels up (`ready`), and the primary of a file's tail serves many writers and
//! waiting readers (`tail`).
//!
//! [`Pipelines`] decides whether a chunk may be opened. From then on, the stream's state is part of its replica in the store, because
//! jobs stop and end it, so the other steps are functions of the store.

mod append;
mod ready;
mod tail;

pub(super) use self::append::{Incoming, on_append_synced, on_appended, on_created, on_data};
pub(super) use self::ready::{
    on_committed_above, on_failed_below, on_ready, on_ready_below, on_stream_peer_lost,
};
pub(super) use self::tail::{gate_housekeeping, on_batch, on_measure, on_next, remove_from_gates};

use alloc::collections::BTreeMap;
use alloc::format;

use self::append::create_step;
use super::context::Context;
use super::replica::{Replica, Unsealed};
use super::store::Store;
use super::stream::Stream;
use super::stream::gate::Gate;
use cairn_core_types::access::Tokens;
use cairn_core_types::config::MAX_CHUNK_BYTES;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, Peer, SessionId, WriterId};
use cairn_core_types::message::{AppendMessage, Grant};
use cairn_core_types::reached;

/// The number of upload chunks that are remembered. A duplicate `Open` of an older one leaves only a stale
/// replica, which the master drops: the writer learns the sealed length when it completes the upload.
pub(super) const REMEMBERED_UPLOAD_CHUNKS: usize = 1024;

/// Opens write streams.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Pipelines {
    /// The tails that were opened here, each with its session, so that none is opened twice.
    tails: BTreeMap<ChunkId, SessionId>,
    /// The same for the newest chunks of uploads.
    uploads: BTreeMap<ChunkId, SessionId>,
}

impl Pipelines {
    pub(super) fn on_open(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        from: Peer,
        grant: Grant,
        position: u8,
        writer: WriterId,
    ) {
        let (chunk, version) = (grant.chunk, grant.version);
        match self.check_open(cx, store, &grant, position) {
            Ok(volume) => self.open_replica(cx, store, from, (grant, position), writer, volume),
            Err(error) => cx.send_failed(from, chunk, version, error),
        }
    }

    /// Handles [`AppendMessage::Join`].
    pub(super) fn on_join(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        from: Peer,
        grant: Grant,
        writer: WriterId,
    ) {
        let (chunk, version, now) = (grant.chunk, grant.version, cx.now);
        if let Some(gate) = store.replicas.gate(chunk, version) {
            gate.join(writer, from);
            return;
        }
        match self.check_open(cx, store, &grant, 0) {
            Ok(volume) => {
                self.open_replica(cx, store, from.clone(), (grant, 0), WriterId::MANY, volume);
                if let Some(stream) = store.replicas.get_mut(&chunk).and_then(|replica| replica.stream()) {
                    let gate = stream.gate.insert(alloc::boxed::Box::new(Gate::new(now)));
                    gate.join(writer, from);
                }
            }
            Err(error) => cx.send_failed(from, chunk, version, error),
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
        let (chunk, asked) = (grant.chunk, grant.version);
        let Some(session) = cx.session_id().filter(|_| !cx.stopping) else {
            return Err(ChunkError::NotReady("not registered with a master".into()));
        };
        let members = grant.members.len();
        let sane = members == grant.addresses.len()
            && (1..=members).contains(&usize::from(grant.quorum))
            && members <= usize::from(cairn_core_types::config::MAX_REPLICATION)
            && grant.capacity <= MAX_CHUNK_BYTES
            && chunk.0 < 1 << 62
            && asked.0 < u32::MAX;
        let Some(member) = grant.members.get(usize::from(position)).filter(|_| sane) else {
            return Err(ChunkError::OutOfBounds(chunk));
        };
        if member.server != cx.server || grant.cluster != cx.cluster || member.session != session {
            reached!("append.open_of_another_session");
            return Err(ChunkError::WrongIncarnation(chunk));
        }
        let volume = store.volumes.volume_index(member.volume).ok_or(ChunkError::WrongIncarnation(chunk))?;
        if !member.incarnation().stands(grant.durability, store.volumes.incarnation(cx, volume)) {
            return Err(ChunkError::WrongIncarnation(chunk));
        }
        if store.tombstones.get(&chunk).is_some_and(|t| t.version >= asked) {
            reached!("append.tombstone_refused");
            return Err(ChunkError::Fenced { chunk, version: asked });
        }
        if self.tails.contains_key(&chunk) && !store.replicas.contains_key(&chunk) {
            // The tail was opened here before, and has since been sealed and dropped. An upload's writer
            // would notice that on completion, but an appender would be told that its record is in the file.
            reached!("append.tail_gone");
            return Err(ChunkError::Fenced { chunk, version: asked });
        }
        if self.uploads.contains_key(&chunk) && !store.replicas.contains_key(&chunk) {
            // The fence was dropped with the replica.
            return Err(ChunkError::Fenced { chunk, version: asked });
        }
        if let Some(replica) = store.replicas.get(&chunk) {
            reached!("append.opened_twice");
            return Err(ChunkError::WrongVersion { chunk, asked, have: replica.version });
        }
        if store.locks.is_locked(chunk) {
            return Err(ChunkError::Busy(format!("{chunk} is being changed")));
        }
        if !store.volumes[volume].accepts() {
            return Err(ChunkError::NotReady("volume is not ready".into()));
        }
        if store.room(cx, volume) < grant.capacity {
            return Err(ChunkError::NoSpace);
        }
        Ok(volume)
    }

    fn open_replica(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        from: Peer,
        (grant, position): (Grant, u8),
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
            cx.out.send(next.clone(), message);
        }
        if let Some(session) = cx.session_id() {
            let opened = if writer == WriterId::MANY { &mut self.tails } else { &mut self.uploads };
            opened.insert(chunk, session);
        }
        if self.uploads.len() > REMEMBERED_UPLOAD_CHUNKS {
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
        let known = store.volumes[volume].has_chunk_dir(chunk);
        create_step(cx, store, chunk, generation, if known { 2 } else { 0 });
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
