//! The `cairn` command-line client: parses arguments, connects to the cluster, and dispatches to the
//! commands.

mod args;
mod cluster_summary;
mod complete;
mod connect;
mod copy;
mod exposure;
mod interrupt;
mod logs;
mod modes;
mod mount;
mod names;
mod operand;
mod operate;
mod paths;
mod tally;
mod waiting;
mod walk;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::{Exit, exit_of, finish, usage};
use cairn_common::output::Output;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use indicatif::HumanDuration;
use runtime_real::client::Cluster;
use rustix::fs::Mode;

use crate::args::{AdminCommand, Cli, Command, DaemonCommand, FindArgs, Global};
use crate::connect::Connection;
use crate::copy::{cat, get, put, server_copy, sync};
use crate::logs::{append, tail};
use crate::names::{
    acl, attributes, class, edit, find, follow_symlinks, list, mkdir, remove, rename, show, snapshot, touch,
    trash,
};
use crate::operate::{
    df, doctor, drain, fsck, health, keys, masters, principals, quota, recover_log, restore, stats, status,
};
use crate::waiting::{report_unresponsive_master, report_waits};

fn main() -> ExitCode {
    cairn_common::mount::watchdog::serve_if_requested();
    mount::close_inherited_fds();
    complete::complete_if_requested();
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let is_helper = mount::helper::is_invoked_as_helper(&arguments);
    if is_helper {
        arguments = match mount::helper::translate_arguments(&arguments) {
            Ok(Some(translated)) => translated,
            Ok(None) => return ExitCode::SUCCESS,
            Err(reason) => {
                _ = finish("mount.cairn", Err(usage(reason)));
                return mount::helper::exit_code(false, true);
            }
        };
    }
    let arguments = Vec::from_iter(FindArgs::long_options(arguments.into_iter()));
    let cli = match Cli::try_parse_from(&arguments) {
        Ok(cli) => cli,
        Err(mut error) => {
            if matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            ) {
                error = args::help::grouped(Cli::command())
                    .try_get_matches_from(&arguments)
                    .err()
                    .unwrap_or(error);
            }
            let code = print_clap_message(&error);
            return if is_helper { mount::helper::exit_code(false, true) } else { code };
        }
    };
    if matches!(cli.command, Command::Dev(_) | Command::Daemon(_)) {
        // The daemons' own files hold users' private data, so only their owner may read them.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
    }
    let result = match cli.command {
        Command::Daemon(DaemonCommand::Master(args)) => bins::run_master(args),
        Command::Daemon(DaemonCommand::Chunkserver(args)) => bins::run_chunkserver(args),
        Command::Daemon(DaemonCommand::Gateway(args)) => bins::run_gateway(args),
        Command::Mount(args) if args.acknowledge_loss => mount::loss::acknowledge(
            Output { json: cli.global.json, quiet: cli.global.quiet, only_prints: false },
            &args.mount_point,
        ),
        Command::Mount(args) if mount::remount::is_requested(&args) => mount::remount::remount(
            Output { json: cli.global.json, quiet: cli.global.quiet, only_prints: false },
            &args,
        ),
        Command::Mount(args) if mount::needs_background_process(&args) => mount::mount_in_background(
            Output { json: cli.global.json, quiet: cli.global.quiet, only_prints: false },
            &args,
        ),
        command => run(cli.global, command),
    };
    if is_helper {
        let is_usage = result.as_ref().is_err_and(|error| exit_of(error) == Exit::Usage);
        let succeeded = result.is_ok();
        _ = finish("mount.cairn", result);
        return mount::helper::exit_code(succeeded, is_usage);
    }
    finish("cairn", result)
}

/// Prints help, the version, or a usage error.
fn print_clap_message(error: &clap::Error) -> ExitCode {
    let printed = error.print().and_then(|()| std::io::stdout().flush());
    if error.use_stderr() {
        return ExitCode::from(Exit::Usage as u8);
    }
    let out = Output { json: false, quiet: false, only_prints: true };
    finish("cairn", out.check_write(printed))
}

