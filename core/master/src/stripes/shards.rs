//! Queries on the shards of a stripe: where they are, and whether the stripe is whole.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::env::ReplicaView;
use super::placement::{ShardLocation, assign_servers, is_complete};
use super::tolerance::{FatalFailures, Shard, rack_limit, spread_evenly, survives_any_rack};
use super::{ReplicaFilter, StripeShard, Stripes};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::locations::small_sort::sort_few;
use crate::locations::{Quality, Replica, StorageTarget};
use crate::repair::Repair;
use crate::servers::Server;
use cairn_core_types::config::ms;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::{GroupMember, GroupPlan, Term};
use cairn_core_types::time::Span;

pub(crate) struct Assignment<'a> {
    pub(crate) placement: Vec<Option<ShardLocation<'a>>>,
    /// Whether all shards are assigned within the rack limit.
    pub(crate) is_spread: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StripeDetail {
    AllShards,
    Summary,
}

impl Stripes {
    /// Returns whether the copy of a shard on `server` can be dropped: without it the stripe is still
    /// complete, and no worse spread over racks.
    pub(crate) fn is_shard_copy_surplus(
        &self,
        view: ReplicaView<'_>,
        chunk: ChunkId,
        server: ServerId,
    ) -> bool {
        self.can_spare(view, chunk, server, None)
    }

    /// Returns whether a chunk's stripe, if it has one, lets the replica on `from` be dropped once `to` has a
    /// copy. Otherwise the new copy would be dropped instead, and the move would be repeated indefinitely.
    pub(crate) fn allows_move(
        &self,
        view: ReplicaView<'_>,
        chunk: ChunkId,
        from: ServerId,
        to: ServerId,
    ) -> bool {
        let is_shard = view.cx.catalog.chunk(chunk).is_some_and(|entry| entry.group.is_some());
        !is_shard || from == to || self.can_spare(view, chunk, from, Some(to))
    }

    fn can_spare(
        &self,
        view: ReplicaView<'_>,
        chunk: ChunkId,
        server: ServerId,
        replacement: Option<ServerId>,
    ) -> bool {
        let ReplicaView { cx, cluster, repair } = view;
        let Some((stripe_id, _)) = cx.catalog.chunk(chunk).and_then(|entry| entry.group) else {
            return false;
        };
        let Some((code, shards)) = load_stripe(cx, stripe_id) else { return false };
        let Some(shard_index) = shards.iter().position(|shard| shard.id() == chunk) else { return false };
        if shards[shard_index].target.replicas > 1 && !shards.iter().any(|shard| shard.is_encoded) {
            return true;
        }
        if self.encoder.may_end(stripe_id) {
            // The stripe may be about to end, which leaves the chunk with only its replicas.
            return false;
        }
        let mut locations = locations_of(cluster, repair, &shards, ReplicaFilter::Confirmed);
        locations[shard_index].extend(replacement.and_then(|id| Some((id, cluster.rack_of(id)?))));
        let was_spread = best_assignment(cluster, code, &locations).is_spread;
        let survived_a_rack = survives_any_rack(code, &locations);
        locations[shard_index].retain(|(id, _)| *id != server);
        // Surplus copies may be all that protects a stripe that cannot be spread.
        if survived_a_rack && !survives_any_rack(code, &locations) {
            return false;
        }
        let Assignment { placement, is_spread } = best_assignment(cluster, code, &locations);
        is_complete(&placement) && (is_spread || !was_spread)
    }
}

pub(super) fn load_shard(cx: &Context, id: ChunkId) -> Option<StripeShard> {
    StripeShard::of(id, &cx.catalog.chunk(id)?)
}

/// Returns the code and the shards of a sealed stripe, data first and then parity.
pub(super) fn load_stripe(cx: &Context, stripe_id: ChunkId) -> Option<(Code, Vec<StripeShard>)> {
    let group = cx.catalog.group(stripe_id)?;
    Some((group.code(), group.members(stripe_id).map(|id| load_shard(cx, id)).collect::<Option<_>>()?))
}

/// Returns the readable replicas of a shard, good ones first.
pub(super) fn readable(
    cluster: &Cluster,
    shard: &StripeShard,
) -> impl Iterator<Item = (Quality, Replica)> + use<> {
    let replicas = cluster.locations.replicas(shard.id(), Some((shard.sealed, shard.target)));
    replicas.into_iter().filter(|(quality, _)| *quality != Quality::Bad)
}

/// Returns the connected servers that have a readable replica of a shard.
pub(super) fn sources(cluster: &Cluster, shard: &StripeShard) -> Vec<ServerId> {
    readable(cluster, shard).map(|(_, r)| r.server).filter(|id| cluster.servers.peer(*id).is_some()).collect()
}

