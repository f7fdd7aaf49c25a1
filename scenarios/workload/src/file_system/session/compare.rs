//! Compares what the cluster shows with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::Bytes;
use cairn_core::id::FileId;
use cairn_core::message::{FileStatus, Identity, Xattr};
use cairn_core::time::UnixNs;

use super::observe::{Depth, Observation, Seen, SeenTree};
use super::{Checked, Workspace, violation};
use crate::file_system::environment::Attributes;
use crate::file_system::model::rights::{READ, Rights};
use crate::file_system::model::{
    Entry, File, Kind, NodeId, SNAPSHOTS, State, Time, Tree, Trees, Version, is_handle, is_reserved, parent,
};
use crate::file_system::{Attempt, Call, identity};

/// The first mismatch.
type Compared = Result<(), String>;

fn same<T: PartialEq + Debug>(what: &str, actual: T, expected: T) -> Compared {
    if actual == expected { Ok(()) } else { Err(format!("its {what} is {actual:?}, expected {expected:?}")) }
}

pub(super) fn same_data(actual: &[u8], expected: &[u8]) -> Compared {
    if actual == expected {
        return Ok(());
    }
    let offset = actual.iter().zip(expected).take_while(|(a, b)| a == b).count();
    Err(format!(
        "it has {} bytes, expected {}; they differ from offset {offset}",
        actual.len(),
        expected.len()
    ))
}

pub(super) fn same_xattrs(
    actual: &[Xattr],
    expected: impl IntoIterator<Item = (String, String)>,
) -> Compared {
    // Those of versions are compared in their decoded form.
    let actual = actual.iter().filter(|xattr| !xattr.name.starts_with(Xattr::CAIRN));
    let actual = actual.map(|xattr| (xattr.name.clone(), String::from_utf8_lossy(&xattr.value).into_owned()));
    same("set of extended attributes", Vec::from_iter(actual), Vec::from_iter(expected))
}

/// What the cluster has chosen, and must not change.
#[derive(Clone, Debug, Default)]
pub(super) struct Learned {
    ids: BTreeMap<NodeId, FileId>,
    /// The longest data that each content id has had.
    contents: BTreeMap<FileId, Bytes>,
    stamps: BTreeMap<u32, UnixNs>,
    /// The times that users have set, which no clock reaches.
    set_times: BTreeSet<UnixNs>,
}

impl Learned {
    pub(super) fn id_of(&self, node: NodeId) -> Option<FileId> {
        self.ids.get(&node).copied()
    }

    pub(super) fn forget_ids(&mut self) {
        self.ids.clear();
    }

    /// Returns whether a comparison has read the data that a status names.
    pub(super) fn knows_content(&self, status: &FileStatus) -> bool {
        self.contents.get(&status.id).is_some_and(|data| data.len() as u64 == status.length)
    }

    /// A node keeps its id, and no other node ever gets it.
    pub(super) fn check_id(&mut self, node: NodeId, id: FileId) -> Compared {
        same("id", id, *self.ids.entry(node).or_insert(id))
    }

    /// Under one content id, bytes are only appended. Caches rely on that.
    fn check_content(&mut self, id: FileId, data: &Bytes) -> Compared {
        let earlier = self.contents.insert(id, data.clone()).unwrap_or_default();
        if data.starts_with(&earlier) {
            Ok(())
        } else {
            Err(format!("its content id {id} has stood for other bytes"))
        }
    }

    fn check_time(&mut self, time: Time, actual: UnixNs) -> Compared {
        let expected = match time {
            Time::Set(time) => {
                self.set_times.insert(time);
                time
            }
            Time::Stamp(_) if self.set_times.contains(&actual) => {
                return Err(format!("it has kept the time {actual:?} through a change"));
            }
            Time::Stamp(number) => *self.stamps.entry(number).or_insert(actual),
            Time::Unknown => actual,
        };
        same("modification time", actual, expected)
    }

