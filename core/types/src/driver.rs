//! The event loop that drives a state machine. Both runtimes use it, so the simulation covers it too.

use core::future::Future;

use crate::machine::{Effects, Halt, Input, Machine};
use crate::time::Time;

/// What a runtime provides to the event loop: a mailbox, a clock, and a way to execute effects.
pub trait Environment<M: Machine> {
    /// The node's monotonic clock.
    fn now(&self) -> Time;

    /// Waits for the next input, or returns [`Next::Due`] once the clock reaches `wake`. A queued input takes
    /// priority over a due timer, unless the runtime deviates from that for fairness.
    fn next(&mut self, wake: Option<Time>) -> impl Future<Output = Next<M::Request>> + Send;

    /// Called for tracing, before the state machine handles an input.
    fn observe(&mut self, now: Time, input: &Input<M::Request>);

    /// Drains `effects` and executes or starts each of them. Must not block.
    fn perform(&mut self, effects: &mut Effects<M::Response>, machine: &M);
}

/// An item from the mailbox.
#[derive(Debug)]
pub enum Next<Q> {
    /// An input arrived.
    Input(Input<Q>),
    /// The wake-up time was reached.
    Due,
    /// The process is shutting down.
    Stop,
}

/// Runs `machine` until it halts or the environment stops.
pub async fn drive<M: Machine, E: Environment<M>>(machine: &mut M, env: &mut E) -> Option<Halt> {
    let mut effects = Effects::default();
    let mut first = true;
    loop {
        let wake = machine.next_wake().map(|(at, _)| at);
        let input = if first {
            Input::Wake
        } else {
            match env.next(wake).await {
                Next::Input(input) => input,
                Next::Due => Input::Wake,
                Next::Stop => return None,
            }
        };
        first = false;
        let now = env.now();
        env.observe(now, &input);
        machine.handle(now, input, &mut effects);
        let halt = effects.take_halt();
        env.perform(&mut effects, machine);
        if halt.is_some() {
            return halt;
        }
    }
}
