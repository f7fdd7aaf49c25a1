//! Tests of record append.

mod appends;
mod faults;

use super::*;
