//! Stories, storms and checkers: what users do to Cairn, what goes wrong meanwhile, and what must hold.
//!
//! All of it runs in the simulated world of `runtime-sim`: a `plan::Plan` is drawn from a seed, `run::run` carries it out
//! and checks it. What needs no simulator is [`workload`], which storms over real processes share.

pub mod census;
pub mod checker;
pub mod cluster;
pub mod defects;
pub mod explain;
pub mod explore;
pub mod failovers;
pub mod hosts;
mod journaled;
pub mod masters;
mod memory;
pub mod mistakes;
pub mod mutants;
pub mod nemesis;
mod parallel;
mod per_node;
pub mod plan;
pub mod profile;
mod reread;
pub mod run;
pub mod shape;
pub mod shrink;
pub mod sweep;
pub mod user;

pub use ::workload;
pub use ::workload::violation;
