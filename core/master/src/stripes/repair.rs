//! Repairs stripes. A lost shard is reconstructed. A misplaced shard is copied to a better server, and the
//! old copy is then dropped as surplus.
//!
//! A stripe that cannot be made complete is dissolved: its chunks get their replicas back, and only then is
//! its parity deleted.

use alloc::string::String;
use alloc::vec::Vec;

use super::health::StripeAssessment;
use super::placement::homes;
use super::restore::{self, Remedy, SAFE_TOLERANCE};
use super::tolerance::on_fullest_server;
use super::{Counting, StripeShard, Stripes, shards};
use crate::cluster::{Cluster, placement};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::repair::Repair;
use crate::servers::Server;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::parity_of;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{SealedChunk, StorageClass, ToServer};
use cairn_core_types::reached;

/// The requirement on a shard's target server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Any server, because the shard is lost.
    Any,
    /// A server that holds no other shard of the stripe.
    Own,
    /// Like `Own`, and in a rack that is below its shard limit.
    Rack,
    /// One that holds fewer shards than this.
    Fewer(usize),
}

impl Stripes {
    /// Reconstructs the shards that readers are waiting for, even though their servers are not yet declared
    /// dead.
    pub(crate) fn reconstruct_requested(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        out: &mut Outbox,
    ) {
        for chunk in core::mem::take(&mut self.health.asked) {
            let group =
                cx.catalog.chunk(chunk).and_then(|entry| shards::parts(cx, entry.group?.0).zip(entry.group));
            let Some(((code, parts), (name, _))) = group else { continue };
            if let Some(member) =
                parts.iter().position(|part| part.id() == chunk && shards::sources(cluster, part).is_empty())
            {
                reached!("groups.asked_for");
                reconstruct_shard(cx, cluster, repair, (name, code, &parts), member, out);
            }
        }
    }

    /// Starts the repairs that a stripe needs, as far as the throttles allow.
    pub(crate) fn repair_stripe(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        name: ChunkId,
        out: &mut Outbox,
    ) {
        let flagged = self.health.flagged.get(&name).copied();
        let Some((flagged, (code, parts))) = flagged.zip(shards::parts(cx, name)) else { return };
        let (StripeAssessment { problems, since, .. }, turn) = (flagged, flagged.tolerance.servers);
        if parts.iter().all(|part| !part.is_live_data || shards::is_fully_replicated(cluster, repair, part)) {
            self.encoder.to_encode.extend(parts.iter().filter(|part| part.is_leaving).map(StripeShard::id));
            return self.end_stripe(cx, name, out);
        }
        let waits = restore::awaits_servers_until(cx, cluster, since).is_some();
        if problems.lost > problems.recoverable {
            reached!("groups.broken");
            // The surviving shards have one copy each and no parity protection, so replicate them. But a long
            // outage must not fill the cluster.
            let space = |of: fn(&Server) -> u64| shards::hosts(cluster).map(of).fold(0, u64::saturating_add);
            if !waits && space(Server::free_bytes) > space(Server::total_bytes) / 4 {
                self.dissolve(cx, name, &parts, out);
            }
            return;
        }
        let can_reconstruct = problems.lost <= code.parity.into();
        let lost: Vec<usize> = (0..parts.len())
            .filter(|member| can_reconstruct && shards::is_lost_shard(cluster, &parts[*member]))
            .collect();
        for member in lost.into_iter().filter(|_| turn < SAFE_TOLERANCE || !waits) {
            reconstruct_shard(cx, cluster, repair, (name, code, &parts), member, out);
        }
        let remedy = self.remedy(cx, cluster, repair, &flagged, code, &parts);
        if remedy == Remedy::Dissolve {
            let is_urgent = turn < SAFE_TOLERANCE || problems.misplaced + problems.needs_draining_server > 0;
            // Until its turn comes, only moves that separate shards on one server are worth their cost.
            if self.dissolve_paced(cx, cluster, repair, (name, &parts), is_urgent, out)
                || problems.shared == 0
            {
                return;
            }
        }
        // A blocked stripe cannot be spread, so a copy in another rack would be dropped again.
        let may_change_racks = matches!(remedy, Remedy::Repair | Remedy::Dissolve)
            && (cx.config.background_bytes_per_second > 0 || problems.needs_draining_server > 0);
        let (need, per_rack) = match (problems.misplaced, problems.few_racks) {
            (1.., _) => (Need::Own, usize::MAX),
            (0, 1..) if may_change_racks => (Need::Rack, shards::per_rack(cluster, code)),
            _ => return,
        };
        let homes = homes(&shards::places_of(cluster, repair, &parts, Counting::Staying), per_rack);
        let unassigned: Vec<StripeShard> =
            parts.iter().zip(homes).filter(|(_, home)| home.is_none()).map(|(part, _)| *part).collect();
        for part in unassigned {
            if !shards::is_lost_shard(cluster, &part)
                && let Some(to) = choose_target(cx, cluster, repair, code, &parts, &part, need)
                && (need == Need::Own || !repair.is_throttled(cx, to.0))
                && repair.order_move(cx, cluster, part.sealed, to, false, out)
            {
                reached!("groups.member_moves");
                repair.charge_bandwidth(cx, to.0, part.sealed.length);
            }
        }
        if problems.shared > 0 && problems.lost == 0 && remedy != Remedy::Dissolve {
            rebalance_shard(cx, cluster, repair, code, &parts, out);
        }
    }

