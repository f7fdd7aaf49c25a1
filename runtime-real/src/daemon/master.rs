//! Runs the master state machine as a daemon.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cairn_consensus::Member;
use cairn_core::disk::{DiskHint, DiskRequest};
use cairn_core::id::Address;
use cairn_core::master::{Master, MasterCall, MasterCallReply, MasterSetup};
use cairn_core::recording::Setup;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::credentials::ROOT_INVITATION;
use super::listen::{bind, bind_optional, check_listen, check_optional};
use super::{
    Boxed, DiskUse, Handle, Health, MachineHandle, StartError, WatchedMachine, credentials, ended, if_blank,
    serving, start_thread, start_watcher, with_disks,
};
use crate::config::{ConfigError, MasterOptions};
use crate::directory::{DataDir, Kind};
use crate::encryption::{EncryptionSettings, KeyMonitor};
use crate::flight_recorder::{self, Recorder, Summaries};
use crate::grpc::{Port, Registrar};
use crate::held::Watcher;
use crate::http::{Readiness, Subject};
use crate::status::{Observer, observe};
use crate::{audit, directory, grpc, http, status};
use cairn_node::connection::Budget;
use cairn_node::entropy::random_u64;
use cairn_node::environment::{self, End, Node};
use cairn_node::mailbox::Mailbox;
use cairn_node::membership::Membership;

/// How often the gRPC health service polls the state machine's readiness.
const READINESS_INTERVAL: Duration = Duration::from_millis(500);

/// How often the daemon checks that its data directory is still in place.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The entry point for running a master in this process.
#[derive(Debug)]
pub struct MasterDaemon;

impl MachineHandle for Mailbox<Master> {
    fn health(&self) -> Boxed<Option<Health>> {
        let response = self.call(MasterCall::Metrics);
        Box::pin(async move {
            response.await.ok().map(|MasterCallReply::Metrics { metrics, ready }| (metrics, ready))
        })
    }

    fn shutdown(&self) {
        drop(self.call(MasterCall::Shutdown));
    }

    fn stop(&self) {
        Mailbox::stop(self);
    }
}

impl MasterDaemon {
    /// Starts a master in this process, and returns once its ports are bound. [`Handle::ready`] waits until
    /// it is serving.
    pub fn start(options: MasterOptions) -> impl Future<Output = Result<Handle, StartError>> + Send {
        // Boxed, so that the daemon is compiled once in this crate, not in every crate that starts one.
        Box::pin(start(options)) as Boxed<_>
    }

    /// Returns whether a master has formatted this directory.
    pub fn is_formatted(data: &std::path::Path) -> bool {
        data.join(Kind::Master.identity()).exists()
    }

    /// Returns the credentials of a master with these settings, for a client in the same process.
    pub fn membership(options: &MasterOptions) -> Result<Membership, StartError> {
        credentials::of_master(options).map(|master_auth| master_auth.membership)
    }

    /// Checks the settings, as far as is possible without opening directories or binding ports.
    pub fn check(options: &MasterOptions) -> impl Future<Output = Result<(), StartError>> + Send + use<> {
        let options = options.clone();
        Box::pin(async move {
            validate(&options)?;
            let any_interface = options.insecure_any_interface;
            check_listen("listen", &options.listen, any_interface || options.closed).await?;
            check_optional("http_listen", &options.http_listen, options.may_expose_http()).await
        }) as Boxed<_>
    }
}

fn validate(options: &MasterOptions) -> Result<(), ConfigError> {
    options.validate()?;
    EncryptionSettings::of_master(options)?;
    options.record.iter().try_for_each(|record| flight_recorder::check_options(record, &options.data))
}

