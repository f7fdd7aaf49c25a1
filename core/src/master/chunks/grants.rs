//! Opening an upload's next chunk, or the tail of a file: which servers get it, and the logged grant (chunk protocol, rule 1).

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
        // Asking again for the same ordinal answers with the same chunk (rule 17): no need to remember the outcome.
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

    /// Opens a file's tail, or tells who has it.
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
                // It takes nothing more; the next one can be opened when its length is known.
                reached!("grants.tail_after_seal");
                let body = MasterRequest::OpenTail { file, term, avoid };
                return self.after_seal(now, (from, asked, identity.clone(), body), chunk, fx);
            }
            let reply = self.known_grant(now, chunk).map(|grant| MasterReply::Tail { grant, offset });
            return self.reply(from, asked.1, reply, fx);
        }
        if self.is_closing(now, file) {
            let why = "a snapshot is being made of what is above this file";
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

    /// The grant of an open chunk, if its members can be reached.
    fn known_grant(&self, now: Time, chunk: ChunkId) -> Result<Grant, MasterError> {
        let grant = self.catalog.grant(chunk).ok_or(MasterError::ChunkNotOpen(chunk))?;
        let unknown = |m: &Member| self.servers.by_id(m.server).is_none();
        if self.is_new(now, ARRIVED_WITHIN) && grant.members.iter().any(unknown) {
            // Without its address the writer could only give the chunk up.
            reached!("grants.members_unknown_yet");
            return Err(self.awaiting_reports());
        }
        Ok(grant)
    }

    /// Servers for a new chunk, the primary first. Beside it `floor` bytes stay free.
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
        // What was reserved for other chunks spreads them, but nobody is refused for it: most take less.
        if candidates.len() < usize::from(options.replication) && self.servers.release_reserved(floor) {
            candidates = self.candidates_with(floor, class, avoid, |_| true);
        }
        // Nothing new should have fewer replicas since some chunkservers still try the master before this one. Too few for any are waited
        // for until the others are dead.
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
        // The first ones are the quorum, if all goes well. Behind who can't be reached nobody is.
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

    /// Whether this master has led for less than `time`.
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

    /// Servers that stay and could take `bytes` more of a class, each with one of the volumes that suit it best, drawn by free space.
    pub(in crate::master) fn candidates(
        &mut self,
        bytes: u64,
        class: StorageClass,
        avoid: &[ServerId],
        wanted: impl Fn(ServerId) -> bool,
    ) -> Vec<Candidate> {
        self.candidates_with(self.config.min_free_bytes.saturating_add(bytes), class, avoid, wanted)
    }

    /// The same, on volumes with `floor` bytes free.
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

    /// Whether a server that can be reached would take a chunk if it had more space.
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

    /// Volumes of a server that could take `bytes` more of a class.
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

    /// Puts in where each member can be dialled now; one that is not known since the master's start has no address.
    pub(in crate::master) fn fill_addresses(&self, grant: &mut Grant) {
        let known: BTreeMap<ServerId, Address> =
            self.servers.iter().map(|(id, server)| (id, server.address.clone())).collect();
        let address =
            |member: &Member| known.get(&member.server).cloned().unwrap_or_else(|| Address::new("unknown"));
        grant.addresses = grant.members.iter().map(address).collect();
    }
}

/// How well a medium suits a class, the best with 0; `None`: not at all.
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
