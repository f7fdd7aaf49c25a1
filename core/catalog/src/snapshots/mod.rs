//! Snapshots: read-only, point-in-time views of a directory tree. A snapshot is a copy of the roots of the
//! namespace's copy-on-write trees, so taking one costs the same for any number of files.
//!
//! A chunk that only snapshots may need stays in the chunk table without references
//! ([`super::files::snapshot_only`]), until the leader's garbage collection has found it in no snapshot.

mod changed_nodes;
mod compare;
mod diff;
mod extent_scan;
mod finder;
mod gc;
mod generations;
mod graft;
mod holders;
pub(super) mod lookup;
pub(super) mod moves;
mod restorable;
mod restore;
mod schedule;
mod temporary;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::apply::Plan;
use super::changes::Discard;
use super::derived::Derived;
use super::names::namespace::{Mark, Namespace};
use super::names::node::Node;
use super::names::path::Path;
use super::names::permission;
use crate::tree::Tree;
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, Period, PeriodKind, Schedule, ScheduleStatus, SnapshotStatus};
use cairn_core_types::time::UnixMs;
pub use diff::Diff;
pub use finder::Finder;
pub use gc::{GcPass, GcResults, Uses};
pub(super) use generations::Generations;
pub(super) use graft::Graft;
pub use holders::Holders;
pub use restorable::{Restorable, RestorableScan};
pub(super) use restore::{RestoreArgs, SnapshotRestore};
pub(super) use schedule::format_second;
use temporary::TemporarySnapshot;
pub(super) use temporary::TemporarySnapshotArgs;

/// The name of the virtual subdirectory that lists a directory's snapshots.
pub(super) const SNAPSHOT_DIRECTORY: &str = ".snapshot";
/// The maximum number of snapshots of one directory, and in total.
const MAX_PER_DIRECTORY: usize = 256;
const MAX_SNAPSHOTS: usize = 4_000;
/// Mirrors may exceed that total up to this one, so that users' snapshots cannot stop them.
const MAX_WITH_MIRRORS: usize = SNAPSHOT_LIST_NUMBER as usize - 1;
/// The number that identifies `.snapshot` directories in file ids. All snapshot numbers are below it.
const SNAPSHOT_LIST_NUMBER: u16 = 4_095;
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TakenBy {
    Schedule,
    Request,
}

/// One snapshot of a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Snapshot {
    directory: FileId,
    name: String,
    at: UnixMs,
    /// Chunks from this id on are not in the snapshot.
    next_chunk: ChunkId,
    /// A schedule created the snapshot, and will delete it.
    by_schedule: bool,
    /// The whole namespace at the time of the snapshot.
    #[serde(skip)]
    namespace: Option<Arc<Namespace>>,
}

impl Snapshot {
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Iterates over the snapshot's trees. User and group names are never removed, so the snapshot can use
    /// the current ones.
    fn trees(&self) -> impl Iterator<Item = &Tree> {
        self.namespace.iter().flat_map(|namespace| {
            let Namespace { nodes, entries, extents, metadata, contents, links, .. } = &**namespace;
            [nodes, entries, &extents.rows, metadata, contents, links]
        })
    }
}

impl Hash for Snapshot {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.directory, &self.name, self.at, self.next_chunk, self.by_schedule).hash(state);
        self.trees().for_each(|tree| tree.hash(state));
    }
}

/// When a snapshot was taken, independent of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Hash, Serialize, Deserialize)]
struct Stamp {
    /// The index of the record that created it.
    record: u64,
    /// The time on the trash clock, which is never adjusted.
    steady: UnixMs,
    /// The period for which a schedule created it.
    period: Option<Period>,
}

/// The snapshot state that was added in [`levels::SNAPSHOT_MANAGEMENT`].
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
pub(super) struct Ledger {
    stamps: BTreeMap<u16, Stamp>,
    /// The latest snapshot of each schedule and kind of period. It is not created again if it was deleted.
    last_scheduled: BTreeMap<(FileId, PeriodKind), Stamp>,
    /// Temporary snapshots, keyed by the pack with which they end.
    temporary: BTreeMap<FileId, TemporarySnapshot>,
}

