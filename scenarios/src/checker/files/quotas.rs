//! Checks that usage exceeds a limit only by acknowledged data, within the documented bound, and that each
//! logged refusal is justified (invariant 66).
//!
//! The checker replays the log, because a master can apply several records in one step. It takes the usage
//! from the counters, which invariant 65 checks.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::error::QuotaViolation;
use cairn_core::id::{ChunkId, FileId};
use cairn_core::master::Master;
use cairn_core::master::catalog::Catalog;
use cairn_core::master::command::{Change, Command};
use cairn_core::message::{Edit, FileStatus, MasterRequest, QuotaLimits, StandbyAction};

use crate::cluster::masters::{Records, replayable};
use crate::cluster::{Cluster, Exemption, root};
use crate::violation::Violations;

const NAME: &str = "overshoot";

/// What one mount may have queued under a delegation, in bytes and in inodes.
const ALLOWANCE: [u64; 2] = [68 << 20, 10_000];
/// What the buffered writes of all mounts together may add to a byte limit.
const BUFFERED_OVERSHOOT: u64 = 68 << 20;
const RESOURCES: [&str; 2] = ["bytes", "inodes"];

/// The open tails, by file.
type Tails = BTreeMap<FileId, ChunkId>;

/// What the checker knows about a limited directory.
struct LimitedDirectory {
    limits: QuotaLimits,
    /// Bytes and inodes.
    used: [u64; 2],
    /// While no byte is free: the tails that were open in the tree when it became full.
    tails: Option<BTreeSet<ChunkId>>,
    /// What each holder of delegations has added beyond the limits.
    delegated: BTreeMap<FileId, [u64; 2]>,
    /// What the steps of an unfinished restore have added.
    restored: [i64; 2],
}

pub fn check(cluster: &Cluster, violations: &Violations) {
    let applied_by = |name: &String| cluster.inspect_master(name, Master::applied_index);
    let Some(applied) = cluster.masters().iter().filter_map(applied_by).max() else {
        return violations.add(NAME, "all masters are down");
    };
    // A master that received a checkpoint has no log before it.
    let mut records = Records::new();
    cluster.masters().iter().for_each(|name| records.append(&mut cluster.records(name)));
    let mut replay = Replay::default();
    for (index, (op, payload)) in replayable(records, applied) {
        let Ok(command) = Command::decode(op, &payload) else {
            return violations.add(NAME, format!("record {index} cannot be decoded"));
        };
        if let Err(text) = replay.apply(cluster, &command) {
            let mut change = format!("{:?}", command.change);
            change.truncate(change.floor_char_boundary(300));
            return violations.add(NAME, format!("record {index} {text}: {change}"));
        }
    }
}

#[derive(Default)]
struct Replay {
    catalog: Catalog,
    limited: BTreeMap<FileId, LimitedDirectory>,
}

impl Replay {
    fn apply(&mut self, cluster: &Cluster, command: &Command) -> Result<(), String> {
        let catalog = &mut self.catalog;
        let is_retry =
            command.origin.is_some_and(|(client, request)| catalog.outcome_of(client, request).is_some());
        let open_tails: Tails =
            if self.limited.is_empty() { Tails::new() } else { catalog.open_tails().collect() };
        let refusal = catalog.apply(command).reply.err().and_then(|error| error.quota_violation());
        if let Some(refusal) = refusal.filter(|refusal| !is_retry && !self.justifies(refusal)) {
            return Err(format!("was refused with {refusal:?}, which matches no exceeded limit"));
        }
        let catalog = &self.catalog;
        let mut before = std::mem::take(&mut self.limited);
        for (directory, limits) in catalog.quota_limits() {
            // The limits of a directory in the trash do not apply.
            let is_live = |_: &_| catalog.stat_file(&root(), directory).is_ok();
            let Some(usage) = catalog.counters(directory).filter(is_live) else { continue };
            let used = [usage.bytes, usage.inodes()];
            let new = || LimitedDirectory {
                limits,
                used,
                tails: None,
                delegated: BTreeMap::new(),
                restored: [0; 2],
            };
            let mut limited =
                before.remove(&directory).filter(|known| known.limits == limits).unwrap_or_else(new);
            limited.advance(cluster, catalog, directory, used, &command.change, &open_tails).map_err(
                |text| {
                    format!(
                        "has brought {} {text}",
                        catalog.path_of(directory).unwrap_or_else(|| directory.to_string())
                    )
                },
            )?;
            self.limited.insert(directory, limited);
        }
        Ok(())
    }

    /// Returns whether a refusal quotes a real limit and the real usage, and needs more than is free.
    fn justifies(&self, refusal: &QuotaViolation) -> bool {
        let matches_refusal = |LimitedDirectory { limits, used, .. }: &LimitedDirectory| {
            [(limits.bytes, used[0]), (limits.inodes, used[1])].contains(&(Some(refusal.limit), refusal.used))
                || limits.snapshots == Some(refusal.limit)
        };
        refusal.needs > 0
            && refusal.used + refusal.needs > refusal.limit
            && self.limited.values().any(matches_refusal)
    }
}

