//! Narrates what happened to one chunk, step by step. Steps that are suspicious in themselves are
//! highlighted: an acknowledgement without a quorum, a read of corrupt bytes, or a seal below the
//! acknowledged length.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::disk::DiskError;
use cairn_core::id::{ChunkId, Durability};
use cairn_core::message::{
    AppendMessage, FromServer, Grant, MasterReply, Message, ReadMessage, ReplicaState, ToServer, Vote,
};
use cairn_core::time::{Span, Time};
use runtime_sim::record::{EventDetails, NodeNumber, Record, TraceEvent, TraceEventId};
use serde::Serialize;

use super::calls::recent_calls;
use super::event_text::{describe_event, shorten};
use super::focus::Focus;
use super::subject::Subjects;
use super::timeline::ChunkTimeline;
use scenarios::cluster::SIDECAR;
use scenarios::cluster::masters::is_master;
use scenarios::nemesis::{FAULT_PREFIX, PLANNED_PREFIX};

/// The number of steps to keep from the start and from the end of a long narrative.
const STEPS_SHOWN: (usize, usize) = (40, 120);

/// A message sent this close to the end of the run may still have been in flight.
const IN_FLIGHT_WINDOW: Span = Span::from_ms(1_000);

/// Maximum number of names listed in one step.
const MAX_NAMES_SHOWN: usize = 6;

/// How a step is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tone {
    /// Normal behavior.
    Plain,
    /// An injected fault or its direct effect.
    Fault,
    /// Probably the bug.
    Odd,
    /// The invariant violation.
    Violation,
}

/// One step of the narrative.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Step {
    /// The step's event.
    pub(crate) id: TraceEventId,
    pub(crate) tone: Tone,
    pub(crate) text: String,
    /// The state of the replicas at this step; empty if it is not relevant.
    #[serde(rename = "holds")]
    pub(crate) replica_states: String,
}

/// Returns the narrative for the focus: the history of its chunk or, without a chunk, the calls of the user
/// that detected the violation.
pub(crate) fn narrate(
    record: &Record,
    subjects: &Subjects,
    timeline: &ChunkTimeline,
    focus: &Focus,
) -> Vec<Step> {
    let mut narrator = Narrator::new(record, subjects, timeline);
    let calls = recent_calls(record, subjects, focus);
    let mut calls = calls.into_iter().peekable();
    for (id, trace_event) in record.trace_events.iter().enumerate().take(focus.event as usize + 1) {
        let id = id as TraceEventId;
        if let Some((_, text)) = calls.next_if(|(at, _)| *at == id) {
            narrator.step(id, Tone::Plain, text);
        }
        if let Some(chunk) = focus.chunk {
            narrator.narrate(id, trace_event, chunk);
        }
        if let EventDetails::Violation { text, checker } = &trace_event.details {
            narrator.flush();
            let text = format!("The checker “{checker}” reports a violation: {text}");
            narrator.push(id, Tone::Violation, text);
            narrator.attach_replica_states(focus.chunk);
        }
    }
    narrator.flush();
    let mut steps = narrator.steps;
    if steps.len() > STEPS_SHOWN.0 + STEPS_SHOWN.1 {
        let cut = steps.len() - STEPS_SHOWN.1;
        let omitted = steps.drain(STEPS_SHOWN.0..cut).collect::<Vec<_>>();
        let text = format!("… {} more steps, which the table of events shows …", omitted.len());
        steps.insert(
            STEPS_SHOWN.0,
            Step { id: omitted[0].id, tone: Tone::Plain, text, replica_states: String::new() },
        );
    }
    steps
}

/// A writer's consecutive records, summarized in one step.
#[derive(Clone, Debug)]
struct Stream {
    id: TraceEventId,
    writer: String,
    records: u64,
    sent: u64,
    acknowledged: u64,
}

/// Similar steps, summarized in one sentence.
#[derive(Clone, Debug)]
struct List {
    id: TraceEventId,
    tone: Tone,
    before: String,
    names: Vec<String>,
    after: String,
}

/// Formats a number with its noun in singular or plural.
pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

