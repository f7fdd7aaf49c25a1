//! Commands for append-only logs.

pub(crate) mod append;
pub(crate) mod tail;
