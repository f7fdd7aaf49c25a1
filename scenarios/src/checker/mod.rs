//! The invariant checkers, one file per invariant, grouped by subject. `docs/internals/testing/invariants.md`
//! numbers them.

pub mod bounds;
mod chunks;
pub mod convergence;
mod files;
pub mod liveness;
mod masters;
pub mod progress;
mod servers;
pub mod status_accuracy;
mod stored;

pub use self::chunks::*;
pub use self::files::*;
pub use self::masters::*;
pub use self::servers::*;
pub use crate::workload::checker::{durability, health, namespace, permissions};
