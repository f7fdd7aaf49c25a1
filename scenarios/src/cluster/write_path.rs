//! Runs the production [write path](cairn_core::mount::write_path) of a mount on a simulated client. It
//! decides nothing itself.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use bytes::Bytes;
use cairn_core::client::{ClientRequest, ClientResponse, ClientResult, FileEdit};
use cairn_core::error::ClientError;
use cairn_core::id::{CallId, FileId};
use cairn_core::mount::write_path::{FileCall, Output, Reply, Settings, TICK_INTERVAL, Target, WritePath};
use runtime_sim::{ClientHandle, World};

use crate::cluster::lock;
use crate::workload::perform::RequestResult;

/// Dropping it ends all retries, as the exit of a mount's process does.
pub(crate) struct SimWrites {
    world: World,
    client: ClientHandle,
    state: Mutex<State>,
}

struct State {
    path: WritePath,
    replies: BTreeMap<CallId, RequestResult<Reply>>,
    callers: BTreeMap<CallId, Waker>,
    progress: BTreeMap<FileId, FlushProgress>,
    is_ticking: bool,
    has_crashed: bool,
}

/// How far the batches of a file have come.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FlushProgress {
    pub(crate) stored_bytes: usize,
    /// The request and the size of the next batch, if it may have been applied.
    pub(crate) unanswered: Option<(CallId, usize)>,
    /// Whether the master has applied a batch only in part.
    pub(crate) is_torn: bool,
}

/// Returns the file and the size of a request that writes data.
fn batch_of(request: &ClientRequest) -> Option<(FileId, usize)> {
    let size = |edit: &FileEdit| match edit {
        FileEdit::Write { data, .. } | FileEdit::Append { data } => data.len(),
        _ => 0,
    };
    match request {
        ClientRequest::As { request, .. } => batch_of(request),
        ClientRequest::Edit { file, edits, .. } => {
            Some((*file, edits.iter().map(size).sum())).filter(|(_, size)| *size > 0)
        }
        _ => None,
    }
}

/// Cancels a call whose future is dropped.
struct CallGuard<'a>(&'a Arc<SimWrites>, FileId, CallId);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        // The next tick continues from here. A step could spawn a task while the run is shutting down.
        let mut state = lock(&self.0.state);
        if state.callers.remove(&self.2).is_some() {
            state.path.cancel(self.1, self.2);
        }
    }
}

impl SimWrites {
    pub(crate) fn new(world: World, client: ClientHandle, settings: Settings, level: u32) -> Arc<SimWrites> {
        let path = WritePath::new(settings, level);
        let (replies, callers) = Default::default();
        let state = Mutex::new(State {
            path,
            replies,
            callers,
            progress: BTreeMap::new(),
            is_ticking: false,
            has_crashed: false,
        });
        Arc::new(SimWrites { world, client, state })
    }

    /// Returns whether the client's process has died under a request.
    pub(crate) fn has_crashed(&self) -> bool {
        lock(&self.state).has_crashed
    }

    /// Returns what has become of a file's batches since the last call of this method.
    pub(crate) fn take_progress(&self, file: FileId) -> FlushProgress {
        lock(&self.state).progress.remove(&file).unwrap_or_default()
    }

    /// Passes an input to the state machine, and carries out what it asks for.
    pub(crate) fn step<T>(self: &Arc<Self>, input: impl FnOnce(&mut WritePath) -> T) -> T {
        let now = self.world.clock(self.client.name());
        let mut state = lock(&self.state);
        let (result, outputs) = state.path.step(now, input);
        if state.has_crashed {
            return result;
        }
        for output in outputs {
            match output {
                Output::Request(id, request) => {
                    if let Some((file, size)) = batch_of(&request) {
                        state.progress.entry(file).or_default().unanswered = Some((id, size));
                    }
                    let writes = Arc::downgrade(self);
                    let client = self.client.clone();
                    self.world.spawn(async move {
                        let result = client.call(request).await;
                        writes.upgrade().inspect(|writes| writes.on_response(id, result));
                    });
                }
                Output::Reply(call, result) => {
                    state.replies.insert(call, result);
                    state.callers.remove(&call).into_iter().for_each(Waker::wake);
                }
                Output::Retrying(file, error) => {
                    self.world
                        .note(format_args!("{} keeps the buffer of {file}: {error}", self.client.name()));
                }
                Output::Spill(file, call, data) => self.spill(file, call, data),
                Output::Stored(_) => {}
            }
        }
        if state.path.needs_ticks() && !std::mem::replace(&mut state.is_ticking, true) {
            let writes = Arc::downgrade(self);
            let world = self.world.clone();
            self.world.spawn(async move {
                world.sleep(TICK_INTERVAL).await;
                if let Some(writes) = writes.upgrade() {
                    lock(&writes.state).is_ticking = false;
                    writes.step(WritePath::on_tick);
                }
            });
        }
        result
    }

    fn on_response(self: &Arc<Self>, id: CallId, result: ClientResult) {
        match &result {
            Err(ClientError::Closed) => return self.crash(),
            Err(_) => {}
            Ok(response) => {
                for progress in lock(&self.state).progress.values_mut() {
                    let Some((_, size)) = progress.unanswered.take_if(|(sent, _)| *sent == id) else {
                        continue;
                    };
                    let stored =
                        if let ClientResponse::Batch(batch) = response { batch.stored_bytes } else { size };
                    progress.stored_bytes += stored;
                    progress.is_torn |= stored > 0
                        && matches!(response, ClientResponse::Batch(batch) if batch.refusal.is_some());
                }
            }
        }
        self.step(|path| path.on_response(id, result));
    }

    fn spill(self: &Arc<Self>, file: FileId, call: CallId, data: Bytes) {
        let writes = Arc::downgrade(self);
        self.world.spawn(async move {
            writes.upgrade().inspect(|writes| writes.step(|path| path.on_spilled(file, call, Some(data))));
        });
    }

    fn crash(&self) {
        let mut state = lock(&self.state);
        state.has_crashed = true;
        std::mem::take(&mut state.callers).into_values().for_each(Waker::wake);
    }

    /// Starts a call at once, and returns its result.
    pub(crate) fn call(
        self: &Arc<Self>,
        target: Target,
        call: FileCall,
    ) -> impl Future<Output = RequestResult<Reply>> {
        let id = self.step(|path| path.call(target, call));
        let guard = CallGuard(self, target.file, id);
        poll_fn(move |context| {
            let mut state = lock(&guard.0.state);
            match state.replies.remove(&id) {
                Some(reply) => Poll::Ready(reply),
                None if state.has_crashed => Poll::Ready(Err(ClientError::Closed)),
                None => {
                    state.callers.insert(id, context.waker().clone());
                    Poll::Pending
                }
            }
        })
    }
}
