//! Commands on the namespace and on the attributes of its entries.

pub(crate) mod acl;
pub(crate) mod attributes;
pub(crate) mod class;
mod class_wait_fallback;
pub(crate) mod edit;
pub(crate) mod find;
pub(crate) mod follow_symlinks;
pub(crate) mod list;
pub(crate) mod mkdir;
pub(crate) mod pattern;
pub(crate) mod remove;
pub(crate) mod rename;
pub(crate) mod scratch_class;
pub(crate) mod show;
pub(crate) mod snapshot;
pub(crate) mod touch;
pub(crate) mod trash;
pub(crate) mod undelete;
pub(crate) mod usage;
