//! Background maintenance and reporting: scrubbing, damage handling, block reports and metrics.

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

/// The state of background maintenance, and counters since startup.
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
