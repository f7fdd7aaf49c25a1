//! Restores the fault tolerance of a stripe whose code no longer fits the cluster's servers or racks.
//!
//! The master *dissolves* such a stripe: it replicates the data chunks again, which is the fastest way to
//! protect them. It then encodes them with a code that fits, if there is one. Replicas take more space, so
//! only a few stripes are between these two steps at a time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::env::{ReplicaView, StripeEnv};
use super::health::StripeAssessment;
use super::placement::ShardLocation;
use super::select::code;
use super::tolerance::capacity;
use super::{ReplicaFilter, StripeShard, Stripes, shards};
use crate::cluster::Cluster;
use crate::context::{Context, Phase};
use crate::repair::{Repair, base_limit};
use crate::servers::Server;
use cairn_core_types::config::ms;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::StorageClass;
use cairn_core_types::time::Time;

/// If a stripe can survive at least this many more server failures, its repair waits for absent servers,
/// because most of them return.
pub(super) const SAFE_TOLERANCE: u8 = 2;
const NO_ROOM: &str = "too few chunkservers have room for a safer layout; add chunkservers (to the smaller racks, if there are several) or free space";
const MOVES_DISABLED: &str = "`background_bytes_per_second` is 0, so the master moves no data between racks";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RackNeed {
    Two,
    Any,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pacing {
    IgnoreBandwidth,
    WithinBandwidth,
}

/// How a stripe gets its fault tolerance back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Reconstructing and moving shards is enough.
    Repair,
    /// Dissolve the stripe now.
    Dissolve,
    /// Dissolve the stripe at this time, unless the cluster recovers first.
    DissolveAt(Time),
    /// It cannot be restored, for this reason.
    Blocked(&'static str),
}

/// A chunk that is to get replicas.
struct ReplicaDemand<'a> {
    bytes: u64,
    holders: Vec<ShardLocation<'a>>,
    replicas: usize,
}

impl Stripes {
    /// Decides how to restore a stripe. Both the repair step and `status` use this, so that `status` predicts
    /// what will happen.
    pub(super) fn remedy(
        &self,
        view: ReplicaView<'_>,
        assessment: &StripeAssessment,
        code: Code,
        shards: &[StripeShard],
    ) -> Remedy {
        let ReplicaView { cx, cluster, repair } = view;
        if !shards.iter().any(|shard| shard.is_encoded) {
            return Remedy::Repair;
        }
        let problems = assessment.problems;
        let racks = roomy_racks(cx, cluster, code, shards)
            .unwrap_or_else(|| eligible_by_rack(cx, cluster, repair, shards));
        let is_broken = problems.lost > code.parity.into();
        let lacks_servers = is_broken || racks.iter().sum::<usize>() < code.width();
        let lacks_racks = racks.len() > 1 && capacity(&racks, code.parity.into()) < code.width();
        let is_evacuated = problems.misplaced > problems.shared || problems.needs_draining_server > 0;
        let is_only_misplaced = !lacks_servers && problems.degraded == 0 && !is_evacuated;
        if is_only_misplaced && cx.config.background_bytes_per_second == 0 {
            return Remedy::Blocked(MOVES_DISABLED);
        }
        if !lacks_servers && !lacks_racks {
            return Remedy::Repair;
        }
        if !has_room_for_replicas(view, shards, 1, if lacks_servers { RackNeed::Any } else { RackNeed::Two })
        {
            return Remedy::Blocked(NO_ROOM);
        }
        // While shards can still be reconstructed, that is the cheaper way to regain some tolerance.
        let is_critical = assessment.tolerance.servers == 0 && (problems.lost == 0 || is_broken);
        // When writers run out of space, the master frees the trash and snapshots for them. Dissolving
        // stripes would use up that space too.
        let space =
            |bytes_of: fn(&Server) -> u64| shards::hosts(cluster).map(bytes_of).fold(0, u64::saturating_add);
        let is_nearly_full = space(Server::free_bytes) < space(Server::total_bytes) / 10;
        if !is_critical && !is_evacuated && (cluster.is_space_needed() || is_nearly_full && !lacks_servers) {
            return Remedy::Blocked(NO_ROOM);
        }
        // Wait until the rack layout is stable: operators assign racks one server at a time.
        let settled = self.health.layout.changed_at + ms(cx.config.dead_after_ms);
        let settling = if !lacks_servers && cx.now < settled { Some(settled) } else { None };
        match awaits_servers_until(cx, cluster, assessment.since).max(settling) {
            Some(at) if !is_evacuated && !is_critical => Remedy::DissolveAt(at),
            _ => Remedy::Dissolve,
        }
    }

