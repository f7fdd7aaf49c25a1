//! Handles read-only requests.

use super::{MAX_EXTENTS, MAX_PAGE};
use crate::error::MasterError;
use crate::id::{ChunkId, ChunkVersion, ServerId};
use crate::master::Master;
use crate::master::access::list_members;
use crate::master::catalog::ROOT_USER;
use crate::master::chunks::class_scan::lost;
use crate::master::chunks::locations::{Quality, Replica};
use crate::master::machine::Fx;
use crate::message::{
    ClassStatus, ExtentPlan, FilePlan, Identity, Keeping, Lock, LockKind, MasterReply, MasterRequest, Medium,
    ReplicaPlace, StorageClass, ToServer,
};
use crate::reached;
use crate::time::Time;
use alloc::format;
use alloc::vec::Vec;

impl Master {
    pub(in crate::master) fn on_read(
        &mut self,
        now: Time,
        identity: &Identity,
        body: MasterRequest,
    ) -> Result<MasterReply, MasterError> {
        match body {
            MasterRequest::List { path, after, limit } => {
                let limit = limit.clamp(1, MAX_PAGE);
                let (entries, more) = self.catalog.list(identity, &path, after.as_deref(), limit)?;
                Ok(MasterReply::Entries { entries, more })
            }
            MasterRequest::Stat { path } => Ok(MasterReply::Status(self.catalog.stat(identity, &path)?)),
            MasterRequest::ListTrash { after, limit } => {
                let (entries, more) = self.catalog.list_trash(
                    identity,
                    after,
                    limit.clamp(1, MAX_PAGE),
                    self.config.undelete_ms,
                );
                Ok(MasterReply::Trash { entries, more })
            }
            MasterRequest::AskCleaning => {
                self.surveyor.asked += 1;
                Ok(MasterReply::Done)
            }
            MasterRequest::ListScattered { from, rest_ms } => {
                self.catalog.require_root(identity)?;
                let (parts, next) =
                    self.catalog.scattered(from, (self.wall.at(now), rest_ms), self.config.chunk_bytes);
                Ok(MasterReply::Parts { parts, next })
            }
            MasterRequest::KeepUpload { upload } => {
                self.catalog.writable_upload(identity, upload).map(|_| MasterReply::Done)
            }
            MasterRequest::Locate { path, offset, length } => {
                let plan = self.catalog.plan(identity, &path, offset, length, MAX_EXTENTS)?;
                self.located(now, identity, plan, offset)
            }
            MasterRequest::LocateFile { file, offset, length } => {
                let plan = self.catalog.plan_of(identity, file, offset, length, MAX_EXTENTS)?;
                self.located(now, identity, plan, offset)
            }
            MasterRequest::CheckCreate { path, replace, mode } => {
                self.catalog.check_create(identity, &path, replace, mode)?;
                // Packs are on disks and have the default number of replicas, so files of other classes must
                // be stored apart.
                let apart = self.catalog.keeping_at(&path).filter(|keeping| {
                    keeping.class == StorageClass::Scratch || keeping.replicas > self.config.replication
                });
                let Some(keeping) = apart else { return Ok(MasterReply::Done) };
                let keeping = Keeping { class: keeping.class.while_young(), ..keeping };
                Ok(MasterReply::Classes {
                    classes: Vec::from([ClassStatus { from: path, keeping, cold_after_ms: None }]),
                })
            }
            MasterRequest::ListClasses { path } => {
                let classes = match path {
                    Some(path) => Vec::from([self.catalog.class_status(identity, &path)?]),
                    None => self.catalog.all_classes(identity),
                };
                Ok(MasterReply::Classes { classes })
            }
            MasterRequest::ListSnapshots { path } => {
                let frees = &self.surveyor.frees;
                let (snapshots, schedules) = self.catalog.list_snapshots(identity, path.as_deref(), frees)?;
                Ok(MasterReply::Snapshots { snapshots, schedules })
            }
            MasterRequest::DiffSnapshots { path, from, to, after } => {
                self.diff_page(now, identity, path, (&from, to.as_deref()), after)
            }
            MasterRequest::CheckClass { path, after } => self.class_progress(now, identity, &path, after),
            MasterRequest::Xattrs { file } => {
                Ok(MasterReply::Xattrs { attributes: self.catalog.xattrs(identity, file)? })
            }
            MasterRequest::TestLock { holder, file, lock } => {
                let conflict = self.catalog.lock_conflict(identity, holder, file, &lock)?;
                Ok(MasterReply::Lock(conflict.unwrap_or(Lock { kind: LockKind::Free, ..lock })))
            }
            MasterRequest::StatFile { file } => {
                Ok(MasterReply::Status(self.catalog.stat_file(identity, file)?))
            }
            MasterRequest::ClusterStatus => {
                let mut status = self.cluster_status(now);
                if let Some(access) = status.access.as_mut().filter(|_| identity.user != ROOT_USER) {
                    access.strangers.clear();
                }
                Ok(MasterReply::Cluster(status))
            }
            MasterRequest::ListMembers { after, limit } => {
                let (at, limit) = (self.wall.at(now), limit.clamp(1, MAX_PAGE) as usize);
                Ok(list_members(&self.catalog, at, identity, after.as_deref(), limit))
            }
            MasterRequest::Masters => Ok(MasterReply::Masters { masters: self.master_addresses() }),
            MasterRequest::Fsck { after, limit } => Ok(self.fsck(now, after, limit)),
            MasterRequest::ListStrays { after, limit } => Ok(self.strays(after, limit)),
            other => Err(MasterError::Protocol(format!("{other:?} is not a read"))),
        }
    }

