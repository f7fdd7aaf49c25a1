//! Entry points of the master and chunkserver daemons: loads the configuration file, applies flags that
//! override it, and runs until a signal arrives.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use bytesize::ByteSize;
use cairn_common::exit::{Exit, usage};
use cairn_core::id::Address;
use clap::{Args, Subcommand, ValueEnum};
use runtime_real::config::{
    ChunkserverOptions, CommonOptions, ConfigError, LogFormat, MasterOptions, RecordOptions,
};
use runtime_real::daemon::{ChunkserverDaemon, Handle, IDENTITY, MasterDaemon, StartError};
use runtime_real::encryption::{EncryptionSettings, inspect};
use rustix::fs::Mode;

use crate::authority::read_invitation;
use crate::log::Log;
use crate::process::{exit_with_parent, restart_process, shutdown_signal, write_ports};
use crate::settings::Settings;
use crate::{compactor, encryption};

/// Flags common to both daemons.
#[derive(Debug, Default, PartialEq, Args)]
struct CommonArgs {
    /// Configuration file (YAML); flags override it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Validate the configuration and exit, without opening data or binding ports.
    #[arg(long)]
    check: bool,
    /// Refuse an empty data directory instead of formatting it, in case its disk is not mounted.
    #[arg(long)]
    require_formatted: bool,
    /// File with the key that encrypts new data directories, and unlocks existing ones.
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
    /// Address for `/health` and `/metrics`; empty to disable.
    #[arg(long, value_name = "ADDR")]
    http_listen: Option<String>,
    /// Allow an insecure cluster to listen on non-loopback interfaces. Any client that can reach the port has
    /// full access.
    #[arg(long)]
    insecure_any_interface: bool,
    /// Allow `--http-listen`, and no other port, on non-loopback interfaces.
    #[arg(long)]
    http_any_interface: bool,
    /// Log format.
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<Format>,
    /// Log filter, such as `info` or `warn,cairn_core=debug`.
    #[arg(long, value_name = "FILTER")]
    log_filter: Option<String>,
    /// Write the bound addresses to FILE, as the lines `listen=ADDR` and `http=ADDR`.
    #[arg(long, value_name = "FILE", hide = true)]
    ports_file: Option<PathBuf>,
    /// Exit immediately when the parent process, which has this ID, ends for any reason.
    #[arg(long, value_name = "PID", hide = true)]
    end_with_parent: Option<i32>,
}

impl CommonArgs {
    /// Applies these flags on top of the configuration.
    fn apply(&self, options: CommonOptions<'_>) {
        *options.require_formatted |= self.require_formatted;
        override_with(options.http_listen, self.http_listen.clone());
        *options.insecure_any_interface |= self.insecure_any_interface;
        *options.http_any_interface |= self.http_any_interface;
        override_with(options.log_format, self.log_format.map(Into::into));
        override_with(options.log_filter, self.log_filter.clone());
    }

