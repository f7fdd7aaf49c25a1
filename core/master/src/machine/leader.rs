//! The state that exists only for one term of leadership.

use crate::balance::Balancer;
use crate::class_progress::AwaitedTails;
use crate::class_scan::ClassScan;
use crate::cluster::encryption::InheritedGrants;
use crate::compaction::Compaction;
use crate::delegations::Delegations;
use crate::deletion::ReplicaDeletion;
use crate::duties::Duties;
use crate::gc::GarbageCollector;
use crate::lock_queues::LockQueues;
use crate::repair::Repair;
use crate::reports::ReportFetches;
use crate::reports::hint_expiry::HintExpiry;
use crate::reports::hint_feed::HintFeed;
use crate::reports::lookups::Lookups;
use crate::seal::Seals;
use crate::snapshots::SnapshotJobs;
use crate::snapshots::diffs::Diffs;
use crate::space::SpaceReclaimer;
use crate::status::backlog::Meters;
use crate::status::promotions::Promotions;
use crate::status::short_chunks::ShortChunks;
use crate::stripes::Stripes;
use crate::stripes::assessment::Assessment;
use crate::tails::OpenTails;

/// The components that only a leader uses. They are replaced as a whole when it steps down: other leaders may
/// change the catalog before its next term, and a follower does not tell its components about those changes.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct LeaderState {
    pub(crate) delegations: Delegations,
    pub(crate) lock_queues: LockQueues,
    pub(crate) reports: ReportFetches,
    pub(crate) lookups: Lookups,
    pub(crate) hint_feed: HintFeed,
    pub(crate) hint_expiry: HintExpiry,
    pub(crate) repair: Repair,
    pub(crate) stripes: Stripes,
    pub(crate) assessment: Assessment,
    pub(crate) balancer: Balancer,
    pub(crate) deletion: ReplicaDeletion,
    pub(crate) tails: OpenTails,
    pub(crate) inherited_grants: InheritedGrants,
    pub(crate) seals: Seals,
    pub(crate) snapshots: SnapshotJobs,
    pub(crate) diffs: Diffs,
    pub(crate) promotions: Promotions,
    pub(crate) class_scan: ClassScan,
    pub(crate) compaction: Compaction,
    pub(crate) awaited_tails: AwaitedTails,
    pub(crate) gc: GarbageCollector,
    pub(crate) space: SpaceReclaimer,
    pub(crate) short_chunks: ShortChunks,
    pub(crate) meters: Meters,
    pub(crate) duties: Duties,
}

impl LeaderState {
    /// Returns the state with which this master follows, and begins its next term. Only the count of
    /// compaction requests survives, because compactors compare it with the last one that they saw.
    pub(super) fn after_step_down(&self) -> LeaderState {
        LeaderState { gc: self.gc.after_step_down(), ..LeaderState::default() }
    }
}
