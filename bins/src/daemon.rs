//! The daemons' command lines: a configuration file, flags that override it, a process that ends on a signal.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use clap::{Args, Command, Subcommand, ValueEnum};
use runtime_real::config::{ChunkserverOptions, CommonOptions, ConfigError, LogFormat, MasterOptions};
use runtime_real::daemon::{ChunkserverDaemon, Handle, IDENTITY, MasterDaemon, StartError};
use rustix::fs::Mode;

use crate::authority::pasted;
use crate::cleaner;
use crate::gateway::GatewayArgs;
use crate::inspect::MasterTool;
use crate::log::Log;
use crate::process::{asked_to_end_or, end_with, write_ports};
use crate::settings::Settings;

/// What both daemons take.
#[derive(Debug, Default, PartialEq, Args)]
struct Common {
    /// Configuration file (YAML); flags override it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Say whether the settings can be used, and end. Nothing is opened or bound.
    #[arg(long)]
    check: bool,
    /// Refuse a blank data directory instead of formatting it: its disk may not be mounted.
    #[arg(long)]
    require_formatted: bool,
    /// Where `/health` and `/metrics` are served; empty: nowhere.
    #[arg(long, value_name = "ADDR")]
    http_listen: Option<String>,
    /// Allow an open cluster to listen on other interfaces than loopback: whoever reaches the port can do everything.
    #[arg(long)]
    insecure_any_interface: bool,
    /// How log lines look.
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<Format>,
    /// Which log lines appear, such as `info` or `warn,cairn_core=debug`.
    #[arg(long, value_name = "FILTER")]
    log_filter: Option<String>,
    /// Write the bound addresses to this file once they are bound: `listen=ADDR` and `http=ADDR`, a line each.
    #[arg(long, value_name = "FILE", hide = true)]
    ports_file: Option<PathBuf>,
    /// End at once when the process that started this one, of this id, ends, however it ends.
    #[arg(long, value_name = "PID", hide = true)]
    end_with_parent: Option<i32>,
}

impl Common {
    /// Overrides settings.
    fn apply(&self, options: CommonOptions<'_>) {
        *options.require_formatted |= self.require_formatted;
        set(options.http_listen, self.http_listen.clone());
        *options.insecure_any_interface |= self.insecure_any_interface;
        set(options.log_format, self.log_format.map(Into::into));
        set(options.log_filter, self.log_filter.clone());
    }

