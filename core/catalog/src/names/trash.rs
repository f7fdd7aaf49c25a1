//! The trash: deleted files and trees, each detached as a whole, until they are restored or reclaimed.
//!
//! Retention is measured on the *trash clock*, which is the wall clock without its adjustments and without
//! long periods in which no master ran. Correcting the clock, or starting a cluster after weeks of downtime,
//! therefore does not expire restorable entries.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::hash::{Hash, Hasher};
use core::ops::Bound;
use serde::{Deserialize, Serialize};

use super::intern::NameId;
use crate::record::Record;
use crate::shared_map::{SharedMap, SharedSet};
use cairn_core_types::id::{FileId, TrashId};
use cairn_core_types::invariant;
use cairn_core_types::page::EntryPage;
use cairn_core_types::time::UnixMs;

/// The expiry time of a file that is retained for as long as a client [holds](crate::holds) it.
pub(crate) const NEVER: UnixMs = UnixMs(u64::MAX);

/// An entry of the trash.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Deleted {
    pub(crate) node: FileId,
    /// The path from which it was deleted.
    pub(crate) path: Arc<str>,
    pub(crate) deleted: UnixMs,
    /// The times of deletion and expiry, on the trash clock.
    pub(crate) since: UnixMs,
    pub(crate) expires: UnixMs,
    pub(crate) by: NameId,
    pub(crate) owner: NameId,
    /// Disk space, counting all replicas.
    pub(crate) bytes: u64,
    /// The entry's space is freed without quarantine. Until reclaiming begins, this marks an unlinked file:
    /// it cannot be restored, but clients that have it open can use it until it expires.
    pub(crate) is_purged: bool,
    /// The node at which reclaiming continues, once it has begun. From then on the entry cannot be restored.
    pub(crate) reclaiming: Option<FileId>,
}

impl Deleted {
    /// Whether the entry is retained only for clients that have it open.
    pub(crate) fn is_unlinked(&self) -> bool {
        self.is_purged && self.reclaiming.is_none()
    }

    /// Whether the entry holds the old extents of moved data, which a backup may refer to.
    fn is_retained(&self) -> bool {
        self.path.is_empty() && self.expires > self.since && !self.is_purged
    }
}

/// The index of [retained](Deleted::is_retained) entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retained {
    /// The disk space of each entry, and their sum.
    pub(crate) entries: BTreeMap<TrashId, u64>,
    pub(crate) bytes: u64,
}

impl Retained {
    fn add(&mut self, id: TrashId, deleted: &Deleted) {
        if deleted.is_retained() {
            self.entries.insert(id, deleted.bytes);
            self.bytes += deleted.bytes;
        }
    }

    fn remove(&mut self, id: TrashId) {
        self.bytes -= self.entries.remove(&id).unwrap_or(0);
    }
}

/// The index follows from the entries, and must not change the digests of earlier releases.
impl Hash for Retained {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// All trash entries, with an index for each kind of lookup.
#[derive(Clone, Debug, Default, Hash, Deserialize)]
pub(crate) struct Trash {
    entries: SharedMap<TrashId, Deleted>,
    by_expiry: SharedSet<(UnixMs, TrashId)>,
    by_user: SharedSet<(NameId, TrashId)>,
    by_path: SharedSet<(Arc<str>, TrashId)>,
    by_node: SharedMap<FileId, TrashId>,
    last: TrashId,
    bytes: u64,
    /// The offset of the trash clock from the wall clock, in milliseconds.
    clock_offset_ms: i64,
    #[serde(skip)]
    retained: Retained,
}

impl Trash {
    pub(crate) fn write(&self, record: &mut Record) {
        let Trash {
            entries,
            by_expiry,
            by_user,
            by_path,
            by_node,
            last,
            bytes,
            clock_offset_ms,
            retained: _,
        } = self;
        record.table(entries);
        record.table(by_expiry);
        record.table(by_user);
        record.table(by_path);
        record.table(by_node);
        record.value(&(last, bytes, clock_offset_ms));
    }

    /// Builds the index that a checkpoint does not store.
    pub(crate) fn index_retained(&mut self) {
        self.entries.iter().for_each(|(id, deleted)| self.retained.add(*id, deleted));
    }

    pub(crate) fn retained(&self) -> &Retained {
        &self.retained
    }

    pub(crate) fn last(&self) -> TrashId {
        self.last
    }

