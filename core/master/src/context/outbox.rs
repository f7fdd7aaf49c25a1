//! The output of a component's step. The master carries out the events in order as soon as the step returns.
//!
//! A step therefore does not see the results of its own events: a change that it proposes is not yet in the
//! Raft backlog, and a seal that it requests has not started.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::caller::{Caller, Parked, WaitFor};
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, FileId, Peer, RequestId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::routed::ReadRequest;
use cairn_core_types::message::{MasterReply, Message};

/// A component's request to the master, or an event for another component.
#[derive(Debug)]
pub(crate) enum ComponentEvent {
    Send(Peer, Message),
    /// Write a log message.
    Log(Level, String),
    /// Propose a change for which no client waits.
    Propose(Change),
    /// Propose a grant, and answer the request once it is applied. Grants are idempotent, so the outcome is
    /// not recorded for retries.
    ProposeGrant(Caller, Change),
    /// Check a client's change, then propose or reject it.
    Submit(Caller, Change),
    Reply(Peer, RequestId, Result<MasterReply, MasterError>),
    /// Reject a request, and its retries too.
    Reject(Parked, MasterError),
    /// Execute a request. It does not wait for tails from this chunk on.
    Resume(Parked, WaitFor),
    /// Submit the completion of an upload directly behind the seal of its last chunk.
    CompleteUpload(Parked),
    /// Answer a read that has waited for the lengths of tails. The error says why a length is unknown.
    RespondToRead(Parked<ReadRequest>, Option<MasterError>),
    /// Seal an open chunk.
    Seal(ChunkId),
    /// Seal an open chunk, then execute the request.
    ResumeAfterSeal(Parked, ChunkId),
    /// Recall the delegations of these holders, on behalf of the named waiter.
    Recall(BTreeSet<FileId>, &'static str),
}

/// The events of one step, in order.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Vec<ComponentEvent>);

impl Outbox {
    pub(crate) fn push(&mut self, event: ComponentEvent) {
        self.0.push(event);
    }

    pub(crate) fn send(&mut self, to: Peer, message: impl Into<Message>) {
        self.push(ComponentEvent::Send(to, message.into()));
    }

    pub(crate) fn note(&mut self, level: Level, text: impl Into<String>) {
        self.push(ComponentEvent::Log(level, text.into()));
    }

    pub(crate) fn propose(&mut self, change: Change) {
        self.push(ComponentEvent::Propose(change));
    }

    pub(crate) fn submit(&mut self, caller: Caller, change: Change) {
        self.push(ComponentEvent::Submit(caller, change));
    }

    pub(crate) fn respond(&mut self, caller: &Caller, result: Result<MasterReply, MasterError>) {
        self.push(ComponentEvent::Reply(caller.peer.clone(), caller.key.request, result));
    }

    pub(crate) fn request_seal(&mut self, chunk: ChunkId) {
        self.push(ComponentEvent::Seal(chunk));
    }

    pub(crate) fn resume_after_seal(&mut self, request: Parked, chunk: ChunkId) {
        self.push(ComponentEvent::ResumeAfterSeal(request, chunk));
    }

    pub(crate) fn into_events(self) -> Vec<ComponentEvent> {
        self.0
    }
}
