//! Restoring the fault tolerance of a stripe that the cluster can no longer hold. Its data chunks return to replicas, which is the fastest way to
//! safety, and are then encoded again with the code that fits now, if there is one. Only a few stripes are between the two steps at a time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::health::Needy;
use super::homes::Place;
use super::tolerance::capacity;
use super::{Counting, Part};
use crate::code::Code;
use crate::config::ms;
use crate::id::{ChunkId, ServerId};
use crate::master::Master;
use crate::master::chunks::locations::Goal;
use crate::master::chunks::placement::Candidate;
use crate::master::machine::{Fx, Phase};
use crate::master::servers::Server;
use crate::message::{SealedChunk, StorageClass};
use crate::time::Time;

/// A stripe that survives this many more failures waits for absent servers, because most of them return.
pub(super) const AT_EASE: u8 = 2;

const NO_ROOM: &str = "too few chunkservers have room for a safer layout; add chunkservers (to the smaller racks, if there are several) or free space";
const MOVES_DISABLED: &str = "`background_bytes_per_second` is 0, so the master moves no data between racks";

/// How a stripe gets its fault tolerance back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Reconstructing and moving shards is enough.
    Repair,
    /// Its data returns to replicas now.
    Dissolve,
    /// Its data returns to replicas at this time, unless the cluster recovers first.
    DissolveAt(Time),
    /// It cannot be restored, for this reason.
    Blocked(&'static str),
}

/// A chunk that is to get replicas.
struct Demand<'a> {
    bytes: u64,
    holders: Vec<Place<'a>>,
    replicas: usize,
}

/// Whether servers with this many spare bytes can take all missing replicas, if required so that each chunk is in two racks.
fn replicas_fit<'a>(mut spare: Vec<(Place<'a>, u64)>, chunks: Vec<Demand<'a>>, in_two_racks: bool) -> bool {
    chunks.into_iter().all(|Demand { bytes, mut holders, replicas }| {
        while holders.len() < replicas {
            let target = spare
                .iter_mut()
                .filter(|(place, free)| *free >= bytes && !holders.contains(place))
                .max_by_key(|(place, free)| (holders.iter().all(|holder| holder.1 != place.1), *free));
            let Some((place, free)) = target else { return false };
            *free -= bytes;
            holders.push(*place);
        }
        !in_two_racks || holders.iter().any(|holder| holder.1 != holders[0].1)
    })
}

impl Master {
    /// Until when a stripe that has been degraded since `since` waits for absent servers. `None` if it does not wait.
    pub(super) fn awaits_servers_until(&self, now: Time, since: Time) -> Option<Time> {
        let Phase::Ready { since: leads_since } = self.phase else { return None };
        let away_since = |(id, server): (ServerId, &Server)| match server.is_usable() {
            true => (!self.chunks.locations.has_told_all(id)).then_some(now),
            false => Some(server.last_heard + ms(self.config.dead_after_ms)),
        };
        let absent = self.absent().next().map(|_| leads_since + ms(self.config.startup_grace_ms));
        // A server that was lost long ago is no reason to wait.
        let latest = self.servers.iter().filter_map(away_since).chain(absent).max()?;
        Some(latest.min(since) + ms(self.config.cold_repair_delay_ms)).filter(|until| now < *until)
    }

    /// Per rack, the number of servers that hold a shard of this stripe or have room for one.
    fn eligible_by_rack(&self, parts: &[Part]) -> Vec<usize> {
        let holders = self.places_of(parts, Counting::Staying).concat();
        let bytes = parts.iter().map(|part| part.sealed.length).max().unwrap_or(0);
        let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
        for (id, server) in self.hosts_with_ids() {
            let is_eligible = holders.iter().any(|holder| holder.0 == id)
                || self.fitting_volumes(server, StorageClass::Standard, bytes).next().is_some();
            *racks.entry(&server.rack).or_default() += usize::from(is_eligible);
        }
        racks.into_values().collect()
    }

    /// Whether the data of `stripes` stripes like this one can return to replicas.
    pub(super) fn has_room_for_replicas(&self, parts: &[Part], stripes: usize, in_two_racks: bool) -> bool {
        let longest = parts.iter().map(|part| part.sealed.length).max().unwrap_or(0);
        // Encoding the data again needs room for parity before it frees any.
        let headroom = if self.code().is_ok() { 2 * longest } else { 0 };
        let spare_on = |server: &Server| {
            let volumes = self.fitting_volumes(server, StorageClass::Standard, longest);
            let free = volumes.map(|volume| volume.free_bytes.saturating_sub(self.config.min_free_bytes));
            free.fold(0, u64::saturating_add).saturating_sub(headroom) / stripes as u64
        };
        let spare: Vec<_> = self
            .hosts_with_ids()
            .map(|(id, server)| ((id, server.rack.as_str()), spare_on(server)))
            .collect();
        let demand = |(part, holders): (&Part, _)| {
            let goal = self.catalog.chunk(part.id()).filter(|_| part.is_coded)?.goal;
            let replicas = usize::from(goal).min(spare.len()).max(2);
            Some(Demand { bytes: part.sealed.length, holders, replicas })
        };
        let chunks = parts.iter().zip(self.places_of(parts, Counting::Staying)).filter_map(demand).collect();
        replicas_fit(spare, chunks, in_two_racks)
    }

