//! Checkers for the masters and their log.

pub mod committed;
pub mod durable_votes;
pub mod leader_disk;
pub mod log_agreement;
pub mod master_recovery;
pub mod older_log;
pub mod once;
pub mod one_leader;
pub mod one_log;
pub mod quorums;
pub mod serves_all;
pub mod stale_leader;
pub mod stale_reads;
pub mod unwitnessed;
