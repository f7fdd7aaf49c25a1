//! Clusters to try things on.

mod bench;
mod dev;
mod storms;

use super::*;
