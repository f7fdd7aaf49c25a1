//! Finds the files and snapshots that refer to given chunks. The result names them for an operator, or lists
//! the extents that compaction must move to free the chunks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::hash::{Hash, Hasher};

use super::SNAPSHOT_DIRECTORY;
use super::extent_scan::{ExtentLocation, ExtentScan, LOOKUP_COST, Ranges, Visited};
use crate::Catalog;
use crate::files::chunks::Owner;
use crate::files::file::Extent;
use crate::names::namespace::ROOT;
use crate::names::node::Node;
use crate::names::permission;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::{ChunkUser, ChunkUsers, Identity, LivePart, PackKey, PartPlace, UserKind};
use cairn_core_types::payload::MAX_BATCH;

/// The maximum number of a chunk's users that are listed by name.
const MAX_LISTED_USERS: usize = 100;

/// A found extent, in sort order: its chunk's priority (lowest first), its chunk, its offset there, and its
/// length (longest first). Extents that share data are therefore adjacent. The last fields are the snapshot
/// number and the extent's location.
type Match = (u8, ChunkId, u32, Reverse<u32>, u16, ExtentLocation);

/// A resumable search for the extents in given chunks.
#[derive(Clone, Debug)]
pub struct Finder {
    /// The index of the last record before the search began.
    pub since: u64,
    scan: ExtentScan,
    visited: Visited,
    /// The chunks to search for, with their priorities (lowest first).
    priorities: BTreeMap<ChunkId, u8>,
    lookups: Vec<(ExtentLocation, usize)>,
    found: BTreeSet<Match>,
    /// The maximum number of extents to collect.
    max: usize,
    /// More extents were found than could be collected.
    pub is_cut: bool,
}

impl Hash for Finder {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.since, &self.priorities, &self.lookups, &self.found, self.is_cut).hash(state);
    }
}

impl Finder {
    pub fn new(catalog: &Catalog, priorities: BTreeMap<ChunkId, u8>, max: usize) -> Finder {
        Finder {
            since: catalog.applied(),
            scan: ExtentScan::of(catalog, &|_, directory| directory.0),
            visited: Visited::default(),
            priorities,
            lookups: Vec::new(),
            found: BTreeSet::new(),
            max,
            is_cut: false,
        }
    }

    /// Continues for about `budget` rows. Returns whether the search is finished.
    pub fn step(&mut self, budget: usize) -> bool {
        let mut cost = 0;
        while cost < budget && !self.priorities.is_empty() {
            cost += LOOKUP_COST;
            if let Some((location, next)) = self.lookups.pop() {
                self.look_up(location, next);
                continue;
            }
            let Finder { scan, visited, priorities, lookups, .. } = self;
            let page = scan.next_page(|version, location| {
                if priorities.contains_key(&location.extent.chunk) && visited.is_new(version, location) {
                    lookups.push((location, 0));
                }
            });
            let Some(entries) = page else { return true };
            cost += entries;
        }
        self.priorities.is_empty()
    }

    /// Checks whether version number `next` has the extent. After a match, the other snapshots of the same
    /// directory are skipped, because a move applies to all of them.
    fn look_up(&mut self, location: ExtentLocation, next: usize) {
        let versions = &self.scan.versions;
        let Some(version) = versions.get(next) else { return };
        let is_match = version.contains(&location);
        let same_directory_count = versions[next..]
            .iter()
            .take_while(|other| is_match && other.directory == version.directory)
            .count();
        if is_match && let Some(priority) = self.priorities.get(&location.extent.chunk) {
            let Extent { chunk, offset, length, .. } = location.extent;
            self.found.insert((*priority, chunk, offset, Reverse(length), version.number, location));
            if self.found.len() > self.max {
                self.found.pop_last();
                self.is_cut = true;
            }
        }
        self.lookups.push((location, next + same_directory_count.max(1)));
    }

    /// Returns the number of pending and found extents.
    pub fn entry_count(&self) -> usize {
        self.lookups.len() + self.found.len()
    }
}

impl Catalog {
    /// Requires root, for requests that reveal all files.
    pub fn require_root(&self, identity: &Identity) -> Result<(), MasterError> {
        if permission::is_root(identity) {
            Ok(())
        } else {
            Err(MasterError::denied("every file", Denial::Root))
        }
    }

