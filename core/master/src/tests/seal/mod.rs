//! Sealing of open chunks.

mod lost_quorum;
mod outcomes;
mod stand_ins;
mod timeouts;
mod votes;

use super::*;
