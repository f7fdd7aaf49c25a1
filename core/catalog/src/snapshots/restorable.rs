//! Finds the bytes that only the trash, scheduled snapshots and the history of standbys need, in the order in
//! which a full cluster would give them up.
//!
//! The size of a trash entry does not show what deleting it frees: copies, hard links and snapshots may share
//! its data, and other files may share its chunks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::Snapshot;
use super::extent_scan::{ExtentLocation, ExtentScan, LOOKUP_COST, Ranges, Visited};
use crate::command::Change;
use crate::files::file::Extent;
use crate::{Catalog, as_root};
use cairn_core_types::id::{ChunkId, FileId, TrashId};
use cairn_core_types::payload::MAX_BATCH;
use cairn_core_types::time::UnixMs;

/// Only this many of the oldest extents are candidates, which bounds the memory. The others count as needed.
const MAX_CANDIDATES: usize = 200_000;

/// Data that may be deleted early, in the order of deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Restorable {
    Trash(TrashId),
    /// The record and the time of its creation also distinguish it from a later one with the same number.
    Snapshot {
        record: u64,
        at: UnixMs,
        number: u16,
    },
}

/// Bytes of a chunk that are dead once their `holders`, and those of the chunk's earlier candidates, are
/// deleted.
#[derive(Clone, Debug, Hash)]
pub struct Candidate {
    pub chunk: ChunkId,
    pub bytes: u64,
    pub holders: Vec<Restorable>,
}

/// A resumable scan of all extents.
#[derive(Clone, Debug)]
pub struct RestorableScan {
    /// `None` once all pages are scanned.
    scan: Option<ExtentScan>,
    visited: Visited,
    includes_snapshots: bool,
    /// The rest of the current page, each extent with the index of its version.
    page: Vec<(usize, ExtentLocation)>,
    /// The holders of each deletable extent, keyed by the one that would be deleted last.
    deletable: BTreeMap<(Restorable, Extent), Vec<Restorable>>,
    /// Earlier scans have covered the keys up to this one.
    after: Option<(Restorable, Extent)>,
    /// The last key that this scan covers, if it had to leave some out.
    truncated_at: Option<(Restorable, Extent)>,
    /// The newest trash entry when the scan began.
    last_entry: TrashId,
    /// The bytes that stay whatever is deleted, and all live bytes.
    permanent: Ranges,
    needed: Ranges,
    /// Chunks with an extent of a snapshot that is too long for compaction.
    unmovable: BTreeSet<ChunkId>,
    live_bytes: BTreeMap<ChunkId, u64>,
    /// The newest first.
    candidates: Vec<Candidate>,
}

impl Hash for RestorableScan {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.page, &self.deletable, &self.live_bytes, &self.candidates).hash(state);
    }
}

impl RestorableScan {
    pub fn new(catalog: &Catalog, includes_snapshots: bool) -> RestorableScan {
        RestorableScan { includes_snapshots, ..RestorableScan::of_trash(catalog) }
    }

    fn of_trash(catalog: &Catalog) -> RestorableScan {
        RestorableScan {
            scan: Some(ExtentScan::of(catalog, &|_, _| 0)),
            visited: Visited::default(),
            includes_snapshots: false,
            page: Vec::new(),
            deletable: BTreeMap::new(),
            needed: Ranges::default(),
            after: None,
            truncated_at: None,
            last_entry: catalog.trash.last(),
            permanent: Ranges::default(),
            unmovable: BTreeSet::new(),
            live_bytes: BTreeMap::new(),
            candidates: Vec::new(),
        }
    }

    /// Returns a scan for the trash entries that this one had to leave out, if there are any.
    pub fn continuation(&self, catalog: &Catalog) -> Option<RestorableScan> {
        let after = self.truncated_at.filter(|(holder, _)| matches!(holder, Restorable::Trash(_)))?;
        Some(RestorableScan { after: Some(after), ..RestorableScan::of_trash(catalog) })
    }

