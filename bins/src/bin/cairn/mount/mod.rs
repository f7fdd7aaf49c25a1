//! `cairn mount` and `cairn umount`.

pub(crate) mod helper;
pub(crate) mod loss;
mod options;

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_common::mount::{mount_at, place, table, take_down};
use cairn_common::output::Output;
use runtime_real::client::Cluster;
use rustix::io::Errno;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::{MountArgs, UmountArgs};

/// Tells a process that it is the one in the background, and to say [`DONE`] once the mount is there.
const BEHIND: &str = "CAIRN_MOUNT_IN_BACKGROUND";
const DONE: &str = "mounted";

/// The process in the background keeps nothing that whoever started it had open: a lock, for example, would be held for as long as the mount.
pub(crate) fn let_go() {
    if std::env::var_os(BEHIND).is_none() {
        return;
    }
    let Ok(open) = std::fs::read_dir("/proc/self/fd") else { return };
    let numbers: Vec<i32> =
        open.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for number in numbers.into_iter().filter(|number| *number > 2) {
        // One of them was the list's.
        let _ = nix::unistd::close(number);
    }
}

/// Whether this process is to start the mount in another one.
pub(crate) fn starts_another(args: &MountArgs) -> bool {
    !args.foreground && std::env::var_os(BEHIND).is_none()
}

/// Starts this command again, and waits until the mount is there, or the other process has said why not.
pub(crate) fn in_background(out: Output, args: &MountArgs) -> Result<()> {
    let place = place(&args.at)?;
    let mut again = Command::new(std::env::current_exe().context("own path")?);
    // `mount.cairn` is called otherwise, and is told apart by its name.
    std::os::unix::process::CommandExt::arg0(&mut again, std::env::args_os().next().unwrap_or_default());
    again.args(std::env::args_os().skip(1)).env(BEHIND, "1").stdin(Stdio::null()).stdout(Stdio::piped());
    let mut other = again.spawn().context("starting the mount's process")?;
    let mut said = String::new();
    if let Some(stdout) = other.stdout.take() {
        BufReader::new(stdout).read_line(&mut said).context("waiting for the mount")?;
    }
    if said.trim_end() == DONE {
        return out.done(&json!({ "at": place.display().to_string(), "path": args.path }));
    }
    // It has said why.
    let code = other.wait().context("waiting for the mount's process")?.code();
    std::process::exit(code.unwrap_or(Exit::Failed as i32));
}

/// Mounts, and serves until it is unmounted or the process is told to end.
pub(crate) async fn mount(cluster: &Cluster, masters: &[String], out: Output, args: MountArgs) -> Result<()> {
    let at = place(&args.at)?;
    let options = options::parse(&args, masters, &at)?;
    let arguments: Vec<_> = std::env::args_os().collect();
    if helper::is_called(&arguments) && is_served(&at, &options.source)? {
        // `mount -a` asks for all that its table has, again and again.
        writeln!(std::io::stdout(), "{DONE}")?;
        return Ok(());
    }
    let log = log_of(&args, &options, &at)?;
    runtime_real::log::init(runtime_real::log::LogFormat::Text, "warn,fuser=error").map_err(usage)?;
    // Before anything is mounted that they would leave behind.
    let mut signals =
        [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
    let ([interrupt, terminate, hang_up], mut quit) = (&mut signals, signal(SignalKind::quit())?);
    let mounted = tokio::select! {
        mounted = mount_at(cluster, &at, options) => mounted?,
        _ = interrupt.recv() => return Err(Exit::Interrupted.because("interrupted")),
        _ = terminate.recv() => return Err(Exit::Terminated.because("terminated")),
        silent = super::tell_of_silence(cluster, out) => return silent,
    };
    let device = table::at(&at)?.map(|entry| entry.device);
    let told = match std::env::var_os(BEHIND) {
        Some(_) => leave(&log),
        None => out.result(
            &format!("{} of the cluster is at {}. Ctrl-C unmounts it.", args.path, at.display()),
            &json!({ "at": at.display().to_string(), "path": args.path }),
        ),
    };
    if let Err(error) = told {
        // Nobody would know of it.
        let _ = mounted.unmount().await;
        return Err(error);
    }
    let unmounted = tokio::select! {
        ended = mounted.unmounted() => Some(ended),
        // A terminal that is closed ends what stays in its foreground.
        _ = hang_up.recv() => None,
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = quit.recv() => None,
    };
    // The signal handlers stay installed, so a further signal does not cut the flush short.
    let ended = match unmounted {
        Some(ended) => mounted.finish().await.and(ended),
        // It was detached while in use, and another mount may be there now.
        None if table::at(&at).is_ok_and(|entry| entry.map(|entry| entry.device) != device) => {
            mounted.finish().await
        }
        None => mounted.unmount().await,
    };
    ended.map_err(|why| Exit::Failed.because(format!("{}: {why}", at.display())))
}

/// Whether this very mount is there already.
fn is_served(at: &Path, source: &str) -> Result<bool> {
    let is_there = table::at(at)?.is_some_and(|entry| entry.source == source);
    Ok(is_there && std::fs::metadata(at).is_ok())
}

/// Where the mount in the background writes what it has to say.
fn log_of(args: &MountArgs, options: &MountOptions, at: &Path) -> Result<File> {
    if args.log.is_none()
        && options.mode == cairn_mount::CommitMode::WriteBack
        && std::env::var_os(BEHIND).is_some()
        && let Ok(log) = cairn_mount::open_default_log(options.rescue_dir.as_deref(), at)
    {
        return Ok(log);
    }
    let log = args.log.as_deref().unwrap_or(Path::new("/dev/null"));
    let opened = OpenOptions::new().create(true).append(true).open(log);
    opened.map_err(|error| usage(format!("{}: {error}", log.display())))
}

/// Lets go of the terminal and of whoever waits for the mount.
fn leave(log: &File) -> Result<()> {
    // It fails for who leads a group of processes, and is in nobody's way then.
    let _ = rustix::process::setsid();
    std::env::set_current_dir("/")?;
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{DONE}").and_then(|()| stdout.flush()).context("telling that it is mounted")?;
    rustix::stdio::dup2_stderr(log)?;
    rustix::stdio::dup2_stdout(log)?;
    Ok(())
}

pub(crate) fn umount(out: Output, args: &UmountArgs) -> Result<()> {
    for at in &args.at {
        let at = place(at)?;
        if table::at(&at)?.is_none() {
            return Err(usage(format!("{} has no cluster mounted", at.display())));
        }
        // The machine may be switched off next. A mount that can't be opened is dead, or another user's.
        let mounted = if args.lazy { None } else { std::fs::File::open(&at).ok() };
        let synced = mounted.map_or(Ok(()), |mounted| mounted.sync_all());
        let loss = if synced.is_err() { loss::describe(&at).ok().flatten() } else { None };
        take_down(&at, args.lazy)?;
        if let Some(loss) = loss {
            return Err(Exit::Failed.because(format!("{} is unmounted, but {loss}", at.display())));
        }
        if let Err(error) = synced
            && Errno::from_io_error(&error) != Some(Errno::NOTCONN)
        {
            let text = format!(
                "{} is unmounted, but not all changes are stored: {error}. The mount's process retries until its timeout; a write-back mount saves what is left in its rescue directory",
                at.display()
            );
            return Err(Exit::Failed.because(text));
        }
        out.done(&json!({ "at": at.display().to_string() }))?;
    }
    Ok(())
}
