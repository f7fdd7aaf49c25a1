//! One module for each subcommand.

pub(crate) mod ci;
pub(crate) mod explain;
pub(crate) mod explore;
pub(crate) mod failovers;
pub(crate) mod generated_mutants;
pub(crate) mod hashes;
mod interrupt;
pub(crate) mod mutants;
pub(crate) mod plan;
pub(crate) mod replay;
mod shared;
pub(crate) mod shrink;
pub(crate) mod sweep;
