//! A cheap summary of a chunkserver's observable state, for detecting changes.

use crate::chunkserver::Chunkserver;
use crate::chunkserver::volume::{Volume, VolumeState};
use crate::id::ServerId;
use crate::time::Time;

/// While this summary is unchanged, so are each replica's version, state, lengths and volume, the set of
/// failed volumes, the lease, and whether the server is ready. A replica's in-flight operations and the
/// session id may still change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Glance {
    /// 0 before the volumes' identities are read.
    pub server: ServerId,
    /// Every volume has either recovered or failed.
    pub has_recovered: bool,
    /// The server is registered and all its volumes are ready.
    pub is_ready: bool,
    /// No journal has queued or in-flight records.
    pub is_journaled: bool,
    /// The end of the lease, by the server's own clock.
    pub lease_until: Option<Time>,
    /// The number of failed volumes.
    pub failed_volumes: usize,
    /// How often damage was found.
    pub damage_found: u64,
    /// The number of journals found damaged.
    pub damaged_journals: u64,
    /// Increases whenever a replica may have changed.
    pub touched: u64,
}

impl Chunkserver {
    /// Returns the summary. It is cheap enough to call after every input.
    pub fn glance(&self) -> Glance {
        let is_failed = |volume: &&Volume| matches!(volume.state, VolumeState::Failed(_));
        Glance {
            server: self.server,
            has_recovered: self.has_recovered(),
            is_ready: self.is_ready(),
            is_journaled: self.is_journaled(),
            lease_until: self.lease_until(),
            failed_volumes: self.volumes.iter().filter(is_failed).count(),
            damage_found: self.upkeep.damage_found,
            damaged_journals: self.upkeep.damaged_journals,
            touched: self.replicas.touched(),
        }
    }
}
