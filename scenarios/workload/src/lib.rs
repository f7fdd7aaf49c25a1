//! Workloads, reference models and checkers. They do not depend on the simulator, so simulated and real
//! clusters are tested with the same code.
//!
//! [`generate::steps`] generates a user's operations, [`perform::perform`] executes them through any
//! [`perform::Caller`], [`model::Model`] checks each outcome, and the [`checker`]s inspect the final state.
//! Concurrent operations on [`shared`] names are checked for [`linearizability`]. That workload moves
//! much data through faults. Everything else that users see is checked against the model of the
//! [`file_system`].

pub mod appending;
pub mod checker;
pub mod content;
pub mod contents;
pub mod file_system;
pub mod generate;
pub mod invariant;
pub mod linearizability;
pub mod mix;
pub mod model;
pub mod operation;
pub mod perform;
pub mod printable;
pub mod quotas;
pub mod shared;
pub mod tree;
pub mod violation;
