//! Sessions of chunkservers, and what the master knows about them.

mod liveness;
mod queries;
mod registration;
mod sessions;

use super::*;
