//! What a mount remembers and decides, without the kernel that asks and the cluster that answers.

mod cached;
mod held;
mod links;
mod listing;
mod nodes;
mod numbered;

pub use cached::Cached;
pub use held::Held;
pub use links::{MAX_LINKS, target_of};
pub use listing::{Listing, Step};
pub use nodes::{Known, Nodes, ROOT};
pub use numbered::{numbered, split_numbered};

use crate::time::UnixMs;

/// As the time of [`SetAttributes`](crate::message::MasterRequest::SetAttributes): the master's. Whoever may write a file may set that. Masters
/// understand it that understand [`numbered`] paths.
pub const NOW: UnixMs = UnixMs(u64::MAX);
