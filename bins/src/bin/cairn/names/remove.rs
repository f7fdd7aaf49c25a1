//! `cairn rm`.

use anyhow::Result;
use cairn_common::output::Output;
use cairn_common::text::escaped;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::TrashId;
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::RmArgs;
use crate::paths::join;
use crate::tally::for_each_operand;

/// `rm --snapshots`. Deleted snapshots cannot be restored, so all paths are checked before any is deleted.
async fn rm_with_snapshots(cluster: &Cluster, out: Output, args: RmArgs) -> Result<()> {
    let is_ignored =
        |error: &ClientError| args.force && matches!(error, ClientError::Master(MasterError::NotFound(_)));
    if args.paths.all.len() > 1 {
        for path in &args.paths.all {
            match cluster.check_delete_with_snapshots(path, args.recursive).await {
                Err(error) if !is_ignored(&error) => {
                    return Err(anyhow::Error::from(error).context("nothing was deleted"));
                }
                _ => {}
            }
        }
    }
    let (snapshots, _) = cluster.snapshots(None).await?;
    let remove = async |path: &String| {
        let trash = match cluster.delete_with_snapshots(path, args.recursive).await {
            Err(error) if is_ignored(&error) => return Ok(()),
            deleted => deleted?,
        };
        for snapshot in
            snapshots.iter().filter(|snapshot| join(&snapshot.path, "").starts_with(&join(path, "")))
        {
            out.notice(&format!(
                "deleted snapshot {} of {}",
                escaped(&snapshot.name),
                escaped(&snapshot.path)
            ))?;
        }
        report_deleted(out, &args, path, trash)
    };
    for_each_operand(out, &args.paths.all, "deleted", remove).await
}

pub(crate) async fn rm(cluster: &Cluster, out: Output, args: RmArgs) -> Result<()> {
    if args.snapshots {
        return rm_with_snapshots(cluster, out, args).await;
    }
    let remove = async |path: &String| match cluster.delete(path, args.recursive).await {
        Ok(trash) => report_deleted(out, &args, path, trash),
        Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_))) if args.force => {
            Ok(())
        }
        Err(error) => Err(error.into()),
    };
    for_each_operand(out, &args.paths.all, "deleted", remove).await
}

fn report_deleted(out: Output, args: &RmArgs, path: &str, trash: TrashId) -> Result<()> {
    if args.matched.contains(path) {
        out.print_text(&format!("deleted {path}"))?;
    }
    out.print_json(&json!({ "path": path, "trash": trash.0 }))
}
