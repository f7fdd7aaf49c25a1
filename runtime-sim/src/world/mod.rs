//! The simulated world, and the handle to it that tests, checkers and the simulator's own tasks use.

mod disks;
mod encryption;
mod lifecycle;
mod links;
mod observers;
mod recovery_check;

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use cairn_core::disk::DiskRequest;
use cairn_core::id::CallId;
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time, WallClock};
use madsim::runtime::{Handle, NodeHandle};

use crate::disk::Damage;
use crate::event::{Event, Events};
use crate::network::Network;
use crate::node::{MailboxItem, Node, NodeIndex, ResponseSlot};
use crate::options::{Options, TraceMode};
use crate::outcome::FaultCounts;
use crate::test_task::{RunnableFlag, track_runnable};
use crate::trace::Trace;
use observers::Observers;

pub(crate) use observers::Arrival;
pub use recovery_check::{Crash, RecoveryCheck, SecondCrash};

/// A simulated world. Clones are handles to the same one.
///
/// Nodes are identified by name. An unknown name is a bug in the test, and panics.
#[derive(Clone)]
pub struct World {
    inner: Arc<Inner>,
}

struct Inner {
    seed: u64,
    /// True time since the run began, in nanoseconds.
    now: AtomicU64,
    runnable: RunnableFlag,
    handle: Handle,
    /// The madsim node on which test tasks run.
    tasks: NodeHandle,
    state: Mutex<State>,
    observers: Mutex<Observers>,
    watched: AtomicBool,
    /// See [`World::set_max_level`].
    max_level: Arc<AtomicU32>,
    records: bool,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "World(seed {}, {})", self.inner.seed, self.now())
    }
}

/// The mutable state of the world.
pub(crate) struct State {
    pub(crate) options: Options,
    pub(crate) nodes: Vec<Node>,
    pub(crate) by_name: BTreeMap<Arc<str>, NodeIndex>,
    pub(crate) events: Events,
    /// Nodes whose processes have something to do.
    pub(crate) ready: VecDeque<NodeIndex>,
    /// The wakers of sleeping test tasks.
    pub(crate) sleepers: BTreeMap<u64, Waker>,
    pub(crate) network: Network,
    pub(crate) trace: Trace,
    pub(crate) faults: FaultCounts,
    pub(crate) damage: Arc<Vec<Damage>>,
    /// The node and the reason of each failure halt.
    failures: Vec<(String, cairn_core::id::ProcessId, String)>,
    pub(crate) io_errors: Vec<(NodeIndex, crate::IoError)>,
    /// The paths of the files that a node had just before or after one of its power cuts.
    files_at_power_cuts: Vec<(NodeIndex, String)>,
    pub(crate) watches_messages: bool,
    pub(crate) watches_effects: bool,
    pub(crate) stopping: bool,
    /// Nodes that have reached their crash points, and whether they lose power.
    pub(crate) due_crashes: Vec<(NodeIndex, bool)>,
    /// See [`World::set_encryption`].
    encryption: BTreeMap<String, Option<cairn_core::message::Encryption>>,
    /// The number of inputs that all state machines have handled.
    pub(crate) inputs: u64,
    /// Whether the run is ending because it exceeded a limit.
    pub(crate) limit_exceeded: bool,
    next_call: u64,
    next_sleeper: u64,
}

/// Returns the volume that an operation targets.
pub(crate) fn volume_of(request: &DiskRequest) -> u16 {
    if let DiskRequest::Rename { from, to } = request {
        assert!(from.volume == to.volume, "a rename from one volume to another: {from} to {to}");
    }
    request.volume()
}

impl State {
    /// Describes the limit that the run has exceeded, if any.
    pub(crate) fn exceeded_limit(&self) -> Option<String> {
        let options = &self.options;
        if self.inputs > options.inputs_limit {
            Some(format!("the run did not finish within {} inputs", options.inputs_limit))
        } else if self.events.len() > options.events_limit {
            Some(format!("more than {} messages, operations and timers are pending", options.events_limit))
        } else if self.trace.length() > options.trace_limit {
            Some(format!("the trace is longer than {} bytes", options.trace_limit))
        } else {
            None
        }
    }

