//! What takes several disk operations about one chunk: one job at a time for each chunk, further orders wait in line.
//!
//! Each kind of job has a state of its own, in the file of its mechanism; here is what they have in common. When the volume
//! fails under a job, its order is simply looked at again: it then finds the volume or the replica unusable and answers
//! accordingly.

use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

use super::complete::Completing;
use super::copy::Copying;
use super::drop::Dropping;
use super::fence::Fencing;
use super::flush::Flushing;
use super::pull::{Pull, Pulls};
use super::reconstruct::Trying;
use super::seal::Sealing;
use crate::chunkserver::context::Context;
use crate::chunkserver::event::Waiter;
use crate::chunkserver::journal::Record;
use crate::chunkserver::out::Then;
use crate::chunkserver::quarantine::Quarantine;
use crate::chunkserver::replica::records::Logged;
use crate::chunkserver::store::Store;
use crate::chunkserver::volume::names;
use crate::chunkserver::volume::script::Script;
use crate::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use crate::id::{ChunkId, Durability};
use crate::machine::Level;
use crate::message::ToServer;
use crate::reached;
use crate::time::Time;

/// What all kinds of jobs have.
#[derive(Clone, Debug, Hash)]
pub(super) struct Job {
    pub(super) id: u64,
    pub(super) chunk: ChunkId,
    /// Looked at again when the volume fails; the same order is not taken twice.
    pub(super) order: ToServer,
    /// The volume that it works on.
    pub(super) volume: u16,
    pub(super) script: Script,
}

impl Job {
    /// For the journal: the job goes on when it has what was logged.
    pub(super) fn waiter(&self) -> Waiter {
        Waiter::Job { chunk: self.chunk, job: self.id }
    }

    /// Starts a disk operation, for which the job then waits.
    pub(super) fn job_disk(&self, env: &mut JobContext, request: DiskRequest) -> Option<Waits> {
        env.cx.out.disk(request, Then::Job { chunk: self.chunk, job: self.id });
        Some(Waits)
    }

    /// Goes on with the script. `Ok(true)` at its end.
    pub(super) fn run_script(
        &mut self,
        env: &mut JobContext,
        result: Option<DiskResult>,
    ) -> Result<bool, DiskError> {
        if let Some(Err(error)) = result.map(|result| self.script.check(&result)) {
            // What a failed sync was about may be marked as clean, so that no later one writes it: the journal must keep it.
            env.store.doubt(env.cx, self.volume, self.chunk, &alloc::format!("{error}"));
            return Err(error);
        }
        let Some(request) = self.script.next() else { return Ok(true) };
        env.quarantine.schedule_purge(env.cx, env.store, &request);
        self.job_disk(env, request);
        Ok(false)
    }

    /// A disk failed a job in a way that has no other answer.
    pub(super) fn note_job_error(&self, env: &mut JobContext, what: &str, error: &DiskError) {
        env.cx.out.note(Level::Warn, alloc::format!("{}: {what}: {error}", self.chunk));
    }

    /// The job goes on when a volume's journal has durably forgotten its chunk.
    pub(super) fn forget_first(&self, env: &mut JobContext, volume: u16) -> Option<Waits> {
        env.store.log(env.cx, volume, alloc::vec![Record::Forget { chunk: self.chunk }], self.waiter(), true);
        Some(Waits)
    }

    /// Adds the steps that make durable in the file what is written and not promised yet. False if there is nothing.
    pub(super) fn secure_written(&mut self, env: &mut JobContext) -> bool {
        let (chunk, cluster) = (self.chunk, env.cx.cluster);
        let Some(replica) = env.store.replicas.get_mut(&chunk) else { return false };
        let (volume, length) = (replica.volume, replica.length);
        let Some(unsealed) = replica.unsealed.as_mut() else { return false };
        let sync = unsealed.grant.durability == Durability::Sync;
        let Some(stream) = unsealed.stream.as_mut().filter(|s| sync && s.written_end(length) > length) else {
            return false;
        };
        stream.secured = true;
        if !stream.created {
            self.script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
        self.script.step(DiskRequest::Sync(names::data(volume, cluster, chunk)));
        true
    }

    /// Adds the steps that make an empty chunk file.
    pub(super) fn empty_file(&mut self, env: &JobContext, sync: bool) {
        let Job { chunk, volume, ref mut script, .. } = *self;
        script.step(DiskRequest::MakeDir(names::dir(volume, chunk)));
        script.step(DiskRequest::SyncDir(DiskPath::new(volume, "chunks")));
        let path = names::data(volume, env.cx.cluster, chunk);
        script.step(DiskRequest::Write { path, offset: 0, data: Vec::new(), create: true });
        if sync {
            // A sidecar without its file would be damage.
            script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
        }
    }

    /// Adds the steps that put into the file, and on the disk, what only the journal has of an unsealed replica.
    pub(super) fn write_back_alone(&mut self, env: &JobContext) {
        let Job { chunk, volume, ref mut script, .. } = *self;
        let logged = env.store.replicas.get(&chunk).and_then(|replica| replica.logged.as_deref());
        let Some(Logged::Pieces(pieces)) = logged else { return };
        reached!("write_back.alone");
        let path = names::data(volume, env.cx.cluster, chunk);
        for (offset, bytes) in pieces {
            let (path, offset, data) = (path.clone(), *offset, alloc::vec![bytes.clone()]);
            script.step(DiskRequest::Write { path, offset, data, create: false });
        }
        script.step(DiskRequest::Sync(path));
        script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
    }
}

/// The components that a step of a job may use. It excludes the other jobs, so steps never nest.
pub(super) struct JobContext<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) store: &'a mut Store,
    pub(super) quarantine: &'a mut Quarantine,
    pub(super) pulls: &'a mut Pulls,
}

/// What a job waited for.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) enum JobEvent {
    Quiet,
    Journalled,
    Disk {
        result: DiskResult,
    },
    /// The pull got on, or a source failed.
    Pull,
}

/// The job has started something and goes on when that has happened. Steps return `None` where the job ends.
pub(super) struct Waits;

/// What a kind of job does, and what it tells others about itself.
pub(super) trait Work {
    /// Takes the next step.
    fn on_event(&mut self, env: &mut JobContext, event: JobEvent) -> Option<Waits>;

    /// Whether operations of the chunk's stream have to end first.
    fn is_quieting(&self) -> bool {
        false
    }

    /// Until when it waits for what is on its way down the pipeline, if it does.
    fn follows_until(&self) -> Option<Time> {
        None
    }

    /// The bytes that come from other servers now.
    fn pulls(&mut self) -> &mut [Pull] {
        &mut []
    }

    /// Bytes of a copy that is on its way to the job's volume.
    fn copied_bytes(&self) -> u64 {
        0
    }

    /// Whether the files of the replica are being replaced or moved away.
    fn is_moving(&self) -> bool {
        false
    }

    /// Whether the replica is to be dropped: nobody may count on it any more.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Whether the journal has nothing to say about the replica any more, or is about to forget it.
    fn is_forgotten(&self, _is_unsealed: bool) -> bool {
        false
    }

    /// Whether it waits for the journal of the volume that has the replica now, which need not be the job's.
    fn is_releasing(&self) -> bool {
        false
    }
}

macro_rules! tasks {
    ($($task:ident),*) => {
        /// A job with its own state.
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
            type Target = dyn Work;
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

tasks!(Fencing, Completing, Sealing, Copying, Dropping, Flushing, Trying);
