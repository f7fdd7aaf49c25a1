//! Tests of reads.

mod degraded_reads;
mod end_to_end;
mod faults;
mod hedging;

use super::fixture::reads::*;
use super::*;