    /// Whether files have gone to the trash since the scan began.
    pub fn lacks_new_trash(&self, catalog: &Catalog) -> bool {
        !catalog.trash.page(None, Some(self.last_entry), 1).entries.is_empty()
    }

    /// Continues for about `budget` rows. Returns whether the scan is finished.
    pub fn step(&mut self, catalog: &Catalog, budget: usize) -> bool {
        let mut cost = 0;
        while cost < budget {
            cost += LOOKUP_COST / 4;
            if let Some((version, location)) = self.page.pop() {
                let holders = self.holders_of(catalog, version, &location, &mut cost);
                self.record(location.extent, holders);
                let mut snapshots = self.scan.iter().flat_map(|scan| &scan.versions[1..]);
                if u64::from(location.extent.length) > MAX_BATCH
                    && snapshots.any(|snapshot_version| snapshot_version.contains(&location))
                {
                    self.unmovable.insert(location.extent.chunk);
                }
            } else if let Some(scan) = &mut self.scan {
                let rows = scan.next_page(|version, location| {
                    if self.visited.is_new(version, location) {
                        self.page.push((version, location));
                    }
                });
                match rows {
                    Some(rows) => cost += rows,
                    None => self.scan = None,
                }
            } else if let Some(((_, extent), holders)) = self.deletable.pop_last() {
                // Shared bytes belong to the candidate that is deleted last, but need the earlier ones
                // deleted too.
                if !self.permanent.contains(extent) {
                    let bytes = self.count_as_live(extent);
                    self.candidates.push(Candidate { chunk: extent.chunk, bytes, holders });
                }
            } else {
                return true;
            }
        }
        false
    }

    /// Returns what must be deleted to release an extent, or `None` if it has to stay.
    fn holders_of(
        &self,
        catalog: &Catalog,
        version: usize,
        location: &ExtentLocation,
        cost: &mut usize,
    ) -> Option<Vec<Restorable>> {
        let (live, snapshots) = self.scan.as_ref()?.versions.split_first()?;
        let mut holders = Vec::new();
        // The leader ends a pack that holds garbage.
        if (version == 0 || live.contains(location)) && !catalog.packs.contains(&location.file) {
            holders = catalog.trash_entries_with(location.file)?;
        }
        *cost += snapshots.len() * LOOKUP_COST;
        let mut newest: BTreeMap<FileId, Restorable> = BTreeMap::new();
        for snapshot_version in
            snapshots.iter().filter(|snapshot_version| snapshot_version.contains(location))
        {
            let snapshot =
                catalog.restorable_snapshot(snapshot_version.number).filter(|_| self.includes_snapshots)?;
            newest
                .entry(snapshot_version.directory)
                .and_modify(|known| *known = snapshot.max(*known))
                .or_insert(snapshot);
        }
        holders.extend(newest.into_values());
        Some(holders)
    }

    fn record(&mut self, extent: Extent, holders: Option<Vec<Restorable>>) {
        let Some(holders) = holders else { return self.mark_permanent(extent) };
        let Some(last) = holders.iter().max().copied() else { return };
        if Some((last, extent)) <= self.after {
            return self.mark_permanent(extent);
        }
        let known = self.deletable.entry((last, extent)).or_default();
        for holder in holders {
            if !known.contains(&holder) {
                known.push(holder);
            }
        }
        if self.deletable.len() > MAX_CANDIDATES
            && let Some(((_, newest), _)) = self.deletable.pop_last()
        {
            self.mark_permanent(newest);
            self.truncated_at = self.deletable.last_key_value().map(|(key, _)| *key);
        }
    }

    fn mark_permanent(&mut self, extent: Extent) {
        self.permanent.add(extent);
        self.count_as_live(extent);
    }

    /// Returns the number of the extent's bytes that were not counted before.
    fn count_as_live(&mut self, extent: Extent) -> u64 {
        let bytes = self.needed.add(extent);
        *self.live_bytes.entry(extent.chunk).or_default() += bytes;
        bytes
    }

    /// Iterates over the result in the order of deletion.
    pub fn candidates(&self) -> impl Iterator<Item = &Candidate> {
        self.candidates.iter().rev()
    }

