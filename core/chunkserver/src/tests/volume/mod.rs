//! Tests of volumes.

mod faults;
mod space;

use super::*;
