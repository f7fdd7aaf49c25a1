//! The model of the file system, and the workload that checks a cluster against it.
//!
//! Any user, on any host and through any interface, attempts any [`Call`] on the same few names, whether or
//! not it is permitted. Quotas, classes, snapshots, mirrors and feeds apply to those same directories.
//!
//! | Module | Job |
//! |---|---|
//! | [`generate`] | Draws the attempts of a seed, with weights of its own |
//! | [`model`] | Predicts each result. It does no I/O, and shares no rule with the product |
//! | [`Session`] | Makes the calls, and compares the results and the tree with the model |
//! | [`environment`] | What the simulator and `cairn chaos` provide: clients, mounts and gateways |
//! | [`requests`] | Names the generator of every request |

mod attempt;
mod call;
pub mod environment;
pub mod generate;
pub mod legacy;
pub mod model;
pub mod requests;
mod session;

pub use self::attempt::{Attempt, GROUPS, Interface, USERS, identity};
pub use self::call::{Call, EditStep, EmptyNode, MirrorSettings, Precondition, Query};
pub use self::session::{Released, Session, begin_lease, hold_files};

/// The checker name for violations.
pub const NAME: &str = "file-system";
