//! Repairs stripes. A lost shard is reconstructed. A misplaced shard is copied to a better server, and the
//! old copy is then dropped as surplus.
//!
//! A stripe that cannot be made complete is dissolved: its chunks get their replicas back, and only then is
//! its parity deleted.

use alloc::string::String;
use alloc::vec::Vec;

use super::health::Needy;
use super::homes::homes;
use super::restoring::{AT_EASE, Remedy};
use super::tolerance::on_fullest_server;
use super::{Counting, Part};
use crate::code::Code;
use crate::id::{ChunkId, ServerId, VolumeId};
use crate::machine::Level;
use crate::master::Master;
use crate::master::catalog::parity_of;
use crate::master::chunks::placement;
use crate::master::command::Change;
use crate::master::machine::Fx;
use crate::master::servers::Server;
use crate::message::{SealedChunk, StorageClass, ToServer};
use crate::reached;
use crate::time::Time;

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

impl Master {
    /// Reconstructs the shards that readers are waiting for, even though their servers are not yet declared
    /// dead.
    pub(in crate::master) fn derive_asked(&mut self, now: Time, fx: &mut Fx) {
        for chunk in core::mem::take(&mut self.chunks.health.asked) {
            let group =
                self.catalog.chunk(chunk).and_then(|entry| self.parts(entry.group?.0).zip(entry.group));
            let Some(((code, parts), (name, _))) = group else { continue };
            if let Some(member) =
                parts.iter().position(|part| part.id() == chunk && self.sources(part).is_empty())
            {
                reached!("groups.asked_for");
                self.derive_member(now, (name, code, &parts), member, fx);
            }
        }
    }

    /// Starts the repairs that a stripe needs, as far as the throttles allow.
    pub(in crate::master) fn mend_group(&mut self, now: Time, name: ChunkId, fx: &mut Fx) {
        let needy = self.chunks.health.needy.get(&name).copied();
        let Some((needy, (code, parts))) = needy.zip(self.parts(name)) else { return };
        let (Needy { harm, since, .. }, turn) = (needy, needy.tolerance.servers);
        if parts.iter().all(|part| !part.is_living || self.stands_alone(part)) {
            self.chunks.coder.to_encode.extend(parts.iter().filter(|part| part.is_leaving).map(Part::id));
            return self.end_group(now, name);
        }
        let waits = self.awaits_servers_until(now, since).is_some();
        if harm.lost > harm.spared {
            reached!("groups.broken");
            // The surviving shards have one copy each and no parity protection, so replicate them. But a long
            // outage must not fill the cluster.
            let space = |of: fn(&Server) -> u64| self.hosts().map(of).fold(0, u64::saturating_add);
            if !waits && space(Server::free_bytes) > space(Server::total_bytes) / 4 {
                self.dissolve(now, name, &parts, fx);
            }
            return;
        }
        let can_reconstruct = harm.lost <= code.parity.into();
        let lost: Vec<usize> =
            (0..parts.len()).filter(|member| can_reconstruct && self.is_lost_part(&parts[*member])).collect();
        for member in lost.into_iter().filter(|_| turn < AT_EASE || !waits) {
            self.derive_member(now, (name, code, &parts), member, fx);
        }
        let remedy = self.remedy(now, &needy, code, &parts);
        if remedy == Remedy::Dissolve {
            let is_urgent = turn < AT_EASE || harm.homeless + harm.needs_leaver > 0;
            // Until its turn comes, only moves that separate shards on one server are worth their cost.
            if self.dissolve_paced(now, (name, &parts), is_urgent, fx) || harm.shared == 0 {
                return;
            }
        }
        let may_change_racks = !matches!(remedy, Remedy::DissolveAt(_))
            && (self.config.background_bytes_per_second > 0 || harm.needs_leaver > 0);
        let (need, per_rack) = match (harm.homeless, harm.few_racks) {
            (1.., _) => (Need::Own, usize::MAX),
            (0, 1..) if may_change_racks => (Need::Rack, self.per_rack(code)),
            _ => return,
        };
        let homes = homes(&self.places_of(&parts, Counting::Staying), per_rack);
        let unhoused: Vec<Part> =
            parts.iter().zip(homes).filter(|(_, home)| home.is_none()).map(|(part, _)| *part).collect();
        for part in unhoused {
            if !self.is_lost_part(&part)
                && let Some(to) = self.taker(code, &parts, &part, need)
                && (need == Need::Own || !self.is_resting(now, to.0))
                && self.order_move(now, part.sealed, to, false, fx)
            {
                reached!("groups.member_moves");
                self.pay(now, to.0, part.sealed.length);
            }
        }
        if harm.shared > 0 && harm.lost == 0 && remedy != Remedy::Dissolve {
            self.even_out(now, code, &parts, fx);
        }
    }

    /// Copies one shard from the fullest server to one that holds at least two fewer. The old copy stays until the stripe is whole.
    fn even_out(&mut self, now: Time, code: Code, parts: &[Part], fx: &mut Fx) {
        if parts.iter().any(|part| self.chunks.repair.targets(part.id()).next().is_some()) {
            return;
        }
        let (shards, load) = on_fullest_server(&self.places_of(parts, Counting::Staying));
        for part in shards.into_iter().map(|shard| &parts[shard]).filter(|_| load > 2) {
            if let Some(to) = self.taker(code, parts, part, Need::Fewer(load - 1))
                && self.order_move(now, part.sealed, to, false, fx)
            {
                return self.pay(now, to.0, part.sealed.length);
            }
        }
    }

