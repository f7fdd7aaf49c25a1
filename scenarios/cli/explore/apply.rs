//! Applies a step to a state.
//!
//! A step has two phases. The first consumes something (a message from its queue, or budget), and the second
//! delivers an input to one node. The second phase has variants: one of that node's disk operations stays in
//! flight, or the process crashes partway.

use std::sync::Arc;

use cairn_core::message::{AppendMessage, FromServer, Message};

use super::state::{Budget, Late, MASTER, State};
use super::step::{DiskOutcome, Explorer, LATE_CONNS, Step, Successor};
use super::world::{InternedInput, StepResult, Variant, World};
use super::writer::Act;

/// A node and its input.
type Event = (usize, InternedInput);

impl Explorer {
    /// Returns all successor states.
    pub(super) fn successors(&mut self, state: &State) -> Vec<Successor> {
        let mut successors = Vec::new();
        for step in self.ordinary_steps(state) {
            let mut next = state.clone();
            let event = self.begin_step(&mut next, &step);
            if let Some((node, input)) = event
                && self.scope.prompt
            {
                for disk_outcome in self.disk_outcomes(&next, node, input) {
                    successors.push(self.end_step(next.clone(), step.clone(), event, disk_outcome));
                }
            }
            successors.push(self.end_step(next, step, event, DiskOutcome::Plain));
        }
        for step in self.fault_steps(state) {
            successors.push(self.take(state, step));
        }
        successors
    }

    /// Returns the other possible outcomes of an input to a node with a prompt disk.
    fn disk_outcomes(&mut self, state: &State, node: usize, input: InternedInput) -> Vec<DiskOutcome> {
        let number = state.nodes[node];
        let mut disk_outcomes = Vec::new();
        if state.remaining.slow > 0 {
            let operations = self.world.handle_input(number, input, 0).operations;
            disk_outcomes.extend((1..=operations).map(DiskOutcome::Slow));
        }
        for power in [false, true] {
            if self.may_die(state, node, power) {
                let count = self.world.crashes_within(number, input, power).len();
                disk_outcomes.extend((0..count).map(|variant| DiskOutcome::Dies { power, variant }));
            }
        }
        disk_outcomes
    }

    pub(super) fn take(&mut self, state: &State, step: Step) -> Successor {
        let mut next = state.clone();
        let event = self.begin_step(&mut next, &step);
        self.end_step(next, step, event, DiskOutcome::Plain)
    }

    /// Runs the first phase.
    fn begin_step(&mut self, next: &mut State, step: &Step) -> Option<Event> {
        match *step {
            Step::Deliver { conn, up } => Some(self.receive(next, conn, up)),
            Step::Lost { conn, dialler } => {
                let c = &next.conns[conn];
                let (node, peer) = if dialler {
                    (usize::from(c.from), self.world.dialled(usize::from(c.to)))
                } else {
                    (usize::from(c.to), c.id() as u32)
                };
                next.close(conn, dialler);
                Some((node, InternedInput::Lost { peer }))
            }
            Step::Own { node, input: InternedInput::Act(act) } => self.act(next, node, act),
            Step::Own { node, input } => {
                if input == InternedInput::Tick {
                    next.remaining.ticks -= 1;
                }
                Some((node, input))
            }
            Step::Reset { conn } => {
                next.remaining.resets -= 1;
                next.conns[conn].broken = true;
                None
            }
            Step::HoldBack { conn, up } => {
                next.remaining.late -= 1;
                let c = &next.conns[conn];
                let (from, to) = if up { (c.to, c.from) } else { (c.from, c.to) };
                next.late.push(Late { from, to, up, message: c.queue(up)[0] });
                None
            }
            Step::Late { at } => {
                let late = next.late.remove(at);
                let peer = self.late_peer(next, late)?;
                Some((usize::from(late.to), InternedInput::Message { peer, message: late.message }))
            }
            Step::Die { .. } | Step::Return { .. } => None,
        }
    }

