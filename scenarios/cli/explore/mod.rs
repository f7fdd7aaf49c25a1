//! A model checker. It runs the production state machines in small models, with every order of message
//! deliveries and disk completions and every placement of a bounded number of faults. For the design and its
//! limits, see `docs/internals/testing/model-checking.md`.
//!
//! `scope` lists the models and `start` builds the initial state. `step` enumerates the possible steps,
//! `apply` applies one, and `describe` formats it. `node` runs one state machine with its disk, and `prompt`
//! does so with a disk that completes operations immediately. `invariant` checks each state, and `search` is
//! the breadth-first search.

#![expect(
    clippy::disallowed_types,
    reason = "hashed by fingerprint and never iterated: millions of look-ups"
)]

mod apply;
mod describe;
mod disk;
mod fingerprint;
mod invariant;
mod node;
mod prompt;
mod queue;
mod scope;
mod search;
mod start;
mod state;
mod step;
mod world;
mod writer;

pub(crate) use scope::{SCOPES, Scope};
pub(crate) use search::{Outcome, explore};
