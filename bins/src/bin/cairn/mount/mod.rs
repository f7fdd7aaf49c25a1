//! `cairn mount` and `cairn umount`. A background mount runs in a second process, and the first exits once
//! the mount is ready.

pub(crate) mod helper;
mod log;
pub(crate) mod loss;
mod omitted_options;
mod options;
pub(crate) mod remount;

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_common::mount::{mount_cluster_at, resolve_mount_point, table, unmount_with_fallback};
use cairn_common::output::Output;
use cairn_mount::{MountNamespace, MountOptions};
use runtime_real::client::Cluster;
use rustix::io::Errno;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use self::log::BackgroundLog;
use crate::args::{MountArgs, UmountArgs};
use crate::exposure;
use crate::waiting::report_unresponsive_master;

/// Environment variable that marks the background process, which prints [`READY_LINE`] once the mount is
/// ready.
const BACKGROUND_VAR: &str = "CAIRN_MOUNT_IN_BACKGROUND";
const READY_LINE: &str = "mounted";

/// Closes inherited file descriptors in the background process. An inherited lock, for example, would
/// otherwise be held for the life of the mount.
pub(crate) fn close_inherited_fds() {
    if std::env::var_os(BACKGROUND_VAR).is_none() {
        return;
    }
    let Ok(entries) = std::fs::read_dir("/proc/self/fd") else { return };
    let descriptors: Vec<i32> =
        entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for descriptor in descriptors.into_iter().filter(|descriptor| *descriptor > 2) {
        // One of them belonged to the directory listing and is already closed.
        let _ = nix::unistd::close(descriptor);
    }
}

/// Returns whether this process must start the mount in a background process.
pub(crate) fn needs_background_process(args: &MountArgs) -> bool {
    !args.foreground && std::env::var_os(BACKGROUND_VAR).is_none()
}

/// Resolves the mount point, in its namespace.
fn locate_mount_point(args: &MountArgs) -> Result<(MountNamespace, PathBuf)> {
    let Some(argument) = &args.namespace else {
        return Ok((MountNamespace::default(), resolve_mount_point(&args.mount_point)?));
    };
    let path = match argument.to_str().and_then(|text| text.parse::<u32>().ok()) {
        Some(pid) => PathBuf::from(format!("/proc/{pid}/ns/mnt")),
        None => std::path::absolute(argument)?,
    };
    let namespace = MountNamespace::at(&path).map_err(|error| {
        usage(format!(
            "cannot enter the mount namespace {}: {error}; as root, give a process id or a file such as /proc/PID/ns/mnt",
            path.display()
        ))
    })?;
    let mount_point = namespace.enter(|| resolve_mount_point(&args.mount_point))??;
    Ok((namespace, mount_point))
}

