//! Tests of volumes.

mod faults;
mod hangs;
mod space;

use super::*;
