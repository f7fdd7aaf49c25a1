//! Repair, moves and deletion of replicated chunks.

mod balance;
mod deletion;
mod drain;
mod late_reports;
mod lifecycle;
mod repair;
mod transfers;

use super::*;
