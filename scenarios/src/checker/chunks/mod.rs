//! Checkers for chunks: grants, commits, seals and replica placement.

pub mod ack_durability;
pub mod classes;
pub mod commits;
pub mod counted_replicas;
pub mod drops;
pub(crate) mod grants;
pub mod identical;
pub mod leaks;
pub mod one_primary;
pub mod placement;
pub mod primaries;
mod registered;
pub mod replication;
pub mod seal_basis;
pub mod sessions;
pub mod stripes;
mod tickets;
pub mod tokens;
pub mod versions;
pub mod votes;