async fn start(options: MasterOptions) -> Result<Handle, StartError> {
    validate(&options)?;
    let keys = EncryptionSettings::of_master(&options)?;
    let encryption = keys.unlock_or_wait(&[&options.data], if_blank(options.require_formatted)).await?[0];
    let directory = directory::lock(&options.data, Kind::Master)?;
    if options.require_formatted {
        directory.require_formatted()?;
    }
    let any_interface = options.insecure_any_interface;
    check_ca_present(&options, &directory)?;
    let master_auth = credentials::of_master(&options)?;
    let (listener, address) = bind("listen", &options.listen, any_interface || options.closed).await?;
    let http = bind_optional("http_listen", &options.http_listen, options.may_expose_http()).await?;
    let membership = master_auth.membership.clone();
    let node = Node::new("master".into(), Budget::unlimited(), master_auth.membership);
    let mailbox = node.mailbox.clone();
    let wall = node.clock.wall();
    let advertised = advertised(&options, address);
    let joins = joins(&options, &advertised, directory.is_formatted());
    let seed = random_u64();
    let setup = MasterSetup {
        config: options.tuning.clone(),
        seed,
        wall,
        adopt: options.accept_backup,
        group: Box::new(Member::new(seed)),
        address: Address::new(&advertised),
        joins,
        masters: options.masters.iter().map(|master| Address::new(master)).collect(),
        access: master_auth.access,
        encryption,
    };
    let machine = mailbox.clone();
    let on_overwritten = move |name: &str| drop(machine.call(MasterCall::FileOverwritten(name.into())));
    let watchers = vec![start_watcher(&directory, on_overwritten)?];
    let disk_use = DiskUse {
        threads: options.disk_threads,
        timeout: Duration::from_millis(options.tuning.disk_timeout_ms),
        hint: |_, _, request| disk_hint(request),
        is_hung: |master: &Master, _| master.is_disk_hung(),
    };
    let node = with_disks(node, vec![Ok(directory.clone())], disk_use)?;
    let auditor = audit::open_log(directory.path())
        .map_err(|error| StartError::System { what: "starting the audit log", error })?;
    let thread = start_thread("master")?;
    let mut node = node.with_wall_clock(wall, MasterCall::Clock).audited(auditor);
    node.add_observer(Summaries::new(std::slice::from_ref(&directory)));
    if let Some(recorder) = start_recorder(&options, &setup)? {
        node.add_observer(recorder);
    }
    let machine = thread.spawn(environment::run(Master::new(setup), node));
    let machine_handle = WatchedMachine::handle(mailbox.clone(), &watchers);
    let observer = Arc::new(Observer::new(membership.clone()));
    let inbox = Arc::new(mailbox.clone());
    let mut tasks =
        vec![tokio::spawn(observe(grpc::Calls::new(inbox.clone()), observer.clone())).abort_handle()];
    let registrar = master_auth.authority.map(|authority| {
        let invitation = directory.path().join(ROOT_INVITATION);
        let machine = mailbox.clone();
        Registrar::new(authority, invitation, move |hash, until| {
            drop(machine.call(MasterCall::InviteRoot { hash, until }));
        })
    });
    let port = Port { listener, auth: master_auth.auth, registrar };
    let (sender, ready) = watch::channel(false);
    let pages = status::document(observer.clone());
    let served = async move {
        // Aborting this task ends the connections' tasks too.
        let stop = CancellationToken::new();
        let _stop = stop.clone().drop_guard();
        if let Err(error) = grpc::serve(port, thread, inbox, pages, ready, stop).await {
            tracing::error!("gRPC: {error}");
        }
    };
    tasks.push(tokio::spawn(served).abort_handle());
    tasks.push(tokio::spawn(watch_readiness(machine_handle.clone(), sender)).abort_handle());
    let http_address = http.map(|(listener, address)| {
        let masters = [advertised.as_str()].into_iter().chain(options.other_masters(&advertised));
        let readiness = Readiness::new(Subject::Master, &advertised, masters, membership);
        tasks.push(
            tokio::spawn(http::serve(listener, machine_handle.clone(), readiness, Some(observer)))
                .abort_handle(),
        );
        address
    });
    super::warn_of_build("master");
    tracing::info!(node = "master", "gRPC is served on {address}, {}", serving(http_address));
    let machine = watch_directory(machine, directory.clone(), machine_handle.clone());
    let machine = Watcher::keep_until(watchers.clone(), machine);
    let monitor = KeyMonitor::new(keys, [(options.data.as_path(), encryption)].into_iter());
    Ok(Handle::new(
        (address, advertised),
        http_address,
        machine_handle,
        machine,
        tasks,
        vec![directory],
        Arc::default(),
    )
    .watched_by(&watchers)
    .with_key_monitor(monitor, move |_, state| drop(mailbox.call(MasterCall::Encryption(state)))))
}