/// Runs this command again in the background, and waits until it has mounted or failed.
pub(crate) fn mount_in_background(out: Output, args: &MountArgs) -> Result<()> {
    let (_, mount_point) = locate_mount_point(args)?;
    let mut command = Command::new(std::env::current_exe().context("finding this executable")?);
    // Preserve `argv[0]`, which identifies an invocation as `mount.cairn` with its different arguments.
    std::os::unix::process::CommandExt::arg0(&mut command, std::env::args_os().next().unwrap_or_default());
    command
        .args(std::env::args_os().skip(1))
        .env(BACKGROUND_VAR, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    let mut child = command.spawn().context("starting the mount's process")?;
    let mut first_line = String::new();
    if let Some(stdout) = child.stdout.take() {
        BufReader::new(stdout).read_line(&mut first_line).context("waiting for the mount")?;
    }
    if first_line.trim_end() == READY_LINE {
        return out.print_json(&json!({ "at": mount_point.display().to_string(), "path": args.path }));
    }
    // The child has already printed the error.
    let code = child.wait().context("waiting for the mount's process")?.code();
    std::process::exit(code.unwrap_or(Exit::Failed as i32));
}

/// Mounts the cluster, and serves it until it is unmounted or a signal arrives.
pub(crate) async fn mount(cluster: &Cluster, masters: &[String], out: Output, args: MountArgs) -> Result<()> {
    let (namespace, mount_point) = locate_mount_point(&args)?;
    let arguments: Vec<_> = std::env::args_os().collect();
    let options = MountOptions {
        as_given: [options::with_flags(&args), helper::global_options(&arguments)].concat().join(","),
        ..options::parse(&args, masters, &namespace, &mount_point)?
    };
    if helper::is_invoked_as_helper(&arguments)
        && namespace.enter(|| is_already_mounted(&mount_point, &options.source))??
    {
        // `mount -a` requests every fstab entry each time, even if it is already mounted.
        writeln!(std::io::stdout(), "{READY_LINE}")?;
        return Ok(());
    }
    let log = std::env::var_os(BACKGROUND_VAR)
        .map(|_| BackgroundLog::open(args.log.as_deref(), options.rescue_dir.as_deref(), &mount_point))
        .transpose()?;
    log::init()?;
    cairn_node::panics::exit_on_panic();
    // Install the handlers before mounting, so that a signal cannot leave a dead mount behind.
    let mut signals =
        [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
    let [interrupt, terminate, hang_up] = &mut signals;
    let mut quit = signal(SignalKind::quit())?;
    let mounting = async {
        if let Some(directory) = options.first_rescue_dir(&mount_point) {
            exposure::of_rescue_directory(cluster, &directory)
                .await
                .inspect(|warning| out.print_error(warning));
        }
        mount_cluster_at(cluster, &mount_point, options).await
    };
    let mounted = tokio::select! {
        mounted = mounting => mounted?,
        _ = interrupt.recv() => return Err(Exit::Interrupted.because("interrupted")),
        _ = terminate.recv() => return Err(Exit::Terminated.because("terminated")),
        result = report_unresponsive_master(cluster, out) => return result,
    };
    let device = table::in_namespace(&namespace, &mount_point)?.map(|entry| entry.device);
    let announced = match log {
        Some(log) => detach_and_report_ready(log),
        None => out.print_result(
            &format!(
                "Mounted {} of the cluster at {}. Ctrl-C unmounts it.",
                args.path,
                mount_point.display()
            ),
            &json!({ "at": mount_point.display().to_string(), "path": args.path }),
        ),
    };
    if let Err(error) = announced {
        // The caller would never learn that the mount exists.
        let _ = mounted.unmount().await;
        return Err(error);
    }
    let unmounted = tokio::select! {
        result = mounted.unmounted() => Some(result),
        // Closing the terminal ends a foreground mount.
        _ = hang_up.recv() => None,
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = quit.recv() => None,
    };
    // The signal handlers stay installed, so a further signal does not cut the flush short.
    let result = match unmounted {
        Some(result) => mounted.finish().await.and(result),
        // It was detached while in use, and another mount may be there now.
        None if table::in_namespace(&namespace, &mount_point)
            .is_ok_and(|entry| entry.map(|entry| entry.device) != device) =>
        {
            mounted.finish().await
        }
        None => mounted.unmount().await,
    };
    result.map_err(|reason| Exit::Failed.because(format!("{}: {reason}", mount_point.display())))
}

/// Returns whether a live mount of the same source is already at `mount_point`.
fn is_already_mounted(mount_point: &Path, source: &str) -> Result<bool> {
    let is_listed = table::at(mount_point)?.is_some_and(|entry| entry.source == source);
    Ok(is_listed && std::fs::metadata(mount_point).is_ok())
}

/// Detaches from the terminal, and tells the waiting parent that the mount is ready.
fn detach_and_report_ready(log: BackgroundLog) -> Result<()> {
    // This fails for a process group leader, which is harmless.
    let _ = rustix::process::setsid();
    std::env::set_current_dir("/")?;
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{READY_LINE}")
        .and_then(|()| stdout.flush())
        .context("reporting that the mount is ready")?;
    log.replace_standard_streams()
}

pub(crate) fn umount(out: Output, args: &UmountArgs) -> Result<()> {
    for mount_point in &args.mount_points {
        let mount_point = resolve_mount_point(mount_point)?;
        if table::at(&mount_point)?.is_none() {
            return Err(usage(format!("{} has no cluster mounted", mount_point.display())));
        }
        // Sync first, because the machine may be shut down next. A mount that cannot be opened is dead, or
        // belongs to another user.
        let directory = if args.lazy { None } else { std::fs::File::open(&mount_point).ok() };
        let synced = directory.map_or(Ok(()), |directory| directory.sync_all());
        let loss = if args.lazy { None } else { loss::describe(&mount_point).ok().flatten() };
        unmount_with_fallback(&mount_point, args.lazy)?;
        if let Some(loss) = loss {
            return Err(Exit::Failed.because(format!("{} is unmounted, but {loss}", mount_point.display())));
        }
        if let Err(error) = synced
            && Errno::from_io_error(&error) != Some(Errno::NOTCONN)
        {
            let text = format!(
                "{} is unmounted, but not all changes are stored: {error}. The mount's process retries until its timeout, and then saves what is left in its rescue directory",
                mount_point.display()
            );
            return Err(Exit::Failed.because(text));
        }
        out.print_json(&json!({ "at": mount_point.display().to_string() }))?;
    }
    Ok(())
}
