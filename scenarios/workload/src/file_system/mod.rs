//! The model of the file system, and the workload that checks a cluster against it.
//!
//! Any user, on any host and through any interface, attempts any [`Call`] on the same few names, whether or
//! not it is permitted. Quotas, classes, snapshots, mirrors, feeds and versioning apply to those same
//! directories.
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
pub use self::call::{
    BucketAction, Call, EditStep, EmptyNode, KeyAction, KeyChange, MirrorSettings, Precondition, Protection,
    Query, Term,
};
pub use self::session::{Released, Session, begin_lease, hold_files};

/// The checker name for violations.
pub const NAME: &str = "file-system";
