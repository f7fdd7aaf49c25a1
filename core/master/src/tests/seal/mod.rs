//! Sealing of open chunks.

mod lost_quorum;
mod obstacles;
mod outcomes;
mod stand_ins;
mod timeouts;
mod votes;

use super::*;
