//! Shell completion of paths in the cluster.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use cairn_core::name;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use runtime_real::client::{Cluster, membership};

use crate::paths::CLUSTER_PREFIX;

/// How long a completion may wait for the cluster.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

/// Completes paths of the cluster.
pub(super) fn remote_completer() -> ArgValueCompleter {
    ArgValueCompleter::new(complete_path)
}

fn complete_path(typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = &name::from_input(typed.as_bytes());
    let path = typed.strip_prefix(CLUSTER_PREFIX).unwrap_or(typed);
    let Some((directory, name_prefix)) = path.rsplit_once('/') else { return Vec::new() };
    let typed_directory = &typed[..typed.len() - name_prefix.len()];
    let names = list_names(if directory.is_empty() { "/" } else { directory }, name_prefix);
    let matching = names.unwrap_or_default().into_iter().filter(|name| name.starts_with(name_prefix));
    matching
        .map(|name| {
            CompletionCandidate::new(name::printable(&format!("{typed_directory}{name}")).into_owned())
        })
        .collect()
}

/// Lists the names in a directory that start with `name_prefix`, with a slash after directories. Errors are
/// not printed, because the user is in the middle of typing.
fn list_names(directory: &str, name_prefix: &str) -> Option<Vec<String>> {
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
        let read_pages = async {
            while let Ok(Some(entries)) = listing.next_page().await {
                let matching = entries.into_iter().filter(|entry| entry.path.starts_with(name_prefix));
                names.extend(
                    matching
                        .map(|entry| if entry.directory { format!("{}/", entry.path) } else { entry.path }),
                );
            }
        };
        // On timeout, use the names received so far.
        let _ = tokio::time::timeout(COMPLETION_TIMEOUT, read_pages).await;
        names
    });
    Some(names)
}
