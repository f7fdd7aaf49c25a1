//! The state of the workload's directory, and the rules that predict the result of each call.
//!
//! `State::apply` has one arm for each [`Call`](super::Call). The rules come from POSIX and from the
//! manual.

mod adapt;
mod attributes;
mod data;
mod guard;
mod leases;
mod lookup;
mod names;
mod object_lock;
mod predict;
mod quotas;
pub mod rights;
mod snapshots;
mod standbys;
#[cfg(test)]
mod tests;
mod trash;
mod tree;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::message::{FileKind, Identity, Keeping, QuotaLimits, VersionId, Versioning};
use cairn_core::time::UnixNs;

pub(super) use self::data::data_changes;
pub(super) use self::leases::{is_handle, lock_of};
pub(super) use self::lookup::{SNAPSHOTS, is_in_snapshot, is_within, parent};
pub(super) use self::predict::Prediction;
pub(super) use self::quotas::Totals;
use self::rights::Rights;
use self::standbys::Standby;
pub(super) use self::tree::{Entry, Tree, Trees};
pub(super) use self::versions::{Version, history_of, is_reserved};
use super::environment::WallTime;

/// Identifies a node in the model. It is unrelated to the cluster's ids.
pub(super) type NodeId = u32;

/// A file, directory or special file, independent of its names.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) rights: Rights,
    pub(super) xattrs: BTreeMap<String, String>,
    /// The object metadata, unless an interface has chosen it.
    pub(super) metadata: Option<String>,
    pub(super) modified: Time,
    /// Whether it may have had a second name.
    pub(super) was_linked: bool,
    /// The state of a directory that is a versioned bucket.
    pub(super) versioning: Option<Versioning>,
    pub(super) version: Version,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    Directory,
    File(File),
    /// Any other type, with its link target or device number.
    Special(FileKind, String),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct File {
    pub(super) data: Bytes,
    /// At least this many bytes take no space.
    pub(super) holes: u64,
    /// The master may not know the length, because the file has been open for appends.
    pub(super) may_have_tail: bool,
}

/// A modification time. The model does not know the masters' clocks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Time {
    /// A user has set it.
    Set(UnixNs),
    /// A clock has set it. All nodes with the same number show the same time, for ever.
    Stamp(u32),
    Unknown,
}

/// Why a call must be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The user may not even learn whether the path exists.
    Hidden,
    Denied,
    Missing,
    Exists,
    WrongType,
    NotEmpty,
    ReadOnly,
    HasSnapshots,
    PreconditionFails,
    /// It would bypass the history of a versioned bucket.
    Versioned,
    /// A retention or a legal hold protects the version.
    Locked,
    Invalid(&'static str),
}

pub(super) type Allowed<T = ()> = Result<T, Refusal>;

fn require(condition: bool, otherwise: Refusal) -> Allowed {
    if condition { Ok(()) } else { Err(otherwise) }
}

#[derive(Clone, Debug)]
pub(super) struct State {
    /// A standby has the names of its published snapshot.
    names: BTreeMap<String, NodeId>,
    nodes: BTreeMap<NodeId, Arc<Node>>,
    pub(super) snapshots: BTreeMap<NodeId, BTreeMap<String, Arc<Tree>>>,
    quotas: BTreeMap<NodeId, QuotaLimits>,
    /// `None` once a call has passed a class on in a way that the model does not follow.
    pub(super) classes: Option<BTreeMap<NodeId, Keeping>>,
    /// Whether a user may have moved a node of another, which then keeps its class as a floor.
    pub(super) may_have_floors: bool,
    pub(super) standbys: BTreeMap<NodeId, Standby>,
    /// The directories between which a mirror has run.
    pub(super) pairs: BTreeSet<(NodeId, NodeId)>,
    pub(super) trash: trash::Trash,
    pub(super) leases: leases::Leases,
    /// The names that the last call has given to existing nodes, which sets their change time.
    pub(super) new_names: Vec<String>,
    /// The highest id that a version has had.
    last_version: VersionId,
    /// The version that the current call has displaced, until it has added the new one.
    just_retired: Option<NodeId>,
    /// The new versions whose retention ends at a time that the model has only estimated.
    estimated: BTreeSet<NodeId>,
    /// When the current call has begun.
    pub(super) wall_time: WallTime,
    /// Whether the last call may also be rejected, because of something that the model does not know.
    may_be_refused: bool,
    /// Numbers the nodes and the stamps.
    counter: u32,
}

