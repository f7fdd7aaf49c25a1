//! Completion of a fenced replica that is too short (chunk protocol, rules 7 and 9): it fetches the missing
//! bytes from a longer one.
//!
//! The bytes are written beyond the acknowledged prefix, so the old, shorter vote stays valid after a crash
//! during the fetch. The new length is journaled only after the whole prefix has matched its checksum and has
//! been synced.

use alloc::vec;
use alloc::vec::Vec;

use super::fence::Granted;
use super::job::{Event, Job, Waits, Work};
use super::pull::{Pull, Sink};
use crate::access::Tokens;
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::Record;
use crate::chunkserver::replica::sidecar::whole_crc;
use crate::chunkserver::replica::{Replica, Unsealed};
use crate::chunkserver::volume::names;
use crate::disk::{DiskError, DiskRequest, DiskResult};
use crate::id::{Address, ChunkId, ChunkVersion, Durability, WriterId};
use crate::message::{Grant, Member, ReplicaState, Vote, WriterMark};
use crate::reached;

/// A job that extends a replica to the length of a longer one.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct Completing {
    pub(in crate::chunkserver) job: Job,
    granted: Granted,
    /// The target length.
    length: u64,
    /// The checksum of the first `length` bytes.
    crc: u32,
    sources: (Vec<Address>, Tokens),
    /// For a file's tail: the writer sequence numbers at the target length.
    marks: Vec<WriterMark>,
    phase: Phase,
}

#[derive(Clone, Debug, Hash)]
enum Phase {
    /// Creating the file of an empty replica, or writing back journaled data.
    Preparing,
    /// Fetching the missing bytes from another server.
    Pulling(Pull),
    /// Syncing the chunk file, which has these block checksums.
    Syncing(Vec<u32>),
    /// Journaling the new length.
    Logging,
}

impl Work for Completing {
    fn on_event(&mut self, server: &mut Chunkserver, event: Event) -> Option<Waits> {
        match (&mut self.phase, event) {
            (Phase::Preparing, Event::Disk { result }) => server.complete_step(self, Some(result)),
            (Phase::Pulling(pull), event) => {
                if let Event::Disk { result } = event {
                    pull.writing -= 1;
                    if let Err(error) = result {
                        reached!("complete.write_failed");
                        pull.give_up();
                        if error == DiskError::NotFound {
                            // A new file would have a hole in place of the acknowledged prefix.
                            server.mark_damaged(self.job.chunk, "its file is gone");
                        } else {
                            // Only bytes beyond the acknowledged prefix were touched, so the shorter vote is
                            // still valid.
                            server.note_job_error(&self.job, "can't be completed", &error);
                        }
                    }
                }
                server.drive_pull(self.job.chunk, pull);
                if pull.is_over() {
                    reached!("complete.given_up");
                    return server.vote_as_it_is(self.granted, self.job.volume);
                }
                if !pull.is_done() {
                    return Some(Waits);
                }
                let known = server.replicas.get(&self.job.chunk)?.unsealed.as_ref()?.crcs.clone();
                let table = pull.join(known);
                server.complete_pulled(self, table)
            }
            (Phase::Syncing(table), Event::Disk { result: Ok(_) }) => {
                let table = core::mem::take(table);
                server.log_completed(self, table)
            }
            (Phase::Syncing(_), Event::Disk { result: Err(error) }) => {
                reached!("complete.sync_failed");
                server.mark_damaged(self.job.chunk, &alloc::format!("its bytes can't be synced: {error}"));
                server.vote_as_it_is(self.granted, self.job.volume)
            }
            (Phase::Logging, _) => server.vote_as_it_is(self.granted, self.job.volume),
            _ => Some(Waits),
        }
    }

    fn pulls(&mut self) -> &mut [Pull] {
        if let Phase::Pulling(pull) = &mut self.phase { core::slice::from_mut(pull) } else { &mut [] }
    }
}

