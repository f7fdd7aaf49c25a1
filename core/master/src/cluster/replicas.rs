//! Where the replicas of one chunk are, and in what state.

use alloc::vec::Vec;

use super::Cluster;
use crate::context::Context;
use crate::locations::{Quality, Replica};
use cairn_core_catalog::{Chunk, OpenChunk};
use cairn_core_types::error::{MasterError, Reason};
use cairn_core_types::id::{ChunkId, FileId, ServerId};
use cairn_core_types::message::{Medium, Member, ReplicaPlace, ReplicaState, StorageClass};

/// What the master knows about a granted replica of an open chunk, without asking its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenReplica {
    /// Its server is live, and has what it acknowledged.
    Intact,
    /// Its server is dead, or it is damaged, or its disk or page cache is gone.
    Lost,
    /// The chunk was open in a restored backup, and the server has no data of it.
    Absent,
}

impl Cluster {
    pub(crate) fn open_replica(
        &self,
        cx: &Context,
        chunk: ChunkId,
        open: &OpenChunk,
        member: &Member,
    ) -> OpenReplica {
        let has_volume = self.servers.by_id(member.server).is_some_and(|server| {
            server.live
                && server.may_hold_acknowledged(member, open.durability)
                && !server.is_volume_unusable(member.volume)
        });
        if !has_volume {
            return OpenReplica::Lost;
        }
        let replicas = self.locations.replicas(chunk, None);
        match replicas.iter().find(|(_, replica)| replica.server == member.server) {
            Some((_, replica)) if replica.report.state == ReplicaState::Damaged => OpenReplica::Lost,
            // Any other chunk may have been opened after the block report.
            None if cx.catalog.predates_accepted_backup(chunk)
                && self.locations.has_reported_all(member.server) =>
            {
                OpenReplica::Absent
            }
            _ => OpenReplica::Intact,
        }
    }

    /// Returns the servers that can serve a chunk: good replicas in random order, to spread readers, and then
    /// those not yet sealed. Without any, it returns those that hints name.
    pub(crate) fn readable_replicas(&mut self, cx: &Context, chunk: ChunkId) -> Vec<ReplicaPlace> {
        let mut replicas = self.locations.replicas(chunk, cx.expected(chunk));
        if self.locations.has_hints() && replicas.iter().all(|(quality, _)| *quality == Quality::Bad) {
            replicas = self.locations.hints(chunk, cx.expected(chunk));
        }
        self.rng.shuffle(&mut replicas);
        let is_in_memory = |replica: &Replica| self.locations.medium(replica) == Some(Medium::Ram);
        replicas.sort_by_key(|(quality, replica)| (*quality, !is_in_memory(replica)));
        let mut places: Vec<ReplicaPlace> = Vec::new();
        for (quality, replica) in replicas {
            let Some(server) = self.servers.by_id(replica.server) else { continue };
            let known = places.iter().any(|place| place.server == replica.server);
            if quality == Quality::Bad || known || !server.live {
                continue;
            }
            places.push(ReplicaPlace {
                server: replica.server,
                address: server.address.clone(),
                rack: server.rack.clone(),
                token: None,
                slow: server.is_slow(),
                medium: server.medium_of(replica.report.volume),
            });
        }
        places
    }

    /// Returns the number of replicas of a sealed chunk that live chunkservers have reported as corrupt. A
    /// replica that only missed the seal does not count.
    pub(crate) fn corrupt_replicas(&self, cx: &Context, chunk: ChunkId) -> u8 {
        let expected = cx.expected(chunk);
        let Some((sealed, _)) = expected else { return 0 };
        let replicas = self.locations.replicas(chunk, expected);
        let reports = replicas.iter().map(|(_, replica)| replica.report);
        reports
            .filter(|report| report.state == ReplicaState::Damaged && report.version >= sealed.version)
            .count() as u8
    }