/// Returns the locations of each shard. The emptiest servers come first, and the source of a move comes last.
pub(super) fn locations_of<'a>(
    cluster: &'a Cluster,
    repair: &Repair,
    shards: &[StripeShard],
    filter: ReplicaFilter,
) -> Vec<Vec<ShardLocation<'a>>> {
    let locate = |shard: &StripeShard| {
        let counts = |r: &Replica| match filter {
            ReplicaFilter::Durable => cluster.locations.is_durable_for(r, shard.target),
            ReplicaFilter::NotDraining => cluster.counts_towards_target(r, shard.target),
            ReplicaFilter::Confirmed => {
                cluster.counts_towards_target(r, shard.target)
                    && r.is_confirmed()
                    && cluster.servers.has_trusted_reports(r.server)
            }
        };
        let good = readable(cluster, shard).filter(|(quality, r)| *quality == Quality::Good && counts(r));
        let mut servers: Vec<(ServerId, &Server)> =
            good.filter_map(|(_, r)| Some((r.server, cluster.servers.by_id(r.server)?))).collect();
        let move_source = repair.moves().source(shard.id()).map(|(server, _)| server);
        sort_few(&mut servers, |(id, server)| {
            (Some(*id) == move_source, core::cmp::Reverse(server.free_bytes()))
        });
        servers.into_iter().map(|(id, server)| (id, server.rack.as_str())).collect()
    };
    shards.iter().map(locate).collect()
}

/// Returns the servers that can host new shards.
pub(super) fn hosts(cluster: &Cluster) -> impl Iterator<Item = &Server> {
    hosts_with_ids(cluster).map(|(_, server)| server)
}

pub(super) fn hosts_with_ids(cluster: &Cluster) -> impl Iterator<Item = (ServerId, &Server)> {
    cluster
        .servers
        .iter()
        .filter(|(id, server)| server.live && cluster.remains_in_cluster(*id) && server.has_disk())
}

/// Returns the number of hosts in each rack.
pub(super) fn hosts_by_rack(cluster: &Cluster) -> Vec<usize> {
    cluster.roster.hosts_by_rack()
}

/// Returns the maximum number of shards of one stripe in a rack.
pub(super) fn per_rack(cluster: &Cluster, code: Code) -> usize {
    rack_limit(code, &hosts_by_rack(cluster))
}

/// Assigns as many shards as possible to distinct servers.
pub(super) fn best_assignment<'a>(
    cluster: &Cluster,
    code: Code,
    locations: &[Vec<ShardLocation<'a>>],
) -> Assignment<'a> {
    match assign_servers(locations, per_rack(cluster, code)) {
        spread if is_complete(&spread) => Assignment { placement: spread, is_spread: true },
        _ => Assignment { placement: assign_servers(locations, usize::MAX), is_spread: false },
    }
}

/// Returns whether a chunk has all its replicas and so does not depend on its stripe.
pub(super) fn is_fully_replicated(cluster: &Cluster, repair: &Repair, shard: &StripeShard) -> bool {
    let confirmed = locations_of(cluster, repair, &[*shard], ReplicaFilter::Confirmed).concat();
    !shard.is_encoded && confirmed.into_iter().collect::<BTreeSet<_>>().len() >= shard.target.replicas.into()
}

/// Returns whether any chunk relies on this stripe instead of replicas.
pub(crate) fn is_stripe_needed(cx: &Context, stripe_id: ChunkId) -> bool {
    load_stripe(cx, stripe_id).is_some_and(|(_, shards)| shards.iter().any(|shard| shard.is_encoded))
}

/// Returns the server to which a shard is assigned, if its stripe is complete.
pub(crate) fn assigned_server(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    stripe_id: ChunkId,
    chunk: ChunkId,
) -> Option<ServerId> {
    let (code, shards) = load_stripe(cx, stripe_id)?;
    let Assignment { placement, .. } =
        best_assignment(cluster, code, &locations_of(cluster, repair, &shards, ReplicaFilter::Confirmed));
    let shard_index = shards.iter().position(|shard| shard.id() == chunk)?;
    placement[shard_index].filter(|_| is_complete(&placement)).map(|(server, _)| server)
}

/// Returns the servers to which the other shards are assigned or are being copied.
pub(super) fn other_shard_locations<'a>(
    cluster: &'a Cluster,
    repair: &Repair,
    code: Code,
    shards: &[StripeShard],
    chunk: ChunkId,
) -> Vec<ShardLocation<'a>> {
    let other_shards: Vec<StripeShard> = shards.iter().copied().filter(|shard| shard.id() != chunk).collect();
    let locations = locations_of(cluster, repair, &other_shards, ReplicaFilter::NotDraining);
    let placement = spread_evenly(&locations, best_assignment(cluster, code, &locations).placement);
    let incoming = other_shards.iter().flat_map(|shard| repair.targets(shard.id()));
    placement
        .into_iter()
        .flatten()
        .chain(incoming.filter_map(|id| Some((id, cluster.rack_of(id)?))))
        .collect()
}

