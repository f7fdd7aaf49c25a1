//! Sessions of chunkservers, and what the master knows about them.

mod liveness;
mod paged_reports;
mod queries;
mod queue;
mod registration;
mod sessions;

use super::*;
