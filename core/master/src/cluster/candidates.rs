//! Which chunkservers and volumes can take a new replica. `placement.rs` chooses among them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Cluster;
use super::placement::{self, Candidate};
use crate::context::Context;
use crate::servers::Server;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::message::{Medium, Member, StorageClass, VolumeCondition, VolumeStatus};

impl Cluster {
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
        let is_memory_durable = self.locations.is_memory_durable() || !server.has_disk();
        let next = server.volumes.iter().position(|v| v.volume == member.volume).map_or(0, |at| at + 1);
        let mut others = server.volumes[next..].iter().chain(&server.volumes[..next]);
        others.find(|v| tier(v.medium, class, is_memory_durable).is_some()).map(|v| v.volume)
    }

    /// Returns the non-draining servers that have a volume for `class` with `floor` bytes free. For each, one of the
    /// best-suited volumes is drawn at random, weighted by free space.
    pub(crate) fn candidates_with(
        &mut self,
        floor: u64,
        class: StorageClass,
        avoid: &[ServerId],
        wanted: impl Fn(ServerId) -> bool,
    ) -> Vec<Candidate> {
        self.candidates_among(floor, class, avoid, |id, is_draining| !is_draining && wanted(id))
    }

    /// Like `candidates_with`, but `wanted` also learns whether a server is draining, and may accept it.
    pub(crate) fn candidates_among(
        &mut self,
        floor: u64,
        class: StorageClass,
        avoid: &[ServerId],
        wanted: impl Fn(ServerId, bool) -> bool,
    ) -> Vec<Candidate> {
        let is_memory_durable = self.locations.is_memory_durable();
        let rng = &mut self.rng;
        let index = self.locations.index();
        let candidate = |(id, server): (ServerId, &Server)| {
            let tier = |volume: &VolumeStatus| tier(volume.medium, class, is_memory_durable);
            let best = writable_with_room(server, floor).filter_map(tier).min()?;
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
                avoid: avoid.contains(&id),
                slow: server.is_slow(),
                tier: best,
            })
        };
        let is_eligible = |(id, _): &(ServerId, &Server)| wanted(*id, index.is_draining(*id));
        self.servers.usable().filter(is_eligible).filter_map(candidate).collect()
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
        let is_memory_durable = self.locations.is_memory_durable();
        server.volumes.iter().filter(move |volume| {
            matches!(volume.condition, Some(Good | Full | NoInodes))
                && tier(volume.medium, StorageClass::Standard, is_memory_durable).is_some()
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
        let is_memory_durable = self.locations.is_memory_durable();
        writable_with_room(server, cx.config.min_free_bytes.saturating_add(bytes))
            .filter(move |volume| tier(volume.medium, class, is_memory_durable).is_some())
    }

    /// Returns whether an open chunk has fewer members than its target, and another server could hold a replica
    /// now. Only sealed chunks are repaired, so the chunk must then be sealed.
    pub(crate) fn could_widen(&self, cx: &Context, chunk: ChunkId) -> bool {
        let Some(entry) = cx.catalog.chunk(chunk).filter(|entry| entry.is_granted_below_target()) else {
            return false;
        };
        let Some(open) = entry.open() else { return false };
        let has_room = |(id, server): &(ServerId, &Server)| {
            self.remains_in_cluster(*id)
                && self.fitting_volumes(cx, server, entry.class, open.capacity).next().is_some()
        };
        // Counted as placement does, so that the next chunk really has more members.
        let addresses: BTreeSet<_> =
            self.servers.usable().filter(has_room).map(|(_, server)| &server.address).collect();
        addresses.len() > open.members.len()
    }

    /// Returns whether `replicas` servers could take a chunk of `bytes` now.
    pub(crate) fn could_place(&self, cx: &Context, bytes: u64, replicas: u8) -> bool {
        self.servers_with_room(cx.config.min_free_bytes.saturating_add(bytes)) >= usize::from(replicas)
    }

    /// Counts the reachable servers that are not draining, and have a durable volume with `floor` bytes free.
    pub(crate) fn servers_with_room(&self, floor: u64) -> usize {
        let is_memory_durable = self.locations.is_memory_durable();
        let is_durable =
            |volume: &VolumeStatus| tier(volume.medium, StorageClass::Standard, is_memory_durable).is_some();
        self.servers
            .usable()
            .filter(|(id, server)| {
                self.remains_in_cluster(*id) && writable_with_room(server, floor).any(is_durable)
            })
            .count()
    }
}

/// Ranks a medium for a storage class. 0 is best, and `None` means unsuitable.
pub(crate) fn tier(medium: Option<Medium>, class: StorageClass, is_memory_durable: bool) -> Option<u8> {
    match (class, medium) {
        (StorageClass::Scratch, Some(Medium::Ram)) => Some(0),
        (StorageClass::Scratch, _) => Some(1),
        (_, Some(Medium::Ram)) => is_memory_durable.then_some(2),
        (StorageClass::Hot, Some(Medium::Ssd)) | (StorageClass::Standard | StorageClass::Cold, _) => Some(0),
        (StorageClass::Hot, _) => Some(1),
    }
}

fn writable_with_room(server: &Server, floor: u64) -> impl Iterator<Item = &VolumeStatus> {
    server.volumes.iter().filter(move |v| v.writable && v.free_bytes >= floor)
}
