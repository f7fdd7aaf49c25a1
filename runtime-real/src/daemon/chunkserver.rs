//! Runs the chunkserver state machine as a daemon.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cairn_core::chunkserver::{Chunkserver, ChunkserverCall, ChunkserverCallReply, ChunkserverSetup};
use cairn_core::disk::DiskError;
use cairn_core::disk_watch::MIN_STARTUP_TIMEOUT;
use cairn_core::id::Address;
use cairn_core::message::Medium;

use super::listen::{bind, bind_optional, check_listen, check_optional};
use super::{
    Boxed, DiskUse, Handle, Health, MachineHandle, StartError, WatchedMachine, credentials, ended, if_blank,
    serving, start_thread, start_watcher, with_disks,
};
use crate::config::{ChunkserverOptions, ConfigError};
use crate::descriptors::Share;
use crate::directory::{DataDir, Kind};
use crate::encryption::{Encryption, EncryptionSettings, IfBlank, KeyMonitor};
use crate::flight_recorder::Summaries;
use crate::held::Watcher;
use crate::http::{Readiness, Subject};
use crate::page_cache::PageCache;
use crate::{data_plane, directory, disk, http};
use cairn_node::connection::Budget;
use cairn_node::entropy::{process_id, random_u64};
use cairn_node::environment::{self, Node};
use cairn_node::mailbox::Mailbox;

/// The entry point for running a chunkserver in this process.
#[derive(Debug)]
pub struct ChunkserverDaemon;

impl MachineHandle for Mailbox<Chunkserver> {
    fn health(&self) -> Boxed<Option<Health>> {
        let response = self.call(ChunkserverCall::Metrics);
        Box::pin(async move {
            response.await.ok().map(|ChunkserverCallReply::Metrics { metrics, ready }| (metrics, ready))
        })
    }

    fn shutdown(&self) {
        drop(self.call(ChunkserverCall::Shutdown));
    }

    fn stop(&self) {
        Mailbox::stop(self);
    }
}

impl ChunkserverDaemon {
    /// Starts a chunkserver in this process, and returns once its ports are bound. [`Handle::ready`] waits
    /// until it is serving.
    pub fn start(options: ChunkserverOptions) -> impl Future<Output = Result<Handle, StartError>> + Send {
        // Boxed, so that the daemon is compiled once in this crate, not in every crate that starts one.
        Box::pin(start(options)) as Boxed<_>
    }

    /// Joins a secure cluster with the invitation in `options` and stores the identity on the volumes,
    /// whether or not the chunkserver is running. Returns the server id, which takes effect at the next
    /// start.
    pub fn join(options: ChunkserverOptions) -> impl Future<Output = Result<String, StartError>> + Send {
        Box::pin(async move {
            options.validate()?;
            // Skip missing disks: they are no reason to get a new identity.
            let volumes: Vec<&Path> =
                options.data.iter().map(PathBuf::as_path).filter(|volume| volume.is_dir()).collect();
            if volumes.is_empty() {
                let names: Vec<_> = options.data.iter().map(|volume| volume.display().to_string()).collect();
                let what = format!(
                    "{}: no such directory; create it first, because the chunkserver's key is stored there",
                    names.join(", ")
                );
                return Err(ConfigError::Value { key: "data", what }.into());
            }
            let states =
                EncryptionSettings::of_chunkserver(&options)?.unlock(&volumes, IfBlank::Encrypt).await?;
            let unlocked = volumes.into_iter().zip(states).filter(|(_, state)| !is_locked(*state));
            let volumes: Vec<&Path> = unlocked.map(|(volume, _)| volume).collect();
            let auth = credentials::of_chunkserver(&volumes, &options, false).await?;
            Ok(auth.server.map_or_else(String::new, |server| server.to_string()))
        }) as Boxed<_>
    }

    /// Checks the settings, as far as is possible without opening directories or binding ports.
    pub fn check(
        options: &ChunkserverOptions,
    ) -> impl Future<Output = Result<(), StartError>> + Send + use<> {
        let options = options.clone();
        Box::pin(async move {
            options.validate()?;
            EncryptionSettings::of_chunkserver(&options)?;
            let any_interface = options.insecure_any_interface;
            check_listen("listen", &options.listen, any_interface || credentials::has_identity(&options))
                .await?;
            check_optional("http_listen", &options.http_listen, options.may_expose_http()).await?;
            let listen: Option<SocketAddr> = options.listen.trim().parse().ok();
            listen.map_or(Ok(()), |listen| advertised(&options, listen).map(drop))
        }) as Boxed<_>
    }
}

