//! Runs a master or a chunkserver in this process. The daemon binaries and `cairn dev` are built on this
//! module.

mod chunkserver;
mod credentials;
mod listen;
mod master;

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::disk::{DiskError, DiskHint, DiskRequest};
use cairn_core::id::OpId;
use cairn_core::limits::SIMULATED;
use cairn_core::machine::Machine;
use cairn_core::stats::Metrics;
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinHandle};

use crate::config::ConfigError;
use crate::directory::DataDir;
use crate::disk::Disks;
use crate::encryption::{Encryption, IfBlank, KeyMonitor};
use crate::held::{Watcher, inspect_all};
use cairn_node::environment::{End, Node};
use cairn_node::thread::MachineThread;

pub use chunkserver::ChunkserverDaemon;
pub use credentials::{CA_FILE, IDENTITY, ROOT_INVITATION};
pub use master::MasterDaemon;

/// Warns if this binary has the simulator's assertions. Cargo unifies features, so a build of the whole
/// workspace produces such daemons.
fn warn_of_build(node: &str) {
    if SIMULATED {
        tracing::warn!(
            node,
            "this program was built together with the simulator, and stops at a violated invariant; \
            for production, rebuild it with `cargo build --release -p bins`"
        );
    }
}

/// The time limit for a graceful shutdown. After that, the daemon is stopped as if it had crashed, which
/// loses no data.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The additional time limit for flushing the page cache to slow disks, which protects writes acknowledged as
/// `async`.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(300);

/// Why a daemon cannot start. The message says what to do. Programs exit with code 2.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory is missing, is not a directory, or is not writable.
    #[error("data directory {}: {what}", path.display())]
    Directory {
        /// The path of the data directory.
        path: PathBuf,
        /// What is wrong and what to do.
        what: String,
    },
    /// Another process uses the data directory.
    #[error("data directory {} is in use by another process; stop it first, or choose another directory", path.display())]
    Locked {
        /// The path of the data directory.
        path: PathBuf,
    },
    /// An address cannot be bound.
    #[error("{key}: can't listen on {address}: {error}; stop what uses it, or choose another address")]
    Listen {
        /// The name of the setting.
        key: &'static str,
        /// The address that could not be bound.
        address: SocketAddr,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// Something else in the operating system failed.
    #[error("{what}: {error}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        error: std::io::Error,
    },
}

/// A state machine's metrics, and whether it is serving or the reason why not.
pub type Health = (Metrics, Result<(), String>);

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The interface through which [`Handle`] controls a running master or chunkserver.
pub(crate) trait MachineHandle: Send + Sync {
    /// Requests the metrics and readiness. Returns `None` once the state machine has ended.
    fn health(&self) -> Boxed<Option<Health>>;
    /// Requests a graceful shutdown.
    fn shutdown(&self);
    /// Stops the state machine immediately.
    fn stop(&self);
}

/// A state machine that is unhealthy while its process has the only copy of a file, so that monitoring
/// notices it.
struct WatchedMachine<H> {
    machine: H,
    watchers: Vec<Weak<Watcher>>,
}

impl<H: MachineHandle + 'static> WatchedMachine<H> {
    fn handle(machine: H, watchers: &[Arc<Watcher>]) -> Arc<dyn MachineHandle> {
        Arc::new(WatchedMachine { machine, watchers: watchers.iter().map(Arc::downgrade).collect() })
    }
}

impl<H: MachineHandle> MachineHandle for WatchedMachine<H> {
    fn health(&self) -> Boxed<Option<Health>> {
        let fault = self.watchers.iter().find_map(|watcher| watcher.upgrade()?.fault());
        let health = self.machine.health();
        Box::pin(async move {
            health.await.map(|(metrics, ready)| (metrics, ready.and(fault.map_or(Ok(()), Err))))
        })
    }

    fn shutdown(&self) {
        self.machine.shutdown();
    }

    fn stop(&self) {
        self.machine.stop();
    }
}

