//! Repair, moves and deletion of replicated chunks.

mod balance;
mod deletion;
mod drain;
mod late_reports;
mod lifecycle;
mod outages;
mod repair;
mod scale;
mod transfers;

use super::*;
