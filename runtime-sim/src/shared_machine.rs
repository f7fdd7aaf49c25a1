//! A state machine shared between its event loop and the world's observers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::machine::{Effects, Input, Machine, WakeReason};
use cairn_core::time::Time;

/// A state machine behind a lock that is released between inputs.
#[derive(Debug)]
pub(crate) struct SharedMachine<M>(pub(crate) Arc<Mutex<M>>);

impl<M> SharedMachine<M> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, M> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M: Machine> Machine for SharedMachine<M> {
    type Request = M::Request;
    type Response = M::Response;

    fn handle(&mut self, now: Time, input: Input<M::Request>, effects: &mut Effects<M::Response>) {
        self.lock().handle(now, input, effects);
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        self.lock().next_wake()
    }
}
