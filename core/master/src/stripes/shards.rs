//! Queries on the shards of a stripe: where they are, and whether the stripe is whole.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::placement::{Place, homes, is_complete};
use super::tolerance::{FatalFailures, Shard, rack_limit, spread_evenly, survives_any_rack};
use super::{Counting, StripeShard, Stripes};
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

impl Stripes {
    /// Returns whether the copy of a shard on `server` can be dropped: without it the stripe is still
    /// complete, and no worse spread over racks.
    pub(crate) fn is_shard_copy_surplus(
        &self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
        name: ChunkId,
        chunk: ChunkId,
        server: ServerId,
    ) -> bool {
        self.can_spare(cx, cluster, repair, (name, chunk), server, None)
    }

    /// Returns whether a chunk's stripe, if it has one, lets the replica on `from` be dropped once `to` has a
    /// copy. Otherwise the new copy would be dropped instead, and the move would be repeated indefinitely.
    pub(crate) fn allows_move(
        &self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
        chunk: ChunkId,
        (from, to): (ServerId, ServerId),
    ) -> bool {
        let stripe = cx.catalog.chunk(chunk).and_then(|entry| entry.group).filter(|_| from != to);
        stripe.is_none_or(|(name, _)| self.can_spare(cx, cluster, repair, (name, chunk), from, Some(to)))
    }

    fn can_spare(
        &self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
        (name, chunk): (ChunkId, ChunkId),
        server: ServerId,
        replacement: Option<ServerId>,
    ) -> bool {
        let Some((code, parts)) = self::parts(cx, name) else { return false };
        let Some(member) = parts.iter().position(|part| part.id() == chunk) else { return false };
        if parts[member].goal.replicas > 1 && !parts.iter().any(|part| part.is_encoded) {
            return true;
        }
        if self.encoder.may_end(name) {
            // The stripe may be about to end, which leaves the chunk with only its replicas.
            return false;
        }
        let mut places = places_of(cluster, repair, &parts, Counting::Sure);
        places[member].extend(replacement.and_then(|id| Some((id, cluster.rack_of(id)?))));
        let (_, was_spread) = best_assignment(cluster, code, &places);
        let survived_a_rack = survives_any_rack(code, &places);
        places[member].retain(|(id, _)| *id != server);
        // Surplus copies may be all that protects a stripe that cannot be spread.
        if survived_a_rack && !survives_any_rack(code, &places) {
            return false;
        }
        let (homes, is_spread) = best_assignment(cluster, code, &places);
        is_complete(&homes) && (is_spread || !was_spread)
    }
}

pub(super) fn part(cx: &Context, id: ChunkId) -> Option<StripeShard> {
    StripeShard::of(id, &cx.catalog.chunk(id)?)
}

/// Returns the code and the shards of a sealed stripe, data first and then parity.
pub(super) fn parts(cx: &Context, name: ChunkId) -> Option<(Code, Vec<StripeShard>)> {
    let group = cx.catalog.group(name)?;
    Some((group.code(), group.members(name).map(|id| part(cx, id)).collect::<Option<_>>()?))
}

/// Returns the readable replicas of a shard, good ones first.
pub(super) fn readable(
    cluster: &Cluster,
    part: &StripeShard,
) -> impl Iterator<Item = (Quality, Replica)> + use<> {
    let replicas = cluster.locations.replicas(part.id(), Some((part.sealed, part.goal)));
    replicas.into_iter().filter(|(quality, _)| *quality != Quality::Bad)
}

/// Returns the connected servers that have a readable replica of a shard.
pub(super) fn sources(cluster: &Cluster, part: &StripeShard) -> Vec<ServerId> {
    readable(cluster, part).map(|(_, r)| r.server).filter(|id| cluster.servers.peer(*id).is_some()).collect()
}

