//! Usage and quotas. Usage is found by walking the tree, and a change is judged by comparing the states
//! before and after it, so no kind of call has a rule of its own.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::message::{Identity, MIRROR_SNAPSHOT_PREFIX, QuotaLimits};

use super::{Allowed, Node, NodeId, State, Tree};

/// What the quotas say about a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QuotaVerdict {
    /// It must not be refused.
    Fits,
    /// Either answer is right, because it depends on how much of a tail is sealed, or on an unfinished cycle.
    Uncertain,
    /// It must be refused.
    Exceeds,
}

/// The totals of a directory, as `du` reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::file_system) struct Totals {
    pub(in crate::file_system) bytes: u64,
    pub(in crate::file_system) files: u64,
    pub(in crate::file_system) directories: u64,
}

impl Totals {
    /// Counts everything below the top of a tree.
    pub(in crate::file_system) fn of(tree: &Tree) -> Totals {
        let mut totals = Totals::default();
        for entry in tree.values().skip(1) {
            *(if entry.node.is_directory() { &mut totals.directories } else { &mut totals.files }) += 1;
            totals.bytes += entry.node.length();
        }
        totals
    }
}

/// The least and the greatest possible value.
type Bounds = [i64; 2];

fn verdict(limit: Option<u64>, growth: Bounds, after: Bounds) -> QuotaVerdict {
    let exceeds = |bound: usize| limit.is_some_and(|limit| growth[bound] > 0 && after[bound] > limit as i64);
    match (exceeds(0), exceeds(1)) {
        (true, _) => QuotaVerdict::Exceeds,
        (_, true) => QuotaVerdict::Uncertain,
        _ => QuotaVerdict::Fits,
    }
}

fn exact_verdict(limit: Option<u64>, before: usize, after: usize) -> QuotaVerdict {
    verdict(limit, [after as i64 - before as i64; 2], [after as i64; 2])
}

fn uncertain_if(condition: bool) -> QuotaVerdict {
    if condition { QuotaVerdict::Uncertain } else { QuotaVerdict::Fits }
}

impl Node {
    /// Returns the length that is in the master's log, which lacks the bytes of an open tail.
    fn logged_length(&self) -> Bounds {
        [if self.may_have_tail() { 0 } else { self.length() as i64 }, self.length() as i64]
    }
}

/// The names below one directory.
struct Subtree<'a> {
    state: &'a State,
    top: &'a str,
    /// The number of names of each node.
    names: BTreeMap<NodeId, i64>,
}

impl<'a> Subtree<'a> {
    fn of(state: &'a State, top: &'a str) -> Subtree<'a> {
        let mut names = BTreeMap::new();
        state.below(top).skip(1).for_each(|(_, id)| *names.entry(id).or_default() += 1);
        Subtree { state, top, names }
    }

    fn count(&self, id: NodeId) -> i64 {
        self.names.get(&id).copied().unwrap_or(0)
    }

    fn length(&self, id: NodeId) -> Bounds {
        self.state.nodes.get(&id).map_or([0; 2], |node| node.logged_length())
    }

    fn bytes(&self) -> Bounds {
        [0, 1].map(|bound| self.names.iter().map(|(id, count)| count * self.length(*id)[bound]).sum())
    }

    fn inodes(&self) -> usize {
        self.names.values().sum::<i64>() as usize
    }

    /// The snapshots of mirrors do not count.
    fn snapshots(&self) -> usize {
        let all = self.state.below(self.top).filter_map(|(_, id)| self.state.snapshots.get(&id));
        all.flat_map(BTreeMap::keys).filter(|name| !name.starts_with(MIRROR_SNAPSHOT_PREFIX)).count()
    }

    /// Returns the net growth in bytes since `before`.
    fn growth(&self, before: &Subtree<'_>) -> Bounds {
        let mut growth = [0; 2];
        for id in self.names.keys().chain(before.names.keys()).copied().collect::<BTreeSet<NodeId>>() {
            let old = before.length(id);
            let new = self.length(id);
            let [low, high] = if old == new {
                // The length may be uncertain, but it is the same in both states.
                new.map(|length| (self.count(id) - before.count(id)) * length)
            } else {
                [0, 1].map(|bound| self.count(id) * new[bound] - before.count(id) * old[1 - bound])
            };
            growth = [growth[0] + low.min(high), growth[1] + low.max(high)];
        }
        growth
    }
}

impl State {
    /// Returns the limited directories, outermost first.
    pub(in crate::file_system) fn quotas(&self) -> impl Iterator<Item = (&str, QuotaLimits)> {
        self.names.iter().filter_map(|(path, id)| Some((path.as_str(), *self.quotas.get(id)?)))
    }

    pub(in crate::file_system) fn has_quotas(&self) -> bool {
        !self.quotas.is_empty()
    }

