//! What the parts of the client want done. Only the machine turns these into effects.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::ClientResult;
use super::edits::small_files::Draft;
use crate::config::ClientConfig;
use crate::id::{CallId, HandleId, Peer};
use crate::machine::Level;
use crate::message::{FileStatus, Identity, MasterRequest, Message};
use crate::rng::Rng;
use crate::time::{Span, Time};

/// What the parts of the client are given for one step, and where they put what they want done.
#[derive(Debug)]
pub(super) struct Context<'a> {
    /// The node's clock.
    pub(super) now: Time,
    /// Settings.
    pub(super) config: &'a ClientConfig,
    /// Randomness.
    pub(super) rng: &'a mut Rng,
    /// As whom the master is asked.
    pub(super) identity: Arc<Identity>,
    /// What is wanted, in order.
    pub(super) out: Vec<Action>,
}

impl<'a> Context<'a> {
    pub(super) fn new(
        now: Time,
        config: &'a ClientConfig,
        rng: &'a mut Rng,
        identity: &Arc<Identity>,
    ) -> Self {
        Context { now, config, rng, identity: identity.clone(), out: Vec::new() }
    }

    pub(super) fn send(&mut self, to: Peer, message: impl Into<Message>) {
        self.out.push(Action::Send { to, message: message.into() });
    }

    pub(super) fn ask(&mut self, body: MasterRequest, then: Origin, deadline: Time) {
        self.out.push(Action::Ask { identity: self.identity.clone(), body, then, deadline });
    }

    pub(super) fn reply(&mut self, call: CallId, result: ClientResult) {
        self.out.push(Action::Reply { call, result });
    }

    pub(super) fn note(&mut self, level: Level, text: String) {
        self.out.push(Action::Note { level, text });
    }

    /// How long an operation may go on without progress.
    pub(super) fn patience(&self) -> Span {
        Span::from_ms(self.config.operation_deadline_ms)
    }
}

/// One thing to do.
#[derive(Debug)]
pub(super) enum Action {
    /// Send a message to a chunkserver.
    Send { to: Peer, message: Message },
    /// Ask the master until it answers or the deadline passes.
    Ask { identity: Arc<Identity>, body: MasterRequest, then: Origin, deadline: Time },
    /// Give a connection up, with all that is under way there. What is sent next goes over a new one.
    Close { peer: Peer },
    /// Answer the user.
    Reply { call: CallId, result: ClientResult },
    /// Tell the operator.
    Note { level: Level, text: String },
}

/// Who waits for an answer of the master.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    /// The user asked it directly.
    Call(CallId),
    /// A file is being created.
    Begin { call: CallId, identity: Arc<Identity> },
    /// A writer opens or seals its chunk number `ordinal`.
    Chunk { handle: HandleId, ordinal: u32 },
    /// A writer tells that it lives.
    Keep(HandleId),
    /// A writer finishes its file.
    Complete(HandleId),
    /// A file is being opened for reading.
    Open { call: CallId, path: Arc<str>, identity: Arc<Identity> },
    /// A read misses a location.
    Locate { call: CallId },
    /// A file is being opened for appends.
    OpenAppend { call: CallId, identity: Arc<Identity>, exclusive: bool },
    /// A file is being taken for one writer.
    Take { call: CallId, identity: Arc<Identity>, status: Box<FileStatus> },
    /// An appender opens or seals its file's tail.
    Tail(HandleId),
    /// An exclusive writer lets others in.
    Released(HandleId),
    /// Somebody waits for a file to grow.
    Follow { call: CallId },
    /// A small file is being created.
    Draft { call: CallId, draft: Box<Draft> },
    /// A file that was to be small becomes an upload.
    DraftGrows(HandleId),
    /// Small files need the pack key of the directory with this path.
    DirectoryKey(String),
    /// A pack begins.
    BeginPack(u64),
    /// Files are changed by what a pack has.
    Edited(u64),
    /// A pack ends whose edits nobody answered.
    PackEnded(u64),
    /// The client itself, which wants to know of all masters.
    Masters,
    /// Nobody: best effort.
    Nobody,
}
