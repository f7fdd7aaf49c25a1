//! One node of a model: a production state machine or a scripted writer, its disk, and its in-flight disk
//! operations.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_core::chunkserver::{Chunkserver, ChunkserverSetup};
use cairn_core::config::{ChunkserverConfig, MasterConfig};
use cairn_core::consensus::SingleMaster;
use cairn_core::disk::DiskRequest;
use cairn_core::id::{Address, BootId, OpId, Peer, ProcessId};
use cairn_core::machine::{Effect, Effects, Input, Machine as _};
use cairn_core::master::{Master, MasterSetup};
use cairn_core::message::Message;
use cairn_core::time::{Span, Time, UnixMs, WallClock};

use super::disk::{Disk, Snapshot};
use super::writer::{Act, Writer};

/// Time is frozen, except for the master's ticks.
const NOW: Time = Time(1_000_000_000);
/// Longer than any of the master's retry intervals and grace periods.
const TICK: Span = Span::from_ms(2_500);
/// A timeout that must never expire.
const NEVER_MS: u64 = 1 << 40;

/// Builds the state machines.
#[derive(Clone, Copy, Debug)]
pub(super) struct MachineFactory {
    /// Whether the master waits for more votes than it needs.
    pub(super) waits_for_all_votes: bool,
}

impl MachineFactory {
    /// Builds the master, with intervals large enough that no periodic work ever runs.
    pub(super) fn master(self) -> Master {
        let config = MasterConfig {
            heartbeat_ms: NEVER_MS,
            dead_after_ms: NEVER_MS,
            block_report_ms: NEVER_MS,
            lease_ms: NEVER_MS,
            seal_grace_ms: if self.waits_for_all_votes { 500 } else { 0 },
            seal_timeout_ms: NEVER_MS,
            upload_expiry_ms: NEVER_MS,
            startup_grace_ms: NEVER_MS,
            min_free_bytes: 0,
            ..MasterConfig::default()
        };
        let wall = WallClock { at_zero: UnixMs(0) };
        Master::new(MasterSetup {
            config,
            seed: 1,
            wall,
            adopt: false,
            group: Box::new(SingleMaster::default()),
            address: Address::new("master"),
            joins: false,
            masters: Vec::new(),
            access: None,
            encryption: None,
        })
    }

    /// Builds a chunkserver.
    pub(super) fn server(self, name: &str, boot: u64, process: u64) -> Chunkserver {
        let config = ChunkserverConfig {
            small_write_bytes: 0,
            reserve_bytes: 0,
            scrub_bytes_per_second: 0,
            reconnect_ms: 0,
            quarantine_ms: NEVER_MS,
            copy_timeout_ms: NEVER_MS,
            disk_timeout_ms: NEVER_MS,
            ..ChunkserverConfig::default()
        };
        let seed = name.bytes().fold(7, |seed: u64, byte| seed * 31 + u64::from(byte));
        Chunkserver::new(ChunkserverSetup {
            config,
            seed,
            boot: BootId(boot),
            process: ProcessId(process),
            address: Address::new(name),
            rack: String::new(),
            masters: vec![Address::new("master")],
            volumes: 1,
            paths: Vec::new(),
            media: Vec::new(),
            certified: None,
            closed: false,
            encryption: Vec::new(),
        })
        // The round trips of paged reports would multiply the states, and locations are not explored.
        .without_paged_reports()
    }
}

/// What runs on a node.
#[derive(Clone, Debug, Hash)]
pub(super) enum Machine {
    Master(Box<Master>),
    Server(Box<Chunkserver>),
    Writer(Writer),
    /// The process died.
    Down,
}

/// An in-flight disk operation.
#[derive(Clone, Debug)]
struct Pending {
    op: OpId,
    request: DiskRequest,
    snapshot: Snapshot,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) machine: Machine,
    pub(super) disk: Disk,
    pending: Vec<Pending>,
    /// The number of processes, and of boots, so far.
    process: u64,
    boot: u64,
    ticks: u64,
}

