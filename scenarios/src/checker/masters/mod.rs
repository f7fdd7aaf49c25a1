//! Checkers for the masters and their log.

pub mod committed;
pub mod log_agreement;
pub mod stale_leader;
pub mod older_log;
pub mod once;
pub mod one_leader;
pub mod one_log;
pub mod durable_votes;
pub mod leader_disk;
pub mod serves_all;
