//! Wakes a task when the message that its cue describes arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

use cairn_core::id::ChunkId;
use cairn_core::message::{Message, ToServer};
use cairn_core::time::UnixMs;
use runtime_sim::World;

use super::lock;
use crate::plan::Cue;

/// The node at which a cue occurred, and the chunk that it concerned.
pub(crate) type CueHit = (String, Option<ChunkId>);

/// Observes messages and wakes the faults that wait for a cue.
#[derive(Clone, Debug, Default)]
pub struct CueWatcher(Arc<Mutex<WatcherState>>);

#[derive(Debug, Default)]
struct WatcherState {
    next: u64,
    waits: BTreeMap<u64, Wait>,
    /// The nodes that received each chunk's data from a writer.
    written: BTreeMap<ChunkId, BTreeSet<String>>,
    /// The chunk that each chunkserver was last told to seal.
    sealed: BTreeMap<String, ChunkId>,
    /// The master runs that have been announced to any chunkserver.
    runs: BTreeSet<(u64, UnixMs)>,
}

#[derive(Debug)]
struct Wait {
    cue: Cue,
    at: Option<String>,
    hit: Option<CueHit>,
    waker: Option<Waker>,
}

/// A registered wait, which is removed on drop.
struct WaitGuard<'a>(&'a CueWatcher, u64);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().waits.remove(&self.1);
    }
}

impl CueWatcher {
    /// Watches a world from now on.
    pub fn watch(world: &World) -> CueWatcher {
        let watcher = CueWatcher::default();
        let watcher_handle = watcher.clone();
        world.observe_messages(move |_, from, to, message| {
            let WatcherState { waits, written, sealed, runs, .. } = &mut *watcher_handle.lock();
            let is_new_run = matches!(message, Message::ToServer(ToServer::HeartbeatAck { position: Some(at), .. })
                if runs.insert((at.run, at.began)));
            if let Some(Some(chunk)) = Cue::Data.match_message(message) {
                let nodes = written.entry(chunk).or_default();
                if !nodes.contains(to) {
                    nodes.insert(to.to_owned());
                }
            }
            if let Some(Some(chunk)) = Cue::Seal.match_message(message) {
                sealed.insert(to.to_owned(), chunk);
            }
            for wait in waits.values_mut().filter(|wait| wait.hit.is_none()) {
                let Some(chunk) = wait.cue.match_message(message) else { continue };
                let node = if matches!(wait.cue, Cue::Damage | Cue::Finish | Cue::NewRun) { from } else { to };
                let is_at_node = wait.at.as_deref().is_none_or(|at| at == node);
                let is_match = is_at_node
                    && match wait.cue {
                        Cue::CopyOver => chunk
                            .and_then(|chunk| written.get(&chunk))
                            .is_some_and(|nodes| nodes.contains(to)),
                        Cue::DropLast => sealed.get(to).copied() == chunk,
                        Cue::NewRun => is_new_run,
                        _ => true,
                    };
                if is_match {
                    wait.hit = Some((node.to_owned(), chunk));
                    if let Some(waker) = wait.waker.take() {
                        waker.wake();
                    }
                }
            }
        });
        watcher
    }

    /// Waits for a cue, at the node `at` if one is given.
    pub(crate) async fn wait(&self, cue: Cue, at: Option<String>) -> CueHit {
        let guard = {
            let mut state = self.lock();
            state.next += 1;
            let number = state.next;
            state.waits.insert(number, Wait { cue, at, hit: None, waker: None });
            WaitGuard(self, number)
        };
        poll_fn(|context| {
            let mut state = self.lock();
            let Some(wait) = state.waits.get_mut(&guard.1) else { return Poll::Pending };
            match wait.hit.take() {
                Some(hit) => Poll::Ready(hit),
                None => {
                    wait.waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, WatcherState> {
        lock(&self.0)
    }
}
