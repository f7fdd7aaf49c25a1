//! The model of a working directory: a tree of names with hard links, a trash, and snapshots, which are
//! frozen copies of the whole state.

mod adapt;
mod held;
mod quotas;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_core::message::{FileKind, FileStatus, Xattr};

pub use self::held::is_handle;
pub use self::quotas::{Quota, QuotaVerdict, Totals};
use super::{EmptyNode, PosixOp};
use crate::contents::Contents;

/// The path component under which a directory's snapshots appear.
pub const SNAPSHOTS: &str = "/.snapshot/";

/// A file, directory or symbolic link, independent of its names.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub kind: Kind,
    pub mode: u16,
    pub xattrs: BTreeMap<String, String>,
    /// The modification time in seconds and nanoseconds, if it was set explicitly after the last write.
    pub modified: Option<(i64, u32)>,
    pub quota: Option<Quota>,
}

/// The type and content of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// A directory, with its snapshots by name.
    Directory(BTreeMap<String, SnapshotState>),
    /// A symbolic link.
    Link(String),
    /// The device that an overlay file system leaves under a renamed name.
    Whiteout,
    /// A regular file.
    File {
        contents: Contents,
        /// Whether it may still be open for appends, in which case listings do not know its length.
        may_have_tail: bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotState {
    /// The directory's path when the snapshot was taken.
    pub directory: String,
    /// The whole state at that time.
    pub state: Arc<State>,
}

/// The state of a working directory, whose own path is the empty string.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    names: BTreeMap<String, u32>,
    nodes: BTreeMap<u32, Node>,
    /// Oldest first: the deleted path, and its subtree by relative path.
    trash: Vec<(String, BTreeMap<String, u32>)>,
    /// Whether a snapshot was restored, after which the real trash has entries that the model lacks.
    was_restored: bool,
    /// The nodes that are held open, by handle.
    held: BTreeMap<String, u32>,
    /// The files that have never had a name.
    unnamed: BTreeSet<u32>,
    /// The files that the master may retain for a long time after their deletion.
    retained: BTreeSet<u32>,
    last_id: u32,
}

/// Why an operation must be rejected.
pub type RejectionReason = &'static str;

impl Node {
    fn new(kind: Kind) -> Node {
        let mode = match kind {
            Kind::Directory(_) => 0o755,
            Kind::Link(_) => 0o777,
            Kind::Whiteout => 0,
            Kind::File { .. } => 0o644,
        };
        Node { kind, mode, xattrs: BTreeMap::new(), modified: None, quota: None }
    }

    fn file(bytes: Vec<u8>) -> Node {
        Node::new(Kind::File { contents: Contents::of(bytes), may_have_tail: false })
    }

    pub fn is_directory(&self) -> bool {
        matches!(self.kind, Kind::Directory(_))
    }

    /// Returns the contents if this is a file.
    pub fn contents(&self) -> Option<&Contents> {
        if let Kind::File { contents, .. } = &self.kind { Some(contents) } else { None }
    }

    fn snapshots(&self) -> Option<&BTreeMap<String, SnapshotState>> {
        if let Kind::Directory(snapshots) = &self.kind { Some(snapshots) } else { None }
    }
}

impl Default for State {
    fn default() -> Self {
        let working_directory = Node::new(Kind::Directory(BTreeMap::new()));
        State {
            names: BTreeMap::from([(String::new(), 0)]),
            nodes: BTreeMap::from([(0, working_directory)]),
            trash: Vec::new(),
            was_restored: false,
            held: BTreeMap::new(),
            unnamed: BTreeSet::new(),
            retained: BTreeSet::new(),
            last_id: 0,
        }
    }
}

impl State {
    fn id(&self, path: &str) -> Option<u32> {
        self.names.get(path).or(self.held.get(path)).copied()
    }

    /// Returns the number of names of the node at a path, not counting those in the trash.
    pub fn link_count(&self, path: &str) -> usize {
        let id = self.id(path);
        self.names.values().filter(|other| Some(**other) == id).count()
    }

