//! Seals an open chunk: fences its replicas, collects their votes, extends short replicas, and logs the
//! length (chunk protocol, rules 1 to 9, 16, 20 to 22).
//!
//! The decision itself is the pure function `decide`. A task lives while a client waits for it or the master
//! wants the chunk sealed. A vote is durable on its chunkserver, so each replica needs to vote only once per
//! task. This module never truncates or deletes data.

pub(super) mod availability;
pub(super) mod backup;
mod ballot;
mod edits;
mod index;
mod obstacles;
mod outcome;
mod packs;
pub(super) mod recovery;
mod stand_ins;
mod task;
pub(super) mod votes;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::index::TaskIndex;
use self::task::{Continuation, Progress, SealTask, Waiter};
use crate::caller::{Caller, Parked};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::tails::OpenTails;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ChunkVersion, FileId, Peer, ServerId, UploadId, WriterId};
use cairn_core_types::invariant_violated;
use cairn_core_types::message::{MasterReply, MasterRequest};
use cairn_core_types::time::{Span, Time};

/// What a seal uses of the rest of the master.
pub(crate) struct SealEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) tails: &'a OpenTails,
    pub(crate) out: &'a mut Outbox,
}

/// See [`cairn_core_types::message::MasterRequest::SealChunk`].
pub(crate) struct SealChunkArgs {
    pub(crate) upload: UploadId,
    pub(crate) chunk: ChunkId,
    pub(crate) version: ChunkVersion,
    pub(crate) length: Option<u64>,
}

/// See [`cairn_core_types::message::MasterRequest::SealTail`].
pub(crate) struct SealTailArgs {
    pub(crate) file: FileId,
    pub(crate) chunk: ChunkId,
    pub(crate) version: ChunkVersion,
    pub(crate) writer: WriterId,
}

/// The seals in progress.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Seals {
    tasks: BTreeMap<ChunkId, SealTask>,
    index: TaskIndex,
    /// The number of packs' chunks that may have been sealed without bytes that an extent refers to.
    short_seals: u64,
}