fn run(global: Global, command: Command) -> Result<()> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if matches!(command, Command::Mount(_)) && std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        // Each request wakes one more worker than it needs. The programs and the thread that reads their
        // requests need cores too.
        runtime
            .worker_threads(std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)));
    }
    let runtime = runtime.enable_all().build()?;
    let result = runtime.block_on(dispatch(global, command));
    // A read of standard input cannot be cancelled, so do not wait for it on exit.
    runtime.shutdown_background();
    Output::finish(result)
}

async fn dispatch(global: Global, mut command: Command) -> Result<()> {
    let out = Output { json: global.json, quiet: global.quiet, only_prints: command.only_prints() };
    match command {
        Command::Completions { shell } => {
            let script = complete::script(shell)?;
            let mut stdout = std::io::stdout().lock();
            return out.check_write(stdout.write_all(&script).and_then(|()| stdout.flush()));
        }
        Command::Man { directory } => return complete::write_man_pages(&directory),
        Command::Dev(args) => {
            interrupt::terminate_when_hung_up()?;
            return cairn_tools::run_dev(out, args, |options| Box::pin(bins::start_master(options))).await;
        }
        Command::Doctor(args) => return doctor::doctor(out, args).await,
        Command::Join(args) => {
            return interrupt::cancel_on_signal(principals::join(out, args, global.identity.as_deref()))
                .await;
        }
        Command::Invite(ref mut args) => args.apply_groups_option(&global.groups),
        Command::Umount(args) => return mount::umount(out, &args),
        Command::Bench(args) => return interrupt::cancel_on_signal(cairn_tools::run_bench(out, args)).await,
        Command::Chaos(args) => {
            interrupt::terminate_when_hung_up()?;
            return cairn_tools::run_chaos(out, args).await;
        }
        _ => {}
    }
    let Connection { cluster, options } = connect::connect(&global, &command).await?;
    if let Command::Mount(args) = command {
        return mount::mount(&cluster, &options.masters, out, args).await;
    }
    interrupt::force_exit_after_signal()?;
    interrupt::handle_file_size_signal()?;
    let stores_data = matches!(command, Command::Put(_) | Command::Sync(_) | Command::Append(_));
    let timeout = global.timeout.map(Duration::from_secs);
    let work = async {
        interrupt::cancel_on_signal(follow_symlinks::resolve(&cluster, &mut command, global.literal)).await?;
        match command {
            Command::Put(args) => {
                interrupt::notify_on_signal(|stop| put::put(&cluster, out, args, stop)).await
            }
            Command::Append(args) => {
                interrupt::notify_on_signal(|stop| append::append(&cluster, out, args, stop)).await
            }
            Command::Sync(args) => {
                interrupt::notify_on_signal(|stop| sync::sync(&cluster, out, args, stop)).await
            }
            Command::Stats(args) => {
                interrupt::cancel_on_signal(stats::stats(&cluster, &options, out, args)).await
            }
            Command::Invite(args) => {
                interrupt::cancel_on_signal(principals::invite(&cluster, &options, out, args)).await
            }
            command => interrupt::cancel_on_signal(client_command(&cluster, out, command, timeout)).await,
        }
    };
    let result = tokio::select! {
        biased;
        result = work => result,
        result = report_unresponsive_master(&cluster, out) => result,
        result = report_waits(&cluster, out, stores_data) => result,
    };
    if let Some(age) = cluster.oldest_answer().await {
        let age = Duration::from_secs(age.as_secs() + 1);
        out.notice(&format!("no leader: these results may be up to {} out of date", HumanDuration(age)))?;
    } else if result.is_ok() {
        connect::remember_masters(&cluster, &options.masters).await;
    }
    recover_log::name_stuck_log(&cluster, result).await
}

