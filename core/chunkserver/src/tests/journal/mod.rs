//! Tests of the journal.

mod faults;
mod replay;
mod small_writes;
mod writer;

use super::*;