/// All snapshots, by number, and their schedules.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Snapshots {
    all: BTreeMap<u16, Snapshot>,
    last: u16,
    /// The directories of which the master takes snapshots automatically.
    schedules: BTreeMap<FileId, Schedule>,
    /// The number of snapshots ever deleted.
    dropped: u64,
    #[serde(skip)]
    pub(super) ledger: Ledger,
    #[serde(skip)]
    pub(super) generations: Generations,
    /// The directory and number of each snapshot.
    #[serde(skip)]
    pub(super) by_directory: Derived<BTreeSet<(FileId, u16)>>,
}

/// Skips unused tables, so that logs of earlier feature levels keep their digests.
impl Hash for Snapshots {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.all, self.last, &self.schedules, self.dropped).hash(state);
        if self.ledger != Ledger::default() {
            self.ledger.hash(state);
        }
        if self.generations.is_used() {
            self.generations.hash(state);
        }
    }
}

impl Snapshots {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.schedules.is_empty()
    }

    /// Removes the schedule of a node, if it has one.
    pub(super) fn erase(&mut self, id: FileId) {
        if self.schedules.remove(&id).is_some() {
            for kind in schedule::KINDS {
                self.ledger.last_scheduled.remove(&(id, kind));
            }
        }
    }

    /// Returns the id from which chunks are in no snapshot.
    fn next_chunk(&self) -> ChunkId {
        self.all.values().map(|snapshot| snapshot.next_chunk).max().unwrap_or_default()
    }

    /// Rebuilds the indexes that a checkpoint does not store.
    pub(super) fn index(&mut self, namespace: &mut Namespace) {
        *self.by_directory =
            self.all.iter().map(|(number, snapshot)| (snapshot.directory, *number)).collect();
        self.directories().for_each(|directory| namespace.mark(directory, Mark::Snapshots));
    }

    /// Iterates over the snapshots of a directory in the order of their numbers.
    fn of(&self, directory: FileId) -> impl Iterator<Item = (&u16, &Snapshot)> + Clone {
        let numbers = self.by_directory.range((directory, 0)..=(directory, u16::MAX));
        numbers.filter_map(|(_, number)| self.all.get_key_value(number))
    }

    fn number_of(&self, directory: FileId, name: &str) -> Option<u16> {
        self.of(directory).find(|(_, snapshot)| snapshot.name == name).map(|(number, _)| *number)
    }

    pub(super) fn scheduled_directories(&self) -> impl Iterator<Item = FileId> {
        self.schedules.keys().copied()
    }

    /// Iterates over the directory of each snapshot.
    pub(super) fn directories(&self) -> impl Iterator<Item = FileId> + '_ {
        self.all.values().map(|snapshot| snapshot.directory)
    }

    /// Iterates over how far the file lengths in each snapshot were counted, for a checkpoint.
    pub(super) fn recount_cursors(&self) -> impl Iterator<Item = FileId> + '_ {
        self.all.values().flat_map(|snapshot| &snapshot.namespace).map(|namespace| namespace.lengths.cursor)
    }

    /// Iterates over the trees of all snapshots, for a checkpoint.
    pub(super) fn trees(&self) -> impl Iterator<Item = Tree> + '_ {
        self.all.values().flat_map(Snapshot::trees).cloned()
    }

    /// Restores the snapshots' trees from a checkpoint. Returns `None` if there are too few or too many.
    pub(super) fn take_trees(
        &mut self,
        trees: Vec<Tree>,
        cursors: Vec<FileId>,
        present: &Namespace,
    ) -> Option<()> {
        let mut trees = trees.into_iter();
        let mut cursors = cursors.into_iter();
        for snapshot in self.all.values_mut() {
            let mut namespace = Namespace::with_names_of(present);
            namespace.lengths.cursor = cursors.next().unwrap_or_default();
            for tree in [
                &mut namespace.nodes,
                &mut namespace.entries,
                &mut namespace.extents.rows,
                &mut namespace.metadata,
                &mut namespace.contents,
                &mut namespace.links,
            ] {
                *tree = trees.next()?;
            }
            snapshot.namespace = Some(Arc::new(namespace));
        }
        trees.next().is_none().then_some(())
    }
}

