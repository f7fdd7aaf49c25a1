//! Completion of a fenced replica that is too short (chunk protocol, rules 7 and 9): it fetches the missing
//! bytes from a longer one.
//!
//! The bytes are written beyond the acknowledged prefix, so the old, shorter vote stays valid after a crash
//! during the fetch. The new length is journaled only after the whole prefix has matched its checksum and has
//! been synced.

use alloc::vec;
use alloc::vec::Vec;

use super::fence::Granted;
use super::job::{Job, JobContext, JobEvent, Waits, Work};
use super::pull::{Pull, Sink, drive_pull};
use crate::journal::Record;
use crate::replica::sidecar::whole_crc;
use crate::replica::{Replica, Unsealed};
use crate::volume::names;
use cairn_core_types::access::Tokens;
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::id::{Address, ChunkId, ChunkVersion, Durability, WriterId};
use cairn_core_types::message::{Grant, Member, ReplicaState, Vote, WriterMark};
use cairn_core_types::reached;

/// A job that extends a replica to the length of a longer one.
#[derive(Clone, Debug, Hash)]
pub(super) struct Completing {
    pub(super) job: Job,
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
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Waits> {
        match (&mut self.phase, event) {
            (Phase::Preparing, JobEvent::Disk { result }) => self.complete_step(env, Some(result)),
            (Phase::Pulling(pull), event) => {
                if let JobEvent::Disk { result } = event {
                    pull.writing -= 1;
                    if let Err(error) = result {
                        reached!("complete.write_failed");
                        pull.give_up();
                        if error == DiskError::NotFound {
                            // A new file would have a hole in place of the acknowledged prefix.
                            env.store.mark_damaged(env.cx, self.job.chunk, "its file is gone");
                        } else {
                            // Only bytes beyond the acknowledged prefix were touched, so the shorter vote is
                            // still valid.
                            self.job.log_job_error(env, "can't be completed", &error);
                        }
                    }
                }
                drive_pull(env, self.job.chunk, pull);
                if pull.is_over() {
                    reached!("complete.given_up");
                    return self.granted.vote_current_prefix(env, self.job.volume);
                }
                if !pull.is_done() {
                    return Some(Waits);
                }
                let known = env.store.replicas.get(&self.job.chunk)?.unsealed.as_ref()?.crcs.clone();
                let table = pull.join(known);
                self.complete_pulled(env, table)
            }
            (Phase::Syncing(table), JobEvent::Disk { result: Ok(_) }) => {
                let table = core::mem::take(table);
                self.log_completed(env, table)
            }
            (Phase::Syncing(_), JobEvent::Disk { result: Err(error) }) => {
                reached!("complete.sync_failed");
                if env.store.replicas.get(&self.job.chunk).is_some_and(|replica| replica.length == 0) {
                    // An empty prefix has nothing to lose, so its vote is still valid. The next attempt writes
                    // every byte again, and does not rely on pages that this sync may have marked clean.
                    self.job.log_job_error(env, "can't be completed", &error);
                } else {
                    // The last block of the acknowledged prefix was rewritten, and its state is now unknown.
                    let why = alloc::format!("its bytes can't be synced: {error}");
                    env.store.mark_damaged(env.cx, self.job.chunk, &why);
                }
                self.granted.vote_current_prefix(env, self.job.volume)
            }
            (Phase::Logging, _) => self.granted.vote_current_prefix(env, self.job.volume),
            _ => Some(Waits),
        }
    }

    fn pulls(&mut self) -> &mut [Pull] {
        if let Phase::Pulling(pull) = &mut self.phase { core::slice::from_mut(pull) } else { &mut [] }
    }
}