impl Node {
    pub(super) fn is_directory(&self) -> bool {
        self.kind == Kind::Directory
    }

    pub(super) fn file(&self) -> Option<&File> {
        if let Kind::File(file) = &self.kind { Some(file) } else { None }
    }

    /// Returns the file type, which is `None` for a directory.
    pub(super) fn file_kind(&self) -> Option<FileKind> {
        match self.kind {
            Kind::Directory => None,
            Kind::File(_) => Some(FileKind::Regular),
            Kind::Special(kind, _) => Some(kind),
        }
    }

    pub(super) fn length(&self) -> u64 {
        self.file().map_or(0, |file| file.data.len() as u64)
    }

    pub(super) fn may_have_tail(&self) -> bool {
        self.file().is_some_and(|file| file.may_have_tail)
    }

    fn seal(&mut self) {
        if let Kind::File(file) = &mut self.kind {
            file.may_have_tail = false;
        }
    }
}

impl Default for State {
    /// Returns a state with an empty directory, in which everyone may write.
    fn default() -> State {
        let mut state = State {
            names: BTreeMap::new(),
            nodes: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            quotas: BTreeMap::new(),
            classes: Some(BTreeMap::new()),
            may_have_floors: false,
            standbys: BTreeMap::new(),
            pairs: BTreeSet::new(),
            trash: trash::Trash::default(),
            leases: leases::Leases::default(),
            new_names: Vec::new(),
            last_version: VersionId::NULL,
            just_retired: None,
            estimated: BTreeSet::new(),
            wall_time: WallTime::default(),
            may_be_refused: false,
            counter: 0,
        };
        let top = state.add_node(Kind::Directory, Rights::plain("root", "root", 0o777));
        state.names.insert(String::new(), top);
        state
    }
}

impl State {
    fn next_number(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node {
        Arc::make_mut(self.nodes.get_mut(&id).expect("the model never removes a node"))
    }

    /// Records that a clock sets a node's modification time.
    fn stamp(&mut self, id: NodeId) {
        self.node_mut(id).modified = Time::Stamp(self.next_number());
    }

    /// Records that the times follow rules that the model lacks.
    pub(super) fn forget_times(&mut self) {
        self.nodes.values_mut().for_each(|node| Arc::make_mut(node).modified = Time::Unknown);
        self.new_names.clear();
    }

    /// Adds a node without a name.
    fn add_node(&mut self, kind: Kind, rights: Rights) -> NodeId {
        let id = self.next_number();
        let metadata = Some(String::new());
        let modified = Time::Stamp(id);
        let node = Node {
            kind,
            rights,
            xattrs: BTreeMap::new(),
            metadata,
            modified,
            was_linked: false,
            versioning: None,
            version: Version::default(),
        };
        self.nodes.insert(id, Arc::new(node));
        id
    }

    /// Adds a node that inherits from `directory`, without a name.
    fn add_new_node(
        &mut self,
        creator: &Identity,
        directory: &str,
        kind: Kind,
        mode: u16,
        umask: u16,
    ) -> NodeId {
        let inherits_as = match kind {
            Kind::Directory => rights::Kind::Directory,
            Kind::Special(FileKind::Link, _) => rights::Kind::Symlink,
            _ => rights::Kind::File,
        };
        let rights = self.nodes[&self.names[directory]].rights.of_new_node(creator, inherits_as, mode, umask);
        self.add_node(kind, rights)
    }

    /// Gives a subtree, which is keyed by relative paths, a free name.
    fn attach(&mut self, path: &str, subtree: impl IntoIterator<Item = (String, NodeId)>) {
        self.names.extend(subtree.into_iter().map(|(below, id)| (format!("{path}{below}"), id)));
        self.stamp(self.names[parent(path)]);
    }

    fn attach_node(&mut self, path: &str, id: NodeId) {
        self.attach(path, [(String::new(), id)]);
    }

    /// Removes a subtree and returns it, keyed by relative paths.
    fn detach(&mut self, path: &str) -> BTreeMap<String, NodeId> {
        self.stamp(self.names[parent(path)]);
        let removed = self.names.extract_if(.., |name, _| is_within(name, path));
        removed.map(|(name, id)| (name[path.len()..].to_owned(), id)).collect()
    }
}