/// An input to a node.
#[derive(Clone, Debug)]
pub(super) enum NodeInput {
    Message(Peer, Message),
    Lost(Peer),
    /// The in-flight operation at this index completes.
    Completed(usize),
    /// A chunkserver's timer for contacting the master fires.
    Wake,
    /// Time passes at the master.
    Tick,
    Act(Act),
}

/// The effects of an input.
#[derive(Debug, Default)]
pub(super) struct Reaction {
    pub(super) sends: Vec<(Peer, Message)>,
    pub(super) closes: Vec<Peer>,
    /// Set if the state machine panicked or halted.
    pub(super) fault: Option<String>,
}

/// Operation ids differ between equivalent nodes, so only the order of operations is hashed.
impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Node { machine, disk, pending, process, boot, ticks } = self;
        (machine, disk, process, boot, ticks, pending.len()).hash(state);
        for Pending { op: _, request, snapshot } in pending {
            (request, snapshot).hash(state);
        }
    }
}

/// A sequence of disk operations in which each only starts the next. The rest of the state machine cannot
/// observe its progress, so it completes in one step. Crashes within it are still explored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chain {
    /// The write of a batch to a journal or to the master's log, and its sync.
    Group,
    /// A sidecar, from its write in the staging directory to the truncation of surplus bytes.
    Sidecar,
}

impl Chain {
    /// The chain that begins with this operation.
    fn of(request: &DiskRequest) -> Option<Chain> {
        match request {
            DiskRequest::Write { path, .. } if is_log(&path.name) => Some(Chain::Group),
            DiskRequest::Write { path, .. } if path.name.starts_with("staging/") => Some(Chain::Sidecar),
            _ => None,
        }
    }

    fn continues_with(self, request: &DiskRequest) -> bool {
        match (self, request) {
            (Chain::Group, DiskRequest::Sync(path)) => is_log(&path.name),
            (Chain::Group, _) => false,
            (Chain::Sidecar, request) => !matches!(request, DiskRequest::Write { .. }),
        }
    }
}

fn is_log(name: &str) -> bool {
    name.starts_with("journal-") || name.starts_with("master-")
}

impl Node {
    pub(super) fn new(machine: Machine) -> Node {
        Node { machine, disk: Disk::default(), pending: Vec::new(), process: 1, boot: 1, ticks: 0 }
    }