impl Seals {
    pub(crate) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.tasks.keys().copied()
    }

    pub(crate) fn short_seals(&self) -> u64 {
        self.short_seals
    }

    pub(crate) fn is_sealing(&self, chunk: ChunkId) -> bool {
        self.tasks.contains_key(&chunk)
    }

    /// The chunks whose seal is proposed and not committed yet.
    pub(crate) fn proposed(&self) -> impl Iterator<Item = (ChunkId, ChunkVersion)> {
        self.tasks.values().filter(|task| task.is_proposed()).map(|task| (task.chunk, task.version))
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        self.index.wakes.earliest()
    }

    pub(crate) fn waiting_peers(&self) -> impl Iterator<Item = Peer> {
        self.tasks.values().flat_map(|task| task.waiters.iter().map(|waiter| waiter.caller.peer.clone()))
    }

    pub(crate) fn on_peer_lost(&mut self, peer: &Peer) {
        for chunk in self.index.remove_peer(peer) {
            if let Some(task) = self.tasks.get_mut(&chunk) {
                task.waiters.retain(|waiter| waiter.caller.peer != *peer);
            }
        }
    }

    fn remove_task(&mut self, chunk: ChunkId) -> Option<SealTask> {
        self.index.remove_task(chunk);
        self.tasks.remove(&chunk)
    }

    /// Returns the task of a chunk, and creates it if necessary. `None` if the chunk is not open.
    fn open_task(&mut self, cx: &Context, chunk: ChunkId) -> Option<&mut SealTask> {
        let entry = cx.catalog.chunk(chunk)?;
        let grant = entry.open()?;
        let task = self
            .tasks
            .entry(chunk)
            .or_insert_with(|| SealTask::new(cx.now, chunk, entry.version, grant.clone()));
        self.index.wakes.set(chunk, task.wake_at);
        Some(task)
    }

    pub(super) fn on_seal_chunk(&mut self, env: &mut SealEnv<'_>, caller: Caller, args: SealChunkArgs) {
        let SealChunkArgs { upload, chunk, version, length } = args;
        let catalog = &env.cx.catalog;
        let belongs_to_upload = match catalog.writable_upload(&caller.identity, upload) {
            Ok(upload) => upload.chunks.contains(&chunk),
            Err(error) => return env.out.respond(&caller, Err(error)),
        };
        let not_open = Err(MasterError::ChunkNotOpen(chunk));
        let (true, Some(entry)) = (belongs_to_upload, catalog.chunk(chunk)) else {
            return env.out.respond(&caller, not_open);
        };
        if let Some(sealed) = entry.sealed(chunk) {
            return env.out.respond(&caller, Ok(MasterReply::Sealed(sealed)));
        }
        if entry.version == version
            && let Some(task) = self.open_task(env.cx, chunk)
        {
            task.writer_length = length;
            self.add_waiter(env, chunk, caller, Continuation::ReplyWithLength);
        } else {
            env.out.respond(&caller, not_open);
        }
    }

    pub(super) fn on_seal_tail(&mut self, env: &mut SealEnv<'_>, caller: Caller, args: SealTailArgs) {
        let SealTailArgs { file, chunk, version, writer } = args;
        let catalog = &env.cx.catalog;
        let permission = catalog.may_seal(&caller.identity, file);
        if env.cx.access.is_closed()
            && let Err(error @ MasterError::PermissionDenied { .. }) = permission
        {
            return env.out.respond(&caller, Err(error));
        }
        if let Some(end) = catalog.tail_end(&caller.identity, chunk, version, writer) {
            return env.out.respond(&caller, Ok(end));
        }
        if let Err(error) = permission {
            return env.out.respond(&caller, Err(error));
        }
        let is_current_tail = catalog
            .tail(file)
            .is_some_and(|(tail, tail_version, _)| tail == chunk && tail_version == version);
        if !is_current_tail {
            return env.out.respond(&caller, Err(MasterError::ChunkNotOpen(chunk)));
        }
        self.start_seal(env, chunk);
        self.add_waiter(env, chunk, caller, Continuation::ReplyWithTailEnd(writer));
    }

    /// Seals a chunk even if no client is waiting for it. Does nothing if the chunk is no longer open.
    pub(super) fn start_seal(&mut self, env: &mut SealEnv<'_>, chunk: ChunkId) {
        if let Some(task) = self.open_task(env.cx, chunk)
            && !task.runs_without_waiters
        {
            task.runs_without_waiters = true;
            self.advance(env, chunk);
        }
    }

    pub(super) fn seal_tail_then_resume(&mut self, env: &mut SealEnv<'_>, tail: ChunkId, request: Parked) {
        self.start_seal(env, tail);
        self.park(env, tail, request);
    }

    /// Unlike that of a tail, this seal is abandoned when no request waits for it any more. `length` is given
    /// if the writer knows that all bytes are committed.
    pub(super) fn seal_upload_chunk_then_resume(
        &mut self,
        env: &mut SealEnv<'_>,
        chunk: ChunkId,
        length: Option<u64>,
        request: Parked,
    ) {
        if let Some(task) = self.open_task(env.cx, chunk) {
            task.writer_length = length.or(task.writer_length);
        }
        self.park(env, chunk, request);
    }

    fn park(&mut self, env: &mut SealEnv<'_>, chunk: ChunkId, request: Parked) {
        let resume =
            Continuation::Resume { body: request.body, first_ignored_tail: env.cx.catalog.next_chunk() };
        self.add_waiter(env, chunk, request.caller, resume);
    }

    fn add_waiter(
        &mut self,
        env: &mut SealEnv<'_>,
        chunk: ChunkId,
        caller: Caller,
        continuation: Continuation,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk) else {
            return invariant_violated!(env.out, "a request waits for {chunk}, which is not being sealed");
        };
        self.index.add_waiter(chunk, &caller.peer);
        // A retry keeps its original deadline. Otherwise the client would never learn that the quorum is
        // lost.
        let earlier_attempts = task.waiters.iter().filter(|waiter| waiter.caller.key == caller.key);
        let answered_attempt = task.awaited_retries.remove(&caller.key);
        let explained = (answered_attempt.map(|(_, obstacle)| obstacle))
            .or_else(|| earlier_attempts.clone().find_map(|waiter| waiter.explained));
        let deadlines = earlier_attempts.map(|waiter| waiter.deadline);
        let original_deadline = deadlines.chain(answered_attempt.map(|(deadline, _)| deadline)).min();
        let deadline = match continuation {
            Continuation::Resume { body: MasterRequest::Edit { .. }, .. } => task.edit_deadline(env.cx),
            _ => original_deadline.unwrap_or(env.cx.now + ms(env.cx.config.seal_timeout_ms)),
        };
        task.waiters.retain(|waiter| waiter.caller.peer != caller.peer || waiter.caller.key != caller.key);
        task.waiters.push(Waiter { caller, deadline, continuation, explained });
        self.advance(env, chunk);
    }

    /// Returns whether a server of an open chunk is disconnected, or its seal has been running for longer
    /// than `limit`.
    pub(super) fn is_slow_to_seal(
        &self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        limit: Span,
    ) -> bool {
        let mut replicas = cx.catalog.open_chunk(chunk).into_iter().flat_map(|open| &open.members);
        replicas.any(|replica| cluster.servers.peer(replica.server).is_none())
            || self.tasks.get(&chunk).is_some_and(|task| cx.now >= task.started + limit)
    }

    /// If a tail cannot be sealed until dead servers return, returns the number of votes needed and the
    /// number received.
    pub(super) fn is_stuck(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId) -> Option<(u8, u8)> {
        self.tasks.get(&chunk)?.vote_shortfall(cx, cluster)
    }

    pub(super) fn advance_due_seals(&mut self, env: &mut SealEnv<'_>) {
        let now = env.cx.now;
        let mut due: Vec<ChunkId> = self.index.wakes.due(|at| now >= at).collect();
        due.sort_unstable();
        for chunk in due {
            self.advance(env, chunk);
        }
    }

    pub(super) fn on_server_lost(&mut self, env: &mut SealEnv<'_>, server: ServerId) {
        for chunk in self.chunks_where(|task| task.slot_of(server).is_some()) {
            self.advance(env, chunk);
        }
    }

    /// Resends the seal orders to a server that has registered again, since earlier ones may have been lost.
    pub(super) fn on_server_returned(&mut self, env: &mut SealEnv<'_>, server: ServerId) {
        let Some(registered) = env.cluster.servers.by_id(server) else {
            return invariant_violated!(env.out, "{server} has returned, but is not registered");
        };
        let mut affected = Vec::new();
        for task in self.tasks.values_mut().filter(|task| task.slot_of(server).is_some()) {
            task.forget_sent_orders(server);
            task.forget_recovery_attempts(server);
            task.discard_void_votes(server, registered);
            affected.push(task.chunk);
        }
        for chunk in affected {
            self.advance(env, chunk);
        }
    }

    fn chunks_where(&self, predicate: impl Fn(&SealTask) -> bool) -> Vec<ChunkId> {
        self.tasks.values().filter(|task| predicate(task)).map(|task| task.chunk).collect()
    }

    fn advance(&mut self, env: &mut SealEnv<'_>, chunk: ChunkId) {
        let Some(task) = self.tasks.get_mut(&chunk) else {
            return invariant_violated!(env.out, "{chunk} has no seal to advance");
        };
        if task.advance(env) == Progress::Abandoned {
            self.remove_task(chunk);
        } else {
            self.index.wakes.set(chunk, task.wake_at);
        }
    }
}
