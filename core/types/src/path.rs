//! Forms of paths that both the catalog and the clients resolve.

mod links;
mod numbered;

pub use links::{MAX_LINKS, target_of};
pub use numbered::{numbered, split_numbered};