async fn start(mut options: ChunkserverOptions) -> Result<Handle, StartError> {
    options.validate()?;
    let volumes = u16::try_from(options.data.len()).map_err(|_| {
        StartError::Config(ConfigError::Value { key: "data", what: "too many directories".into() })
    })?;
    let disk_timeout = Duration::from_millis(options.tuning.disk_timeout_ms);
    let responding =
        disk::responding(&options.data, disk_timeout.max(Duration::from_nanos(MIN_STARTUP_TIMEOUT.0)))
            .await
            .map_err(|error| StartError::System { what: "starting disk threads", error })?;
    let keys = EncryptionSettings::of_chunkserver(&options)?;
    let mut encryption = unlock_volumes(&keys, &options, &responding).await?;
    let directories = open_volumes(&options, &responding, &encryption)?;
    for (state, directory) in encryption.iter_mut().zip(&directories) {
        // The mount point of an absent disk says nothing about that disk.
        state.take_if(|state| directory.is_err() && !state.locked);
    }
    let monitor = KeyMonitor::new(keys, options.data.iter().map(PathBuf::as_path).zip(encryption.clone()));
    let volume_paths: Vec<&Path> = directories.iter().flatten().map(|volume| volume.path()).collect();
    let server_auth = credentials::of_chunkserver(&volume_paths, &options, true).await?;
    if !server_auth.masters.is_empty() && options.masters == ChunkserverOptions::default().masters {
        options.masters.clone_from(&server_auth.masters);
    }
    let any_interface = options.insecure_any_interface;
    let (listener, address) =
        bind("listen", &options.listen, any_interface || server_auth.server.is_some()).await?;
    let http = bind_optional("http_listen", &options.http_listen, options.may_expose_http()).await?;
    let cache = PageCache::of(directories.iter().flatten());
    let medium = |(i, path): (usize, &PathBuf)| {
        options.medium(i).or_else(|| responding[i].then(|| directory::medium(path))?)
    };
    let media: Vec<_> = options.data.iter().enumerate().map(medium).collect();
    if media.contains(&Some(Medium::Ram)) {
        tracing::warn!("a data directory is in memory: its contents are lost on reboot");
    }
    let advertised = advertised(&options, address)?;
    let setup = ChunkserverSetup {
        config: options.tuning.clone(),
        seed: random_u64(),
        boot: cache.boot(),
        process: process_id(),
        address: Address::new(&advertised),
        rack: options.rack.clone(),
        masters: options.masters.iter().map(|master| Address::new(master)).collect(),
        volumes,
        paths: options.data.iter().map(|path| path.display().to_string()).collect(),
        media,
        encryption: encryption.clone(),
        certified: server_auth.server,
        closed: server_auth.server.is_some() && !any_interface && !address.ip().is_loopback(),
    };
    let locked: Vec<_> = directories.iter().flatten().cloned().collect();
    let budget = Budget::new(options.payload_bytes, options.payload_bytes_per_connection);
    let node = format!("chunkserver {}", setup.address);
    let masters = options.masters.iter().map(String::as_str);
    let readiness =
        Readiness::new(Subject::Chunkserver, &setup.address.0, masters, server_auth.membership.clone());
    let environment = Node::new(
        node.clone(),
        budget.clone().with_workers(tokio::runtime::Handle::current()),
        server_auth.membership,
    );
    let watchers = watch_volumes(&directories, &environment.mailbox)?;
    let disk_use = DiskUse {
        threads: options.disk_threads,
        timeout: disk_timeout,
        hint: |server: &Chunkserver, op, _| server.disk_hint(op),
        is_hung: Chunkserver::is_volume_hung,
    };
    let mut environment = with_disks(environment, directories, disk_use)?;
    environment.add_observer(Summaries::new(&locked));
    let mailbox = environment.mailbox.clone();
    let thread = start_thread("chunkserver")?;
    let machine = Chunkserver::new(setup).with_gf_kernel(cairn_node::gf_simd::fastest());
    let machine = thread.spawn(environment::run(machine, environment));
    let machine_handle = WatchedMachine::handle(mailbox.clone(), &watchers);
    let report_key = key_reporter(mailbox.clone(), encryption);
    let share = Share::of_listener();
    let connections = options.connections.min(u32::try_from(share.size()).unwrap_or(u32::MAX));
    let accept = data_plane::accept(listener, server_auth.auth, mailbox, thread, budget, connections);
    let accept = async move {
        let _share = share;
        accept.await;
    };
    let mut tasks = vec![tokio::spawn(accept).abort_handle()];
    let http_address = http.map(|(listener, address)| {
        tasks.push(
            tokio::spawn(http::serve(listener, machine_handle.clone(), readiness, None)).abort_handle(),
        );
        address
    });
    let http = serving(http_address);
    super::warn_of_build(&node);
    tracing::info!(node, "data is served on {address}, {http}; volumes: {volumes}");
    let is_writing = Arc::<AtomicBool>::default();
    let machine = cache.hold_until(
        Watcher::keep_until(watchers.clone(), ended(machine)),
        is_writing.clone(),
        locked.clone(),
    );
    Ok(Handle::new((address, advertised), http_address, machine_handle, machine, tasks, locked, is_writing)
        .with_disk_timeout(disk_timeout)
        .watched_by(&watchers)
        .with_key_monitor(monitor, report_key))
}

