//! The workloads of a chaos run. Each records the responses it receives, so that they can be checked later.

pub(super) mod archive;
mod belongings;
pub(super) mod editors;
pub(super) mod hoard;
pub(super) mod meeting;
pub(super) mod mounts;
pub(super) mod team;
pub(super) mod users;
pub(super) mod writers;
