//! The simulated environment of a node's event loop: it delivers inputs and executes effects.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::hash::Hash;
use std::marker::PhantomData;
use std::sync::Mutex;
use std::task::Poll;

use cairn_core::driver::{Environment, Next};
use cairn_core::machine::{Effect, Effects, Input, Machine};
use cairn_core::message::{Message, ToServer};
use cairn_core::time::Time;

use crate::conditions;
use crate::event::Event;
use crate::node::{InFlightOp, MailboxItem, Node, NodeIndex, complete_call};
use crate::record::EventDetails;
use crate::shared_machine::SharedMachine;
use crate::trace::{self, Origin};
use crate::world::{Arrival, State, World, volume_of};

/// After this many consecutive inputs, a due timer takes priority.
const MAX_INPUTS_BEFORE_TIMER: u32 = 64;

/// One process of one node.
pub(crate) struct SimEnvironment<M: Machine> {
    pub(crate) world: World,
    pub(crate) node: NodeIndex,
    pub(crate) incarnation: u64,
    /// The origin of the input being handled.
    origin: Origin,
    consecutive_inputs: u32,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> SimEnvironment<M> {
    pub(crate) fn new(world: World, node: NodeIndex, incarnation: u64) -> Self {
        SimEnvironment {
            world,
            node,
            incarnation,
            origin: Origin::default(),
            consecutive_inputs: 0,
            machine: PhantomData,
        }
    }

    fn poll(&mut self, wake: Option<Time>) -> Poll<Next<M::Request>>
    where
        M::Request: 'static,
    {
        let now = self.world.now();
        let mut state = self.world.lock();
        let node = &mut state.nodes[usize::from(self.node)];
        if node.incarnation != self.incarnation {
            // The process was killed while it was running, and is not polled again.
            return Poll::Pending;
        }
        if now < node.busy_until {
            let until = node.busy_until;
            if node.timer_at != Some(until.0) {
                node.timer_number += 1;
                node.timer_at = Some(until.0);
                let event = Event::Wake {
                    node: self.node,
                    incarnation: self.incarnation,
                    timer_number: node.timer_number,
                };
                state.events.at(until, event);
            }
            return Poll::Pending;
        }
        let at = match node.wake {
            Some((requested, at)) if requested == wake => at,
            _ => wake.and_then(|wake| node.clock.true_time_of(wake)),
        };
        node.wake = Some((wake, at));
        if at.is_some_and(|at| now >= at)
            && (self.consecutive_inputs >= MAX_INPUTS_BEFORE_TIMER || node.mailbox.is_empty())
        {
            self.consecutive_inputs = 0;
            self.origin = Origin::default();
            return Poll::Ready(Next::Due);
        }
        if let Some(item) = node.mailbox.pop_front() {
            self.consecutive_inputs += 1;
            node.busy_until = now + node.time_per_input;
            let (origin, input) = to_input::<M>(&mut state, self.node, item);
            drop(state);
            self.origin = origin;
            return Poll::Ready(Next::Input(input));
        }
        self.consecutive_inputs = 0;
        if node.timer_at != at.map(|at| at.0) {
            node.timer_number += 1;
            node.timer_at = at.map(|at| at.0);
            let event = Event::Wake {
                node: self.node,
                incarnation: self.incarnation,
                timer_number: node.timer_number,
            };
            if let Some(at) = at {
                state.events.at(at, event);
            }
        }
        Poll::Pending
    }
}

/// Converts a mailbox item into an input and its origin.
fn to_input<M: Machine>(state: &mut State, node: NodeIndex, item: MailboxItem) -> (Origin, Input<M::Request>)
where
    M::Request: 'static,
{
    match item {
        MailboxItem::Message { peer, sender, message, send_event } => {
            (Origin { node: Some(sender), cause: send_event }, Input::Message { from: peer, message })
        }
        MailboxItem::PeerAuthenticated { peer, sender, by } => {
            (Origin { node: Some(sender), cause: None }, Input::PeerAuthenticated { peer, by })
        }
        MailboxItem::Disk { op, result, start_event } => {
            (Origin { node: None, cause: start_event }, Input::DiskDone { op, result })
        }
        MailboxItem::Lost { peer, other, link } => {
            state.on_loss_handled(node, &peer, link);
            (Origin { node: Some(other), cause: None }, Input::PeerLost { peer })
        }
        MailboxItem::Call { call, request } => {
            let request = request.downcast().expect("a call was made with another machine's request type");
            (Origin::default(), Input::Call { call, request: *request })
        }
    }
}

impl<M> Environment<SharedMachine<M>> for SimEnvironment<M>
where
    M: Machine + Send + 'static,
    M::Request: Hash + Send + 'static,
    M::Response: Send + 'static,
{
    fn now(&self) -> Time {
        self.world.lock().nodes[usize::from(self.node)].clock.read(self.world.now())
    }

    fn next(&mut self, wake: Option<Time>) -> impl Future<Output = Next<M::Request>> + Send {
        poll_fn(move |_| self.poll(wake))
    }

    fn observe(&mut self, _now: Time, input: &Input<M::Request>) {
        let now = self.world.now();
        let mut guard = self.world.lock();
        let state = &mut *guard;
        state.inputs += 1;
        if let Some(text) = state.exceeded_limit() {
            state.limit_exceeded = true;
            drop(guard);
            panic!("{text}");
        }
        let process = state.nodes[usize::from(self.node)].process;
        let name = &state.nodes[usize::from(self.node)].name;
        let other = self.origin.node.map(|index| &state.nodes[usize::from(index)].name);
        if state.trace.is_on() {
            let line = trace::input(&mut state.trace, now, name, other.map(|name| &**name), input);
            if let Some(recorder) = &mut state.trace.recorder {
                conditions::sample(recorder, &state.nodes, &state.network, &state.options);
                let reason = || wake_reason::<M>(&state.nodes[usize::from(self.node)]);
                let details = trace::event(self.origin, reason, input);
                recorder.input(now, self.node, self.origin.cause, details, line);
            }
        }
        if state.watches_messages
            && let Input::Message { from: peer, message } = input
            && let Some(sender) = other
        {
            let sender = sender.clone();
            let receiver = name.clone();
            drop(guard);
            let arrival = Arrival { sender: &sender, receiver: &receiver, process, peer };
            self.world.notify_message_observers(now, &arrival, message);
        }
    }

    fn perform(&mut self, effects: &mut Effects<M::Response>, machine: &SharedMachine<M>) {
        if !effects.is_empty() {
            let now = self.world.now();
            let mut state = self.world.lock();
            if state.watches_effects {
                let node = &state.nodes[usize::from(self.node)];
                let name = node.name.clone();
                let process = node.process;
                drop(state);
                for effect in effects.as_slice() {
                    match effect {
                        Effect::Send { to, message } => {
                            self.world.notify_send_observers(now, &name, process, to, message);
                        }
                        Effect::Disk { request, .. } => self.world.notify_disk_observers(now, &name, request),
                        _ => {}
                    }
                }
                state = self.world.lock();
            }
            let is_alive = state.nodes[usize::from(self.node)].incarnation == self.incarnation;
            for effect in effects.drain() {
                if is_alive {
                    state.perform(now, self.node, effect);
                }
            }
        }
        if self.world.is_watched() {
            self.world.notify_machine_observers(self.node, machine);
        }
        if self.world.records()
            && let Some(recorder) = &mut self.world.lock().trace.recorder
        {
            recorder.finish_input();
        }
    }
}

/// Returns the reason for which a node's state machine set its timer.
fn wake_reason<M: Machine + Send + 'static>(node: &Node) -> &'static str {
    let machine = node.machine.as_ref().and_then(|machine| machine.clone().downcast::<Mutex<M>>().ok());
    let wake = machine.and_then(|machine| SharedMachine(machine).next_wake());
    wake.map_or("start", |(_, reason)| reason)
}

impl State {
    fn perform<R: Send + 'static>(&mut self, now: Time, index: NodeIndex, effect: Effect<R>) {
        match effect {
            Effect::Send { message: Message::ToServer(ToServer::Fence { chunk, .. }), .. }
                if self.network.unfenceable == Some(chunk) => {}
            Effect::Send { to, message } => {
                self.trace.add_to_hash(&(now.0, index, &to, &message));
                self.send(now, index, to, &message);
            }
            Effect::Close { peer } => {
                self.trace.add_to_hash(&(now.0, index, &peer));
                self.close(now, index, &peer);
            }
            Effect::Disk { op, request } => {
                self.trace.add_to_hash(&(now.0, index, op, &request));
                let node = &mut self.nodes[usize::from(index)];
                self.trace.disk_request(&node.name, op, &request);
                let volume = usize::from(volume_of(&request));
                let Some(disk) = node.volumes.get(volume) else {
                    panic!("{} has no volume {volume}", node.name);
                };
                let latency = crate::disk::latency(&request, &disk.faults, &mut node.disk_rng);
                let op_number = node.next_op;
                node.next_op += 1;
                let start_event = self.trace.recorder.as_mut().map(|recorder| {
                    recorder.effect(
                        now,
                        index,
                        EventDetails::DiskStarted { op, request: Box::new(request.clone()) },
                    )
                });
                node.in_flight.insert(
                    op_number,
                    InFlightOp { op, sync_horizon: disk.sync_horizon(), request, start_event },
                );
                self.events.at(
                    now + latency,
                    Event::Disk { node: index, incarnation: node.incarnation, op: op_number },
                );
            }
            Effect::Reply { call, response } => {
                let node = &mut self.nodes[usize::from(index)];
                if self.trace.is_on() {
                    trace::reply(&mut self.trace, now, index, &node.name, call, &response as &dyn Any);
                }
                if let Some(slot) = node.calls.remove(&call) {
                    complete_call(&slot, Some(Box::new(response)));
                }
            }
            Effect::Note { level, text } => {
                let name = self.nodes[usize::from(index)].name.clone();
                self.trace.line(now, &name, format_args!("! {level:?}: {text}"));
            }
            Effect::Halt { .. } => unreachable!("the driver handles halts itself"),
        }
    }
}
