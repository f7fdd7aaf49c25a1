//! Helpers shared by the unit tests of the master, the chunkserver and the client.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
extern crate std;

mod disk;
pub mod layers;

use alloc::vec::Vec;

use cairn_core_types::id::Address;
use cairn_core_types::machine::{Effect, Effects, Input, Machine};
use cairn_core_types::time::Time;

pub use disk::MemoryDisk;

/// Feeds one input to a state machine and returns its effects.
pub fn effects_of<M: Machine>(
    machine: &mut M,
    now: Time,
    input: Input<M::Request>,
) -> Vec<Effect<M::Response>> {
    let mut effects = Effects::default();
    machine.handle(now, input, &mut effects);
    effects.drain().collect()
}

/// Returns whether the state machine's timer is due.
pub fn is_due(machine: &impl Machine, now: Time) -> bool {
    machine.next_wake().is_some_and(|(at, _)| at <= now)
}

pub fn addresses(names: &[&str]) -> Vec<Address> {
    names.iter().map(|name| Address::new(name)).collect()
}