struct Narrator<'a> {
    record: &'a Record,
    subjects: &'a Subjects,
    timeline: &'a ChunkTimeline,
    steps: Vec<Step>,
    stream: Option<Stream>,
    list: Option<List>,
    grant: Option<Grant>,
    /// Nodes involved with the chunk.
    nodes: BTreeSet<NodeNumber>,
    /// The node and offset of each byte of the chunk that was corrupted at rest.
    corrupted: BTreeSet<(NodeNumber, u64)>,
    /// The length that was acknowledged to writers as committed.
    acknowledged: u64,
    /// The greatest length that each node acknowledged.
    promised: BTreeMap<NodeNumber, u64>,
    sealed: Option<u64>,
    has_missed_quorum: bool,
}

impl<'a> Narrator<'a> {
    fn new(record: &'a Record, subjects: &'a Subjects, timeline: &'a ChunkTimeline) -> Narrator<'a> {
        Narrator {
            record,
            subjects,
            timeline,
            steps: Vec::new(),
            stream: None,
            list: None,
            grant: None,
            nodes: BTreeSet::new(),
            corrupted: BTreeSet::new(),
            acknowledged: 0,
            promised: BTreeMap::new(),
            sealed: None,
            has_missed_quorum: false,
        }
    }

    fn name(&self, node: Option<NodeNumber>) -> &'a str {
        node.map_or("the world", |node| &self.record.nodes[usize::from(node)])
    }

    fn masters(&self) -> usize {
        self.record.nodes.iter().filter(|name| is_master(name)).count()
    }

    fn push(&mut self, id: TraceEventId, tone: Tone, text: String) {
        self.steps.push(Step { id, tone, text, replica_states: String::new() });
    }

    /// Adds the current state of the replicas to the last step.
    fn attach_replica_states(&mut self, chunk: Option<ChunkId>) {
        let (Some(chunk), Some(step)) = (chunk, self.steps.last_mut()) else { return };
        let summary = self.timeline.holders(chunk, step.id).into_iter().map(|(server, replica)| {
            let state = format!("{:?}", replica.state).to_lowercase();
            format!(
                "{server} {state} v{}: ready {}, on disk {}",
                replica.version, replica.ready, replica.durable
            )
        });
        step.replica_states = summary.collect::<Vec<_>>().join("; ");
    }

    /// Emits the pending summary steps.
    fn flush(&mut self) {
        if let Some(stream) = self.stream.take() {
            let Stream { id, writer, records, sent, acknowledged } = stream;
            let sends = format!("{writer} sends {}, up to byte {sent}", count(records, "record"));
            let text = match (records, acknowledged) {
                (0, end) => format!("{writer} learns that bytes up to {end} are committed."),
                (_, 0) => format!("{sends}; none is acknowledged yet."),
                (_, end) => format!("{sends}, and learns that those up to {end} are committed."),
            };
            self.push(id, Tone::Plain, text);
        }
        if let Some(List { id, tone, before, mut names, after }) = self.list.take() {
            let more = names.len().saturating_sub(MAX_NAMES_SHOWN);
            names.truncate(MAX_NAMES_SHOWN);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            self.push(id, tone, format!("{before}{}{more}{after}", names.join(", ")));
        }
    }

    /// Emits a step immediately.
    fn step(&mut self, id: TraceEventId, tone: Tone, text: String) {
        self.flush();
        self.push(id, tone, text);
    }

    /// Adds a step, merging it with the preceding steps that have the same wording.
    fn add_list_item(&mut self, id: TraceEventId, tone: Tone, before: &str, name: String, after: &str) {
        if let Some(list) = &mut self.list
            && (list.tone, list.before.as_str(), list.after.as_str()) == (tone, before, after)
        {
            if !list.names.contains(&name) {
                list.names.push(name);
            }
            return;
        }
        self.flush();
        let before = before.to_owned();
        let after = after.to_owned();
        self.list = Some(List { id, tone, before, names: vec![name], after });
    }

    fn stream_of(&mut self, id: TraceEventId, writer: &str) -> &mut Stream {
        if self.list.is_some() || self.stream.as_ref().is_some_and(|stream| stream.writer != writer) {
            self.flush();
        }
        let acknowledged = 0;
        self.stream.get_or_insert(Stream { id, writer: writer.to_owned(), records: 0, sent: 0, acknowledged })
    }

