//! A linearizability checker: could a single sequential machine have given all the responses in a concurrent
//! history? (Herlihy and Wing, "Linearizability: a correctness condition for concurrent objects", 1990.)
//!
//! [`history`] records invocations and responses. [`objects`] partitions a history into independent objects,
//! since it is linearizable exactly if each object's history is. [`search`] looks for a valid order with Wing
//! and Gong's algorithm and Lowe's memoization ("Testing for linearizability", 2017). [`explain`] reduces a
//! failure to the first response that no order allows.

pub mod explain;
pub mod history;
pub mod names;
pub mod objects;
pub mod search;
#[cfg(test)]
mod tests;

use std::hash::Hash;

/// A sequential specification: a state, and the effect of each call on it.
pub trait Specification {
    /// A state of the object.
    type State: Clone + Eq + Hash;
    /// A call with its outcome.
    type Call;

    /// Returns the state before the first call.
    fn initial(&self) -> Self::State;

    /// Returns the state after `call` completed with its outcome, or `None` if that outcome is impossible in
    /// `state`.
    fn apply_completed(&self, state: &Self::State, call: &Self::Call) -> Option<Self::State>;

    /// Returns the state after a call with an unknown outcome took effect, or `None` if it has no effect in
    /// `state`.
    fn apply_unacknowledged(&self, state: &Self::State, call: &Self::Call) -> Option<Self::State>;
}

/// A call and its interval. Timestamps are only compared, so any counter that is unique per event works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<C> {
    /// The call and its outcome.
    pub call: C,
    /// The timestamp just before it was sent.
    pub invoked: u64,
    /// The timestamp just after its response. With `None`, it may take effect at any time after `invoked`, or
    /// never.
    pub returned: Option<u64>,
}

/// The result of the search for a valid order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists.
    Violated,
    /// The search exceeded its step limit, so the result is unknown.
    TooLarge,
}
