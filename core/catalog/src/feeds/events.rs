//! Turns the namespace's journal of one change into events, for each feed above the changed names.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::Catalog;
use crate::apply::Plan;
use crate::names::namespace::journal::{Name, NodeChange};
use cairn_core_types::id::FileId;
use cairn_core_types::message::FeedEventKind as Kind;
use cairn_core_types::message::HISTORY_DIRECTORY;
use cairn_core_types::time::UnixMs;

/// One change visits at most this many hard links. Beyond that, the feeds above the file report a rescan.
const MAX_LINKS_VISITED: usize = 2_000;

/// The path of one name in each feed that contains it.
type PathsByFeed = BTreeMap<FileId, String>;

/// How a change is reported.
pub(crate) enum Recording {
    Nothing,
    Journal,
    /// These trees change in ways that single events cannot describe.
    Rescan(Vec<FileId>),
}

impl Catalog {
    /// Called before `plan` is committed.
    pub(crate) fn begin_feed_events(&mut self, plan: &Plan<'_>) -> Recording {
        match plan {
            _ if self.feeds.is_empty() => Recording::Nothing,
            // Each step is a change of its own.
            Plan::Steps(_) | Plan::ChangeVersions(..) => Recording::Nothing,
            // The last step of a large restore reports all of it.
            Plan::ContinueRestore(_) => Recording::Nothing,
            Plan::Exchange(renames) => Recording::Rescan(renames.iter().map(|rename| rename.node).collect()),
            Plan::RestoreSnapshot(restore) => Recording::Rescan(Vec::from([restore.top()])),
            Plan::Standby(plan) if !plan.creates_directory() => {
                Recording::Rescan(Vec::from_iter(plan.republished()))
            }
            _ => self.begin_journal(),
        }
    }

    /// Starts to note the changes of nodes, if any feed may report them.
    pub(crate) fn begin_journal(&mut self) -> Recording {
        // A journal is open for the inner change of `MakeUnnamed`, whose name never becomes visible.
        if self.feeds.is_empty() || self.namespace.journal.0.is_some() {
            return Recording::Nothing;
        }
        self.namespace.journal.0 = Some(Vec::new());
        Recording::Journal
    }

    pub(crate) fn finish_feed_events(&mut self, recording: Recording, at: UnixMs) {
        match recording {
            Recording::Nothing => {}
            Recording::Rescan(trees) => trees.into_iter().for_each(|top| self.report_rescan(top, at)),
            Recording::Journal => {
                let changes = self.namespace.journal.0.take().unwrap_or_default();
                self.report_changes(&changes, at);
            }
        }
    }

    fn report_rescan(&mut self, top: FileId, at: UnixMs) {
        let mut paths = self.paths_of_node(top);
        let below = self.feeds.0.keys().filter(|directory| self.is_below(**directory, top));
        paths.extend(below.map(|directory| (*directory, String::new())));
        self.report(paths, Kind::Rescan, at);
    }

    /// No change moves both a name and a directory above it, so the directories still have the paths that
    /// they had.
    fn report_changes(&mut self, changes: &[(FileId, NodeChange)], at: UnixMs) {
        // A node that is detached and attached is renamed, unless it was attached first: then it never was
        // visible.
        let mut first_moves: BTreeMap<FileId, &NodeChange> = BTreeMap::new();
        let mut moved_twice = BTreeSet::new();
        for (node, change) in changes {
            if matches!(change, NodeChange::Attached { .. } | NodeChange::Detached { .. })
                && !core::ptr::eq(*first_moves.entry(*node).or_insert(change), change)
            {
                moved_twice.insert(*node);
            }
        }
        let mut reported = BTreeSet::new();
        let mut link_budget = MAX_LINKS_VISITED;
        let mut overflowed = PathsByFeed::new();
        for (node, change) in changes {
            match (change, first_moves.get(node), moved_twice.contains(node)) {
                (NodeChange::Attached { to, has_entries }, Some(NodeChange::Detached { from }), _) => {
                    self.report_arrival(self.paths_of(from), to, *has_entries, at);
                }
                (NodeChange::Attached { .. } | NodeChange::Detached { .. }, _, true) => {}
                (NodeChange::Attached { to, has_entries }, ..) => {
                    self.report_arrival(PathsByFeed::new(), to, *has_entries, at);
                }
                (NodeChange::Detached { from }, ..) => self.report(self.paths_of(from), Kind::Delete, at),
                // The event of its new name already makes a consumer examine it.
                (_, Some(_), _) => {}
                (NodeChange::Written | NodeChange::AttributesSet, ..) => {
                    let is_write = matches!(change, NodeChange::Written);
                    if reported.insert((*node, is_write)) {
                        let kind = if is_write { Kind::Write } else { Kind::Attributes };
                        if !self.report_for_each_name(*node, kind, &mut link_budget, at) {
                            overflowed.extend(self.feeds_above(*node).map(|feed| (feed, String::new())));
                        }
                    }
                }
            }
        }
        self.report(overflowed, Kind::Rescan, at);
    }

