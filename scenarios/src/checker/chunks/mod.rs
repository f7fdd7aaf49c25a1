//! Checkers for chunks: grants, commits, seals and replica placement.

pub mod ack_durability;
pub mod classes;
pub mod counted_only_if_reported;
mod decode_tickets;
pub mod drops;
pub mod identical;
pub mod leaks;
pub mod one_primary;
pub mod placement;
pub mod primary_leases;
mod registered;
pub mod replication;
pub mod seal_basis;
pub mod seal_covers_commits;
pub mod stripes;
pub mod tokens;
pub mod unique_session_ids;
pub mod versions;
pub mod vote_durability;