    fn narrate(&mut self, id: TraceEventId, trace_event: &TraceEvent, chunk: ChunkId) {
        let about = self.subjects.about[id as usize];
        match &trace_event.details {
            // With several masters, show each change of leader.
            EventDetails::Logged { text } if text.contains("serving cluster-") && self.masters() > 1 => {
                let name = self.name(trace_event.node).to_owned();
                self.step(id, Tone::Plain, format!("{name} becomes the leader."));
            }
            EventDetails::World { .. } if about.chunk.is_some_and(|other| other != chunk) => {}
            EventDetails::World { text } => self.on_fault(id, text, about.chunk == Some(chunk)),
            _ if about.chunk != Some(chunk) => {}
            EventDetails::Sent { to, message } => self.on_sent(id, trace_event.node, *to, message, chunk),
            EventDetails::Received { .. } => {
                if let Some(EventDetails::Sent { message, .. }) =
                    trace_event.cause.map(|cause| &self.record.trace_events[cause as usize].details)
                {
                    self.on_received(id, trace_event, message);
                }
            }
            // Removing a file that does not exist is not a failure.
            EventDetails::DiskCompleted { result: Err(error), .. } if *error != DiskError::NotFound => {
                let cause = trace_event.cause.map(|cause| &self.record.trace_events[cause as usize]);
                let operation =
                    cause.map_or_else(String::new, |cause| describe_event(self.record, self.subjects, cause));
                let name = self.name(trace_event.node).to_owned();
                self.add_list_item(
                    id,
                    Tone::Fault,
                    "Disk operations fail: ",
                    format!("{name} {operation} ({error})"),
                    ".",
                );
            }
            EventDetails::Logged { .. } => {
                let text = describe_event(self.record, self.subjects, trace_event);
                if text.starts_with("Alarm") || text.starts_with("Warn") {
                    let name = self.name(trace_event.node).to_owned();
                    self.step(id, Tone::Plain, format!("{name} logs: {text}"));
                }
            }
            _ => {}
        }
    }