    /// Returns whether two paths lead to the same node.
    pub fn is_same_node(&self, one: &str, other: &str) -> bool {
        self.id(one) == self.id(other)
    }

    /// Records that a file may have been written, at a time that the model does not know.
    pub fn forget_time(&mut self, path: &str) {
        self.node_mut(path).into_iter().for_each(|node| node.modified = None);
    }

    /// Returns the node at a path.
    pub fn node(&self, path: &str) -> Option<&Node> {
        self.nodes.get(&self.id(path)?)
    }

    fn node_mut(&mut self, path: &str) -> Option<&mut Node> {
        self.nodes.get_mut(&self.id(path)?)
    }

    /// Returns the contents of the file at a path.
    pub fn contents_mut(&mut self, path: &str) -> Option<&mut Contents> {
        if let Kind::File { contents, .. } = &mut self.node_mut(path)?.kind { Some(contents) } else { None }
    }

    /// Returns whether a file may have an open tail.
    pub fn may_have_tail(&self, path: &str) -> bool {
        matches!(self.node(path), Some(Node { kind: Kind::File { may_have_tail: true, .. }, .. }))
    }

    /// Sets whether a file may be open for appends.
    pub fn set_growing(&mut self, path: &str, is_growing: bool) {
        if let Some(Node { kind: Kind::File { may_have_tail, .. }, .. }) = self.node_mut(path) {
            *may_have_tail = is_growing;
        }
    }

    /// Returns a file whose content is uncertain, if there is one.
    pub fn uncertain_file(&self) -> Option<String> {
        let is_uncertain = |path: &&String| {
            self.node(path).and_then(Node::contents).is_some_and(|contents| contents.known().is_none())
        };
        self.names.keys().chain(self.held.keys()).find(is_uncertain).cloned()
    }

