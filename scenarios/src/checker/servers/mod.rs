//! Checkers for chunkservers and their disks.

pub mod alarms;
pub(crate) mod changes;
pub mod claims;
pub mod full;
pub mod group_ends;
pub mod halts;
pub mod journals;
pub mod known_damage;
pub mod marked_log;
pub mod purges;
pub mod quarantine;
pub mod quick;
pub mod recovery_check;
pub mod removed;
pub mod taken_away;
