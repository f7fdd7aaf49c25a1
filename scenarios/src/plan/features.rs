//! The features that a run can use, and the optional phases at its end. `weights.rs` draws them.

use std::collections::BTreeSet;

use cairn_core::config::MasterConfig;
use serde::{Deserialize, Serialize};

use super::Plan;
use crate::plan::profile::Profile;
use crate::plan::{Fault, Target};
use crate::workload::appending::is_log;
use crate::workload::file_system::{Attempt, Call};
use crate::workload::operation::Operation;

/// A property of the cluster or of its workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    OneMaster,
    ThreeMasters,
    FiveMasters,
    /// Chunkservers require access tokens.
    Secure,
    /// The users are not root.
    OrdinaryUsers,
    ErasureCoding,
    DefaultMounts,
    WriteBackMounts,
    Snapshots,
    SnapshotSchedules,
    /// A compactor runs while the users work.
    Compaction,
    NearlyFullDisks,
    /// Disks of several media, and changing replication targets.
    StorageClasses,
    Locks,
    AppendLogs,
    /// Users make the attempts of the file system's model.
    PosixWorkload,
    /// Directories have limits, which change while the users work.
    Quotas,
    /// Several users share files through POSIX ACLs.
    Acls,
    /// The log begins at the previous feature level, and the masters recount all files when it rises.
    Upgrade,
    StaleReads,
    /// Users on several hosts write to one file.
    SharedFile,
    /// The servers and clients have the default timeouts, which are far longer than those of other runs.
    ShippedTimeouts,
    /// The attempts include mirrors.
    Mirror,
    /// The disks are encrypted. A secure cluster requires that.
    Encryption,
    /// The attempts make some of their directories versioned buckets.
    Versioning,
}

impl Feature {
    /// All features, with their names in reports.
    pub const EACH: [(Feature, &str); 25] = [
        (Feature::OneMaster, "one-master"),
        (Feature::ThreeMasters, "three-masters"),
        (Feature::FiveMasters, "five-masters"),
        (Feature::Secure, "secure"),
        (Feature::OrdinaryUsers, "ordinary-users"),
        (Feature::ErasureCoding, "erasure-coding"),
        (Feature::DefaultMounts, "default-mounts"),
        (Feature::WriteBackMounts, "write-back-mounts"),
        (Feature::Snapshots, "snapshots"),
        (Feature::SnapshotSchedules, "snapshot-schedules"),
        (Feature::Compaction, "compaction"),
        (Feature::NearlyFullDisks, "nearly-full-disks"),
        (Feature::StorageClasses, "storage-classes"),
        (Feature::Locks, "locks"),
        (Feature::AppendLogs, "append-logs"),
        (Feature::PosixWorkload, "posix-workload"),
        (Feature::Quotas, "quotas"),
        (Feature::Acls, "acls"),
        (Feature::Upgrade, "upgrade"),
        (Feature::StaleReads, "stale-reads"),
        (Feature::SharedFile, "shared-file"),
        (Feature::ShippedTimeouts, "shipped-timeouts"),
        (Feature::Mirror, "mirror"),
        (Feature::Encryption, "encryption"),
        (Feature::Versioning, "versioning"),
    ];
}

/// A scenario that runs after the faults. Those without a description are named after their checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Two or three servers are replaced by blank ones at once: see [`crate::checker::stripes::losses`].
    StripeLosses,
    /// The cluster loses and drains servers, and its racks change: see
    /// [`crate::checker::stripes::shrinking`].
    Shrinking,
    /// One server is very slow: see [`crate::checker::slow_server`].
    SlowServer,
    /// An operator runs `--accept-backup` on the minority side of a partition.
    SplitBrain,
    Survivors,
    ExcessDamage,
    /// A standby loses all replicas of a chunk.
    LostStandby,
    Forbidden,
    Compaction,
    EndMarker,
    Held,
    /// Does nothing. Plans of release 0.3 name it, and the file system's model has taken over its checks.
    Permissions,
    SlowWriter,
    Full,
    Trash,
    Drain,
    OlderLog,
}

impl Phase {
    /// Returns whether a full-size plan has the phase without listing it.
    fn is_routine(self) -> bool {
        use Phase::*;
        matches!(
            self,
            Compaction | EndMarker | Held | Permissions | SlowWriter | Full | Trash | Drain | OlderLog
        )
    }

    pub(super) fn loses_two_servers(self) -> bool {
        matches!(self, Phase::StripeLosses | Phase::Shrinking)
    }
}

impl Plan {
    /// Returns whether the run ends with this phase.
    pub fn has_phase(&self, phase: Phase) -> bool {
        match (&self.phases, phase) {
            _ if phase.is_routine() && !self.small => true,
            (Some(phases), _) => phases.contains(&phase),
            (None, Phase::StripeLosses | Phase::Shrinking) => self.profile == Profile::Cold,
            (None, Phase::SlowServer) => self.profile == Profile::Slow,
            (None, _) => false,
        }
    }

    /// Returns whether all nodes go down at once after healing. Most phases belong to that part of a run. Two
    /// thirds of the other small plans rely on the crash-recovery checks instead.
    pub(crate) fn has_full_restart(&self) -> bool {
        let needs_restart = |phase: &Phase| phase.is_routine() || *phase == Phase::SlowServer;
        !self.small || self.seed.is_multiple_of(3) || self.phases.iter().flatten().any(needs_restart)
    }

