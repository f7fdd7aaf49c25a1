//! The master as this server knows it: the session with it, the keys of the tokens that it gives out, and what is remembered of it on the
//! volumes.

pub(super) mod guard;
pub(super) mod known;
pub(super) mod obeyed;
mod pace;
pub(super) mod session;
