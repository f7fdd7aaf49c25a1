//! The interface of every state machine: inputs go in through one method, and effects come out.
//!
//! Both runtimes rely on these rules:
//! 1. Sends to one peer keep their order. All other effects are unordered, so an effect that must follow a
//!    sync is emitted while handling that sync's [`Input::DiskDone`].
//! 2. Completions carry an [`OpId`] and arrive in any order; the simulator shuffles them.
//! 3. The work for one input is bounded. Long work is split into steps driven by [`Input::Wake`].
//! 4. A restart is a constructor call followed by disk reads, never an input. No completion from an earlier
//!    process arrives.
//! 5. Components return values. Only the three top-level state machines and the master's checkpoint writer
//!    use [`Effects`].
//! 6. Every node has its own, skewed, monotonic clock.
//!
//! A run is therefore fully described by a list of `(node, time, input)`, and every input can be serialized.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::access::Proof;
use crate::disk::{DiskRequest, DiskResult};
use crate::id::{CallId, OpId, Peer};
use crate::message::Message;
use crate::time::Time;

/// A pure, deterministic node.
pub trait Machine {
    /// A request from the process that hosts the machine (a user's call, a metrics scrape, a shutdown).
    type Request;
    /// The response to such a request.
    type Response;

    /// Handles one input. Never blocks or fails: invalid input gets an error response, and
    /// [`mod@crate::invariant`] describes what a violated invariant does.
    fn handle(&mut self, now: Time, input: Input<Self::Request>, effects: &mut Effects<Self::Response>);

    /// Returns when the state machine next needs [`Input::Wake`], and why. A time in the past means
    /// immediately.
    fn next_wake(&self) -> Option<(Time, WakeReason)>;
}

/// An event that a state machine handles.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum Input<Q> {
    /// The time named by [`Machine::next_wake`] has come. May come early or late.
    Wake,
    /// A message arrived.
    Message { from: Peer, message: Message },
    /// A disk operation completed.
    DiskDone {
        /// The operation, as named in [`Effect::Disk`].
        op: OpId,
        /// The outcome of the operation.
        result: DiskResult,
    },
    /// The hosting process makes a request.
    Call {
        /// To be repeated in the [`Effect::Reply`].
        call: CallId,
        /// The request to handle.
        request: Q,
    },
    /// The peer of an inbound connection has authenticated. This precedes its first message; without it the
    /// peer is unauthenticated.
    PeerAuthenticated {
        /// The peer of the connection.
        peer: Peer,
        /// The authenticated identity.
        by: Proof,
    },
    /// A connection closed. Messages in flight in either direction may be lost. A `Dial` peer can be dialled
    /// again.
    PeerLost {
        /// The peer of the connection.
        peer: Peer,
    },
}

/// An action that a state machine asks the runtime to perform.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum Effect<R> {
    /// Send a message. Lost silently if the connection breaks; the machine then gets [`Input::PeerLost`].
    Send {
        to: Peer,
        /// The message to send.
        message: Message,
    },
    /// Close a connection: the peer broke the protocol, or is no longer needed.
    Close {
        /// The peer to disconnect.
        peer: Peer,
    },
    /// Execute a disk operation and report its result with [`Input::DiskDone`].
    Disk {
        /// Identifies the operation in its completion.
        op: OpId,
        /// The operation to execute.
        request: DiskRequest,
    },
    /// Respond to an [`Input::Call`].
    Reply {
        /// The id of the call.
        call: CallId,
        /// The response to the call.
        response: R,
    },
    /// Emit a log message for the operator. No behavior depends on it.
    Note {
        /// The severity of the message.
        level: Level,
        /// The message, as one sentence.
        text: String,
    },
    /// The state machine cannot continue, for example because its log is damaged. The process must report the
    /// reason and exit.
    Halt {
        /// What is wrong, where, and what to do about it.
        reason: String,
        /// True when an operator has to act; false after a requested shutdown.
        failed: bool,
    },
}

/// The severity of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Level {
    /// Detail for developers.
    Debug,
    /// A normal event.
    Info,
    /// Something failed and is being handled.
    Warn,
    /// Data or availability is in danger: an operator should look.
    Alarm,
    /// An access decision, for the audit log.
    Audit,
}

/// The effects of one call of [`Machine::handle`], in order.
#[derive(Clone, Debug, Hash)]
pub struct Effects<R> {
    queue: Vec<Effect<R>>,
}

impl<R> Default for Effects<R> {
    fn default() -> Self {
        Effects { queue: Vec::new() }
    }
}

impl<R> Effects<R> {
    pub fn push(&mut self, effect: Effect<R>) {
        self.queue.push(effect);
    }

    pub fn send(&mut self, to: Peer, message: impl Into<Message>) {
        self.push(Effect::Send { to, message: message.into() });
    }

    /// Starts a disk operation.
    pub fn disk(&mut self, op: OpId, request: DiskRequest) {
        self.push(Effect::Disk { op, request });
    }

    /// Responds to a call.
    pub fn reply(&mut self, call: CallId, response: R) {
        self.push(Effect::Reply { call, response });
    }

    /// Emits a log message.
    pub fn note(&mut self, level: Level, text: impl Into<String>) {
        self.push(Effect::Note { level, text: text.into() });
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Moves all effects from `more` to the end of the queue.
    #[doc(hidden)]
    pub fn append(&mut self, more: &mut Vec<Effect<R>>) {
        if self.queue.is_empty() {
            core::mem::swap(&mut self.queue, more);
        } else {
            self.queue.append(more);
        }
    }

    /// Removes all `Halt` effects, and returns the last one.
    pub(crate) fn take_halt(&mut self) -> Option<Halt> {
        let mut halt = None;
        if self.queue.iter().any(|effect| matches!(effect, Effect::Halt { .. })) {
            for effect in core::mem::take(&mut self.queue) {
                match effect {
                    Effect::Halt { reason, failed } => halt = Some(Halt { reason, failed }),
                    effect => self.queue.push(effect),
                }
            }
        }
        halt
    }

    /// Takes all effects out, keeping the allocation.
    pub fn drain(&mut self) -> alloc::vec::Drain<'_, Effect<R>> {
        self.queue.drain(..)
    }

    /// The effects so far.
    pub fn as_slice(&self) -> &[Effect<R>] {
        &self.queue
    }
}

/// The reason for a timer, shown in traces.
pub type WakeReason = &'static str;

/// The fields of [`Effect::Halt`].
#[derive(Debug)]
pub struct Halt {
    pub reason: String,
    pub failed: bool,
}
