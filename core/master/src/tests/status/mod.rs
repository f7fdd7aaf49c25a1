//! Reports for operators.

mod duties;
mod fsck;
mod reports;

use super::*;
