//! How masters are asked for what the kernel knows by number.

use alloc::format;
use alloc::string::String;

use super::{Nodes, ROOT, numbered};
use crate::id::FileId;

/// What is mounted, and what its masters understand.
#[derive(Clone, Copy, Debug)]
pub struct Naming {
    /// The cluster's number for it.
    pub root: FileId,
    /// Whether they know directories by number. Those of earlier releases are asked by path.
    pub by_number: bool,
}

impl Naming {
    /// The cluster's number for what the kernel knows by its own.
    pub fn file(self, number: u64) -> FileId {
        if number == ROOT { self.root } else { FileId(number) }
    }

    /// What a directory is asked for by.
    pub fn directory(self, nodes: &Nodes, number: u64) -> Option<String> {
        if self.by_number { Some(numbered(self.file(number))) } else { nodes.path(number) }
    }

    /// The same for a name in it.
    pub fn child(self, nodes: &Nodes, number: u64, name: &str) -> Option<String> {
        Some(format!("{}/{name}", self.directory(nodes, number)?.trim_end_matches('/')))
    }
}
