//! Jobs: operations on one chunk that take several disk operations. Each chunk runs one job at a time, and
//! further orders for it are queued.
//!
//! This module has what all kinds of jobs share. If a volume fails during a job, the job's order is
//! restarted. It then finds the volume or the replica unusable and responds accordingly.

use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

use super::complete::Completing;
use super::copy::Copying;
use super::drop::Dropping;
use super::fence::Fencing;
use super::flush::Flushing;
use super::pull::{Pull, Pulls};
use super::reconstruct::VerifyingParity;
use super::restore::Restoring;
use super::seal::Sealing;
use crate::context::Context;
use crate::event::Waiter;
use crate::journal::Record;
use crate::out::{Continuation, SyncMode};
use crate::quarantine::Quarantine;
use crate::replica::records::Logged;
use crate::replica::replicas::StreamView;
use crate::store::Store;
use crate::volume::names;
use crate::volume::script::Script;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, Durability};
use cairn_core_types::machine::Level;
use cairn_core_types::message::ToServer;
use cairn_core_types::reached;
use cairn_core_types::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaStage {
    Unsealed,
    Sealed,
}

/// The state common to all kinds of jobs.
#[derive(Clone, Debug, Hash)]
pub(super) struct Job {
    pub(super) id: u64,
    pub(super) chunk: ChunkId,
    /// Kept to restart the job if the volume fails, and to ignore duplicates of the order.
    pub(super) order: ToServer,
    /// The index of the volume that the job works on.
    pub(super) volume: u16,
    pub(super) script: Script,
}

impl Job {
    /// Returns a journal waiter that resumes this job.
    pub(super) fn waiter(&self) -> Waiter {
        Waiter::Job { chunk: self.chunk, job: self.id }
    }

    /// Starts a disk operation, for which the job then waits.
    pub(super) fn start_disk_op(&self, env: &mut JobContext, request: DiskRequest) -> Option<Suspended> {
        env.cx.out.disk(request, Continuation::Job { chunk: self.chunk, job: self.id });
        Some(Suspended)
    }

    /// Checks `result` and starts the next step of the job's script. Returns `Ok(true)` when the script is
    /// finished.
    pub(super) fn run_script(
        &mut self,
        env: &mut JobContext,
        result: Option<DiskResult>,
    ) -> Result<bool, DiskError> {
        if let Some(Err(error)) = result.map(|result| self.script.check(&result)) {
            // A failed sync may leave pages marked clean, so that no later sync writes them. The journal must
            // keep the data.
            env.store.mark_not_durable(env.cx, self.volume, self.chunk, &alloc::format!("{error}"));
            return Err(error);
        }
        let Some(request) = self.script.next() else { return Ok(true) };
        self.start_disk_op(env, request);
        Ok(false)
    }

    /// Logs a job's disk error that is not reported in any other way.
    pub(super) fn log_job_error(&self, env: &mut JobContext, operation: &str, error: &DiskError) {
        env.cx.out.note(Level::Warn, alloc::format!("{}: {operation}: {error}", self.chunk));
    }

    /// Logs that a volume's journal forgets the job's chunk, and resumes the job once that is durable.
    pub(super) fn log_forget(&self, env: &mut JobContext, volume: u16) -> Option<Suspended> {
        env.store.log(
            env.cx,
            volume,
            alloc::vec![Record::Forget { chunk: self.chunk }],
            self.waiter(),
            SyncMode::Sync,
        );
        Some(Suspended)
    }

