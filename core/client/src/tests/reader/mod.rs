//! Tests of reads.

mod degraded_reads;
mod end_to_end;
mod faults;
mod hedging;
mod locality;

use super::fixture::reads::*;
use super::*;
