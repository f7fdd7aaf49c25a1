//! Tests of degraded reads.

mod sources;
mod tickets;

use super::*;
