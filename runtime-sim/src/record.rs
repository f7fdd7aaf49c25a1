//! A run as a graph of events, recorded only in [`TraceMode::Events`](crate::TraceMode). Each event links to
//! its cause: an arrival to its send, a disk completion to its request, and an effect to the input that
//! produced it.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_core::client::{ClientRequest, ClientResult};
use cairn_core::disk::{DiskRequest, DiskResult};
use cairn_core::id::{CallId, OpId};
use cairn_core::message::Message;
use cairn_core::time::Time;

/// An index into [`Record::trace_events`].
pub type TraceEventId = u32;

/// An index into [`Record::nodes`].
pub type NodeNumber = u16;

/// The recorded events of a whole run.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// Node names, in order of first start.
    pub nodes: Vec<String>,
    /// Events, in time order.
    pub trace_events: Vec<TraceEvent>,
    /// Fault conditions of nodes, ordered by start time.
    pub conditions: Vec<Condition>,
    /// From each time on, the pairs of sender and receiver that a partition separates.
    pub cuts: Vec<(Time, Vec<(NodeNumber, NodeNumber)>)>,
}

/// One recorded event.
#[derive(Clone, Debug)]
pub struct TraceEvent {
    /// The true time of the event.
    pub at: Time,
    /// The node, or `None` for an event of the world.
    pub node: Option<NodeNumber>,
    /// The event that directly caused this one.
    pub cause: Option<TraceEventId>,
    pub details: EventDetails,
    /// The byte range of its line in the text trace; empty if it has none.
    pub line: Range<usize>,
}

/// The kind and details of an event.
#[derive(Clone, Debug)]
pub enum EventDetails {
    /// Input: a timer fired.
    Woken {
        /// The reason for which the timer was set.
        reason: &'static str,
    },
    /// Input: a message arrived.
    Received {
        /// The sender, or `None` for an address that never had a node.
        from: Option<NodeNumber>,
        /// The message, if no send event has it: the network's own response to a broken call.
        message: Option<Box<Message>>,
    },
    /// Input: a disk operation completed. Its cause is the request.
    DiskCompleted { op: OpId, result: DiskResult },
    /// Input: a call from the hosting process.
    Called {
        /// The call id, which the reply repeats.
        call: CallId,
        /// The request, or `None` if the state machine is not a client.
        request: Option<Box<ClientRequest>>,
    },
    /// Input: a connection ended.
    PeerLost {
        /// The node at the other end.
        other: Option<NodeNumber>,
    },
    /// Effect: a message was sent. If no arrival refers to it, it was lost.
    Sent {
        /// The receiver, or `None` if there is none.
        to: Option<NodeNumber>,
        message: Box<Message>,
    },
    /// Effect: a disk operation started. If no completion refers to it, the process died first.
    DiskStarted { op: OpId, request: Box<DiskRequest> },
    /// Effect: a call was answered.
    Replied {
        call: CallId,
        /// The event at which the call arrived.
        called: Option<TraceEventId>,
        /// The response, or `None` if the state machine is not a client.
        response: Option<Box<ClientResult>>,
    },
    /// Effect: a log message, or the reason for a halt.
    Logged { text: String },
    /// A fault began or ended, or the test wrote a note.
    World { text: String },
    /// A checker found a violation. Its cause is the input being handled at the time, if any.
    Violation {
        /// The name of the checker.
        checker: String,
        /// A description of the violation.
        text: String,
    },
}

/// A fault that affects a node for some time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub node: NodeNumber,
    /// The affected component.
    pub part: FaultTarget,
    /// A description of the fault.
    pub text: String,
    pub from: Time,
    /// The end of the fault, or of the run if it never ended.
    pub until: Time,
    /// The world event that started it.
    pub cause: Option<TraceEventId>,
}

/// The component of a node that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultTarget {
    /// The process is down, paused or halted.
    Process,
    /// The node is partitioned.
    Cut,
    /// Its links are slow or lossy.
    Link,
    /// One of its disks.
    Disk(u16),
}

/// The current fault conditions, sampled whenever the world may have changed.
pub(crate) type Conditions = BTreeMap<(NodeNumber, FaultTarget), String>;

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    record: Record,
    /// The input whose effects are being executed.
    current: Option<TraceEventId>,
    calls: BTreeMap<CallId, TraceEventId>,
    /// The indexes in `record.conditions` of the conditions that are still active.
    active: BTreeMap<(NodeNumber, FaultTarget), usize>,
    /// The world events since the conditions were last sampled.
    unsampled: Vec<TraceEventId>,
}

impl Recorder {
    /// Registers a node.
    pub(crate) fn node(&mut self, name: &str) {
        self.record.nodes.push(name.to_owned());
    }

    /// Returns the number of events.
    pub(crate) fn len(&self) -> usize {
        self.record.trace_events.len()
    }

    /// Marks the effects of the current input as complete.
    pub(crate) fn finish_input(&mut self) {
        self.current = None;
    }

