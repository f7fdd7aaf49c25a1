//! Process management shared by all daemons: signals, the ports file, and exiting with the parent.

use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};

/// Makes the kernel kill this process when its parent exits.
pub(crate) fn exit_with_parent(parent: i32) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL)).context("setting the parent-death signal")?;
    // The parent may have exited before the signal was set.
    if getppid().map(Pid::as_raw_pid) != Some(parent) {
        return Err(usage(format!("the parent process {parent} has ended")));
    }
    Ok(())
}

/// Writes the bound addresses to `file` atomically, so that a waiting process never reads a partial file.
pub(crate) fn write_ports(listen: SocketAddr, http: Option<SocketAddr>, file: &Path) -> Result<()> {
    let http = http.map_or_else(String::new, |address| format!("http={address}\n"));
    let temporary = file.with_extension("new");
    std::fs::write(&temporary, format!("listen={listen}\n{http}"))
        .and_then(|()| std::fs::rename(&temporary, file))
        .with_context(|| format!("writing {}", file.display()))
}

/// Installs the signal handlers, and returns a future that waits for SIGINT or SIGTERM and calls `on_hangup`
/// on each SIGHUP. SIGHUP does not stop the daemon, because logrotate and closing terminals send it. Call
/// this before the ports file announces the daemon.
pub(crate) fn shutdown_signal(mut on_hangup: impl FnMut()) -> std::io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    Ok(async move {
        let name = loop {
            tokio::select! {
                biased;
                _ = interrupt.recv() => break "SIGINT",
                _ = terminate.recv() => break "SIGTERM",
                _ = hang_up.recv() => on_hangup(),
            }
        };
        tracing::info!("{name}: shutting down gracefully");
    })
}

/// Prints a notice to standard error.
pub(crate) fn print_notice(text: &str) {
    // Standard error may be closed.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Replaces this process with a new instance of the same command. Returns only if that fails.
pub(crate) fn restart_process() -> anyhow::Error {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let error = std::process::Command::new(&program).args(arguments).exec();
    anyhow::Error::new(error).context(format!("restarting {}", program.display()))
}
