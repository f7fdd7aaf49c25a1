//! Tests of the store.

mod status;
mod write_back;

use super::*;
