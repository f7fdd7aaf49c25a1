//! A reference namespace that is simple enough to be obviously correct: a sorted map of paths, and a trash.

use std::collections::BTreeMap;

use cairn_core::error::MasterError;

use crate::content::Content;
use crate::operation::Operation;

/// The entry at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Node {
    Directory,
    File(Content),
}

/// Error classes, for comparing rejections without their messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ErrorClass {
    /// A path does not exist.
    NotFound,
    /// A path already exists.
    Exists,
    /// A file where a directory is needed.
    NotADirectory,
    /// A directory where a file is needed.
    IsADirectory,
    /// A directory is not empty.
    NotEmpty,
    /// The request is invalid.
    Invalid,
}

impl ErrorClass {
    /// Returns the class of a master's error, or `None` for errors that the model does not predict.
    pub fn of(error: &MasterError) -> Option<ErrorClass> {
        Some(match error {
            MasterError::NotFound(_) => ErrorClass::NotFound,
            MasterError::AlreadyExists(_) => ErrorClass::Exists,
            MasterError::NotADirectory(_) => ErrorClass::NotADirectory,
            MasterError::IsADirectory(_) => ErrorClass::IsADirectory,
            MasterError::NotEmpty(_) => ErrorClass::NotEmpty,
            MasterError::InvalidArgument(_) | MasterError::InvalidPath { .. } => ErrorClass::Invalid,
            _ => return None,
        })
    }
}

/// One possible state of the part of the namespace that one user owns.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tree {
    nodes: BTreeMap<String, Node>,
    /// Oldest first: the deleted path, and its subtree by relative path.
    trash: Vec<(String, BTreeMap<String, Node>)>,
}

impl Tree {
    /// Returns the entry at `path`.
    pub fn node(&self, path: &str) -> Option<Node> {
        if path == "/" { Some(Node::Directory) } else { self.nodes.get(path).copied() }
    }

    /// Returns all files with their contents.
    pub fn files(&self) -> impl Iterator<Item = (&str, Content)> {
        self.nodes.iter().filter_map(|(path, node)| match node {
            Node::File(content) => Some((path.as_str(), *content)),
            Node::Directory => None,
        })
    }

    /// Returns all entries, sorted by path.
    pub fn nodes(&self) -> impl Iterator<Item = (&str, Node)> {
        self.nodes.iter().map(|(path, node)| (path.as_str(), *node))
    }

    /// Returns the name, full path and node of each entry in a directory.
    fn entries(&self, path: &str) -> impl Iterator<Item = (&str, &str, Node)> {
        let prefix = format!("{}/", path.trim_end_matches('/'));
        let from = self.nodes.range(prefix.clone()..);
        let below =
            from.map_while(move |(path, node)| Some((path.strip_prefix(&prefix)?, path.as_str(), *node)));
        below.filter(|(name, ..)| !name.contains('/'))
    }

    /// The names in a directory, in order: `(name, is a directory, length)`.
    pub fn list(&self, path: &str) -> Vec<(String, bool, u64)> {
        let entry = |(name, path, node): (&str, &str, Node)| match node {
            Node::Directory => (name.to_owned(), true, self.count(path)),
            Node::File(content) => (name.to_owned(), false, u64::from(content.length)),
        };
        self.entries(path).map(entry).collect()
    }

    /// Returns the number of entries in a directory.
    pub fn count(&self, path: &str) -> u64 {
        self.entries(path).count() as u64
    }

    /// Applies a change, or returns the acceptable error classes. A rejected operation changes nothing.
    pub fn apply(&mut self, operation: &Operation) -> Result<(), Vec<ErrorClass>> {
        match operation {
            Operation::Put { path, content, replace, .. } => self.put(path, *content, *replace),
            Operation::Mkdir { path, parents } => self.mkdir(path, *parents),
            Operation::Rename { from, to, replace } => self.rename(from, to, *replace),
            Operation::Copy { from, to, replace } => self.copy(from, to, *replace),
            Operation::Delete { path, recursive } => self.delete(path, *recursive),
            Operation::DeleteSeen { path } => match self.look_up(path)? {
                Node::Directory => Err(vec![ErrorClass::IsADirectory]),
                Node::File(_) => self.delete(path, false),
            },
            Operation::Restore { path } => self.restore(path),
            _ => Ok(()),
        }
    }

    /// Returns the acceptable errors caused by the ancestors of `path`, or none if they are all directories.
    fn ancestor_errors(&self, path: &str) -> Vec<ErrorClass> {
        for parent in parents(path) {
            match self.node(parent) {
                None => return vec![ErrorClass::NotFound],
                Some(Node::File(_)) => return vec![ErrorClass::NotADirectory, ErrorClass::NotFound],
                Some(Node::Directory) => {}
            }
        }
        Vec::new()
    }