    /// Delivers a call to a state machine, whose response goes to `slot`. Returns `None` if its process is
    /// not running.
    fn call(
        &mut self,
        name: &str,
        request: Box<dyn Any + Send>,
        slot: Option<Arc<Mutex<ResponseSlot>>>,
    ) -> Option<()> {
        self.next_call += 1;
        let call = CallId(self.next_call);
        let index = self.index_of(name);
        let node = &mut self.nodes[usize::from(index)];
        if !node.has_process() {
            return None;
        }
        if let Some(slot) = slot {
            node.calls.insert(call, slot);
        }
        self.deliver(index, MailboxItem::Call { call, request });
        Some(())
    }

    pub(crate) fn index_of(&self, name: &str) -> NodeIndex {
        *self.by_name.get(name).unwrap_or_else(|| panic!("no node is called {name:?}"))
    }

    pub(crate) fn node(&mut self, name: &str) -> &mut Node {
        let index = self.index_of(name);
        &mut self.nodes[usize::from(index)]
    }
}

impl World {
    pub(crate) fn new(seed: u64, options: Options) -> World {
        let handle = Handle::current();
        let tasks = handle.create_node().name("tests").build();
        let records = options.trace == TraceMode::Events;
        let state = State {
            network: Network::new(seed, options.link),
            trace: Trace::new(options.trace),
            options,
            nodes: Vec::new(),
            by_name: BTreeMap::new(),
            events: Events::default(),
            ready: VecDeque::new(),
            sleepers: BTreeMap::new(),
            faults: FaultCounts::default(),
            damage: Arc::default(),
            failures: Vec::new(),
            io_errors: Vec::new(),
            files_at_power_cuts: Vec::new(),
            watches_messages: false,
            watches_effects: false,
            stopping: false,
            due_crashes: Vec::new(),
            encryption: BTreeMap::new(),
            inputs: 0,
            limit_exceeded: false,
            next_call: 0,
            next_sleeper: 0,
        };
        World {
            inner: Arc::new(Inner {
                seed,
                now: AtomicU64::new(0),
                runnable: RunnableFlag::default(),
                handle,
                tasks,
                state: Mutex::new(state),
                observers: Mutex::default(),
                watched: AtomicBool::new(false),
                max_level: Arc::new(AtomicU32::new(u32::MAX)),
                records,
            }),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a function that reports whether any handle still keeps this world's memory alive.
    pub fn leak_probe(&self) -> impl Fn() -> bool + Send + use<> {
        let inner = Arc::downgrade(&self.inner);
        move || inner.strong_count() > 0
    }

    fn observers(&self) -> MutexGuard<'_, Observers> {
        self.inner.observers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.inner.watched.load(Ordering::Relaxed)
    }

    /// Returns whether events are recorded.
    pub(crate) fn records(&self) -> bool {
        self.inner.records
    }

    /// Returns the seed of the run.
    pub fn seed(&self) -> u64 {
        self.inner.seed
    }

    /// Returns the true time since the run began.
    pub fn now(&self) -> Time {
        Time(self.inner.now.load(Ordering::Relaxed))
    }

    /// Returns the number of inputs that all state machines have handled.
    pub fn inputs(&self) -> u64 {
        self.lock().inputs
    }

    pub(crate) fn set_now(&self, now: Time) {
        self.inner.now.store(now.0, Ordering::Relaxed);
    }

    /// Returns the flag that says whether a test task is runnable.
    pub(crate) fn runnable(&self) -> &RunnableFlag {
        &self.inner.runnable
    }

    /// Returns a random stream for `purpose`, independent of all others in this run.
    pub fn rng(&self, purpose: &str) -> Rng {
        Rng::stream(self.inner.seed, purpose)
    }

    /// Waits in true time, at least a millisecond.
    pub async fn sleep(&self, span: Span) {
        self.sleep_exactly(span.max(Span::from_ms(1))).await;
    }

    /// Waits in true time, to the nanosecond.
    pub async fn sleep_exactly(&self, span: Span) {
        let until = self.now() + span;
        let mut sleeper = None;
        poll_fn(|context| {
            if self.now() >= until {
                return Poll::Ready(());
            }
            let mut state = self.lock();
            let number = *sleeper.get_or_insert_with(|| {
                state.next_sleeper += 1;
                let number = state.next_sleeper;
                state.events.at(until, Event::Sleeper { number });
                number
            });
            state.sleepers.insert(number, context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Waits for `future`, and returns `None` if it takes longer than `span`.
    pub async fn within<F: Future>(&self, span: Span, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        let mut timeout = pin!(self.sleep_exactly(span));
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => timeout.as_mut().poll(context).map(|()| None),
        })
        .await
    }

    /// Polls `condition` every 10 ms until it holds. Returns false if that takes longer than `within`.
    pub async fn eventually(&self, within: Span, mut condition: impl FnMut() -> bool) -> bool {
        let deadline = self.now() + within;
        loop {
            if condition() {
                return true;
            }
            if self.now() >= deadline {
                return false;
            }
            self.sleep(Span::from_ms(10)).await;
        }
    }

    /// Spawns a test task, which ends with the run.
    pub fn spawn<F>(&self, task: F) -> madsim::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.inner.runnable.set();
        self.inner.tasks.spawn(track_runnable(self.inner.runnable.clone(), task))
    }

    /// Writes a line into the trace.
    pub fn note(&self, text: impl Display) {
        drop(self.lock_and_trace(text));
    }

    /// Writes a line into the trace, and returns the locked state for the change that it describes.
    fn lock_and_trace(&self, text: impl Display) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.trace.line(self.now(), "world", format_args!("! {text}"));
        state
    }

    /// Writes an invariant violation into the trace.
    pub fn trace_violation(&self, checker: &str, text: &str) {
        let now = self.now();
        self.lock().trace.violation(now, checker, text);
    }

    /// Returns the number of events recorded so far, or 0 if recording is off.
    pub fn trace_events(&self) -> usize {
        self.lock().trace.recorder.as_ref().map_or(0, |recorder| recorder.len())
    }

    /// Calls the state machine `name` as its hosting process would, and waits for the response. Returns
    /// `None` if the process is not running or dies. `Q` and `R` are the state machine's request and response
    /// types.
    pub async fn call<Q: Send + 'static, R: Send + 'static>(&self, name: &str, request: Q) -> Option<R> {
        let slot = Arc::new(Mutex::new(ResponseSlot::default()));
        self.lock().call(name, Box::new(request), Some(slot.clone()))?;
        let response: Option<Box<dyn Any + Send>> = poll_fn(|context| {
            let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
            match slot.value.take() {
                Some(response) => Poll::Ready(response),
                None => {
                    slot.waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await;
        response
            .map(|response| *response.downcast().expect("a call expected another machine's response type"))
    }

    /// Returns the current mapping from a node's time to wall-clock time.
    pub fn wall_clock(&self, name: &str) -> WallClock {
        let now = self.now();
        self.lock().node(name).process_params(now).wall
    }

    /// Like `call`, but does not wait for a response. Does nothing if the process is not running.
    pub fn call_without_reply<Q: Send + 'static>(&self, name: &str, request: Q) {
        self.lock().call(name, Box::new(request), None);
    }

    /// Stops all nodes and tasks, and lets the executor drop them. A runtime that is dropped with pending
    /// tasks leaks them.
    pub(crate) async fn shut_down(&self) {
        {
            let mut state = self.lock();
            state.stopping = true;
            state.watches_messages = false;
            state.watches_effects = false;
            state.events.clear();
            state.network.connections.clear();
            for node in &mut state.nodes {
                node.forget_process();
                node.spawn = None;
                node.volumes.clear();
                node.in_flight.clear();
            }
            state.events.wake_pump();
        }
        self.inner.watched.store(false, Ordering::Relaxed);
        *self.observers() = Observers::default();
        self.inner.handle.kill(self.inner.tasks.id());
        madsim::time::sleep(Duration::from_secs(20)).await;
    }
}
