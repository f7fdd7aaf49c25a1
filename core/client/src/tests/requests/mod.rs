//! Tests of requests to the masters.

mod failover;
mod retries;
mod stale_reads;

use super::*;
