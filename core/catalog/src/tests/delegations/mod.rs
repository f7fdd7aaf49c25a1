//! Tests of directory delegations.

mod allowances;
mod conflicts;
mod steps;

use super::*;
