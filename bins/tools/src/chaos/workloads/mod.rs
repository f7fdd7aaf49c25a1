//! Who works on the cluster during a storm, and remembers what they were told.

pub(super) mod archive;
mod belongings;
pub(super) mod editors;
pub(super) mod hoard;
pub(super) mod meeting;
pub(super) mod mounts;
pub(super) mod team;
pub(super) mod users;
pub(super) mod writers;
