//! Prompt disks: a node's disk operations complete before the node receives any other input.
//!
//! Most events in a small model are disk completions, and most of their orders are equivalent. If exploring
//! all orders is too expensive, a budget limits how many operations are slow. All other operations complete
//! within the step that issued them. Crashes are still explored at every point within that step.

use super::node::{Node, NodeInput, Reaction};

impl Reaction {
    fn join(&mut self, later: Reaction) {
        self.sends.extend(later.sends);
        self.closes.extend(later.closes);
        self.fault = self.fault.take().or(later.fault);
    }
}

impl Node {
    /// Handles an input and then completes the disk operations that it issues, in order, except for operation
    /// number `slow` (counted from 1; 0 for none). Also returns the number of operations, with a chain
    /// counting as one.
    pub(super) fn apply_input_and_disk_ops(&mut self, happening: NodeInput, slow: u8) -> (Reaction, u8) {
        let mut held = self.held_by(&happening);
        let mut operations = 0;
        let mut reaction = self.happen(happening);
        while reaction.fault.is_none() && self.in_flight().len() > held {
            operations += 1;
            if operations == slow {
                held += 1;
                continue;
            }
            reaction.join(self.happen(NodeInput::Completed(held)));
        }
        (reaction, operations)
    }

    /// Returns how many operations stay in flight regardless of what this input issues.
    fn held_by(&self, happening: &NodeInput) -> usize {
        self.in_flight().len() - usize::from(matches!(happening, NodeInput::Completed(_)))
    }

    /// Returns each state that a crash during this step can leave, with the messages sent up to then.
    pub(super) fn crashes_within(
        mut self,
        happening: NodeInput,
        power: bool,
    ) -> Vec<(String, Node, Reaction)> {
        let held = self.held_by(&happening);
        let mut deaths = Vec::new();
        let mut reaction = self.happen(happening);
        while reaction.fault.is_none() && self.in_flight().len() > held {
            let sent =
                || Reaction { sends: reaction.sends.clone(), closes: reaction.closes.clone(), fault: None };
            deaths.extend(self.deaths(power).into_iter().map(|(name, left)| (name, left, sent())));
            reaction.join(self.happen(NodeInput::Completed(held)));
        }
        deaths
    }
}