impl Completing {
    pub(super) fn start_complete(
        env: &mut JobContext,
        mut job: Job,
        granted: Granted,
        length: u64,
        crc: u32,
        (sources, marks): ((Vec<Address>, Tokens), Vec<WriterMark>),
    ) -> Option<Completing> {
        let Granted { chunk, version, incarnation } = granted;
        let Some(volume) = env.store.volumes.volume_index(incarnation.volume) else {
            reached!("complete.other_incarnation");
            return granted.vote(env, Vote::OtherIncarnation);
        };
        job.volume = volume;
        if !env.store.replicas.contains_key(&chunk) {
            let fenced =
                env.store.tombstones.get(&chunk).is_some_and(|t| t.version == version && t.is_durable);
            if !fenced || length > cairn_core_types::config::MAX_CHUNK_BYTES {
                return granted.vote(env, Vote::OtherIncarnation);
            }
            reached!("complete.absent_member");
            adopt_absent(env, chunk, version, volume, length);
        }
        if let Some(vote) = granted.immediate_vote(env, volume) {
            return granted.vote(env, vote);
        }
        let replica = env.store.replicas.get(&chunk)?;
        let unsealed = replica.unsealed.as_ref()?;
        if !unsealed.grant.members.iter().all(|m| m.server != env.cx.server)
            && !incarnation.stands(unsealed.grant.durability, env.store.volumes.incarnation(env.cx, volume))
        {
            reached!("complete.other_incarnation");
            return granted.vote(env, Vote::OtherIncarnation);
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
            return granted.vote_current_prefix(env, volume);
        }
        if replica.length == 0 {
            job.empty_file(env, true);
        }
        // The new length will be journaled without data, so the file must hold all of it durably.
        job.write_back_replica(env);
        let mut completion =
            Completing { job, granted, length, crc, sources, marks, phase: Phase::Preparing };
        completion.complete_step(env, None)?;
        Some(completion)
    }

    fn complete_step(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Waits> {
        match self.job.run_script(env, result) {
            Ok(false) => Some(Waits),
            Ok(true) => {
                let Granted { chunk, version, .. } = self.granted;
                let volume = self.job.volume;
                env.store.volumes[volume].add_chunk_dir(chunk);
                env.store.replicas.on_replica_written_back(chunk);
                let range = (env.store.replicas.get(&chunk)?.length, self.length);
                let path = names::data(volume, env.cx.cluster, chunk);
                let sources = core::mem::take(&mut self.sources);
                let pull =
                    Pull::new(&env.cx.setup.config, Sink::File(path), (chunk, version), range, sources);
                self.phase = Phase::Pulling(pull);
                self.on_event(env, JobEvent::Pull)
            }
            Err(error) => {
                reached!("complete.no_file");
                self.job.log_job_error(env, "can't be completed", &error);
                self.granted.vote_current_prefix(env, self.job.volume)
            }
        }
    }

    /// Verifies the fetched data against the voted checksum, and then syncs it.
    fn complete_pulled(&mut self, env: &mut JobContext, table: Vec<u32>) -> Option<Waits> {
        let (chunk, volume) = (self.job.chunk, self.job.volume);
        if whole_crc(&table, self.length) != Some(self.crc) {
            reached!("complete.other_bytes");
            return self.granted.vote_current_prefix(env, volume);
        }
        self.phase = Phase::Syncing(table);
        self.job.job_disk(env, DiskRequest::Sync(names::data(volume, env.cx.cluster, chunk)))
    }

    fn log_completed(&mut self, env: &mut JobContext, table: Vec<u32>) -> Option<Waits> {
        let Granted { chunk, version, .. } = self.granted;
        let marks = core::mem::take(&mut self.marks);
        // Invalidate in-flight reads, which would otherwise be verified against the new length.
        env.store.renew(chunk);
        let replica = env.store.replicas.get_mut(&chunk)?;
        let volume = replica.volume;
        replica.length = self.length;
        if let Some(unsealed) = replica.unsealed.as_mut() {
            unsealed.crcs = table;
            unsealed.marks.take(&marks);
        }
        let mut records = replica.opened_records();
        records.push(Record::Marks { chunk, marks });
        records.extend(replica.ready_records(0));
        records.push(Record::Fenced { chunk, fence: version });
        self.phase = Phase::Logging;
        env.store.log(env.cx, volume, records, self.job.waiter(), true);
        Some(Waits)
    }
}

/// Creates an empty, fenced replica on a server that voted "absent", so that it can be completed from the
/// others.
fn adopt_absent(env: &mut JobContext, chunk: ChunkId, version: ChunkVersion, volume: u16, capacity: u64) {
    let now = env.store.volumes.incarnation(env.cx, volume);
    let member = Member {
        server: env.cx.server,
        session: env.cx.session_id().unwrap_or_default(),
        volume: now.volume,
        boot: now.boot,
        process: now.process,
    };
    let grant = Grant {
        cluster: env.cx.cluster,
        chunk,
        version,
        members: vec![member],
        addresses: vec![env.cx.setup.address.clone()],
        replication: 1,
        quorum: 1,
        durability: Durability::Sync,
        capacity,
        tokens: Tokens::default(),
    };
    let unsealed = Unsealed { fence: Some(version), ..Unsealed::new(grant, 0, WriterId::default(), None) };
    let replica = Replica::open(volume, env.store.replicas.next_generation(), unsealed);
    env.store.replicas.insert(chunk, Replica { state: ReplicaState::Fenced, ..replica });
    env.store.changes.touch(chunk);
}