    pub(super) fn set_quota(
        &mut self,
        user: &Identity,
        path: &str,
        new: QuotaLimits,
        merges: bool,
    ) -> Allowed {
        let id = self.directory_for_root(user, path)?;
        let old = self.quotas.remove(&id).filter(|_| merges).unwrap_or_default();
        let limits = QuotaLimits {
            bytes: new.bytes.or(old.bytes),
            inodes: new.inodes.or(old.inodes),
            snapshots: new.snapshots.or(old.snapshots),
        };
        self.quotas.extend((!limits.is_empty()).then_some((id, limits)));
        Ok(())
    }

    /// Turns headroom into limits: adds what the directory uses now.
    pub(in crate::file_system) fn limits_with_headroom(
        &self,
        directory: &str,
        headroom: [Option<i32>; 3],
    ) -> QuotaLimits {
        let tree = Subtree::of(self, directory);
        let used = [tree.bytes()[1], tree.inodes() as i64, tree.snapshots() as i64];
        let [bytes, inodes, snapshots] =
            [0, 1, 2].map(|kind| headroom[kind].map(|room| (used[kind] + i64::from(room)).max(1) as u64));
        QuotaLimits { bytes, inodes, snapshots }
    }

    /// Judges the change from this state to `after`. The snapshot limit applies only if `takes_snapshot`.
    pub(super) fn quota_verdict(&self, after: &State, takes_snapshot: bool) -> QuotaVerdict {
        let verdict_of = |(top, limits): (&str, QuotaLimits)| {
            // A directory that returns from the trash has not grown.
            let old = Subtree::of(self, self.names_of(after.names[top]).next()?);
            let new = Subtree::of(after, top);
            if after.has_open_cycle_below(top) || self.has_open_cycle_below(old.top) {
                return Some(QuotaVerdict::Uncertain);
            }
            let brings_tail =
                |id: &NodeId| new.count(*id) > old.count(*id) && after.nodes[id].may_have_tail();
            let is_full =
                limits.bytes.is_some_and(|limit| old.bytes()[1].max(new.bytes()[1]) >= limit as i64);
            let snapshot_limit = limits.snapshots.filter(|_| takes_snapshot);
            let verdicts = [
                verdict(limits.bytes, new.growth(&old), new.bytes()),
                exact_verdict(limits.inodes, old.inodes(), new.inodes()),
                exact_verdict(snapshot_limit, old.snapshots(), new.snapshots()),
                uncertain_if(is_full && new.names.keys().any(brings_tail)),
            ];
            verdicts.into_iter().max()
        };
        after.quotas().filter_map(verdict_of).max().unwrap_or(QuotaVerdict::Fits)
    }

    /// Like `quota_verdict`, for a change of one file's data. If it has no name, the quotas at its last path
    /// apply, which the model does not remember.
    pub(super) fn quota_verdict_for_file(&self, after: &State, file: NodeId) -> QuotaVerdict {
        let has_grown = after.nodes[&file].length() > self.nodes[&file].length();
        match self.names_of(file).next() {
            Some(_) => self.quota_verdict(after, false),
            None => uncertain_if(has_grown && self.has_quotas()),
        }
    }

    /// Judges an append, which needs a free byte unless the file's tail is already open.
    pub(super) fn quota_verdict_for_append(&self, file: NodeId) -> QuotaVerdict {
        let verdict_of = |(top, limits): (&str, QuotaLimits)| {
            let tree = Subtree::of(self, top);
            let limit = limits.bytes.filter(|_| tree.count(file) > 0);
            if self.has_open_cycle_below(top) {
                return uncertain_if(limit.is_some());
            }
            verdict(
                limit,
                [i64::from(!self.nodes[&file].may_have_tail()), 1],
                tree.bytes().map(|used| used + 1),
            )
        };
        self.quotas().map(verdict_of).max().unwrap_or(QuotaVerdict::Fits)
    }

    /// Returns whether every quota above a standby has room for `tree` in place of its contents.
    pub(in crate::file_system) fn has_room_for_copy(&self, target: &str, tree: &Tree) -> bool {
        let old = Totals::of(&self.tree(target));
        let new = Totals::of(tree);
        let created = u64::from(self.id(target).is_none());
        self.quotas().filter(|(top, _)| super::is_within(target, top)).all(|(top, limits)| {
            let used = Totals::of(&self.tree(top));
            let inodes = used.files + used.directories - old.files - old.directories;
            let has_other_cycle =
                self.below(top).any(|(path, _)| path != target && self.standby(path).is_some());
            !has_other_cycle
                && limits.bytes.is_none_or(|limit| used.bytes - old.bytes + new.bytes <= limit)
                && limits.inodes.is_none_or(|limit| inodes + new.files + new.directories + created <= limit)
        })
    }
}
