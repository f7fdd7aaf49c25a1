//! The workloads of a chaos run. Each records the responses it receives, so that they can be checked later.

pub(super) mod cold_files;
pub(super) mod editors;
pub(super) mod file_system;
pub(super) mod fill_up;
pub(super) mod mounts;
pub(super) mod shared_dir;
pub(super) mod team;
mod tracked_files;
pub(super) mod users;
pub(super) mod writers;
