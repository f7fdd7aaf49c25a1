//! The commands that copy data, and their shared parts.

mod accounts;
mod archive;
pub(crate) mod cat;
mod claims;
mod copier;
pub(crate) mod get;
mod links;
mod local;
mod location;
mod options;
mod preserve;
mod progress;
pub(crate) mod put;
mod readers;
pub(crate) mod server_copy;
mod source;
pub(crate) mod sync;