    /// Dissolves a stripe, so that its chunks get their replicas back. Only a few stripes are dissolved at a
    /// time, because their chunks are repaired as if they had lost two replicas.
    pub(super) fn dissolve(&mut self, cx: &Context, name: ChunkId, parts: &[StripeShard], out: &mut Outbox) {
        let ending = self.health.problems.dissolving as usize + self.encoder.ending.len();
        if parts.iter().any(|part| part.is_encoded)
            && ending < cx.config.repair_streams as usize
            && !cx.log.is_full()
            && self.encoder.ending.insert(name)
        {
            reached!("groups.dissolved");
            out.note(
                Level::Info,
                alloc::format!("dissolving stripe {name}: its chunks return to replication"),
            );
            out.propose(Change::DissolveGroup { group: name });
        }
    }

    /// Proposes to end a stripe on which no chunk depends.
    pub(super) fn end_stripe(&mut self, cx: &Context, name: ChunkId, out: &mut Outbox) {
        if !cx.log.is_full() && self.encoder.ending.insert(name) {
            out.propose(Change::EndGroup { group: name });
        }
    }
}

/// Copies one shard from the fullest server to one that holds at least two fewer. The old copy stays until the stripe is whole.
fn rebalance_shard(
    cx: &Context,
    cluster: &mut Cluster,
    repair: &mut Repair,
    code: Code,
    parts: &[StripeShard],
    out: &mut Outbox,
) {
    if parts.iter().any(|part| repair.targets(part.id()).next().is_some()) {
        return;
    }
    let (shards, load) = on_fullest_server(&shards::places_of(cluster, repair, parts, Counting::Staying));
    for part in shards.into_iter().map(|shard| &parts[shard]).filter(|_| load > 2) {
        if let Some(to) = choose_target(cx, cluster, repair, code, parts, part, Need::Fewer(load - 1))
            && repair.order_move(cx, cluster, part.sealed, to, false, out)
        {
            return repair.charge_bandwidth(cx, to.0, part.sealed.length);
        }
    }
}

