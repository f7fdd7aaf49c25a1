//! Lets a daemon watch the steps of its state machine. A step is one input with its effects.

use cairn_core_types::machine::{Effect, Input, Machine};
use cairn_core_types::time::Time;

/// The methods run on the state machine's thread, and must not block. An observer may block when it is
/// dropped, which happens before the end of the node is reported, or while a panic unwinds.
pub trait StepObserver<M: Machine>: Send {
    /// The state machine is about to handle `input`.
    fn on_input(&mut self, now: Time, input: &Input<M::Request>);

    /// The state machine has handled the input. `effects` never includes [`Effect::Halt`].
    fn on_effects(&mut self, effects: &[Effect<M::Response>]);

    /// The state machine has halted in the last step.
    fn on_halt(&mut self) {}
}
