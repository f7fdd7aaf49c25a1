//! Observation hooks for checkers: state machines after each input, messages, disk operations, and inspection
//! between inputs.

use std::any::{Any, TypeId};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_core::chunkserver::Chunkserver;
use cairn_core::disk::DiskRequest;
use cairn_core::id::{Peer, ProcessId};
use cairn_core::master::Master;
use cairn_core::message::Message;
use cairn_core::time::Time;

use super::World;
use crate::conditions::conditions;
use crate::node::NodeIndex;
use crate::shared_machine::SharedMachine;

type MachineWatch = Box<dyn FnMut(Time, &str, &dyn Any) + Send>;
type EndWatch = Box<dyn FnMut(&str, &(dyn Any + Send + Sync)) + Send>;
type SendWatch = Box<dyn FnMut(Time, &str, ProcessId, &Peer, &Message) + Send>;
type DiskWatch = Box<dyn FnMut(Time, &str, &DiskRequest) + Send>;
type MessageWatch = Box<dyn FnMut(Time, &str, &str, &Message) + Send>;
type ArrivalWatch = Box<dyn FnMut(&str, ProcessId, &Peer, &Message) + Send>;

/// The endpoints of a message that is about to be handled.
pub(crate) struct Arrival<'a> {
    pub(crate) sender: &'a str,
    pub(crate) receiver: &'a str,
    /// The receiver's process.
    pub(crate) process: ProcessId,
    /// The connection, as the receiver knows it.
    pub(crate) peer: &'a Peer,
}

/// All observers. They may use the world, but must not call [`World::inspect`] on the state machine that they
/// are given.
#[derive(Default)]
pub(super) struct Observers {
    machines: Vec<(TypeId, MachineWatch)>,
    ends: Vec<EndWatch>,
    messages: Vec<MessageWatch>,
    arrivals: Vec<ArrivalWatch>,
    sends: Vec<SendWatch>,
    disks: Vec<DiskWatch>,
}

impl World {
    /// Calls `watch` with the true time, the node name and the state machine after each input to a machine of
    /// type `M`, once its effects have been issued.
    pub fn observe<M: 'static>(&self, mut watch: impl FnMut(Time, &str, &M) + Send + 'static) {
        let watch: MachineWatch = Box::new(move |now, name, machine| {
            watch(now, name, machine.downcast_ref().expect("observers are selected by type"));
        });
        self.observers().machines.push((TypeId::of::<M>(), watch));
        self.inner.watched.store(true, Ordering::Relaxed);
    }

    /// Observes each master after each input.
    pub fn observe_master(&self, mut watch: impl FnMut(Time, &Master) + Send + 'static) {
        self.observe::<Master>(move |now, _, master| watch(now, master));
    }

    /// Observes each chunkserver after each input.
    pub fn observe_chunkserver(&self, watch: impl FnMut(Time, &str, &Chunkserver) + Send + 'static) {
        self.observe::<Chunkserver>(watch);
    }

    /// Calls `watch` with the node name and the state machine whenever a process of type `M` is killed or
    /// halts.
    pub fn observe_ends<M: Send + 'static>(&self, mut watch: impl FnMut(&str, &M) + Send + 'static) {
        let watch: EndWatch = Box::new(move |name, machine| {
            let machine = machine.downcast_ref::<Mutex<M>>();
            // A state machine that ends while it is being observed is locked, and has just been seen.
            if let Some(Ok(machine)) = machine.map(Mutex::try_lock) {
                watch(name, &machine);
            }
        });
        self.observers().ends.push(watch);
    }

    /// Calls `watch` with the true time, the sender and the receiver just before each message is handled.
    pub fn observe_messages(&self, watch: impl FnMut(Time, &str, &str, &Message) + Send + 'static) {
        self.observers().messages.push(Box::new(watch));
        self.lock().watches_messages = true;
    }

    /// Calls `watch` with the receiver, its process id and the connection just before each message is
    /// handled.
    pub fn observe_arrivals(&self, watch: impl FnMut(&str, ProcessId, &Peer, &Message) + Send + 'static) {
        self.observers().arrivals.push(Box::new(watch));
        self.lock().watches_messages = true;
    }

    /// Calls `watch` with the true time, the sender, its process id and the destination of each message sent,
    /// whether or not it arrives.
    pub fn observe_sends(&self, watch: impl FnMut(Time, &str, ProcessId, &Peer, &Message) + Send + 'static) {
        self.observers().sends.push(Box::new(watch));
        self.lock().watches_effects = true;
    }

    /// Calls `watch` with the true time and the node name when each disk operation is issued.
    pub fn observe_disks(&self, watch: impl FnMut(Time, &str, &DiskRequest) + Send + 'static) {
        self.observers().disks.push(Box::new(watch));
        self.lock().watches_effects = true;
    }

    /// Returns the current fault conditions as (node, description).
    pub fn active_faults(&self) -> Vec<(String, String)> {
        let state = self.lock();
        let active = conditions(&state.nodes, &state.network, &state.options);
        active
            .into_iter()
            .map(|((node, _), description)| (state.nodes[usize::from(node)].name.to_string(), description))
            .collect()
    }

    /// Inspects a state machine between inputs. Returns `None` if it is not running or is not an `M`.
    pub fn inspect<M: Send + 'static, R>(&self, name: &str, inspect: impl FnOnce(&M) -> R) -> Option<R> {
        let machine: Arc<dyn Any + Send + Sync> = self.lock().node(name).machine.clone()?;
        let machine = machine.downcast::<Mutex<M>>().ok()?;
        let machine = machine.lock().unwrap_or_else(PoisonError::into_inner);
        Some(inspect(&machine))
    }

    pub(crate) fn notify_machine_observers<M: Send + 'static>(
        &self,
        node: NodeIndex,
        machine: &SharedMachine<M>,
    ) {
        let now = self.now();
        let name = self.lock().nodes[usize::from(node)].name.clone();
        let machine = machine.lock();
        let mut observers = self.observers();
        for (_, watch) in observers.machines.iter_mut().filter(|(kind, _)| *kind == TypeId::of::<M>()) {
            watch(now, &name, &*machine as &dyn Any);
        }
    }

    pub(crate) fn notify_end_observers(&self, node: NodeIndex) {
        let (name, machine) = {
            let state = self.lock();
            let node = &state.nodes[usize::from(node)];
            (node.name.clone(), node.machine.clone())
        };
        let Some(machine) = machine else { return };
        // If an observer ended this process, it already holds the lock.
        if let Ok(mut observers) = self.inner.observers.try_lock() {
            observers.ends.iter_mut().for_each(|watch| watch(&name, &*machine));
        }
    }

    pub(crate) fn notify_message_observers(&self, now: Time, arrival: &Arrival<'_>, message: &Message) {
        let mut observers = self.observers();
        for watch in &mut observers.messages {
            watch(now, arrival.sender, arrival.receiver, message);
        }
        for watch in &mut observers.arrivals {
            watch(arrival.receiver, arrival.process, arrival.peer, message);
        }
    }

    pub(crate) fn notify_disk_observers(&self, now: Time, node: &str, request: &DiskRequest) {
        self.observers().disks.iter_mut().for_each(|watch| watch(now, node, request));
    }

    pub(crate) fn notify_send_observers(
        &self,
        now: Time,
        from: &str,
        process: ProcessId,
        to: &Peer,
        message: &Message,
    ) {
        self.observers().sends.iter_mut().for_each(|watch| watch(now, from, process, to, message));
    }
}