    /// Checks the attributes that `reader` has got. `entries` is the number of names in a directory.
    pub(super) fn check_status(
        &mut self,
        entry: &Entry,
        entries: usize,
        status: &FileStatus,
        reader: &Identity,
    ) -> Compared {
        let node = &entry.node;
        same("type", (!status.directory).then_some(status.kind), node.file_kind())?;
        same("set of rights", &Rights::of_status(status), &node.rights)?;
        same("link count", status.names, entry.links)?;
        let has_security_xattrs = node.xattrs.keys().any(|name| name.starts_with(Xattr::SECURITY));
        same("flag for security attributes", status.has_security_xattrs, has_security_xattrs)?;
        same("flag for a capability", status.has_capability, node.xattrs.contains_key(Xattr::CAPABILITY))?;
        same("versioning", status.versioning.as_deref(), node.versioning.as_ref())?;
        let seen = status.version.as_deref().copied().unwrap_or_default();
        let Version { id, lock, .. } = node.version;
        // A file of a former bucket keeps its id, but does not show it once its last name is removed.
        if entry.links > 0 || status.version.is_some() {
            same("version", (seen.id(), seen.lock), (id, lock))?;
        }
        // Until a tail is sealed, the time is its primary's estimate.
        if !status.growing {
            self.check_time(node.modified, status.modified_at())?;
        }
        match &node.kind {
            Kind::Special(_, target) => return same("target", &status.notes, target),
            Kind::Directory => same("number of entries", status.length, entries as u64)?,
            Kind::File(file) => check_file(file, status)?,
        }
        match node.file() {
            // Both would reveal something about the data.
            Some(_) if !node.rights.grants(reader, READ) => {
                same("checksum and object metadata", (status.crc, &*status.notes), (0, ""))
            }
            Some(file)
                if !status.growing && !status.unsummed && status.crc != crc32fast::hash(&file.data) =>
            {
                Err("its checksum does not match its bytes".into())
            }
            _ => {
                node.metadata.iter().try_for_each(|metadata| same("object metadata", &status.notes, metadata))
            }
        }
    }

    /// Checks what `stat` shows in a mount. A directory's length and link count are the mount's own.
    pub(super) fn check_attributes(&mut self, entry: &Entry, attributes: &Attributes) -> Compared {
        let node = &entry.node;
        same("type", attributes.kind, node.file_kind())?;
        same("mode", attributes.mode, node.rights.mode())?;
        same(
            "owner and group",
            (&attributes.owner, &attributes.group),
            (&node.rights.owner, &node.rights.group),
        )?;
        if node.file().is_some() {
            same(
                "length and link count",
                (attributes.length, attributes.links),
                (node.length(), entry.links),
            )?;
        }
        if node.may_have_tail() { Ok(()) } else { self.check_time(node.modified, attributes.modified) }
    }

    fn check_entry(&mut self, path: &str, entry: &Entry, entries: usize, seen: &Seen) -> Compared {
        let Seen { status, xattrs, data } = seen;
        self.check_status(entry, entries, status, &identity("root"))?;
        xattrs.iter().try_for_each(|xattrs| same_xattrs(xattrs, entry.node.xattrs.clone()))?;
        if let Some((data, file)) = data.as_ref().zip(entry.node.file()) {
            same_data(data, &file.data)?;
        }
        // One change may prune a directory of a history, and create it again.
        if entry.is_frozen || entry.node.is_directory() && is_reserved(path) {
            return Ok(());
        }
        self.check_id(entry.id, status.node)?;
        match entry.node.file() {
            Some(file) if data.is_some() || self.contents.contains_key(&status.id) => {
                self.check_content(status.id, &file.data)
            }
            _ => Ok(()),
        }
    }

    fn check_tree(&mut self, tree: &Tree, seen: &SeenTree, top: &str) -> Compared {
        let at = |path: &str, text: String| format!("{:?}: {text}", format!("{top}{path}"));
        if let Some(extra) = seen.keys().find(|path| !tree.contains_key(*path)) {
            return Err(at(extra, "it exists but should not".into()));
        }
        if let Some(lost) = tree.keys().find(|path| !seen.contains_key(*path)) {
            return Err(at(lost, "it is missing".into()));
        }
        let mut nodes = BTreeMap::new();
        let mut ids = BTreeMap::new();
        for ((path, entry), seen) in tree.iter().zip(seen.values()) {
            let entries = if entry.node.is_directory() { tree.names_in(path).len() } else { 0 };
            self.check_entry(path, entry, entries, seen).map_err(|text| at(path, text))?;
            // A copy in a standby has the model's id of its original.
            let key = (entry.id, entry.is_frozen);
            let id = seen.status.node;
            if *nodes.entry(id).or_insert(key) != key || *ids.entry(key).or_insert(id) != id {
                return Err(at(path, "it has other hard links than it should".into()));
            }
        }
        Ok(())
    }

