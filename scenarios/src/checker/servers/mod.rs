//! Checkers for chunkservers and their disks.

pub mod alarms;
pub(crate) mod changes;
pub mod claims;
pub mod full;
pub mod batch_headers;
pub mod halts;
pub mod journals;
pub mod known_damage;
pub mod end_marker;
pub mod purges;
pub mod quarantine;
pub mod slow_server;
pub mod recovery_check;
pub mod removed;
pub mod drain;
