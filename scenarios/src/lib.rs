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
pub mod explain;
pub mod explore;
pub mod failovers;
pub mod generated_mutants;
pub mod hosts;
mod journaled;
pub mod masters;
mod memory;
mod mirroring;
pub mod mutants;
pub mod nemesis;
pub mod operator;
mod parallel;
mod per_node;
pub mod plan;
pub mod profile;
mod reread;
pub mod run;
pub mod shape;
pub mod shrink;
mod space;
pub mod sweep;
pub mod user;
mod write_path;
mod writers;

pub use ::workload;
pub use ::workload::violation;
