//! Restores a directory to a snapshot, in place and in one log record.
//!
//! Only entries that differ are touched. Those that the snapshot lacks go to the trash, and missing or
//! changed ones are recreated from the snapshot's chunks. The effect equals a delete followed by a copy, so a
//! concurrent garbage collection or compaction needs no special case.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::compare::{Seen, Touched};
use crate::apply::Plan;
use crate::changes::{Discard, MAX_PATH_SCAN_NODES};
use crate::files::file::{Contents, Extent, File};
use crate::names::namespace::{Attributes, NOWHERE, Namespace, Place};
use crate::names::node::{Directory, Kind, Node};
use crate::names::permission::{self, EXECUTE};
use crate::quotas::growth::Growth;
use crate::tree::number::key;
use crate::{Catalog, Event};
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::Identity;
use cairn_core_types::time::UnixMs;

/// The maximum number of names that one record creates or deletes, since the master does nothing else
/// meanwhile.
const MAX_RESTORED_NAMES: u64 = 1_200_000;

/// A directory of the snapshot, and the live directory at the same path.
#[derive(Clone, Copy)]
struct Pair {
    snapshot: FileId,
    live: FileId,
}

/// A set of directory entries, as directory and name.
type Marks = BTreeSet<(FileId, Arc<str>)>;

/// Which entries a restore must visit, and which directories it must not replace.
struct Scope {
    differing: Marks,
    pinned: BTreeSet<FileId>,
}

pub(crate) struct RestoreArgs<'a> {
    pub(crate) path: &'a str,
    pub(crate) name: &'a str,
    pub(crate) keep_as: &'a str,
    pub(crate) undelete_ms: u64,
}

/// The plan of a restore.
pub(crate) struct Restoration<'a> {
    identity: &'a Identity,
    pub(crate) top: FileId,
    path: &'a str,
    then: Arc<Namespace>,
    keep_as: &'a str,
    undelete_ms: u64,
    discards: Vec<(FileId, String)>,
    /// Entries of the snapshot to recreate, with their subtrees.
    makes: Vec<(FileId, Place)>,
    /// Directories whose attributes are restored.
    resets: Vec<Pair>,
    /// The number of names that are created or deleted.
    names: u64,
}

impl Restoration<'_> {
    /// Returns what the restore creates and discards.
    pub(crate) fn growth(&self, catalog: &Catalog) -> Growth {
        let mut growth = Growth::default();
        self.discards.iter().for_each(|(entry, _)| growth.remove(catalog, *entry));
        for (like, place) in &self.makes {
            let weight = self.then.known(*like).weight();
            growth.add(place.parent, self.then.total_length(*like), weight.files + weight.directories);
        }
        growth
    }

    /// Fails unless `is_own`. The error names nothing below the directory, because the caller may not be
    /// allowed to see it.
    fn require(&self, is_own: bool) -> Result<(), MasterError> {
        if is_own { Ok(()) } else { Err(MasterError::denied(self.path, Denial::RestoreForeignFiles)) }
    }

    /// Plans to recreate the snapshot's entry `like` in the directory whose path is `above`.
    fn make(&mut self, like: FileId, place: Place, above: &str) -> Result<(), MasterError> {
        let limit = MAX_PATH_BYTES.saturating_sub(above.len()) as u32;
        if self.then.reach(like, limit, MAX_PATH_SCAN_NODES) > limit {
            return Err(MasterError::InvalidArgument(format!(
                "paths below {} would exceed {MAX_PATH_BYTES} bytes; move it to a shorter path first",
                self.path
            )));
        }
        let weight = self.then.known(like).weight();
        self.names += weight.files + weight.directories;
        let mut due = Vec::from_iter((!permission::is_root(self.identity)).then_some(like));
        while let Some(entry) = due.pop() {
            let seen = Seen::behind(&self.then, entry);
            self.require(self.then.owns(self.identity, &seen.node))?;
            if seen.is_directory() {
                due.extend(self.then.named_entries(entry, "").map(|(_, below)| below));
            }
        }
        self.makes.push((like, place));
        Ok(())
    }
}

