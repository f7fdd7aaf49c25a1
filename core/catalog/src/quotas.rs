//! Directory quotas: their limits, and the reports about them. [`growth`] enforces them.

mod admission;
pub(super) mod growth;
pub(super) mod links;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::apply::Plan;
use super::names::namespace::ROOT;
use super::names::path::Path;
use super::names::permission;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{Capacity, Identity, QuotaLimits, QuotaStatus, UsageSummary};

/// The maximum number of directories with a quota. Status requests and metrics visit all of them.
const MAX_QUOTAS: usize = 20_000;
/// The number of quotas that one page of a listing examines.
const PAGE: Limit<usize> = Limit::new("quotas.page", 1_000, 1);
/// The cluster status lists this many of the quotas that have reached this percentage.
const MAX_NEARLY_FULL: usize = 20;
const NEARLY_FULL_PERCENT: u64 = 90;

/// The limits of all directories, including those in the trash.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Quotas {
    limits: BTreeMap<FileId, QuotaLimits>,
    /// Set while a delegated step within its holder's allowance is applied.
    #[serde(skip)]
    pub(super) is_waived: bool,
}

impl Quotas {
    pub(super) fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    pub(super) fn contains(&self, directory: FileId) -> bool {
        self.limits.contains_key(&directory)
    }

    pub(super) fn set(&mut self, directory: FileId, limits: QuotaLimits) {
        if limits.is_empty() {
            self.limits.remove(&directory)
        } else {
            self.limits.insert(directory, limits)
        };
    }
}

