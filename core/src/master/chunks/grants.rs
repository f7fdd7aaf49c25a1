//! Opens the next chunk of an upload or the tail of a file: chooses the servers and logs the grant (chunk
//! protocol, rule 1).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::few::sort_few;
use super::placement::{self, Candidate};
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{Address, ChunkId, ClientId, ExclusiveWriter, FileId, Peer, RequestId, ServerId, UploadId};
use crate::master::Master;
use crate::master::catalog::Upload;
use crate::master::command::Change;
use crate::master::machine::{Fx, Phase};
use crate::master::servers::Server;
use crate::master::status::ARRIVED_WITHIN;
use crate::message::{
    Grant, Identity, MasterReply, MasterRequest, Medium, Member, StorageClass, StorageOptions,
    VolumeCondition, VolumeStatus,
};
use crate::reached;
use crate::time::{Span, Time};

impl Master {
    #[expect(clippy::too_many_arguments, reason = "the request's fields")]
    pub(in crate::master) fn on_open_chunk(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        upload: UploadId,
        ordinal: u32,
        avoid: &[ServerId],
        fx: &mut Fx,
    ) {
        let change = match self.plan_grant(now, identity, upload, ordinal, avoid) {
            Ok(Planned::Answer(reply)) => return self.reply(from, asked.1, Ok(reply), fx),
            Ok(Planned::Log(change)) => change,
            Err(error) => return self.reply(from, asked.1, Err(error), fx),
        };
        if let Err(error) = self.catalog.check(&change) {
            return self.reply(from, asked.1, Err(error), fx);
        }
        self.clients.waiters.entry(asked).or_default().push(from);
        // A retry for the same ordinal returns the same chunk (rule 17), so the outcome need not be
        // remembered.
        self.propose_for(now, change, Some(asked), None);
    }

    fn plan_grant(
        &mut self,
        now: Time,
        identity: &Identity,
        upload: UploadId,
        ordinal: u32,
        avoid: &[ServerId],
    ) -> Result<Planned, MasterError> {
        let entry = self.catalog.writable_upload(identity, upload)?;
        if let Some(chunk) = entry.chunks.get(ordinal as usize).copied() {
            if let Some(sealed) = self.catalog.sealed(chunk) {
                return Ok(Planned::Answer(MasterReply::Sealed(sealed)));
            }
            if self.catalog.grant(chunk).is_some() {
                reached!("grants.repeated");
                return Ok(Planned::Answer(MasterReply::Grant(self.known_grant(now, chunk)?)));
            }
        }
        if ordinal as usize > entry.chunks.len() {
            return Err(MasterError::InvalidArgument(alloc::format!(
                "chunk {ordinal} of {upload} can't be opened before chunk {}",
                entry.chunks.len()
            )));
        }
        let Upload { options, path, .. } = entry;
        let (class, options) = self.catalog.granted_at(path, *options);
        let members = self.choose_members(now, options, class, avoid, self.config.min_free_bytes)?;
        Ok(Planned::Log(Change::GrantChunk {
            upload,
            ordinal,
            members,
            replication: options.replication,
            quorum: options.quorum,
            durability: options.durability,
            capacity: options.chunk_bytes,
        }))
    }

    /// Returns the grant of a file's tail, opening a new tail if there is none.
    #[expect(clippy::too_many_arguments, reason = "the request's fields")]
    pub(in crate::master) fn on_open_tail(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        file: FileId,
        term: ExclusiveWriter,
        avoid: Vec<ServerId>,
        fx: &mut Fx,
    ) {
        let options = match self.catalog.appendable(identity, file, term) {
            Ok(options) => options,
            Err(error) => return self.reply(from, asked.1, Err(error), fx),
        };
        if let Some((chunk, _, offset)) = self.catalog.tail(file) {
            let open = self.catalog.open_chunk(chunk);
            let is_anothers = term != ExclusiveWriter::NONE && open.is_some_and(|open| open.term != term);
            if self.chunks.seals.contains_key(&chunk) || is_anothers {
                // This tail accepts no more data. The next one can be opened once its length is known.
                reached!("grants.tail_after_seal");
                let body = MasterRequest::OpenTail { file, term, avoid };
                return self.after_seal(now, (from, asked, identity.clone(), body), chunk, fx);
            }
            let reply = self.known_grant(now, chunk).map(|grant| MasterReply::Tail { grant, offset });
            return self.reply(from, asked.1, reply, fx);
        }
        if self.is_closing(now, file) {
            let why = "a snapshot of a directory that contains this file is in progress";
            return self.reply(from, asked.1, Err(MasterError::Busy(why.into())), fx);
        }
        let (class, options) = self.catalog.granted_to(file, options);
        let floor = self.floor_for(now, asked.0);
        let change = self.choose_members(now, options, class, &avoid, floor).and_then(|members| {
            let change = Change::GrantTail { identity: identity.clone(), file, term, members };
            self.catalog.check(&change).map(|()| change)
        });
        match change {
            Ok(change) => {
                self.clients.waiters.entry(asked).or_default().push(from);
                self.propose_for(now, change, Some(asked), None);
            }
            Err(error) => self.reply(from, asked.1, Err(error), fx),
        }
    }

