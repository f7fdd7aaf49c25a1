//! Completion of a fenced replica that is too short (chunk protocol, rules 7 and 9): it fetches the missing
//! bytes from a longer one.
//!
//! The bytes are written beyond the acknowledged prefix, so the old, shorter vote stays valid after a crash
//! during the fetch. The new length is journaled only after the whole prefix has matched its checksum and has
//! been synced.

use alloc::vec;
use alloc::vec::Vec;

use super::fence::VoteSubject;
use super::job::{Job, JobContext, JobEvent, JobKind, Suspended};
use super::pull::{Pull, RemoteChunk, Sink, drive_pull};
use crate::journal::Record;
use crate::out::SyncMode;
use crate::replica::sidecar::whole_crc;
use crate::replica::{Replica, Stored, Unsealed};
use crate::volume::names;
use cairn_core_types::access::Tokens;
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability, WriterId};
use cairn_core_types::invariant_violated;
use cairn_core_types::message::{Grant, Member, ReplicaState, Vote, WriterMark};
use cairn_core_types::reached;

/// The vote of a longer replica, and where to fetch its bytes.
#[derive(Clone, Debug, Hash)]
pub(super) struct LongerPrefix {
    pub(super) length: u64,
    /// The checksum of the first `length` bytes.
    pub(super) crc: u32,
    pub(super) source: RemoteChunk,
    /// For a file's tail: the writer sequence numbers at that length.
    pub(super) marks: Vec<WriterMark>,
}

/// A job that extends a replica to the length of a longer one.
#[derive(Clone, Debug, Hash)]
pub(super) struct Completing {
    pub(super) job: Job,
    subject: VoteSubject,
    target: LongerPrefix,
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

impl JobKind for Completing {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        match (&mut self.phase, event) {
            (Phase::Preparing, JobEvent::Disk { result }) => self.run_script(env, Some(result)),
            (Phase::Pulling(pull), event) => {
                if let JobEvent::Disk { result } = event {
                    pull.pending_writes -= 1;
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
                if pull.has_ended_in_failure() {
                    reached!("complete.given_up");
                    return self.subject.vote_current_prefix(env, self.job.volume);
                }
                if !pull.is_done() {
                    return Some(Suspended);
                }
                let own_checksums = env.store.replicas.require_unsealed(env.cx, self.job.chunk)?.crcs.clone();
                let checksums = pull.extend_checksums(own_checksums);
                self.verify_and_sync(env, checksums)
            }
            (Phase::Syncing(checksums), JobEvent::Disk { result: Ok(_) }) => {
                let checksums = core::mem::take(checksums);
                self.log_completed(env, checksums)
            }
            (Phase::Syncing(_), JobEvent::Disk { result: Err(error) }) => {
                reached!("complete.sync_failed");
                if env.store.replicas.get(&self.job.chunk).is_some_and(|replica| replica.length == 0) {
                    // An empty prefix has nothing to lose, so its vote is still valid. The next attempt
                    // writes every byte again, and does not rely on pages that this sync may have marked
                    // clean.
                    self.job.log_job_error(env, "can't be completed", &error);
                } else {
                    // The last block of the acknowledged prefix was rewritten, and its state is now unknown.
                    let reason = alloc::format!("its bytes can't be synced: {error}");
                    env.store.mark_damaged(env.cx, self.job.chunk, &reason);
                }
                self.subject.vote_current_prefix(env, self.job.volume)
            }
            (Phase::Logging, _) => self.subject.vote_current_prefix(env, self.job.volume),
            _ => Some(Suspended),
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
        subject: VoteSubject,
        target: LongerPrefix,
    ) -> Option<Completing> {
        let VoteSubject { chunk, version, incarnation } = subject;
        let Some(volume) = env.store.volumes.volume_index(incarnation.volume) else {
            reached!("complete.other_incarnation");
            return subject.vote(env, Vote::OtherIncarnation);
        };
        job.volume = volume;
        if !env.store.replicas.contains_key(&chunk) {
            let fenced = env
                .store
                .tombstones
                .get(&chunk)
                .is_some_and(|tombstone| tombstone.version == version && tombstone.is_durable);
            if !fenced || target.length > cairn_core_types::config::MAX_CHUNK_BYTES {
                return subject.vote(env, Vote::OtherIncarnation);
            }
            reached!("complete.absent_member");
            adopt_absent(env, chunk, version, volume, target.length);
        }
        if let Some(vote) = subject.immediate_vote(env, volume) {
            return subject.vote(env, vote);
        }
        let replica = env.store.replicas.require(env.cx, chunk)?;
        let unsealed = env.store.replicas.require_unsealed(env.cx, chunk)?;
        if unsealed.grant.members.iter().any(|member| member.server == env.cx.server)
            && !incarnation.stands(unsealed.grant.durability, env.store.volumes.incarnation(env.cx, volume))
        {
            reached!("complete.other_incarnation");
            return subject.vote(env, Vote::OtherIncarnation);
        }
        // Only a fenced replica can be completed. One that still accepts appends would mix data from two
        // sources.
        if replica.state() != ReplicaState::Fenced
            || unsealed.fence != Some(version)
            || unsealed.stream.is_some()
        {
            reached!("complete.not_fenced");
            return None;
        }
        if replica.length >= target.length {
            reached!("complete.long_enough");
            return subject.vote_current_prefix(env, volume);
        }
        if replica.length == 0 {
            job.create_empty_file(env, SyncMode::Sync);
        }
        // The new length will be journaled without data, so the file must hold all of it durably.
        job.write_back_replica(env);
        let mut completion = Completing { job, subject, target, phase: Phase::Preparing };
        completion.run_script(env, None)?;
        Some(completion)
    }