    pub(crate) fn has_restorable(&self) -> bool {
        !self.by_path.is_empty()
    }

    pub(crate) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Converts a wall-clock time to the trash clock.
    pub(crate) fn time(&self, at: UnixMs) -> UnixMs {
        UnixMs(at.0.saturating_add_signed(self.clock_offset_ms))
    }

    /// Converts a time on the trash clock to the wall clock.
    pub(crate) fn to_wall_time(&self, time: UnixMs) -> UnixMs {
        UnixMs(time.0.saturating_add_signed(self.clock_offset_ms.saturating_neg()))
    }

    /// Compensates for a jump of the wall clock by `by_ms`, so that the trash clock continues smoothly.
    pub(crate) fn step_clock(&mut self, forward: bool, by_ms: u64) {
        let step_ms = i64::try_from(by_ms).unwrap_or(i64::MAX);
        self.clock_offset_ms = if forward {
            self.clock_offset_ms.saturating_sub(step_ms)
        } else {
            self.clock_offset_ms.saturating_add(step_ms)
        };
    }

    pub(crate) fn insert(&mut self, deleted: Deleted) -> TrashId {
        let id = TrashId(self.last.0 + 1);
        self.last = id;
        self.by_expiry.insert((deleted.expires, id), ());
        if !deleted.is_purged {
            self.by_user.insert((deleted.by, id), ());
            self.by_user.insert((deleted.owner, id), ());
            self.by_path.insert((deleted.path.clone(), id), ());
        }
        let previous = self.by_node.insert(deleted.node, id);
        invariant!(previous.is_none(), "{} is in the trash twice", deleted.node);
        self.bytes = self.bytes.saturating_add(deleted.bytes);
        self.retained.add(id, &deleted);
        self.entries.insert(id, deleted);
        id
    }

    /// Returns an entry, whether or not reclaiming has begun.
    pub(crate) fn entry(&self, id: TrashId) -> Option<&Deleted> {
        self.entries.get(&id)
    }

    /// Returns an entry that can still be restored.
    pub(crate) fn restorable(&self, id: TrashId) -> Option<&Deleted> {
        self.entries.get(&id).filter(|deleted| deleted.reclaiming.is_none() && !deleted.is_purged)
    }

    /// The restorable entries that were deleted from `path`, latest first.
    pub(crate) fn deleted_from(&self, path: &str) -> impl Iterator<Item = (TrashId, &Deleted)> {
        let path: Arc<str> = Arc::from(path);
        self.by_path
            .keys_in((path.clone(), TrashId::MIN)..=(path, TrashId::MAX))
            .rev()
            .filter_map(|(_, id)| Some((*id, self.restorable(*id)?)))
    }

    /// The restorable entries after `after`, oldest first: all, or those that `user` deleted or owns.
    pub(crate) fn page(
        &self,
        user: Option<NameId>,
        after: Option<TrashId>,
        limit: usize,
    ) -> EntryPage<(TrashId, &Deleted)> {
        let after = after.unwrap_or_default();
        let page_of = |ids: &mut dyn Iterator<Item = TrashId>| -> EntryPage<(TrashId, &Deleted)> {
            let mut entries = ids.filter_map(|id| Some((id, self.restorable(id)?)));
            let page = entries.by_ref().take(limit).collect();
            EntryPage { entries: page, more: entries.next().is_some() }
        };
        match user {
            Some(user) => {
                let range = (Bound::Excluded((user, after)), Bound::Included((user, TrashId::MAX)));
                page_of(&mut self.by_user.keys_in(range).map(|(_, id)| *id))
            }
            None => {
                let range = (Bound::Excluded(after), Bound::Unbounded);
                page_of(&mut self.entries.range(range).map(|(id, _)| *id))
            }
        }
    }

    /// Iterates over the entries in order of expiry, with their expiry times.
    pub(crate) fn by_expiry(&self) -> impl Iterator<Item = (UnixMs, TrashId)> {
        self.by_expiry.keys_in(..(NEVER, TrashId::MIN)).copied()
    }

    /// Iterates over the entries in order of deletion, with their deletion times. Omits unlinked files that
    /// clients may have open.
    pub(crate) fn by_age(&self) -> impl Iterator<Item = (UnixMs, TrashId)> {
        let restorable = self.entries.iter().filter(|(_, deleted)| !deleted.is_unlinked());
        restorable.map(|(id, deleted)| (deleted.since, *id))
    }

