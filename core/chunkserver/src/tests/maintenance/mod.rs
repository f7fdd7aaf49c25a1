//! Tests of scrubbing and block reports.

mod reports;
mod scrubbing;

use super::*;