    /// Returns the grant of an open chunk. Fails while a new leader is still waiting for one of its servers
    /// to register.
    fn known_grant(&self, now: Time, chunk: ChunkId) -> Result<Grant, MasterError> {
        let grant = self.catalog.grant(chunk).ok_or(MasterError::ChunkNotOpen(chunk))?;
        let unknown = |m: &Member| self.servers.by_id(m.server).is_none();
        if self.is_new(now, ARRIVED_WITHIN) && grant.members.iter().any(unknown) {
            // Without that server's address, the writer could only abandon the chunk.
            reached!("grants.members_unknown_yet");
            return Err(self.awaiting_reports());
        }
        Ok(grant)
    }

    /// Chooses the servers for a new chunk, primary first. Each volume must have room for the chunk plus
    /// `floor` bytes.
    fn choose_members(
        &mut self,
        now: Time,
        options: StorageOptions,
        class: StorageClass,
        avoid: &[ServerId],
        floor: u64,
    ) -> Result<Vec<Member>, MasterError> {
        self.servers.note_demand(now, options.quorum);
        let floor = floor.saturating_add(options.chunk_bytes);
        let mut candidates = self.candidates_with(floor, class, avoid, |_| true);
        // Reservations spread chunks over servers, but must not cause a rejection: most chunks use less than
        // was reserved.
        if candidates.len() < usize::from(options.replication) && self.servers.release_reserved(floor) {
            candidates = self.candidates_with(floor, class, avoid, |_| true);
        }
        // Do not create an under-replicated chunk just because some chunkservers are still contacting the
        // previous leader. If not even a quorum is available, wait until the absent servers count as dead.
        let patience = match candidates.len() < usize::from(options.quorum) {
            true => ms(self.config.dead_after_ms),
            false => ARRIVED_WITHIN,
        };
        let may_come = self.catalog.voters() > 1 && self.absent().next().is_some();
        if candidates.len() < usize::from(options.replication) && may_come && self.is_new(now, patience) {
            return Err(self.awaiting_reports());
        }
        let mut chosen = placement::choose(&candidates, usize::from(options.replication), &[], &mut self.rng);
        if chosen.len() < usize::from(options.quorum) {
            reached!("grants.not_enough_servers");
            self.want_room(now, options.chunk_bytes, options.replication, true);
            return Err(MasterError::NotEnoughServers { needed: options.quorum, live: chosen.len() as u8 });
        }
        // The first replicas normally form the quorum, and an unreachable one cuts off all that follow it in
        // the pipeline. So put suspect and slow servers last.
        sort_few(&mut chosen, |candidate| (candidate.avoid, candidate.slow));
        if chosen.len() < usize::from(options.replication) {
            reached!("grants.fewer_than_wanted");
            self.want_room(now, options.chunk_bytes, options.replication, false);
        }
        let members: Vec<Member> = chosen.iter().filter_map(|c| self.member(c)).collect();
        for candidate in &chosen {
            self.servers.reserve(candidate.server, candidate.volume, options.chunk_bytes);
        }
        Ok(members)
    }

    /// Returns whether this master has been the leader for less than `time`.
    fn is_new(&self, now: Time, time: Span) -> bool {
        matches!(self.phase, Phase::Ready { since } if now < since + time)
    }

