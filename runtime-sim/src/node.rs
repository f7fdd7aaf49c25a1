//! A simulated node: its process, mailbox, clock and volumes.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;

use cairn_core::access::Proof;
use cairn_core::chunkserver::ChunkserverSetup;
use cairn_core::config::ChunkserverConfig;
use cairn_core::disk::{DiskRequest, DiskResult};
use cairn_core::id::{Address, BootId, CallId, OpId, Peer, ProcessId};
use cairn_core::message::{Encryption, Medium, Message};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time, UnixMs, WallClock};

use crate::clock::Clock;
use crate::disk::Volume;
use crate::event::LinkId;
use crate::record::TraceEventId;
use crate::world::{World, volume_of};

/// The wall clock at the start of every run.
pub const WALL_START_MS: u64 = 1_790_000_000_000;

/// A node's index, in order of first start.
pub(crate) type NodeIndex = u16;

/// The state of a node's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The process is running.
    Up,
    /// Its process is frozen.
    Paused,
    /// Its process was killed, or its machine has no power.
    Down,
    /// Its state machine halted.
    Halted {
        /// The reason that it gave.
        reason: String,
        /// Whether an operator has to act.
        failed: bool,
    },
}

/// The startup parameters of a new process.
#[derive(Clone, Debug)]
pub struct ProcessParams {
    /// Seeds all randomness in the state machine. It differs for each process.
    pub seed: u64,
    pub boot: BootId,
    pub process: ProcessId,
    /// Maps the node's time to wall-clock time.
    pub wall: WallClock,
    /// The address at which the node listens.
    pub address: Address,
    /// Whether this is a master started with `--accept-backup`, which adopts an older log and then exits.
    pub accepts_backup: bool,
    /// Whether a master with a blank directory waits to join an existing cluster.
    pub joins: bool,
    /// The medium of each volume.
    pub media: Vec<Option<Medium>>,
    /// The encryption that the node reports for its volumes.
    pub encryption: Option<Encryption>,
    /// Whether a master of a secure cluster refuses plain disks.
    pub requires_encryption: bool,
    /// A chunkserver's rack, if an operator has changed it since the first start.
    pub rack: Option<String>,
}

impl ProcessParams {
    /// Returns the setup of a chunkserver with these parameters.
    pub fn chunkserver(
        &self,
        rack: &str,
        volumes: u16,
        config: ChunkserverConfig,
        masters: Vec<Address>,
    ) -> ChunkserverSetup {
        ChunkserverSetup {
            config,
            seed: self.seed,
            boot: self.boot,
            process: self.process,
            address: self.address.clone(),
            rack: self.rack.as_deref().unwrap_or(rack).to_owned(),
            masters,
            volumes,
            paths: Vec::new(),
            media: self.media.clone(),
            encryption: vec![self.encryption; usize::from(volumes)],
            certified: None,
            closed: false,
        }
    }
}

/// An item in a node's mailbox.
#[derive(Debug)]
pub(crate) enum MailboxItem {
    Message {
        peer: Peer,
        sender: NodeIndex,
        message: Message,
        /// The send event, if events are recorded.
        send_event: Option<TraceEventId>,
    },
    /// Precedes the first message of an authenticated connection.
    PeerAuthenticated {
        peer: Peer,
        sender: NodeIndex,
        by: Proof,
    },
    Disk {
        op: OpId,
        result: DiskResult,
        /// The operation's start event, if events are recorded.
        start_event: Option<TraceEventId>,
    },
    /// The connection is forgotten once the state machine has dequeued this.
    Lost {
        peer: Peer,
        other: NodeIndex,
        link: LinkId,
    },
    Call {
        call: CallId,
        request: Box<dyn Any + Send>,
    },
}

/// Receives the response to a call. `Some(None)` means that the process died.
#[derive(Default)]
pub(crate) struct ResponseSlot {
    pub(crate) value: Option<Option<Box<dyn Any + Send>>>,
    pub(crate) waker: Option<Waker>,
}

impl std::fmt::Debug for ResponseSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Slot(answered: {})", self.value.is_some())
    }
}

/// Stores a response and wakes the caller.
pub(crate) fn complete_call(slot: &Mutex<ResponseSlot>, value: Option<Box<dyn Any + Send>>) {
    let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
    slot.value = Some(value);
    if let Some(waker) = slot.waker.take() {
        waker.wake();
    }
}

/// A disk operation in flight.
#[derive(Debug)]
pub(crate) struct InFlightOp {
    pub(crate) op: OpId,
    pub(crate) request: DiskRequest,
    /// For syncs: the volume's completion count when it was issued.
    pub(crate) sync_horizon: u64,
    /// The operation's start event, if events are recorded.
    pub(crate) start_event: Option<TraceEventId>,
}

/// The future of a process. The pump polls it when it has work; it uses no waker.
pub(crate) type ProcessFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Creates a node's process and its state machine.
pub(crate) type ProcessFactory = Box<
    dyn FnMut(&World, NodeIndex, u64, &ProcessParams) -> (Arc<dyn Any + Send + Sync>, ProcessFuture) + Send,