    /// Narrates a fault that affects a node involved with the chunk.
    fn on_fault(&mut self, id: TraceEventId, text: &str, affects_chunk: bool) {
        let affected: Vec<_> = (self.nodes.iter().copied())
            .filter(|node| {
                let name = self.name(Some(*node));
                text.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word == name)
            })
            .collect();
        let flipped = text.starts_with("a bit flips") && !text.contains(SIDECAR);
        if let Some(byte) = text.rsplit(' ').next().and_then(|byte| byte.parse().ok())
            && affects_chunk
            && flipped
        {
            self.corrupted.extend(affected.iter().map(|node| (*node, byte)));
        }
        // Skip the line for the planned fault, because a later line describes the effect on each node. Also
        // skip the lines for single links and disks, which are too many.
        let is_skipped =
            [FAULT_PREFIX, PLANNED_PREFIX, "link ", "disk "].iter().any(|start| text.starts_with(start));
        if (affects_chunk || !affected.is_empty()) && !is_skipped && !text.contains('{') {
            let text = shorten(text, |_| None);
            let (text, tone) = match text.split_once(" starts under ") {
                Some((name, _)) => (format!("{name} restarts."), Tone::Plain),
                None if text.ends_with("goes on") || text.starts_with("heal ") => {
                    (format!("{text}."), Tone::Plain)
                }
                None => (format!("Fault: {text}."), Tone::Fault),
            };
            self.step(id, tone, text);
        }
    }

    fn on_sent(
        &mut self,
        id: TraceEventId,
        from: Option<NodeNumber>,
        to: Option<NodeNumber>,
        message: &Message,
        chunk: ChunkId,
    ) {
        let sender = self.name(from);
        let mut receiver = self.name(to).to_owned();
        self.nodes.extend(from);
        self.nodes.extend(to);
        let end = self.record.trace_events.last().map_or(Time::ZERO, |last| last.at);
        let may_be_in_flight = end.since(self.record.trace_events[id as usize].at) < IN_FLIGHT_WINDOW;
        if self.subjects.outcome[id as usize].is_none() && !may_be_in_flight {
            receiver += " (never arrives)";
        }
        match message {
            Message::Append(AppendMessage::Data { payload, .. }) if sender.starts_with("client") => {
                let stream = self.stream_of(id, sender);
                stream.records += 1;
                stream.sent = stream.sent.max(payload.end());
            }
            Message::Append(AppendMessage::Committed { end, .. }) if receiver.starts_with("client") => {
                self.on_committed(id, sender, self.name(to), *end, chunk);
            }
            Message::Append(AppendMessage::Failed { error, .. }) => {
                self.step(
                    id,
                    Tone::Plain,
                    format!("{sender} tells {receiver} that writing failed: {error}."),
                );
            }
            Message::MasterReply { result: Ok(MasterReply::Sealed(sealed)), .. } => {
                self.on_sealed(id, sealed.length, sealed.version.0);
                self.add_list_item(
                    id,
                    Tone::Plain,
                    &format!("The master reports the chunk as sealed at {} bytes to ", sealed.length),
                    receiver,
                    ".",
                );
            }
            Message::MasterReply { result: Err(error), .. } => {
                self.step(id, Tone::Plain, format!("The master rejects a request from {receiver}: {error}."));
            }
            Message::ToServer(order) => self.on_order(id, receiver, order),
            Message::Read(ReadMessage::Reply { result: Err(error), .. }) => {
                self.add_list_item(
                    id,
                    Tone::Plain,
                    "Reads are rejected: ",
                    format!("{sender} to {receiver} ({error})"),
                    ".",
                );
            }
            Message::Read(ReadMessage::Reply { result: Ok(payload), .. }) => {
                let range = payload.offset..payload.end();
                if self.corrupted.iter().any(|(node, byte)| Some(*node) == from && range.contains(byte)) {
                    let text = format!(
                        "{sender} returns to {receiver} bytes {} to {}, in which a bit was flipped at rest.",
                        payload.offset,
                        payload.end()
                    );
                    self.step(id, Tone::Odd, text);
                } else {
                    self.add_list_item(
                        id,
                        Tone::Plain,
                        "Reads succeed: ",
                        format!("{sender} to {receiver}"),
                        ".",
                    );
                }
            }
            _ => {}
        }
    }

    fn on_order(&mut self, id: TraceEventId, receiver: String, order: &ToServer) {
        let (verb, action) = match order {
            ToServer::Fence { version, .. } => {
                ("asks", format!("to stop accepting writes under version {} and to vote (fence)", version.0))
            }
            ToServer::Complete { length, .. } => {
                ("asks", format!("to fetch the missing bytes up to {length} (complete)"))
            }
            ToServer::Seal { sealed, .. } => {
                self.on_sealed(id, sealed.length, sealed.version.0);
                ("tells", format!("that the chunk is sealed with {} bytes", sealed.length))
            }
            ToServer::Copy { sealed, .. } => ("asks", format!("to copy the chunk ({} bytes)", sealed.length)),
            ToServer::Derive { .. } => ("asks", "to reconstruct the chunk from its stripe".into()),
            ToServer::Verify { .. } => ("asks", "to verify its replica".into()),
            ToServer::Drop { reason, .. } => {
                ("tells", format!("to drop its replica ({reason:?})").to_lowercase())
            }
            _ => return,
        };
        self.add_list_item(id, Tone::Plain, &format!("The master {verb} "), receiver, &format!(" {action}."));
    }

    /// Narrates an acknowledgement, and highlights it if no quorum holds the bytes.
    fn on_committed(&mut self, id: TraceEventId, sender: &str, receiver: &str, end: u64, chunk: ChunkId) {
        if let Some(grant) = &self.grant {
            let held_bytes = |replica: &super::timeline::Replica| match grant.durability {
                Durability::Sync => replica.ready.min(replica.durable),
                Durability::Async => replica.ready,
            };
            let members: Vec<&str> = grant.addresses.iter().map(|address| &*address.0).collect();
            let holders = self.timeline.holders(chunk, id);
            let holding =
                holders.iter().filter(|(server, r)| members.contains(server) && held_bytes(r) >= end).count();
            let needed = usize::from(grant.quorum);
            let holder_text = if holding == 0 { "none".to_owned() } else { format!("only {holding}") };
            if holding < needed && !self.has_missed_quorum && self.sealed.is_none() {
                self.has_missed_quorum = true;
                let text = format!(
                    "{sender} tells {receiver} that bytes up to {end} are committed, but {holder_text} of the \
            replicas held them; the quorum is {needed}."
                );
                self.step(id, Tone::Odd, text);
                self.attach_replica_states(Some(chunk));
                return;
            }
        }
        let stream = self.stream_of(id, receiver);
        stream.acknowledged = stream.acknowledged.max(end);
    }

    /// Narrates a seal, and highlights it if it loses acknowledged bytes.
    fn on_sealed(&mut self, id: TraceEventId, length: u64, version: u32) {
        if self.sealed.is_none() {
            let seals = format!("The master seals the chunk with {length} bytes (version {version})");
            if length < self.acknowledged {
                let text = format!("{seals}, but bytes up to {} were acknowledged.", self.acknowledged);
                self.step(id, Tone::Odd, text);
            } else {
                self.step(id, Tone::Plain, format!("{seals}."));
            }
            self.sealed = Some(length);
            let chunk = self.subjects.about[id as usize].chunk;
            self.attach_replica_states(chunk);
        }
    }

    /// Narrates a grant, unless it repeats the previous one.
    fn on_granted(&mut self, id: TraceEventId, client: &str, grant: &Grant) {
        if self.grant.as_ref().is_some_and(|known| known.version == grant.version) {
            return;
        }
        let servers: Vec<_> = grant.addresses.iter().map(|address| &*address.0).collect();
        let (first, rest) = servers.split_first().unwrap_or((&"nobody", &[]));
        let rest = if rest.is_empty() { String::new() } else { format!(", {}", rest.join(", ")) };
        let text = format!(
            "The master lets {client} write {} under version {} on {first} (primary){rest}, \
            with a write quorum of {} ({}).",
            grant.chunk, grant.version.0, grant.quorum, grant.durability
        );
        self.step(id, Tone::Plain, text);
        self.grant = Some(grant.clone());
    }

    fn on_received(&mut self, id: TraceEventId, trace_event: &TraceEvent, message: &Message) {
        let receiver = self.name(trace_event.node).to_owned();
        let from = trace_event.cause.and_then(|cause| self.record.trace_events[cause as usize].node);
        let sender = self.name(from).to_owned();
        match message {
            Message::MasterReply {
                result: Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }),
                ..
            } if receiver.starts_with("client") => {
                self.on_granted(id, &receiver, grant);
            }
            Message::Append(AppendMessage::Open { .. }) => {
                self.add_list_item(id, Tone::Plain, "A replica is opened on ", receiver, ".");
            }
            Message::Append(AppendMessage::Ready { ends, .. }) => {
                if let (Some(node), Some(end)) = (from, ends.first()) {
                    let max = self.promised.entry(node).or_default();
                    *max = (*max).max(*end);
                }
            }
            Message::Append(AppendMessage::Committed { end, .. }) if receiver.starts_with("client") => {
                self.acknowledged = self.acknowledged.max(*end);
            }
            Message::FromServer(FromServer::Vote { vote, .. }) => {
                let promised = from.and_then(|from| self.promised.get(&from)).copied().unwrap_or(0);
                let summary = match vote {
                    Vote::Prefix { length, .. } => format!("{sender} holds {length} bytes"),
                    Vote::Absent => format!("{sender} never had it"),
                    Vote::Damaged => format!("{sender} is damaged and does not count"),
                    Vote::Superseded { version } => format!("{sender} is at version {} already", version.0),
                    Vote::OtherIncarnation => format!("{sender} is a different incarnation"),
                };
                match vote {
                    Vote::Prefix { length, .. } if *length < promised => {
                        self.step(
                            id,
                            Tone::Odd,
                            format!("{summary} according to its vote, but it had acknowledged {promised}."),
                        );
                    }
                    _ => self.add_list_item(id, Tone::Plain, "Votes reach the master: ", summary, "."),
                }
            }
            Message::FromServer(FromServer::CopyDone { error, .. }) => match error {
                None => {
                    // The corrupt replica on that node was quarantined.
                    self.corrupted.retain(|(node, _)| Some(*node) != from);
                    self.add_list_item(id, Tone::Plain, "Copies complete on ", sender, ".");
                }
                Some(error) => self.step(id, Tone::Plain, format!("{sender} could not copy: {error}.")),
            },
            Message::FromServer(FromServer::ReplicaChanged(replica)) => {
                let state = format!("{:?}", replica.state).to_lowercase();
                if replica.state == ReplicaState::Gone {
                    self.corrupted.retain(|(node, _)| Some(*node) != from);
                }
                let tone = if replica.state == ReplicaState::Damaged { Tone::Fault } else { Tone::Plain };
                self.add_list_item(
                    id,
                    tone,
                    "Servers report their replicas: ",
                    format!("{sender} {state}"),
                    ".",
                );
            }
            _ => {}
        }
    }
}
