//! Which chunkservers and volumes can take a new replica. `placement.rs` chooses among them.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::LazyCell;

use super::Cluster;
use super::placement::{self, Candidate, Search};
use crate::context::Context;
use crate::servers::Server;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::message::{Medium, Member, StorageClass, VolumeCondition, VolumeStatus};
use cairn_core_types::rng::Rng;

/// Whether RAM volumes may hold data of any class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RamPolicy {
    Durable,
    ScratchOnly,
}

/// The requirements for the servers of new replicas.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) count: usize,
    /// The free bytes that a volume needs.
    pub(crate) floor: u64,
    pub(crate) class: StorageClass,
    /// The racks of the existing replicas.
    pub(crate) racks: &'a [String],
    /// Servers that are used only if the others do not suffice.
    pub(crate) avoid: &'a [ServerId],
    /// The servers on the writer's host. See [`Search::local`].
    pub(crate) local: &'a [ServerId],
    pub(crate) needs_best_medium: bool,
    pub(crate) allows_draining: bool,
}

impl Wanted<'_> {
    /// One replica on a server that is not draining.
    pub(crate) fn one(floor: u64, class: StorageClass) -> Self {
        Wanted {
            count: 1,
            floor,
            class,
            racks: &[],
            avoid: &[],
            local: &[],
            needs_best_medium: false,
            allows_draining: false,
        }
    }
}

impl Cluster {
    fn ram_policy(&self) -> RamPolicy {
        if self.locations.is_memory_durable() { RamPolicy::Durable } else { RamPolicy::ScratchOnly }
    }

    pub(crate) fn member(&self, candidate: &Candidate) -> Option<Member> {
        let server = self.servers.by_id(candidate.server)?;
        Some(Member {
            server: candidate.server,
            session: server.session,
            volume: candidate.volume,
            boot: server.boot,
            process: server.process,
        })
    }

    /// Returns the next volume of a member's server, in cyclic order, whose medium is suitable for `class`.
    pub(crate) fn next_volume(&self, member: &Member, class: StorageClass) -> Option<VolumeId> {
        let server = self.servers.by_id(member.server)?;
        // A server without disks was chosen while the whole cluster had none.
        let ram = if server.has_disk() { self.ram_policy() } else { RamPolicy::Durable };
        let next = server.volumes.iter().position(|v| v.volume == member.volume).map_or(0, |at| at + 1);
        let mut others = server.volumes[next..].iter().chain(&server.volumes[..next]);
        others.find(|v| tier(v.medium, class, ram).is_some()).map(|v| v.volume)
    }

    /// Chooses servers for new replicas. `accepts` is asked only about servers that have room. On each
    /// server, one of the best-suited volumes is drawn at random, weighted by free space.
    pub(crate) fn place(
        &mut self,
        wanted: Wanted<'_>,
        accepts: impl Fn(ServerId, &Server) -> bool,
    ) -> Vec<Candidate> {
        let ram = self.ram_policy();
        let Cluster { servers, locations, roster, rng, work, .. } = self;
        let Wanted { floor, class, .. } = wanted;
        let is_good_enough = |tier: u8| tier == 0 || !wanted.needs_best_medium;
        let tier = |volume: &VolumeStatus| tier(volume.medium, class, ram);
        let best_tier = |id: ServerId, server: &Server| {
            let best = writable_with_room(server, floor).filter_map(tier).min()?;
            let is_eligible =
                server.is_usable() && (wanted.allows_draining || !locations.index().is_draining(id));
            (is_eligible && is_good_enough(best) && accepts(id, server)).then_some(best)
        };
        let mut candidate = |id: ServerId, rng: &mut Rng| {
            *work += 1;
            let server = servers.by_id(id)?;
            let best = best_tier(id, server)?;
            let fit: Vec<_> =
                writable_with_room(server, floor).filter(|volume| tier(volume) == Some(best)).collect();
            let volume = fit.get(placement::weighted(&fit, |v| (v.free_bytes >> 20) + 1, rng))?;
            Some(Candidate {
                server: id,
                address: server.address.clone(),
                volume: volume.volume,
                rack: server.rack.clone(),
                free: volume.free_bytes,
                load: server.load,
                avoid: wanted.avoid.contains(&id),
                slow: server.is_slow(),
                tier: best,
            })
        };
        // This visits all servers, but the chance that it is needed falls with their number.
        let is_any_slow = LazyCell::new(|| {
            servers.usable().any(|(id, server)| server.is_slow() && best_tier(id, server).is_some())
        });
        let mut pools = roster.pools(class, ram);
        pools.retain(|(tier, _)| is_good_enough(*tier));
        let mut search = Search {
            pools: &pools,
            floor,
            local: wanted.local,
            candidate: &mut candidate,
            is_any_slow: &|| *is_any_slow,
        };
        search.choose(wanted.count, wanted.racks, rng)
    }

    /// Returns whether any server can write to the medium that a class prefers.
    pub(crate) fn has_best_medium(&self, class: StorageClass) -> bool {
        self.roster
            .pools(class, RamPolicy::ScratchOnly)
            .first()
            .is_some_and(|(_, pool)| !pool.servers.is_empty())
    }

