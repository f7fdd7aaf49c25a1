//! Runs the system's programs, such as `ip`.

use std::process::Command;

use anyhow::{Context, Result, bail};

/// Returns a command for an iproute2 or util-linux program. Adds the `sbin` directories, which are not on
/// every user's `PATH`.
pub(super) fn tool(name: &str) -> Command {
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new(name);
    command.env("PATH", format!("{path}:/usr/sbin:/usr/bin:/sbin:/bin"));
    command
}

/// Runs a program to completion. If it fails, the error contains its standard error.
pub(super) async fn run(mut command: tokio::process::Command) -> Result<()> {
    let name = command.as_std().get_program().to_string_lossy().into_owned();
    let child = command.kill_on_drop(true).spawn().with_context(|| format!("starting {name}"))?;
    check_output(&name, &child.wait_with_output().await?)
}

/// Converts a program's failure into an error that contains its standard error.
pub(super) fn check_output(name: &str, output: &std::process::Output) -> Result<()> {
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let prefix = format!("{name}: ");
    let lines: Vec<&str> = stderr
        .lines()
        .map(|line| line.trim().trim_start_matches(&prefix))
        .filter(|line| !line.is_empty())
        .collect();
    bail!("{name}: {}", if lines.is_empty() { output.status.to_string() } else { lines.join("; ") })
}
