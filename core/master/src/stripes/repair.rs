//! Repairs stripes. A lost shard is reconstructed. A misplaced shard is copied to a better server, and the
//! old copy is then dropped as surplus.
//!
//! A stripe that cannot be made complete is dissolved: its chunks get their replicas back, and only then is
//! its parity deleted.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::env::StripeEnv;
use super::health::StripeAssessment;
use super::placement::assign_servers;
use super::restore::{self, Pacing, Remedy, SAFE_TOLERANCE};
use super::shards::Computation;
use super::tolerance::on_fullest_server;
use super::{ReplicaFilter, StripeShard, Stripes, shards};
use crate::cluster::candidates::Wanted;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::repair::{MoveOrder, RepairUrgency, base_limit};
use crate::servers::Server;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::parity_of;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{SealedChunk, StorageClass, ToServer};
use cairn_core_types::{invariant_violated, reached};

/// The number of times that a shard's target is drawn before the shard waits for a busy one.
const TARGET_DRAWS: usize = 3;

/// The requirement on a shard's target server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetRule {
    /// Any server, because the shard is lost.
    Any,
    /// A server that holds no other shard of the stripe.
    NoOtherShard,
    /// Like `NoOtherShard`, and in a rack that is below its shard limit.
    RackBelowLimit,
    /// One that holds fewer shards than this.
    FewerShardsThan(usize),
}

impl Stripes {
    /// Reconstructs the shards that readers are waiting for, even though their servers are not yet declared
    /// dead.
    pub(super) fn reconstruct_requested(&mut self, env: &mut StripeEnv<'_>) {
        let cx = env.cx;
        for chunk in core::mem::take(&mut self.health.requested_shards) {
            let Some((stripe_id, _)) = cx.catalog.chunk(chunk).and_then(|entry| entry.group) else {
                continue;
            };
            let Some((code, shards)) = shards::load_stripe(cx, stripe_id) else { continue };
            if let Some(shard_index) = shards
                .iter()
                .position(|shard| shard.id() == chunk && shards::sources(env.cluster, shard).is_empty())
            {
                reached!("groups.asked_for");
                if env.repair.has_free_stream(cx, env.cluster, RepairUrgency::Critical) {
                    reconstruct_shard(env, stripe_id, code, &shards, shard_index);
                }
            }
        }
    }

    /// Starts the repairs that a stripe needs, as far as the throttles allow.
    pub(super) fn repair_stripe(&mut self, env: &mut StripeEnv<'_>, stripe_id: ChunkId) {
        let cx = env.cx;
        let flagged = self.health.flagged.get(&stripe_id).copied();
        let Some((flagged, (code, shards))) = flagged.zip(shards::load_stripe(cx, stripe_id)) else { return };
        let StripeAssessment { problems, since, tolerance, .. } = flagged;
        let is_endangered = tolerance.servers < SAFE_TOLERANCE;
        if shards
            .iter()
            .all(|shard| !shard.is_live_data || shards::is_fully_replicated(env.cluster, env.repair, shard))
        {
            self.encoder
                .awaiting_reencode
                .extend(shards.iter().filter(|shard| shard.is_dissolved).map(StripeShard::id));
            return self.end_stripe(cx, stripe_id, env.out);
        }
        // A stripe that was degraded after the last look for absent servers waits for the next one.
        let (observed_at, latest_absence) = self.health.absence;
        let awaits_servers =
            since > observed_at || restore::wait_for_absent(cx, latest_absence, since).is_some();
        if problems.lost > problems.recoverable {
            reached!("groups.broken");
            // The surviving shards have one copy each and no parity protection, so replicate them. But a long
            // outage must not fill the cluster.
            let space = |bytes_of: fn(&Server) -> u64| {
                shards::hosts(env.cluster).map(bytes_of).fold(0, u64::saturating_add)
            };
            if !awaits_servers && space(Server::free_bytes) > space(Server::total_bytes) / 4 {
                self.dissolve(cx, stripe_id, &shards, env.out);
            }
            return;
        }
        let can_reconstruct = problems.lost <= code.parity.into();
        let lost: Vec<usize> = (0..shards.len())
            .filter(|shard_index| {
                can_reconstruct && shards::is_lost_shard(env.cluster, &shards[*shard_index])
            })
            .collect();
        if is_endangered || !awaits_servers {
            for shard_index in lost {
                let urgency =
                    if tolerance.servers == 0 { RepairUrgency::Critical } else { RepairUrgency::Routine };
                if env.repair.has_free_stream(cx, env.cluster, urgency) {
                    reconstruct_shard(env, stripe_id, code, &shards, shard_index);
                }
            }
        }
        let remedy = self.remedy(env.view(), &flagged, code, &shards);
        if remedy == Remedy::Dissolve {
            let is_urgent = is_endangered || problems.misplaced + problems.needs_draining_server > 0;
            let pacing = if is_urgent { Pacing::IgnoreBandwidth } else { Pacing::WithinBandwidth };
            // Until its turn comes, only moves that separate shards on one server are worth their cost.
            if self.dissolve_paced(env, stripe_id, &shards, pacing) || problems.shared == 0 {
                return;
            }
        }
        // A blocked stripe cannot be spread, so a copy in another rack would be dropped again.
        let may_change_racks = matches!(remedy, Remedy::Repair | Remedy::Dissolve)
            && (cx.config.background_bytes_per_second > 0 || problems.needs_draining_server > 0);
        let (rule, per_rack) = match (problems.misplaced, problems.few_racks) {
            (1.., _) => (TargetRule::NoOtherShard, usize::MAX),
            (0, 1..) if may_change_racks => (TargetRule::RackBelowLimit, shards::per_rack(env.cluster, code)),
            _ => return,
        };
        let placement = assign_servers(
            &shards::locations_of(env.cluster, env.repair, &shards, ReplicaFilter::NotDraining),
            per_rack,
        );
        let unassigned: Vec<StripeShard> = shards
            .iter()
            .zip(placement)
            .filter(|(_, location)| location.is_none())
            .map(|(shard, _)| *shard)
            .collect();
        for shard in unassigned {
            if !shards::is_lost_shard(env.cluster, &shard)
                && let Some(to) = choose_target(env, code, &shards, &shard, rule)
                && (rule == TargetRule::NoOtherShard || !env.repair.is_throttled(cx, to.0))
                && env.repair.order_move(cx, env.cluster, MoveOrder::new(shard.sealed, to.0, to.1), env.out)
            {
                reached!("groups.member_moves");
                env.repair.charge_bandwidth(cx, to.0, shard.sealed.length);
            }
        }
        if problems.shared > 0 && problems.lost == 0 && remedy != Remedy::Dissolve {
            rebalance_shard(env, code, &shards);
        }
    }