    /// Returns the racks, each with its reachable servers that are not draining and have a volume for `class`
    /// with `floor` bytes free. Servers and racks with several media can occur once for each.
    pub(crate) fn racks_with_room(
        &self,
        class: StorageClass,
        floor: u64,
    ) -> impl Iterator<Item = (&str, impl Iterator<Item = (ServerId, &Server)>)> {
        let ram = self.ram_policy();
        let with_room = move |id: ServerId| {
            let server = self.servers.by_id(id).filter(|server| server.is_usable())?;
            let suits = |volume: &VolumeStatus| tier(volume.medium, class, ram).is_some();
            (self.remains_in_cluster(id) && writable_with_room(server, floor).any(suits))
                .then_some((id, server))
        };
        let racks = self.roster.pools(class, ram).into_iter().flat_map(|(_, pool)| &pool.racks);
        racks.map(move |rack| (rack.name.as_str(), rack.with_room(floor).filter_map(with_room)))
    }

    /// Returns the servers of [`Cluster::racks_with_room`].
    pub(crate) fn with_room(
        &self,
        class: StorageClass,
        floor: u64,
    ) -> impl Iterator<Item = (ServerId, &Server)> {
        self.racks_with_room(class, floor).flat_map(|(_, servers)| servers)
    }

    /// Returns whether a reachable server could take a chunk if only it had more space.
    pub(super) fn is_any_full(&self, cx: &Context, bytes: u64) -> bool {
        self.servers.usable().any(|(_, server)| {
            self.fitting_volumes(cx, server, StorageClass::Standard, bytes).next().is_none()
                && self.working_volumes(server).next().is_some()
        })
    }

    /// Returns the volumes of a server that take durable data whenever they have room.
    pub(crate) fn working_volumes<'a>(&self, server: &'a Server) -> impl Iterator<Item = &'a VolumeStatus> {
        use VolumeCondition::{Full, Good, NoInodes};
        let ram = self.ram_policy();
        server.volumes.iter().filter(move |volume| {
            matches!(volume.condition, Some(Good | Full | NoInodes))
                && tier(volume.medium, StorageClass::Standard, ram).is_some()
        })
    }

    /// Returns the volumes of a server that have room for `bytes` of `class`.
    pub(crate) fn fitting_volumes<'a>(
        &self,
        cx: &Context,
        server: &'a Server,
        class: StorageClass,
        bytes: u64,
    ) -> impl Iterator<Item = &'a VolumeStatus> {
        let ram = self.ram_policy();
        writable_with_room(server, cx.config.min_free_bytes.saturating_add(bytes))
            .filter(move |volume| tier(volume.medium, class, ram).is_some())
    }

    /// Returns whether an open chunk has fewer members than its target, and another server could hold a
    /// replica now. Only sealed chunks are repaired, so the chunk must then be sealed.
    pub(crate) fn could_widen(&self, cx: &Context, chunk: ChunkId) -> bool {
        let Some(entry) = cx.catalog.chunk(chunk).filter(|entry| entry.is_granted_below_target()) else {
            return false;
        };
        let Some(open) = entry.open() else { return false };
        let servers = self.with_room(entry.class, cx.config.min_free_bytes.saturating_add(open.capacity));
        // Counted as placement does, so that the next chunk really has more members.
        count_distinct(servers.map(|(_, server)| &server.address), open.members.len() + 1)
            > open.members.len()
    }

    /// Returns whether `replicas` servers could take a chunk of `bytes` now.
    pub(crate) fn could_place(&self, cx: &Context, bytes: u64, replicas: u8) -> bool {
        let servers = self.with_room(StorageClass::Standard, cx.config.min_free_bytes.saturating_add(bytes));
        count_distinct(servers.map(|(id, _)| id), replicas.into()) == usize::from(replicas)
    }

    /// Counts the reachable servers that are not draining, and have a durable volume with `floor` bytes free.
    pub(crate) fn servers_with_room(&self, floor: u64) -> usize {
        count_distinct(self.with_room(StorageClass::Standard, floor).map(|(id, _)| id), usize::MAX)
    }
}

/// Counts distinct items, and takes no more from the iterator once there are `max`.
pub(super) fn count_distinct<T: Ord>(items: impl Iterator<Item = T>, max: usize) -> usize {
    let mut seen = BTreeSet::new();
    items.map(|item| seen.insert(item)).filter(|is_new| *is_new).take(max).count()
}

/// Ranks a medium for a storage class. 0 is best, and `None` means unsuitable.
pub(crate) fn tier(medium: Option<Medium>, class: StorageClass, ram: RamPolicy) -> Option<u8> {
    match (class, medium) {
        (StorageClass::Scratch, Some(Medium::Ram)) => Some(0),
        (StorageClass::Scratch, _) => Some(1),
        (_, Some(Medium::Ram)) => (ram == RamPolicy::Durable).then_some(2),
        (StorageClass::Hot, Some(Medium::Ssd)) | (StorageClass::Standard | StorageClass::Cold, _) => Some(0),
        (StorageClass::Hot, _) => Some(1),
    }
}

fn writable_with_room(server: &Server, floor: u64) -> impl Iterator<Item = &VolumeStatus> {
    server.volumes.iter().filter(move |v| v.writable && v.free_bytes >= floor)
}
