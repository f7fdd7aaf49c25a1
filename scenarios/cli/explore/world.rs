//! Interns node states and messages, and memoizes local steps. Nodes are deterministic, so each pair of node
//! state and input is evaluated only once.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_core::id::{Address, ConnId, Peer};
use cairn_core::message::{AppendMessage, FromServer, Message, ToServer};

use super::fingerprint::{PassThrough, fingerprint};
use super::node::{MachineFactory, Node, NodeInput, Reaction};
use super::writer::Act;
use scenarios::cluster::SIDECAR;

/// Numbers of dialled peers start here. Smaller numbers are inbound connections.
const DIALLED: u32 = 1 << 24;

/// An input to a node, with its peer and message interned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum InternedInput {
    Message { peer: u32, message: u32 },
    Lost { peer: u32 },
    Completed(u32),
    Wake,
    Tick,
    Act(Act),
}

/// The result of a local step.
#[derive(Clone, Debug)]
pub(super) struct StepResult {
    pub(super) node: u32,
    pub(super) sends: Vec<(u32, u32)>,
    pub(super) closes: Vec<u32>,
    pub(super) fault: Option<Arc<str>>,
    /// The number of operations that a prompt disk completed.
    pub(super) operations: u8,
}

/// One way in which a node can crash or restart.
#[derive(Clone, Debug)]
pub(super) struct Variant {
    pub(super) name: Arc<str>,
    pub(super) done: StepResult,
    /// Whether the disk was lost or corrupted.
    pub(super) loss: bool,
    /// Set if the node crashed again during recovery: killed (`false`) or by a power loss (`true`).
    pub(super) died: Option<bool>,
}

/// The interning and memoization tables.
#[derive(Default)]
struct Tables {
    nodes: Vec<Arc<Node>>,
    node_numbers: HashMap<u128, u32, PassThrough>,
    messages: Vec<Message>,
    message_numbers: HashMap<u128, u32, PassThrough>,
    done: HashMap<(u32, InternedInput, u8), StepResult, PassThrough>,
    crashes: HashMap<(u32, bool), Arc<[Variant]>, PassThrough>,
    crashes_within: HashMap<(u32, InternedInput, bool), Arc<[Variant]>, PassThrough>,
    restarts: HashMap<(u32, u32), Arc<[Variant]>, PassThrough>,
}

/// The nodes' names, and all states and messages seen so far.
pub(super) struct World {
    pub(super) names: Vec<Address>,
    pub(super) factory: MachineFactory,
    /// Whether disks are prompt.
    prompt: bool,
    tables: Tables,
}

impl World {
    pub(super) fn new(names: Vec<Address>, factory: MachineFactory, prompt: bool) -> World {
        World { names, factory, prompt, tables: Tables::default() }
    }

    /// Returns the number of distinct node states.
    pub(super) fn node_count(&self) -> usize {
        self.tables.nodes.len()
    }

    pub(super) fn node(&self, number: u32) -> &Arc<Node> {
        &self.tables.nodes[number as usize]
    }

    pub(super) fn message(&self, number: u32) -> &Message {
        &self.tables.messages[number as usize]
    }

    pub(super) fn intern(&mut self, node: Node) -> u32 {
        let next = self.tables.nodes.len() as u32;
        let number = *self.tables.node_numbers.entry(fingerprint(&node)).or_insert(next);
        if number == next {
            self.tables.nodes.push(Arc::new(node));
        }
        number
    }

    pub(super) fn intern_message(&mut self, message: Message) -> u32 {
        let next = self.tables.messages.len() as u32;
        let number = *self.tables.message_numbers.entry(fingerprint(&message)).or_insert(next);
        if number == next {
            self.tables.messages.push(message);
        }
        number
    }

    pub(super) fn dialled(&self, node: usize) -> u32 {
        DIALLED + node as u32
    }

    fn number_of(&self, peer: &Peer) -> u32 {
        match peer {
            Peer::Conn(conn) => conn.0 as u32,
            Peer::Dial(address) => {
                let at = self.names.iter().position(|name| name == address);
                self.dialled(at.unwrap_or(usize::from(u16::MAX)))
            }
        }
    }

    fn peer(&self, number: u32) -> Peer {
        match number.checked_sub(DIALLED) {
            Some(node) => Peer::Dial(self.names[node as usize].clone()),
            None => Peer::Conn(ConnId(u64::from(number))),
        }
    }

    /// Decodes a peer number into the dialled node (`Ok`) or the connection id (`Err`).
    pub(super) fn target(number: u32) -> Result<usize, u64> {
        number.checked_sub(DIALLED).map(|node| node as usize).ok_or(u64::from(number))
    }

    fn intern_result(&mut self, node: Node, reaction: Reaction) -> StepResult {
        let mut sends = Vec::new();
        for (peer, message) in reaction.sends {
            let peer = self.number_of(&peer);
            sends.push((peer, self.intern_message(message)));
        }
        let closes = reaction.closes.iter().map(|peer| self.number_of(peer)).collect();
        let fault = reaction.fault.map(Arc::from);
        StepResult { node: self.intern(node), sends, closes, fault, operations: 0 }
    }