/// Chooses the target for a shard. Returns `None` if there is none, or if the shard is already being copied
/// or has to wait.
fn choose_target(
    cx: &Context,
    cluster: &mut Cluster,
    repair: &Repair,
    code: Code,
    parts: &[StripeShard],
    part: &StripeShard,
    need: Need,
) -> Option<(ServerId, VolumeId)> {
    let chunk = part.id();
    if repair.targets(chunk).next().is_some() || repair.is_delayed(chunk) {
        return None;
    }
    let avoid: Vec<ServerId> = repair.failed_for(chunk).collect();
    let blocking =
        shards::readable(cluster, part).filter(|found| cluster.locations.blocks_copy(found, part.goal));
    let has: Vec<ServerId> = blocking.map(|(_, replica)| replica.server).collect();
    let mut candidates =
        cluster.candidates(cx, part.sealed.length, StorageClass::Standard, &avoid, |id| !has.contains(&id));
    let (taken, per_rack) =
        (shards::others(cluster, repair, code, parts, chunk), shards::per_rack(cluster, code));
    let shards_on = |id: ServerId| taken.iter().filter(|(server, _)| *server == id).count();
    candidates.retain(|to| match need {
        Need::Any => cluster.servers.by_id(to.server).is_some_and(|server| server.derives),
        Need::Own => shards_on(to.server) == 0,
        Need::Fewer(shards) => shards_on(to.server) < shards,
        Need::Rack => {
            shards_on(to.server) == 0 && taken.iter().filter(|(_, rack)| *rack == to.rack).count() < per_rack
        }
    });
    // A server that has just failed for this chunk may keep failing.
    let rank = |to: &placement::Candidate| (to.avoid, shards_on(to.server));
    let best = candidates.iter().map(rank).min()?;
    candidates.retain(|to| rank(to) == best);
    let racks: Vec<String> = taken.iter().map(|(_, rack)| String::from(*rack)).collect();
    let to = placement::choose(&candidates, 1, &racks, &mut cluster.rng).pop()?;
    if best.1 > 0 {
        reached!("groups.server_shared");
    }
    (!repair.is_busy(cx, to.server)).then_some((to.server, to.volume))
}

fn reconstruct_shard(
    cx: &Context,
    cluster: &mut Cluster,
    repair: &mut Repair,
    (name, code, parts): (ChunkId, Code, &[StripeShard]),
    member: usize,
    out: &mut Outbox,
) {
    if repair.in_flight() >= cx.config.repair_streams as usize {
        return;
    }
    let Some((to, volume)) = choose_target(cx, cluster, repair, code, parts, &parts[member], Need::Any)
    else {
        return;
    };
    let min_busy = |other: usize| {
        let free = shards::sources(cluster, &parts[other]).into_iter().filter(|id| !repair.is_busy(cx, *id));
        Some((other, free.min_by_key(|id| repair.streams(*id))?))
    };
    let mut sources: Vec<(usize, ServerId)> =
        (0..parts.len()).filter(|other| *other != member).filter_map(min_busy).collect();
    // A source may be unresponsive or silently corrupt, so each attempt draws different ones.
    cluster.rng.shuffle(&mut sources);
    sources.truncate(code.data.into());
    let (from, servers): (Vec<usize>, Vec<ServerId>) = sources.into_iter().unzip();
    let Some((terms, peer)) =
        shards::terms(cx, cluster, repair, (code, parts), member, &from, to).zip(cluster.servers.peer(to))
    else {
        return;
    };
    let data: Vec<SealedChunk> = parts[..code.data.into()].iter().map(|part| part.sealed).collect();
    let trailer = (member as u8).checked_sub(code.data).map(|place| parity_of(name, code, place, &data).1);
    let sealed = parts[member].sealed;
    reached!("groups.derive");
    repair.begin_reconstruction(
        (sealed.chunk, to),
        servers,
        cx.now + shards::shard_compute_timeout(cx, code),
    );
    cluster.servers.reserve(to, volume, sealed.length);
    out.send(
        peer,
        ToServer::Derive { sealed, is_new: false, terms, trailer: trailer.unwrap_or_default(), volume },
    );
}