    /// Adds the steps that make written but unacknowledged data durable in the chunk file. Returns false if
    /// none are needed.
    pub(super) fn sync_written_data(&mut self, env: &mut JobContext) -> bool {
        let chunk = self.chunk;
        let cluster = env.cx.cluster;
        let Some(view) = env.store.replicas.stream_view(chunk) else { return false };
        let StreamView { volume, acknowledged, grant, stream, .. } = view;
        if grant.durability != Durability::Sync || stream.written_end(acknowledged) <= acknowledged {
            return false;
        }
        stream.synced_after_stop = true;
        if !stream.entry_is_durable {
            self.script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
        self.script.step(DiskRequest::Sync(names::data(volume, cluster, chunk)));
        true
    }

    /// Adds the steps that create an empty chunk file.
    pub(super) fn create_empty_file(&mut self, env: &JobContext, sync_mode: SyncMode) {
        let Job { chunk, volume, ref mut script, .. } = *self;
        script.step(DiskRequest::MakeDir(names::dir(volume, chunk)));
        script.step(DiskRequest::SyncDir(DiskPath::new(volume, "chunks")));
        let path = names::data(volume, env.cx.cluster, chunk);
        script.step(DiskRequest::Write { path, offset: 0, data: Vec::new(), create: true });
        if sync_mode == SyncMode::Sync {
            // Recovery would treat a sidecar without its data file as damage.
            script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
    }

    /// Adds the steps that write an unsealed replica's journaled data to its chunk file and sync it.
    pub(super) fn write_back_replica(&mut self, env: &JobContext) {
        let Job { chunk, volume, ref mut script, .. } = *self;
        let logged = env.store.replicas.get(&chunk).and_then(|replica| replica.logged.as_deref());
        let Some(Logged::Pieces(pieces)) = logged else { return };
        reached!("write_back.alone");
        let path = names::data(volume, env.cx.cluster, chunk);
        for (offset, bytes) in pieces {
            let path = path.clone();
            let offset = *offset;
            let data = alloc::vec![bytes.clone()];
            script.step(DiskRequest::Write { path, offset, data, create: false });
        }
        script.step(DiskRequest::Sync(path));
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
    }
}

/// The components that a step of a job may use. It excludes the other jobs, so steps never nest.
pub(crate) struct JobContext<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) store: &'a mut Store,
    pub(crate) quarantine: &'a mut Quarantine,
    pub(crate) pulls: &'a mut Pulls,
}

/// An event that resumes a job.
#[derive(Clone, Debug, Hash)]
pub(crate) enum JobEvent {
    StreamIdle,
    Journaled,
    Disk {
        result: DiskResult,
    },
    /// A fetch made progress, or one of its sources failed.
    Pull,
}

/// Signals that a job is waiting for an event. A step returns `None` instead when the job ends.
pub(super) struct Suspended;

/// The behavior of one kind of job.
pub(super) trait JobKind {
    /// Runs the next step.
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Suspended>;

    /// Returns whether the job is waiting for the chunk's stream to become idle.
    fn awaits_stream_idle(&self) -> bool {
        false
    }

    /// Returns the deadline if the job is waiting for committed data from the pipeline.
    fn catch_up_deadline(&self) -> Option<Time> {
        None
    }

    /// Returns the job's active fetches from other servers.
    fn pulls(&mut self) -> &mut [Pull] {
        &mut []
    }

    /// Returns the size of the copy that the job is writing to its volume.
    fn copied_bytes(&self) -> u64 {
        0
    }

    /// Returns whether the replica's files are being replaced or moved to the quarantine.
    fn is_moving(&self) -> bool {
        false
    }

    /// Returns whether the replica is being dropped, and so must no longer be relied on.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Returns whether the journal has forgotten the replica or is about to.
    fn is_forgotten(&self, _stage: ReplicaStage) -> bool {
        false
    }

    /// Returns whether a copy to another volume may replace the job, at whichever step it is.
    fn may_be_overtaken(&self) -> bool {
        !self.is_leaving()
    }

    /// Returns whether the job is waiting for the disk of the replica that it replaces.
    fn awaits_old_volume(&self) -> bool {
        false
    }

    /// Returns whether the job is waiting for the journal of the replica's current volume, which may differ
    /// from the job's.
    fn awaits_old_journal(&self) -> bool {
        false
    }
}

macro_rules! tasks {
    ($($task:ident),*) => {
        /// A job together with the state of its kind.
        #[derive(Clone, Debug, Hash)]
        pub(super) enum Task {
            $($task($task)),*
        }
        impl Task {
            pub(super) fn job(&self) -> &Job {
                match self {
                    $(Task::$task(task) => &task.job),*
                }
            }
        }
        impl Deref for Task {
            type Target = dyn JobKind;
            fn deref(&self) -> &Self::Target {
                match self {
                    $(Task::$task(task) => task),*
                }
            }
        }
        impl DerefMut for Task {
            fn deref_mut(&mut self) -> &mut Self::Target {
                match self {
                    $(Task::$task(task) => task),*
                }
            }
        }
    };
}

tasks!(Fencing, Completing, Restoring, Sealing, Copying, Dropping, Flushing, VerifyingParity);
