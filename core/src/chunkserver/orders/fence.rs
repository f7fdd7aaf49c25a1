//! Fencing and voting (chunk protocol, rules 2 to 6).
//!
//! A fence takes effect in memory at once. The vote is sent only after the staged data is synced and then the
//! length and the fence are journaled. A crash between any two steps has therefore reported nothing: the
//! restart fences the replica, which has at least its READY length. Fencing an absent chunk journals a
//! tombstone before the vote in the same way.

use alloc::vec;
use alloc::vec::Vec;

use super::job::{Event, Job, Waits, Work};
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::Record;
use crate::chunkserver::stream::Tombstone;
use crate::chunkserver::volume::names;
use crate::disk::{DiskRequest, DiskResult};
use crate::error::ChunkError;
use crate::id::{ChunkId, ChunkVersion, Durability, Incarnation};
use crate::message::{FromServer, ReplicaState, Vote};
use crate::reached;
use crate::time::{Span, Time};

/// The subject of a vote: a chunk version, as granted to one incarnation of a volume.
#[derive(Clone, Copy, Debug, Hash)]
pub(in crate::chunkserver) struct Granted {
    pub(in crate::chunkserver) chunk: ChunkId,
    pub(in crate::chunkserver) version: ChunkVersion,
    pub(in crate::chunkserver) incarnation: Incarnation,
}

/// A job that fences a replica and then votes.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Fencing {
    pub(in crate::chunkserver) job: Job,
    granted: Granted,
    durability: Durability,
    phase: Phase,
    /// The length that the writer knows to be committed. The job waits for it until `until`.
    awaits: u64,
    until: Time,
}

/// How long a lagging replica keeps accepting committed data before it votes. The rest is then copied.
const FOLLOWS: Span = Span::from_ms(3_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the remaining committed data to arrive through the pipeline.
    Following,
    /// Waiting for the stream's in-flight disk operations.
    Quieting,
    /// Syncing the chunk file.
    Syncing,
    /// Journaling the fence.
    Logging,
}

impl Work for Fencing {
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits> {
        let Granted { chunk, version, .. } = self.granted;
        if self.phase == Phase::Following {
            return server.follow(self);
        }
        if self.phase == Phase::Logging {
            if let Some(tombstone) =
                server.openings.tombstones.get_mut(&chunk).filter(|t| t.version == version)
            {
                tombstone.is_durable = true;
                return server.vote(self.granted, Vote::Absent);
            }
            return server.vote_as_it_is(self.granted, self.job.volume);
        }
        if let Some(vote) = server.foregone_vote(self.granted, self.job.volume) {
            return server.vote(self.granted, vote);
        }
        match event {
            Event::Quiet => {
                if !server.may_log(chunk) && server.secure_written(&mut self.job) {
                    reached!("fence.syncs_staged");
                    self.phase = Phase::Syncing;
                    return server.fence_script(self, None);
                }
                server.log_fence(self)
            }
            Event::Disk { result } => server.fence_script(self, Some(result)),
            _ => server.log_fence(self),
        }
    }

    fn is_quieting(&self) -> bool {
        matches!(self.phase, Phase::Following | Phase::Quieting)
    }

    fn follows_until(&self) -> Option<Time> {
        (self.phase == Phase::Following).then_some(self.until)
    }
}

impl Chunkserver {
    pub(super) fn start_fence(
        &mut self,
        mut job: Job,
        granted: Granted,
        durability: Durability,
        awaits: u64,
    ) -> Option<Fencing> {
        let Granted { chunk, incarnation, .. } = granted;
        let Some(volume) = self.standing_volume(incarnation, durability) else {
            reached!("fence.other_incarnation");
            return self.vote(granted, Vote::OtherIncarnation);
        };
        job.volume = volume;
        let (phase, until) = (Phase::Quieting, self.now + FOLLOWS);
        let mut fence = Fencing { job, granted, durability, phase, awaits, until };
        if !self.replicas.contains_key(&chunk) {
            self.fence_absent(&mut fence)?;
        } else if let Some(vote) = self.foregone_vote(granted, volume) {
            return self.vote(granted, vote);
        } else {
            self.follow(&mut fence)?;
        }
        Some(fence)
    }

