//! How many repairs may run at once.
//!
//! Unless `repair_streams` is set, the limit grows with the cluster. At that speed, a wrong belief that
//! replicas are lost is expensive. A new leader therefore waits for the block reports, and repair slows down
//! while many servers are absent together, because they usually return together.

use crate::cluster::Cluster;
use crate::context::Context;
use crate::servers::Server;
use cairn_core_types::config::ms;
use cairn_core_types::id::ServerId;
use cairn_core_types::time::Time;

/// The automatic limit of a small cluster, and of any cluster during an outage.
const BASE_STREAMS: usize = 16;
/// This many servers that are absent together are an outage.
const MIN_OUTAGE_SERVERS: usize = 3;
/// The longest outage, in multiples of `dead_after_ms`. After it, the servers count as lost.
const MAX_OUTAGE: u64 = 20;
/// The longest wait for block reports, in multiples of `startup_grace_ms`.
const MAX_REPORT_WAIT: u64 = 30;

/// Returns the maximum number of repairs in flight. A copy takes a stream on two servers, so the automatic
/// limit leaves half of all streams free. That spares bandwidth for clients, and keeps free targets easy to
/// find.
pub(crate) fn max_repairs(cx: &Context, cluster: &Cluster) -> usize {
    let streams = cluster.roster.usable().saturating_mul(cx.config.repair_streams_per_server as usize);
    match cx.config.repair_streams {
        0 => (streams / 4).max(BASE_STREAMS),
        limit => limit as usize,
    }
}

/// Returns the limit that does not grow with the cluster. It also applies to the stripes that are being
/// encoded or dissolved.
pub(crate) fn base_limit(cx: &Context) -> usize {
    match cx.config.repair_streams {
        0 => BASE_STREAMS,
        limit => limit as usize,
    }
}

/// The reasons to doubt that replicas which the leader does not know of are lost.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Doubts {
    /// Whether this leader has stopped waiting for its first block reports.
    pub(super) has_reports: bool,
    /// The number of servers whose reports are outstanding, and of the pages that they have sent so far.
    outstanding: (usize, u64),
    /// When those numbers last changed.
    progressed_at: Time,
    /// The number of absent servers that belong to an outage which has begun.
    absent: usize,
    outage_since: Option<Time>,
    pub(super) is_outage: bool,
    /// So many reports are incomplete that even a chunk with one known replica is probably healthy.
    pub(super) are_many_reporting: bool,
}

impl Doubts {
    pub(super) fn update(&mut self, cx: &Context, cluster: &Cluster) {
        self.update_reports(cx, cluster);
        let max_outage = ms(cx.config.dead_after_ms.saturating_mul(MAX_OUTAGE));
        let is_absent = |(id, server): &(ServerId, &Server)| {
            let silence = cx.now.since(server.last_heard);
            // The servers of a rack are not declared dead at the same moment, so silent ones count earlier.
            let is_away = !server.is_usable() || silence >= ms(cx.config.dead_after_ms / 2);
            let is_returning = self.is_outage && !cluster.locations.has_reported_all(*id);
            (is_away || is_returning) && silence < max_outage && cluster.remains_in_cluster(*id)
        };
        let unregistered = if cx.has_led_for_less_than(max_outage) { cluster.absent(cx).count() } else { 0 };
        let absent = cluster.servers.iter().filter(is_absent).count() + unregistered;
        if absent < MIN_OUTAGE_SERVERS {
            self.absent = 0;
            self.outage_since = None;
        } else if absent >= self.absent + MIN_OUTAGE_SERVERS {
            // A second rack that fails during an outage gets the whole time to return.
            self.absent = absent;
            self.outage_since = Some(cx.now);
        }
        self.absent = self.absent.min(absent);
        self.is_outage = self.outage_since.is_some_and(|since| cx.now < since + max_outage);
    }

    /// A server whose report is stuck must not hold up repair, so each doubt ends when the reports make no
    /// progress.
    fn update_reports(&mut self, cx: &Context, cluster: &Cluster) {
        let locations = &cluster.locations;
        let reporting = cluster.servers.usable().filter(|(id, _)| !locations.has_reported_all(*id));
        let (servers, pages) = reporting
            .fold((0, 0), |(servers, pages), (id, _)| (servers + 1, pages + locations.pages_from(id)));
        if core::mem::replace(&mut self.outstanding, (servers, pages)) != (servers, pages) {
            self.progressed_at = cx.now;
        }
        let grace = cx.config.startup_grace_ms;
        let stalled = cx.now.since(self.progressed_at);
        let max_wait = ms(grace.saturating_mul(MAX_REPORT_WAIT));
        let are_arriving = servers > 0 && stalled < ms(grace) && cx.has_led_for_less_than(max_wait);
        self.has_reports |= !are_arriving && cx.grace_is_over();
        self.has_reports = self.has_reports || servers == 0 && cluster.has_taken_over(cx);
        self.are_many_reporting = servers >= MIN_OUTAGE_SERVERS && stalled < max_wait;
    }
}
