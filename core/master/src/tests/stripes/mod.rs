//! Erasure coding.

mod encoding;
mod health;
mod placement;
mod repair;
mod rewriting;
mod selection;

use super::*;
