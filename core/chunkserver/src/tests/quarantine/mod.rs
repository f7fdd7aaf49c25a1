//! Tests of the quarantine.

mod duplicates;
mod purges;

use super::*;
