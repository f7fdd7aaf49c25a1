//! Actions that the client's components request. Only the top-level machine turns them into effects.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::ClientResult;

use cairn_core_types::config::ClientConfig;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, HandleId, Peer};
use cairn_core_types::invariant::Violation;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{FileStatus, Identity, MasterReply, MasterRequest, Message};
use cairn_core_types::rng::Rng;
use cairn_core_types::time::{Span, Time};

/// The inputs that a client component gets for one step, and the list that collects its actions.
#[derive(Debug)]
pub(super) struct Context<'a> {
    pub(super) now: Time,
    pub(super) config: &'a ClientConfig,
    pub(super) rng: &'a mut Rng,
    /// The identity under which requests go to the master.
    pub(super) identity: Arc<Identity>,
    /// The requested actions, in order.
    pub(super) actions: Vec<Action>,
}

impl<'a> Context<'a> {
    pub(super) fn new(
        now: Time,
        config: &'a ClientConfig,
        rng: &'a mut Rng,
        identity: &Arc<Identity>,
    ) -> Self {
        Context { now, config, rng, identity: identity.clone(), actions: Vec::new() }
    }

    pub(super) fn send(&mut self, to: Peer, message: impl Into<Message>) {
        self.actions.push(Action::Send { to, message: message.into() });
    }

    pub(super) fn request_master(&mut self, body: MasterRequest, origin: Origin, deadline: Time) {
        self.actions.push(Action::RequestMaster { identity: self.identity.clone(), body, origin, deadline });
    }

    /// Sends a request under `identity`, with the usual deadline.
    pub(super) fn request_as(&mut self, identity: Arc<Identity>, body: MasterRequest, origin: Origin) {
        self.actions.push(Action::RequestMaster {
            identity,
            body,
            origin,
            deadline: self.now + self.timeout(),
        });
    }

    /// Runs a step of a lower component under `identity`.
    pub(super) fn with_identity<T>(
        &mut self,
        identity: Arc<Identity>,
        step: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let own = core::mem::replace(&mut self.identity, identity);
        let result = step(self);
        self.identity = own;
        result
    }

    pub(super) fn reply(&mut self, call: CallId, result: ClientResult) {
        self.actions.push(Action::Reply { call, result });
    }

    pub(super) fn note(&mut self, level: Level, text: String) {
        self.actions.push(Action::Note { level, text });
    }

    /// Raises the alarm for a violated invariant, and returns the error with which the affected calls fail.
    pub(super) fn raise_alarm(&mut self, violation: Violation) -> ClientError {
        self.note(Level::Alarm, violation.0.clone());
        internal_error(violation)
    }

    /// Returns how long an operation may run without progress.
    pub(super) fn timeout(&self) -> Span {
        Span::from_ms(self.config.operation_deadline_ms)
    }
}

/// A call, and the identity under which it runs.
#[derive(Clone, Debug)]
pub(super) struct Requester {
    pub(super) call: CallId,
    pub(super) identity: Arc<Identity>,
}

pub(super) fn unexpected(operation: &str, reply: &MasterReply) -> ClientError {
    ClientError::Master(MasterError::Protocol(format!("unexpected response to {operation}: {reply:?}")))
}

/// The error for a call that was abandoned. Like a timeout, it leaves the outcome open, so a mount keeps its
/// data.
pub(super) fn internal_error(violation: Violation) -> ClientError {
    ClientError::Timeout(violation.0)
}

/// An action requested by a component.
#[derive(Debug)]
pub(super) enum Action {
    /// Send a message to a chunkserver.
    Send { to: Peer, message: Message },
    /// Send a request to the master, retrying until it responds or the deadline passes.
    RequestMaster { identity: Arc<Identity>, body: MasterRequest, origin: Origin, deadline: Time },
    /// Close a connection, abandoning everything in flight on it. The next message opens a new one.
    Close { peer: Peer },
    /// Complete a call.
    Reply { call: CallId, result: ClientResult },
    /// Write a log message.
    Note { level: Level, text: String },
}

/// The component that is waiting for a response from the master.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    /// The caller made the request directly.
    Call(CallId),
    /// A file is being created.
    BeginUpload(Requester),
    /// A writer opens or seals its chunk number `ordinal`.
    Chunk { handle: HandleId, ordinal: u32 },
    /// A writer keeps its upload alive.
    KeepUpload(HandleId),
    /// A writer finishes its file.
    Complete(HandleId),
    /// A file is being opened for reading.
    Open { requester: Requester, path: Arc<str> },
    /// A read needs a location that is not cached.
    Locate { call: CallId },
    /// A file is being opened for appends.
    OpenAppend { requester: Requester, exclusive: bool },
    /// A file is being acquired for an exclusive writer.
    TakeTail { requester: Requester, status: Box<FileStatus> },
    /// An appender opens or seals its file's tail.
    Tail(HandleId),
    /// An exclusive writer releases the file.
    Released(HandleId),
    /// A follower is waiting for a file to grow.
    Follow { call: CallId },
    /// A small file is being created.
    Draft(CallId),
    /// A buffered small file is being converted to an upload.
    DraftToUpload(HandleId),
    /// Small files need the pack key of the directory with this path.
    DirectoryKey(String),
    /// A pack is being opened.
    BeginPack(u64),
    /// Edits that refer to a pack's data are being applied.
    Edited(u64),
    /// The same, for edits that include data that a mount has accepted. Only the response shows whether to
    /// send that data again, so the request never times out.
    Flushed { pack: u64, sent: Time },
    /// A pack is being ended because its edits got no response.
    PackEnded(u64),
    /// The session of streams with this number is being begun or renewed.
    Session(u64),
    /// A stream acquires or releases its file.
    Stream(HandleId),
    /// The client is refreshing its list of masters.
    Masters,
    /// A best-effort request whose response is ignored.
    Ignored,
}
