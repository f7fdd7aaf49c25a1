//! Sessions of chunkservers, and what the master knows about them.

mod liveness;
pub(super) mod paged_reports;
mod queries;
mod queue;
mod registration;
mod sessions;

use super::*;
