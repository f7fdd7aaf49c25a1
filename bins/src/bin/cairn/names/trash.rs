//! `cairn trash`: lists deleted entries, and purges them to reclaim space before they expire.

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::output::{self, Output};
use cairn_core::id::TrashId;
use cairn_core::message::TrashEntry;
use clap::{Args, Subcommand};
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::without_slash;
use crate::names;

/// Number of entries to purge per request.
const BATCH: usize = 1_000;

#[derive(Debug, Args)]
pub(crate) struct TrashArgs {
    #[command(subcommand)]
    command: Option<TrashCommand>,
}

#[derive(Debug, Subcommand)]
enum TrashCommand {
    /// List the entries that `cairn restore` can restore, and when they expire.
    List,
    /// Permanently delete all entries, or only the named ones, and reclaim their space.
    Empty {
        /// Original paths, including everything below them, or numbers from the list.
        #[arg(value_name = "PATH|NUMBER", value_parser = crate::args::name_text())]
        what: Vec<String>,
    },
}

pub(crate) async fn trash(cluster: &Cluster, out: Output, args: TrashArgs) -> Result<()> {
    match args.command {
        None | Some(TrashCommand::List) => names::list_trash(cluster, out).await,
        Some(TrashCommand::Empty { what }) => empty(cluster, out, &what).await,
    }
}

async fn empty(cluster: &Cluster, out: Output, what: &[String]) -> Result<()> {
    let mut named: Vec<(Named<'_>, bool)> = what.iter().map(|text| (Named::parse(text), false)).collect();
    let mut listing = cluster.trash();
    let (mut due, mut count, mut bytes) = (Vec::new(), 0_u64, 0_u64);
    while let Some(entries) = listing.next_page().await? {
        for entry in entries {
            let mut goes = named.is_empty();
            for (_, found) in named.iter_mut().filter(|(name, _)| name.means(&entry)) {
                (*found, goes) = (true, true);
            }
            if goes {
                due.push(entry.id);
                count += 1;
                bytes += entry.bytes;
            }
        }
        // The listing resumes after the last entry that it returned, even if that entry is purged.
        if due.len() >= BATCH {
            cluster.purge_trash(&std::mem::take(&mut due)).await?;
        }
    }
    cluster.purge_trash(&due).await?;
    if let Some((name, _)) = named.iter().find(|(_, found)| !found) {
        return Err(usage(format!("{name}: nothing in the trash; `cairn trash` lists its contents")));
    }
    let text = format!("permanently deleted {count} trash entries, {} on disk", output::size(bytes));
    out.result(&text, &json!({ "entries": count, "bytes": bytes }))
}

/// A command-line argument that selects trash entries.
#[derive(Clone, Copy, Debug)]
enum Named<'a> {
    Number(TrashId),
    Path(&'a str),
}

impl<'a> Named<'a> {
    fn parse(text: &'a str) -> Named<'a> {
        text.parse()
            .map_or_else(|_| Named::Path(without_slash(text)), |number| Named::Number(TrashId(number)))
    }

    fn means(&self, entry: &TrashEntry) -> bool {
        match self {
            Named::Number(id) => entry.id == *id,
            Named::Path(path) => {
                let below = entry.path.strip_prefix(path);
                below.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || *path == "/")
            }
        }
    }
}

impl std::fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Named::Number(id) => write!(f, "{}", id.0),
            Named::Path(path) => f.write_str(path),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::time::UnixMs;

    use super::*;

    #[test]
    fn an_entry_is_named_by_its_number_its_path_or_a_directory_above() {
        let entry = TrashEntry {
            id: TrashId(7),
            path: "/logs/old".into(),
            deleted: UnixMs(0),
            expires: UnixMs(0),
            directory: false,
            by: "ann".into(),
            bytes: 3,
        };
        for name in ["7", "/logs/old", "/logs/old/", "/logs", "/"] {
            assert!(Named::parse(name).means(&entry), "{name}");
        }
        for name in ["8", "/logs/ol", "/log", "/logs/old/x", "logs"] {
            assert!(!Named::parse(name).means(&entry), "{name}");
        }
    }
}
