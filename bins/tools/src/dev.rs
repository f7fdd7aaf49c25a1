//! `cairn dev`: runs a whole cluster in this process, on real sockets and disks, for experiments and
//! development.

mod gateway;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use cairn_common::mount::{mount_cluster_at, resolve_mount_point};
use cairn_common::output::Output;
use cairn_core::config::{ChunkserverConfig, MasterConfig};
use cairn_gateway::Gateway;
use cairn_mount::{MountOptions, Mounted};
use cairn_trust::Identity;
use clap::Args;
use futures_util::future::{LocalBoxFuture, select_all};
use runtime_real::client::Cluster;
use runtime_real::config::{ChunkserverOptions, ClientOptions, MasterOptions};
use runtime_real::daemon::{ChunkserverDaemon, Handle, StartError};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use self::gateway::{DevGateway, GatewayPlan};
use crate::secure::{self, ClusterAccess, SecureBootstrap};

/// The file that lists the master addresses, if there are several masters.
const MASTERS_FILE: &str = "masters";
/// The file with root's identity, if the cluster is secure.
const IDENTITY_FILE: &str = "identity";
/// How long to wait for a locked data directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
#[expect(missing_docs, reason = "clap would print a doc comment on the struct in the help")]
pub struct DevArgs {
    /// Data directory of the cluster [default: $XDG_DATA_HOME/cairn/dev].
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    dir: Option<PathBuf>,
    /// Number of chunkservers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    chunkservers: u16,
    /// Number of masters. Three tolerate one failure, and five tolerate two.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    masters: u16,
    /// Address of the first master. Other daemons use free ports.
    #[arg(long, default_value = "127.0.0.1:7400", value_name = "ADDR")]
    listen: String,
    /// Use a temporary directory, and remove it on exit.
    #[arg(long)]
    ephemeral: bool,
    /// Run a secure cluster (mutual TLS), and join it as root.
    #[arg(long = "secure", visible_alias = "closed")]
    secure: bool,
    /// Also run an S3 gateway, at ADDR or on a free port of 127.0.0.1. Its key is $CAIRN_S3_ACCESS_KEY with
    /// $CAIRN_S3_SECRET_KEY, or else a random one.
    #[arg(long, value_name = "ADDR", num_args = 0..=1, default_missing_value = "127.0.0.1:0")]
    s3: Option<String>,
    /// Create this bucket unless it exists.
    #[arg(long = "bucket", value_name = "NAME[,NAME…]", value_delimiter = ',', requires = "s3")]
    #[arg(value_parser = Gateway::parse_bucket_name)]
    buckets: Vec<String>,
    /// Also mount the cluster at DIR, which must exist.
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
}

/// Starts a master and its compactor in this process. The caller supplies it, so that this crate compiles in
/// parallel with the daemons' library.
pub type Launcher = fn(MasterOptions) -> LocalBoxFuture<'static, Result<Handle, StartError>>;

pub(crate) async fn run(out: Output, args: DevArgs, launch: Launcher) -> Result<()> {
    cairn_node::panics::exit_on_panic();
    runtime_real::log::init(runtime_real::log::LogFormat::Text, "warn,s3s=off,fuser=error").map_err(usage)?;
    let plan = args.s3.as_deref().map(|listen| GatewayPlan::new(listen, &args.buckets)).transpose()?;
    let temporary =
        args.ephemeral.then(|| tempfile::Builder::new().prefix("cairn-dev-").tempdir()).transpose()?;
    let dir = match (&temporary, &args.dir) {
        (Some(temporary), _) => temporary.path().to_owned(),
        (None, Some(dir)) => dir.clone(),
        (None, None) => default_dir()?,
    };
    check_dir(&dir)?;
    if !args.secure && dir.join(IDENTITY_FILE).exists() {
        out.print_error(
            "warning: this cluster ran with --secure before; without it, users are not authenticated",
        );
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut cluster = None;
    let failure = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        failure = serve(out, &dir, &args, plan, launch, &mut cluster) => Some(failure),
    };
    if let Some(Running { masters, servers, s3, mount }) = cluster {
        if let Some((mount_point, mounted)) = mount
            && let Err(reason) = mounted.unmount().await
        {
            out.print_error(&format!("{}: {reason}", mount_point.display()));
        }
        if let Some(s3) = s3 {
            s3.shutdown().await;
        }
        for server in servers {
            server.shutdown().await;
        }
        let is_single_master = masters.len() == 1;
        for master in masters {
            // With several masters, a clean shutdown would make each try to transfer leadership.
            if is_single_master {
                master.shutdown().await;
            } else {
                master.kill().await;
            }
        }
    }
    failure.map_or(Ok(()), Err)
}

