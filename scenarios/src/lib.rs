//! Simulation testing for Cairn: workloads, fault injection and invariant checkers.
//!
//! Everything runs in the simulated world of `runtime-sim`. A seed generates a `plan::Plan`, and `run::run`
//! executes and checks it. The parts that need no simulator are in [`workload`], which chaos runs on real
//! processes also use.

pub mod census;
pub mod checker;
pub mod cluster;
pub mod combinations;
pub mod defects;
pub mod failovers;
mod file_system;
pub mod hosts;
mod journaled;
pub mod masters;
mod memory;
pub mod nemesis;
pub mod operator;
pub mod parallel;
mod per_node;
pub mod plan;
pub mod profile;
mod reread;
pub mod run;
pub mod shape;
mod space;
pub mod sweep;
pub mod user;
mod write_path;
mod writers;

pub use ::workload;
pub use ::workload::violation;
