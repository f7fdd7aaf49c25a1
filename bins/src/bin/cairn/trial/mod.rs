//! Commands that start their own cluster: `dev`, `bench` and `chaos`.

pub(crate) mod bench;
pub(crate) mod chaos;
pub(crate) mod closed;
pub(crate) mod dev;
pub(crate) mod processes;
