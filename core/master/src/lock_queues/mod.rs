//! The calls that wait for file locks. Design: `docs/internals/locks.md`.
//!
//! A queue only delays requests. The catalog alone decides which owner holds a lock, so the queues need no
//! log record: waiters state how long they have waited, and a new leader orders them by that.

mod queue;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use self::queue::{Queue, Waiter, WaiterId};
use crate::caller::Caller;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::context::timers::Timers;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{FileId, Peer};
use cairn_core_types::message::{Identity, Lock, LockKind, MasterReply};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// How long a response is held. After a second of silence, a client would look for another master.
const POLL_TIME: Span = Span::from_ms(500);
/// How long a silent waiter keeps its place, which covers the handover of a mount.
const RETENTION: Span = Span::from_ms(30_000);
/// Waiters beyond these limits get no place, and poll.
const MAX_WAITERS: usize = 65_536;
const MAX_WAITERS_PER_FILE: usize = 512;
/// Held responses count against the calls in flight on a connection, which its unlocks need too.
const MAX_POLLS_PER_HOLDER: usize = 512;

/// Whether a waiter may take its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    HasCome,
    NotYet,
}

/// The fields of `AcquireLock` and `AwaitLock`.
pub(crate) struct LockRequest {
    pub(crate) holder: FileId,
    pub(crate) file: FileId,
    pub(crate) lock: Lock,
    pub(crate) waiter: u64,
    pub(crate) waited_ms: u64,
}

impl LockRequest {
    fn id(&self) -> WaiterId {
        (self.holder, self.waiter)
    }
}

/// A holder's requests, by file and waiter.
type Polls = BTreeMap<(FileId, u64), (Caller, Lock)>;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct LockQueues {
    by_file: BTreeMap<FileId, Queue>,
    /// The `AwaitLock` requests that have no response yet, by holder.
    polls: BTreeMap<FileId, Polls>,
    /// For each waiter, when its poll ends, or else when it is forgotten.
    timers: Timers<(FileId, WaiterId)>,
}

impl LockQueues {
    pub(crate) fn len(&self) -> usize {
        self.timers.len()
    }

    pub(crate) fn waiting_peers(&self) -> impl Iterator<Item = Peer> {
        self.polls.values().flat_map(BTreeMap::values).map(|(caller, _)| caller.peer.clone())
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        self.timers.earliest()
    }

    /// Handles `AcquireLock`. Fails if the request would overtake a waiter.
    pub(crate) fn admit(
        &mut self,
        cx: &Context,
        identity: &Identity,
        request: &LockRequest,
    ) -> Result<(), MasterError> {
        let LockRequest { holder, file, .. } = *request;
        let is_unaffected =
            request.lock.kind == LockKind::Free || request.waiter == 0 && !self.by_file.contains_key(&file);
        // The change itself reports a denied access, after the recalls that may still grant it.
        if is_unaffected
            || cx.catalog.check_lock_access(identity, holder, file).is_err()
            || self.take_turn(cx, request)
        {
            return Ok(());
        }
        Err(MasterError::Taken { path: format!("a lock of {file}"), term: 0 })
    }

    /// Handles `AwaitLock`.
    pub(crate) fn on_await(&mut self, cx: &Context, caller: Caller, request: &LockRequest, out: &mut Outbox) {
        let LockRequest { holder, file, waiter, .. } = *request;
        if let Err(error) = cx.catalog.check_lock_access(&caller.identity, holder, file) {
            return out.respond(&caller, Err(error));
        }
        self.end_poll(cx, file, request.id(), Turn::NotYet, out);
        if request.lock.kind == LockKind::Free {
            reached!("locks.waiter_left");
            self.remove(file, request.id());
            self.advance(cx, file, out);
            return out.respond(&caller, Ok(poll_reply(request.lock.clone(), Turn::HasCome)));
        }
        let has_turn = self.take_turn(cx, request);
        let has_place = self.by_file.get(&file).is_some_and(|queue| queue.contains(request.id()));
        let has_room = self.polls.get(&holder).is_none_or(|polls| polls.len() < MAX_POLLS_PER_HOLDER);
        if has_turn || !has_place || !has_room {
            return out.respond(
                &caller,
                Ok(poll_reply(request.lock.clone(), if has_turn { Turn::HasCome } else { Turn::NotYet })),
            );
        }
        self.polls.entry(holder).or_default().insert((file, waiter), (caller, request.lock.clone()));
        self.timers.set((file, request.id()), cx.now + POLL_TIME);
    }