    /// Decides how to restore a stripe. Both the repair step and `status` use this, so that `status` predicts
    /// what will happen.
    pub(super) fn remedy(&self, now: Time, state: &Needy, code: Code, parts: &[Part]) -> Remedy {
        if !parts.iter().any(|part| part.is_coded) {
            return Remedy::Repair;
        }
        let (harm, racks) = (state.harm, self.eligible_by_rack(parts));
        let is_broken = harm.lost > code.parity.into();
        let lacks_servers = is_broken || racks.iter().sum::<usize>() < code.width();
        let lacks_racks = racks.len() > 1 && capacity(&racks, code.parity.into()) < code.width();
        let is_evacuated = harm.homeless > harm.shared || harm.needs_leaver > 0;
        let is_only_misplaced = !lacks_servers && harm.hurt == 0 && !is_evacuated;
        if is_only_misplaced && self.config.background_bytes_per_second == 0 {
            return Remedy::Blocked(MOVES_DISABLED);
        }
        if !lacks_servers && !lacks_racks {
            return Remedy::Repair;
        }
        if !self.has_room_for_replicas(parts, 1, !lacks_servers) {
            return Remedy::Blocked(NO_ROOM);
        }
        // While shards can still be reconstructed, that is the cheaper way to regain some tolerance.
        let is_critical = state.tolerance.servers == 0 && (harm.lost == 0 || is_broken);
        // Writers that run out of space make the master give up the trash and snapshots, and restoration would then take that space too.
        let space = |of: fn(&Server) -> u64| self.hosts().map(of).fold(0, u64::saturating_add);
        let is_nearly_full = space(Server::free_bytes) < space(Server::total_bytes) / 10;
        if !is_critical && !is_evacuated && (self.is_room_wanted() || is_nearly_full && !lacks_servers) {
            return Remedy::Blocked(NO_ROOM);
        }
        // Operators name racks one server at a time.
        let settled = self.chunks.health.layout.changed_at + ms(self.config.dead_after_ms);
        let settling = Some(settled).filter(|at| !lacks_servers && now < *at);
        match self.awaits_servers_until(now, state.since).max(settling) {
            Some(at) if !is_evacuated && !is_critical => Remedy::DissolveAt(at),
            _ => Remedy::Dissolve,
        }
    }

    /// Dissolves a stripe whose data is to be encoded again, unless the limits on concurrency, space or bandwidth say to try later.
    /// An urgent one ignores the bandwidth limit, as every repair does. Returns whether the stripe is dissolved.
    pub(super) fn dissolve_paced(
        &mut self,
        now: Time,
        (name, parts): (ChunkId, &[Part]),
        is_urgent: bool,
        fx: &mut Fx,
    ) -> bool {
        let data: Vec<Part> = parts.iter().copied().filter(|part| part.is_coded).collect();
        let sources: Vec<(ServerId, u64)> =
            data.iter().filter_map(|part| Some((*self.sources(part).first()?, part.sealed.length))).collect();
        let coder = &self.chunks.coder;
        let in_transit = self.chunks.health.harm.dissolving as usize
            + coder.ending.len()
            + coder.to_encode.len().div_ceil(data.len().max(1));
        if in_transit >= self.config.repair_streams as usize
            || coder.ending.contains(&name)
            || data.iter().any(|part| coder.has(part.id()))
            || !is_urgent && sources.iter().any(|(server, _)| self.is_resting(now, *server))
            || !self.has_room_for_replicas(parts, in_transit + 1, false)
        {
            return false;
        }
        self.dissolve(now, name, parts, fx);
        let is_dissolved = self.chunks.coder.ending.contains(&name);
        for (server, bytes) in sources.into_iter().filter(|_| is_dissolved) {
            self.pay(now, server, 2 * bytes);
        }
        is_dissolved
    }

    /// Whether the last replica of a chunk that leaves a stripe should wait for a busy server in another rack. The stripe ends with that
    /// replica, and the chunk would then depend on a single rack.
    pub(in crate::master::chunks) fn awaits_other_rack(
        &self,
        (sealed, goal): (SealedChunk, Goal),
        racks: &[alloc::string::String],
        chosen: &[Candidate],
    ) -> bool {
        let Some(rack) = chosen.first().map(|target| &target.rack) else { return false };
        let could_take = |(id, server): (ServerId, &Server)| {
            server.rack != *rack
                && self.stays(id)
                && self.chunks.repair.failed_for(sealed.chunk).all(|failed| failed != id)
                && self.fitting_volumes(server, goal.class, sealed.length).next().is_some()
        };
        goal.group.is_some()
            && goal.replicas > 1
            && racks.len() + chosen.len() >= goal.replicas.into()
            && racks.iter().chain(chosen.iter().map(|target| &target.rack)).all(|other| other == rack)
            && self.servers.usable().any(could_take)
    }

    /// When the next repair of a stripe can start. `None` if no stripe needs one, or if all are blocked.
    pub(in crate::master) fn next_stripe_repair(&self, now: Time) -> Option<Time> {
        let start = |(state, code, parts): (Needy, Code, Vec<Part>)| {
            let can_reconstruct = (1..=code.parity.into()).contains(&state.harm.lost)
                && parts.first().is_some_and(|part| self.could_place(part.sealed.length, 1));
            let waits =
                self.awaits_servers_until(now, state.since).filter(|_| state.tolerance.servers >= AT_EASE);
            let reconstruction = can_reconstruct.then_some(waits.unwrap_or(now));
            let other = match self.remedy(now, &state, code, &parts) {
                Remedy::Repair => (state.harm.lost == 0 || state.harm.shared > 0).then_some(now),
                Remedy::Dissolve => Some(now),
                Remedy::DissolveAt(at) => Some(at),
                Remedy::Blocked(_) => None,
            };
            reconstruction.into_iter().chain(other).min()
        };
        self.endangered_stripes().filter_map(start).min()
    }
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
            let chunk = || Demand { bytes: 1, holders: Vec::from([(ServerId(0), "a")]), replicas: 3 };
            assert_eq!(
                replicas_fit(spare.clone(), Vec::from([chunk(), chunk()]), in_two_racks),
                fits,
                "{spare:?}"
            );
        }
    }
}