    /// Initializes logging and the handling of panics, and ties the process to its parent if requested.
    fn init_process(&self, settings: &Settings) -> Result<Log> {
        cairn_node::panics::exit_on_panic();
        let log = Log::init(settings.log_format, &settings.log_filter)?;
        self.end_with_parent.map_or(Ok(()), exit_with_parent)?;
        Ok(log)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Format {
    Text,
    Json,
}

impl From<Format> for LogFormat {
    fn from(format: Format) -> LogFormat {
        match format {
            Format::Text => LogFormat::Text,
            Format::Json => LogFormat::Json,
        }
    }
}

/// The command line of `cairn-master`.
#[derive(Debug, Default, PartialEq, Args)]
pub struct MasterArgs {
    /// Directory for the operation log and checkpoints; it must exist. An empty one becomes a new cluster,
    /// unless there are other masters.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address to listen on for clients and chunkservers [default: 127.0.0.1:7400].
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Address at which other masters reach this one [default: the listen address].
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// All masters of the cluster, including this one. If there are others, an empty or damaged directory is
    /// rebuilt from them.
    #[arg(long, value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    masters: Vec<String>,
    /// Rebuild an empty or damaged directory from the other masters, instead of creating a new cluster.
    #[arg(long)]
    join: bool,
    /// Create a new cluster in an empty directory even though other masters are configured. Use this only for
    /// the first start of the first master.
    #[arg(long, conflicts_with = "accept_backup")]
    new_cluster: bool,
    /// Run a secure cluster: require mutual TLS, and allow listening on any interface. Run `cairn-master
    /// secure` first.
    #[arg(long = "secure", visible_alias = "closed")]
    secure: bool,
    /// Accept the directory as a restored backup, giving up all later changes, and exit. Then start the
    /// master normally.
    #[arg(long)]
    accept_backup: bool,
    /// Record every input to FILE, for `cairn-master replay`. Later starts write FILE.1, FILE.2 and so on.
    /// Recordings contain names and secrets.
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Stop recording when these files together reach SIZE [default: 4GiB].
    #[arg(long, value_name = "SIZE", requires = "record")]
    record_limit: Option<ByteSize>,
    /// Allow an encrypted master to record to a directory that is not encrypted.
    #[arg(long, requires = "record")]
    record_unencrypted: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl MasterArgs {
    /// Loads the configuration and applies the master-specific flags.
    pub(crate) fn options(&self) -> Result<MasterOptions> {
        let mut options = load(self.common.config.as_deref(), MasterOptions::load)?;
        override_with(&mut options.data, self.data.clone());
        override_with(&mut options.encryption_key_file, self.common.encryption_key_file.clone());
        override_with(&mut options.listen, self.listen.clone());
        override_with(&mut options.advertise, self.advertise.clone());
        override_with(&mut options.masters, Some(self.masters.clone()).filter(|masters| !masters.is_empty()));
        options.join |= self.join;
        options.new_cluster = self.new_cluster;
        options.closed |= self.secure;
        options.accept_backup = self.accept_backup;
        let limit_bytes = self.record_limit.unwrap_or(ByteSize::gib(4)).as_u64();
        options.record = self.record.clone().map(|file| RecordOptions { file, limit_bytes });
        // Accepting a backup must never create a new cluster.
        options.require_formatted |= self.accept_backup;
        Ok(options)
    }
}

/// The command line of `cairn-chunkserver`.
#[derive(Debug, Args)]
pub struct ChunkserverArgs {
    /// Data directory, which must exist. Repeat for each disk.
    #[arg(long, value_name = "DIR")]
    data: Vec<PathBuf>,
    /// Address to listen on for clients and other chunkservers [default: 127.0.0.1:7410].
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Master addresses [default: 127.0.0.1:7400].
    #[arg(long, value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    master: Vec<String>,
    /// Failure domain of this server. Replicas are spread across racks.
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// Address at which others reach this server [default: the listen address].
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Join a secure cluster with an invitation from `cairn invite servers`. Ignored if already joined.
    #[arg(long, value_name = "INVITATION")]
    join: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

impl ChunkserverArgs {
    /// Loads the configuration and applies the chunkserver-specific flags.
    fn options(&self) -> Result<ChunkserverOptions> {
        let mut options = load(self.common.config.as_deref(), ChunkserverOptions::load)?;
        override_with(&mut options.data, Some(self.data.clone()).filter(|data| !data.is_empty()));
        override_with(&mut options.encryption_key_file, self.common.encryption_key_file.clone());
        override_with(&mut options.listen, self.listen.clone());
        override_with(&mut options.masters, Some(self.master.clone()).filter(|masters| !masters.is_empty()));
        override_with(&mut options.rack, self.rack.clone());
        override_with(&mut options.advertise, self.advertise.clone());
        options.invitation = self.join.clone();
        Ok(options)
    }
}

/// Subcommands of `cairn-chunkserver`.
#[derive(Debug, Subcommand)]
pub enum ChunkserverTool {
    /// Join a secure cluster and exit, for a chunkserver that a service manager starts.
    Join {
        /// The invitation printed by `cairn invite servers`; `-` reads it from standard input.
        #[arg(required = true, value_name = "LINE")]
        invitation: Vec<String>,
    },
}

/// Starts a master and its background compactor in this process.
pub async fn start_master(options: MasterOptions) -> Result<Handle, StartError> {
    let handle = MasterDaemon::start(options.clone()).await?;
    let master = Address::new(handle.advertised());
    tokio::spawn(compactor::run(handle.address(), master, MasterDaemon::membership(&options)?));
    Ok(handle)
}

/// Runs a master until SIGINT or SIGTERM.
///
/// # Errors
/// Returns a message for the operator, with exit code 2 if the master could not start.
pub fn run_master(args: MasterArgs) -> Result<()> {
    let load_options = || {
        let mut options = args.options()?;
        args.common.apply(options.common());
        Ok((Settings::new(options.clone(), MasterOptions::common)?, options))
    };
    let (settings, options) = load_options()?;
    let log = args.common.init_process(&settings)?;
    if let Some(record) = options.record.as_ref().filter(|_| !args.record_unencrypted) {
        // A new directory is encrypted only when the master starts.
        let has_key = EncryptionSettings::of_master(&options).map_err(usage)?.source.is_some();
        let options =
            MasterOptions { encryption_declared: options.encryption_declared || has_key, ..options.clone() };
        encryption::check_copy(&options, &options.data, &record.file, "--record-unencrypted")
            .map_err(usage)?;
    }
    if args.common.check {
        return check(MasterDaemon::check(&options));
    }
    let reload = || settings.reload(&log, load_options().map(|(settings, _)| settings));
    serve(start_master(options), args.common.ports_file.as_deref(), reload).map(drop)
}

/// Runs a chunkserver until SIGINT or SIGTERM.
///
/// # Errors
/// Returns a message for the operator, with exit code 2 if the chunkserver could not start.
pub fn run_chunkserver(args: ChunkserverArgs) -> Result<()> {
    let load_options = || {
        let mut options = args.options()?;
        args.common.apply(options.common());
        Ok((Settings::new(options.clone(), ChunkserverOptions::common)?, options))
    };
    let (settings, options) = load_options()?;
    let log = args.common.init_process(&settings)?;
    if args.common.check {
        return check(check_chunkserver(&options));
    }
    check_listen_addresses(&options).map_err(usage)?;
    let reload = || settings.reload(&log, load_options().map(|(settings, _)| settings));
    let start = async move { ChunkserverDaemon::start(options).await };
    match serve(start, args.common.ports_file.as_deref(), reload)? {
        Stop::Signal => Ok(()),
        // A volume that was locked at the start has its key now.
        Stop::Unasked => {
            tracing::warn!("restarting to use a volume that has been unlocked");
            drop(log);
            Err(restart_process())
        }
    }
}

/// Validates a chunkserver's configuration, without opening data or binding ports.
pub async fn check_chunkserver(options: &ChunkserverOptions) -> Result<(), StartError> {
    check_listen_addresses(options)?;
    ChunkserverDaemon::check(options).await
}

/// Checks that non-loopback listen addresses are allowed, which depends on whether the chunkserver has joined
/// a secure cluster.
fn check_listen_addresses(options: &ChunkserverOptions) -> Result<(), ConfigError> {
    // A locked volume hides its identity. The daemon checks its address again when it binds it.
    let is_locked = |volume: &Path| inspect(volume).is_ok_and(|state| state.locked);
    let has_joined = options.data.iter().any(|volume| volume.join(IDENTITY).exists() || is_locked(volume));
    options.check_reach(has_joined || options.invitation.is_some())
}

/// Joins a secure cluster and saves the identity on the chunkserver's volumes, without starting it.
///
/// # Errors
/// Returns a message for the operator.
pub fn join_volumes(args: ChunkserverArgs, invitation: &[String]) -> Result<()> {
    let mut options = args.options()?;
    options.invitation = Some(read_invitation(invitation)?);
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = runtime.block_on(ChunkserverDaemon::join(options)).map_err(usage)?;
    let text = format!("{server} is a member of the cluster; start or restart it.");
    writeln!(std::io::stdout(), "{text}").context("writing to standard output")
}

fn load<T: Default>(file: Option<&Path>, load: fn(&Path) -> Result<T, ConfigError>) -> Result<T> {
    match file {
        Some(file) => load(file).map_err(usage),
        None => Ok(T::default()),
    }
}

/// Runs the configuration check `found`, and prints its result.
fn check(validation: impl Future<Output = Result<(), StartError>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(validation).map_err(usage)?;
    writeln!(std::io::stdout(), "The configuration is valid.").context("writing to standard output")
}

fn override_with<T>(option: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *option = value;
    }
}

/// Why a daemon has stopped without a failure.
enum Stop {
    Signal,
    Unasked,
}

/// Runs a daemon. SIGHUP calls `reload`, and makes the daemon check its key.
fn serve(
    start: impl Future<Output = Result<Handle, StartError>>,
    ports_file: Option<&Path>,
    reload: impl Fn(),
) -> Result<Stop> {
    // User data must stay private, whatever the mode of the data directory.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let handle = start.await.map_err(usage)?;
        let signal = shutdown_signal(|| {
            reload();
            handle.check_key();
        })?;
        if let Some(file) = ports_file {
            write_ports(handle.address(), handle.http_address(), file)?;
        }
        tokio::select! {
            biased;
            // Problems on disk, such as a damaged log or another cluster's directory, need an operator: exit
            // with code 2.
            (reason, failed) = handle.halted() => return if failed { Err(usage(reason)) } else { Ok(Stop::Unasked) },
            () = signal => {}
        }
        if !handle.shutdown().await {
            return Err(Exit::Failed.because("graceful shutdown timed out; no acknowledged data is lost"));
        }
        Ok(Stop::Signal)
    });
    // A blocking task may be waiting for a disk that hangs.
    runtime.shutdown_background();
    result
}