    /// Follows a change of a file's locks.
    pub(crate) fn on_lock_set(&mut self, cx: &Context, file: FileId, set: (FileId, &Lock), out: &mut Outbox) {
        let Some(queue) = self.by_file.get(&file) else { return };
        for id in queue.satisfied_by(set) {
            self.end_poll(cx, file, id, Turn::HasCome, out);
            self.remove(file, id);
        }
        self.advance(cx, file, out);
    }

    pub(crate) fn on_wake(&mut self, cx: &Context, out: &mut Outbox) {
        let due: Vec<_> =
            self.timers.due(|at| at <= cx.now).take(cx.config.step_budget.max(1) as usize).collect();
        for (file, id) in due {
            if !self.end_poll(cx, file, id, Turn::NotYet, out) {
                self.remove(file, id);
            }
        }
    }

    /// Gives a blocking request a place if there is room, and returns whether it may take its lock now.
    fn take_turn(&mut self, cx: &Context, request: &LockRequest) -> bool {
        let file = request.file;
        let held = cx.catalog.locks_of(file);
        let waiter = Waiter::new(request.id(), request.lock.clone(), cx.now, request.waited_ms);
        let queue = self.by_file.entry(file).or_default();
        let has_room = self.timers.len() < MAX_WAITERS && queue.len() < MAX_WAITERS_PER_FILE;
        if request.waiter != 0 && (has_room || queue.contains(request.id())) {
            let is_polling = self
                .polls
                .get(&request.holder)
                .is_some_and(|polls| polls.contains_key(&(file, request.waiter)));
            if !is_polling {
                self.timers.set((file, request.id()), cx.now + RETENTION);
            }
            return queue.enter(cx.now, held, waiter);
        }
        let has_turn = queue.lets_pass(cx.now, held, &waiter, request.waiter != 0);
        if queue.len() == 0 {
            self.by_file.remove(&file);
        }
        has_turn
    }

    /// Responds to the waiters whose turn has come.
    fn advance(&mut self, cx: &Context, file: FileId, out: &mut Outbox) {
        let Some(queue) = self.by_file.get_mut(&file) else { return };
        for id in queue.advance(cx.now, cx.catalog.locks_of(file)) {
            if self.end_poll(cx, file, id, Turn::HasCome, out) {
                reached!("locks.handed_over");
            }
        }
    }

    /// Responds to a waiter's poll, and returns whether there was one.
    fn end_poll(&mut self, cx: &Context, file: FileId, id: WaiterId, turn: Turn, out: &mut Outbox) -> bool {
        let (holder, waiter) = id;
        let Some(polls) = self.polls.get_mut(&holder) else { return false };
        let Some((caller, lock)) = polls.remove(&(file, waiter)) else { return false };
        if polls.is_empty() {
            self.polls.remove(&holder);
        }
        self.timers.set((file, id), cx.now + RETENTION);
        out.respond(&caller, Ok(poll_reply(lock, turn)));
        true
    }

    /// Removes a waiter that has no poll.
    fn remove(&mut self, file: FileId, id: WaiterId) {
        self.timers.remove((file, id));
        let Some(queue) = self.by_file.get_mut(&file) else { return };
        queue.remove(id);
        if queue.len() == 0 {
            self.by_file.remove(&file);
        }
    }
}

fn poll_reply(lock: Lock, turn: Turn) -> MasterReply {
    MasterReply::Lock(if turn == Turn::HasCome { Lock { kind: LockKind::Free, ..lock } } else { lock })
}