impl Catalog {
    /// Whether any snapshot or schedule exists.
    pub fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    pub fn snapshot_count(&self) -> u64 {
        self.snapshots.all.len() as u64
    }

    /// Rejects a change to a path in a snapshot, since snapshots are read-only.
    pub(super) fn check_not_in_snapshot(&self, paths: [&str; 2]) -> Result<(), MasterError> {
        if self.snapshots.all.is_empty() {
            return Ok(());
        }
        let root = permission::as_root();
        for path in paths.into_iter().filter(|path| path.contains(SNAPSHOT_DIRECTORY)) {
            let Ok(parsed) = Path::parse(path) else { continue };
            let depth = parsed.parts().iter().position(|part| *part == SNAPSHOT_DIRECTORY).unwrap_or(0);
            let directory = self.namespace.descend(&root, &parsed, depth);
            let has_snapshots = |id| self.snapshots.of(id).next().is_some();
            if parsed.parts().get(depth) == Some(&SNAPSHOT_DIRECTORY)
                && directory.is_ok_and(|id| {
                    has_snapshots(id) && self.namespace.entry(id, SNAPSHOT_DIRECTORY).is_none()
                })
            {
                let detail = format!("{path} is in a snapshot directory");
                return Err(MasterError::invalid(Reason::ReadOnlySnapshot, detail));
            }
        }
        Ok(())
    }

    /// Rejects the deletion of a tree that contains a directory with snapshots. That is exactly the accident
    /// that snapshots guard against.
    pub(super) fn check_without_snapshots(
        &self,
        identity: &Identity,
        id: FileId,
        node: &Node,
        path: &str,
    ) -> Result<(), MasterError> {
        if node.directory().is_none() {
            return Ok(());
        }
        let first = self.snapshots_below(id).min_by_key(|(number, _)| **number);
        let Some((_, snapshot)) = first else { return Ok(()) };
        let directory_name = self.visible_name_of(identity, snapshot.directory);
        let detail = format!("cannot delete {path} while {directory_name} has snapshots");
        Err(MasterError::invalid(Reason::HasSnapshots, detail))
    }

    /// Whether any directory strictly below `id` has snapshots.
    pub(super) fn has_snapshots_below(&self, id: FileId) -> bool {
        self.namespace.marked_below(id, Mark::Snapshots).any(|directory| directory != id)
    }

    /// Iterates over the snapshots of `id` and of the directories below it, in no particular order.
    pub(super) fn snapshots_below(&self, id: FileId) -> impl Iterator<Item = (&u16, &Snapshot)> {
        self.namespace.marked_below(id, Mark::Snapshots).flat_map(|directory| self.snapshots.of(directory))
    }