>;

/// A crash point: the node dies after `operations_left` more disk operations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CrashPoint {
    pub(crate) operations_left: u64,
    /// Count only operations that create a name.
    pub(crate) counts_only_creations: bool,
    /// Cut the power too.
    pub(crate) power: bool,
}

pub(crate) struct Node {
    pub(crate) name: Arc<str>,
    pub(crate) state: NodeState,
    /// The power is off, so not even the kernel responds.
    pub(crate) is_powered_off: bool,
    /// The incarnation number of the process. Events for earlier incarnations are dropped.
    pub(crate) incarnation: u64,
    pub(crate) boot: BootId,
    pub(crate) process: ProcessId,
    pub(crate) clock: Clock,
    pub(crate) mailbox: VecDeque<MailboxItem>,
    /// Whether the node is in the ready queue.
    pub(crate) is_ready: bool,
    /// Whether the next process starts with `--accept-backup`.
    pub(crate) accepts_backup: bool,
    /// See [`ProcessParams::rack`].
    pub(crate) rack: Option<String>,
    /// See [`ProcessParams::joins`].
    pub(crate) joins: bool,
    pub(crate) encryption: Option<Encryption>,
    pub(crate) requires_encryption: bool,
    /// The last requested wake-up, by the node's clock and in true time.
    pub(crate) wake: Option<(Option<Time>, Option<Time>)>,
    /// The sequence number of the latest timer; `timer_at` is its time.
    pub(crate) timer_number: u64,
    pub(crate) timer_at: Option<u64>,
    pub(crate) volumes: Vec<Volume>,
    pub(crate) in_flight: BTreeMap<u64, InFlightOp>,
    pub(crate) next_op: u64,
    /// Syncs that hang.
    pub(crate) stuck_ops: Vec<u64>,
    /// The withheld results of stuck listings, with their volumes.
    pub(crate) stuck_lists: Vec<(u16, MailboxItem)>,
    /// The processing time of each input.
    pub(crate) time_per_input: Span,
    /// When it finishes processing the last input.
    pub(crate) busy_until: Time,
    /// The pending crash point, if any.
    pub(crate) crash_point: Option<CrashPoint>,
    pub(crate) calls: BTreeMap<CallId, Arc<Mutex<ResponseSlot>>>,
    pub(crate) outgoing_links: BTreeMap<Address, LinkId>,
    pub(crate) machine: Option<Arc<dyn Any + Send + Sync>>,
    pub(crate) future: Option<ProcessFuture>,
    pub(crate) spawn: Option<ProcessFactory>,
    pub(crate) rng: Rng,
    pub(crate) disk_rng: Rng,
}

impl Node {
    /// Returns whether a process exists, running or paused.
    pub(crate) fn has_process(&self) -> bool {
        matches!(self.state, NodeState::Up | NodeState::Paused)
    }

    /// Returns the startup parameters of the current process as of `now`, with a zero seed.
    pub(crate) fn process_params(&self, now: Time) -> ProcessParams {
        let wall_now = WALL_START_MS + now.0 / 1_000_000;
        let at_zero = UnixMs(wall_now.saturating_sub(self.clock.read(now).0 / 1_000_000));
        let media = self.volumes.iter().map(|volume| volume.medium).collect();
        ProcessParams {
            seed: 0,
            boot: self.boot,
            process: self.process,
            wall: WallClock { at_zero },
            address: Address(self.name.clone()),
            accepts_backup: self.accepts_backup,
            joins: self.joins,
            media,
            encryption: self.encryption,
            requires_encryption: self.requires_encryption,
            rack: self.rack.clone(),
        }
    }

    /// Returns whether the request hangs before it takes effect.
    pub(crate) fn hangs(&self, request: &DiskRequest) -> bool {
        self.volumes.get(usize::from(volume_of(request))).is_some_and(|Volume { faults, .. }| match request {
            _ if faults.hung => true,
            DiskRequest::Sync(path) => faults.stuck_syncs || faults.stuck_file == Some(&*path.name),
            DiskRequest::SyncAll { .. } => faults.stuck_syncs,
            DiskRequest::SyncDir(_) => faults.stuck_syncs || faults.stuck_dir_syncs,
            _ => false,
        })
    }

    /// Returns whether directory listings on a volume hang.
    pub(crate) fn lists_hang(&self, volume: u16) -> bool {
        self.volumes.get(usize::from(volume)).is_some_and(|volume| volume.faults.stuck_lists)
    }

    /// Discards the process with its memory and mailbox, and fails its pending calls.
    pub(crate) fn forget_process(&mut self) {
        self.incarnation += 1;
        self.crash_point = None;
        self.stuck_ops.clear();
        self.stuck_lists.clear();
        self.busy_until = Time(0);
        self.mailbox.clear();
        self.wake = None;
        self.timer_number += 1;
        self.timer_at = None;
        self.machine = None;
        self.future = None;
        self.outgoing_links.clear();
        for (_, slot) in std::mem::take(&mut self.calls) {
            complete_call(&slot, None);
        }
    }
}
