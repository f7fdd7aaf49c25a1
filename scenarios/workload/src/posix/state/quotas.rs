//! Directory usage and quotas in the POSIX workload's model. Usage is found by walking the tree, and a change
//! is judged by comparing the states before and after it, so no kind of operation has a rule of its own.

use std::collections::{BTreeMap, BTreeSet};

use super::{Kind, Node, RejectionReason, State};
use crate::posix::Limits;

/// The limits of a directory.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quota {
    /// Identifies the directory, even across a snapshot restore.
    key: u32,
    pub limits: Limits,
}

/// What the quotas say about a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaVerdict {
    /// It must not be refused.
    Fits,
    /// Either answer is right, because it depends on how much of a tail is sealed.
    Uncertain,
    /// It must be refused.
    Exceeds,
}

/// The totals of a directory, as `du` reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub bytes: u64,
    pub files: u64,
    pub directories: u64,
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

impl Node {
    /// Returns the length that is in the master's log, which lacks the bytes of an open tail.
    fn logged_length(&self) -> Bounds {
        let Kind::File { contents, may_have_tail } = &self.kind else { return [0; 2] };
        [if *may_have_tail { 0 } else { contents.min_length() as i64 }, contents.max_length() as i64]
    }

    fn has_tail(&self) -> bool {
        matches!(self.kind, Kind::File { may_have_tail: true, .. })
    }
}

/// The names below one directory.
struct Subtree<'a> {
    state: &'a State,
    top: &'a str,
    /// The number of names of each node.
    names: BTreeMap<u32, i64>,
}