    /// The numbers of sealed chunks that are under-replicated, missing, over-replicated, and lost from
    /// memory. Parity is not considered.
    pub(crate) fn replica_counts(&self, cx: &Context) -> (u64, u64, u64, u64) {
        let counts = cx.catalog.counts();
        self.locations.class_counts(counts.chunks - counts.open_chunks, counts.scratch_chunks)
    }

    /// Returns the number of servers with a replica that matches a sealed chunk's log entry.
    pub(crate) fn good_replicas(&self, cx: &Context, chunk: ChunkId) -> u8 {
        self.locations.good(chunk, cx.expected(chunk))
    }

    /// Returns whether a `scratch` chunk is known to be lost. This requires all servers to be connected,
    /// since an absent one may still have it.
    pub(crate) fn is_lost_scratch(&self, cx: &Context, chunk: ChunkId) -> bool {
        self.is_unreadable_scratch(cx, chunk) && self.knows_all_replicas(cx)
    }

    /// Returns whether a sealed `scratch` chunk has no known replica that can be read.
    pub(crate) fn is_unreadable_scratch(&self, cx: &Context, chunk: ChunkId) -> bool {
        let is_scratch = |entry: &Chunk| entry.class == StorageClass::Scratch && entry.open().is_none();
        cx.catalog.chunk(chunk).as_ref().is_some_and(is_scratch)
            && !self.locations.is_readable(chunk, cx.expected(chunk))
    }

    /// Returns whether all servers are connected and have reported. This visits each of them.
    pub(crate) fn knows_all_replicas(&self, cx: &Context) -> bool {
        self.have_all_servers_reported(cx)
            && self.servers.iter().all(|(_, server)| server.is_usable() && !server.has_hung_disk())
    }

    /// Returns the live servers of an open chunk, primary first.
    pub(crate) fn open_chunk_places(&self, cx: &Context, chunk: ChunkId) -> Vec<ReplicaPlace> {
        let open = cx.catalog.open_chunk(chunk);
        let place = |member: &Member| {
            let server = member.server;
            let known = self.servers.by_id(server).filter(|known| known.live)?;
            let address = known.address.clone();
            let rack = known.rack.clone();
            let medium = known.medium_of(member.volume);
            Some(ReplicaPlace { server, address, rack, token: None, slow: known.is_slow(), medium })
        };
        open.into_iter().flat_map(|open| &open.members).filter_map(place).collect()
    }

    /// Returns whether a tail is in memory or of class `scratch` although its file must be durable. This
    /// happens if the file's class changed or the cluster gained disks.
    pub(crate) fn must_leave_memory(&self, cx: &Context, file: FileId, chunk: ChunkId) -> bool {
        let Some(open) = cx.catalog.open_chunk(chunk) else { return false };
        let is_in_memory = |member: &Member| {
            let server = self.servers.by_id(member.server);
            server.and_then(|server| server.medium_of(member.volume)) == Some(Medium::Ram)
        };
        let is_scratch = || cx.catalog.chunk(chunk).is_some_and(|entry| entry.class == StorageClass::Scratch);
        let is_durable = self.locations.is_memory_durable() || !open.members.iter().any(is_in_memory);
        (!is_durable || is_scratch()) && cx.catalog.class_of(file) != StorageClass::Scratch
    }

    /// Returns the servers and racks of a sealed chunk's good replicas, excluding those that are due to be
    /// removed.
    pub(crate) fn good_places(&self, cx: &Context, chunk: ChunkId) -> Vec<(ServerId, &str)> {
        let expected = cx.expected(chunk);
        let Some((_, target)) = expected else { return Vec::new() };
        let replicas = self.locations.replicas(chunk, expected);
        let good = replicas
            .iter()
            .filter(|(quality, r)| *quality == Quality::Good && self.counts_towards_target(r, target));
        good.filter_map(|(_, r)| Some((r.server, self.rack_of(r.server)?))).collect()
    }
}

/// Returns the error for data that was stored only in memory and is lost.
pub(crate) fn lost(what: &str) -> MasterError {
    MasterError::invalid(Reason::ScratchDataLost, what)
}