    /// Runs the second phase.
    fn end_step(
        &mut self,
        mut next: State,
        step: Step,
        event: Option<Event>,
        disk_outcome: DiskOutcome,
    ) -> Successor {
        let mut fault = None;
        if let Some((node, input)) = event {
            fault = self.apply_local_input(&mut next, node, input, disk_outcome);
        }
        match step {
            Step::Die { node, power, variant } => {
                self.spend_crash_budget(&mut next, node, power);
                next.die(node);
                next.nodes[node] = self.world.crashes(next.nodes[node], power)[variant].done.node;
            }
            Step::Return { node, variant } => {
                let Variant { done, loss, died, .. } = self.variant(&next, node, variant);
                if let Some(power) = died {
                    self.spend_crash_budget(&mut next, node, power);
                }
                if loss {
                    next.remaining.losses -= 1;
                    next.lost += 1;
                    next.lost_early += u8::from(!self.is_sealing(&next));
                }
                fault = self.apply_effects(&mut next, node, done);
                self.connect_immediately(&mut next, node);
            }
            _ => {}
        }
        self.close_broken_writer_conns(&mut next);
        self.note_seal(&mut next);
        Successor { step, disk_outcome, state: next, fault }
    }

    /// Takes the first message of a queue.
    fn receive(&self, next: &mut State, conn: usize, up: bool) -> Event {
        let c = &mut next.conns[conn];
        let receiver = c.receiver(up);
        let sender = c.receiver(!up);
        let message = if up { c.up.take() } else { c.down.take() };
        let peer = if up { self.world.dialled(sender) } else { c.id() as u32 };
        (receiver, InternedInput::Message { peer, message })
    }

    /// Performs a writer's action and delivers its first message at once. A later delivery would be
    /// equivalent to a later action.
    fn act(&mut self, next: &mut State, writer: usize, act: Act) -> Option<Event> {
        let done = self.world.handle_input(next.nodes[writer], InternedInput::Act(act), 0);
        let first = done.sends.first().copied();
        let fault = self.apply_effects(next, writer, done);
        assert!(fault.is_none(), "a writer script failed: {fault:?}");
        let conn = next.dialled(writer, World::target(first?.0).ok()?)?;
        let c = &next.conns[conn];
        let is_deliverable = !c.broken && c.down.first() == first.map(|(_, message)| message).as_ref();
        (is_deliverable && next.remaining.late == 0).then(|| self.receive(next, conn, false))
    }

    /// Connects a restarted server to the master at once, if connecting later cannot lead to other states:
    /// its messages can still be delayed arbitrarily.
    fn connect_immediately(&mut self, next: &mut State, node: usize) {
        let Budget { master, resets, .. } = self.scope.budget;
        let is_equivalent = master == 0 && resets == 0 && !self.members.is_empty();
        if is_equivalent
            && self.world.node(next.nodes[node]).wants_master()
            && next.dialled(node, MASTER).is_none()
        {
            let done = self.world.handle_input(next.nodes[node], InternedInput::Wake, 0);
            let fault = self.apply_effects(next, node, done);
            assert!(fault.is_none(), "a server failed to register: {fault:?}");
        }
    }

    /// Closes the writers' broken connections at once. A break enables no action that a writer could not take
    /// anyway.
    fn close_broken_writer_conns(&self, next: &mut State) {
        let servers = self.servers();
        let is_broken_writer_conn =
            |c: &super::state::Conn| usize::from(c.from) > servers && c.broken && c.from_open;
        while let Some(conn) = next.conns.iter().position(is_broken_writer_conn) {
            next.close(conn, true);
        }
    }

    pub(super) fn variant(&mut self, state: &State, node: usize, variant: usize) -> Variant {
        let files = self.is_server(node).then(|| self.chunk_files.clone());
        self.world.restarts(state.nodes[node], node, files.as_deref())[variant].clone()
    }

    fn apply_local_input(
        &mut self,
        state: &mut State,
        node: usize,
        input: InternedInput,
        disk_outcome: DiskOutcome,
    ) -> Option<Arc<str>> {
        let number = state.nodes[node];
        match disk_outcome {
            DiskOutcome::Plain => {
                let done = self.world.handle_input(number, input, 0);
                self.apply_effects(state, node, done)
            }
            DiskOutcome::Slow(operation) => {
                state.remaining.slow -= 1;
                let done = self.world.handle_input(number, input, operation);
                self.apply_effects(state, node, done)
            }
            DiskOutcome::Dies { power, variant } => {
                self.spend_crash_budget(state, node, power);
                let done = self.world.crashes_within(number, input, power)[variant].done.clone();
                let fault = self.apply_effects(state, node, done);
                state.die(node);
                fault
            }
        }
    }

