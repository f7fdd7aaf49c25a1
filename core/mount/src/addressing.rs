//! Translates the kernel's inode numbers into the ids and paths used in requests to the master.

use alloc::format;
use alloc::string::String;

use super::{Nodes, ROOT, Route};
use cairn_core_types::id::FileId;
use cairn_core_types::path::numbered;

/// The mounted directory, and the kind of path that the masters support.
#[derive(Clone, Copy, Debug)]
pub struct Addressing {
    /// The cluster's id of the mounted directory.
    pub root: FileId,
    /// Whether the masters accept numbered paths. Older releases need full paths.
    pub by_number: bool,
}

impl Addressing {
    /// Returns the cluster's id for an inode number.
    pub fn file(self, number: u64) -> FileId {
        if number == ROOT { self.root } else { FileId(number) }
    }

    /// Returns the path by which to refer to a directory in a request.
    pub fn directory(self, nodes: &Nodes, number: u64) -> Option<String> {
        if self.by_number { Some(numbered(self.file(number))) } else { nodes.path(number) }
    }

    /// Returns the path that follows a route's names.
    pub fn route(self, nodes: &Nodes, route: &Route) -> Option<String> {
        Some(route.below(self.directory(nodes, route.start)?.trim_end_matches('/').into()))
    }

    /// Returns the path by which to refer to a name in a directory.
    pub fn child(self, nodes: &Nodes, number: u64, name: &str) -> Option<String> {
        Some(format!("{}/{name}", self.directory(nodes, number)?.trim_end_matches('/')))
    }
}