    /// Lets a lagging replica receive the remaining committed data before it is fenced. This is equivalent to
    /// the order arriving later. An earlier vote would leave the replica short, and the whole chunk would
    /// have to be copied.
    fn follow(&mut self, fence: &mut Fencing) -> Option<Waits> {
        let Granted { chunk, version, .. } = fence.granted;
        if let Some(replica) = self.replicas.get_mut(&chunk).filter(|replica| replica.version == version) {
            let length = replica.length;
            let is_coming = replica.stream().is_some_and(|stream| !stream.stopped && stream.gate.is_none());
            if length < fence.awaits && is_coming && self.now < fence.until {
                reached!("fence.follows");
                fence.phase = Phase::Following;
                return Some(Waits);
            }
        }
        fence.phase = Phase::Quieting;
        if self.stop_for_good(chunk, version) {
            return fence.on_event(self, Event::Quiet);
        }
        reached!("fence.waits_for_stream");
        Some(Waits)
    }

    /// Resumes the fence jobs whose wait for committed data has timed out.
    pub(in crate::chunkserver) fn tend_followers(&mut self) {
        for chunk in self.orders.jobs.followers(self.now) {
            self.on_quiet(chunk);
        }
    }

    /// Returns the index of the volume if `incarnation` is still valid for it.
    fn standing_volume(&self, incarnation: Incarnation, durability: Durability) -> Option<u16> {
        let volume = self.volume_index(incarnation.volume)?;
        incarnation.stands(durability, self.incarnation(volume)).then_some(volume)
    }

    /// Returns the vote if it is already determined without any disk operation.
    pub(super) fn foregone_vote(&self, granted: Granted, volume: u16) -> Option<Vote> {
        let Granted { chunk, version, .. } = granted;
        let replica = self.replicas.get(&chunk)?;
        if replica.volume != volume {
            reached!("fence.other_volume");
            return Some(Vote::OtherIncarnation);
        }
        let fence = replica.unsealed.as_ref().and_then(|u| u.fence);
        let has_advanced = replica.version > version || replica.unsealed.is_none();
        let newer = if has_advanced { Some(replica.version) } else { fence.filter(|f| *f > version) };
        if let Some(version) = newer {
            reached!("fence.superseded");
            return Some(Vote::Superseded { version });
        }
        if replica.state == ReplicaState::Damaged || replica.version < version {
            reached!("fence.damaged");
            return Some(Vote::Damaged);
        }
        None
    }

    /// Fences the replica in memory. Returns true if its stream has no disk operation in flight.
    pub(super) fn stop_for_good(&mut self, chunk: ChunkId, version: ChunkVersion) -> bool {
        let Some(replica) = self.replicas.get_mut(&chunk) else { return true };
        if replica.state == ReplicaState::Open {
            replica.state = ReplicaState::Fenced;
        }
        let Some(unsealed) = replica.unsealed.as_mut() else { return true };
        if unsealed.fence < Some(version) {
            unsealed.fence = Some(version);
            unsealed.fence_logged = false;
        }
        let Some(stream) = unsealed.stream.as_mut() else { return true };
        let (is_quiet, gate) = (stream.stop(), stream.gate.take());
        if let Some(gate) = gate {
            self.close_gate(chunk, version, &gate, &ChunkError::Fenced { chunk, version });
        }
        is_quiet
    }

