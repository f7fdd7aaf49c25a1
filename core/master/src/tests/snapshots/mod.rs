//! Snapshots, their schedules and their diffs.

mod data;
mod isolation;
mod jobs;

use super::*;
