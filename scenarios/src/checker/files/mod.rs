//! Checkers for files as users see them.

pub mod compaction;
pub mod early_deletion;
pub mod forbidden;
pub mod half_freed;
pub mod held;
pub mod linearizability;
pub mod locks;
pub mod logs;
pub mod lost_standby;
pub mod open_files;
pub mod quotas;
pub mod references;
pub(crate) mod schedules;
pub mod shared_file;
pub mod slow_writer;
pub mod snapshots;
pub mod trash;
pub mod usage;
