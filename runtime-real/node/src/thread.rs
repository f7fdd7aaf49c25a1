//! The thread of a daemon's state machine. It also serves the first connections, so that a small message gets
//! from its socket to the state machine and back without waking another thread.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinHandle;

/// The maximum number of accepted connections on the thread. Further ones are served by the thread pool, so
/// that a daemon with many clients can use more than one core.
const MAX_CONNECTIONS: usize = 128;

/// A single-threaded runtime. It ends, and cancels its tasks, when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct MachineThread {
    runtime: Handle,
    connections: Arc<Semaphore>,
    _end_when_dropped: Arc<oneshot::Sender<()>>,
}

impl MachineThread {
    pub fn start(name: &str) -> io::Result<MachineThread> {
        let (end, ended) = oneshot::channel();
        let (started, result) = std::sync::mpsc::channel();
        // The thread builds the runtime itself, because an asynchronous caller must not drop one.
        std::thread::Builder::new().name(name.into()).spawn(move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(ended);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        Ok(MachineThread {
            runtime: result.recv().map_err(io::Error::other)??,
            connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            _end_when_dropped: Arc::new(end),
        })
    }

    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Spawns a task that keeps the thread running until it ends.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let thread = self.clone();
        self.runtime.spawn(async move {
            let _thread = thread;
            task.await
        })
    }

    /// Moves a connection to the thread's event loop, unless the thread has too many. The connection counts
    /// until the permit is dropped.
    pub fn adopt(&self, stream: &mut cairn_trust::Stream) -> Option<OwnedSemaphorePermit> {
        let permit = self.connections.clone().try_acquire_owned().ok()?;
        let _runtime = self.runtime.enter();
        stream.move_to_current_runtime().ok().map(|()| permit)
    }
}