impl LimitedDirectory {
    /// Checks the usage after a record. `open_tails` has the tails from before it.
    fn advance(
        &mut self,
        cluster: &Cluster,
        catalog: &Catalog,
        directory: FileId,
        used: [u64; 2],
        change: &Change,
        open_tails: &Tails,
    ) -> Result<(), String> {
        if matches!(change, Change::ContinueRestore { .. }) {
            // No request can see the usage between two steps, so all steps count as one change.
            let is_hidden =
                |path| catalog.check_read_against_restore(&MasterRequest::Usage { path }).is_err();
            if catalog.path_of(directory).is_some_and(is_hidden) {
                self.restored = [0, 1].map(|at| self.restored[at] + used[at] as i64 - self.used[at] as i64);
                self.used = used;
                return Ok(());
            }
            let restored = std::mem::take(&mut self.restored);
            self.used = [0, 1].map(|at| self.used[at].saturating_add_signed(-restored[at]));
        }
        let tail = |file: &FileStatus| catalog.tail(file.node).map(|(chunk, ..)| chunk);
        for (resource, limit) in [self.limits.bytes, self.limits.inodes].into_iter().enumerate() {
            let Some(limit) = limit else { continue };
            let excess = used[resource].saturating_sub(limit.max(self.used[resource]));
            if used[resource] < limit {
                self.delegated.values_mut().for_each(|added| added[resource] = 0);
            }
            if excess == 0 {
                continue;
            }
            let allowed = if let Change::Changes { holder, .. } = change {
                let added = &mut self.delegated.entry(*holder).or_default()[resource];
                ALLOWANCE[resource].saturating_sub(std::mem::replace(added, *added + excess))
            } else if let Some(standby) = rolled_back_standby(catalog, change) {
                cluster.count_exemption(Exemption::StandbyRollback);
                catalog.counters(standby).map_or(0, |usage| [usage.bytes, usage.inodes()][resource])
            } else if let Change::ChangeVersions { path, changes, .. } = change {
                // A marker brings its key's history directories, and a predecessor returns to a subdirectory.
                let is_bucket_or_above = catalog.path_of(directory).is_some_and(|own| path.starts_with(&own));
                let inodes = changes.iter().map(|change| 2 + change.key.split('/').count() as u64).sum();
                [if is_bucket_or_above { 0 } else { excess }, inodes][resource]
            } else if resource == 0 && is_buffered(change) {
                (limit + BUFFERED_OVERSHOOT).saturating_sub(limit.max(self.used[resource]))
            } else if resource == 0 {
                let is_excused =
                    |chunk: &ChunkId| self.tails.as_ref().is_none_or(|tails| tails.contains(chunk));
                let is_sealed = |file: &&FileStatus| {
                    open_tails
                        .get(&file.node)
                        .is_some_and(|chunk| tail(file) != Some(*chunk) && is_excused(chunk))
                };
                files_below(catalog, directory).iter().filter(is_sealed).map(|file| file.chunk_bytes).sum()
            } else {
                0
            };
            if excess > allowed {
                let from = self.used[resource];
                let to = used[resource];
                let resource_name = RESOURCES[resource];
                return Err(format!(
                    "from {from} to {to} {resource_name}, but its limit is {limit}, and tails and mounts explain {allowed} more"
                ));
            }
        }
        self.used = used;
        if self.limits.bytes.is_none_or(|limit| used[0] < limit) {
            self.tails = None;
        } else if self.tails.is_none() {
            self.tails = Some(files_below(catalog, directory).iter().filter_map(tail).collect());
        }
        Ok(())
    }
}

/// Returns the standby that this record may have returned to a snapshot.
fn rolled_back_standby(catalog: &Catalog, change: &Change) -> Option<FileId> {
    use StandbyAction::{Begin, Promote, PromoteIfComplete};
    let Change::Standby { path, action: Begin { .. } | Promote | PromoteIfComplete, .. } = change else {
        return None;
    };
    catalog.stat(&root(), path).ok().map(|status| status.node)
}

fn is_buffered(change: &Change) -> bool {
    matches!(change, Change::Edit { edits, .. } if edits.iter().any(|edit| matches!(edit, Edit::Admit { is_buffered: true, .. })))
}

/// Returns the files below a directory, once for each name.
fn files_below(catalog: &Catalog, directory: FileId) -> Vec<FileStatus> {
    let expand =
        |entry: FileStatus| if entry.directory { files_below(catalog, entry.node) } else { vec![entry] };
    catalog.children(directory).into_iter().flat_map(expand).collect()
}