    /// Sets the process up.
    fn begin(&self, settings: &Settings) -> Result<Log> {
        let log = Log::begin(settings.log_format, &settings.log_filter)?;
        self.end_with_parent.map_or(Ok(()), end_with)?;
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
    /// Directory of the log; it must exist. A blank one becomes a new cluster, unless there are other masters.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Where clients and chunkservers connect [default: 127.0.0.1:7400].
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Where other masters can reach this one [default: the address listened on].
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// The cluster's masters, this one among them. If there are others, they fill a blank or damaged directory.
    #[arg(long, value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    masters: Vec<String>,
    /// Have a blank or damaged directory filled by the other masters of the cluster, instead of making a new cluster in it.
    #[arg(long)]
    join: bool,
    /// Make a new cluster in a blank directory, though there are to be other masters: for the first start of the first one.
    #[arg(long, conflicts_with = "accept_backup")]
    new_cluster: bool,
    /// Serve the cluster's members alone, on any interface; `cairn-master secure` comes first.
    #[arg(long = "secure", visible_alias = "closed")]
    closed: bool,
    /// The directory is a restored backup: have the cluster go on from it, without what was stored since, and end. Start the master
    /// again after that.
    #[arg(long)]
    accept_backup: bool,
    #[command(flatten)]
    common: Common,
}

impl MasterArgs {
    /// The settings, as far as flags that only masters have change them.
    pub(crate) fn options(&self) -> Result<MasterOptions> {
        let mut options = load(self.common.config.as_deref(), MasterOptions::load)?;
        set(&mut options.data, self.data.clone());
        set(&mut options.listen, self.listen.clone());
        set(&mut options.advertise, self.advertise.clone());
        set(&mut options.masters, Some(self.masters.clone()).filter(|masters| !masters.is_empty()));
        options.join |= self.join;
        options.new_cluster = self.new_cluster;
        options.closed |= self.closed;
        options.accept_backup = self.accept_backup;
        // Accepted is what is there: nobody means a new cluster.
        options.require_formatted |= self.accept_backup;
        Ok(options)
    }
}

/// The command line of `cairn-chunkserver`.
#[derive(Debug, Args)]
pub struct ChunkserverArgs {
    /// Directory of a volume, one for each disk; it must exist.
    #[arg(long, value_name = "DIR")]
    data: Vec<PathBuf>,
    /// Where clients and other chunkservers connect [default: 127.0.0.1:7410].
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// The masters [default: 127.0.0.1:7400].
    #[arg(long, value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    master: Vec<String>,
    /// Servers of one rack fail together; replicas are spread over racks.
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// Where others can reach this server [default: the address listened on].
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Become a member of a closed cluster, with a line of `cairn invite servers`. Once that is done it changes nothing.
    #[arg(long, value_name = "LINE")]
    join: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl ChunkserverArgs {
    /// The settings, as far as flags that only chunkservers have change them.
    fn options(&self) -> Result<ChunkserverOptions> {
        let mut options = load(self.common.config.as_deref(), ChunkserverOptions::load)?;
        set(&mut options.data, Some(self.data.clone()).filter(|data| !data.is_empty()));
        set(&mut options.listen, self.listen.clone());
        set(&mut options.masters, Some(self.master.clone()).filter(|masters| !masters.is_empty()));
        set(&mut options.rack, self.rack.clone());
        set(&mut options.advertise, self.advertise.clone());
        options.invitation = self.join.clone();
        Ok(options)
    }
}

/// What a chunkserver does besides running.
#[derive(Debug, Subcommand)]
pub enum ChunkserverTool {
    /// Have its volumes join a closed cluster, and end: for chunkservers that something else starts.
    Join {
        /// What `cairn invite servers` printed; `-` reads it from standard input.
        #[arg(required = true)]
        line: Vec<String>,
    },
}

/// The daemons' command lines, for their manual pages.
pub fn commands() -> [Command; 3] {
    let about =
        |name, about: &'static str| Command::new(name).version(env!("CARGO_PKG_VERSION")).about(about);
    [
        MasterTool::augment_subcommands(MasterArgs::augment_args(about(
            "cairn-master",
            "Cairn's master: keeps the namespace and knows where every chunk is",
        )))
        .subcommand_required(false),
        ChunkserverTool::augment_subcommands(ChunkserverArgs::augment_args(about(
            "cairn-chunkserver",
            "Cairn's chunkserver: keeps chunks on this machine's disks",
        )))
        .subcommand_required(false),
        GatewayArgs::augment_args(about("cairn-gateway", "Cairn's gateway: S3 for the files of a cluster")),
    ]
}

/// Starts a master in this process, and what gives space back beside it.
pub async fn start_master(options: MasterOptions) -> Result<Handle, StartError> {
    let handle = MasterDaemon::start(options.clone()).await?;
    let address =
        if options.advertise.is_empty() { handle.address().to_string() } else { options.advertise.clone() };
    tokio::spawn(cleaner::run(address, MasterDaemon::membership(&options)?, options.tuning.min_free_bytes));
    Ok(handle)
}

/// Runs a master until SIGINT or SIGTERM.
///
/// # Errors
/// One sentence that says what to do, with exit code 2 when it could not start.
pub fn run_master(args: MasterArgs) -> Result<()> {
    let read = || {
        let mut options = args.options()?;
        args.common.apply(options.common());
        Ok((Settings::new(options.clone(), MasterOptions::common)?, options))
    };
    let (settings, options) = read()?;
    let log = args.common.begin(&settings)?;
    if args.common.check {
        return check(MasterDaemon::check(&options));
    }
    let again = || settings.read_again(&log, read().map(|(settings, _)| settings));
    serve(start_master(options), args.common.ports_file.as_deref(), again)
}

/// Runs a chunkserver until SIGINT or SIGTERM.
///
/// # Errors
/// One sentence that says what to do, with exit code 2 when it could not start.
pub fn run_chunkserver(args: ChunkserverArgs) -> Result<()> {
    let read = || {
        let mut options = args.options()?;
        args.common.apply(options.common());
        Ok((Settings::new(options.clone(), ChunkserverOptions::common)?, options))
    };
    let (settings, options) = read()?;
    let log = args.common.begin(&settings)?;
    if args.common.check {
        return check(check_chunkserver(&options));
    }
    check_reach(&options).map_err(usage)?;
    let again = || settings.read_again(&log, read().map(|(settings, _)| settings));
    serve(async move { ChunkserverDaemon::start(options).await }, args.common.ports_file.as_deref(), again)
}

/// Whether a chunkserver could be started with these settings, as far as can be told without opening or binding anything.
pub async fn check_chunkserver(options: &ChunkserverOptions) -> Result<(), StartError> {
    check_reach(options)?;
    ChunkserverDaemon::check(options).await
}

/// Says what is to be done for a chunkserver that others are to reach, which depends on whether it has joined a cluster.
fn check_reach(options: &ChunkserverOptions) -> Result<(), ConfigError> {
    let has_joined = options.data.iter().any(|volume| volume.join(IDENTITY).exists());
    options.check_reach(has_joined || options.invitation.is_some())
}

/// Has a chunkserver's volumes join a closed cluster, and ends.
///
/// # Errors
/// One sentence that says what to do.
pub fn join_volumes(args: ChunkserverArgs, line: &[String]) -> Result<()> {
    let mut options = args.options()?;
    options.invitation = Some(pasted(line)?);
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = runtime.block_on(ChunkserverDaemon::join(options)).map_err(usage)?;
    let text = format!("{server} is a member of the cluster; start it, or start it again.");
    writeln!(std::io::stdout(), "{text}").context("writing to standard output")
}

fn load<T: Default>(file: Option<&Path>, load: fn(&Path) -> Result<T, ConfigError>) -> Result<T> {
    match file {
        Some(file) => load(file).map_err(usage),
        None => Ok(T::default()),
    }
}

/// Says what `found` says of settings.
fn check(found: impl Future<Output = Result<(), StartError>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(found).map_err(usage)?;
    writeln!(std::io::stdout(), "The settings can be used.").context("writing to standard output")
}

fn set<T>(option: &mut T, given: Option<T>) {
    if let Some(given) = given {
        *option = given;
    }
}

/// Runs a daemon; `again` has it read its settings again.
fn serve(
    start: impl Future<Output = Result<Handle, StartError>>,
    ports: Option<&Path>,
    again: impl Fn(),
) -> Result<()> {
    // What users store is private to them, whatever the mode of the data directory.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let handle = start.await.map_err(usage)?;
        if let Some(file) = ports {
            write_ports(handle.address(), handle.http_address(), file)?;
        }
        until_signal(handle, again).await
    })
}

async fn until_signal(handle: Handle, again: impl Fn()) -> Result<()> {
    tokio::select! {
        biased;
        // What a daemon finds on its disks (a damaged log, a foreign directory) is for an operator to settle.
        (reason, failed) = handle.halted() => return if failed { Err(usage(reason)) } else { Ok(()) },
        asked = asked_to_end_or(again) => asked?,
    }
    if !handle.shutdown().await {
        return Err(Exit::Failed.because("did not end in good order in time; nothing acknowledged is lost"));
    }
    Ok(())
}
