//! What all servers do as processes, whatever they serve.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};

/// Has the kernel end this process with the one that started it.
pub(crate) fn end_with(parent: i32) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL)).context("asking to end with the parent")?;
    // It may have ended before the kernel was asked.
    if getppid().map(Pid::as_raw_pid) != Some(parent) {
        return Err(usage(format!("process {parent}, which started this one, has ended")));
    }
    Ok(())
}

/// Written to a neighbour and renamed, so that whoever waits for it reads all of it.
pub(crate) fn write_ports(listen: SocketAddr, http: Option<SocketAddr>, file: &Path) -> Result<()> {
    let http = http.map_or_else(String::new, |address| format!("http={address}\n"));
    let temporary = file.with_extension("new");
    std::fs::write(&temporary, format!("listen={listen}\n{http}"))
        .and_then(|()| std::fs::rename(&temporary, file))
        .with_context(|| format!("writing {}", file.display()))
}

/// Waits until somebody wants this process to end.
pub(crate) async fn asked_to_end() -> std::io::Result<()> {
    asked_to_end_or(|| tracing::info!("SIGHUP: there is nothing to read again")).await
}

/// The same; `hung_up` is called at each SIGHUP. That is no wish to end: logrotate sends it, and a terminal that is closed.
pub(crate) async fn asked_to_end_or(mut hung_up: impl FnMut()) -> std::io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    let name = loop {
        tokio::select! {
            biased;
            _ = interrupt.recv() => break "SIGINT",
            _ = terminate.recv() => break "SIGTERM",
            _ = hang_up.recv() => hung_up(),
        }
    };
    tracing::info!("{name}: ending in good order");
    Ok(())
}
