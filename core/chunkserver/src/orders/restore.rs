//! Restores a damaged, unsealed replica so that it can vote again (chunk protocol, rule 6).
//!
//! The journal still has the acknowledged length and its checksums. The job fetches those bytes from other
//! replicas if there are any, and then verifies, rewrites and syncs every block. The rewrite is needed
//! because a failed sync may have left the only good copy in pages that are marked clean. The replica never
//! gets shorter, and stays damaged unless every step succeeds.

use alloc::{format, vec};
use core::fmt::Display;

use super::fence::VoteSubject;
use super::job::{Job, JobContext, JobEvent, JobKind, Suspended};
use super::pull::{Pull, RemoteChunk, Sink, drive_pull};
use crate::journal::Record;
use crate::out::SyncMode;
use crate::replica::blocks::first_bad_block;
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskPath, DiskRequest, DiskResult};
use cairn_core_types::limits::SCAN_READ_BYTES;
use cairn_core_types::machine::Level;
use cairn_core_types::message::Vote;
use cairn_core_types::reached;

/// A job that restores the acknowledged bytes of a damaged replica and then votes.
#[derive(Clone, Debug, Hash)]
pub(super) struct Restoring {
    pub(super) job: Job,
    subject: VoteSubject,
    /// The fetch of the acknowledged bytes that other replicas have.
    pull: Pull,
    /// The number of bytes that have matched their checksums.
    verified: u64,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the stream's in-flight disk operations.
    AwaitingStreamIdle,
    /// Creating the file if it is gone, and writing back journaled data.
    Preparing,
    Pulling,
    Reading,
    Rewriting,
    Syncing,
    /// Replacing the journal by one without the damage record.
    Logging,
}

/// Returns the volume of the granted replica, if that replica is damaged and its incarnation is current.
pub(super) fn damaged_volume(env: &JobContext, subject: VoteSubject) -> Option<u16> {
    let volume = env.store.volumes.volume_index(subject.incarnation.volume)?;
    let replica =
        env.store.replicas.get(&subject.chunk).filter(|replica| replica.version == subject.version)?;
    let durability = replica.unsealed.as_ref()?.grant.durability;
    let is_current = subject.incarnation.stands(durability, env.store.volumes.incarnation(env.cx, volume));
    (is_current && subject.immediate_vote(env, volume) == Some(Vote::Damaged)).then_some(volume)
}

impl JobKind for Restoring {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        match (self.phase, event) {
            (Phase::AwaitingStreamIdle, JobEvent::StreamIdle) => self.prepare(env),
            (Phase::Pulling, event) => {
                if let JobEvent::Disk { result } = event {
                    self.pull.pending_writes -= 1;
                    if result.is_err() {
                        self.pull.give_up();
                    }
                }
                drive_pull(env, self.job.chunk, &mut self.pull);
                // After a failed fetch, the file may be intact nevertheless.
                if self.pull.is_done() || self.pull.has_ended_in_failure() {
                    self.read_next(env)
                } else {
                    Some(Suspended)
                }
            }
            (Phase::Reading, JobEvent::Disk { result }) => self.on_read(env, result),
            (Phase::Logging, JobEvent::Journaled) => {
                env.store.report_replica_state(env.cx, self.job.chunk);
                self.subject.vote_current_prefix(env, self.job.volume)
            }
            (_, JobEvent::Disk { result }) => self.run_script(env, Some(result)),
            _ => Some(Suspended),
        }
    }

    fn awaits_stream_idle(&self) -> bool {
        self.phase == Phase::AwaitingStreamIdle
    }

    fn pulls(&mut self) -> &mut [Pull] {
        if self.phase == Phase::Pulling { core::slice::from_mut(&mut self.pull) } else { &mut [] }
    }
}

impl Restoring {
    /// Starts the job. The `source` holds the first `available` bytes.
    pub(super) fn start(
        env: &mut JobContext,
        job: Job,
        subject: VoteSubject,
        available: u64,
        source: RemoteChunk,
    ) -> Option<Restoring> {
        let VoteSubject { chunk, version, .. } = subject;
        let range = 0..available.min(env.store.replicas.require(env.cx, chunk)?.length);
        let sink = Sink::File(names::data(job.volume, env.cx.cluster, chunk));
        let pull = Pull::new(&env.cx.setup.config, sink, source, range);
        let mut restore = Restoring { job, subject, pull, verified: 0, phase: Phase::AwaitingStreamIdle };
        if env.store.fence_in_memory(env.cx, chunk, version) {
            restore.prepare(env)?;
        }
        Some(restore)
    }