    /// Dissolves a stripe, so that its chunks get their replicas back. Only a few stripes are dissolved at a
    /// time, because their chunks are repaired as if they had lost two replicas.
    pub(super) fn dissolve(
        &mut self,
        cx: &Context,
        stripe_id: ChunkId,
        shards: &[StripeShard],
        out: &mut Outbox,
    ) {
        let ending = self.health.problems.dissolving as usize + self.encoder.ending.len();
        if shards.iter().any(|shard| shard.is_encoded)
            && ending < base_limit(cx)
            && !cx.log.is_full()
            && self.encoder.ending.insert(stripe_id)
        {
            reached!("groups.dissolved");
            out.note(
                Level::Info,
                alloc::format!("dissolving stripe {stripe_id}: its chunks return to replication"),
            );
            out.propose(Change::DissolveStripe { group: stripe_id });
        }
    }

    /// Proposes to end a stripe on which no chunk depends.
    pub(super) fn end_stripe(&mut self, cx: &Context, stripe_id: ChunkId, out: &mut Outbox) {
        if !cx.log.is_full() && self.encoder.ending.insert(stripe_id) {
            out.propose(Change::EndStripe { group: stripe_id });
        }
    }
}

/// Copies one shard from the fullest server to one that holds at least two fewer. The old copy stays until
/// the stripe is whole.
fn rebalance_shard(env: &mut StripeEnv<'_>, code: Code, shards: &[StripeShard]) {
    let cx = env.cx;
    if shards.iter().any(|shard| env.repair.targets(shard.id()).next().is_some()) {
        return;
    }
    let (crowded, load) =
        on_fullest_server(&shards::locations_of(env.cluster, env.repair, shards, ReplicaFilter::NotDraining));
    if load <= 2 {
        return;
    }
    for shard in crowded.into_iter().map(|index| &shards[index]) {
        if let Some(to) = choose_target(env, code, shards, shard, TargetRule::FewerShardsThan(load - 1))
            && env.repair.order_move(cx, env.cluster, MoveOrder::new(shard.sealed, to.0, to.1), env.out)
        {
            return env.repair.charge_bandwidth(cx, to.0, shard.sealed.length);
        }
    }
}

