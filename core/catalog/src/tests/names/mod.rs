//! Tests of the namespace: directories, permissions and the trash.

mod acls;
mod directories;
mod escaped_names;
mod permissions;
mod search_permission;
mod trash;

use super::*;