#[derive(Default)]
struct Running {
    masters: Vec<Handle>,
    servers: Vec<Handle>,
    s3: Option<DevGateway>,
    mount: Option<(PathBuf, Mounted)>,
}

impl Running {
    fn all(&self) -> impl Iterator<Item = &Handle> {
        self.masters.iter().chain(&self.servers)
    }

    fn addresses(&self) -> Vec<String> {
        self.masters.iter().map(|master| master.address().to_string()).collect()
    }
}

/// Starts a cluster and prints how to use it. Returns only if the cluster fails.
async fn serve(
    out: Output,
    dir: &Path,
    args: &DevArgs,
    plan: Option<GatewayPlan>,
    launch: Launcher,
    cluster: &mut Option<Running>,
) -> anyhow::Error {
    let cluster = cluster.insert(Running::default());
    let started = start_cluster(cluster, dir, args, plan, launch).await;
    match started.and_then(|()| print_banner(out, dir, args, cluster)) {
        Ok(()) => usage(first_failure(cluster).await),
        Err(error) => error,
    }
}

/// Starts the masters and chunkservers, and waits until every chunkserver can accept chunks.
async fn start_cluster(
    cluster: &mut Running,
    dir: &Path,
    args: &DevArgs,
    plan: Option<GatewayPlan>,
    launch: Launcher,
) -> Result<()> {
    let mut saved_masters = load_saved_masters(dir)?;
    if let Some(first) = saved_masters.first_mut()
        && !args.listen.ends_with(":0")
    {
        first.clone_from(&args.listen);
    }
    // Start all daemons that already have a directory, even if fewer were requested: they hold part of the
    // data.
    let master_count = args.masters.max(u16::try_from(saved_masters.len()).unwrap_or(u16::MAX));
    let chunkservers =
        (1..).take_while(|index| *index <= args.chunkservers || chunkserver_dir(dir, *index).exists());
    let chunkservers: Vec<u16> = chunkservers.collect();
    let directories: Vec<PathBuf> = (0..master_count).map(|index| dir.join(master_name(index))).collect();
    let bootstrap = args.secure.then(|| SecureBootstrap::new(&directories)).transpose()?;
    let layout = Layout { saved_masters: &saved_masters, chunkservers: chunkservers.len() };
    for index in 0..master_count {
        cluster.masters.push(start_master(dir, args, index, &layout, launch).await?);
    }
    let masters = cluster.addresses();
    let access = match bootstrap {
        // Ignore this account's identity file, which belongs to another cluster.
        None => ClusterAccess::insecure(masters.clone()),
        Some(bootstrap) => {
            let file = dir.join(IDENTITY_FILE);
            let identity = match Identity::load(&file)? {
                Some(identity) => identity,
                None => {
                    let serving_masters = if saved_masters.is_empty() { &masters[..1] } else { &masters[..] };
                    let identity = bootstrap.join_as_root(serving_masters.to_vec()).await?;
                    identity.save(&file)?;
                    identity
                }
            };
            secure::with_identity(masters.clone(), identity)?
        }
    };
    let client = access.client().connect();
    let invitation = if args.secure { Some(secure::invite_servers(&access).await?) } else { None };
    // Start the chunkservers before adding masters: a restarted master accepts no changes until chunkservers
    // have confirmed its log.
    for index in chunkservers {
        cluster.servers.push(start_chunkserver(dir, index, &masters, invitation.clone()).await?);
    }
    unless_failed(cluster, form_raft_group(&client, &masters)).await?;
    if masters.len() > 1 {
        std::fs::write(dir.join(MASTERS_FILE), masters.join("\n"))
            .context("cannot save the master addresses")?;
    }
    for daemon in cluster.all() {
        wait_ready(daemon).await?;
    }
    let registered = async {
        while client.status().await?.servers.iter().filter(|server| server.live).count()
            < cluster.servers.len()
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    };
    unless_failed(cluster, registered).await?;
    if let Some(plan) = plan {
        cluster.s3 = Some(plan.start(client.with_identity(cairn_common::root())).await?);
    }
    if let Some(mount_point) = &args.mount {
        cluster.mount = Some(mount_cluster(&client, mount_point).await?);
    }
    Ok(())
}

/// Mounts the root of a `cairn dev` cluster, and also returns the resolved mount point.
async fn mount_cluster(cluster: &Cluster, mount_point: &Path) -> Result<(PathBuf, Mounted)> {
    let mount_point = resolve_mount_point(mount_point)?;
    let options = MountOptions { source: "dev/".to_owned(), ..MountOptions::default() };
    let mounted = mount_cluster_at(cluster, &mount_point, options).await?;
    Ok((mount_point, mounted))
}

