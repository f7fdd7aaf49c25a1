//! The duties of rebalancing: moves to another rack, and from full disks to emptier ones.

use cairn_core::config::ms;
use cairn_core::id::ServerId;
use cairn_core::master::ServerView;
use cairn_core::message::{Medium, VolumeCondition, VolumeStatus};

use super::bandwidth::Bandwidth;
use super::duties::Duty;
use super::timers::Allowance;
use super::view::{ChunkView, View};

/// The documented difference in usage above which disks are balanced, in thousandths.
const IMBALANCE: u64 = 100;
/// The master considers only this many of the fullest disks, and of the emptiest.
const CONSIDERED_DISKS: usize = 8;
/// After a move, the master distrusts the reported usage of the old disk for this many heartbeats.
const USAGE_LAG_HEARTBEATS: u64 = 2;

/// Whether no work of a higher priority and no limit keeps the master from starting a move or an encoding.
pub(super) fn is_idle(view: &View<'_>, bandwidth: &Bandwidth) -> bool {
    let leader = view.leader;
    let catalog = view.leader.0.catalog();
    // The checker does not see what erasure coding is charged.
    let is_throttled =
        if catalog.has_cold() { leader.is_throttling() } else { bandwidth.is_used(leader.now()) };
    view.config.background_bytes_per_second > 0
        && view.copies.is_empty()
        && leader.endangered_count() == 0
        && !leader.has_moves()
        && !is_throttled
        && catalog.pending_stripes().is_empty()
        && leader.is_log_idle()
}

/// Whether the rack rule allows dropping the replica on `from`, if `to` gets one.
pub(super) fn may_leave(view: &View<'_>, chunk: &ChunkView, from: ServerId, to: Option<ServerId>) -> bool {
    let rack = |id: ServerId| view.server(id).map(|server| server.rack);
    let racks: Vec<_> = chunk.sources().chain(to).map(rack).collect();
    let is_shared = |own: &Option<&str>| racks.iter().filter(|other| *other == own).count() > 1;
    is_shared(&rack(from)) || !racks.iter().any(is_shared)
}

pub(super) fn rack_move(view: &View<'_>, chunk: &ChunkView) -> Option<(Duty, Allowance)> {
    let load =
        |rack: &str| chunk.sources().filter_map(|id| view.server(id)).filter(|s| s.rack == rack).count();
    let is_target = |server: &ServerView<'_>| load(server.rack) == 0 && view.has_room(server, chunk.length);
    (view.hosts().any(is_target) && view.hosts().any(|server| load(server.rack) > 1)).then(|| {
        let chunks = view.leader.0.catalog().counts().chunks;
        (Duty::SpreadOverRacks(chunk.id), Allowance::scan(chunks, view.config.step_budget))
    })
}

#[derive(Clone, Copy)]
struct Disk<'a> {
    server: ServerId,
    status: &'a VolumeStatus,
}

impl Disk<'_> {
    fn is_balanced_with(self, other: Disk<'_>) -> bool {
        (self.status.medium == Some(Medium::Ssd)) == (other.status.medium == Some(Medium::Ssd))
    }

    /// Quarantined replicas are deleted automatically, so they do not count.
    fn used(self) -> u64 {
        let VolumeStatus { total_bytes, free_bytes, quarantine_bytes, .. } = *self.status;
        total_bytes.saturating_sub(free_bytes).saturating_sub(quarantine_bytes)
    }

    /// Returns the usage after adding `bytes`, in thousandths.
    fn usage(self, bytes: u64) -> u64 {
        (self.used() + bytes).saturating_mul(1_000) / self.status.total_bytes
    }
}

fn disks<'a>(view: &View<'a>) -> Vec<Disk<'a>> {
    use VolumeCondition::{Full, Good, NoInodes};
    let candidates =
        view.hosts().flat_map(|host| host.volumes.iter().map(|status| Disk { server: host.id, status }));
    candidates
        .filter(|Disk { status, .. }| {
            matches!(status.condition, None | Some(Good | Full | NoInodes))
                && status.medium != Some(Medium::Ram)
                && status.total_bytes > 0
        })
        .collect()
}

pub(super) fn balancing_move(view: &View<'_>, chunk: &ChunkView) -> Option<(Duty, Allowance)> {
    let disks = disks(view);
    let config = view.config;
    let emptiest = disks.iter().map(|disk| disk.usage(0)).min()?;
    let is_considered = |disk: Disk<'_>, is_ahead: fn(&u64, &u64) -> bool| {
        let ahead = disks.iter().filter(|other| is_ahead(&other.usage(0), &disk.usage(0)));
        ahead.filter(|other| other.is_balanced_with(disk)).count() <= CONSIDERED_DISKS
    };
    let can_move = |from: Disk<'_>, to: Disk<'_>| {
        to.usage(0) + IMBALANCE < from.usage(0)
            && to.usage(chunk.length) < from.usage(0)
            && to.is_balanced_with(from)
            && to.status.writable
            && to.usage(config.min_free_bytes + chunk.length) + IMBALANCE <= 1_000
            && (to.server == from.server
                || !chunk.is_on(to.server) && may_leave(view, chunk, from.server, Some(to.server)))
            && is_considered(from, u64::ge)
            && is_considered(to, u64::le)
    };
    let from = disks.iter().find(|from| {
        emptiest + IMBALANCE < from.usage(0)
            && chunk
                .replicas
                .iter()
                .any(|replica| (replica.server, replica.volume) == (from.server, from.status.volume))
            && disks.iter().any(|to| can_move(**from, *to))
    })?;
    let scan = Allowance::scan(view.leader.reported_count(), config.step_budget);
    Some((
        Duty::Balance(chunk.id, from.status.volume),
        scan.after(ms(USAGE_LAG_HEARTBEATS * config.heartbeat_ms)),
    ))
}