    /// Returns the in-flight disk operations.
    pub(super) fn in_flight(&self) -> impl ExactSizeIterator<Item = &DiskRequest> {
        self.pending.iter().map(|pending| &pending.request)
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.machine, Machine::Down)
    }

    /// Returns the id of the node's current process.
    pub(super) fn process(&self) -> ProcessId {
        ProcessId(self.process)
    }

    /// Returns the chunkserver, if this node is one and is up.
    pub(super) fn server(&self) -> Option<&Chunkserver> {
        match &self.machine {
            Machine::Server(server) => Some(server),
            _ => None,
        }
    }

    pub(super) fn master(&self) -> Option<&Master> {
        match &self.machine {
            Machine::Master(master) => Some(master),
            _ => None,
        }
    }

    pub(super) fn writer(&self) -> Option<&Writer> {
        match &self.machine {
            Machine::Writer(writer) => Some(writer),
            _ => None,
        }
    }

    /// Returns whether the node needs to contact the master.
    pub(super) fn wants_master(&self) -> bool {
        match &self.machine {
            Machine::Server(server) => server.next_wake().is_some_and(|(at, _)| at <= NOW),
            Machine::Writer(writer) => writer.is_sealing(),
            _ => false,
        }
    }

    /// Handles an input and runs a chain of disk operations to its end. A panic is reported as a fault of the
    /// state machine.
    pub(super) fn handle_input(&mut self, input: NodeInput) -> Reaction {
        let chain = match &input {
            NodeInput::Completed(at) => Chain::of(&self.pending[*at].request),
            _ => None,
        };
        let pending_count = self.pending.len();
        let mut reaction = self.apply_input(input);
        while self.chain_continues(chain, pending_count, &reaction) {
            reaction = self.apply_input(NodeInput::Completed(pending_count - 1));
        }
        reaction
    }

    fn chain_continues(&self, chain: Option<Chain>, pending_count: usize, reaction: &Reaction) -> bool {
        let is_silent = reaction.sends.is_empty() && reaction.closes.is_empty() && reaction.fault.is_none();
        let (Some(chain), Some(next)) = (chain, self.pending.last()) else { return false };
        is_silent && self.pending.len() == pending_count && chain.continues_with(&next.request)
    }

    /// Returns the crash points: the current node, and the node at each position within a chain that has
    /// started.
    fn crash_points(&self) -> Vec<Node> {
        let mut points = vec![self.clone()];
        let pending_count = self.pending.len();
        for at in 0..pending_count {
            let chain = Chain::of(&self.pending[at].request);
            let mut node = self.clone();
            let mut reaction = node.apply_input(NodeInput::Completed(at));
            while node.chain_continues(chain, pending_count, &reaction) {
                points.push(node.clone());
                reaction = node.apply_input(NodeInput::Completed(pending_count - 1));
            }
        }
        points
    }

    fn apply_input(&mut self, input: NodeInput) -> Reaction {
        catch_panic(self, |node| node.step(input, false))
    }

    fn step(&mut self, input: NodeInput, completes_all: bool) -> Reaction {
        if let Machine::Writer(writer) = &mut self.machine {
            let sends = match input {
                NodeInput::Message(_, message) => writer.on_message(&message),
                NodeInput::Act(act) => writer.act(act),
                _ => Vec::new(),
            };
            return Reaction { sends, ..Reaction::default() };
        }
        self.ticks += u64::from(matches!(input, NodeInput::Tick));
        let now = Time(NOW.0 + TICK.0 * self.ticks);
        let Node { machine, disk, pending, .. } = self;
        match machine {
            Machine::Master(master) => react(&mut **master, now, input, disk, pending, completes_all),
            Machine::Server(server) => react(&mut **server, now, input, disk, pending, completes_all),
            Machine::Writer(_) | Machine::Down => Reaction::default(),
        }
    }

    /// Returns each state that a crash can leave, with a description. In-flight operations may or may not
    /// have completed, and with `power` unsynced data may or may not survive.
    pub(super) fn crashes(&self, power: bool) -> Vec<(String, Node)> {
        self.crash_points().iter().flat_map(|point| point.crash_states_here(power)).collect()
    }

    fn crash_states_here(&self, power: bool) -> Vec<(String, Node)> {
        // An in-flight sync has no visible effect, and a power loss that keeps everything is equivalent to
        // its completion.
        let writes: Vec<&Pending> =
            self.pending.iter().filter(|p| matches!(p.snapshot, Snapshot::Nothing)).collect();
        let mut crashes = Vec::new();
        for done_mask in 0..1_u32 << writes.len().min(4) {
            let mut disk = self.disk.clone();
            let mut descriptions = Vec::new();
            for (i, pending) in writes.iter().enumerate() {
                if done_mask & 1 << i.min(3) != 0 && disk.perform(&pending.request, &pending.snapshot).is_ok()
                {
                    descriptions.push(format!("{} was done", pending.request));
                }
            }
            if !power {
                crashes.push((descriptions.join(", "), self.crashed(disk, false)));
                continue;
            }
            let units = disk.unsynced();
            for kept_mask in 0..1_u32 << units.len().min(4) {
                let mut after_power_loss = disk.clone();
                let surviving = units.iter().enumerate().filter(|(i, _)| kept_mask & 1 << (*i).min(3) != 0);
                let surviving: Vec<_> = surviving.map(|(_, unit)| unit.clone()).collect();
                after_power_loss.lose_power(&surviving);
                let summary = format!("{} of {} unsynced files and names kept", surviving.len(), units.len());
                let description =
                    descriptions.iter().cloned().chain([summary]).collect::<Vec<_>>().join(", ");
                crashes.push((description, self.crashed(after_power_loss, true)));
            }
        }
        crashes
    }

    /// Returns the crashed node with this disk.
    fn crashed(&self, disk: Disk, power: bool) -> Node {
        let process = self.process + 1;
        let boot = self.boot + u64::from(power);
        Node { machine: Machine::Down, disk, pending: Vec::new(), process, boot, ticks: self.ticks }
    }

    /// Returns the node after a power loss that kept no unsynced data, or after a crash that completed no
    /// further operation.
    pub(super) fn worst_crash(&self, power: bool) -> Node {
        let mut disk = self.disk.clone();
        if power {
            disk.lose_power(&[]);
        }
        self.crashed(disk, power)
    }

    /// Returns the node with its disk replaced by a blank one.
    pub(super) fn with_blank_disk(&self) -> Node {
        Node { disk: Disk::default(), ..self.clone() }
    }

    /// Starts a new process and runs its recovery to completion.
    pub(super) fn restarted(&self, factory: MachineFactory, name: &str) -> (Node, Reaction) {
        let mut node = self.clone();
        node.machine = node.new_machine(factory, name);
        let reaction = catch_panic(&mut node, |node| node.step(NodeInput::Wake, true));
        (node, reaction)
    }

    fn new_machine(&self, factory: MachineFactory, name: &str) -> Machine {
        match name {
            "master" => Machine::Master(Box::new(factory.master())),
            _ => Machine::Server(Box::new(factory.server(name, self.boot, self.process))),
        }
    }

    /// Returns the states left when a new process crashes after each number of disk operations. A power loss
    /// keeps no unsynced data, and a process crash keeps all.
    pub(super) fn interrupted_restarts(
        &self,
        factory: MachineFactory,
        name: &str,
        power: bool,
    ) -> Vec<(usize, Node)> {
        let mut crashed_nodes = Vec::new();
        let mut node = self.clone();
        node.machine = node.new_machine(factory, name);
        let mut steps = 0;
        let reaction = catch_panic(&mut node, |node| node.step(NodeInput::Wake, false));
        let mut has_failed = reaction.fault.is_some();
        while !has_failed && !node.pending.is_empty() {
            crashed_nodes.push((steps, node.worst_crash(power)));
            steps += 1;
            has_failed =
                catch_panic(&mut node, |node| node.step(NodeInput::Completed(0), false)).fault.is_some();
        }
        crashed_nodes
    }
}

