//! A mount's caches and logic, independent of the kernel interface and of the network.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod addressing;
mod attribute_view;
mod cached;
pub mod calls;
mod handover;
mod holds;
pub mod immutable;
mod listing;
mod locks;
mod nodes;
mod prefetch;
mod write_buffer;
pub mod write_path;

pub use addressing::Addressing;
pub use attribute_view::OpenFileView;
pub use cached::{Cached, ContentVersion};
#[cfg(any(test, feature = "fuzz"))]
pub use handover::fuzz_saved_mount;
pub use handover::{
    LockWait, MAX_SAVED_BYTES, Negotiated, SavedFile, SavedHandle, SavedHolder, SavedMount, SavedMountError,
};
pub use holds::{HOLD_DELAY, HOLD_INTERVAL, Holds, OpenUse};
pub use listing::{DOT_ENTRIES, Listing, Offsets, RecentNames, Seek, Sought, Step};
pub use locks::{Locks, Owner, SavedLocks};
pub use nodes::{Nodes, ROOT, Route, SavedNodes, SeenAttributes};
pub use prefetch::{Batch, Miss, Prefetch, Prefetcher};
pub use write_buffer::{Overlay, WriteBuffer};