/// How a state machine uses its data directories.
struct DiskUse<M> {
    /// The number of threads for each directory.
    threads: u16,
    timeout: Duration,
    hint: fn(&M, OpId, &DiskRequest) -> DiskHint,
    is_hung: fn(&M, u16) -> bool,
}

/// Attaches the data directories to a node.
fn with_disks<M: Machine<Request: Send, Response: Send> + 'static>(
    node: Node<M>,
    directories: Vec<Result<Arc<DataDir>, DiskError>>,
    DiskUse { threads, timeout, hint, is_hung }: DiskUse<M>,
) -> Result<Node<M>, StartError> {
    let mailbox = node.mailbox.clone();
    let disks =
        Disks::start(directories, threads, timeout, Arc::new(move |results| mailbox.disk_done(results)))
            .map_err(|error| StartError::System { what: "starting disk threads", error })?;
    Ok(node.with_disk(Box::new(move |batch, machine| {
        disks.submit(batch.drain(..).map(|(op, request)| {
            let hint = hint(machine, op, &request);
            (op, request, hint)
        }));
        disks.update_hangs(|volume| is_hung(machine, volume));
    })))
}

/// A directory that must be formatted already is left alone if it is blank, because it may be a mount point.
fn if_blank(require_formatted: bool) -> IfBlank {
    if require_formatted { IfBlank::Leave } else { IfBlank::Encrypt }
}

fn start_watcher(
    directory: &DataDir,
    on_overwritten: impl Fn(&str) + Send + 'static,
) -> Result<Arc<Watcher>, StartError> {
    Watcher::start(directory, on_overwritten)
        .map_err(|error| StartError::System { what: "watching a data directory", error })
}

fn start_thread(name: &str) -> Result<MachineThread, StartError> {
    MachineThread::start(name)
        .map_err(|error| StartError::System { what: "starting the state machine's thread", error })
}

/// Describes where `/health` and `/metrics` are served, for the log.
fn serving(http: Option<SocketAddr>) -> String {
    http.map_or("/health and /metrics are disabled".into(), |address| {
        format!("/health and /metrics on {address}")
    })
}

/// Waits for a state machine's task, and reports a panic as a failure.
async fn ended(machine: JoinHandle<End>) -> End {
    machine.await.unwrap_or_else(|error| End::Halted {
        reason: format!("the state machine violated one of its invariants: {error}"),
        failed: true,
    })
}

/// A running daemon. Dropping it stops the daemon at once, as a crash would; [`Handle::shutdown`] is the
/// graceful way.
pub struct Handle {
    address: SocketAddr,
    advertised: String,
    http: Option<SocketAddr>,
    machine_handle: Arc<dyn MachineHandle>,
    ended: watch::Receiver<Option<End>>,
    tasks: Vec<AbortHandle>,
    /// Set once the state machine has halted and the page cache is being flushed.
    is_writing: Arc<AtomicBool>,
    /// How long the state machine may need to halt.
    shutdown_timeout: Duration,
    watchers: Vec<Weak<Watcher>>,
    key_check: Arc<Notify>,
    /// Holds the locks on the data directories. Dropped last.
    _directories: Vec<Arc<DataDir>>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Handle({})", self.address)
    }
}

impl Handle {
    pub(crate) fn new(
        (address, advertised): (SocketAddr, String),
        http: Option<SocketAddr>,
        machine_handle: Arc<dyn MachineHandle>,
        machine: impl Future<Output = End> + Send + 'static,
        tasks: Vec<AbortHandle>,
        directories: Vec<Arc<DataDir>>,
        is_writing: Arc<AtomicBool>,
    ) -> Handle {
        let (sender, ended) = watch::channel(None);
        tokio::spawn(async move {
            let end = machine.await;
            if let End::Halted { reason, failed: true } = &end {
                tracing::error!(alarm = true, "{reason}");
            }
            // There may be no receiver left.
            let _ = sender.send(Some(end));
        });
        Handle {
            address,
            advertised,
            http,
            machine_handle,
            ended,
            tasks,
            is_writing,
            shutdown_timeout: SHUTDOWN_TIMEOUT,
            watchers: Vec::new(),
            key_check: Arc::default(),
            _directories: directories,
        }
    }

