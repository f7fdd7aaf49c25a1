//! Tests of the journal.

mod early_records;
mod faults;
mod replay;
mod small_writes;
mod writer;

use super::*;