    /// Returns whether mounts may use write-back mode. A master whose clock jumps expires holders that
    /// correctly consider their delegations valid.
    pub(crate) fn allows_write_back(&self) -> bool {
        !self.has_fault(
            |fault| matches!(fault, Fault::Jump { target, .. } if target.is_master() || *target == Target::Cued),
        )
    }

    fn has_fault(&self, predicate: impl Fn(&Fault) -> bool) -> bool {
        self.injections.iter().any(|injection| predicate(&injection.fault))
    }

    fn has_operation(&self, predicate: impl Fn(&Operation) -> bool) -> bool {
        self.users.iter().flatten().any(|step| predicate(&step.operation))
    }

    fn has_attempt(&self, predicate: impl Fn(&Attempt) -> bool) -> bool {
        self.has_operation(|operation| operation.attempt().is_some_and(|attempt| predicate(&attempt)))
    }

    /// Returns the features that the plan uses. They are derived from its contents, so they stay correct when
    /// the plan is edited or shrunk.
    pub fn features(&self) -> BTreeSet<Feature> {
        Feature::EACH.into_iter().map(|(feature, _)| feature).filter(|feature| self.uses(*feature)).collect()
    }

    fn uses(&self, feature: Feature) -> bool {
        let has_mount = |is_write_back: bool| {
            let is_wanted = |mode: &bool| (*mode && self.allows_write_back()) == is_write_back;
            self.has_fault(
                |fault| matches!(fault, Fault::Mounts { write_back } if write_back.iter().any(is_wanted)),
            )
        };
        match feature {
            Feature::OneMaster => self.shape.masters == 1,
            Feature::ThreeMasters => self.shape.masters == 3,
            Feature::FiveMasters => self.shape.masters == 5,
            Feature::Secure => self.shape.members.is_some(),
            Feature::Encryption => self.shape.encrypted,
            Feature::OrdinaryUsers => self.ordinary_users,
            Feature::ErasureCoding => {
                self.has_fault(|fault| matches!(fault, Fault::SetClass { cold: true, .. }))
            }
            Feature::DefaultMounts => has_mount(false),
            Feature::WriteBackMounts => has_mount(true),
            Feature::Snapshots => self.has_fault(|fault| *fault == Fault::Snapshot),
            Feature::SnapshotSchedules => {
                self.has_fault(|fault| matches!(fault, Fault::KeepSnapshots { .. }))
            }
            Feature::Compaction => self.has_fault(|fault| matches!(fault, Fault::Compact { .. })),
            Feature::NearlyFullDisks => self.has_fault(|fault| matches!(fault, Fault::NearlyFull { .. })),
            Feature::StorageClasses => self.shape.servers.iter().any(|server| !server.media.is_empty()),
            Feature::Locks => self.has_fault(|fault| *fault == Fault::Locks),
            Feature::AppendLogs => self.has_operation(is_log),
            Feature::PosixWorkload => self.has_attempt(|_| true),
            Feature::Quotas => {
                self.has_operation(|operation| matches!(operation, Operation::SetQuota { .. }))
                    || self.has_attempt(|attempt| matches!(attempt.call, Call::Quota { .. }))
            }
            Feature::StaleReads => self.has_fault(|fault| *fault == Fault::StaleReads),
            Feature::SharedFile => self.has_fault(|fault| *fault == Fault::SharedFile),
            Feature::Mirror => {
                self.has_fault(|fault| *fault == Fault::Mirror)
                    || self.has_attempt(|attempt| matches!(attempt.call, Call::Mirror { .. }))
            }
            Feature::Versioning => self.has_attempt(|attempt| {
                matches!(attempt.call, Call::Versioning { .. } | Call::ChangeVersions { .. })
            }),
            Feature::ShippedTimeouts => {
                self.shape.master.heartbeat_ms == MasterConfig::default().heartbeat_ms
            }
            Feature::Upgrade => self.upgrade_ms.is_some(),
            Feature::Acls => self.has_attempt(|attempt| {
                matches!(attempt.call, Call::SetAccessAcl { .. } | Call::SetDefaultAcl { .. })
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_without_a_list_of_phases_takes_them_from_its_profile() {
        let stored = |profile| Plan { profile, phases: None, ..Plan::tiny(1) };
        assert!(stored(Profile::Cold).has_phase(Phase::Shrinking));
        assert!(stored(Profile::Slow).has_phase(Phase::SlowServer));
        assert!(!stored(Profile::All).has_phase(Phase::StripeLosses));
        assert!(!Plan { phases: Some(BTreeSet::new()), ..stored(Profile::Cold) }.has_phase(Phase::Shrinking));
    }

    #[test]
    fn small_plans_use_every_feature_and_no_feature_always() {
        let feature_sets: Vec<_> = (0..500).map(|seed| Plan::draw(seed, Profile::Small).features()).collect();
        for (feature, name) in Feature::EACH {
            let count = feature_sets.iter().filter(|features| features.contains(&feature)).count();
            assert!((1..feature_sets.len()).contains(&count), "{name} is in {count} plans");
        }
    }
}
