//! Drops a replica: stops its stream, has the journal forget it, and moves its files into the quarantine
//! (chunk protocol, rule 14).

use alloc::format;

use super::job::{Job, JobContext, JobEvent, JobKind, ReplicaStage, Suspended};
use crate::quarantine::{quarantine_steps, sidecar_steps};
use crate::replica::Replica;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::id::{ChunkId, ChunkVersion, VolumeId};
use cairn_core_types::invariant_violated;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{DropReason, FromServer};
use cairn_core_types::reached;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DropOutcome {
    Dropped,
    Kept,
}

/// A job that moves a replica to the quarantine.
#[derive(Clone, Debug, Hash)]
pub(super) struct Dropping {
    pub(super) job: Job,
    /// The highest version that may be dropped.
    version: ChunkVersion,
    reason: DropReason,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the stream's in-flight disk operations.
    AwaitingStreamIdle,
    /// Moving the stray sidecar of an unsealed replica.
    MovingSidecar,
    /// Waiting for the journal to forget an unsealed replica.
    Forgetting,
    /// Moving the files.
    Finishing,
}

impl JobKind for Dropping {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended> {
        match (self.phase, event) {
            (Phase::AwaitingStreamIdle, _) => self.drop_idle_replica(env),
            (Phase::Forgetting, JobEvent::Journaled) => {
                self.phase = Phase::Finishing;
                self.run_script(env, None)
            }
            (_, JobEvent::Disk { result }) => self.run_script(env, Some(result)),
            _ => Some(Suspended),
        }
    }

    fn awaits_stream_idle(&self) -> bool {
        self.phase == Phase::AwaitingStreamIdle
    }

    fn is_moving(&self) -> bool {
        true
    }

    fn is_leaving(&self) -> bool {
        true
    }

    fn is_forgotten(&self, stage: ReplicaStage) -> bool {
        matches!(self.phase, Phase::Forgetting | Phase::Finishing) && stage == ReplicaStage::Unsealed
    }
}

impl Dropping {
    pub(super) fn start_drop(
        env: &mut JobContext,
        mut job: Job,
        version: ChunkVersion,
        volume: VolumeId,
        reason: DropReason,
    ) -> Option<Dropping> {
        let chunk = job.chunk;
        if reason == DropReason::Unknown {
            // Only masters of earlier releases send this reason, and they do so even when it is their own log
            // that is wrong.
            return report_drop(env, chunk, version, DropOutcome::Kept);
        }
        let Some(replica) = env.store.replicas.get(&chunk) else {
            reached!("drop.absent");
            return report_drop(env, chunk, version, DropOutcome::Dropped);
        };
        job.volume = replica.volume;
        // Rule 14: the order names a version and a volume, and the replica may have advanced since.
        let current = &env.store.volumes[job.volume];
        let is_other_replica = current.identity().volume != volume || replica.version > version;
        if !current.is_in_service() || is_other_replica {
            reached!("drop.refused");
            return report_drop(env, chunk, version, DropOutcome::Kept);
        }
        let fence = replica.version;
        let mut drop = Dropping { job, version, reason, phase: Phase::AwaitingStreamIdle };
        if env.store.fence_in_memory(env.cx, chunk, fence) {
            drop.on_event(env, JobEvent::StreamIdle)?;
        } else {
            reached!("drop.waits_for_stream");
        }
        Some(drop)
    }

    fn drop_idle_replica(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        let replica = env.store.replicas.require(env.cx, chunk)?;
        if replica.version > self.version || replica.volume != volume || !replica.is_quiesced() {
            invariant_violated!(
                env.cx.out,
                "{chunk} has advanced beyond its drop order, or is being written"
            );
            return report_drop(env, chunk, self.version, DropOutcome::Kept);
        }
        env.cx.out.note(Level::Info, format!("dropping {chunk}: {:?}", self.reason));
        env.store.renew_generation(chunk);
        if env.store.replicas.get(&chunk).is_some_and(Replica::may_have_stray_sidecar) {
            self.phase = Phase::MovingSidecar;
            self.job.script = sidecar_steps(env.cx, env.store, chunk, volume);
            return self.run_script(env, None);
        }
        self.drop_files(env)
    }

    fn drop_files(&mut self, env: &mut JobContext) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let volume = self.job.volume;
        self.job.script = quarantine_steps(env.cx, env.store, chunk, volume);
        if env.store.replicas.get(&chunk).is_some_and(|replica| replica.unsealed.is_some()) {
            // Forget first: recovery treats an acknowledged length without a file as damage.
            self.phase = Phase::Forgetting;
            return self.job.log_forget(env, volume);
        }
        self.phase = Phase::Finishing;
        self.run_script(env, None)
    }

    fn run_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Suspended> {
        let chunk = self.job.chunk;
        let version = self.version;
        match self.job.run_script(env, result) {
            Ok(false) => Some(Suspended),
            Ok(true) if self.phase == Phase::MovingSidecar => self.drop_files(env),
            Ok(true) => {
                env.store.replicas.remove(&chunk);
                env.store.replicas.remove_open(chunk);
                env.store.checksum_cache.forget(chunk);
                env.store.changes.touch(chunk);
                env.store.forget_in_journal(env.cx, self.job.volume, chunk);
                if self.reason == DropReason::SpaceNeeded {
                    env.quarantine.purge_now(env.cx, chunk);
                }
                env.quarantine.release_duplicates(env.cx, env.store, chunk);
                report_drop(env, chunk, version, DropOutcome::Dropped)
            }
            Err(error) => {
                reached!("drop.failed");
                env.store.mark_damaged(
                    env.cx,
                    chunk,
                    &format!("it could not be moved to the quarantine: {error}"),
                );
                report_drop(env, chunk, version, DropOutcome::Kept)
            }
        }
    }
}

/// Responds to the master and ends the job.
fn report_drop<T>(
    env: &mut JobContext,
    chunk: ChunkId,
    version: ChunkVersion,
    outcome: DropOutcome,
) -> Option<T> {
    env.cx.send_to_master(FromServer::DropDone { chunk, version, dropped: outcome == DropOutcome::Dropped });
    None
}
