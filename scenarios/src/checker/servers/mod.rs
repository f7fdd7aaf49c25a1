//! Checkers for chunkservers and their disks.

pub mod alarms;
pub mod batch_headers;
pub mod claims;
pub mod drain;
pub mod end_marker;
pub mod excess_damage;
pub mod full;
pub mod halts;
pub mod hung_disks;
pub mod journals;
pub mod known_damage;
pub mod plain_disks;
pub mod purges;
pub mod quarantine;
pub mod recovery_check;
pub mod removed;
pub mod scrubbing;
pub mod slow_server;
pub mod survivors;
