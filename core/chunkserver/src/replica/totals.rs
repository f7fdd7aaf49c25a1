//! The sums over all replicas that the metrics and the status show.

use alloc::vec::Vec;

use super::Replica;
use cairn_core_types::message::ReplicaState;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The number of replicas in each state.
    by_state: [u64; ReplicaState::Gone as usize + 1],
    pub(crate) bytes: u64,
    /// The bytes of each volume's replicas that are not damaged, without trailing zeros.
    intact_bytes: Vec<u64>,
}

impl Totals {
    pub(crate) fn count(&self, state: ReplicaState) -> u64 {
        self.by_state[state as usize]
    }

    pub(crate) fn intact_bytes(&self, volume: u16) -> u64 {
        self.intact_bytes.get(usize::from(volume)).copied().unwrap_or(0)
    }

    fn change_intact_bytes(&mut self, replica: &Replica, change: fn(u64, u64) -> u64) {
        if replica.state == ReplicaState::Damaged {
            return;
        }
        let volume = usize::from(replica.volume);
        self.intact_bytes.resize(self.intact_bytes.len().max(volume + 1), 0);
        self.intact_bytes[volume] = change(self.intact_bytes[volume], replica.length);
        while self.intact_bytes.pop_if(|bytes| *bytes == 0).is_some() {}
    }

    pub(crate) fn add(&mut self, replica: &Replica) {
        self.by_state[replica.state as usize] += 1;
        self.bytes = self.bytes.wrapping_add(replica.length);
        self.change_intact_bytes(replica, u64::wrapping_add);
    }

    pub(super) fn subtract(&mut self, replica: &Replica) {
        self.by_state[replica.state as usize] -= 1;
        self.bytes = self.bytes.wrapping_sub(replica.length);
        self.change_intact_bytes(replica, u64::wrapping_sub);
    }
}
