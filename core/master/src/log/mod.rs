//! The master's persistent state: the operation log, checkpoints of the catalog, and recovery from both at
//! startup.

pub mod checkpoint;
pub mod identity;
pub(super) mod oplog;
pub(super) mod recovery;
pub(super) mod salvage;