    /// Dissolves a stripe so that its data can be encoded again, unless that would exceed a limit on
    /// concurrency, space or bandwidth. With `Pacing::IgnoreBandwidth`, the bandwidth limit is ignored, as
    /// for any repair. Returns whether the stripe is being dissolved.
    pub(super) fn dissolve_paced(
        &mut self,
        env: &mut StripeEnv<'_>,
        stripe_id: ChunkId,
        shards: &[StripeShard],
        pacing: Pacing,
    ) -> bool {
        let cx = env.cx;
        let data: Vec<StripeShard> = shards.iter().copied().filter(|shard| shard.is_encoded).collect();
        let sources: Vec<(ServerId, u64)> = data
            .iter()
            .filter_map(|shard| Some((*shards::sources(env.cluster, shard).first()?, shard.sealed.length)))
            .collect();
        let encoder = &self.encoder;
        let in_transit = self.health.problems.dissolving as usize
            + encoder.ending.len()
            + encoder.awaiting_reencode.len().div_ceil(data.len().max(1));
        if in_transit >= base_limit(cx)
            || encoder.ending.contains(&stripe_id)
            || data.iter().any(|shard| encoder.contains_chunk(shard.id()))
            || pacing == Pacing::WithinBandwidth
                && sources.iter().any(|(server, _)| env.repair.is_throttled(cx, *server))
            || !has_room_for_replicas(env.view(), shards, in_transit + 1, RackNeed::Any)
        {
            return false;
        }
        self.dissolve(cx, stripe_id, shards, env.out);
        let is_dissolved = self.encoder.ending.contains(&stripe_id);
        if is_dissolved {
            for (server, bytes) in sources {
                env.repair.charge_bandwidth(cx, server, 2 * bytes);
            }
        }
        is_dissolved
    }

    /// When the next repair of a stripe can start. `None` if no stripe needs one, or if all are blocked.
    pub(crate) fn next_stripe_repair(
        &self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
    ) -> Option<Time> {
        let start = |(assessment, code, shards): (StripeAssessment, Code, Vec<StripeShard>)| {
            let can_reconstruct = (1..=code.parity.into()).contains(&assessment.problems.lost)
                && shards.first().is_some_and(|shard| cluster.could_place(cx, shard.sealed.length, 1));
            let is_safe = assessment.tolerance.servers >= SAFE_TOLERANCE;
            let delayed_until =
                if is_safe { awaits_servers_until(cx, cluster, assessment.since) } else { None };
            let reconstruction = can_reconstruct.then_some(delayed_until.unwrap_or(cx.now));
            let other = match self.remedy(ReplicaView { cx, cluster, repair }, &assessment, code, &shards) {
                Remedy::Repair => {
                    (assessment.problems.lost == 0 || assessment.problems.shared > 0).then_some(cx.now)
                }
                Remedy::Dissolve => Some(cx.now),
                Remedy::DissolveAt(at) => Some(at),
                Remedy::Blocked(_) => None,
            };
            reconstruction.into_iter().chain(other).min()
        };
        self.endangered_stripes(cx).filter_map(start).min()
    }
}

/// Returns whether the `spare` bytes of the servers can hold all missing replicas of `chunks`. With
/// `in_two_racks`, each chunk must also span at least two racks.
fn replicas_fit<'a>(
    mut spare: Vec<(ShardLocation<'a>, u64)>,
    chunks: Vec<ReplicaDemand<'a>>,
    in_two_racks: bool,
) -> bool {
    chunks.into_iter().all(|ReplicaDemand { bytes, mut holders, replicas }| {
        while holders.len() < replicas {
            let target = spare
                .iter_mut()
                .filter(|(location, free)| *free >= bytes && !holders.contains(location))
                .max_by_key(|(location, free)| (holders.iter().all(|holder| holder.1 != location.1), *free));
            let Some((location, free)) = target else { return false };
            *free -= bytes;
            holders.push(*location);
        }
        !in_two_racks || holders.iter().any(|holder| holder.1 != holders[0].1)
    })
}

/// Returns the time until which the repair of a stripe, degraded since `since`, waits for absent servers, or
/// `None` if it does not wait.
pub(super) fn awaits_servers_until(cx: &Context, cluster: &Cluster, since: Time) -> Option<Time> {
    wait_for_absent(cx, latest_absence(cx, cluster), since)
}

/// Like [`awaits_servers_until`], given the result of [`latest_absence`].
pub(super) fn wait_for_absent(cx: &Context, latest: Option<Time>, since: Time) -> Option<Time> {
    // A server that was lost long ago is no reason to wait.
    Some(latest?.min(since) + ms(cx.config.cold_repair_delay_ms)).filter(|until| cx.now < *until)
}