    fn check_state(&mut self, state: &mut State, observation: &Observation) -> Compared {
        state.adopt_ids(
            observation.live.values().filter_map(|seen| seen.status.version.as_deref().copied()),
        )?;
        let mut live = state.tree("");
        let handles = observation.live.keys().filter(|path| is_handle(path));
        live.extend(handles.filter_map(|handle| Some((handle.clone(), state.entry(handle)?))));
        self.check_tree(&live, &observation.live, "")?;
        // The seal of a tail sets the change time again.
        let mut named =
            state.new_names.iter().filter(|path| state.node(path).is_some_and(|node| !node.may_have_tail()));
        named.try_for_each(|path| check_change_time(&observation.live, path))?;
        let Some(snapshots) = &observation.snapshots else { return Ok(()) };
        same("list of snapshots", Vec::from_iter(snapshots.keys().cloned()), state.all_snapshots())?;
        for ((directory, name), seen) in snapshots {
            let top = format!("{directory}{SNAPSHOTS}{name}");
            seen.iter().try_for_each(|seen| self.check_tree(&state.tree(&top), seen, &top))?;
        }
        Ok(())
    }
}

fn check_file(file: &File, status: &FileStatus) -> Compared {
    // A listing and the response to a change lack the bytes of an open tail.
    if !status.growing {
        same("length", status.length, file.data.len() as u64)?;
    }
    let zeros = || file.data.iter().filter(|byte| **byte == 0).count() as u64;
    if status.holes < file.holes || status.holes > file.holes && status.holes > zeros() {
        return Err(format!(
            "it reports {} bytes of holes, but has {} to {}",
            status.holes,
            file.holes,
            zeros()
        ));
    }
    Ok(())
}

/// The record that gives a node a new name sets both its change time and its directory's modification time.
fn check_change_time(seen: &SeenTree, path: &str) -> Compared {
    let Some((node, directory)) = seen.get(path).zip(seen.get(parent(path))) else { return Ok(()) };
    let status = &node.status;
    let expected = directory.status.modified_at();
    // As documented, a directory's change time of whole milliseconds is never shown before its modification
    // time.
    let is_raised = status.directory && status.changed_ns.is_none() && expected == status.changed.into();
    if status.growing || is_raised {
        return Ok(());
    }
    same("change time", status.changed_at(), expected).map_err(|text| format!("{path:?}: {text}"))
}

impl Workspace {
    /// Reads the directory, and compares it with the model. That rules out the possible states before the one
    /// that it is in.
    pub(super) async fn compare(&mut self, depth: Depth) -> Checked {
        let observation = self.observe(&depth).await?;
        if self.possible.is_empty() {
            let compared = self.learned.check_state(&mut self.state, &observation);
            self.state.new_names.clear();
            return compared.map_err(super::Stop::Violation);
        }
        let mut mismatches = Vec::new();
        for (index, state) in self.possible.iter().enumerate().rev() {
            let mut learned = self.learned.clone();
            let mut state = state.clone();
            match learned.check_state(&mut state, &observation) {
                Ok(()) => {
                    self.learned = learned;
                    self.state = state;
                    self.possible.drain(..index);
                    return Ok(());
                }
                Err(text) => mismatches.push(text),
            }
        }
        violation(&self.top, format!("it is in none of its possible states: {}", mismatches.join("; ")))
    }

    /// Checks the attributes that a user has got for a path.
    pub(super) fn check_reply(&mut self, attempt: &Attempt, path: &str, status: &FileStatus) -> Checked {
        let Ok(entry) = self.state.look_up(&identity("root"), path) else {
            return violation(path, "it has attributes but should not exist");
        };
        let entries = if entry.node.is_directory() { self.state.tree(path).names_in("").len() } else { 0 };
        let mut reader = attempt.identity();
        // The creator of a whole file knows its checksum anyway.
        if matches!(attempt.call, Call::Store { .. } | Call::Concat { .. }) && status.crc != 0 {
            reader = identity("root");
        }
        let status = FileStatus {
            growing: status.growing || entry.node.may_have_tail() && status.length != entry.node.length(),
            ..status.clone()
        };
        self.learned.check_status(&entry, entries, &status, &reader).or_else(|text| violation(path, text))
    }
}