    fn push(
        &mut self,
        at: Time,
        node: Option<NodeNumber>,
        cause: Option<TraceEventId>,
        details: EventDetails,
        line: Range<usize>,
    ) -> TraceEventId {
        let id = self.record.trace_events.len() as TraceEventId;
        self.record.trace_events.push(TraceEvent { at, node, cause, details, line });
        id
    }

    /// Records an input.
    pub(crate) fn input(
        &mut self,
        at: Time,
        node: NodeNumber,
        cause: Option<TraceEventId>,
        details: EventDetails,
        line: Range<usize>,
    ) {
        let call = if let EventDetails::Called { call, .. } = &details { Some(*call) } else { None };
        let id = self.push(at, Some(node), cause, details, line);
        if let Some(call) = call {
            self.calls.insert(call, id);
        }
        self.current = Some(id);
    }

    /// Records an effect of the current input.
    pub(crate) fn effect(&mut self, at: Time, node: NodeNumber, details: EventDetails) -> TraceEventId {
        self.push(at, Some(node), self.current, details, 0..0)
    }

    /// Records the reply to a call.
    pub(crate) fn reply(
        &mut self,
        at: Time,
        node: NodeNumber,
        call: CallId,
        response: Option<Box<ClientResult>>,
        line: Range<usize>,
    ) {
        let called = self.calls.remove(&call);
        let details = EventDetails::Replied { call, called, response };
        self.push(at, Some(node), self.current, details, line);
    }

    /// Records a trace line of the world, or a node's log message.
    pub(crate) fn line(&mut self, at: Time, source: &str, text: String, line: Range<usize>) {
        match self.record.nodes.iter().position(|name| name == source) {
            Some(node) => {
                self.push(at, Some(node as NodeNumber), self.current, EventDetails::Logged { text }, line);
            }
            None => {
                let id = self.push(at, None, None, EventDetails::World { text }, line);
                self.unsampled.push(id);
            }
        }
    }

    pub(crate) fn violation(&mut self, at: Time, checker: &str, text: &str, line: Range<usize>) {
        let details = EventDetails::Violation { checker: checker.to_owned(), text: text.to_owned() };
        self.push(at, None, self.current, details, line);
    }

    /// Returns whether the world may have changed since the conditions were last sampled.
    pub(crate) fn has_stale_conditions(&self) -> bool {
        !self.unsampled.is_empty()
    }

    /// Notes that the latest event changed a condition, although it is not a world event.
    pub(crate) fn mark_conditions_stale(&mut self) {
        self.unsampled.push(self.len().saturating_sub(1) as TraceEventId);
    }

    /// Updates the separated pairs. Call it before [`Recorder::conditions`], which forgets the world events.
    pub(crate) fn cuts(&mut self, pairs: Vec<(NodeNumber, NodeNumber)>) {
        if self.record.cuts.last().map_or(&[][..], |(_, last)| last) != pairs {
            self.record.cuts.push((self.time_of(self.unsampled.last().copied()), pairs));
        }
    }

    /// Updates the active conditions, attributing changes to the latest world events.
    pub(crate) fn conditions(&mut self, current: Conditions) {
        let unsampled = std::mem::take(&mut self.unsampled);
        let changed: Vec<_> = (self.active.iter())
            .filter(|(key, index)| current.get(*key) != Some(&self.record.conditions[**index].text))
            .map(|(key, index)| (*key, *index))
            .collect();
        for (key, index) in changed {
            self.active.remove(&key);
            let end = self.likely_cause(&unsampled, key.0);
            self.record.conditions[index].until = self.time_of(end);
        }
        for ((node, part), text) in current {
            if !self.active.contains_key(&(node, part)) {
                let cause = self.likely_cause(&unsampled, node);
                let from = self.time_of(cause);
                self.active.insert((node, part), self.record.conditions.len());
                self.record.conditions.push(Condition { node, part, text, from, until: from, cause });
            }
        }
    }

    /// Returns the latest event that mentions the node, or else the latest of all.
    fn likely_cause(&self, unsampled: &[TraceEventId], node: NodeNumber) -> Option<TraceEventId> {
        let name = &self.record.nodes[usize::from(node)];
        let mentions_node = |id: &TraceEventId| match &self.record.trace_events[*id as usize].details {
            EventDetails::World { text } => {
                text.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word == name)
            }
            _ => false,
        };
        unsampled.iter().rev().copied().find(mentions_node).or_else(|| unsampled.last().copied())
    }

    fn time_of(&self, id: Option<TraceEventId>) -> Time {
        id.map_or(Time::ZERO, |id| self.record.trace_events[id as usize].at)
    }

    /// Closes the active conditions and returns the record.
    pub(crate) fn finish(mut self, end: Time) -> Record {
        for index in self.active.into_values() {
            self.record.conditions[index].until = end;
        }
        self.record
    }
}