impl Catalog {
    pub(crate) fn prepare_restore_snapshot<'a>(
        &self,
        identity: &'a Identity,
        args: RestoreArgs<'a>,
    ) -> Result<Plan<'a>, MasterError> {
        let RestoreArgs { path, name, keep_as, undelete_ms } = args;
        let number = self.own_snapshot(identity, path, name)?;
        let top = self.place_of_snapshot(identity, path, keep_as)?;
        let then =
            self.snapshots.all[&number].names.clone().ok_or_else(|| MasterError::NotFound(name.into()))?;
        let scope = Scope { differing: self.marks(&then, top), pinned: self.above_snapshots() };
        let (discards, makes, resets) = Default::default();
        let mut plan = Restoration {
            identity,
            top,
            path,
            then,
            keep_as,
            undelete_ms,
            discards,
            makes,
            resets,
            names: 0,
        };
        let mut due =
            Vec::from([(Pair { snapshot: top, live: top }, String::from(path.trim_end_matches('/')))]);
        while let Some((pair, path)) = due.pop() {
            due.extend(self.plan_directory(&mut plan, pair, &path, &scope)?);
            if plan.names > MAX_RESTORED_NAMES {
                return Err(MasterError::InvalidArgument(format!(
                    "restoring {} would create or delete more than {MAX_RESTORED_NAMES} entries in one step; \
            copy some of them back first with `cairn cp -r -p`",
                    plan.path
                )));
            }
        }
        Ok(Plan::RestoreSnapshot(plan))
    }

    /// Returns the entries below `top`, in the snapshot or the live state, at or below which anything
    /// differs.
    fn marks(&self, then: &Namespace, top: FileId) -> Marks {
        let (both, mut marks) = ([then, &self.namespace], Marks::new());
        let mut inside = [BTreeMap::new(), BTreeMap::new()];
        let mut mark = |file: FileId| {
            for (names, inside) in both.into_iter().zip(&mut inside) {
                for name in names.names_of(file).chain([file]) {
                    let is_inside = |node: &Node| {
                        node.parent != NOWHERE
                            && *inside.entry(node.parent).or_insert_with(|| names.is_below(node.parent, top))
                    };
                    let mut next = names.node(name).filter(is_inside);
                    while let Some(Node { parent, name, .. }) = next {
                        next = (marks.insert((parent, name)) && parent != top).then(|| names.known(parent));
                    }
                }
            }
        };
        self.tails_after(FileId(0)).for_each(|(file, _)| mark(file));
        Touched::default().step(both, usize::MAX, mark);
        marks
    }

    /// Returns the directories that have snapshots or a quota, and all their ancestors. They must keep their ids.
    fn above_snapshots(&self) -> BTreeSet<FileId> {
        let mut all = BTreeSet::new();
        for mut at in self.snapshots.directories().chain(self.quota_limits().map(|(directory, _)| directory))
        {
            while at != NOWHERE && all.insert(at) {
                at = self.namespace.known(at).parent;
            }
        }
        all
    }

    /// Plans the changes in one directory. Returns the subdirectories that stay but may contain differences.
    fn plan_directory(
        &self,
        plan: &mut Restoration<'_>,
        pair: Pair,
        path: &str,
        scope: &Scope,
    ) -> Result<Vec<(Pair, String)>, MasterError> {
        let Pair { snapshot: was, live: is } = pair;
        let (then, now, identity) = (plan.then.clone(), &self.namespace, plan.identity);
        let (old, new) = (Seen::behind(&then, was), Seen::behind(now, is));
        let is_own = now.owns(identity, &new.node) && then.owns(identity, &old.node);
        plan.require(is_own || now.require(identity, &new.node, EXECUTE, "").is_ok())?;
        let names: BTreeSet<Arc<str>> = match was == is {
            true => scope
                .differing
                .range((is, "".into())..(FileId(is.0 + 1), "".into()))
                .map(|(_, name)| name.clone())
                .collect(),
            false => then
                .named_entries(was, "")
                .chain(now.named_entries(is, ""))
                .map(|(name, _)| name.into())
                .collect(),
        };
        let (mut below, before) = (Vec::new(), plan.names);
        for name in names {
            let (like, existing) = (then.entry(was, &name), now.entry(is, &name));
            let path_below = || format!("{path}/{name}");
            if let (Some(snapshot), Some(live)) = (like, existing) {
                let (old, new) = (Seen::behind(&then, snapshot), Seen::behind(now, live));
                // A node that was elsewhere in the snapshot cannot stay, or a diff would report it as moved.
                let is_moved = old.id != new.id && then.is_below(new.id, plan.top);
                if old.is_directory() && new.is_directory() && (!is_moved || scope.pinned.contains(&new.id)) {
                    below.push((Pair { snapshot, live }, path_below()));
                    continue;
                }
                // Hard links must also be grouped as they were.
                let may_stay = old.id == new.id || !is_moved && !old.is_linked() && !new.is_linked();
                // A diff would also report another hard link of the same file as moved.
                let may_stay = may_stay && (snapshot == live || !then.is_below(live, plan.top));
                if may_stay && self.tails.chunk(new.id).is_none() && old.is_same(&new) {
                    continue;
                }
            }
            if let Some(gone) = existing {
                plan.require(is_own && now.require_emptiable(identity, gone, "").is_ok())?;
                if scope.pinned.contains(&gone) {
                    let has_snapshot =
                        self.snapshots.directories().any(|directory| self.is_below(directory, gone));
                    let what = if has_snapshot { "snapshot" } else { "quota" };
                    return Err(MasterError::InvalidArgument(format!(
                        "{} would be deleted, but it or a directory below it has a {what}; move it away first",
                        self.name_for(identity, gone)
                    )));
                }
                plan.discards.push((gone, path_below()));
                plan.names += u64::from(like.is_none());
            }
            if let Some(like) = like {
                plan.make(like, Place { parent: is, name, existing }, path)?;
            }
        }
        plan.require(is_own || plan.names == before && old.is_same(&new))?;
        if is_own && (plan.names > before || old.node.modified != new.node.modified || !old.is_same(&new)) {
            plan.resets.push(pair);
        }
        Ok(below)
    }

    pub(crate) fn commit_restore_snapshot(
        &mut self,
        plan: Restoration<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) {
        let Restoration { identity: by, top, then, undelete_ms, mut makes, mut resets, .. } = plan;
        self.commit_snapshot(top, plan.keep_as, false, at);
        for (node, path) in plan.discards {
            self.commit_discard(&Discard::new(node, &path, by, undelete_ms), at);
        }
        // Maps each hard-linked file of the snapshot to its recreation.
        let mut linked = BTreeMap::new();
        // Create entries in name order, because a listing is fastest if the ids are in that order.
        makes.reverse();
        while let Some((like, place)) = makes.pop() {
            let old = Seen::behind(&then, like);
            if old.id != like {
                // A file that is still in the tree was kept because it is unchanged.
                let stayed = || self.namespace.is_below(old.id, top).then_some(old.id);
                if let Some(file) = linked.get(&old.id).copied().or_else(stayed) {
                    self.namespace.add_name(file, place, at);
                    self.inherit_floor(like, file);
                    continue;
                }
            }
            let id = self.recreate_node(&then, &old, &place, events);
            self.touch_restored(id, at);
            if old.is_directory() {
                resets.push(Pair { snapshot: like, live: id });
                let first = makes.len();
                let entries = then.named_entries(like, "");
                makes.extend(entries.map(|(name, like)| (like, Place::vacant(id, name.into()))));
                makes[first..].reverse();
            } else if old.id != like {
                linked.insert(old.id, id);
                self.inherit_floor(like, id);
            }
        }
        for Pair { snapshot: was, live: is } in resets {
            let old = Seen::behind(&then, was);
            let Node { modified, owner, group, mode, acls, .. } = old.node;
            let node = Node {
                modified,
                owner,
                group,
                mode,
                acls,
                changed: Some(self.namespace.clock.time(at)),
                ..self.namespace.known(is)
            };
            self.namespace.put(is, &node);
            self.erase_xattrs(is);
            self.namespace.notes.remove(&key(is.0));
            self.note_like(&old, is);
        }
        if self.has_classes() {
            events.push(Event::ClassSet(top));
        }
    }

    /// Recreates one node of the snapshot. This changes the modification time of its directory, which the
    /// caller must restore.
    fn recreate_node(
        &mut self,
        then: &Namespace,
        old: &Seen<'_>,
        place: &Place,
        events: &mut Vec<Event>,
    ) -> FileId {
        let Node { modified, owner, group, mode, acls, ref kind, .. } = old.node;
        let (attributes, mut extents) = (Attributes { owner, group, mode, acls }, Vec::<Extent>::new());
        let id = match kind {
            Kind::File(file) => {
                extents.extend(then.extents.from(old.id, file, 0).map(|(.., extent)| extent));
                let File { crc, is_crc_unknown, original, options, .. } = *file;
                let empty = File { crc, is_crc_unknown, original, ..File::new(options) };
                let contents = Contents { file: empty, extents: extents.clone() };
                self.namespace.create_file(place, attributes, contents, modified.to_ms())
            }
            kind => {
                let kind =
                    if old.is_directory() { Kind::Directory(Directory::default()) } else { kind.clone() };
                self.namespace.create(place.clone(), attributes, kind, modified.to_ms())
            }
        };
        self.namespace.put(id, &Node { modified, ..self.namespace.known(id) });
        for extent in &extents {
            self.chunks.share(extent.chunk, id, extent.length);
        }
        self.note_like(old, id);
        // A class belongs to the location, not to the snapshot.
        if let Some(entry) = place.existing {
            self.inherit_class(self.namespace.file_at(entry), id);
        }
        // A file that was moved elsewhere may have been given a class for its new location.
        if self.is_discarded(old.id) {
            self.copy_class(old.id, id);
        }
        self.inherit_stored(old.id, id);
        self.inherit_floor(old.id, id);
        self.raise_targets(id, &extents, events);
        id
    }

    fn note_like(&mut self, old: &Seen<'_>, id: FileId) {
        for (name, value) in old.notes() {
            self.namespace.notes.insert(&[key(id.0), name].concat(), value);
        }
    }
}