    /// Chooses the target for a shard. Returns `None` if there is none, or if the shard is already being
    /// copied or has to wait.
    fn taker(&mut self, code: Code, parts: &[Part], part: &Part, need: Need) -> Option<(ServerId, VolumeId)> {
        let (chunk, repair) = (part.id(), &self.chunks.repair);
        if repair.targets(chunk).next().is_some() || repair.is_delayed(chunk) {
            return None;
        }
        let avoid: Vec<ServerId> = repair.failed_for(chunk).collect();
        let has: Vec<ServerId> = self.readable(part).map(|(_, replica)| replica.server).collect();
        let mut candidates =
            self.candidates(part.sealed.length, StorageClass::Standard, &avoid, |id| !has.contains(&id));
        let (taken, per_rack) = (self.others(code, parts, chunk), self.per_rack(code));
        let members_on = |id: ServerId| taken.iter().filter(|(server, _)| *server == id).count();
        candidates.retain(|to| match need {
            Need::Any => self.servers.by_id(to.server).is_some_and(|server| server.derives),
            Need::Own => members_on(to.server) == 0,
            Need::Fewer(shards) => members_on(to.server) < shards,
            Need::Rack => {
                members_on(to.server) == 0
                    && taken.iter().filter(|(_, rack)| *rack == to.rack).count() < per_rack
            }
        });
        // A server that has just failed for this chunk may keep failing.
        let rank = |to: &placement::Candidate| (to.avoid, members_on(to.server));
        let best = candidates.iter().map(rank).min()?;
        candidates.retain(|to| rank(to) == best);
        let racks: Vec<String> = taken.iter().map(|(_, rack)| String::from(*rack)).collect();
        let to = placement::choose(&candidates, 1, &racks, &mut self.rng).pop()?;
        if best.1 > 0 {
            reached!("groups.server_shared");
        }
        (!self.is_busy(to.server)).then_some((to.server, to.volume))
    }

    fn derive_member(
        &mut self,
        now: Time,
        (name, code, parts): (ChunkId, Code, &[Part]),
        member: usize,
        fx: &mut Fx,
    ) {
        if self.chunks.repair.under_way() >= self.config.repair_streams as usize {
            return;
        }
        let Some((to, volume)) = self.taker(code, parts, &parts[member], Need::Any) else { return };
        let least_busy = |other: usize| {
            let free = self.sources(&parts[other]).into_iter().filter(|id| !self.is_busy(*id));
            Some((other, free.min_by_key(|id| self.chunks.repair.streams(*id))?))
        };
        let mut sources: Vec<(usize, ServerId)> =
            (0..parts.len()).filter(|other| *other != member).filter_map(least_busy).collect();
        // A source may be unresponsive or silently corrupt, so each attempt draws different ones.
        self.rng.shuffle(&mut sources);
        sources.truncate(code.data.into());
        let (from, servers): (Vec<usize>, Vec<ServerId>) = sources.into_iter().unzip();
        let Some((terms, peer)) = self.terms((code, parts), member, &from, to).zip(self.servers.peer(to))
        else {
            return;
        };
        let data: Vec<SealedChunk> = parts[..code.data.into()].iter().map(|part| part.sealed).collect();
        let trailer =
            (member as u8).checked_sub(code.data).map(|place| parity_of(name, code, place, &data).1);
        let sealed = parts[member].sealed;
        reached!("groups.derive");
        self.chunks.repair.begin_sum((sealed.chunk, to), servers, now + self.time_for_sum(code));
        self.servers.reserve(to, volume, sealed.length);
        fx.send(
            peer,
            ToServer::Derive { sealed, is_new: false, terms, trailer: trailer.unwrap_or_default(), volume },
        );
    }

    /// Dissolves a stripe, so that its chunks get their replicas back. Only a few stripes are dissolved at a
    /// time, because their chunks are repaired as if they had lost two replicas.
    pub(super) fn dissolve(&mut self, now: Time, name: ChunkId, parts: &[Part], fx: &mut Fx) {
        let ending = self.chunks.health.harm.dissolving as usize + self.chunks.coder.ending.len();
        if parts.iter().any(|part| part.is_coded)
            && ending < self.config.repair_streams as usize
            && !self.log.is_full()
            && self.chunks.coder.ending.insert(name)
        {
            reached!("groups.dissolved");
            fx.note(
                Level::Info,
                alloc::format!("dissolving stripe {name}: its chunks return to replication"),
            );
            self.propose(now, Change::DissolveGroup { group: name });
        }
    }

    /// Proposes to end a stripe on which no chunk depends.
    pub(super) fn end_group(&mut self, now: Time, name: ChunkId) {
        if !self.log.is_full() && self.chunks.coder.ending.insert(name) {
            self.propose(now, Change::EndGroup { group: name });
        }
    }
}