async fn client_command(
    cluster: &Cluster,
    out: Output,
    command: Command,
    timeout: Option<Duration>,
) -> Result<()> {
    match command {
        Command::Get(args) => get::get(cluster, out, args).await,
        Command::Cp(args) => server_copy::cp(cluster, out, args).await,
        Command::Concat(args) => server_copy::concat(cluster, out, args).await,
        Command::Cat(args) => cat::cat(cluster, out, args).await,
        Command::Head(args) => cat::head(cluster, out, args).await,
        Command::Tail(args) => tail::tail(cluster, out, args).await,
        Command::Ls(args) => list::ls(cluster, out, args).await,
        Command::Find(args) => find::find(cluster, out, args).await,
        Command::Mkdir(args) => mkdir::mkdir(cluster, out, args).await,
        Command::Touch(args) => touch::touch(cluster, out, args).await,
        Command::Truncate(args) => edit::truncate(cluster, out, args).await,
        Command::Write(args) => edit::write(cluster, out, args).await,
        Command::Mv(args) => rename::mv(cluster, out, args).await,
        Command::Rm(args) => remove::rm(cluster, out, args).await,
        Command::Restore(args) => names::undelete::restore(cluster, out, args).await,
        Command::Trash(args) => trash::trash(cluster, out, args).await,
        Command::Chmod(args) => attributes::chmod(cluster, out, args).await,
        Command::Chown(args) => attributes::chown(cluster, out, args).await,
        Command::Getfacl(args) => acl::getfacl(cluster, out, args).await,
        Command::Setfacl(args) => acl::setfacl(cluster, out, args).await,
        Command::Quota(command) => quota::quota(cluster, out, command).await,
        Command::Class(command) => class::class(cluster, out, command, timeout).await,
        Command::Snapshot(command) => snapshot::snapshot(cluster, out, command).await,
        Command::Mirror(command) => operate::mirror::mirror(cluster, out, command).await,
        Command::Feed(command) => operate::feed::feed(cluster, out, command).await,
        Command::Watch(args) => operate::feed::watch(cluster, out, args).await,
        Command::Stat(args) => show::stat(cluster, out, args).await,
        Command::Checksum(args) => show::checksum(cluster, out, args).await,
        Command::Sha256sum(args) => show::sha256sum(cluster, out, args).await,
        Command::Du(args) => names::usage::du(cluster, out, args).await,
        Command::Df(args) => df::df(cluster, out, args).await,
        Command::Compact(args) => operate::space::compact(cluster, out, args).await,
        Command::Status(args) => status::status(cluster, out, args, timeout).await,
        Command::Health(args) => health::health(cluster, out, args, timeout).await,
        Command::Drain(args) => drain::drain(cluster, out, args, timeout).await,
        Command::Admin(AdminCommand::Masters { command }) => {
            masters::masters(cluster, out, command, timeout).await
        }
        Command::Admin(AdminCommand::FinishRestore) => restore::finish(cluster, out).await,
        Command::Admin(AdminCommand::RecoverLog(args)) => {
            recover_log::recover(cluster, out, args, timeout).await
        }
        Command::Admin(AdminCommand::S3Key { command }) => keys::keys(cluster, out, command).await,
        Command::Admin(AdminCommand::S3Public(args)) => keys::public(cluster, out, args).await,
        Command::Admin(AdminCommand::S3Lifecycle(args)) => keys::lifecycle(cluster, out, args).await,
        Command::Admin(AdminCommand::S3Versioning(args)) => {
            operate::versioning::versioning(cluster, out, args).await
        }
        Command::Members => principals::members(cluster, out).await,
        Command::Revoke(args) => principals::revoke(cluster, out, args).await,
        Command::Fsck(args) if args.strays => fsck::strays(cluster, out).await,
        Command::Fsck(_) => fsck::fsck(cluster, out).await,
        Command::Put(_)
        | Command::Append(_)
        | Command::Sync(_)
        | Command::Stats(_)
        | Command::Join(_)
        | Command::Invite(_)
        | Command::Dev(_)
        | Command::Bench(_)
        | Command::Doctor(_)
        | Command::Chaos(_)
        | Command::Completions { .. }
        | Command::Man { .. }
        | Command::Mount(_)
        | Command::Umount(_)
        | Command::Daemon(_) => Ok(()),
    }
}