    /// Returns the result of an input to a node. With a prompt disk, operation number `slow`, counted from 1,
    /// stays in flight.
    pub(super) fn handle_input(&mut self, node: u32, input: InternedInput, slow: u8) -> StepResult {
        if let Some(done) = self.tables.done.get(&(node, input, slow)) {
            return done.clone();
        }
        let node_input = self.resolve_input(input);
        let mut next = Node::clone(self.node(node));
        let (reaction, operations) = if self.prompt {
            next.apply_input_and_disk_ops(node_input, slow)
        } else {
            (next.handle_input(node_input), 0)
        };
        let done = StepResult { operations, ..self.intern_result(next, reaction) };
        self.tables.done.insert((node, input, slow), done.clone());
        done
    }

    fn resolve_input(&self, input: InternedInput) -> NodeInput {
        match input {
            InternedInput::Message { peer, message } => {
                NodeInput::Message(self.peer(peer), self.message(message).clone())
            }
            InternedInput::Lost { peer } => NodeInput::Lost(self.peer(peer)),
            InternedInput::Completed(at) => NodeInput::Completed(at as usize),
            InternedInput::Wake => NodeInput::Wake,
            InternedInput::Tick => NodeInput::Tick,
            InternedInput::Act(act) => NodeInput::Act(act),
        }
    }

    /// Returns the ways in which a node can crash while its prompt disk completes the operations of an input.
    pub(super) fn crashes_within(&mut self, node: u32, input: InternedInput, power: bool) -> Arc<[Variant]> {
        if let Some(crashes) = self.tables.crashes_within.get(&(node, input, power)) {
            return crashes.clone();
        }
        let mut variants = Vec::new();
        for (name, crashed, reaction) in
            Node::clone(self.node(node)).crashes_within(self.resolve_input(input), power)
        {
            add_distinct(&mut variants, self.variant(&name, crashed, reaction));
        }
        let variants: Arc<[Variant]> = variants.into();
        self.tables.crashes_within.insert((node, input, power), variants.clone());
        variants
    }

    /// The ways in which a node's process can die.
    pub(super) fn crashes(&mut self, node: u32, power: bool) -> Arc<[Variant]> {
        if let Some(crashes) = self.tables.crashes.get(&(node, power)) {
            return crashes.clone();
        }
        let mut variants: Vec<Variant> = Vec::new();
        for (name, crashed) in self.node(node).clone().crashes(power) {
            add_distinct(&mut variants, self.variant(&name, crashed, Reaction::default()));
        }
        let variants: Arc<[Variant]> = variants.into();
        self.tables.crashes.insert((node, power), variants.clone());
        variants
    }

    /// Returns the ways in which a node can restart: unchanged, with a blank or corrupt disk, or crashing
    /// again during recovery.
    pub(super) fn restarts(&mut self, node: u32, at: usize, chunk_file: Option<&str>) -> Arc<[Variant]> {
        if let Some(restarts) = self.tables.restarts.get(&(node, at as u32)) {
            return restarts.clone();
        }
        let factory = self.factory;
        let name = self.names[at].0.clone();
        let down = Node::clone(self.node(node));
        let mut variants = Vec::new();
        let (restarted, reaction) = down.restarted(factory, &name);
        add_distinct(&mut variants, self.variant("", restarted, reaction));
        if let Some(prefix) = chunk_file {
            let (restarted, reaction) = down.with_blank_disk().restarted(factory, &name);
            add_distinct(
                &mut variants,
                Variant { loss: true, ..self.variant("with a blank disk", restarted, reaction) },
            );
            for file in down.disk.find(prefix).into_iter().chain(down.disk.find("journal-")) {
                let mut corrupted = down.clone();
                if !file.ends_with(SIDECAR) && corrupted.disk.corrupt(&file) {
                    let (restarted, reaction) = corrupted.restarted(factory, &name);
                    let how = format!("with a corrupt byte in {file}");
                    add_distinct(
                        &mut variants,
                        Variant { loss: true, ..self.variant(&how, restarted, reaction) },
                    );
                }
            }
        }
        for power in [false, true] {
            for (steps, crashed) in down.interrupted_restarts(factory, &name, power) {
                let how = if power { "the power fails" } else { "it is killed" };
                let name = format!("and after {steps} disk operations {how} again");
                let variant = self.variant(&name, crashed, Reaction::default());
                add_distinct(&mut variants, Variant { died: Some(power), ..variant });
            }
        }
        let variants: Arc<[Variant]> = variants.into();
        self.tables.restarts.insert((node, at as u32), variants.clone());
        variants
    }

    fn variant(&mut self, name: &str, node: Node, reaction: Reaction) -> Variant {
        Variant { name: name.into(), done: self.intern_result(node, reaction), loss: false, died: None }
    }
}

/// Adds a variant, unless an earlier one has the same effects.
fn add_distinct(variants: &mut Vec<Variant>, new: Variant) {
    let is_same = |other: &Variant| {
        other.done.node == new.done.node
            && other.done.sends == new.done.sends
            && other.done.closes == new.done.closes
            && other.loss == new.loss
            && other.died == new.died
    };
    if !variants.iter().any(is_same) {
        variants.push(new);
    }
}

/// Returns whether the network may deliver a late copy of this message. The protocol's rules must tolerate
/// that.
pub(super) fn may_come_late(message: &Message) -> bool {
    match message {
        Message::Append(AppendMessage::Committed { .. } | AppendMessage::Failed { .. }) => false,
        Message::Append(_) => true,
        Message::ToServer(order) => {
            matches!(order, ToServer::Fence { .. } | ToServer::Complete { .. } | ToServer::Seal { .. })
        }
        Message::FromServer(report) => matches!(report, FromServer::Vote { .. }),
        _ => false,
    }
}
