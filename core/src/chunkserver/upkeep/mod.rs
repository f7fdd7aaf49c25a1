//! Looking after what is there, and telling what there is: checks of sealed replicas, reports to the master, figures.

mod damage;
mod fingerprint;
pub(super) mod glance;
mod metrics;
mod pace;
pub(super) mod report;
pub(super) mod scrub;

use self::pace::Pacing;
use self::report::Reports;
use self::scrub::Scrubs;
use crate::message::Traffic;

/// What is under way, and what was counted since the start.
#[derive(Clone, Debug, Default)]
pub(super) struct Upkeep {
    pub(super) scrubs: Scrubs,
    pub(super) reports: Reports,
    pub(super) damage_found: u64,
    pub(super) damaged_journals: u64,
    /// Replicas made durable after they had been sealed in the page cache.
    pub(super) flushed: u64,
    pub(super) traffic: Traffic,
    pub(super) pacing: Pacing,
}

impl Upkeep {
    pub(super) fn new(volumes: u16) -> Upkeep {
        Upkeep { scrubs: Scrubs::new(volumes), ..Upkeep::default() }
    }
}
