//! Manual pages and shell completion, generated from the command-line definition. Completion includes paths
//! in the cluster.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use cairn_common::text::shown;
use cairn_core::name;
use clap::CommandFactory;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};
use runtime_real::client::{Cluster, membership};

use crate::args::{CLUSTER, Cli};

/// Environment variable that the completion scripts set to request completions.
const COMPLETE_VAR: &str = "CAIRN_COMPLETE";
/// How long a completion may wait for the cluster.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

/// Prints completions and exits, if the shell requested them.
pub(crate) fn answer() {
    CompleteEnv::with_factory(Cli::command).var(COMPLETE_VAR).complete();
}

/// Returns the script that registers completion in `shell`.
pub(crate) fn script(shell: clap_complete::Shell) -> Result<Vec<u8>> {
    let shells = Shells::builtins();
    let name = shell.to_string();
    let shell = shells.completer(&name).ok_or_else(|| usage(format!("{name}: not supported")))?;
    let mut script = Vec::new();
    shell
        .write_registration(COMPLETE_VAR, "cairn", "cairn", "cairn", &mut script)
        .context("writing the script")?;
    Ok(script)
}

/// Writes the manual pages of all programs, generated from their help text.
pub(crate) fn manual(directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory).with_context(|| shown(directory))?;
    for program in [Cli::command()].into_iter().chain(bins::commands()) {
        clap_mangen::generate_to(program, directory).with_context(|| shown(directory))?;
    }
    Ok(())
}

/// Completes paths of the cluster.
pub(crate) fn remote_completer() -> ArgValueCompleter {
    ArgValueCompleter::new(paths)
}

fn paths(typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = &name::from_input(typed.as_bytes());
    let path = typed.strip_prefix(CLUSTER).unwrap_or(typed);
    let Some((directory, begun)) = path.rsplit_once('/') else { return Vec::new() };
    let before = &typed[..typed.len() - begun.len()];
    let found = list(if directory.is_empty() { "/" } else { directory }, begun);
    let fitting = found.unwrap_or_default().into_iter().filter(|name| name.starts_with(begun));
    fitting
        .map(|name| CompletionCandidate::new(name::printable(&format!("{before}{name}")).into_owned()))
        .collect()
}

/// Lists the names in a directory that start with `begun`, with a slash after directories. Errors are not
/// printed, because the user is in the middle of typing.
fn list(directory: &str, begun: &str) -> Option<Vec<String>> {
    let mut options = membership::options(None).ok()?;
    if let Ok(masters) = std::env::var("CAIRN_MASTER")
        && !masters.is_empty()
    {
        options.masters = masters.split(',').map(|master| master.trim().to_owned()).collect();
    }
    options.validate().ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let names = runtime.block_on(async {
        let cluster = Cluster::builder().options(options).connect();
        let mut listing = cluster.list(directory);
        let mut names = Vec::new();
        let all = async {
            while let Ok(Some(entries)) = listing.next_page().await {
                let fitting = entries.into_iter().filter(|entry| entry.path.starts_with(begun));
                names.extend(
                    fitting
                        .map(|entry| if entry.directory { format!("{}/", entry.path) } else { entry.path }),
                );
            }
        };
        // On timeout, use the names received so far.
        let _ = tokio::time::timeout(COMPLETION_TIMEOUT, all).await;
        names
    });
    Some(names)
}
