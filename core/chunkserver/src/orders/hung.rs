//! Keeps the jobs that wait for a hung disk from holding up repairs.
//!
//! The master learns at once that an order will not be done soon. If it then orders a copy to another volume
//! of this server, the chunk's stuck job is *parked*: its events are held back while the copy runs. If the
//! copy succeeds, the job is discarded together with the old replica. Otherwise the job continues, so parking
//! is only one more delay.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Jobs;
use super::job::{JobContext, JobEvent, Task};
use crate::replica::Replica;
use crate::store::Store;
use crate::volume::names;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::{FromServer, ReplicaState, ToServer};
use cairn_core_types::reached;

const REASON: &str = "the disk hangs or is locked";

/// A job that a copy is overtaking.
#[derive(Clone, Debug, Hash)]
pub(super) struct Parked {
    pub(super) task: Task,
    /// The events that have arrived for it since.
    pub(super) events: Vec<JobEvent>,
}

impl Jobs {
    /// Handles the jobs that depend on a volume that has begun to hang, and the orders behind them.
    pub(crate) fn on_volume_hung(&mut self, env: &mut JobContext, volume: u16) {
        let stuck = self.iter().filter(|task| hung_volume_of(task, env.store) == Some(volume));
        let stuck: Vec<(ChunkId, ToServer)> =
            stuck.map(|task| (task.job().chunk, task.job().order.clone())).collect();
        for (chunk, order) in stuck {
            reject(env, &order, REASON);
            let waiting: VecDeque<ToServer> = self.waiting.remove(&chunk).unwrap_or_default();
            self.update_lock(&mut env.store.locks, chunk);
            waiting.into_iter().for_each(|order| self.on_order(env, order));
        }
    }

    /// Starts or rejects an order if the chunk's job waits for a hung disk. Returns false if the order is to
    /// be queued as usual.
    pub(super) fn bypass_stuck_job(
        &mut self,
        env: &mut JobContext,
        chunk: ChunkId,
        order: &ToServer,
    ) -> bool {
        let Some(task) = self.get(chunk) else { return false };
        let Some(volume) = hung_volume_of(task, env.store) else { return false };
        let is_overtakable =
            task.job().volume == volume && task.may_be_overtaken() && !self.parked.contains_key(&chunk);
        match order {
            ToServer::Copy { .. } | ToServer::Derive { .. } if is_overtakable => {
                let Some(task) = self.running.remove(&chunk).flatten() else { return false };
                reached!("orders.job_parked");
                self.parked.insert(chunk, Parked { task, events: Vec::new() });
                self.start_order(env, chunk, order.clone());
                true
            }
            order => reject(env, order, REASON),
        }
    }

    /// Discards or resumes the chunk's parked job, after the copy has ended. Returns whether it has resumed
    /// one.
    pub(super) fn unpark(&mut self, env: &mut JobContext, chunk: ChunkId) -> bool {
        let Some(Parked { task, events }) = self.parked.remove(&chunk) else { return false };
        let volume = task.job().volume;
        let is_sealed_elsewhere = |r: &Replica| r.volume != volume && r.state() == ReplicaState::Sealed;
        if env.store.replicas.get(&chunk).is_some_and(is_sealed_elsewhere) {
            if matches!(task, Task::Flushing(_)) {
                env.store.flushers[volume].end(None);
            }
            env.store.volumes[volume].add_leftover(names::staged_data(volume, env.cx.cluster, chunk));
            env.store.volumes[volume].add_leftover(names::staged_meta(volume, env.cx.cluster, chunk));
            return false;
        }
        let id = task.job().id;
        self.suspend_or_finish(env, chunk, Some(task));
        if !env.store.volumes[volume].is_ready() {
            self.abort_job_on(env, chunk, volume);
            return true;
        }
        events.into_iter().for_each(|event| self.on_job_event(env, chunk, id, event));
        if env.store.replicas.get(&chunk).is_some_and(Replica::is_quiesced) {
            self.on_stream_idle(env, chunk);
        }
        true
    }
}

/// Returns the hung volume that a job waits for, if there is one.
fn hung_volume_of(task: &Task, store: &Store) -> Option<u16> {
    let old = store.replicas.get(&task.job().chunk).filter(|_| task.awaits_old_volume());
    // A job that only computes has no volume.
    let own = Some(task.job().volume).filter(|volume| *volume != u16::MAX);
    own.into_iter().chain(old.map(|replica| replica.volume)).find(|volume| store.volumes[*volume].is_hung())
}

/// Reports that an order has failed, if the master reserves one of its streams for it. Returns whether it
/// does.
pub(super) fn reject(env: &mut JobContext, order: &ToServer, reason: &str) -> bool {
    let error = Some(reason.into());
    env.cx.send_to_master(match *order {
        ToServer::Copy { sealed, .. } | ToServer::Derive { sealed, .. } => {
            FromServer::CopyDone { target: sealed, error }
        }
        ToServer::Try { group, sealed, .. } => FromServer::Checked { group, chunk: sealed.chunk, error },
        _ => return false,
    });
    true
}