/// Returns a predicate for the servers that must not receive this shard: they hold another shard of the
/// stripe, or their rack is at its limit.
pub(crate) fn excluded_servers_for(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    chunk: ChunkId,
    target: StorageTarget,
) -> impl Fn(ServerId) -> bool {
    let group = target.sole_stripe().and_then(|stripe_id| load_stripe(cx, stripe_id));
    let (occupied, per_rack) = group.map_or((Vec::new(), usize::MAX), |(code, shards)| {
        (other_shard_locations(cluster, repair, code, &shards, chunk), self::per_rack(cluster, code))
    });
    move |id| {
        let rack_load = occupied.iter().filter(|(_, rack)| Some(*rack) == cluster.rack_of(id)).count();
        rack_load >= per_rack || occupied.iter().any(|(server, _)| *server == id)
    }
}

/// One shard that a server computes from k others.
#[derive(Clone, Copy)]
pub(super) struct Computation<'a> {
    pub(super) code: Code,
    pub(super) shards: &'a [StripeShard],
    /// Like `inputs`, an index into the stripe.
    pub(super) output: usize,
    pub(super) inputs: &'a [usize],
    pub(super) server: ServerId,
}

/// Returns the coefficient and the source servers of each input.
pub(super) fn terms(view: ReplicaView<'_>, computation: Computation<'_>) -> Option<Vec<Term>> {
    let ReplicaView { cx, cluster, repair } = view;
    let Computation { code, shards, output, inputs, server } = computation;
    let term = |(factor, shard_index): (u8, &usize)| {
        let chunk = shards[*shard_index].sealed;
        let mut servers = self::sources(cluster, &shards[*shard_index]);
        sort_few(&mut servers, |id| (*id == server, repair.streams(*id)));
        let address = |id: &ServerId| Some(cluster.servers.by_id(*id)?.address.clone());
        let sources: Vec<_> = servers.iter().map(address).collect::<Option<_>>()?;
        let tokens = cx.access.read_tokens(chunk.chunk, chunk.version, servers.into_iter());
        (!sources.is_empty()).then_some(Term { factor, chunk, sources, tokens })
    };
    code.factors(output, inputs)?.into_iter().zip(inputs).map(term).collect()
}

/// Returns the description of a chunk's stripe for a reader. With `StripeDetail::AllShards`, for callers that
/// may read all files, it includes the locations of all shards.
pub(crate) fn stripe_plan(
    cx: &Context,
    cluster: &mut Cluster,
    chunk: ChunkId,
    detail: StripeDetail,
) -> Option<Box<GroupPlan>> {
    let (code, shards) = load_stripe(cx, cx.catalog.chunk(chunk)?.group?.0)?;
    let shard_index = shards.iter().position(|shard| shard.id() == chunk)? as u8;
    let available = shards.iter().filter(|shard| !sources(cluster, shard).is_empty()).count() as u8;
    let describe = |shard: &StripeShard| {
        let mut replicas = cluster.readable_replicas(cx, shard.id());
        replicas.retain(|replica| cluster.servers.peer(replica.server).is_some());
        GroupMember { chunk: shard.sealed, replicas }
    };
    let members =
        if detail == StripeDetail::AllShards { shards.iter().map(describe).collect() } else { Vec::new() };
    Some(Box::new(GroupPlan { code, place: shard_index, there: available, members }))
}

/// Returns the timeout for computing a shard, which reads k times as much as a copy.
pub(super) fn shard_compute_timeout(cx: &Context, code: Code) -> Span {
    ms(cx.config.repair_timeout_ms * u64::from(code.data))
}

pub(super) fn is_lost_shard(cluster: &Cluster, shard: &StripeShard) -> bool {
    readable(cluster, shard).next().is_none()
}

/// Returns whether a lost chunk is a shard that can be reconstructed or that no file needs.
pub(crate) fn is_recoverable(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    let Some(entry) = cx.catalog.chunk(chunk) else { return false };
    let Some((code, shards)) = entry.group.and_then(|(stripe_id, _)| load_stripe(cx, stripe_id)) else {
        return false;
    };
    !entry.is_live_data()
        || shards.iter().filter(|shard| is_lost_shard(cluster, shard)).count() <= code.parity.into()
}

pub(super) fn fatal_failures<'a>(
    cluster: &'a Cluster,
    repair: &Repair,
    code: Code,
    shards: &[StripeShard],
    filter: ReplicaFilter,
) -> FatalFailures<'a> {
    let with_copies = |(shard, copies): (&StripeShard, _)| Shard { copies, holds_data: shard.is_live_data };
    let located: Vec<Shard<'_>> =
        shards.iter().zip(locations_of(cluster, repair, shards, filter)).map(with_copies).collect();
    FatalFailures::of(code, &located)
}