    pub(in crate::master) fn member(&self, candidate: &Candidate) -> Option<Member> {
        let server = self.servers.by_id(candidate.server)?;
        Some(Member {
            server: candidate.server,
            session: server.session,
            volume: candidate.volume,
            boot: server.boot,
            process: server.process,
        })
    }

    /// Returns the non-draining servers that have room for `bytes` of `class`. For each, one of the
    /// best-suited volumes is drawn at random, weighted by free space.
    pub(in crate::master) fn candidates(
        &mut self,
        bytes: u64,
        class: StorageClass,
        avoid: &[ServerId],
        wanted: impl Fn(ServerId) -> bool,
    ) -> Vec<Candidate> {
        self.candidates_with(self.config.min_free_bytes.saturating_add(bytes), class, avoid, wanted)
    }

    /// Like `candidates`, but requires `floor` free bytes on the volume.
    pub(super) fn candidates_with(
        &mut self,
        floor: u64,
        class: StorageClass,
        avoid: &[ServerId],
        wanted: impl Fn(ServerId) -> bool,
    ) -> Vec<Candidate> {
        let memory_must_do = self.chunks.locations.memory_must_do();
        let (rng, standing) = (&mut self.rng, self.chunks.locations.index());
        let candidate = |(id, server): (ServerId, &Server)| {
            let tier = |volume: &VolumeStatus| tier(volume.medium, class, memory_must_do);
            let best = fitting(server, floor).filter_map(tier).min()?;
            let fit: Vec<_> = fitting(server, floor).filter(|volume| tier(volume) == Some(best)).collect();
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
        let could = |(id, _): &(ServerId, &Server)| !standing.is_draining(*id) && wanted(*id);
        self.servers.usable().filter(could).filter_map(candidate).collect()
    }

    /// Returns whether a reachable server could take a chunk if only it had more space.
    pub(in crate::master) fn is_any_full(&self, bytes: u64) -> bool {
        use VolumeCondition::{Full, Good, NoInodes};
        let memory_must_do = self.chunks.locations.memory_must_do();
        let serves = |volume: &VolumeStatus| {
            matches!(volume.condition, Some(Good | Full | NoInodes))
                && tier(volume.medium, StorageClass::Standard, memory_must_do).is_some()
        };
        self.servers.usable().any(|(_, server)| {
            self.fitting_volumes(server, StorageClass::Standard, bytes).next().is_none()
                && server.volumes.iter().any(serves)
        })
    }

    /// Returns the volumes of a server that have room for `bytes` of `class`.
    pub(in crate::master) fn fitting_volumes<'a>(
        &self,
        server: &'a Server,
        class: StorageClass,
        bytes: u64,
    ) -> impl Iterator<Item = &'a VolumeStatus> {
        let memory_must_do = self.chunks.locations.memory_must_do();
        fitting(server, self.config.min_free_bytes.saturating_add(bytes))
            .filter(move |volume| tier(volume.medium, class, memory_must_do).is_some())
    }

    /// Fills in the current address of each replica. A server that has not registered since this master
    /// started gets a placeholder.
    pub(in crate::master) fn fill_addresses(&self, grant: &mut Grant) {
        let known: BTreeMap<ServerId, Address> =
            self.servers.iter().map(|(id, server)| (id, server.address.clone())).collect();
        let address =
            |member: &Member| known.get(&member.server).cloned().unwrap_or_else(|| Address::new("unknown"));
        grant.addresses = grant.members.iter().map(address).collect();
    }
}

/// Ranks a medium for a storage class. 0 is best, and `None` means unsuitable.
pub(in crate::master) fn tier(
    medium: Option<Medium>,
    class: StorageClass,
    memory_must_do: bool,
) -> Option<u8> {
    match (class, medium) {
        (StorageClass::Scratch, Some(Medium::Ram)) => Some(0),
        (StorageClass::Scratch, _) => Some(1),
        (_, Some(Medium::Ram)) => memory_must_do.then_some(2),
        (StorageClass::Hot, Some(Medium::Ssd)) | (StorageClass::Standard | StorageClass::Cold, _) => Some(0),
        (StorageClass::Hot, _) => Some(1),
    }
}

fn fitting(server: &Server, floor: u64) -> impl Iterator<Item = &VolumeStatus> {
    server.volumes.iter().filter(move |v| v.writable && v.free_bytes >= floor)
}

enum Planned {
    Answer(MasterReply),
    Log(Change),
}