    fn check_ancestors(&self, path: &str) -> Result<(), Vec<ErrorClass>> {
        let ancestor_errors = self.ancestor_errors(path);
        if ancestor_errors.is_empty() { Ok(()) } else { Err(ancestor_errors) }
    }

    /// Looks a path up for reading.
    pub fn look_up(&self, path: &str) -> Result<Node, Vec<ErrorClass>> {
        self.check_ancestors(path)?;
        self.node(path).ok_or_else(|| vec![ErrorClass::NotFound])
    }

    fn put(&mut self, path: &str, content: Content, replace: bool) -> Result<(), Vec<ErrorClass>> {
        self.check_ancestors(path)?;
        match self.node(path) {
            Some(Node::Directory) => return Err(vec![ErrorClass::IsADirectory, ErrorClass::Exists]),
            Some(Node::File(_)) if !replace => return Err(vec![ErrorClass::Exists]),
            Some(Node::File(_)) => self.move_to_trash(path),
            None => {}
        }
        self.nodes.insert(path.to_owned(), Node::File(content));
        Ok(())
    }

    fn copy(&mut self, from: &str, to: &str, replace: bool) -> Result<(), Vec<ErrorClass>> {
        // If both paths are wrong, either error is acceptable.
        let (content, mut errors) = match self.look_up(from) {
            Ok(Node::File(content)) => (content, Vec::new()),
            Ok(Node::Directory) => (Content { number: 0, length: 0 }, vec![ErrorClass::IsADirectory]),
            Err(classes) => (Content { number: 0, length: 0 }, classes),
        };
        if errors.is_empty() {
            return self.put(to, content, replace);
        }
        errors.extend(self.clone().put(to, content, replace).err().unwrap_or_default());
        Err(errors)
    }

    fn mkdir(&mut self, path: &str, with_parents: bool) -> Result<(), Vec<ErrorClass>> {
        if !with_parents {
            self.check_ancestors(path)?;
            if self.node(path).is_some() {
                return Err(vec![ErrorClass::Exists]);
            }
            self.nodes.insert(path.to_owned(), Node::Directory);
            return Ok(());
        }
        let all = || parents(path).chain(std::iter::once(path));
        if all().any(|p| matches!(self.node(p), Some(Node::File(_)))) {
            return Err(vec![ErrorClass::NotADirectory, ErrorClass::Exists]);
        }
        for p in all().filter(|p| *p != "/").map(str::to_owned).collect::<Vec<_>>() {
            self.nodes.insert(p, Node::Directory);
        }
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str, replace: bool) -> Result<(), Vec<ErrorClass>> {
        let mut errors = self.look_up(from).err().unwrap_or_default();
        if to.starts_with(&format!("{from}/")) {
            errors.push(ErrorClass::Invalid);
        }
        errors.extend(self.ancestor_errors(to));
        if !errors.is_empty() {
            return Err(errors);
        }
        if from == to {
            return Ok(());
        }
        match (self.node(from), self.node(to)) {
            (_, None) => {}
            (Some(Node::File(_)), Some(Node::File(_))) if replace => self.move_to_trash(to),
            (_, Some(Node::Directory)) => {
                return Err(vec![ErrorClass::Exists, ErrorClass::IsADirectory, ErrorClass::NotEmpty]);
            }
            (_, Some(Node::File(_))) => return Err(vec![ErrorClass::Exists, ErrorClass::NotADirectory]),
        }
        for (below, node) in self.remove_subtree(from) {
            self.nodes.insert(format!("{to}{below}"), node);
        }
        Ok(())
    }

    fn delete(&mut self, path: &str, recursive: bool) -> Result<(), Vec<ErrorClass>> {
        let node = self.look_up(path)?;
        if node == Node::Directory && !recursive && self.count(path) > 0 {
            return Err(vec![ErrorClass::NotEmpty]);
        }
        self.move_to_trash(path);
        Ok(())
    }

    fn restore(&mut self, path: &str) -> Result<(), Vec<ErrorClass>> {
        let mut errors = Vec::new();
        let entry = self.trash.iter().rposition(|(deleted_path, _)| deleted_path == path);
        if entry.is_none() {
            errors.push(ErrorClass::NotFound);
        }
        errors.extend(self.ancestor_errors(path));
        if self.node(path).is_some() {
            errors.push(ErrorClass::Exists);
        }
        let entry = match entry {
            Some(entry) if errors.is_empty() => entry,
            _ => return Err(errors),
        };
        let (_, nodes) = self.trash.remove(entry);
        for (below, node) in nodes {
            self.nodes.insert(format!("{path}{below}"), node);
        }
        Ok(())
    }