/// Chooses the target for a shard. Returns `None` if there is none, or if the shard is already being copied
/// or has to wait.
fn choose_target(
    env: &mut StripeEnv<'_>,
    code: Code,
    shards: &[StripeShard],
    shard: &StripeShard,
    rule: TargetRule,
) -> Option<(ServerId, VolumeId)> {
    let cx = env.cx;
    let chunk = shard.id();
    if env.repair.targets(chunk).next().is_some() || env.repair.is_delayed(chunk) {
        return None;
    }
    let avoid: Vec<ServerId> = env.repair.failed_for(chunk).collect();
    let blocking = shards::readable(env.cluster, shard)
        .filter(|found| env.cluster.locations.blocks_copy(found, shard.target));
    let holders: Vec<ServerId> = blocking.map(|(_, replica)| replica.server).collect();
    let occupied = shards::other_shard_locations(env.cluster, env.repair, code, shards, chunk);
    let (servers, racks): (Vec<ServerId>, Vec<String>) =
        occupied.into_iter().map(|(server, rack)| (server, String::from(rack))).unzip();
    let per_rack = shards::per_rack(env.cluster, code);
    let shards_on = |id: ServerId| servers.iter().filter(|server| **server == id).count();
    let follows_rule = |id: ServerId, server: &Server| match rule {
        TargetRule::Any => server.can_reconstruct_shards,
        TargetRule::NoOtherShard => shards_on(id) == 0,
        TargetRule::FewerShardsThan(limit) => shards_on(id) < limit,
        TargetRule::RackBelowLimit => {
            shards_on(id) == 0 && racks.iter().filter(|rack| **rack == server.rack).count() < per_rack
        }
    };
    let floor = cx.config.min_free_bytes.saturating_add(shard.sealed.length);
    let wanted = Wanted { racks: &racks, ..Wanted::one(floor, StorageClass::Standard) };
    // A server that has just failed for this chunk may keep failing.
    let rank = |id: ServerId| (avoid.contains(&id), shards_on(id));
    let ranks: BTreeSet<_> = servers.iter().chain(&avoid).map(|id| rank(*id)).chain([(false, 0)]).collect();
    for best in ranks {
        let accepts =
            |id, server: &Server| rank(id) == best && !holders.contains(&id) && follows_rule(id, server);
        let mut draws = (0..TARGET_DRAWS).map_while(|_| env.cluster.place(wanted, accepts).pop()).peekable();
        if draws.peek().is_some() {
            if best.1 > 0 {
                reached!("groups.server_shared");
            }
            return draws.find(|to| !env.repair.is_busy(cx, to.server)).map(|to| (to.server, to.volume));
        }
    }
    None
}

fn reconstruct_shard(
    env: &mut StripeEnv<'_>,
    stripe_id: ChunkId,
    code: Code,
    shards: &[StripeShard],
    shard_index: usize,
) {
    let cx = env.cx;
    let least_busy_source = |other: usize| {
        let free = shards::sources(env.cluster, &shards[other])
            .into_iter()
            .filter(|id| !env.repair.is_busy(cx, *id));
        Some((other, free.min_by_key(|id| env.repair.streams(*id))?))
    };
    let mut sources: Vec<(usize, ServerId)> =
        (0..shards.len()).filter(|other| *other != shard_index).filter_map(least_busy_source).collect();
    if sources.len() < code.data.into() {
        return;
    }
    let Some((to, volume)) = choose_target(env, code, shards, &shards[shard_index], TargetRule::Any) else {
        return;
    };
    // A source may be unresponsive or silently corrupt, so each attempt draws different ones.
    env.cluster.rng.shuffle(&mut sources);
    sources.truncate(code.data.into());
    let (inputs, servers): (Vec<usize>, Vec<ServerId>) = sources.into_iter().unzip();
    let computation = Computation { code, shards, output: shard_index, inputs: &inputs, server: to };
    let Some(terms) = shards::terms(env.view(), computation) else { return };
    let Some(peer) = env.cluster.servers.peer(to) else {
        return invariant_violated!(env.out, "{to} was chosen for a reconstruction, but is not connected");
    };
    let data: Vec<SealedChunk> = shards[..code.data.into()].iter().map(|shard| shard.sealed).collect();
    let trailer =
        (shard_index as u8).checked_sub(code.data).map(|index| parity_of(stripe_id, code, index, &data).1);
    let sealed = shards[shard_index].sealed;
    reached!("groups.derive");
    env.repair.begin_reconstruction(
        sealed.chunk,
        to,
        servers,
        cx.now + shards::shard_compute_timeout(cx, code),
    );
    env.cluster.servers.reserve(to, volume, sealed.length);
    env.out.send(
        peer,
        ToServer::Derive { sealed, is_new: false, terms, trailer: trailer.unwrap_or_default(), volume },
    );
}
