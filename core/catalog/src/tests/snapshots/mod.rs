//! Tests of snapshots.

mod contents;
mod gc;
mod generations;
mod restores;
mod scan_cost;
mod schedule_limits;
mod schedules;

use super::*;
