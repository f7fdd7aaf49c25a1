//! Decides when a new leader gives up on hints that are not being confirmed. While any remain, its counts of
//! endangered chunks are only upper bounds. No guarantee depends on these times.

use alloc::vec::Vec;

use crate::cluster::Cluster;
use crate::context::{Context, RECONNECT_TIMEOUT};
use cairn_core_types::config::ms;
use cairn_core_types::id::ServerId;
use cairn_core_types::limits::Limit;
use cairn_core_types::time::Time;

const SERVERS_PER_STEP: Limit<usize> = Limit::new("hints.discards_per_step", 8, 1);

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct HintExpiry {
    /// The number of hints after the last step, if there was one.
    hints: Option<u64>,
    confirmed_at: Time,
}

impl HintExpiry {
    /// Discards the hints of a few overdue servers, and returns those servers.
    pub(crate) fn step(&mut self, cx: &Context, cluster: &mut Cluster) -> Vec<ServerId> {
        let locations = &mut cluster.locations;
        if !locations.has_hints() {
            return Vec::new();
        }
        if self.hints != Some(locations.hint_count()) {
            self.confirmed_at = cx.now;
        }
        let stalled = cx.now.since(self.confirmed_at);
        // Once most servers have found this leader, the others are probably down.
        let has_majority = locations.hinted_servers().len() * 2 < cx.catalog.places().count();
        let is_overdue = |server: &ServerId| {
            stalled >= ms(cx.config.startup_grace_ms)
                || stalled >= RECONNECT_TIMEOUT && has_majority && cluster.servers.peer(*server).is_none()
        };
        let overdue: Vec<ServerId> =
            locations.hinted_servers().filter(is_overdue).take(SERVERS_PER_STEP.get()).collect();
        overdue.iter().for_each(|server| locations.discard_hints(*server));
        self.hints = Some(locations.hint_count());
        overdue
    }
}
