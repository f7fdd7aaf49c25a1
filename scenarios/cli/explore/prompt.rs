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
    pub(super) fn apply_input_and_disk_ops(&mut self, input: NodeInput, slow: u8) -> (Reaction, u8) {
        let mut in_flight_before = self.unaffected_operations(&input);
        let mut operations = 0;
        let mut reaction = self.handle_input(input);
        while reaction.fault.is_none() && self.in_flight().len() > in_flight_before {
            operations += 1;
            if operations == slow {
                in_flight_before += 1;
                continue;
            }
            reaction.join(self.handle_input(NodeInput::Completed(in_flight_before)));
        }
        (reaction, operations)
    }

    /// Returns how many operations stay in flight regardless of what this input issues.
    fn unaffected_operations(&self, input: &NodeInput) -> usize {
        self.in_flight().len() - usize::from(matches!(input, NodeInput::Completed(_)))
    }

    /// Returns each state that a crash during this step can leave, with the messages sent up to then.
    pub(super) fn crashes_within(mut self, input: NodeInput, power: bool) -> Vec<(String, Node, Reaction)> {
        let in_flight_before = self.unaffected_operations(&input);
        let mut crashes = Vec::new();
        let mut reaction = self.handle_input(input);
        while reaction.fault.is_none() && self.in_flight().len() > in_flight_before {
            let sent =
                || Reaction { sends: reaction.sends.clone(), closes: reaction.closes.clone(), fault: None };
            crashes.extend(
                self.crashes(power).into_iter().map(|(name, crashed_node)| (name, crashed_node, sent())),
            );
            reaction.join(self.handle_input(NodeInput::Completed(in_flight_before)));
        }
        crashes
    }
}
