//! Files that the POSIX workload holds open. Each has a handle, a pseudo path such as `#7` under which the
//! model finds it whatever happens to its names.

use super::{Node, State};

/// The first character of a handle.
const HANDLE: char = '#';

pub fn is_handle(path: &str) -> bool {
    path.starts_with(HANDLE)
}

impl State {
    /// Returns the handles, in a stable order.
    pub fn handles(&self) -> impl Iterator<Item = &String> {
        self.held.keys()
    }

    /// Holds the file at a path, and returns its handle.
    pub fn hold(&mut self, path: &str) -> Option<String> {
        self.id(path).map(|id| self.hold_node(id))
    }

    /// Creates and holds an empty file without a name, and returns its handle.
    pub fn hold_unnamed(&mut self) -> String {
        self.last_id += 1;
        self.nodes.insert(self.last_id, Node::file(Vec::new()));
        self.unnamed.insert(self.last_id);
        self.hold_node(self.last_id)
    }

    fn hold_node(&mut self, id: u32) -> String {
        let handle = format!("{HANDLE}{id}");
        self.held.insert(handle.clone(), id);
        handle
    }

    /// Ends a hold. Returns whether nothing else retains the file, so that it must be freed.
    pub fn release(&mut self, handle: &str) -> bool {
        let is_named = self.link_count(handle) > 0;
        let Some(id) = self.held.remove(handle) else { return false };
        let is_in_trash = self.trash.iter().any(|(_, names)| names.values().any(|other| *other == id));
        !(is_named || is_in_trash || self.was_restored || self.retained.contains(&id))
    }

    /// Records that the file at a path may be deleted with a long retention time.
    pub fn retain(&mut self, path: &str) {
        self.retained.extend(self.id(path));
    }

    /// Returns whether a file was created without a name, and has never had one.
    pub fn is_unnamed(&self, handle: &str) -> bool {
        self.id(handle).is_some_and(|id| self.unnamed.contains(&id))
    }

    /// Returns some name of a held file.
    pub(super) fn name_of(&self, handle: &str) -> Option<&String> {
        self.names.iter().find(|(_, id)| self.held.get(handle) == Some(id)).map(|(path, _)| path)
    }
}
