//! Tests of the link to the master.

mod access;
mod failover;
mod files;
mod session;
mod tokens;

use super::*;
