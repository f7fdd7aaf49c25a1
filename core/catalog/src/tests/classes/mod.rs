//! Tests of storage classes.

mod floors;
mod inheritance;
mod targets;

use super::*;
