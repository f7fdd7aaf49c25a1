//! The namespace: directories, paths, permissions and the trash.

pub(super) mod acl_table;
pub(super) mod intern;
pub(super) mod namespace;
pub(super) mod node;
mod numbered;
pub(super) mod path;
pub(super) mod permission;
pub(super) mod restrictions;
pub(super) mod search_permission;
pub(super) mod trash;
