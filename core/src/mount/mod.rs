//! What a mount remembers and decides, without the kernel that asks and the cluster that answers.

mod asked;
mod cached;
mod lent;
mod links;
mod listing;
mod locks;
mod nodes;
mod numbered;
mod sight;
mod write_buffer;

pub use asked::Naming;
pub use cached::Cached;
pub(crate) use lent::Out;
pub use lent::{Lent, LoanCall, Location, Loss, Operation, QueueReport, Unsent, UnsentFile};
pub use links::{MAX_LINKS, target_of};
pub use listing::{Listing, Step};
pub use locks::{Locks, Owner};
pub use nodes::{Known, Nodes, ROOT};
pub use numbered::{numbered, split_numbered};
pub use sight::Sight;
pub use write_buffer::WriteBuffer;

use crate::time::UnixMs;

/// As the time of [`SetAttributes`](crate::message::MasterRequest::SetAttributes): the master's. Whoever may write a file may set that. Masters
/// understand it that understand [`numbered`] paths.
pub const NOW: UnixMs = UnixMs(u64::MAX);
