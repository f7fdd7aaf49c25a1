//! Garbage collection, and reclaiming space.

mod early_deletion;
mod gc;
mod reclaim;

use super::*;