impl Catalog {
    /// Iterates over all directories that have a quota, including those in the trash.
    pub fn quota_limits(&self) -> impl Iterator<Item = (FileId, QuotaLimits)> + '_ {
        self.quotas.limits.iter().map(|(directory, limits)| (*directory, *limits))
    }

    /// Iterates over the quotas at and above a node, innermost first.
    pub(super) fn quotas_above(&self, id: FileId) -> impl Iterator<Item = (FileId, QuotaLimits)> + '_ {
        let ancestors = self.ancestry(id).take_while(|_| !self.quotas.is_empty());
        ancestors.filter_map(|id| Some((id, *self.quotas.limits.get(&id)?)))
    }

    /// Counts the snapshots at or below a directory. Those of mirrors do not count, so that a user cannot
    /// stop a mirror.
    fn snapshots_under_quota(&self, directory: FileId) -> u64 {
        self.snapshots_below(directory)
            .filter(|(_, snapshot)| !self.is_mirror_snapshot(snapshot.name()))
            .count() as u64
    }

    pub(super) fn prepare_set_quota<'a>(
        &self,
        identity: &Identity,
        path: &str,
        new: QuotaLimits,
        merge: bool,
    ) -> Result<Plan<'a>, MasterError> {
        if !permission::is_root(identity) {
            return Err(MasterError::denied(path, Denial::SetQuota));
        }
        let (id, node) = self.namespace.find(identity, &Path::parse(path)?)?;
        node.directory().ok_or_else(|| MasterError::NotADirectory(path.into()))?;
        let old = match self.quotas.limits.get(&id) {
            Some(old) if merge => *old,
            _ => QuotaLimits::default(),
        };
        let limits = QuotaLimits {
            bytes: new.bytes.or(old.bytes),
            inodes: new.inodes.or(old.inodes),
            snapshots: new.snapshots.or(old.snapshots),
        };
        if !limits.is_empty() && !self.quotas.contains(id) && self.quotas.limits.len() >= MAX_QUOTAS {
            return Err(MasterError::InvalidArgument(format!(
                "{MAX_QUOTAS} directories have a quota, which is the maximum; clear one, or purge those in the trash"
            )));
        }
        Ok(Plan::SetQuota(id, limits))
    }

    /// Returns the state of each of `quotas` that is not in the trash, without its path.
    fn statuses(
        &self,
        quotas: impl Iterator<Item = (FileId, QuotaLimits)>,
    ) -> impl Iterator<Item = QuotaStatus> {
        // Most quotas are on siblings, such as home directories.
        let mut live_parents = BTreeMap::new();
        quotas.filter_map(move |(directory, limits)| {
            let node = self.namespace.node(directory)?;
            let is_live = directory == ROOT
                || *live_parents
                    .entry(node.parent)
                    .or_insert_with(|| self.namespace.top_of(node.parent) == Some(ROOT));
            is_live.then(|| QuotaStatus {
                path: String::new(),
                directory,
                limits,
                usage: node.directory().map(|directory| directory.below.into()).unwrap_or_default(),
                snapshots: self.snapshots_under_quota(directory),
            })
        })
    }

    /// Returns the state of all quotas outside the trash, without their paths.
    pub fn all_quotas(&self) -> Vec<QuotaStatus> {
        self.statuses(self.quota_limits()).collect()
    }

    /// Adds the path to a quota, if `identity` could find and read its directory.
    fn visible_quota(&self, identity: &Identity, status: QuotaStatus) -> Option<QuotaStatus> {
        let is_readable = |id: FileId| {
            self.namespace.node(id).is_none_or(|node| self.may_list_and_search_node(identity, &node))
        };
        self.ancestry(status.directory).all(is_readable).then(|| self.with_path(status))
    }

    fn with_path(&self, status: QuotaStatus) -> QuotaStatus {
        let path = self.path_of(status.directory).filter(|path| !path.is_empty());
        QuotaStatus { path: path.unwrap_or_else(|| "/".into()), ..status }
    }

    /// Returns the quotas that apply at `path`, innermost first. The end of the path need not exist.
    pub fn quotas_at(&self, identity: &Identity, path: &str) -> Result<Vec<QuotaStatus>, MasterError> {
        let (deepest, _) = self.namespace.deepest(identity, &Path::parse(path)?)?;
        Ok(self.statuses(self.quotas_above(deepest)).map(|status| self.with_path(status)).collect())
    }

    /// Returns one page of the quotas that `identity` may see, and where the next page starts.
    pub fn list_quotas(
        &self,
        identity: &Identity,
        after: Option<FileId>,
    ) -> (Vec<QuotaStatus>, Option<FileId>) {
        let rest =
            self.quotas.limits.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let page: Vec<_> = rest.map(|(id, limits)| (*id, *limits)).take(PAGE.get()).collect();
        let next = page.get(PAGE.get() - 1).map(|(id, _)| *id);
        (
            self.statuses(page.into_iter())
                .filter_map(|status| self.visible_quota(identity, status))
                .collect(),
            next,
        )
    }

    /// Returns the largest directories and the fullest quotas that `identity` may see.
    pub fn usage_summary(&self, identity: &Identity) -> UsageSummary {
        // The status page of a secure cluster asks as the master. It counts every directory, and removes the
        // names.
        let root = super::as_root();
        let identity = if identity.user == super::principals::MASTER { &root } else { identity };
        let mut statuses = self.all_quotas();
        let quotas = statuses.len() as u64;
        statuses.retain(|status| status.percent_used() >= NEARLY_FULL_PERCENT);
        statuses.sort_by_key(|status| Reverse(status.percent_used()));
        let visible = statuses.into_iter().filter_map(|status| self.visible_quota(identity, status));
        UsageSummary {
            counting: !self.namespace.is_counted(),
            largest: self.largest_directories(identity),
            quotas,
            nearly_full: visible.take(MAX_NEARLY_FULL).collect(),
        }
    }

    /// Returns the byte limit and the inode limit with the least room at a node. A snapshot has none.
    pub fn capacities_for(
        &self,
        identity: &Identity,
        id: FileId,
    ) -> Result<[Option<Capacity>; 2], MasterError> {
        if id.of_present() != id {
            return Ok([None; 2]);
        }
        self.check_ancestors(identity, id)?;
        Ok(self.capacities(self.namespace.locating_link(id)))
    }

    pub(super) fn capacities(&self, id: FileId) -> [Option<Capacity>; 2] {
        let mut tightest: [Option<Capacity>; 2] = [None; 2];
        for (directory, limits) in self.quotas_above(id) {
            let usage = self.counters(directory).unwrap_or_default();
            for (tightest, (limit, used)) in
                tightest.iter_mut().zip([(limits.bytes, usage.bytes), (limits.inodes, usage.inodes())])
            {
                let capacity = limit.map(|limit| Capacity { limit, used });
                *tightest = tightest.iter().copied().chain(capacity).min_by_key(Capacity::free);
            }
        }
        tightest
    }
}
