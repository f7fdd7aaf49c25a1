//! The invariant checkers, one file per invariant, grouped by subject. `docs/internals/testing/invariants.md`
//! numbers them.

pub mod bounds;
mod chunks;
pub mod convergence;
mod files;
mod journaled;
pub mod live_status;
pub mod liveness;
mod masters;
pub mod progress;
mod servers;
pub mod stalls;
pub mod status_accuracy;
mod stored;

pub use self::chunks::*;
pub use self::files::*;
pub use self::masters::*;
pub use self::servers::*;
use crate::cluster::{Cluster, Exemption};
use crate::violation::Violations;
pub use crate::workload::checker::{durability, health, namespace};

/// The checkers that compare one chunkserver with its own disks, whatever the masters' history and the other
/// disks.
const LOCAL_CHECKERS: [&str; 8] = [
    alarms::NAME,
    batch_headers::NAME,
    claims::NAME,
    hung_disks::NAME,
    journals::NAME,
    known_damage::NAME,
    quarantine::NAME,
    scrubbing::NAME,
];

impl Cluster {
    /// For the rest of the run, ignores all checkers except `checkers` and those of a single chunkserver.
    #[track_caller]
    pub(crate) fn restrict_checkers(&self, exemption: Exemption, checkers: &[&'static str]) {
        self.ignore_checkers_except(exemption, [checkers, &LOCAL_CHECKERS].concat());
    }
}

/// Starts the checkers that observe a whole run and need nothing but the cluster.
pub(crate) fn watch(cluster: &Cluster, violations: &Violations) {
    ack_durability::watch(cluster, violations);
    alarms::watch(cluster, violations);
    counted_only_if_reported::watch(cluster, violations);
    claims::watch(cluster, violations);
    seal_covers_commits::watch(cluster, violations);
    committed::watch(cluster, violations);
    drops::watch(cluster, violations);
    batch_headers::watch(cluster, violations);
    stripes::watch(cluster, violations);
    halts::watch(cluster, violations);
    hung_disks::watch(cluster, violations);
    journals::watch(cluster, violations);
    live_status::watch(cluster, violations);
    liveness::watch(cluster, violations);
    log_agreement::watch(cluster, violations);
    stale_leader::watch(cluster, violations);
    once::watch(cluster);
    one_leader::watch(cluster, violations);
    one_log::watch(cluster, violations);
    one_primary::watch(cluster, violations);
    placement::watch(cluster, violations);
    plain_disks::watch(cluster, violations);
    primary_leases::watch(cluster, violations);
    durable_votes::watch(cluster, violations);
    purges::watch(cluster, violations);
    quarantine::watch(cluster, violations);
    removed::watch(cluster, violations);
    scrubbing::watch(cluster, violations);
    leader_disk::watch(cluster, violations);
    seal_basis::watch(cluster, violations);
    serves_all::watch(cluster, violations);
    unique_session_ids::watch(cluster, violations);
    tokens::watch(cluster, violations);
    usage::watch(cluster, violations);
    versions::watch(cluster, violations);
    vote_durability::watch(cluster, violations);
    master_recovery::watch(cluster, violations);
    quorums::watch(cluster, violations);
    references::watch(cluster, violations);
}
