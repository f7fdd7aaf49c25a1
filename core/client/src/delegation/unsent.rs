//! Acknowledged changes that the cluster does not have, in a form that the mount can save on a local disk.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Holding;
use super::queue::Entry;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{CreationMode, DelegatedChange, Edit, FileKind};
use cairn_core_types::name;
use cairn_core_types::time::UnixNs;

/// The state of a mount's write-back queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum QueueReport {
    /// Every acknowledged change is committed.
    Empty,
    /// Changes are being sent.
    Pending,
    /// Changes are still queued, and the mount should save this copy of them.
    Copy(Unsent),
    /// Changes were discarded. This is reported once.
    Lost(Loss),
}

/// Changes that will never reach the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Loss {
    /// Why the master did not accept them.
    pub reason: String,
    /// Files and directories whose cached attributes are now wrong.
    pub affected: BTreeSet<FileId>,
    /// The changes and their data.
    pub unsent: Unsent,
}

/// Changes that are not known to be committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Unsent {
    /// In the order in which programs made them.
    pub operations: Vec<Operation>,
    /// The data of the writes among them.
    pub files: Vec<UnsentFile>,
}

/// One change, described for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Operation {
    /// What was done, such as "delete".
    pub action: String,
    /// The file; for a rename, the old and the new name.
    pub locations: Vec<Location>,
}

/// The unsent data of one file.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UnsentFile {
    /// Its name as programs last saw it.
    pub location: Location,
    /// Its length with all writes.
    pub length: u64,
    /// Offsets and data, oldest first. A write without an offset is an append.
    pub writes: Vec<(Option<u64>, Bytes)>,
}

/// A name relative to a node that the mount can resolve. A deleted file is its own `base`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Location {
    /// Where `path` starts.
    pub base: FileId,
    /// Empty, or names that each follow a slash.
    pub path: String,
}

impl Unsent {
    /// Adds later changes.
    pub fn extend(&mut self, later: Unsent) {
        self.operations.extend(later.operations);
        self.files.extend(later.files);
    }
}

impl Holding {
    pub(super) fn unsent(&self) -> Unsent {
        let mut files = BTreeMap::new();
        let operations = self.queue.entries().map(|entry| self.describe(entry, &mut files)).collect();
        Unsent { operations, files: files.into_values().collect() }
    }

    /// Describes a step, and adds its data to `files`.
    fn describe(&self, entry: &Entry, files: &mut BTreeMap<FileId, UnsentFile>) -> Operation {
        let memory = &self.memory;
        let file = entry.files.first().copied().unwrap_or_default();
        let (action, paths) = match &entry.step.change {
            DelegatedChange::Make { path, kind: FileKind::Link, target, .. } => {
                let target = name::target_as_path(target);
                (format!("create symbolic link to {:?}", name::printable(&target)), Vec::from([path]))
            }
            DelegatedChange::Make { path, mode, .. } => {
                (format!("create with mode {:04o}", CreationMode::masked(*mode)), Vec::from([path]))
            }
            DelegatedChange::Unlink { path, .. } => ("delete".into(), Vec::from([path])),
            DelegatedChange::Move { from, to, .. } => ("rename".into(), Vec::from([from, to])),
            DelegatedChange::Attributes { mode, owner, group, modified, .. } => {
                let precise = entry.step.precise.and_then(|times| times.modified);
                let modified = precise.or(modified.map(UnixNs::from));
                (describe_attributes(*mode, owner.as_ref(), group.as_ref(), modified), Vec::new())
            }
            DelegatedChange::Edits { edits } => {
                let new = || UnsentFile {
                    location: memory.location(file),
                    length: memory.length(file),
                    writes: Vec::new(),
                };
                (files.entry(file).or_insert_with(new).apply(edits, &entry.bytes), Vec::new())
            }
            DelegatedChange::Borrow { .. } | DelegatedChange::BorrowTree { .. } => {
                ("delegate".into(), Vec::new())
            }
        };
        let mut locations: Vec<Location> = paths.into_iter().map(|path| memory.location_of(path)).collect();
        if locations.is_empty() {
            locations.push(memory.location(file));
        }
        Operation { action, locations }
    }
}

impl UnsentFile {
    /// Takes the edits of one step, and returns their description. `bytes` has the data of each write.
    fn apply(&mut self, edits: &[Edit], bytes: &[Bytes]) -> String {
        let mut bytes = bytes.iter().cloned();
        let mut actions = Vec::new();
        for edit in edits {
            match edit {
                Edit::Write { offset, piece, .. } => {
                    self.writes.extend(bytes.next().map(|data| (Some(*offset), data)));
                    actions.push(format!("write {} bytes at offset {offset}", piece.length));
                }
                Edit::Cut { length, .. } => {
                    for (offset, data) in &mut self.writes {
                        data.truncate(length.saturating_sub(offset.unwrap_or_default()) as usize);
                    }
                    self.writes.retain(|(_, data)| !data.is_empty());
                    actions.push(format!("truncate to {length} bytes"));
                }
                _ => {}
            }
        }
        if actions.is_empty() { "set mtime".into() } else { actions.join(", ") }
    }

    /// Whether the writes make up the whole file.
    pub fn is_complete(&self) -> bool {
        let mut ranges = Vec::new();
        for (offset, data) in &self.writes {
            let Some(offset) = offset else { return false };
            ranges.push((*offset, offset + data.len() as u64));
        }
        ranges.sort_unstable();
        let covered =
            ranges.into_iter().try_fold(0, |end: u64, (from, to)| (from <= end).then(|| end.max(to)));
        covered == Some(self.length)
    }
}

/// Describes a change of attributes for a rescue directory.
pub fn describe_attributes(
    mode: Option<u16>,
    owner: Option<&String>,
    group: Option<&String>,
    modified: Option<UnixNs>,
) -> String {
    let values = [
        mode.map(|mode| format!(" mode={mode:04o}")),
        owner.map(|owner| format!(" owner={owner:?}")),
        group.map(|group| format!(" group={group:?}")),
        modified.map(|at| format!(" mtime_ns={}", at.as_nanos())),
    ];
    format!("set{}", values.into_iter().flatten().collect::<String>())
}