    /// Applies a node's effects immediately and in order.
    fn apply_effects(&mut self, state: &mut State, node: usize, done: StepResult) -> Option<Arc<str>> {
        state.nodes[node] = done.node;
        for (peer, message) in done.sends {
            if self.changes_nothing(state, node, peer, message) {
                continue;
            }
            match World::target(peer) {
                Ok(to) => {
                    let refused = self.world.node(state.nodes[to]).is_down();
                    let conn = state.dialled(node, to).unwrap_or_else(|| state.dial(node, to, refused));
                    state.push(conn, false, message);
                }
                Err(id) => {
                    if let Some(conn) = state.inbound(node, id) {
                        self.send_to_dialler(state, node, conn, message);
                    }
                }
            }
        }
        for peer in done.closes {
            match World::target(peer) {
                Ok(to) => state.dialled(node, to).into_iter().for_each(|conn| state.close(conn, true)),
                Err(id) => state.inbound(node, id).into_iter().for_each(|conn| state.close(conn, false)),
            }
        }
        done.fault
    }

    /// Sends to the node that opened the connection. A writer receives the message at once, because an
    /// earlier acknowledgement only makes the invariants stricter.
    fn send_to_dialler(&mut self, state: &mut State, node: usize, conn: usize, message: u32) {
        let c = &state.conns[conn];
        let to = usize::from(c.from);
        if self.members.is_empty() || to <= self.servers() {
            state.push(conn, true, message);
        } else if !c.broken && c.from_open {
            let input = InternedInput::Message { peer: self.world.dialled(node), message };
            state.nodes[to] = self.world.handle_input(state.nodes[to], input, 0).node;
        }
    }

    /// Returns whether a message cannot affect the explored behavior, whenever it arrives. Such messages are
    /// dropped.
    fn changes_nothing(&self, state: &State, from: usize, peer: u32, message: u32) -> bool {
        use cairn_core::message::ReplicaState::{Fenced, Open};
        if self.members.is_empty() {
            return false;
        }
        match self.world.message(message) {
            // Replica locations matter only to reads, repair and garbage collection, which are not explored.
            Message::FromServer(FromServer::ReplicaChanged(report)) => !matches!(report.state, Open | Fenced),
            Message::FromServer(FromServer::BlockReport { replicas, .. }) => {
                !replicas.iter().any(|report| matches!(report.state, Open | Fenced))
            }
            Message::FromServer(FromServer::Heartbeat { .. }) => !self.scope.heartbeats,
            Message::Append(AppendMessage::Failed { .. }) => {
                self.acknowledged_to_writer(state, from, peer).is_some()
            }
            Message::Append(AppendMessage::Committed { end, .. }) => self
                .acknowledged_to_writer(state, from, peer)
                .is_some_and(|acknowledged| acknowledged >= *end),
            _ => false,
        }
    }

    /// If the peer is a writer, returns the length that was acknowledged to it.
    fn acknowledged_to_writer(&self, state: &State, from: usize, peer: u32) -> Option<u64> {
        let conn = &state.conns[state.inbound(from, World::target(peer).err()?)?];
        Some(self.world.node(state.nodes[usize::from(conn.from)]).writer()?.acked)
    }

    /// Returns the peer that a late copy appears to come from, or `None` while it cannot be delivered.
    pub(super) fn late_peer(&self, state: &State, late: Late) -> Option<u32> {
        let from = usize::from(late.from);
        let to = usize::from(late.to);
        if self.world.node(state.nodes[to]).is_down() {
            return None;
        }
        if late.up {
            return Some(self.world.dialled(from));
        }
        if to == MASTER {
            let conn = state.dialled(from, MASTER)?;
            return Some(state.conns[conn].id() as u32);
        }
        Some(LATE_CONNS + 100 * (u32::from(late.from) + 1))
    }

    fn is_sealing(&self, state: &State) -> bool {
        let mut writers =
            state.nodes[self.servers() + 1..].iter().filter_map(|n| self.world.node(*n).writer());
        writers.any(|writer| writer.is_sealing() || writer.sealed().is_some())
    }

    fn note_seal(&self, state: &mut State) {
        if state.sealed.is_none()
            && let Some(sealed) = self.logged_seal(state)
        {
            state.sealed = Some(sealed);
        }
    }
}