/// Returns the master addresses of an existing cluster. They must not change, because the masters find each
/// other by them.
fn load_saved_masters(dir: &Path) -> Result<Vec<String>> {
    match std::fs::read_to_string(dir.join(MASTERS_FILE)) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).context(dir.join(MASTERS_FILE).display().to_string()),
    }
}

/// Adds the other masters to the first one's Raft group, and waits until all are voters.
async fn form_raft_group(client: &Cluster, masters: &[String]) -> Result<()> {
    for master in &masters[1..] {
        if !client.status().await?.masters.iter().any(|listed| *listed.address.0 == **master) {
            client.with_identity(cairn_common::root()).add_master(master.clone(), true).await?;
        }
    }
    while masters.len() > 1
        && !client.status().await?.masters.iter().all(|master| master.votes && master.live)
    {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn default_dir() -> Result<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    variable("XDG_DATA_HOME")
        .or_else(|| variable("HOME").map(|home| home.join(".local/share")))
        .map(|data| data.join("cairn/dev"))
        .ok_or_else(|| usage("neither XDG_DATA_HOME nor HOME is set; use --dir or --ephemeral"))
}

/// Rejects a directory that contains anything that `cairn dev` did not create.
fn check_dir(dir: &Path) -> Result<()> {
    let dir_error = |reason: String| usage(format!("{}: {reason}", dir.display()));
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|error| dir_error(error.to_string()))?,
    };
    for entry in entries {
        let name = entry.map_err(|error| dir_error(error.to_string()))?.file_name();
        let name = name.to_string_lossy();
        let is_own = name == MASTERS_FILE
            || name == IDENTITY_FILE
            || name.starts_with("master-")
            || name.starts_with("chunkserver-");
        if name != "master" && name != "lost+found" && !is_own {
            let reason =
                format!("contains {name:?}, which `cairn dev` did not create; use an empty directory");
            return Err(dir_error(reason));
        }
    }
    Ok(())
}

fn create_directory(dir: PathBuf) -> Result<PathBuf> {
    std::fs::create_dir_all(&dir).map_err(|error| usage(format!("{}: {error}", dir.display())))?;
    Ok(dir)
}

fn master_name(index: u16) -> String {
    if index == 0 { "master".to_owned() } else { format!("master-{}", index + 1) }
}

fn chunkserver_dir(dir: &Path, index: u16) -> PathBuf {
    dir.join(format!("chunkserver-{index}"))
}

/// Starts a daemon, retrying while its directory is locked: a process that was just killed may still hold the
/// lock.
async fn retry_while_locked<F>(mut start: impl FnMut() -> F) -> Result<Handle, StartError>
where
    F: Future<Output = Result<Handle, StartError>>,
{
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match start().await {
            Err(StartError::Locked { .. }) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            started => return started,
        }
    }
}

/// What a master must know about the rest of the cluster.
struct Layout<'a> {
    /// Empty for a new cluster, and for one with a single master.
    saved_masters: &'a [String],
    chunkservers: usize,
}

async fn start_master(
    dir: &Path,
    args: &DevArgs,
    index: u16,
    layout: &Layout<'_>,
    launch: Launcher,
) -> Result<Handle> {
    let Layout { saved_masters, chunkservers } = *layout;
    // Reuse the address at which the other masters expect it.
    let listen = saved_masters.get(usize::from(index)).map(String::as_str);
    let listen = listen.unwrap_or(if index == 0 { &args.listen } else { "127.0.0.1:0" });
    let options = MasterOptions {
        data: create_directory(dir.join(master_name(index)))?,
        // Only the first master creates a cluster, and only once.
        join: index > 0 || !saved_masters.is_empty(),
        masters: saved_masters.to_vec(),
        listen: listen.to_owned(),
        closed: args.secure,
        http_listen: "127.0.0.1:0".into(),
        // A development cluster restarts often and should be usable immediately.
        tuning: MasterConfig {
            startup_grace_ms: 3_000,
            block_report_ms: 10_000,
            min_free_bytes: 64 * 1024 * 1024,
            // Do not require more replicas than there are chunkservers.
            replication: MasterConfig::default()
                .replication
                .min(u8::try_from(chunkservers).unwrap_or(u8::MAX)),
            ..MasterConfig::default()
        },
        ..MasterOptions::default()
    };
    retry_while_locked(|| launch(options.clone())).await.map_err(|error| {
        let hint = match error {
            StartError::Listen { .. } => {
                " (if another cluster uses that address, use --listen 127.0.0.1:0 for a free port)"
            }
            StartError::Locked { .. } => {
                " (if another `cairn dev` is running there, use --dir or --ephemeral)"
            }
            _ => "",
        };
        usage(format!("master: {error}{hint}"))
    })
}

