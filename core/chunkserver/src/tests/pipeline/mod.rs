//! Tests of the write pipeline.

mod appends;
mod commits;
mod opening;
mod quorum;
mod tails;

use super::*;
