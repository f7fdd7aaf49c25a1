//! The commands that copy data, and their shared parts.

pub(crate) mod accounts;
mod archive;
pub(crate) mod cat;
mod copier;
pub(crate) mod get;
mod links;
pub(crate) mod local;
mod place;
pub(crate) mod preserve;
pub(crate) mod progress;
pub(crate) mod put;
pub(crate) mod results;
pub(crate) mod server_copy;
pub(crate) mod source;
pub(crate) mod sync;
pub(crate) mod walk;
