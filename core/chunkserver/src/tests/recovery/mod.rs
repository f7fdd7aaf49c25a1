//! Tests of recovery at startup.

mod crashes;
mod read_errors;
mod startup;

use super::*;
