//! Formats the steps of a counterexample.

use std::fmt::Write as _;

use super::state::State;
use super::step::{DiskOutcome, Explorer, Step, Successor};
use super::world::InternedInput;

impl Explorer {
    /// Returns a node's name, with its position in the pipeline.
    pub(super) fn name(&self, node: usize) -> String {
        let name = &self.world.names[node].0;
        match self.members.iter().position(|member| *member == node) {
            Some(0) => format!("{name} (primary)"),
            Some(1) => format!("{name} (second)"),
            Some(2) => format!("{name} (third)"),
            _ => name.to_string(),
        }
    }

    /// Describes a step and its effects.
    pub(super) fn describe(&mut self, state: &State, next: &Successor) -> String {
        let mut text = match &next.step {
            Step::Deliver { conn, up } => {
                let c = &state.conns[*conn];
                let message = self.world.message(c.queue(*up)[0]).to_string();
                format!(
                    "{} receives from {}: {message}",
                    self.name(c.receiver(*up)),
                    self.name(c.receiver(!*up))
                )
            }
            Step::Lost { conn, dialler } => {
                let c = &state.conns[*conn];
                let at = c.receiver(*dialler);
                let other = c.receiver(!*dialler);
                format!("{} notices that its connection with {} broke", self.name(at), self.name(other))
            }
            Step::Own { node, input } => {
                let name = self.name(*node);
                match input {
                    InternedInput::Completed(op) => {
                        let node = self.world.node(state.nodes[*node]);
                        let request = node.in_flight().nth(*op as usize).map(ToString::to_string);
                        format!("{name}: its disk completes {}", request.unwrap_or_default())
                    }
                    InternedInput::Act(act) => format!("{name} decides to {act:?}"),
                    InternedInput::Tick => format!("a long time passes at {name}"),
                    _ => format!("{name} reconnects to the master"),
                }
            }
            Step::Reset { conn } => {
                let c = &state.conns[*conn];
                format!(
                    "FAULT: the connection from {} to {} breaks",
                    self.name(c.receiver(true)),
                    self.name(c.receiver(false))
                )
            }
            Step::HoldBack { conn, up } => {
                let c = &state.conns[*conn];
                let message = self.world.message(c.queue(*up)[0]).to_string();
                format!("FAULT: the network keeps a copy for {} of: {message}", self.name(c.receiver(*up)))
            }
            Step::Late { at } => {
                let late = state.late[*at];
                let message = self.world.message(late.message).to_string();
                format!("FAULT: {} receives a late copy of: {message}", self.name(usize::from(late.to)))
            }
            Step::Die { node, power, variant } => {
                let cause = if *power { "loses power" } else { "is killed" };
                let variant = self.world.crashes(state.nodes[*node], *power)[*variant].name.clone();
                let sep = if variant.is_empty() { "" } else { "; " };
                format!("FAULT: {} {cause}{sep}{variant}", self.name(*node))
            }
            Step::Return { node, variant } => {
                let variant = self.variant(state, *node, *variant).name;
                format!("{} restarts {variant}", self.name(*node)).trim_end().to_owned()
            }
        };
        match next.disk_outcome {
            DiskOutcome::Plain => {}
            DiskOutcome::Slow(at) => {
                let _ = write!(text, "; disk operation {at} stays in flight");
            }
            DiskOutcome::Dies { power, .. } => {
                let cause = if power { "power fails" } else { "process is killed" };
                let _ = write!(text, "\n        FAULT: during this step its {cause}");
            }
        }
        self.describe_effects(state, next, &mut text);
        text
    }

    fn describe_effects(&self, state: &State, next: &Successor, text: &mut String) {
        for (at, (before, after)) in state.nodes.iter().zip(&next.state.nodes).enumerate() {
            let before = self.world.node(*before);
            let after = self.world.node(*after);
            if let (Some(before), Some(after)) = (before.writer(), after.writer()) {
                if after.acked != before.acked {
                    let _ = write!(
                        text,
                        "\n        {} is told: {} bytes are committed",
                        self.name(at),
                        after.acked
                    );
                }
                if let (None, Some(sealed)) = (before.sealed(), after.sealed()) {
                    let _ = write!(
                        text,
                        "\n        {} is told: sealed at {} bytes",
                        self.name(at),
                        sealed.length
                    );
                }
            }
            let mut old: Vec<String> = before.in_flight().map(ToString::to_string).collect();
            for request in after.in_flight().map(ToString::to_string) {
                match old.iter().position(|known| *known == request) {
                    Some(known) => {
                        old.remove(known);
                    }
                    None => {
                        let _ =
                            write!(text, "\n        {} issues the disk operation {request}", self.name(at));
                    }
                }
            }
        }
        for conn in &next.state.conns {
            let before =
                state.conns.iter().find(|c| (c.from, c.to, c.serial) == (conn.from, conn.to, conn.serial));
            for up in [false, true] {
                let queued_before = before.map_or(0, |c| c.queue(up).len());
                let was_delivered = matches!(&next.step, Step::Deliver { conn, up: direction } if *direction == up
                    && before.is_some_and(|b| b.id() == state.conns[*conn].id() && b.to == state.conns[*conn].to));
                for message in conn.queue(up).iter().skip(queued_before - usize::from(was_delivered)) {
                    let from = self.name(conn.receiver(!up));
                    let to = self.name(conn.receiver(up));
                    let _ = write!(text, "\n        {from} sends to {to}: {}", self.world.message(*message));
                }
            }
        }
    }
}
