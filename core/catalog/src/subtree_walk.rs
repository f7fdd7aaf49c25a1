//! A depth-first walk in name order that can pause between any two entries.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::names::namespace::Namespace;
use cairn_core_types::id::FileId;

/// The directories that are being listed, each with the lowest name that may come next, and a value of the
/// caller's.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct SubtreeWalk<T>(Vec<(FileId, String, T)>);

/// Returns the lowest name after `name`.
pub(crate) fn name_after(name: &str) -> String {
    format!("{name}\0")
}

impl<T: Copy> SubtreeWalk<T> {
    /// Lists `directory` before the walk continues elsewhere.
    pub(crate) fn enter(&mut self, directory: FileId, value: T) {
        self.0.push((directory, String::new(), value));
    }

    /// Returns the name and the node of the next entry, and the value of its directory.
    pub(crate) fn next(&mut self, namespace: &Namespace) -> Option<(String, FileId, T)> {
        loop {
            let (directory, from, value) = self.0.last_mut()?;
            let found = namespace.named_entries(*directory, from).next();
            if let Some((name, entry)) = found {
                *from = name_after(&name);
                return Some((name, entry, *value));
            }
            self.0.pop();
        }
    }
}