impl Chunkserver {
    pub(super) fn start_complete(
        &mut self,
        mut job: Job,
        granted: Granted,
        length: u64,
        crc: u32,
        (sources, marks): ((Vec<Address>, Tokens), Vec<WriterMark>),
    ) -> Option<Completing> {
        let Granted { chunk, version, incarnation } = granted;
        let Some(volume) = self.volume_index(incarnation.volume) else {
            reached!("complete.other_incarnation");
            return self.vote(granted, Vote::OtherIncarnation);
        };
        job.volume = volume;
        if !self.replicas.contains_key(&chunk) {
            let fenced =
                self.openings.tombstones.get(&chunk).is_some_and(|t| t.version == version && t.is_durable);
            if !fenced || length > crate::config::MAX_CHUNK_BYTES {
                return self.vote(granted, Vote::OtherIncarnation);
            }
            reached!("complete.absent_member");
            self.adopt_absent(chunk, version, volume, length);
        }
        if let Some(vote) = self.foregone_vote(granted, volume) {
            return self.vote(granted, vote);
        }
        let replica = self.replicas.get(&chunk)?;
        let unsealed = replica.unsealed.as_ref()?;
        if !unsealed.grant.members.iter().all(|m| m.server != self.server)
            && !incarnation.stands(unsealed.grant.durability, self.incarnation(volume))
        {
            reached!("complete.other_incarnation");
            return self.vote(granted, Vote::OtherIncarnation);
        }
        // Only a fenced replica can be completed. One that still accepts appends would mix data from two
        // sources.
        if replica.state != ReplicaState::Fenced
            || unsealed.fence != Some(version)
            || unsealed.stream.is_some()
        {
            reached!("complete.not_fenced");
            return None;
        }
        if replica.length >= length {
            reached!("complete.long_enough");
            return self.vote_as_it_is(granted, volume);
        }
        if replica.length == 0 {
            self.empty_file(&mut job, true);
        }
        // The new length will be journaled without data, so the file must hold all of it durably.
        self.write_back_alone(&mut job);
        let mut completion =
            Completing { job, granted, length, crc, sources, marks, phase: Phase::Preparing };
        self.complete_step(&mut completion, None)?;
        Some(completion)
    }

    /// Creates an empty, fenced replica on a server that voted "absent", so that it can be completed from the
    /// others.
    fn adopt_absent(&mut self, chunk: ChunkId, version: ChunkVersion, volume: u16, capacity: u64) {
        let now = self.incarnation(volume);
        let member = Member {
            server: self.server,
            session: self.master.session.id().unwrap_or_default(),
            volume: now.volume,
            boot: now.boot,
            process: now.process,
        };
        let grant = Grant {
            cluster: self.cluster,
            chunk,
            version,
            members: vec![member],
            addresses: vec![self.setup.address.clone()],
            replication: 1,
            quorum: 1,
            durability: Durability::Sync,
            capacity,
            tokens: Tokens::default(),
        };
        let unsealed =
            Unsealed { fence: Some(version), ..Unsealed::new(grant, 0, WriterId::default(), None) };
        let replica = Replica::open(volume, self.next_generation(), unsealed);
        self.replicas.insert(chunk, Replica { state: ReplicaState::Fenced, ..replica });
        self.touch(chunk);
    }

    fn complete_step(&mut self, completion: &mut Completing, result: Option<DiskResult>) -> Option<Waits> {
        match self.run_script(&mut completion.job, result) {
            Ok(false) => Some(Waits),
            Ok(true) => {
                let Granted { chunk, version, .. } = completion.granted;
                let volume = completion.job.volume;
                self.volume_mut(volume).dirs.insert(chunk.0 as u8);
                self.written_back_alone(chunk);
                let range = (self.replicas.get(&chunk)?.length, completion.length);
                let path = names::data(volume, self.cluster, chunk);
                let sources = core::mem::take(&mut completion.sources);
                let pull = Pull::new(&self.setup.config, Sink::File(path), (chunk, version), range, sources);
                completion.phase = Phase::Pulling(pull);
                completion.on_event(self, Event::Pull)
            }
            Err(error) => {
                reached!("complete.no_file");
                self.note_job_error(&completion.job, "can't be completed", &error);
                self.vote_as_it_is(completion.granted, completion.job.volume)
            }
        }
    }

    /// Verifies the fetched data against the voted checksum, and then syncs it.
    fn complete_pulled(&mut self, completion: &mut Completing, table: Vec<u32>) -> Option<Waits> {
        let (chunk, volume) = (completion.job.chunk, completion.job.volume);
        if whole_crc(&table, completion.length) != Some(completion.crc) {
            reached!("complete.other_bytes");
            return self.vote_as_it_is(completion.granted, volume);
        }
        completion.phase = Phase::Syncing(table);
        self.job_disk(&completion.job, DiskRequest::Sync(names::data(volume, self.cluster, chunk)))
    }

    fn log_completed(&mut self, completion: &mut Completing, table: Vec<u32>) -> Option<Waits> {
        let Granted { chunk, version, .. } = completion.granted;
        let marks = core::mem::take(&mut completion.marks);
        // Invalidate in-flight reads, which would otherwise be verified against the new length.
        self.renew(chunk);
        let replica = self.replicas.get_mut(&chunk)?;
        let volume = replica.volume;
        replica.length = completion.length;
        if let Some(unsealed) = replica.unsealed.as_mut() {
            unsealed.crcs = table;
            unsealed.marks.take(&marks);
        }
        let mut records = replica.opened_records();
        records.push(Record::Marks { chunk, marks });
        records.extend(replica.ready_records(0));
        records.push(Record::Fenced { chunk, fence: version });
        completion.phase = Phase::Logging;
        self.log(volume, records, completion.job.waiter(), true);
        Some(Waits)
    }
}