    pub fn is_movable(&self, chunk: ChunkId) -> bool {
        !self.unmovable.contains(&chunk)
    }

    /// Whether deleting all candidates would leave a chunk without live bytes.
    pub fn can_be_emptied(&self, chunk: ChunkId) -> bool {
        !self.permanent.has_any_of(chunk)
    }

    /// Returns the bytes of a chunk that any file, trash entry or snapshot needs.
    pub fn live_bytes(&self, chunk: ChunkId) -> u64 {
        self.live_bytes.get(&chunk).copied().unwrap_or(0)
    }
}

impl Catalog {
    /// Returns the trash entries that have a file's names, or `None` if purging them would not free the file.
    fn trash_entries_with(&self, file: FileId) -> Option<Vec<Restorable>> {
        let mut links = self.namespace.links_of(file).peekable();
        let own = links.peek().is_none().then_some(file);
        let entry = |name| {
            let (entry, _) = self.trash.of_node(self.namespace.top_of(name)?)?;
            self.trash.restorable(entry).filter(|_| !self.is_held(file)).map(|_| Restorable::Trash(entry))
        };
        links.chain(own).map(entry).collect()
    }

    fn expires_by_itself(&self, snapshot: &Snapshot) -> bool {
        snapshot.by_schedule || self.is_standby_history(snapshot.directory, &snapshot.name)
    }

    fn restorable_snapshot(&self, number: u16) -> Option<Restorable> {
        let snapshot = self.snapshots.all.get(&number).filter(|snapshot| self.expires_by_itself(snapshot))?;
        Some(Restorable::Snapshot { record: self.stamp(number, snapshot).record, at: snapshot.at, number })
    }

    /// Whether there is anything that could be deleted early.
    pub fn has_restorable(&self, includes_snapshots: bool) -> bool {
        self.trash.has_restorable()
            || includes_snapshots
                && self.snapshots.all.values().any(|snapshot| self.expires_by_itself(snapshot))
    }

    /// Whether it has been neither restored, renamed nor deleted since a scan found it.
    pub fn is_restorable(&self, holder: Restorable) -> bool {
        match holder {
            Restorable::Trash(entry) => self.trash.restorable(entry).is_some(),
            Restorable::Snapshot { number, .. } => self.restorable_snapshot(number) == Some(holder),
        }
    }

    /// Returns the trash entries among `holders`, with their paths. It adds the older entries of the same
    /// paths, because restoring such a path would otherwise return an outdated version without notice.
    pub fn trash_up_to(&self, holders: &BTreeSet<Restorable>) -> BTreeMap<TrashId, &str> {
        let mut entries = BTreeMap::new();
        for holder in holders.iter().rev() {
            if let Restorable::Trash(newest) = *holder
                && !entries.contains_key(&newest)
                && let Some(deleted) = self.trash.restorable(newest)
            {
                let older = self.trash.deleted_from(&deleted.path).filter(|(entry, _)| *entry <= newest);
                entries.extend(older.map(|(entry, deleted)| (entry, &*deleted.path)));
            }
        }
        entries
    }

    /// Returns the changes that delete the snapshots among `holders`, and the older restorable ones of their
    /// directories.
    pub fn snapshots_up_to(&self, holders: &BTreeSet<Restorable>) -> Vec<Change> {
        let with_directory = |holder: &Restorable| match holder {
            Restorable::Trash(_) => None,
            Restorable::Snapshot { number, .. } => Some((self.snapshots.all.get(number)?.directory, *holder)),
        };
        let newest: BTreeMap<FileId, Restorable> = holders.iter().filter_map(with_directory).collect();
        let changes = self.snapshots.all.iter().filter_map(|(number, snapshot)| {
            self.restorable_snapshot(*number)
                .filter(|holder| Some(holder) <= newest.get(&snapshot.directory))?;
            let path = self.path_of(snapshot.directory)?;
            let name = snapshot.name.clone();
            Some(Change::DropSnapshot { identity: as_root(), path, name })
        });
        changes.collect()
    }
}
