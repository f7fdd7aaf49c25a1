//! A mount's caches and logic, independent of the kernel interface and of the network.

mod addressing;
mod attribute_view;
mod cached;
mod delegation;
mod handover;
mod links;
mod listing;
mod locks;
mod nodes;
mod numbered;
mod prefetch;
mod write_buffer;
pub mod write_path;

pub use addressing::Naming;
pub use attribute_view::Sight;
pub use cached::Cached;
pub(crate) use delegation::Out;
pub use delegation::{Delegated, DelegationCall, Location, Loss, Operation, QueueReport, Unsent, UnsentFile};
#[cfg(any(test, feature = "fuzz"))]
pub use handover::fuzz_saved_mount;
pub use handover::{
    LockWait, MAX_SAVED_BYTES, Negotiated, SavedFile, SavedHandle, SavedHolder, SavedMount, SavedMountError,
};
pub use links::{MAX_LINKS, target_of};
pub use listing::{Listing, Step};
pub use locks::{Locks, Owner, SavedLocks};
pub use nodes::{Known, Nodes, ROOT, Route, SavedNodes};
pub use numbered::{numbered, split_numbered};
pub use prefetch::{Miss, Prefetch, Prefetcher, locate_batch, read_batch};
pub use write_buffer::{Overlay, WriteBuffer};

use crate::time::UnixMs;

/// As the time in [`SetAttributes`](crate::message::MasterRequest::SetAttributes), selects the master's
/// current time, which only needs write permission. All masters that support [`numbered`] paths accept it.
pub const NOW: UnixMs = UnixMs(u64::MAX);
