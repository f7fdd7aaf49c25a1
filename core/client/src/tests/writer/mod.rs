//! Tests of uploads.

mod end_to_end;
mod faults;
mod random_faults;
pub(super) mod uploads;

use super::*;
