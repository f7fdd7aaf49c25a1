//! Actions that the Raft component returns for the master to execute.

use alloc::string::String;
use alloc::vec::Vec;

use crate::caller::RequestKey;
use crate::locations::hints::HintMessage;
use cairn_core_types::consensus::Entry;
use cairn_core_types::disk::DiskRequest;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, OpId, Peer};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{MasterReply, Message};

#[derive(Debug)]
pub(crate) enum Action {
    /// Send a message to another master.
    Send(Peer, Message),
    /// Start a disk operation and report its result.
    Disk(OpId, DiskRequest),
    /// Log a message for the operator.
    Note(Level, String),
    /// Close a connection.
    Disconnect(Peer),
    /// Respond to every connection that waits for this request.
    Respond(RequestKey, Result<MasterReply, MasterError>),
    /// Append a record to the operation log.
    Log(Entry),
    /// Stop the master with this reason. The flag marks a failure.
    Fail(String),
    ShutDown(String),
    /// Start leading as a single master, without Raft.
    StartSingleMaster,
    /// Take a new id and wait for a checkpoint from the leader, for this reason.
    AwaitCopy(String),
    /// Discard the leader-only state. The given peers also wait for a response, and must retry at another
    /// master.
    StepDown(Vec<Peer>),
    /// Recover from disk as at startup. If the flag is set, the received checkpoint replaces the log.
    RestartRecovery(bool),
    /// Handle this master's message about replica locations.
    Hints(u64, HintMessage),
}

/// Actions to execute in order.
#[must_use]
#[derive(Debug, Default)]
pub(crate) struct Actions(pub(crate) Vec<Action>);

impl Actions {
    pub(super) fn push(&mut self, action: Action) {
        self.0.push(action);
    }

    pub(super) fn send(&mut self, to: Peer, message: Message) {
        self.push(Action::Send(to, message));
    }

    pub(super) fn send_at(&mut self, address: &Address, message: Message) {
        self.send(Peer::Dial(address.clone()), message);
    }

    pub(super) fn disk(&mut self, op: OpId, request: DiskRequest) {
        self.push(Action::Disk(op, request));
    }

    pub(super) fn note(&mut self, level: Level, text: impl Into<String>) {
        self.push(Action::Note(level, text.into()));
    }

    /// Halts because of an error.
    pub(super) fn fail(&mut self, reason: impl Into<String>) {
        self.push(Action::Fail(reason.into()));
    }

    pub(super) fn shut_down(&mut self, reason: impl Into<String>) {
        self.push(Action::ShutDown(reason.into()));
    }
}
