//! The sums over all replicas that the metrics show.

use super::Replica;
use cairn_core_types::message::ReplicaState;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The number of replicas in each state.
    by_state: [u64; ReplicaState::Gone as usize + 1],
    pub(crate) bytes: u64,
}

impl Totals {
    pub(crate) fn count(&self, state: ReplicaState) -> u64 {
        self.by_state[state as usize]
    }

    pub(crate) fn add(&mut self, replica: &Replica) {
        self.by_state[replica.state as usize] += 1;
        self.bytes = self.bytes.wrapping_add(replica.length);
    }

    pub(super) fn subtract(&mut self, replica: &Replica) {
        self.by_state[replica.state as usize] -= 1;
        self.bytes = self.bytes.wrapping_sub(replica.length);
    }
}
