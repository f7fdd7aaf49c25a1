//! `cairn du`: the totals of directory trees, from the master's counters or by listing.

use anyhow::Result;
use cairn_common::output::Output;
use cairn_common::query::for_each_page;
use cairn_core::error::{ClientError, MasterError, Reason};
use cairn_core::message::FileStatus;
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::DuArgs;
use crate::operand::Operand;
use crate::paths::join;
use crate::tally::for_each_operand;

/// The totals of a tree. `directories` includes its top.
#[derive(Default)]
struct Totals {
    bytes: u64,
    files: u64,
    directories: u64,
    replicated_bytes: u64,
    incomplete: bool,
}

impl Totals {
    fn add(&mut self, entry: &FileStatus) {
        if entry.directory {
            self.directories += 1;
            return;
        }
        self.files += 1;
        self.bytes = self.bytes.saturating_add(entry.length);
        // Like the master, leave out hard-linked files, whose replicas belong to no single directory.
        if entry.names <= 1 {
            let replicated = entry.length.saturating_mul(entry.replication.into());
            self.replicated_bytes = self.replicated_bytes.saturating_add(replicated);
        }
    }
}

pub(crate) async fn du(cluster: &Cluster, out: Output, args: DuArgs) -> Result<()> {
    // Only the leader serves the counters, and stale reads must work without one.
    let must_walk = args.walk || cluster.tuning().stale_ms > 0;
    let print_usage = async |operand: &Operand| {
        let status = operand.stat(cluster).await?;
        let master_totals = if status.directory && !must_walk {
            totals_from_master(cluster, &operand.path).await?
        } else {
            None
        };
        // Listings show a bucket's history only to root.
        let includes_history = master_totals.is_some() || cluster.identity().user == "root";
        let Totals { bytes, files, directories, replicated_bytes, incomplete } = match master_totals {
            Some(totals) => totals,
            None => totals_by_listing(cluster, &operand.path, &status).await?,
        };
        let path = &operand.display;
        if incomplete {
            let reason = "the chunkservers of a file that is being appended to are lost; see `cairn fsck`";
            out.print_error(&format!("{path}: the size may be too low, because {reason}"));
        }
        let history =
            if status.directory { cluster.history_usage(&operand.path).await? } else { Default::default() };
        let mut text =
            format!("{}  {files} files  {directories} directories  {path}", args.units.size(bytes));
        if history.files > 0 {
            text += &format!(
                "  ({} {} in {} noncurrent versions and delete markers)",
                if includes_history { "with" } else { "without" },
                args.units.size(history.bytes),
                history.files
            );
        }
        let value = json!({
            "path": path, "bytes": bytes, "files": files, "directories": directories,
            "replicated_bytes": replicated_bytes, "incomplete": incomplete,
            "history_bytes": history.bytes, "history_files": history.files,
        });
        out.print_result(&text, &value)
    };
    for_each_operand(out, &args.paths.operands, "measured", print_usage).await
}

/// Returns the master's totals for a directory, or `None` if it has none.
async fn totals_from_master(cluster: &Cluster, path: &str) -> Result<Option<Totals>> {
    match cluster.usage(path).await {
        Ok(usage) => Ok(Some(Totals {
            bytes: usage.bytes,
            files: usage.files,
            directories: usage.directories + 1,
            replicated_bytes: usage.replicated_bytes,
            incomplete: usage.incomplete,
        })),
        Err(ClientError::Master(MasterError::Protocol(_))) => Ok(None),
        Err(error) if error.reason() == Some(Reason::UsageUnknown) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn totals_by_listing(cluster: &Cluster, path: &str, top: &FileStatus) -> Result<Totals> {
    let mut totals = Totals::default();
    totals.add(top);
    let mut pending = Vec::from_iter(top.directory.then(|| path.to_owned()));
    while let Some(directory) = pending.pop() {
        for_each_page(cluster, &directory, |entries| {
            for entry in entries {
                totals.add(&entry);
                pending.extend(entry.directory.then(|| join(&directory, &entry.path)));
            }
            Ok(())
        })
        .await?;
    }
    Ok(totals)
}
