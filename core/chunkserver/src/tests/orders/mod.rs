//! Tests of the master's orders.

mod copies;
mod copy_faults;
mod drops;
mod fetches;
mod flushes;
mod reconstruct;
mod seal_faults;
mod seals;
mod vote_faults;
mod votes;

use super::*;