    pub(super) fn prepare_snapshot<'a>(
        &self,
        identity: &Identity,
        path: &str,
        name: &'a str,
        by_schedule: bool,
    ) -> Result<Plan<'a>, MasterError> {
        let id = self.check_new_snapshot(identity, path, name)?;
        Ok(Plan::Snapshot(id, name, by_schedule))
    }

    /// Checks that `identity` may take a snapshot `name` of `path`, and returns the directory.
    pub(super) fn check_new_snapshot(
        &self,
        identity: &Identity,
        path: &str,
        name: &str,
    ) -> Result<FileId, MasterError> {
        let parsed = Path::parse(path)?;
        check_name(name)?;
        let (id, node) = self.namespace.find(identity, &parsed)?;
        if node.directory().is_none() {
            return Err(MasterError::NotADirectory(path.into()));
        }
        self.require_owner(identity, &node, path)?;
        if self.namespace.entry(id, SNAPSHOT_DIRECTORY).is_some() {
            let text = format!("{path} already has an entry called {SNAPSHOT_DIRECTORY}; rename that first");
            return Err(MasterError::InvalidArgument(text));
        }
        if self.snapshots.number_of(id, name).is_some() {
            return Err(MasterError::AlreadyExists(format!("{path}/{SNAPSHOT_DIRECTORY}/{name}")));
        }
        let is_reserved = |name| self.is_mirror_snapshot(name) && self.has_level(levels::STANDBY_REPAIR);
        let competing =
            self.snapshots.of(id).filter(|(_, other)| !is_reserved(name) || is_reserved(&other.name));
        let count = competing.count();
        let max_total = if is_reserved(name) { MAX_WITH_MIRRORS } else { MAX_SNAPSHOTS };
        if count >= MAX_PER_DIRECTORY || self.snapshots.all.len() >= max_total {
            let text = format!(
                "{path} has {count} snapshots, and the cluster has {}; \
            at most {MAX_PER_DIRECTORY} and {max_total} are allowed: delete some first",
                self.snapshots.all.len()
            );
            return Err(MasterError::InvalidArgument(text));
        }
        Ok(id)
    }

    /// Takes a snapshot and returns its number.
    pub(super) fn commit_snapshot(
        &mut self,
        directory: FileId,
        name: &str,
        taken_by: TakenBy,
        at: UnixMs,
    ) -> u16 {
        let mut number = self.snapshots.last;
        // Reuse numbers as late as possible, because a client may still have a file of a deleted snapshot
        // open.
        loop {
            number = if number + 1 >= SNAPSHOT_LIST_NUMBER { 1 } else { number + 1 };
            if !self.snapshots.all.contains_key(&number) {
                break;
            }
        }
        let has_wrapped = number <= self.snapshots.last;
        self.snapshots
            .generations
            .assign(number, has_wrapped && self.rules.level >= levels::SNAPSHOT_GENERATIONS);
        self.snapshots.last = number;
        let namespace = Some(self.namespace_for_snapshot(directory));
        let next_chunk = self.chunks.next();
        let snapshot = Snapshot {
            directory,
            name: name.into(),
            at,
            next_chunk,
            by_schedule: taken_by == TakenBy::Schedule,
            namespace,
        };
        if self.has_level(levels::SNAPSHOT_MANAGEMENT) {
            let stamp = Stamp { record: self.applied, ..self.stamp(number, &snapshot) };
            self.snapshots.ledger.stamps.insert(number, stamp);
        }
        self.snapshots.all.insert(number, snapshot);
        self.snapshots.by_directory.insert((directory, number));
        self.namespace.mark(directory, Mark::Snapshots);
        self.chunks.snapshot_only.before = next_chunk;
        number
    }

    /// Returns a snapshot's stamp. For a snapshot from an earlier feature level, it is derived from the name
    /// and the wall-clock time.
    fn stamp(&self, number: u16, snapshot: &Snapshot) -> Stamp {
        self.snapshots.ledger.stamps.get(&number).copied().unwrap_or_else(|| {
            let matches = |kind: &PeriodKind| snapshot.by_schedule && snapshot.name.starts_with(kind.name());
            let period = schedule::KINDS.into_iter().find(matches).map(|kind| Period::of(kind, snapshot.at));
            Stamp { record: 0, steady: self.trash.time(snapshot.at), period }
        })
    }

    /// Stores stamps for all snapshots after the feature level was raised, so that later clock adjustments do
    /// not affect them.
    pub(super) fn store_snapshot_stamps(&mut self) {
        if self.has_level(levels::SNAPSHOT_MANAGEMENT) {
            let stamps =
                self.snapshots.all.iter().map(|(number, snapshot)| (*number, self.stamp(*number, snapshot)));
            self.snapshots.ledger.stamps = stamps.collect();
        }
    }

    /// Returns the number of a snapshot of a directory that `identity` owns.
    pub(super) fn own_snapshot(
        &self,
        identity: &Identity,
        path: &str,
        name: &str,
    ) -> Result<u16, MasterError> {
        let (id, _) = self.find_owned(identity, path)?;
        self.snapshots
            .number_of(id, name)
            .ok_or_else(|| MasterError::NotFound(format!("{path}/{SNAPSHOT_DIRECTORY}/{name}")))
    }

    pub(super) fn prepare_rename_snapshot<'a>(
        &self,
        identity: &Identity,
        path: &str,
        from: &str,
        to: &'a str,
    ) -> Result<Plan<'a>, MasterError> {
        check_name(to)?;
        let number = self.own_snapshot(identity, path, from)?;
        if self
            .snapshots
            .number_of(self.snapshots.all[&number].directory, to)
            .is_some_and(|other| other != number)
        {
            return Err(MasterError::AlreadyExists(format!("{path}/{SNAPSHOT_DIRECTORY}/{to}")));
        }
        Ok(Plan::RenameSnapshot(number, to))
    }

    /// Renames a snapshot. A user that renames one wants to keep it, so it is detached from its schedule or
    /// pack.
    pub(super) fn commit_rename_snapshot(&mut self, number: u16, name: &str) {
        if let Some(snapshot) = self.snapshots.all.get_mut(&number) {
            snapshot.name = name.into();
            snapshot.by_schedule = false;
        }
        self.snapshots.ledger.stamps.entry(number).and_modify(|stamp| stamp.period = None);
        self.snapshots.ledger.detach_from_pack(number);
    }

    pub(super) fn prepare_delete_with_snapshots<'a>(
        &self,
        identity: &'a Identity,
        path: &str,
        recursive: bool,
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        let parsed = Path::parse(path)?;
        let (id, _) = self.removable(identity, &parsed)?;
        self.check_entries_removable(identity, id, path, recursive)?;
        let discard = Discard::new(id, path, identity, undelete_ms);
        let below: BTreeMap<&u16, &Snapshot> = self.snapshots_below(id).collect();
        let mut numbers = Vec::new();
        for (number, Snapshot { directory, .. }) in below {
            let is_reserved =
                self.is_mirror_snapshot(self.snapshot_name(*number)) && !permission::is_root(identity);
            if is_reserved {
                return Err(MasterError::denied(self.visible_name_of(identity, *directory), Denial::Root));
            }
            if !self.namespace.owns(identity, &self.namespace.existing_node(*directory)) {
                return Err(MasterError::denied(
                    self.visible_name_of(identity, *directory),
                    Denial::DeleteSnapshots,
                ));
            }
            numbers.push(*number);
        }
        Ok(Plan::DeleteWithSnapshots(discard, numbers))
    }

    pub(super) fn prepare_drop_snapshot<'a>(
        &self,
        identity: &Identity,
        path: &str,
        name: &str,
    ) -> Result<Plan<'a>, MasterError> {
        self.own_snapshot(identity, path, name).map(Plan::DropSnapshot)
    }

    /// Returns the numbers of the named snapshots, if `identity` could delete them.
    pub fn snapshot_numbers(
        &self,
        identity: &Identity,
        path: &str,
        snapshot_names: &[String],
    ) -> Result<Vec<u16>, MasterError> {
        snapshot_names.iter().map(|name| self.own_snapshot(identity, path, name)).collect()
    }

    pub(super) fn commit_drop_snapshot(&mut self, number: u16) {
        if let Some(Snapshot { directory, .. }) = self.snapshots.all.remove(&number) {
            self.snapshots.by_directory.remove(&(directory, number));
            if self.snapshots.of(directory).next().is_none() {
                self.namespace.unmark(directory, Mark::Snapshots);
            }
        }
        self.snapshots.generations.remove(number);
        self.snapshots.ledger.stamps.remove(&number);
        self.snapshots.ledger.detach_from_pack(number);
        self.snapshots.dropped += 1;
        self.chunks.snapshot_only.before = self.snapshots.next_chunk();
    }

    /// Lists the snapshots, oldest first, and the schedules of all directories that `identity` may reach, or
    /// only of `path`. `frees` holds the space that deleting each snapshot would reclaim.
    pub fn list_snapshots(
        &self,
        identity: &Identity,
        path: Option<&str>,
        frees: &BTreeMap<u16, u64>,
    ) -> Result<(Vec<SnapshotStatus>, Vec<ScheduleStatus>), MasterError> {
        let only = match path {
            Some(path) => Some(self.namespace.find(identity, &Path::parse(path)?)?.0),
            None => None,
        };
        let visible_path = |id: FileId| {
            let is_shown =
                only.is_none_or(|only| only == id) && self.check_ancestors(identity, id) == Ok(false);
            is_shown.then(|| self.path_of(id))?
        };
        let status = |(number, snapshot): (&u16, &Snapshot)| {
            let Snapshot { name, at, by_schedule, .. } = snapshot;
            let Stamp { record, period, .. } = self.stamp(*number, snapshot);
            let status = SnapshotStatus {
                path: visible_path(snapshot.directory)?,
                name: name.clone(),
                at: *at,
                by_schedule: *by_schedule,
                frees: frees.get(number).copied().unwrap_or(0),
                period,
            };
            Some((record, status))
        };
        let mut all: Vec<(u64, SnapshotStatus)> = match only {
            Some(directory) => self.snapshots.of(directory).filter_map(status).collect(),
            None => self.snapshots.all.iter().filter_map(status).collect(),
        };
        all.sort_by_key(|(record, snapshot)| (*record, snapshot.at));
        let all = all.into_iter().map(|(_, snapshot)| snapshot).collect();
        let schedule = |(id, schedule): (&FileId, &Schedule)| {
            Some(ScheduleStatus { path: visible_path(*id)?, schedule: *schedule })
        };
        let directories = only.unwrap_or(FileId::MIN)..=only.unwrap_or(FileId::MAX);
        Ok((all, self.snapshots.schedules.range(directories).filter_map(schedule).collect()))
    }

    /// Returns the open tails below `directory`. They must be sealed for a snapshot to contain all
    /// acknowledged records.
    pub fn tails_below(&self, directory: FileId) -> Vec<ChunkId> {
        let names = self.namespace.marked_below(directory, Mark::Tail);
        let files: BTreeSet<FileId> = names.map(|name| self.namespace.link_target(name)).collect();
        files.into_iter().filter_map(|file| self.tails.chunk(file)).collect()
    }

    /// Whether a node is `directory` or lies below it, under any of its names.
    pub fn is_below(&self, id: FileId, directory: FileId) -> bool {
        self.namespace.is_below(id, directory)
    }

    /// Returns a value that changes whenever a snapshot-only chunk may have become collectable.
    pub fn snapshot_only_state(&self) -> (u64, u64) {
        (self.snapshots.dropped, self.chunks.snapshot_only.latest)
    }

    /// Whether a directory above `file` has a snapshot that is not older than `chunk`.
    pub(super) fn may_share_with_snapshot(&self, file: FileId, chunk: ChunkId) -> bool {
        let links = self.namespace.links_of(file).chain([file]);
        let mut snapshots =
            links.flat_map(|name| self.ancestry(name)).flat_map(|above| self.snapshots.of(above));
        snapshots.any(|(_, snapshot)| chunk < snapshot.next_chunk)
    }

    /// Whether a snapshot was taken after the record with this index.
    pub(super) fn has_snapshot_after(&self, record: u64) -> bool {
        self.snapshots.ledger.stamps.values().any(|stamp| stamp.record > record)
    }
}

fn check_name(name: &str) -> Result<(), MasterError> {
    if Path::parse(&format!("/{name}"))?.parts().len() != 1 {
        return Err(MasterError::InvalidArgument(format!("{name:?} is not a valid snapshot name")));
    }
    Ok(())
}