/// Returns the locations of each shard. The emptiest servers come first, and the source of a move comes last.
pub(super) fn places_of<'a>(
    cluster: &'a Cluster,
    repair: &Repair,
    parts: &[StripeShard],
    counting: Counting,
) -> Vec<Vec<Place<'a>>> {
    let of = |part: &StripeShard| {
        let counts = |r: &Replica| match counting {
            Counting::There => cluster.locations.lasts(r, part.goal),
            Counting::Staying => cluster.counts_towards_target(r, part.goal),
            Counting::Sure => {
                cluster.counts_towards_target(r, part.goal)
                    && r.is_confirmed()
                    && cluster.servers.has_trusted_reports(r.server)
            }
        };
        let good = readable(cluster, part).filter(|(quality, r)| *quality == Quality::Good && counts(r));
        let mut servers: Vec<(ServerId, &Server)> =
            good.filter_map(|(_, r)| Some((r.server, cluster.servers.by_id(r.server)?))).collect();
        let leaves = repair.moves().source(part.id()).map(|(server, _)| server);
        sort_few(&mut servers, |(id, server)| (Some(*id) == leaves, core::cmp::Reverse(server.free_bytes())));
        servers.into_iter().map(|(id, server)| (id, server.rack.as_str())).collect()
    };
    parts.iter().map(of).collect()
}

/// Returns the servers that can host new shards.
pub(super) fn hosts(cluster: &Cluster) -> impl Iterator<Item = &Server> {
    hosts_with_ids(cluster).map(|(_, server)| server)
}

pub(super) fn hosts_with_ids(cluster: &Cluster) -> impl Iterator<Item = (ServerId, &Server)> {
    cluster.servers.iter().filter(|(id, server)| server.live && cluster.stays(*id) && server.has_disk())
}

/// Returns the number of hosts in each rack.
pub(super) fn hosts_by_rack(cluster: &Cluster) -> Vec<usize> {
    let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
    hosts(cluster).for_each(|server| *racks.entry(&server.rack).or_default() += 1);
    racks.into_values().collect()
}

/// Returns the maximum number of shards of one stripe in a rack.
pub(super) fn per_rack(cluster: &Cluster, code: Code) -> usize {
    let mut racks = hosts(cluster).map(|server| &server.rack);
    let first = racks.next();
    if racks.any(|rack| Some(rack) != first) { rack_limit(code, &hosts_by_rack(cluster)) } else { usize::MAX }
}

/// Assigns as many shards as possible to distinct servers. Also returns whether all are assigned within the
/// rack limit.
pub(super) fn best_assignment<'a>(
    cluster: &Cluster,
    code: Code,
    places: &[Vec<Place<'a>>],
) -> (Vec<Option<Place<'a>>>, bool) {
    match homes(places, per_rack(cluster, code)) {
        spread if is_complete(&spread) => (spread, true),
        _ => (homes(places, usize::MAX), false),
    }
}

/// Returns whether a chunk has all its replicas and so does not depend on its stripe.
pub(super) fn is_fully_replicated(cluster: &Cluster, repair: &Repair, part: &StripeShard) -> bool {
    let sure = places_of(cluster, repair, &[*part], Counting::Sure).concat();
    !part.is_encoded && sure.into_iter().collect::<BTreeSet<_>>().len() >= part.goal.replicas.into()
}

/// Returns whether any chunk relies on this stripe instead of replicas.
pub(crate) fn is_stripe_needed(cx: &Context, name: ChunkId) -> bool {
    self::parts(cx, name).is_some_and(|(_, parts)| parts.iter().any(|part| part.is_encoded))
}

/// Returns the server to which a shard is assigned, if its stripe is complete.
pub(crate) fn assigned_server(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    name: ChunkId,
    chunk: ChunkId,
) -> Option<ServerId> {
    let (code, parts) = self::parts(cx, name)?;
    let (homes, _) = best_assignment(cluster, code, &places_of(cluster, repair, &parts, Counting::Sure));
    let member = parts.iter().position(|part| part.id() == chunk)?;
    homes[member].filter(|_| is_complete(&homes)).map(|(server, _)| server)
}

/// Returns the servers to which the other shards are assigned or are being copied.
pub(super) fn others<'a>(
    cluster: &'a Cluster,
    repair: &Repair,
    code: Code,
    parts: &[StripeShard],
    chunk: ChunkId,
) -> Vec<Place<'a>> {
    let others: Vec<StripeShard> = parts.iter().copied().filter(|part| part.id() != chunk).collect();
    let places = places_of(cluster, repair, &others, Counting::Staying);
    let homes = spread_evenly(&places, best_assignment(cluster, code, &places).0);
    let coming = others.iter().flat_map(|part| repair.targets(part.id()));
    homes.into_iter().flatten().chain(coming.filter_map(|id| Some((id, cluster.rack_of(id)?)))).collect()
}

