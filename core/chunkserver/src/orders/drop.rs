//! Drops a replica: stops its stream, has the journal forget it, and moves its files into the quarantine (chunk protocol, rule 14).

use alloc::format;

use super::job::{Job, JobContext, JobEvent, Waits, Work};
use crate::quarantine::{quarantine_steps, sidecar_steps};
use crate::replica::Replica;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::id::{ChunkId, ChunkVersion, VolumeId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{DropReason, FromServer};
use cairn_core_types::reached;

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

impl Work for Dropping {
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Waits> {
        match (self.phase, event) {
            (Phase::AwaitingStreamIdle, _) => self.drop_quiet(env),
            (Phase::Forgetting, JobEvent::Journalled) => {
                self.phase = Phase::Finishing;
                self.drop_script(env, None)
            }
            (_, JobEvent::Disk { result }) => self.drop_script(env, Some(result)),
            _ => Some(Waits),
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

    fn is_forgotten(&self, is_unsealed: bool) -> bool {
        matches!(self.phase, Phase::Forgetting | Phase::Finishing) && is_unsealed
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
            return drop_done(env, chunk, version, false);
        }
        let Some(replica) = env.store.replicas.get(&chunk) else {
            reached!("drop.absent");
            return drop_done(env, chunk, version, true);
        };
        job.volume = replica.volume;
        // Rule 14: the order names a version and a volume, and the replica may have advanced since.
        let here = &env.store.volumes[job.volume];
        let other = here.identity().volume != volume || replica.version > version;
        if !here.is_ready() || other {
            reached!("drop.refused");
            return drop_done(env, chunk, version, false);
        }
        let fence = replica.version;
        let mut drop = Dropping { job, version, reason, phase: Phase::AwaitingStreamIdle };
        if env.store.fence_in_memory(env.cx, chunk, fence) {
            drop.on_event(env, JobEvent::Quiet)?;
        } else {
            reached!("drop.waits_for_stream");
        }
        Some(drop)
    }

    fn drop_quiet(&mut self, env: &mut JobContext) -> Option<Waits> {
        let (chunk, volume) = (self.job.chunk, self.job.volume);
        env.cx.out.note(Level::Info, format!("dropping {chunk}: {:?}", self.reason));
        env.store.renew(chunk);
        if env.store.replicas.get(&chunk).is_some_and(Replica::may_have_stray_sidecar) {
            self.phase = Phase::MovingSidecar;
            self.job.script = sidecar_steps(env.cx, env.store, chunk, volume);
            return self.drop_script(env, None);
        }
        self.drop_files(env)
    }

    fn drop_files(&mut self, env: &mut JobContext) -> Option<Waits> {
        let (chunk, volume) = (self.job.chunk, self.job.volume);
        self.job.script = quarantine_steps(env.cx, env.store, chunk, volume);
        if env.store.replicas.get(&chunk).is_some_and(|replica| replica.unsealed.is_some()) {
            // Forget first: recovery treats an acknowledged length without a file as damage.
            self.phase = Phase::Forgetting;
            return self.job.forget_first(env, volume);
        }
        self.phase = Phase::Finishing;
        self.drop_script(env, None)
    }

    fn drop_script(&mut self, env: &mut JobContext, result: Option<DiskResult>) -> Option<Waits> {
        let (chunk, version) = (self.job.chunk, self.version);
        match self.job.run_script(env, result) {
            Ok(false) => Some(Waits),
            Ok(true) if self.phase == Phase::MovingSidecar => self.drop_files(env),
            Ok(true) => {
                env.store.replicas.remove(&chunk);
                env.store.replicas.remove_open(chunk);
                env.store.tables.forget(chunk);
                env.store.changes.touch(chunk);
                env.store.forget_in_journal(env.cx, self.job.volume, chunk);
                if self.reason == DropReason::SpaceNeeded {
                    env.quarantine.purge_now(env.cx, chunk);
                }
                env.quarantine.release_duplicates(env.cx, env.store, chunk);
                drop_done(env, chunk, version, true)
            }
            Err(error) => {
                reached!("drop.failed");
                env.store.mark_damaged(
                    env.cx,
                    chunk,
                    &format!("it could not be moved to the quarantine: {error}"),
                );
                drop_done(env, chunk, version, false)
            }
        }
    }
}

/// Responds to the master and ends the job.
fn drop_done<T>(env: &mut JobContext, chunk: ChunkId, version: ChunkVersion, dropped: bool) -> Option<T> {
    env.cx.send_to_master(FromServer::DropDone { chunk, version, dropped });
    None
}