    pub(crate) fn last_expiry(&self) -> Option<UnixMs> {
        self.by_expiry.keys_in(..(NEVER, TrashId::MIN)).next_back().map(|(expires, _)| *expires)
    }

    /// Returns when the newest entry was deleted.
    pub(crate) fn latest_deletion(&self) -> Option<UnixMs> {
        self.entries.iter().next_back().map(|(_, deleted)| deleted.since)
    }

    /// Expires an entry immediately and makes it unrestorable.
    pub(crate) fn purge(&mut self, id: TrashId) {
        let Some(deleted) = self.entries.get_mut(&id) else { return };
        let node = deleted.reclaiming.unwrap_or(deleted.node);
        let expires = deleted.expires;
        deleted.is_purged = true;
        deleted.expires = UnixMs(0);
        self.by_expiry.remove(&(expires, id));
        self.by_expiry.insert((UnixMs(0), id), ());
        self.retained.remove(id);
        self.reclaim_at(id, node);
    }

    /// Returns the entry whose top node is `node`.
    pub(crate) fn of_node(&self, node: FileId) -> Option<(TrashId, &Deleted)> {
        let id = *self.by_node.get(&node)?;
        Some((id, self.entries.get(&id)?))
    }

    /// Adds `bytes` to the entry whose top node is `top`, because a file in it has grown.
    pub(crate) fn grow(&mut self, top: FileId, bytes: u64) {
        if let Some(deleted) = self.by_node.get(&top).and_then(|id| self.entries.get_mut(id)) {
            deleted.bytes = deleted.bytes.saturating_add(bytes);
            self.bytes = self.bytes.saturating_add(bytes);
        }
    }

    /// Marks an entry as being reclaimed, continuing at `node`. Nothing else may use it from now on.
    pub(crate) fn reclaim_at(&mut self, id: TrashId, node: FileId) {
        if let Some(deleted) = self.entries.get_mut(&id)
            && deleted.reclaiming.replace(node).is_none()
        {
            let deleted = deleted.clone();
            self.remove_from_listings(id, &deleted);
        }
    }

    pub(crate) fn remove(&mut self, id: TrashId) -> Option<Deleted> {
        let deleted = self.entries.remove(&id)?;
        self.by_expiry.remove(&(deleted.expires, id));
        self.by_node.remove(&deleted.node);
        self.retained.remove(id);
        self.bytes = self.bytes.saturating_sub(deleted.bytes);
        self.remove_from_listings(id, &deleted);
        Some(deleted)
    }

    fn remove_from_listings(&mut self, id: TrashId, deleted: &Deleted) {
        self.by_user.remove(&(deleted.by, id));
        self.by_user.remove(&(deleted.owner, id));
        self.by_path.remove(&(deleted.path.clone(), id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::intern::Names;

    #[test]
    fn indexes_list_only_restorable_entries_and_are_empty_after_the_last_removal() {
        let mut trash = Trash::default();
        let mut names = Names::default();
        let by = names.intern("ann");
        let owner = names.intern("bob");
        let ids = [(1, false), (2, false), (3, false), (4, true)].map(|(node, is_purged)| {
            let deleted = UnixMs(1);
            let since = UnixMs(1);
            let expires = UnixMs(10);
            let node = FileId(node);
            let path = "/f".into();
            trash.insert(Deleted {
                node,
                path,
                deleted,
                since,
                expires,
                by,
                owner,
                bytes: 5,
                is_purged,
                reclaiming: None,
            })
        });
        let sizes = |trash: &Trash| {
            [trash.by_user.len(), trash.by_path.len(), trash.by_expiry.len(), trash.by_node.len()]
        };
        assert_eq!(sizes(&trash), [6, 3, 4, 4]);
        trash.reclaim_at(ids[0], FileId(9));
        assert_eq!(sizes(&trash), [4, 2, 4, 4]);
        trash.purge(ids[0]);
        trash.purge(ids[1]);
        assert_eq!(sizes(&trash), [2, 1, 4, 4]);
        assert_eq!(
            trash.entry(ids[0]).unwrap().reclaiming,
            Some(FileId(9)),
            "reclaiming continues where it was"
        );
        for id in ids {
            trash.remove(id);
        }
        assert_eq!((sizes(&trash), trash.bytes()), ([0; 4], 0));
    }
}
