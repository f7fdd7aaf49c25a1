//! The simulated environment of a node's event loop: it delivers inputs and executes effects.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::hash::Hash;
use std::marker::PhantomData;
use std::sync::Mutex;
use std::task::Poll;

use cairn_core::driver::{Environment, Next};
use cairn_core::machine::{Effect, Effects, Input, Machine};
use cairn_core::time::Time;

use crate::conditions::conditions;
use crate::event::Event;
use crate::node::{InFlightOp, Item, Node, NodeIx, fill};
use crate::record::What;
use crate::shared_machine::SharedMachine;
use crate::trace::{self, Origin};
use crate::world::{State, World, volume_of};

/// After this many consecutive inputs, a due timer takes priority.
const FAIRNESS: u32 = 64;

/// One process of one node.
pub(crate) struct SimEnvironment<M: Machine> {
    pub(crate) world: World,
    pub(crate) node: NodeIx,
    pub(crate) life: u64,
    /// The origin of the input being handled.
    origin: Origin,
    in_a_row: u32,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> SimEnvironment<M> {
    pub(crate) fn new(world: World, node: NodeIx, life: u64) -> Self {
        SimEnvironment { world, node, life, origin: Origin::default(), in_a_row: 0, machine: PhantomData }
    }

    fn poll(&mut self, wake: Option<Time>) -> Poll<Next<M::Request>>
    where
        M::Request: 'static,
    {
        let now = self.world.now();
        let mut state = self.world.lock();
        let node = &mut state.nodes[usize::from(self.node)];
        if node.life != self.life {
            // The process was killed while it was running, and is not polled again.
            return Poll::Pending;
        }
        if now < node.busy_until {
            let until = node.busy_until;
            if node.armed_at != Some(until.0) {
                node.armed += 1;
                node.armed_at = Some(until.0);
                let event = Event::Wake { node: self.node, life: self.life, armed: node.armed };
                state.events.at(until, event);
            }
            return Poll::Pending;
        }
        let at = match node.wake {
            Some((asked, at)) if asked == wake => at,
            _ => wake.and_then(|wake| node.clock.when(wake)),
        };
        node.wake = Some((wake, at));
        if at.is_some_and(|at| now >= at) && (self.in_a_row >= FAIRNESS || node.mailbox.is_empty()) {
            self.in_a_row = 0;
            self.origin = Origin::default();
            return Poll::Ready(Next::Due);
        }
        if let Some(item) = node.mailbox.pop_front() {
            self.in_a_row += 1;
            node.busy_until = now + node.slowness;
            let (origin, input) = take::<M>(&mut state, self.node, item);
            drop(state);
            self.origin = origin;
            return Poll::Ready(Next::Input(input));
        }
        self.in_a_row = 0;
        if node.armed_at != at.map(|at| at.0) {
            node.armed += 1;
            node.armed_at = at.map(|at| at.0);
            let event = Event::Wake { node: self.node, life: self.life, armed: node.armed };
            if let Some(at) = at {
                state.events.at(at, event);
            }
        }
        Poll::Pending
    }
}

/// Converts a mailbox item into an input and its origin.
fn take<M: Machine>(state: &mut State, node: NodeIx, item: Item) -> (Origin, Input<M::Request>)
where
    M::Request: 'static,
{
    match item {
        Item::Message { peer, sender, message, sent } => {
            (Origin { node: Some(sender), cause: sent }, Input::Message { from: peer, message })
        }
        Item::Proven { peer, sender, by } => {
            (Origin { node: Some(sender), cause: None }, Input::Proven { peer, by })
        }
        Item::Disk { op, result, begun } => {
            (Origin { node: None, cause: begun }, Input::DiskDone { op, result })
        }
        Item::Lost { peer, other, link } => {
            state.on_loss_taken(node, &peer, link);
            (Origin { node: Some(other), cause: None }, Input::PeerLost { peer })
        }
        Item::Call { call, request } => {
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
        let own = &state.nodes[usize::from(self.node)].name;
        let other = self.origin.node.map(|ix| &state.nodes[usize::from(ix)].name);
        if state.trace.is_on() {
            let line = trace::input(&mut state.trace, now, own, other.map(|name| &**name), input);
            if let Some(recorder) = &mut state.trace.recorder {
                if recorder.wants_conditions() {
                    recorder.conditions(conditions(&state.nodes, &state.network, &state.options));
                }
                let why = || wake_reason::<M>(&state.nodes[usize::from(self.node)]);
                let what = trace::event(self.origin, why, input);
                recorder.input(now, self.node, self.origin.cause, what, line);
            }
        }
        if let (true, Input::Message { from: peer, message }, Some(from)) =
            (state.watches_messages, input, other)
        {
            let (own, from) = (own.clone(), from.clone());
            drop(guard);
            self.world.show_message(now, &from, (&own, process, peer), message);
        }
    }

    fn perform(&mut self, effects: &mut Effects<M::Response>, machine: &SharedMachine<M>) {
        if !effects.is_empty() {
            let now = self.world.now();
            let mut state = self.world.lock();
            if state.watches_effects {
                let node = &state.nodes[usize::from(self.node)];
                let (name, process) = (node.name.clone(), node.process);
                drop(state);
                for effect in effects.as_slice() {
                    match effect {
                        Effect::Send { to, message } => {
                            self.world.show_send(now, &name, process, to, message);
                        }
                        Effect::Disk { request, .. } => self.world.show_disk(now, &name, request),
                        _ => {}
                    }
                }
                state = self.world.lock();
            }
            let alive = state.nodes[usize::from(self.node)].life == self.life;
            for effect in effects.drain() {
                if alive {
                    state.perform(now, self.node, effect);
                }
            }
        }
        if self.world.is_watched() {
            self.world.show_machine(self.node, machine);
        }
        if self.world.records()
            && let Some(recorder) = &mut self.world.lock().trace.recorder
        {
            recorder.settle();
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
    fn perform<R: Send + 'static>(&mut self, now: Time, ix: NodeIx, effect: Effect<R>) {
        match effect {
            Effect::Send { to, message } => {
                self.trace.absorb(&(now.0, ix, &to, &message));
                self.send(now, ix, to, &message);
            }
            Effect::Close { peer } => {
                self.trace.absorb(&(now.0, ix, &peer));
                self.close(now, ix, &peer);
            }
            Effect::Disk { op, request } => {
                self.trace.absorb(&(now.0, ix, op, &request));
                let node = &mut self.nodes[usize::from(ix)];
                self.trace.disk_request(&node.name, op, &request);
                let volume = usize::from(volume_of(&request));
                let Some(disk) = node.volumes.get(volume) else {
                    panic!("{} has no volume {volume}", node.name);
                };
                let wait = crate::disk::latency(&request, &disk.faults, &mut node.disk_rng);
                let number = node.next_op;
                node.next_op += 1;
                let begun = self.trace.recorder.as_mut().map(|recorder| {
                    recorder.effect(now, ix, What::DiskBegun { op, request: Box::new(request.clone()) })
                });
                node.in_flight.insert(number, InFlightOp { op, mark: disk.mark(), request, begun });
                self.events.at(now + wait, Event::Disk { node: ix, life: node.life, op: number });
            }
            Effect::Reply { call, response } => {
                let node = &mut self.nodes[usize::from(ix)];
                if self.trace.is_on() {
                    trace::reply(&mut self.trace, now, ix, &node.name, call, &response as &dyn Any);
                }
                if let Some(slot) = node.calls.remove(&call) {
                    fill(&slot, Some(Box::new(response)));
                }
            }
            Effect::Note { level, text } => {
                let name = self.nodes[usize::from(ix)].name.clone();
                self.trace.line(now, &name, format_args!("! {level:?}: {text}"));
            }
            Effect::Halt { .. } => unreachable!("the driver handles halts itself"),
        }
    }
}
