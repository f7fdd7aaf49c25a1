//! Encodes what the player shows. It covers the whole run, even if the timeline omits events, so it refers to
//! times instead of events. Times are nanoseconds, and nodes are indexes into the page's list of nodes.
//! `page/player/run.js` reads this format.

use std::collections::BTreeMap;

use cairn_core::id::ChunkId;
use cairn_core::message::{FromServer, Message, ToServer};
use cairn_trace::describe_message;
use runtime_sim::record::{EventDetails, NodeNumber, Record, TraceEventId};
use serde::Serialize;

use super::Run;
use super::roles::Role;
use super::timeline::Change;
use scenarios::cluster::masters::is_master;
use scenarios::cluster::{client_name, server_name};
use scenarios::nemesis::{FAULT_PREFIX, PLANNED_PREFIX};
use scenarios::plan::Plan;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Playback {
    /// The time of the last event.
    pub(crate) end: u64,
    pub(crate) nodes: Vec<Node>,
    /// The injected faults: time and description.
    pub(crate) faults: Vec<(u64, String)>,
    /// The steps of the run after its faults: time and description.
    pub(crate) phases: Vec<(u64, String)>,
    /// From each time on, the pairs of sender and receiver that a partition separates.
    pub(crate) cuts: Vec<(u64, Vec<(NodeNumber, NodeNumber)>)>,
    pub(crate) messages: Messages,
    pub(crate) chunks: Vec<Chunk>,
    pub(crate) copies: Vec<ReplicaCopy>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeKind {
    Master,
    Server,
    /// One of the plan's clients.
    Client,
    /// A client that a workload or checker starts for a while.
    Guest,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Node {
    pub(crate) kind: NodeKind,
    /// A chunkserver's rack from each time on. The first entry is when it joins the cluster.
    pub(crate) racks: Vec<(u64, String)>,
    pub(crate) roles: Vec<(u64, Role)>,
}

/// All messages in the order of sending, by column. To save space, their times are microseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Messages {
    /// The time since the previous message was sent.
    pub(crate) after: Vec<u64>,
    /// The time until the receiver handles the message, or -1 if it never does.
    pub(crate) takes: Vec<i64>,
    /// The chunk's number, or 0.
    pub(crate) chunk: Vec<u64>,
    /// Index in `routes`.
    pub(crate) route: Vec<usize>,
    /// Sender, receiver and message name.
    pub(crate) routes: Vec<(NodeNumber, NodeNumber, String)>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Chunk {
    pub(crate) id: u64,
    /// The replication target from each time on; 0 while the chunk is open, and absent while it is not in the
    /// catalog.
    pub(crate) targets: Vec<(u64, Option<u8>)>,
    /// By node, the replica's state from each time on.
    pub(crate) replicas: BTreeMap<NodeNumber, Vec<(u64, Option<String>)>>,
}

/// A chunkserver's attempt to copy a chunk.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ReplicaCopy {
    pub(crate) node: NodeNumber,
    pub(crate) chunk: u64,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

impl Playback {
    pub(crate) fn of(run: &Run, plan: &Plan) -> Playback {
        let faults = (run.report.timeline.iter())
            .filter_map(|(at, text)| Some((at.0, text.strip_prefix(FAULT_PREFIX)?.to_owned())));
        let phases = (run.report.timeline.iter())
            .filter(|(_, text)| !text.starts_with(FAULT_PREFIX) && !text.starts_with(PLANNED_PREFIX));
        Playback {
            end: run.record.trace_events.last().map_or(0, |event| event.at.0),
            nodes: nodes(run, plan),
            faults: faults.collect(),
            phases: phases.map(|(at, text)| (at.0, text.clone())).collect(),
            cuts: run.record.cuts.iter().map(|(at, pairs)| (at.0, pairs.clone())).collect(),
            messages: messages(run),
            chunks: chunks(run),
            copies: copies(&run.record),
        }
    }
}

fn nodes(run: &Run, plan: &Plan) -> Vec<Node> {
    let node = |name: &String| {
        let roles = run.roles.get(name).into_iter().flatten().map(|(at, role)| (at.0, *role));
        let initial = plan.shape.servers.iter().enumerate().find(|(index, _)| server_name(*index) == *name);
        let kind = if is_master(name) {
            NodeKind::Master
        } else if initial.is_some() || run.roles.contains_key(name) {
            NodeKind::Server
        } else if (0..plan.shape.clients).any(|index| client_name(index) == *name) {
            NodeKind::Client
        } else {
            NodeKind::Guest
        };
        let racks = Vec::from_iter(initial.map(|(_, server)| (0, server.rack.clone())));
        Node { kind, racks, roles: roles.collect() }
    };
    let mut nodes: Vec<Node> = run.record.nodes.iter().map(node).collect();
    for event in &run.record.trace_events {
        if let (Some(node), EventDetails::Sent { message, .. }) = (event.node, &event.details)
            && let Message::FromServer(FromServer::Register { rack, .. }) = &**message
        {
            let racks = &mut nodes[usize::from(node)].racks;
            if racks.last().is_none_or(|(_, last)| last != rack) {
                racks.push((event.at.0, rack.clone()));
            }
        }
    }
    nodes
}

fn messages(run: &Run) -> Messages {
    let events = &run.record.trace_events;
    let mut arrivals = vec![None; events.len()];
    for event in events {
        if let (EventDetails::Received { .. }, Some(cause)) = (&event.details, event.cause) {
            arrivals[cause as usize].get_or_insert(event.at.0);
        }
    }
    let mut out = Messages::default();
    let mut routes = BTreeMap::new();
    let mut previous_us = 0;
    for (id, event) in events.iter().enumerate() {
        let (Some(from), EventDetails::Sent { to: Some(to), message }) = (event.node, &event.details) else {
            continue;
        };
        let sent_us = event.at.0 / 1_000;
        out.after.push(sent_us - previous_us);
        previous_us = sent_us;
        out.takes.push(arrivals[id].map_or(-1, |at| (at.div_ceil(1_000) - sent_us) as i64));
        out.chunk.push(run.subjects.about[id].chunk.map_or(0, |chunk| chunk.0));
        let route = routes.entry((from, *to, name_of(message))).or_insert_with_key(|route| {
            out.routes.push(route.clone());
            out.routes.len() - 1
        });
        out.route.push(*route);
    }
    out
}

/// Returns the start of a message's trace text. That of a peer message has two words.
fn name_of(message: &Message) -> String {
    let words = if matches!(message, Message::Masters(_)) { 2 } else { 1 };
    Vec::from_iter(describe_message(message).split([' ', '(']).take(words)).join(" ")
}

fn chunks(run: &Run) -> Vec<Chunk> {
    let mut chunks = BTreeMap::new();
    let blank = |id: &ChunkId| Chunk { id: id.0, targets: Vec::new(), replicas: BTreeMap::new() };
    for (id, changes) in &run.timeline.entries {
        chunks.entry(*id).or_insert_with_key(blank).targets =
            over_time(&run.record, changes, |entry| entry.sealed.map_or(0, |_| entry.target));
    }
    for (id, servers) in &run.timeline.replicas {
        for (node, name) in run.record.nodes.iter().enumerate() {
            let Some(changes) = servers.get(name) else { continue };
            let states =
                over_time(&run.record, changes, |replica| format!("{:?}", replica.state).to_lowercase());
            chunks.entry(*id).or_insert_with_key(blank).replicas.insert(node as NodeNumber, states);
        }
    }
    chunks.into_values().collect()
}

/// Returns the times at which one aspect of a state changes, with its new value.
fn over_time<T, A: PartialEq>(
    record: &Record,
    changes: &[Change<T>],
    aspect: impl Fn(&T) -> A,
) -> Vec<(u64, Option<A>)> {
    let time = |id: TraceEventId| record.trace_events.get(id as usize).map_or(0, |event| event.at.0);
    let mut values =
        Vec::from_iter(changes.iter().map(|change| (time(change.after), change.now.as_ref().map(&aspect))));
    values.dedup_by(|later, earlier| later.1 == earlier.1);
    values
}

/// Returns the copies that succeeded, in the order of their ends.
fn copies(record: &Record) -> Vec<ReplicaCopy> {
    let mut ordered_at = BTreeMap::new();
    let mut copies = Vec::new();
    for event in &record.trace_events {
        let (Some(node), EventDetails::Sent { to, message }) = (event.node, &event.details) else { continue };
        match (&**message, to) {
            (Message::ToServer(ToServer::Copy { sealed, .. }), Some(to)) => {
                ordered_at.insert((*to, sealed.chunk), event.at.0);
            }
            (Message::FromServer(FromServer::CopyDone { target, error: None }), _) => {
                if let Some(from) = ordered_at.remove(&(node, target.chunk)) {
                    copies.push(ReplicaCopy { node, chunk: target.chunk.0, from, until: event.at.0 });
                }
            }
            _ => {}
        }
    }
    copies
}
