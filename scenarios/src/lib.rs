//! Simulation testing for Cairn: workloads, fault injection and invariant checkers.
//!
//! Everything runs in the simulated world of `runtime-sim`. A seed generates a `plan::Plan`, and `run::run`
//! executes and checks it. The parts that need no simulator are in [`workload`], which chaos runs on real
//! processes also use.

pub mod checker;
pub mod cluster;
pub mod coverage;
pub mod defects;
pub mod failovers;
pub mod nemesis;
pub mod plan;
pub mod run;
pub mod sweep;
pub mod workloads;

pub use ::workload;
pub use ::workload::violation;
