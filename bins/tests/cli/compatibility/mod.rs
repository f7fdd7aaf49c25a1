//! Released programs keep working: their JSON keys stay, their data opens, and the command works with their
//! masters.

mod earlier_master;
mod json_keys;
mod released_data;

use super::*;