    fn run_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Suspended> {
        match self.job.run_script(env, result) {
            Ok(false) => Some(Suspended),
            Ok(true) => {
                let Job { chunk, volume, .. } = self.job;
                env.store.volumes[volume].add_chunk_dir(chunk);
                env.store.replicas.on_replica_written_back(chunk);
                let range = env.store.replicas.require(env.cx, chunk)?.length..self.target.length;
                let path = names::data(volume, env.cx.cluster, chunk);
                let source = core::mem::take(&mut self.target.source);
                let pull = Pull::new(&env.cx.setup.config, Sink::File(path), source, range);
                self.phase = Phase::Pulling(pull);
                self.on_event(env, JobEvent::Pull)
            }
            Err(error) => {
                reached!("complete.no_file");
                self.job.log_job_error(env, "can't be completed", &error);
                self.subject.vote_current_prefix(env, self.job.volume)
            }
        }
    }

    /// Verifies the fetched data against the voted checksum, and then syncs it.
    fn verify_and_sync(&mut self, env: &mut JobContext, checksums: Vec<u32>) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        if whole_crc(&checksums, self.target.length) != Some(self.target.crc) {
            reached!("complete.other_bytes");
            return self.subject.vote_current_prefix(env, volume);
        }
        self.phase = Phase::Syncing(checksums);
        self.job.start_disk_op(env, DiskRequest::Sync(names::data(volume, env.cx.cluster, chunk)))
    }

    fn log_completed(&mut self, env: &mut JobContext, checksums: Vec<u32>) -> Option<Suspended> {
        let VoteSubject { chunk, version, .. } = self.subject;
        let marks = core::mem::take(&mut self.target.marks);
        // Invalidate in-flight reads, which would otherwise be verified against the new length.
        env.store.renew_generation(chunk);
        let replica = env.store.replicas.require_mut(env.cx, chunk)?;
        let volume = replica.volume;
        if replica.length >= self.target.length {
            invariant_violated!(
                env.cx.out,
                "completing {chunk} would not extend its {} bytes",
                replica.length
            );
            return None;
        }
        replica.length = self.target.length;
        if let Some(unsealed) = replica.unsealed.as_mut() {
            unsealed.crcs = checksums;
            unsealed.marks.record(&marks);
        }
        let mut records = replica.opened_records();
        records.push(Record::Marks { chunk, marks });
        records.extend(replica.ready_records(0));
        records.push(Record::Fenced { chunk, fence: version });
        self.phase = Phase::Logging;
        env.store.log(env.cx, volume, records, self.job.waiter(), SyncMode::Sync);
        Some(Suspended)
    }
}

/// Creates an empty, fenced replica on a server that voted "absent", so that it can be completed from the
/// others.
fn adopt_absent(env: &mut JobContext, chunk: ChunkId, version: ChunkVersion, volume: u16, capacity: u64) {
    let incarnation = env.store.volumes.incarnation(env.cx, volume);
    let member = Member {
        server: env.cx.server,
        session: env.cx.session_id().unwrap_or_default(),
        volume: incarnation.volume,
        boot: incarnation.boot,
        process: incarnation.process,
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
    let generation = env.store.replicas.next_generation();
    env.store.replicas.insert(chunk, Replica::fenced(volume, generation, unsealed, Stored::Durable));
    env.store.changes.touch(chunk);
}