    /// Extends a shutdown by the time that the state machine needs to give up a disk that hangs.
    pub(crate) fn with_disk_timeout(mut self, timeout: Duration) -> Handle {
        self.shutdown_timeout += timeout;
        self
    }

    /// Sets the watchers that inspect the data directories before a shutdown.
    fn watched_by(mut self, watchers: &[Arc<Watcher>]) -> Handle {
        self.watchers = watchers.iter().map(Arc::downgrade).collect();
        self
    }

    /// Runs `monitor` for as long as the daemon does. `report` receives the changes of each directory's state.
    fn with_key_monitor(
        mut self,
        monitor: KeyMonitor,
        report: impl Fn(u16, Encryption) + Send + Sync + 'static,
    ) -> Handle {
        self.tasks.push(tokio::spawn(monitor.run(self.key_check.clone(), report)).abort_handle());
        self
    }

    /// Makes the daemon fetch its encryption key now, instead of at the next interval.
    pub fn check_key(&self) {
        self.key_check.notify_one();
    }

    /// Returns the bound address: a master's gRPC port, or a chunkserver's data plane.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address by which the cluster knows this daemon. It may have a host name, so comparisons
    /// must use this one, and never [`Handle::address`].
    pub fn advertised(&self) -> &str {
        &self.advertised
    }

    /// Returns the bound address of `/health` and `/metrics`.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// Returns the metrics and readiness, or `None` once the daemon has ended.
    pub async fn health(&self) -> Option<Health> {
        self.machine_handle.health().await
    }

    /// Waits until the daemon is serving. Returns false if it ended instead.
    pub async fn ready(&self) -> bool {
        loop {
            match self.health().await {
                None => return false,
                Some((_, Ok(()))) => return true,
                Some((_, Err(_))) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }

    /// Waits until the daemon fails, and returns the reason. Never completes after a requested stop.
    pub async fn failed(&self) -> String {
        match self.halted().await {
            (reason, true) => reason,
            (_, false) => std::future::pending().await,
        }
    }

    /// Waits until the daemon halts, and returns the reason and whether it is a failure. Never completes if
    /// the daemon was killed.
    pub async fn halted(&self) -> (String, bool) {
        let end = self.ended.clone().wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        if let Some(End::Halted { reason, failed }) = end {
            return (reason, failed);
        }
        std::future::pending().await
    }

    /// Shuts the daemon down gracefully: makes all acknowledged data durable, closes the connections and
    /// unlocks the directories. Returns whether it halted within ten seconds, plus a chunkserver's
    /// `disk_timeout_ms`, plus up to five minutes for flushing the page cache.
    pub async fn shutdown(self) -> bool {
        // Only a running state machine can make up for a file that was overwritten.
        inspect_all(&self.watchers).await;
        self.machine_handle.shutdown();
        let mut halted = self.wait_end(self.shutdown_timeout).await;
        if !halted && self.is_writing.load(Ordering::Relaxed) {
            halted = self.wait_end(FLUSH_TIMEOUT).await;
        }
        self.stop().await;
        halted
    }

    /// Stops the daemon immediately, as `kill -9` would, but releases its directories and ports before
    /// returning.
    pub async fn kill(self) {
        self.stop().await;
    }

    async fn stop(&self) {
        self.machine_handle.stop();
        self.wait_end(SHUTDOWN_TIMEOUT).await;
        for task in &self.tasks {
            task.abort();
        }
        for task in &self.tasks {
            while !task.is_finished() {
                tokio::task::yield_now().await;
            }
        }
    }

    async fn wait_end(&self, limit: Duration) -> bool {
        let mut ended = self.ended.clone();
        let end = tokio::time::timeout(limit, ended.wait_for(Option::is_some)).await;
        matches!(end, Ok(Ok(_)))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.machine_handle.stop();
        for task in &self.tasks {
            task.abort();
        }
    }
}
