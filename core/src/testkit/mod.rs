//! What the rigs of master, chunkserver and client have in common.

mod disk;

use alloc::vec::Vec;

use crate::id::Address;
use crate::machine::{Effect, Effects, Input, Machine};
use crate::time::Time;

pub(crate) use disk::MemoryDisk;

/// What a machine does about an input.
pub(crate) fn effects_of<M: Machine>(
    machine: &mut M,
    now: Time,
    input: Input<M::Request>,
) -> Vec<Effect<M::Response>> {
    let mut effects = Effects::default();
    machine.handle(now, input, &mut effects);
    effects.drain().collect()
}

/// Whether a machine wants to be woken.
pub(crate) fn is_due(machine: &impl Machine, now: Time) -> bool {
    machine.next_wake().is_some_and(|(at, _)| at <= now)
}

pub(crate) fn addresses(names: &[&str]) -> Vec<Address> {
    names.iter().map(|name| Address::new(name)).collect()
}