/// Returns a predicate for the servers that must not receive this shard: they hold another shard of the
/// stripe, or their rack is at its limit.
pub(crate) fn excluded_servers_for(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    chunk: ChunkId,
    goal: StorageTarget,
) -> impl Fn(ServerId) -> bool {
    let group = goal.sole_stripe().and_then(|name| self::parts(cx, name));
    let (taken, per_rack) = group.map_or((Vec::new(), usize::MAX), |(code, parts)| {
        (others(cluster, repair, code, &parts, chunk), self::per_rack(cluster, code))
    });
    move |id| {
        let rack_load = taken.iter().filter(|(_, rack)| Some(*rack) == cluster.rack_of(id)).count();
        rack_load >= per_rack || taken.iter().any(|(server, _)| *server == id)
    }
}

/// Returns the coefficients and sources from which server `adder` computes shard `wanted` out of the k shards
/// in `from`.
pub(super) fn terms(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    (code, parts): (Code, &[StripeShard]),
    wanted: usize,
    from: &[usize],
    adder: ServerId,
) -> Option<Vec<Term>> {
    let term = |(factor, member): (u8, &usize)| {
        let (chunk, mut servers) = (parts[*member].sealed, self::sources(cluster, &parts[*member]));
        sort_few(&mut servers, |id| (*id == adder, repair.streams(*id)));
        let address = |id: &ServerId| Some(cluster.servers.by_id(*id)?.address.clone());
        let sources: Vec<_> = servers.iter().map(address).collect::<Option<_>>()?;
        let tokens = cx.access.read_tokens((chunk.chunk, chunk.version), servers.into_iter());
        (!sources.is_empty()).then_some(Term { factor, chunk, sources, tokens })
    };
    code.factors(wanted, from)?.into_iter().zip(from).map(term).collect()
}

/// Returns the description of a chunk's stripe for a reader. With `includes_shards`, for callers that may read
/// all files, it includes the locations of all shards.
pub(crate) fn stripe_plan(
    cx: &Context,
    cluster: &mut Cluster,
    chunk: ChunkId,
    includes_shards: bool,
) -> Option<Box<GroupPlan>> {
    let (code, parts) = self::parts(cx, cx.catalog.chunk(chunk)?.group?.0)?;
    let place = parts.iter().position(|part| part.id() == chunk)? as u8;
    let there = parts.iter().filter(|part| !sources(cluster, part).is_empty()).count() as u8;
    let member = |part: &StripeShard| {
        let mut replicas = cluster.places(cx, part.id());
        replicas.retain(|replica| cluster.servers.peer(replica.server).is_some());
        GroupMember { chunk: part.sealed, replicas }
    };
    let members = parts.iter().filter(|_| includes_shards).map(member).collect();
    Some(Box::new(GroupPlan { code, place, there, members }))
}

/// Returns the timeout for computing a shard, which reads k times as much as a copy.
pub(super) fn shard_compute_timeout(cx: &Context, code: Code) -> Span {
    ms(cx.config.repair_timeout_ms * u64::from(code.data))
}

pub(super) fn is_lost_shard(cluster: &Cluster, part: &StripeShard) -> bool {
    readable(cluster, part).next().is_none()
}

/// Returns whether a lost chunk is a shard that can be reconstructed or that no file needs.
pub(crate) fn is_recoverable(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    let Some(entry) = cx.catalog.chunk(chunk) else { return false };
    let Some((code, parts)) = entry.group.and_then(|(name, _)| self::parts(cx, name)) else { return false };
    !entry.is_live_data()
        || parts.iter().filter(|part| is_lost_shard(cluster, part)).count() <= code.parity.into()
}

pub(super) fn fatal_failures<'a>(
    cluster: &'a Cluster,
    repair: &Repair,
    code: Code,
    parts: &[StripeShard],
    counting: Counting,
) -> FatalFailures<'a> {
    let shard = |(part, copies): (&StripeShard, _)| Shard { copies, holds_data: part.is_live_data };
    let shards: Vec<Shard<'_>> =
        parts.iter().zip(places_of(cluster, repair, parts, counting)).map(shard).collect();
    FatalFailures::of(code, &shards)
}
