//! Enumerates the steps that are possible in a state. Their order is fixed, so a step can be identified by
//! its index.

use super::scope::Scope;
use super::state::{MASTER, State};
use super::world::{InternedInput, World, may_come_late};
use super::writer::Act;

/// Connections of late copies are numbered from here.
pub(super) const LATE_CONNS: u32 = 10_000;

/// A transition of the model.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// The first in-flight message in one direction arrives.
    Deliver { conn: usize, up: bool },
    /// A side learns that its connection broke.
    Lost { conn: usize, dialler: bool },
    /// A node acts spontaneously, or one of its disk operations completes.
    Own { node: usize, input: InternedInput },
    /// A connection breaks.
    Reset { conn: usize },
    /// The network keeps a copy of a message for late delivery.
    HoldBack { conn: usize, up: bool },
    /// The copy arrives.
    Late { at: usize },
    /// A node's process dies.
    Die { node: usize, power: bool, variant: usize },
    /// A crashed node restarts.
    Return { node: usize, variant: usize },
}

/// How a step continues on a node with a prompt disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum DiskOutcome {
    /// All disk operations complete.
    Plain,
    /// All complete except this one, counted from 1.
    Slow(u8),
    /// The process crashes during the step.
    Dies { power: bool, variant: usize },
}

/// A successor state.
pub(super) struct Successor {
    pub(super) step: Step,
    pub(super) disk_outcome: DiskOutcome,
    pub(super) state: State,
    pub(super) fault: Option<std::sync::Arc<str>>,
}

/// A model and everything interned while exploring it.
pub(super) struct Explorer {
    pub(super) scope: Scope,
    pub(super) world: World,
    /// Servers by their position in the grant; empty before there is one.
    pub(super) members: Vec<usize>,
    pub(super) chunk_files: String,
}

impl Explorer {
    /// Returns the number of chunkservers.
    pub(super) fn servers(&self) -> usize {
        usize::from(self.scope.replication + self.scope.spares)
    }

    pub(super) fn is_server(&self, node: usize) -> bool {
        node != MASTER && node <= self.servers()
    }

    /// Returns all possible steps other than faults.
    pub(super) fn ordinary_steps(&mut self, state: &State) -> Vec<Step> {
        let mut steps = Vec::new();
        for (at, conn) in state.conns.iter().enumerate() {
            for up in [false, true] {
                if conn.is_open_at(up) && !conn.queue(up).is_empty() {
                    steps.push(Step::Deliver { conn: at, up });
                }
            }
            for dialler in [false, true] {
                if conn.broken && conn.is_open_at(dialler) {
                    steps.push(Step::Lost { conn: at, dialler });
                }
            }
        }
        for at in 0..state.late.len() {
            let is_duplicate = state.late[..at].contains(&state.late[at]);
            if !is_duplicate && self.late_peer(state, state.late[at]).is_some() {
                steps.push(Step::Late { at });
            }
        }
        let master_up = !self.world.node(state.nodes[MASTER]).is_down();
        for (at, number) in state.nodes.iter().enumerate() {
            let node = self.world.node(*number);
            let own = |input| Step::Own { node: at, input };
            steps.extend((0..node.in_flight().len()).map(|op| own(InternedInput::Completed(op as u32))));
            if let Some(writer) = node.writer() {
                steps.extend(writer.acts().map(|act| own(InternedInput::Act(act))));
            }
            if master_up && node.wants_master() && state.dialled(at, MASTER).is_none() {
                let reconnect =
                    if node.writer().is_some() { InternedInput::Act(Act::Seal) } else { InternedInput::Wake };
                steps.push(own(reconnect));
            }
        }
        steps
    }

    /// Returns all possible faults.
    pub(super) fn fault_steps(&mut self, state: &State) -> Vec<Step> {
        let mut steps = Vec::new();
        let remaining = state.remaining;
        for (at, conn) in state.conns.iter().enumerate() {
            if remaining.resets > 0 && !conn.broken {
                steps.push(Step::Reset { conn: at });
            }
            for up in [false, true] {
                let open = remaining.late > 0 && conn.is_open_at(up);
                if open && conn.queue(up).first().is_some_and(|m| may_come_late(self.world.message(*m))) {
                    steps.push(Step::HoldBack { conn: at, up });
                }
            }
        }
        for (at, number) in state.nodes.iter().enumerate() {
            let is_down = self.world.node(*number).is_down();
            let is_server = self.is_server(at);
            if is_down {
                let files = is_server.then(|| self.chunk_files.clone());
                let restarts = self.world.restarts(*number, at, files.as_deref());
                for (variant, restart) in restarts.iter().enumerate() {
                    let is_allowed = match restart.died {
                        None => true,
                        Some(power) => self.scope.die_in_recovery && self.may_die(state, at, power),
                    };
                    if is_allowed && (!restart.loss || remaining.losses > 0) {
                        steps.push(Step::Return { node: at, variant });
                    }
                }
                continue;
            }
            for power in [false, true] {
                if self.may_die(state, at, power) {
                    let count = self.world.crashes(*number, power).len();
                    steps.extend((0..count).map(|variant| Step::Die { node: at, power, variant }));
                }
            }
            if at == MASTER && remaining.ticks > 0 {
                steps.push(Step::Own { node: at, input: InternedInput::Tick });
            }
        }
        steps
    }

    pub(super) fn may_die(&self, state: &State, node: usize, power: bool) -> bool {
        let remaining = state.remaining;
        match (node == MASTER, power) {
            (true, _) => remaining.master > 0,
            (false, _) if !self.is_server(node) => false,
            (false, false) => remaining.kills > 0,
            (false, true) => remaining.cuts > 0,
        }
    }

    pub(super) fn spend_crash_budget(&self, state: &mut State, node: usize, power: bool) {
        match (node == MASTER, power) {
            (true, _) => state.remaining.master -= 1,
            (false, false) => state.remaining.kills -= 1,
            (false, true) => state.remaining.cuts -= 1,
        }
    }
}