/// Feeds a state machine its input, and then completes the disk operations whose order is irrelevant, or with
/// `completes_all` every one.
fn react<M: cairn_core::machine::Machine>(
    machine: &mut M,
    now: Time,
    node_input: NodeInput,
    disk: &mut Disk,
    pending: &mut Vec<Pending>,
    completes_all: bool,
) -> Reaction {
    let first = match node_input {
        NodeInput::Message(from, message) => Input::Message { from, message },
        NodeInput::Lost(peer) => Input::PeerLost { peer },
        NodeInput::Completed(at) => {
            let Pending { op, request, snapshot } = pending.remove(at);
            Input::DiskDone { op, result: disk.perform(&request, &snapshot) }
        }
        NodeInput::Wake | NodeInput::Act(_) | NodeInput::Tick => Input::Wake,
    };
    let mut inputs = VecDeque::from([first]);
    let mut reaction = Reaction::default();
    while let Some(input) = inputs.pop_front() {
        let mut effects = Effects::default();
        machine.handle(now, input, &mut effects);
        for effect in effects.drain() {
            match effect {
                Effect::Send { to, message } => reaction.sends.push((to, message)),
                Effect::Close { peer } => reaction.closes.push(peer),
                Effect::Disk { op, request } => {
                    let snapshot = disk.snapshot(&request);
                    if completes_all || disk.is_read_only(&request) {
                        inputs.push_back(Input::DiskDone { op, result: disk.perform(&request, &snapshot) });
                    } else {
                        pending.push(Pending { op, request, snapshot });
                    }
                }
                Effect::Halt { reason, .. } => reaction.fault = Some(format!("halted: {reason}")),
                Effect::Reply { .. } | Effect::Note { .. } => {}
            }
        }
    }
    reaction
}

fn catch_panic(node: &mut Node, work: impl FnOnce(&mut Node) -> Reaction) -> Reaction {
    match catch_unwind(AssertUnwindSafe(|| work(node))) {
        Ok(reaction) => reaction,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let fault = Some(format!("panicked: {}", text.unwrap_or_default()));
            Reaction { fault, ..Reaction::default() }
        }
    }
}
