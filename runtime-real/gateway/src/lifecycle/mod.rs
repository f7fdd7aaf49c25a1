//! Lifecycle rules: expiration of objects and versions, removal of incomplete uploads, and transition to erasure coding.
//!
//! Once an hour, one gateway makes a pass over each bucket that has rules. A pass is a listing. Acting for
//! the bucket's owner, it deletes an object only if it is still the one that was listed, so a pass that is
//! repeated, or that two gateways make at once, does no harm.

mod classes;
mod clock;
mod heartbeat;
mod pass;
mod progress;
mod report;
pub(crate) mod rules;
mod versions;
mod worker;

pub(crate) use heartbeat::{Passes, report_passes};
pub use progress::Pass;
pub use report::{Due, Lifecycle, LifecycleStatus, Preview};
pub(crate) use worker::{Metrics, work};

/// The length of a day in milliseconds. Tests can shorten it for the passes.
pub(crate) const DAY_MS: u64 = 24 * 3600 * 1000;
