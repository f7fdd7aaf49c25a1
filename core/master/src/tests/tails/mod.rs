//! Files with an open tail.

mod appenders;
mod lengths;
mod missing_primary;
mod scan;

use super::*;