async fn start_chunkserver(
    dir: &Path,
    index: u16,
    masters: &[String],
    invitation: Option<String>,
) -> Result<Handle> {
    let options = ChunkserverOptions {
        data: vec![create_directory(chunkserver_dir(dir, index))?],
        listen: "127.0.0.1:0".into(),
        http_listen: "127.0.0.1:0".into(),
        masters: masters.to_vec(),
        rack: format!("rack-{index}"),
        invitation,
        tuning: ChunkserverConfig { reserve_bytes: 256 * 1024 * 1024, ..ChunkserverConfig::default() },
        ..ChunkserverOptions::default()
    };
    retry_while_locked(|| ChunkserverDaemon::start(options.clone()))
        .await
        .map_err(|error| usage(format!("chunkserver {index}: {error}")))
}

async fn wait_ready(daemon: &Handle) -> Result<()> {
    let failure = tokio::select! {
        biased;
        reason = daemon.failed() => reason,
        ready = daemon.ready() => {
            if ready {
                return Ok(());
            }
            daemon.failed().await
        }
    };
    Err(usage(failure))
}

/// Waits for `work`, and fails early if a daemon fails.
async fn unless_failed(cluster: &Running, work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        biased;
        reason = first_failure(cluster) => Err(usage(reason)),
        result = work => result,
    }
}

async fn first_failure(cluster: &Running) -> String {
    select_all(cluster.all().map(|daemon| Box::pin(daemon.failed()))).await.0
}

fn print_banner(out: Output, dir: &Path, args: &DevArgs, cluster: &Running) -> Result<()> {
    let Running { masters, servers, s3, mount } = cluster;
    let addresses = cluster.addresses();
    let master = &masters[0];
    let address = addresses.join(",");
    let http =
        |daemon: &Handle| daemon.http_address().map_or_else(String::new, |address| address.to_string());
    let mut text = format!(
        "Cairn is up: {}, {} chunkservers, in {}\n",
        if masters.len() == 1 { "1 master".to_owned() } else { format!("{} masters", masters.len()) },
        servers.len(),
        dir.display(),
    );
    for (index, master) in masters.iter().enumerate() {
        let name = if masters.len() == 1 { "master  ".to_owned() } else { format!("master {}", index + 1) };
        text.push_str(&format!("  {name}       {}   http://{}/\n", master.address(), http(master)));
    }
    for (index, server) in servers.iter().enumerate() {
        text.push_str(&format!(
            "  chunkserver {}  {}   http://{}/health\n",
            index + 1,
            server.address(),
            http(server)
        ));
    }
    let program = std::env::current_exe().context("cannot find the path of this executable")?;
    let program =
        if std::env::var_os("CARGO").is_some() { program.display().to_string() } else { "cairn".into() };
    // If this account has an identity file, commands would go to that identity's cluster by default.
    let has_other_cluster = ClientOptions::default().identity_file().is_some();
    let mut export = String::new();
    if address != "127.0.0.1:7400" || has_other_cluster {
        export.push_str(&format!("  export CAIRN_MASTER={address}\n"));
    }
    if args.secure {
        export.push_str(&format!("  export CAIRN_IDENTITY={}\n", dir.join(IDENTITY_FILE).display()));
    } else if has_other_cluster {
        export.push_str("  export CAIRN_IDENTITY=none\n");
    }
    let data_fate = if args.ephemeral { "the data is then deleted" } else { "the data is kept" };
    if let Some(s3) = s3 {
        text.push_str(&s3.banner(&program));
    }
    if let Some((mount_point, _)) = mount {
        text.push_str(&format!(
            "\nThe file system is mounted at {}; try `ls -l {0}`.\n",
            mount_point.display()
        ));
    }
    if cfg!(debug_assertions) {
        text.push_str("\nThis build is not optimized. For large files or benchmarks, use `cargo run --release -- dev`.\n");
    }
    let page = http(master);
    text.push_str(&format!(
        "\nStatus page: http://{page}/\nIn another terminal:\n{export}  {program} put README.md /hello\n  \
            {program} ls -l /\n  {program} cat /hello\n  {program} status\n\n\
            Ctrl-C stops the cluster; {data_fate}."
    ));
    let server_addresses: Vec<String> = servers.iter().map(|server| server.address().to_string()).collect();
    let value = json!({
        "dir": dir.display().to_string(), "master": address, "master_http": http(master),
        "masters": addresses, "masters_http": masters.iter().map(http).collect::<Vec<_>>(),
        "chunkservers": server_addresses, "chunkservers_http": servers.iter().map(http).collect::<Vec<_>>(),
        "mount": mount.as_ref().map(|(mount_point, _)| mount_point.display().to_string()),
        "identity": args.secure.then(|| dir.join(IDENTITY_FILE)),
        "s3": s3.as_ref().map(DevGateway::json),
    });
    out.print_result(&text, &value)
}