    /// Completes a file's read plan, for a read from `offset`, with the servers that can serve each extent.
    pub(super) fn located(
        &mut self,
        now: Time,
        identity: &Identity,
        mut plan: FilePlan,
        offset: u64,
    ) -> Result<MasterReply, MasterError> {
        for extent in &mut plan.extents {
            // The servers of an open chunk may not have reported it yet.
            extent.replicas = match self.catalog.open_chunk(extent.chunk.chunk) {
                Some(_) => self.members_of(extent.chunk.chunk),
                None => self.places(extent.chunk.chunk),
            };
            if extent.replicas.is_empty() {
                extent.corrupt = self.corrupt_replicas(extent.chunk.chunk);
            }
            if self.catalog.has_cold() {
                // The other shards contain other users' files.
                let reads_all = !self.access.has_members() || self.catalog.require_root(identity).is_ok();
                extent.group = self.group_plan(extent.chunk.chunk, reads_all);
                if !reads_all {
                    extent.decode = self.decode_plan(extent.chunk.chunk);
                }
            }
        }
        let is_away =
            |first: &&ExtentPlan| first.replicas.iter().all(|at| self.servers.peer(at.server).is_none());
        if let Some(first) = plan.extents.first().filter(|first| first.group.is_some()).filter(is_away) {
            // Clients of earlier releases may be unable to do a degraded read.
            self.chunks.health.ask_for(first.chunk.chunk);
        }
        let first = plan.extents.first().filter(|first| first.replicas.is_empty());
        if let Some(first) = first
            && self.is_lost_scratch(first.chunk.chunk)
        {
            return Err(lost("the file"));
        }
        let is_decodable =
            |first: &ExtentPlan| first.group.as_ref().is_some_and(|it| it.there >= it.code.data);
        if first.is_some_and(|first| !is_decodable(first)) && self.awaits_reports(now) {
            reached!("requests.awaits_reports");
            return Err(self.awaiting_reports());
        }
        self.fill_plan(&mut plan, offset);
        self.access.sign_plan(&mut plan, self.catalog.has_windows());
        Ok(MasterReply::Located(plan))
    }

    /// Returns the servers that can serve a chunk: good replicas in random order, to spread readers, and then
    /// those not yet sealed.
    pub(in crate::master) fn places(&mut self, chunk: ChunkId) -> Vec<ReplicaPlace> {
        let mut replicas = self.chunks.locations.replicas(chunk, self.expected(chunk));
        self.rng.shuffle(&mut replicas);
        let is_in_memory = |replica: &Replica| self.chunks.locations.medium(replica) == Some(Medium::Ram);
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

    /// Orders a server to verify a replica that a client has reported as bad.
    pub(super) fn verify_replica(
        &self,
        chunk: ChunkId,
        version: ChunkVersion,
        server: ServerId,
        fx: &mut Fx,
    ) {
        if let Some(peer) = self.servers.peer(server) {
            reached!("requests.verify_bad_replica");
            fx.send(peer, ToServer::Verify { chunk, version });
        }
    }
}