    fn path(&self, env: &JobContext) -> DiskPath {
        names::data(self.job.volume, env.cx.cluster, self.job.chunk)
    }

    fn prepare(&mut self, env: &mut JobContext) -> Option<Suspended> {
        if let Some(stream) = env.store.replicas.require_mut(env.cx, self.job.chunk)?.stream() {
            // These records were never acknowledged, and may be lost.
            stream.queue.clear();
        }
        env.store.end_stream(env.cx, self.job.chunk);
        self.job.create_empty_file(env, SyncMode::Sync);
        self.job.write_back_replica(env);
        self.phase = Phase::Preparing;
        self.run_script(env, None)
    }

    fn run_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Suspended> {
        match (self.job.run_script(env, result), self.phase) {
            (Err(error), _) => self.give_up(env, error),
            (Ok(false), _) => Some(Suspended),
            (Ok(true), Phase::Preparing) => {
                env.store.volumes[self.job.volume].add_chunk_dir(self.job.chunk);
                self.phase = Phase::Pulling;
                self.on_event(env, JobEvent::Pull)
            }
            (Ok(true), Phase::Syncing) => self.reinstate(env),
            (Ok(true), _) => self.read_next(env),
        }
    }

    fn next_read_bytes(&self, env: &mut JobContext) -> Option<u64> {
        Some(
            (env.store.replicas.require(env.cx, self.job.chunk)?.length - self.verified)
                .min(SCAN_READ_BYTES.get().into()),
        )
    }

    fn read_next(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let path = self.path(env);
        let length = self.next_read_bytes(env)? as u32;
        if length == 0 {
            self.phase = Phase::Syncing;
            self.job.script.step(DiskRequest::Sync(path));
            return self.run_script(env, None);
        }
        self.phase = Phase::Reading;
        self.job.start_disk_op(env, DiskRequest::Read { path, offset: self.verified, length })
    }

    fn on_read(&mut self, env: &mut JobContext, result: DiskResult) -> Option<Suspended> {
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error) => return self.give_up(env, error),
        };
        let expected = self.next_read_bytes(env)?;
        let checksums = &env.store.replicas.require_unsealed(env.cx, self.job.chunk)?.crcs;
        if let Some(offset) = first_bad_block(&payload, expected, checksums) {
            return self.give_up(env, format!("block at offset {offset} fails its checksum"));
        }
        let path = self.path(env);
        let offset = self.verified;
        let data = vec![payload.bytes];
        self.job.script.step(DiskRequest::Write { path, offset, data, create: false });
        self.verified += expected;
        self.phase = Phase::Rewriting;
        self.run_script(env, None)
    }

    fn reinstate(&mut self, env: &mut JobContext) -> Option<Suspended> {
        reached!("restore.succeeded");
        let VoteSubject { chunk, version, .. } = self.subject;
        let volume = self.job.volume;
        env.cx.out.note(Level::Info, format!("{chunk} {version} on volume {volume} is intact again"));
        env.store.replicas.on_replica_written_back(chunk);
        env.store.renew_generation(chunk);
        let replica = env.store.replicas.require_mut(env.cx, chunk)?;
        if let Err(violation) = replica.reinstate_fenced(chunk) {
            env.cx.report_violation(violation);
            return None;
        }
        if let Some(unsealed) = replica.unsealed.as_mut() {
            unsealed.has_surplus = true;
        }
        let mut records = replica.ready_records(0);
        records.push(Record::Fenced { chunk, fence: version });
        // A power loss could keep a `Forget` and lose the records after it, and the replica would then vote
        // "absent". A rewrite is atomic. If it fails, the replica is merely damaged again after a restart.
        env.store.journals[volume].request_rewrite();
        self.phase = Phase::Logging;
        env.store.log(env.cx, volume, records, self.job.waiter(), SyncMode::Sync);
        Some(Suspended)
    }

    fn give_up(&self, env: &mut JobContext, reason: impl Display) -> Option<Suspended> {
        reached!("restore.failed");
        env.cx.out.note(Level::Warn, format!("{} can't be restored: {reason}", self.job.chunk));
        self.subject.vote(env, Vote::Damaged)
    }
}
