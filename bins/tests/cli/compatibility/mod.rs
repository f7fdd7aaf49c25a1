//! Released programs keep working: their JSON keys stay, and the command works with their masters.

mod earlier_master;
mod json_keys;

use super::*;