    /// Adds the steps that make written but unacknowledged data durable in the chunk file. Returns false if
    /// none are needed.
    pub(super) fn secure_written(&mut self, job: &mut Job) -> bool {
        let (chunk, cluster) = (job.chunk, self.cluster);
        let Some(replica) = self.replicas.get_mut(&chunk) else { return false };
        let (volume, length) = (replica.volume, replica.length);
        let Some(unsealed) = replica.unsealed.as_mut() else { return false };
        let sync = unsealed.grant.durability == Durability::Sync;
        let Some(stream) = unsealed.stream.as_mut().filter(|s| sync && s.written_end(length) > length) else {
            return false;
        };
        stream.secured = true;
        if !stream.created {
            job.script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
        job.script.step(DiskRequest::Sync(names::data(volume, cluster, chunk)));
        true
    }

    fn fence_script(&mut self, fence: &mut Fencing, result: Option<DiskResult>) -> Option<Waits> {
        match self.run_script(&mut fence.job, result) {
            Ok(false) => Some(Waits),
            Ok(true) => self.log_fence(fence),
            Err(error) => {
                reached!("fence.sync_failed");
                let why = alloc::format!("its bytes can't be synced: {error}");
                self.mark_damaged(fence.granted.chunk, &why);
                self.vote(fence.granted, Vote::Damaged)
            }
        }
    }

    /// Ends the stream and adds its written data to the acknowledged prefix. That data must be synced
    /// already, or small enough to be journaled. Returns the records to log.
    pub(super) fn end_stream(&mut self, chunk: ChunkId) -> alloc::vec::Vec<Record> {
        let is_secured = self.replicas.get_mut(&chunk).and_then(|r| r.stream()).is_some_and(|s| s.secured);
        let with_bytes = !is_secured && self.may_log(chunk);
        let records = self.absorb(chunk, u64::MAX, with_bytes);
        if !records.is_empty() {
            self.note_growth(chunk);
        }
        if let Some(replica) = self.replicas.get_mut(&chunk)
            && let Some(unsealed) = replica.unsealed.as_mut()
            && let Some(stream) = unsealed.stream.take()
        {
            unsealed.has_surplus = stream.staged_end > replica.length;
        }
        self.openings.open.remove(&chunk);
        records
    }

    fn log_fence(&mut self, fence: &mut Fencing) -> Option<Waits> {
        let Granted { chunk, version, .. } = fence.granted;
        let mut records = self.end_stream(chunk);
        let replica = self.replicas.get_mut(&chunk)?;
        let volume = replica.volume;
        let is_durable = replica.unsealed.as_ref().is_some_and(|u| u.fence_logged);
        if is_durable && records.is_empty() {
            reached!("fence.asked_again");
            return self.vote_as_it_is(fence.granted, fence.job.volume);
        }
        records.extend(replica.opened_records());
        records.push(Record::Fenced { chunk, fence: version });
        fence.phase = Phase::Logging;
        self.log(volume, records, fence.job.waiter(), fence.durability == Durability::Sync);
        Some(Waits)
    }

    /// Votes with the acknowledged prefix.
    pub(super) fn vote_as_it_is<T>(&mut self, granted: Granted, volume: u16) -> Option<T> {
        if let Some(vote) = self.foregone_vote(granted, volume) {
            return self.vote(granted, vote);
        }
        let Some(replica) = self.replicas.get_mut(&granted.chunk) else {
            return self.vote(granted, Vote::Damaged);
        };
        if let Some(unsealed) = replica.unsealed.as_mut() {
            unsealed.fence_logged = true;
        }
        let vote = Vote::Prefix { length: replica.length, crc: replica.prefix_crc() };
        let marks = replica.unsealed.as_ref().map_or_else(Vec::new, |u| u.marks.within(replica.length));
        let Granted { chunk, version, incarnation } = granted;
        self.tell_master(FromServer::Vote { chunk, version, incarnation, vote, marks });
        None
    }

    fn fence_absent(&mut self, fence: &mut Fencing) -> Option<Waits> {
        reached!("fence.absent");
        let Granted { chunk, version, .. } = fence.granted;
        let known =
            self.openings.tombstones.get(&chunk).is_some_and(|t| t.version >= version && t.is_durable);
        let session = self.master.session.id().unwrap_or_default();
        if known {
            reached!("fence.tombstone_known");
            return self.vote(fence.granted, Vote::Absent);
        }
        let volume = fence.job.volume;
        self.openings.tombstones.insert(chunk, Tombstone { version, session, volume, is_durable: false });
        fence.phase = Phase::Logging;
        let records = vec![Record::Tombstone { chunk, version, session }];
        self.log(volume, records, fence.job.waiter(), true);
        Some(Waits)
    }

    /// Sends a vote. Always ends the job.
    pub(in crate::chunkserver) fn vote<T>(&mut self, granted: Granted, vote: Vote) -> Option<T> {
        let Granted { chunk, version, incarnation } = granted;
        self.tell_master(FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() });
        None
    }
}
