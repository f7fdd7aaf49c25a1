//! Tests of snapshots.

mod contents;
mod gc;
mod generations;
mod large_restores;
mod restores;
mod scan_cost;
mod schedule_limits;
mod schedules;

use super::*;