    /// Reports a name that is new, or was at `old_paths`.
    fn report_arrival(&mut self, mut old_paths: PathsByFeed, to: &Name, has_entries: bool, at: UnixMs) {
        for (directory, path) in self.paths_of(to) {
            let Some(feed) = self.feeds.0.get_mut(&directory) else { continue };
            if let Some(old_path) = old_paths.remove(&directory) {
                feed.push(at, Kind::Rename, &path, &old_path);
                continue;
            }
            feed.push(at, Kind::Create, &path, "");
            if has_entries {
                feed.push(at, Kind::Rescan, &path, "");
            }
        }
        self.report(old_paths, Kind::Delete, at);
    }

    /// Returns `false`, having reported nothing, if the file has more links than `link_budget`.
    fn report_for_each_name(
        &mut self,
        file: FileId,
        kind: Kind,
        link_budget: &mut usize,
        at: UnixMs,
    ) -> bool {
        let links: Vec<FileId> = self.namespace.links_of(file).take(*link_budget + 1).collect();
        let Some(remaining) = link_budget.checked_sub(links.len()) else { return false };
        *link_budget = remaining;
        for name in links.into_iter().chain([file]) {
            // The attributes of a standby belong to its working tree too.
            if !self.standbys.contains(name) {
                self.report(self.paths_of_node(name), kind, at);
            }
        }
        true
    }

    /// Returns the feeds that contain any name of a file.
    pub(super) fn feeds_above(&self, file: FileId) -> impl Iterator<Item = FileId> {
        let parents = self.namespace.node(file).map(|node| self.namespace.parents_of(file, &node));
        let starts = parents.iter().flat_map(|parents| parents.keys()).map(|parent| (*parent, ())).collect();
        let ancestors = self.namespace.sum_upwards(starts, |(), ()| ());
        ancestors.into_iter().map(|(directory, ..)| directory).filter(|id| self.feeds.0.contains_key(id))
    }

    fn report(&mut self, paths: PathsByFeed, kind: Kind, at: UnixMs) {
        for (directory, path) in paths {
            if let Some(feed) = self.feeds.0.get_mut(&directory) {
                feed.push(at, kind, &path, "");
            }
        }
    }

    fn paths_of_node(&self, id: FileId) -> PathsByFeed {
        let Some(node) = self.namespace.node(id) else { return PathsByFeed::new() };
        let mut paths = self.paths_of(&Name { parent: node.parent, name: node.name });
        if self.feeds.0.contains_key(&id) && !self.is_in_working_tree(id) {
            paths.insert(id, String::new());
        }
        paths
    }

    /// Returns no path for a name in the working tree of a standby or the history of a bucket, which readers do not see.
    fn paths_of(&self, name: &Name) -> PathsByFeed {
        let mut paths = PathsByFeed::new();
        let mut names: Vec<Arc<str>> = Vec::from([name.name.clone()]);
        let mut directory = name.parent;
        while let Some(node) = self.namespace.node(directory) {
            let is_history = self.buckets.contains(directory)
                && names.last().is_some_and(|name| &**name == HISTORY_DIRECTORY);
            if self.standbys.contains(directory) || is_history {
                return PathsByFeed::new();
            }
            if self.feeds.0.contains_key(&directory) {
                paths.insert(directory, Vec::from_iter(names.iter().rev().map(|name| &**name)).join("/"));
            }
            names.push(node.name);
            directory = node.parent;
        }
        paths
    }
}