    /// Returns the found extents that compaction can move, omitting chunks that also contain an unmovable
    /// extent. In the `mixed` chunks, references from a pack or from retained old extents are ignored,
    /// because a move helps even if the chunk stays.
    pub fn movable(&self, finder: Finder, mixed: &BTreeSet<ChunkId>) -> Vec<LivePart> {
        let mut parts = Vec::with_capacity(finder.found.len());
        let mut unmovable = BTreeSet::new();
        for (.., number, location) in finder.found {
            // The search took time. A file that has changed since then has other data at this offset.
            if !self.has_extent_at(number, &location) {
                continue;
            }
            let part = self.live_part(number, &location);
            // An extent of a snapshot must be moved whole, in one record.
            let movable_part = part.filter(|part| number == 0 || u64::from(part.length) <= MAX_BATCH);
            match movable_part {
                Some(part) => parts.push(part),
                None if part.is_none() && mixed.contains(&location.extent.chunk) => {}
                None => {
                    unmovable.insert(location.extent.chunk);
                }
            }
        }
        parts.retain(|part| !unmovable.contains(&part.chunk));
        parts
    }

    /// Whether a file still has this extent at this offset.
    fn has_extent_at(&self, number: u16, location: &ExtentLocation) -> bool {
        let Some((namespace, ..)) = self.namespace_of(self.id_in_snapshot(number, location.file)) else {
            return false;
        };
        let node = namespace.node(location.file);
        let Some(file) = node.as_ref().and_then(Node::file) else { return false };
        match location.offset {
            None => file.inline_extent() == Some(location.extent),
            Some(offset) => {
                file.inline_extent().is_none()
                    && namespace.extents.at(location.file, offset) == Some(location.extent)
            }
        }
    }

    fn live_part(&self, number: u16, location: &ExtentLocation) -> Option<LivePart> {
        let ExtentLocation { file: id, offset, extent: Extent { chunk, offset: at, length, .. } } = *location;
        let (namespace, ..) = self.namespace_of(self.id_in_snapshot(number, id))?;
        // A nameless file is a pack, or holds the old extents of moved data.
        let node = namespace.node(id).filter(|node| !node.name.is_empty())?;
        let file = node.file()?;
        let content = self.id_in_snapshot(number, file.content.unwrap_or(id));
        let replication = file.options.replication;
        let place = PartPlace { file: self.id_in_snapshot(number, id), offset: offset.unwrap_or(0) };
        let pack_key = PackKey::default();
        let is_continued = false;
        Some(LivePart { place, content, chunk, at, length, replication, pack_key, is_continued })
    }

    /// Lists the users of `chunk`, which must be the only chunk that `finder` searched for.
    pub fn users_of(&self, chunk: ChunkId, finder: Finder) -> ChunkUsers {
        let Some(entry) = self.chunk(chunk) else { return ChunkUsers::default() };
        let mut ranges = Ranges::default();
        let mut needed = 0;
        let mut users: BTreeMap<(u16, FileId), u64> = BTreeMap::new();
        for (.., number, location) in finder.found {
            needed += ranges.add(location.extent);
            *users.entry((number, location.file)).or_default() += u64::from(location.extent.length);
        }
        let mut count = users.len() as u64;
        let length = entry.sealed(chunk).map_or(needed, |sealed| sealed.length);
        let mut listed_users: Vec<ChunkUser> = users
            .into_iter()
            .take(MAX_LISTED_USERS)
            .map(|((number, file), bytes)| {
                let (kind, path) = self.user(number, file);
                ChunkUser { kind, path, bytes }
            })
            .collect();
        if let Owner::Upload(upload) = entry.owner {
            let path = self.upload(upload).map_or_else(String::new, |upload| upload.path.clone());
            listed_users.push(ChunkUser { kind: UserKind::Upload, path, bytes: length });
            count += 1;
            needed = length;
        }
        ChunkUsers { length, replicas: entry.replicas(), needed, users: listed_users, count, group: None }
    }

    fn user(&self, number: u16, file: FileId) -> (UserKind, String) {
        if let Some(snapshot) = self.snapshots.all.get(&number) {
            let path = |id| Some(snapshot.namespace.as_ref()?.path_from_top(id)?.1);
            let paths = path(file).zip(path(snapshot.directory));
            let relative_path =
                paths.and_then(|(file, directory)| Some(String::from(file.strip_prefix(&*directory)?)));
            let directory = self.path_of(snapshot.directory).unwrap_or_default();
            let directory = directory.trim_end_matches('/');
            let path = alloc::format!(
                "{directory}/{SNAPSHOT_DIRECTORY}/{}{}",
                snapshot.name,
                relative_path.unwrap_or_default()
            );
            return (UserKind::Snapshot, path);
        }
        let kind = match self.namespace.node(file) {
            _ if self.packs.contains(&file) => UserKind::Pack,
            Some(node) if node.name.is_empty() => UserKind::Backup,
            _ if self.namespace.top_of(file) == Some(ROOT) => UserKind::File,
            _ => UserKind::Trash,
        };
        let has_name = matches!(kind, UserKind::File | UserKind::Trash);
        (kind, self.path_of(file).filter(|_| has_name).unwrap_or_default())
    }
}
