//! Preserves what led to a bug in a real daemon.
//!
//! On request, a master writes a *recording* of all its inputs, which [`Replay`] feeds to a new state
//! machine. Every master and chunkserver also keeps summaries of its latest inputs, and writes them to a
//! *dump* when an invariant is violated or the process panics.

mod dump;
mod effects_hash;
mod files;
mod locking;
mod recorder;
mod replay;
mod summaries;
mod summary;
#[cfg(test)]
mod tests;
mod timeout;

pub(crate) use files::check_options;
pub use files::recordings;
pub(crate) use recorder::Recorder;
pub use replay::{AcceptedBuilds, Finding, Replay, ReplayError, Step};
pub(crate) use summaries::Summaries;