/// Returns since when the server that left last has been absent. This visits all servers.
pub(super) fn latest_absence(cx: &Context, cluster: &Cluster) -> Option<Time> {
    let Phase::Ready { since: leader_since } = cx.phase else { return None };
    let absent_since = |(id, server): (ServerId, &Server)| {
        if server.is_usable() {
            (!cluster.locations.has_reported_all(id)).then_some(cx.now)
        } else {
            Some(server.last_heard + ms(cx.config.dead_after_ms))
        }
    };
    let absent = cluster.absent(cx).next().map(|_| leader_since + ms(cx.config.startup_grace_ms));
    cluster.servers.iter().filter_map(absent_since).chain(absent).max()
}

/// Returns lower bounds of [`eligible_by_rack`] that already show that the stripe fits, after a visit of only
/// as many servers as it has shards.
fn roomy_racks(cx: &Context, cluster: &Cluster, code: Code, shards: &[StripeShard]) -> Option<Vec<usize>> {
    let bytes = shards.iter().map(|shard| shard.sealed.length).max().unwrap_or(0);
    let per_rack = if shards::hosts_by_rack(cluster).len() > 1 { code.parity.into() } else { code.width() };
    let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
    let floor = cx.config.min_free_bytes.saturating_add(bytes);
    for (rack, servers) in cluster.racks_with_room(StorageClass::Standard, floor) {
        racks.entry(rack).or_insert(servers.filter(|(_, server)| server.has_disk()).take(per_rack).count());
        if racks.values().sum::<usize>() >= code.width() {
            return Some(racks.into_values().filter(|servers| *servers > 0).collect());
        }
    }
    None
}

/// Per rack, the number of servers that hold a shard of this stripe or have room for one.
fn eligible_by_rack(cx: &Context, cluster: &Cluster, repair: &Repair, shards: &[StripeShard]) -> Vec<usize> {
    let holders = shards::locations_of(cluster, repair, shards, ReplicaFilter::NotDraining).concat();
    let bytes = shards.iter().map(|shard| shard.sealed.length).max().unwrap_or(0);
    let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
    for (id, server) in shards::hosts_with_ids(cluster) {
        let is_eligible = holders.iter().any(|holder| holder.0 == id)
            || cluster.fitting_volumes(cx, server, StorageClass::Standard, bytes).next().is_some();
        *racks.entry(&server.rack).or_default() += usize::from(is_eligible);
    }
    racks.into_values().collect()
}

/// Whether the data of `stripes` stripes like this one can return to replicas.
fn has_room_for_replicas(
    view: ReplicaView<'_>,
    shards: &[StripeShard],
    stripes: usize,
    racks: RackNeed,
) -> bool {
    let ReplicaView { cx, cluster, repair } = view;
    let longest = shards.iter().map(|shard| shard.sealed.length).max().unwrap_or(0);
    // Encoding the data again needs room for parity before it frees any.
    let headroom = if code(cx, cluster).is_ok() { 2 * longest } else { 0 };
    let spare_on = |server: &Server| {
        let volumes = cluster.fitting_volumes(cx, server, StorageClass::Standard, longest);
        let free = volumes.map(|volume| volume.free_bytes.saturating_sub(cx.config.min_free_bytes));
        free.fold(0, u64::saturating_add).saturating_sub(headroom) / stripes as u64
    };
    let spare: Vec<_> = shards::hosts_with_ids(cluster)
        .map(|(id, server)| ((id, server.rack.as_str()), spare_on(server)))
        .collect();
    let demand = |(shard, holders): (&StripeShard, _)| {
        if !shard.is_encoded {
            return None;
        }
        let target = cx.catalog.chunk(shard.id())?.goal;
        let replicas = usize::from(target).min(spare.len()).max(2);
        Some(ReplicaDemand { bytes: shard.sealed.length, holders, replicas })
    };
    let chunks = shards
        .iter()
        .zip(shards::locations_of(cluster, repair, shards, ReplicaFilter::NotDraining))
        .filter_map(demand)
        .collect();
    replicas_fit(spare, chunks, racks == RackNeed::Two)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_fit_only_with_enough_servers_space_and_racks() {
        let racks = ["a", "a", "a", "b"];
        for (spare, in_two_racks, fits) in [
            ([0, 2, 2, 0], false, true),
            ([9, 2, 1, 0], false, false),
            ([9, 9, 0, 0], false, false),
            ([9, 9, 9, 1], true, false),
            ([0, 1, 1, 2], true, true),
        ] {
            let spare: Vec<_> = (0..).map(ServerId).zip(racks).zip(spare).collect();
            let chunk = || ReplicaDemand { bytes: 1, holders: Vec::from([(ServerId(0), "a")]), replicas: 3 };
            assert_eq!(
                replicas_fit(spare.clone(), Vec::from([chunk(), chunk()]), in_two_racks),
                fits,
                "{spare:?}"
            );
        }
    }
}