impl<'a> Subtree<'a> {
    fn of(state: &'a State, top: &'a str) -> Subtree<'a> {
        let mut names = BTreeMap::new();
        state
            .below(top)
            .filter(|(path, _)| *path != top)
            .for_each(|(_, id)| *names.entry(id).or_default() += 1);
        Subtree { state, top, names }
    }

    fn count(&self, id: u32) -> i64 {
        self.names.get(&id).copied().unwrap_or(0)
    }

    fn length(&self, id: u32) -> Bounds {
        self.state.nodes.get(&id).map_or([0; 2], Node::logged_length)
    }

    fn bytes(&self) -> Bounds {
        [0, 1].map(|bound| self.names.iter().map(|(id, count)| count * self.length(*id)[bound]).sum())
    }

    fn inodes(&self) -> usize {
        self.names.values().sum::<i64>() as usize
    }

    fn snapshots(&self) -> usize {
        self.state
            .below(self.top)
            .filter_map(|(_, id)| self.state.nodes[&id].snapshots())
            .map(BTreeMap::len)
            .sum()
    }

    /// Returns the net growth in bytes since `before`.
    fn growth(&self, before: &Subtree<'_>) -> Bounds {
        let mut growth = [0; 2];
        for id in self.names.keys().chain(before.names.keys()).copied().collect::<BTreeSet<u32>>() {
            let (old, new) = (before.length(id), self.length(id));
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
    /// Returns the limited directories.
    pub fn quotas(&self) -> impl Iterator<Item = (&str, Quota)> {
        self.names.iter().filter_map(|(path, id)| Some((path.as_str(), self.nodes[id].quota?)))
    }

    pub(super) fn set_limits(&mut self, directory: &str, limits: Limits) -> Result<(), RejectionReason> {
        self.last_id += 1;
        let key = self.last_id;
        let node = self
            .node_mut(directory)
            .filter(|node| node.is_directory())
            .ok_or("there is no such directory")?;
        node.quota = (limits != Limits::default()).then_some(Quota { key, limits });
        Ok(())
    }

    /// Returns the totals below a directory, if all lengths are certain.
    pub fn totals(&self, directory: &str) -> Option<Totals> {
        let mut totals = Totals::default();
        for (_, id) in self.below(directory).filter(|(path, _)| *path != directory) {
            let node = &self.nodes[&id];
            *(if node.is_directory() { &mut totals.directories } else { &mut totals.files }) += 1;
            totals.bytes +=
                node.contents().map_or(Some(0), |contents| Some(contents.known()?.len() as u64))?;
        }
        Some(totals)
    }

    /// Turns headroom into limits: adds what the directory uses now.
    pub fn limits_with_headroom(&self, directory: &str, headroom: [Option<i32>; 3]) -> Limits {
        let tree = Subtree::of(self, directory);
        let used = [tree.bytes()[1], tree.inodes() as i64, tree.snapshots() as i64];
        let [bytes, inodes, snapshots] =
            [0, 1, 2].map(|kind| headroom[kind].map(|room| (used[kind] + i64::from(room)).max(1) as u64));
        Limits { bytes, inodes, snapshots }
    }

    /// Judges the change from this state to `after`. The snapshot limit applies only if `takes_snapshot`.
    pub fn quota_verdict_for_change(&self, after: &State, takes_snapshot: bool) -> QuotaVerdict {
        let verdict_of = |(top, Quota { key, limits }): (&str, Quota)| {
            // A directory that returns from the trash has not grown.
            let (old_path, _) = self.quotas().find(|(_, quota)| quota.key == key)?;
            let (old, new) = (Subtree::of(self, old_path), Subtree::of(after, top));
            let brings_tail = |id: &u32| new.count(*id) > old.count(*id) && after.nodes[id].has_tail();
            let is_full =
                limits.bytes.is_some_and(|limit| old.bytes()[1].max(new.bytes()[1]) >= limit as i64);
            [
                verdict(limits.bytes, new.growth(&old), new.bytes()),
                exact_verdict(limits.inodes, old.inodes(), new.inodes()),
                if takes_snapshot {
                    exact_verdict(limits.snapshots, old.snapshots(), new.snapshots())
                } else {
                    QuotaVerdict::Fits
                },
                if is_full && new.names.keys().any(brings_tail) {
                    QuotaVerdict::Uncertain
                } else {
                    QuotaVerdict::Fits
                },
            ]
            .into_iter()
            .max()
        };
        after.quotas().filter_map(verdict_of).max().unwrap_or(QuotaVerdict::Fits)
    }

    /// Judges an append, which needs a free byte unless the file's tail is already open.
    pub fn quota_verdict_for_append(&self, file: &str) -> QuotaVerdict {
        let Some(id) = self.id(file) else { return QuotaVerdict::Fits };
        let verdict_of = |(top, quota): (&str, Quota)| {
            let tree = Subtree::of(self, top);
            let limit = if tree.count(id) > 0 { quota.limits.bytes } else { None };
            verdict(limit, [i64::from(!self.nodes[&id].has_tail()), 1], tree.bytes().map(|used| used + 1))
        };
        self.quotas().map(verdict_of).max().unwrap_or(QuotaVerdict::Fits)
    }

    /// Judges a new length of a file whose tail, if it had one, is sealed.
    pub fn quota_verdict_for_length(&self, file: &str, from: u64, to: u64) -> QuotaVerdict {
        if to <= from {
            return QuotaVerdict::Fits;
        }
        let Some(id) = self.id(file) else { return QuotaVerdict::Fits };
        if self.link_count(file) == 0 {
            // The quotas at its last path apply, which the model does not remember.
            let has_quotas = self.nodes.values().any(|node| node.quota.is_some());
            return if has_quotas { QuotaVerdict::Uncertain } else { QuotaVerdict::Fits };
        }
        let verdict_of = |(top, quota): (&str, Quota)| {
            let mut tree = Subtree::of(self, top);
            let names = tree.names.remove(&id).unwrap_or(0);
            let after = tree.bytes().map(|others| others + names * to as i64);
            verdict(quota.limits.bytes, [names * (to - from) as i64; 2], after)
        };
        self.quotas().map(verdict_of).max().unwrap_or(QuotaVerdict::Fits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::Content;
    use crate::posix::{EmptyNode, PosixOp};

    fn store(path: &str, length: u32) -> PosixOp {
        PosixOp::Store { path: path.into(), content: Content { number: 1, length }, replace: true }
    }

    fn rename(from: &str, to: &str) -> PosixOp {
        PosixOp::Rename { from: from.into(), to: to.into(), replace: true }
    }

    /// Returns a state in which `/d` has 100 bytes in one name, and room for `bytes` and one more name.
    fn limited(bytes: i32) -> State {
        let mut state = State::default();
        let quota =
            PosixOp::Quota { directory: "/d".into(), bytes: Some(bytes), inodes: Some(1), snapshots: None };
        let directory = PosixOp::Make { path: "/d".into(), what: EmptyNode::Directory };
        for posix_op in [directory, store("/d/f", 100), store("/g", 150), quota] {
            state.apply(&posix_op).unwrap();
        }
        state
    }

    fn verdict_for(state: &State, posix_op: &PosixOp) -> QuotaVerdict {
        let mut after = state.clone();
        after.apply(posix_op).unwrap();
        state.quota_verdict_for_change(&after, false)
    }

    #[test]
    fn only_net_growth_beyond_the_limit_is_refused() {
        let link = PosixOp::Link { file: "/d/f".into(), to: "/d/h".into() };
        let exchange = PosixOp::Exchange { first: "/g".into(), second: "/d/f".into() };
        for (posix_op, needs) in
            [(store("/d/g", 10), 10), (rename("/g", "/d/f"), 50), (exchange, 50), (link, 100)]
        {
            assert_eq!(verdict_for(&limited(needs), &posix_op), QuotaVerdict::Fits, "{posix_op:?}");
            assert_eq!(verdict_for(&limited(needs - 1), &posix_op), QuotaVerdict::Exceeds, "{posix_op:?}");
        }
        for posix_op in [store("/d/f", 100), rename("/d/f", "/d/g"), rename("/d", "/e"), store("/d/empty", 0)]
        {
            assert_eq!(verdict_for(&limited(-50), &posix_op), QuotaVerdict::Fits, "{posix_op:?}");
        }
        let mut full = limited(1_000);
        full.apply(&store("/d/g", 1)).unwrap();
        assert_eq!(verdict_for(&full, &store("/d/h", 0)), QuotaVerdict::Exceeds);
    }

    #[test]
    fn each_name_of_a_growing_file_is_charged() {
        let mut state = limited(120);
        state.apply(&PosixOp::Link { file: "/d/f".into(), to: "/d/h".into() }).unwrap();
        assert_eq!(state.totals("/d"), Some(Totals { bytes: 200, files: 2, directories: 0 }));
        assert_eq!(state.quota_verdict_for_length("/d/f", 100, 110), QuotaVerdict::Fits);
        assert_eq!(state.quota_verdict_for_length("/d/f", 100, 111), QuotaVerdict::Exceeds);
        assert_eq!(state.quota_verdict_for_length("/g", 150, 10_000), QuotaVerdict::Fits);
    }

    #[test]
    fn open_tail_makes_the_verdict_uncertain() {
        assert_eq!(limited(1).quota_verdict_for_append("/d/f"), QuotaVerdict::Fits);
        let mut state = limited(0);
        assert_eq!(state.quota_verdict_for_append("/d/f"), QuotaVerdict::Exceeds);
        state.set_growing("/d/f", true);
        assert_eq!(state.quota_verdict_for_append("/d/f"), QuotaVerdict::Uncertain);
        assert_eq!(verdict_for(&state, &store("/d/g", 10)), QuotaVerdict::Uncertain);
        assert_eq!(verdict_for(&state, &rename("/d/f", "/d/g")), QuotaVerdict::Fits);
    }
}