    /// Empties the trash, for models of users that never restore.
    pub fn empty_trash(&mut self) {
        self.trash.clear();
    }

    fn move_to_trash(&mut self, path: &str) {
        let nodes = self.remove_subtree(path);
        self.trash.push((path.to_owned(), nodes));
    }

    /// Removes a subtree and returns it, keyed by paths relative to `path`.
    fn remove_subtree(&mut self, path: &str) -> BTreeMap<String, Node> {
        let prefix = format!("{path}/");
        let keys: Vec<String> = self
            .nodes
            .range(path.to_owned()..)
            .map(|(p, _)| p)
            .take_while(|p| p.starts_with(path))
            .cloned()
            .collect();
        keys.into_iter()
            .filter(|p| p == path || p.starts_with(&prefix))
            .filter_map(|p| self.nodes.remove(&p).map(|node| (p[path.len()..].to_owned(), node)))
            .collect()
    }
}

/// Returns the ancestors of `path`, from the root down.
fn parents(path: &str) -> impl Iterator<Item = &str> {
    let separators = path.match_indices('/').map(|(at, _)| at);
    separators.map(move |at| if at == 0 { "/" } else { &path[..at] }).filter(move |p| *p != path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(number: u32) -> Content {
        Content { number, length: 10 }
    }

    fn mkdir(path: &str) -> Operation {
        Operation::Mkdir { path: path.into(), parents: true }
    }

    fn put(path: &str, number: u32, replace: bool) -> Operation {
        Operation::put(path, file(number), replace, 1, Default::default())
    }

    #[test]
    fn rename_moves_exactly_the_subtree() {
        let mut tree = Tree::default();
        for op in [mkdir("/a/b"), mkdir("/ab"), put("/a/b/f", 1, false), put("/ab/g", 2, false)] {
            tree.apply(&op).unwrap();
        }
        let rename = Operation::Rename { from: "/a".into(), to: "/c".into(), replace: false };
        tree.apply(&rename).unwrap();
        let paths: Vec<_> = tree.nodes().map(|(p, _)| p.to_owned()).collect();
        assert_eq!(paths, ["/ab", "/ab/g", "/c", "/c/b", "/c/b/f"]);
        assert_eq!(tree.apply(&rename), Err(vec![ErrorClass::NotFound]));
    }

    #[test]
    fn restore_returns_the_most_recent_deletion_first() {
        let mut tree = Tree::default();
        tree.apply(&put("/f", 1, false)).unwrap();
        tree.apply(&put("/f", 2, true)).unwrap();
        let delete = Operation::Delete { path: "/f".into(), recursive: false };
        let restore = Operation::Restore { path: "/f".into() };
        tree.apply(&delete).unwrap();
        tree.apply(&restore).unwrap();
        assert_eq!(tree.node("/f"), Some(Node::File(file(2))));
        assert_eq!(tree.apply(&restore), Err(vec![ErrorClass::Exists]));
        tree.apply(&delete).unwrap();
        tree.apply(&restore).unwrap();
        tree.apply(&Operation::Rename { from: "/f".into(), to: "/g".into(), replace: false }).unwrap();
        tree.apply(&restore).unwrap();
        assert_eq!(tree.node("/f"), Some(Node::File(file(1))));
    }

    #[test]
    fn copy_survives_deletion_of_its_source() {
        let copy =
            |from: &str, to: &str| Operation::Copy { from: from.into(), to: to.into(), replace: false };
        let mut tree = Tree::default();
        tree.apply(&put("/f", 1, false)).unwrap();
        tree.apply(&copy("/f", "/g")).unwrap();
        tree.apply(&Operation::Delete { path: "/f".into(), recursive: false }).unwrap();
        assert_eq!(tree.node("/g"), Some(Node::File(file(1))));
        assert_eq!(tree.apply(&copy("/f", "/g")), Err(vec![ErrorClass::NotFound, ErrorClass::Exists]));
        assert_eq!(tree.apply(&copy("/g", "/g")), Err(vec![ErrorClass::Exists]));
    }

    #[test]
    fn refusals_change_nothing() {
        let mut tree = Tree::default();
        tree.apply(&put("/f", 1, false)).unwrap();
        let before = tree.clone();
        assert_eq!(tree.apply(&put("/f", 2, false)), Err(vec![ErrorClass::Exists]));
        assert_eq!(
            tree.apply(&put("/f/x", 2, false)),
            Err(vec![ErrorClass::NotADirectory, ErrorClass::NotFound])
        );
        assert_eq!(tree.apply(&put("/d/x", 2, false)), Err(vec![ErrorClass::NotFound]));
        assert_eq!(tree, before);
    }
}
