//! Reports for operators.

mod fsck;
mod reports;

use super::*;
