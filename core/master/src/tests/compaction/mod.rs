//! Compaction of packs, with the test as the compactor.

mod search;
mod steps;

use super::*;