    /// Returns the names in a directory.
    pub fn entries<'a>(&'a self, directory: &str) -> BTreeSet<&'a str> {
        let below = self.below(directory).filter_map(|(path, _)| path[directory.len()..].strip_prefix('/'));
        below.filter(|name| !name.contains('/')).collect()
    }

    /// Returns each directory that has snapshots, with its snapshots.
    pub fn snapshots(&self) -> impl Iterator<Item = (&str, &BTreeMap<String, SnapshotState>)> {
        let snapshots_at = |path: &String| self.node(path)?.snapshots().filter(|all| !all.is_empty());
        self.names.keys().filter_map(move |path| Some((path.as_str(), snapshots_at(path)?)))
    }

    fn below<'a>(&'a self, path: &str) -> impl Iterator<Item = (&'a String, u32)> {
        let from = self.names.range(path.to_owned()..).take_while(move |(name, _)| name.starts_with(path));
        let is_below = move |name: &str| matches!(name.as_bytes().get(path.len()), None | Some(b'/'));
        from.filter(move |(name, _)| is_below(name)).map(|(name, id)| (name, *id))
    }

    /// Resolves a path that may lead through a snapshot. Returns the state that contains it, and its path
    /// there.
    pub fn find(&self, path: &str) -> Option<(&State, String)> {
        let Some((directory, rest)) = path.split_once(SNAPSHOTS) else {
            return self.node(path).map(|_| (self, path.to_owned()));
        };
        let (name, below) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let snapshot_state = self.node(directory)?.snapshots()?.get(name)?;
        let path = format!("{}{below}", snapshot_state.directory);
        snapshot_state.state.node(&path)?;
        Some((&snapshot_state.state, path))
    }

    /// Returns the contents of a symbolic link's target, which is in the same directory.
    pub fn link_target(&self, path: &str) -> Option<&Contents> {
        let Kind::Link(target) = &self.node(path)?.kind else { return None };
        let (directory, _) = path.rsplit_once('/')?;
        self.node(&format!("{directory}/{target}"))?.contents()
    }

    /// Checks a file's attributes against the model, and describes the first mismatch.
    pub fn check_status(&self, path: &str, status: &FileStatus, is_listed: bool) -> Result<(), String> {
        let Some(node) = self.node(path) else { return Err("it exists but should not".into()) };
        let names = self.link_count(path) as u64;
        let (kind, length, target) = match &node.kind {
            Kind::Directory(_) => (FileKind::Regular, Some(self.entries(path).len() as u64), ""),
            Kind::Link(target) => (FileKind::Link, Some(0), target.as_str()),
            Kind::Whiteout => (FileKind::CharDevice, Some(0), "0:0"),
            Kind::File { contents, may_have_tail } => {
                let known = contents.known();
                if let Some(bytes) = known
                    && !status.growing
                    && !status.unsummed
                    && crc32fast::hash(bytes) != status.crc
                {
                    return Err("its checksum does not match its bytes".into());
                }
                let zeros = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == 0).count() as u64;
                if status.holes > 0 && known.is_some_and(|bytes| zeros(bytes) < status.holes) {
                    return Err(format!("it has fewer zeros than its {} bytes of holes", status.holes));
                }
                let length =
                    if is_listed && *may_have_tail { None } else { known.map(|bytes| bytes.len() as u64) };
                (FileKind::Regular, length, "")
            }
        };
        let mismatch = |what: &str, actual: &dyn std::fmt::Display, expected: &dyn std::fmt::Display| {
            Err(format!("its {what} is {actual}, expected {expected}"))
        };
        if status.directory != node.is_directory() || status.kind != kind {
            return Err(format!("it has the wrong file type: {:?}", status.kind));
        }
        if let Some(length) = length.filter(|length| *length != status.length) {
            return mismatch("length", &status.length, &length);
        }
        if status.mode != node.mode {
            return mismatch("mode", &format!("{:o}", status.mode), &format!("{:o}", node.mode));
        }
        if u64::from(status.names) != names {
            return mismatch("link count", &status.names, &names);
        }
        let modified = (status.modified_at().seconds, status.modified_at().nanos);
        if let Some(expected) = node.modified.filter(|expected| *expected != modified) {
            return mismatch("modification time", &format!("{modified:?}"), &format!("{expected:?}"));
        }
        if status.has_security_xattrs != node.xattrs.keys().any(|name| name.starts_with(Xattr::SECURITY)) {
            return mismatch(
                "flag for security attributes",
                &status.has_security_xattrs,
                &!status.has_security_xattrs,
            );
        }
        if status.notes != target {
            return mismatch("target", &status.notes, &target);
        }
        Ok(())
    }

    /// Applies a change of names or attributes, or returns why it must be rejected. After an error, the state
    /// may be partly modified.
    pub fn apply(&mut self, posix_op: &PosixOp) -> Result<(), RejectionReason> {
        match posix_op {
            PosixOp::Store { path, content, replace } => {
                self.put(path, Node::file(content.bytes(0, content.length.into()).to_vec()), *replace)
            }
            PosixOp::Make { path, what } => {
                self.check_free(path)?;
                let node = match what {
                    EmptyNode::Directory => Node::new(Kind::Directory(BTreeMap::new())),
                    EmptyNode::File => Node::file(Vec::new()),
                    EmptyNode::Link(target) => Node::new(Kind::Link(target.clone())),
                };
                self.add(path, node);
                Ok(())
            }
            PosixOp::Link { file, to } => {
                let id = self.id(file).ok_or("there is no such file")?;
                if !self.unnamed.remove(&id) && self.link_count(file) == 0 {
                    return Err("a deleted file cannot be linked");
                }
                if self.nodes[&id].is_directory() {
                    return Err("a directory cannot be hard-linked");
                }
                self.check_free(to)?;
                self.names.insert(to.clone(), id);
                Ok(())
            }
            PosixOp::Unlink { path, kept, mistaken } => {
                let is_directory = self.node(path).ok_or("the path does not exist")?.is_directory();
                if *mistaken {
                    return Err("wrong file type");
                }
                self.check_removable(path)?;
                if is_directory && !self.entries(path).is_empty() {
                    return Err("the directory is not empty");
                }
                self.discard(path, *kept);
                Ok(())
            }
            PosixOp::Delete { path, recursive } => {
                self.node(path).ok_or("the path does not exist")?;
                self.check_removable(path)?;
                if !recursive && !self.entries(path).is_empty() {
                    return Err("the directory is not empty");
                }
                self.discard(path, false);
                Ok(())
            }
            PosixOp::Move { from, to, replace, kept, whiteout } => {
                self.rename(from, to, *replace, Some(*kept))?;
                if *whiteout && self.node(from).is_none() {
                    self.add(from, Node::new(Kind::Whiteout));
                }
                Ok(())
            }
            PosixOp::Rename { from, to, replace } => self.rename(from, to, *replace, None),
            PosixOp::Concat { sources, to, replace, .. } => {
                let mut bytes = Vec::new();
                for source in sources {
                    let (state, path) = self.find(source).ok_or("a source does not exist")?;
                    let contents =
                        state.node(&path).and_then(Node::contents).ok_or("a source is not a file")?;
                    bytes.extend_from_slice(contents.known().unwrap_or_default());
                }
                self.put(to, Node::file(bytes), *replace)
            }
            PosixOp::Restore { path } => {
                let entry = self
                    .trash
                    .iter()
                    .rposition(|(deleted_path, _)| deleted_path == path)
                    .ok_or("it is not in the trash")?;
                self.check_free(path)?;
                let (_, names) = self.trash.remove(entry);
                self.names.extend(names.into_iter().map(|(below, id)| (format!("{path}{below}"), id)));
                Ok(())
            }
            PosixOp::Mode { path, mode } => {
                self.node_mut(path).ok_or("the path does not exist")?.mode = *mode;
                Ok(())
            }
            PosixOp::Xattr { path, name, value, exists } => {
                let xattrs = &mut self.node_mut(path).ok_or("the path does not exist")?.xattrs;
                if exists.is_some_and(|exists| exists != xattrs.contains_key(name)) {
                    return Err("the attribute's existence precondition fails");
                }
                match value {
                    Some(value) => xattrs.insert(name.clone(), value.clone()),
                    None => xattrs.remove(name),
                };
                Ok(())
            }
            PosixOp::Snapshot { directory, name } => self.snapshot(directory, name),
            PosixOp::RenameSnapshot { directory, name, to } => self.rename_snapshot(directory, name, to),
            PosixOp::RestoreSnapshot { directory, name, keep_as } => {
                self.restore_snapshot(directory, name, keep_as)
            }
            PosixOp::DeleteWithSnapshots { path, recursive } => {
                self.drop_snapshots_below(path);
                self.apply(&PosixOp::Delete { path: path.clone(), recursive: *recursive })
            }
            PosixOp::DropSnapshot { directory, name } => {
                self.snapshots_of(directory)?.remove(name).map(drop).ok_or("there is no such snapshot")
            }
            PosixOp::Exchange { first, second } => self.exchange(first, second),
            PosixOp::Touch { path, seconds, nanos } => {
                // Sealing a tail sets the time again.
                let is_final = !self.may_have_tail(path);
                let node = self.node_mut(path).ok_or("the path does not exist")?;
                node.modified =
                    if is_final && !node.is_directory() { Some((*seconds, *nanos)) } else { None };
                Ok(())
            }
            PosixOp::Quota { directory, bytes, inodes, snapshots } => self
                .set_limits(directory, self.limits_with_headroom(directory, [*bytes, *inodes, *snapshots])),
            // These change no name and no attribute.
            _ => Ok(()),
        }
    }

    fn exchange(&mut self, first: &str, second: &str) -> Result<(), RejectionReason> {
        self.node(first).and(self.node(second)).ok_or("the path does not exist")?;
        if self.is_same_node(first, second) {
            return Ok(());
        }
        if self.below(first).any(|(path, _)| path == second)
            || self.below(second).any(|(path, _)| path == first)
        {
            return Err("a directory cannot be moved into itself");
        }
        for (moved, to) in [(self.remove_subtree(first), second), (self.remove_subtree(second), first)] {
            self.names.extend(moved.into_iter().map(|(below, id)| (format!("{to}{below}"), id)));
        }
        Ok(())
    }

    fn check_parent(&self, path: &str) -> Result<(), RejectionReason> {
        let (parent, _) = path.rsplit_once('/').ok_or("it is the working directory itself")?;
        let is_directory = self.node(parent).is_some_and(Node::is_directory);
        if is_directory { Ok(()) } else { Err("there is no such directory") }
    }

    fn check_free(&self, path: &str) -> Result<(), RejectionReason> {
        self.check_parent(path)?;
        if self.node(path).is_some() { Err("the name is taken") } else { Ok(()) }
    }

    fn check_removable(&self, path: &str) -> Result<(), RejectionReason> {
        let has_snapshots = |id: u32| self.nodes[&id].snapshots().is_some_and(|all| !all.is_empty());
        if self.below(path).any(|(_, id)| has_snapshots(id)) {
            Err("the tree contains snapshots")
        } else {
            Ok(())
        }
    }

    fn add(&mut self, path: &str, node: Node) {
        self.last_id += 1;
        self.names.insert(path.to_owned(), self.last_id);
        self.nodes.insert(self.last_id, node);
    }

    fn put(&mut self, path: &str, node: Node, replace: bool) -> Result<(), RejectionReason> {
        self.check_parent(path)?;
        match self.node(path) {
            Some(existing) if existing.is_directory() => return Err("the target is a directory"),
            Some(_) if !replace => return Err("the name is taken"),
            Some(_) => self.discard(path, false),
            None => {}
        }
        self.add(path, node);
        Ok(())
    }

    /// `kept` is `Some` for POSIX semantics, and `None` for the client library's.
    fn rename(
        &mut self,
        from: &str,
        to: &str,
        replace: bool,
        kept: Option<bool>,
    ) -> Result<(), RejectionReason> {
        let id = self.names.get(from).copied();
        let source = self.node(from).ok_or("the path does not exist")?;
        if from == to {
            return Ok(());
        }
        if to.strip_prefix(from).is_some_and(|rest| rest.starts_with('/')) {
            return Err("a directory cannot be moved into itself");
        }
        self.check_parent(to)?;
        if kept.is_some() && self.names.get(to).copied() == id {
            return Ok(());
        }
        if let Some(existing) = self.node(to) {
            if !replace {
                return Err("the name is taken");
            }
            if source.is_directory() != existing.is_directory() {
                return Err("wrong file type");
            }
            if existing.is_directory() && (kept.is_none() || !self.entries(to).is_empty()) {
                return Err("the target directory cannot be replaced");
            }
            self.check_removable(to)?;
            self.discard(to, kept == Some(true));
        }
        let moved = self.remove_subtree(from);
        self.names.extend(moved.into_iter().map(|(below, id)| (format!("{to}{below}"), id)));
        Ok(())
    }

    fn discard(&mut self, path: &str, is_permanent: bool) {
        let names = self.remove_subtree(path);
        if !is_permanent {
            self.trash.push((path.to_owned(), names));
        }
    }

    /// Removes a subtree and returns it, keyed by relative path.
    fn remove_subtree(&mut self, path: &str) -> BTreeMap<String, u32> {
        let removed: Vec<String> = self.below(path).map(|(name, _)| name.clone()).collect();
        removed
            .into_iter()
            .filter_map(|name| Some((name[path.len()..].to_owned(), self.names.remove(&name)?)))
            .collect()
    }
}
