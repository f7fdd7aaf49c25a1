//! The chunkserver's link to the master: the session, the token keys, and the master addresses and log
//! position stored on the volumes.

pub(super) mod addresses;
pub(super) mod guard;
pub(super) mod last_leader;
mod latency;
pub(super) mod session;