fn is_locked(state: Option<Encryption>) -> bool {
    state.is_some_and(|state| state.locked)
}

/// Unlocks or encrypts the volumes whose disks respond, and returns the state of each.
async fn unlock_volumes(
    keys: &EncryptionSettings,
    options: &ChunkserverOptions,
    responding: &[bool],
) -> Result<Vec<Option<Encryption>>, StartError> {
    let paths = options.data.iter().zip(responding).filter(|(_, responds)| **responds);
    let paths: Vec<&Path> = paths.map(|(path, _)| path.as_path()).collect();
    let mut states = keys.unlock_or_wait(&paths, if_blank(options.require_formatted)).await?.into_iter();
    Ok(responding.iter().map(|responds| if *responds { states.next().flatten() } else { None }).collect())
}

/// Returns the function that reports a volume's key to the state machine. This process has not opened a volume
/// that was locked at its start, so it halts once that is unlocked, and its host starts it again.
fn key_reporter(
    mailbox: Mailbox<Chunkserver>,
    at_start: Vec<Option<Encryption>>,
) -> impl Fn(u16, Encryption) {
    move |volume, state| {
        drop(mailbox.call(ChunkserverCall::Encryption { volume, state }));
        if is_locked(at_start[usize::from(volume)]) && !state.locked {
            mailbox.shutdown();
        }
    }
}

/// Starts a watcher for each volume. Only a journal is too large for it to restore after it was overwritten.
fn watch_volumes(
    directories: &[Result<Arc<DataDir>, DiskError>],
    mailbox: &Mailbox<Chunkserver>,
) -> Result<Vec<Arc<Watcher>>, StartError> {
    let watch = |(volume, directory): (u16, &Result<Arc<DataDir>, DiskError>)| {
        let mailbox = mailbox.clone();
        let rewrite_journal = move |_: &str| drop(mailbox.call(ChunkserverCall::RewriteJournal { volume }));
        Some(start_watcher(directory.as_ref().ok()?, rewrite_journal))
    };
    (0..).zip(directories).filter_map(watch).collect()
}

/// Locks the data directories. A missing, locked or hung disk does not prevent serving the others, provided that one
/// of them is formatted and so identifies the server.
fn open_volumes(
    options: &ChunkserverOptions,
    responding: &[bool],
    encryption: &[Option<Encryption>],
) -> Result<Vec<Result<Arc<DataDir>, DiskError>>, StartError> {
    let absence = |index: usize, path: &PathBuf| {
        if is_locked(encryption[index]) {
            Some(DiskError::Locked)
        } else if responding[index] {
            directory::absence(path)
        } else {
            Some(DiskError::Io(format!(
                "{}: its disk hangs; restart the chunkserver when it responds",
                path.display()
            )))
        }
    };
    let open = |(index, path): (usize, &PathBuf)| match absence(index, path) {
        Some(absence) => Ok(Err(absence)),
        None => directory::lock(path, Kind::Volume).map(Ok),
    };
    let mut volumes = options.data.iter().enumerate().map(open).collect::<Result<Vec<_>, StartError>>()?;
    let has_formatted_volume = volumes.iter().flatten().any(|directory| directory.is_formatted());
    for (path, volume) in options.data.iter().zip(&mut volumes) {
        let absence = match volume {
            Ok(directory) if options.require_formatted && !directory.is_formatted() => {
                if !has_formatted_volume {
                    directory.require_formatted()?;
                }
                DiskError::Gone(format!("{}: the directory is blank; is its disk mounted?", path.display()))
            }
            // The state machine reports a locked volume.
            Ok(_) | Err(DiskError::Locked) => continue,
            // No volume is formatted, so this is a mistyped path rather than a lost disk.
            Err(_) if !has_formatted_volume => {
                *volume = directory::lock(path, Kind::Volume).map(Ok)?;
                continue;
            }
            Err(absence) => absence.clone(),
        };
        tracing::error!(alarm = true, "a volume is not used: {absence}");
        *volume = Err(absence);
    }
    Ok(volumes)
}

/// Returns the address at which other nodes should connect to this server.
fn advertised(options: &ChunkserverOptions, bound: SocketAddr) -> Result<String, StartError> {
    if !options.advertise.is_empty() {
        // Port 0 means the port that was bound.
        return Ok(match options.advertise.strip_suffix(":0") {
            Some(host) => format!("{host}:{}", bound.port()),
            None => options.advertise.clone(),
        });
    }
    if bound.ip().is_unspecified() {
        let what = format!(
            "required, because other nodes cannot connect to {bound}: \
            set the host:port at which they reach this server"
        );
        return Err(ConfigError::Value { key: "advertise", what }.into());
    }
    Ok(bound.to_string())
}