fn start_recorder(options: &MasterOptions, setup: &MasterSetup) -> Result<Option<Recorder>, ConfigError> {
    let Some(record) = &options.record else { return Ok(None) };
    Recorder::start(record, &Setup::of(setup)).map_err(|error| ConfigError::Value {
        key: "--record",
        what: format!("{} can't be created ({error}); choose another directory", record.file.display()),
    })
}

/// Refuses to start a master of a secure cluster on a replaced disk. It lacks the certificate authority,
/// which only the other masters can provide; creating a new one would lock this master out.
fn check_ca_present(options: &MasterOptions, directory: &DataDir) -> Result<(), StartError> {
    let has_others = options.join || options.other_masters(options.own_address()).next().is_some();
    let is_blank = !directory.is_formatted() && !directory.path().join(credentials::CA_FILE).exists();
    if !(options.closed && is_blank && has_others && !options.new_cluster) {
        return Ok(());
    }
    let what = format!(
        "is set, but {0} is blank and lacks the cluster's certificate authority. Run \
            `cairn invite masters` as the cluster's root user on any machine, and pass the \
            invitation to `cairn-master --data {0} secure INVITATION` here. Then restart this master, \
            which copies the log from the others. (For the first master of a new cluster, run \
            `secure` without an invitation, and start it once with --new-cluster)",
        options.data.display()
    );
    Err(ConfigError::Value { key: "secure", what }.into())
}

/// Returns the address at which other masters should connect to this one. A single master does not use it.
fn advertised(options: &MasterOptions, bound: SocketAddr) -> String {
    let configured = options.own_address();
    match configured.rsplit_once(':') {
        // Port 0 means the port that was bound.
        Some((host, "0")) if !options.advertise.is_empty() => format!("{host}:{}", bound.port()),
        // Prefer a host name, which stays valid when its IP address changes.
        Some((host, port)) if port != "0" && host.parse::<IpAddr>().is_err() => configured.to_owned(),
        _ if !options.advertise.is_empty() => configured.to_owned(),
        _ => bound.to_string(),
    }
}

/// Whether a master without a usable log waits to receive one from the other masters.
fn joins(options: &MasterOptions, advertised: &str, is_formatted: bool) -> bool {
    let has_others = options.join || options.other_masters(advertised).next().is_some();
    match (options.new_cluster, is_formatted) {
        (true, false) => return false,
        // Only warn, so that a flag left in a unit file does not prevent an unattended restart. The existing
        // data is kept.
        (true, true) => tracing::warn!(
            "--new-cluster changes nothing: {} already contains a cluster. Remove the flag, \
            because on a replaced disk it would create a second cluster",
            options.data.display()
        ),
        (false, false) if has_others => tracing::info!(
            "{} is blank: waiting to copy the log from the other masters. If this is the first \
            master of a new cluster, start it once with --new-cluster",
            options.data.display()
        ),
        (false, _) => {}
    }
    has_others
}

/// Waits for the state machine to end, and stops it if its data directory disappears.
async fn watch_directory(
    machine: JoinHandle<End>,
    directory: Arc<DataDir>,
    machine_handle: Arc<dyn MachineHandle>,
) -> End {
    let mut machine = std::pin::pin!(ended(machine));
    let gone = async {
        loop {
            tokio::time::sleep(DIRECTORY_CHECK_INTERVAL).await;
            if let Err(error) = directory.check() {
                return error;
            }
        }
    };
    let gone = tokio::select! {
        biased;
        end = &mut machine => return end,
        gone = gone => gone,
    };
    machine_handle.stop();
    machine.await;
    End::Halted {
        reason: format!("the master's log is inaccessible: {gone}; then start the master again"),
        failed: true,
    }
}

/// Publishes the state machine's readiness, as `/health` reports it, until the state machine ends.
async fn watch_readiness(machine_handle: Arc<dyn MachineHandle>, ready: watch::Sender<bool>) {
    while let Some((_, readiness)) = machine_handle.health().await {
        ready.send_if_modified(|was_ready| {
            std::mem::replace(was_ready, readiness.is_ok()) != readiness.is_ok()
        });
        tokio::time::sleep(READINESS_INTERVAL).await;
    }
    ready.send_replace(false);
}

/// The master syncs every batch that it appends to its operation log.
fn disk_hint(request: &DiskRequest) -> DiskHint {
    match request {
        DiskRequest::Write { path, create: false, .. } if path.name.ends_with(".log") => {
            DiskHint::SyncFollows
        }
        _ => DiskHint::None,
    }
}
