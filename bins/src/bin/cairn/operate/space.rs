//! Reclaiming space: `cairn compact`, and what `cairn status` reports about early deletions.

use anyhow::Result;
use cairn_common::output::{self, Output};
use cairn_core::message::{MasterRequest, SpaceStatus};
use runtime_real::client::{Cleaned, ClientError, Cluster, MasterError};
use serde_json::json;

use crate::args::CompactArgs;

/// Returns the lines of `cairn status` about past and imminent early deletions.
pub(super) fn early_deletion_lines(space: &SpaceStatus) -> String {
    let mut text = String::new();
    if let Some(at) = space.last_early_deletion {
        text.push_str(&format!(
            "\ndeleted early {} trash entries and {} scheduled snapshots because the cluster was full, last at {}",
            space.deleted_trash_entries,
            space.deleted_snapshots,
            output::time(at)
        ));
    }
    if space.is_early_deletion_near {
        text.push_str("\nnearly full   trash and scheduled snapshots may soon be deleted early; delete files or add disks");
    }
    text
}

/// Runs `cairn compact`: defragments files, then compacts chunks to reclaim dead space.
pub(crate) async fn compact(cluster: &Cluster, out: Output, args: CompactArgs) -> Result<()> {
    let status = cluster.status().await?;
    let dead_bytes = status.dead_bytes;
    let is_secure = status.access.is_some();
    // Defragment first, because that creates dead bytes. Masters of earlier releases do not support it.
    let defragmented = match cluster.gather(args.keep).await {
        Err(ClientError::Master(MasterError::Protocol(_))) => Cleaned::default(),
        Err(ClientError::Master(MasterError::PermissionDenied { .. })) if is_secure => {
            cluster.master(MasterRequest::AskCleaning).await?;
            let text = format!(
                "The master is compacting in the background; {} are dead now.",
                output::size(dead_bytes)
            );
            return out.print_result(
                &text,
                &json!({ "parts": 0, "bytes": 0, "left": 0, "dead_bytes": dead_bytes, "asked": true }),
            );
        }
        defragmented => defragmented?,
    };
    let compacted = cluster.clean(args.dead, u64::MAX, args.keep).await?;
    let freed = match status.reclamation {
        Some(space) if !args.keep => space.retained_bytes,
        _ => 0,
    };
    let mut text = match compacted.parts {
        0 if compacted.left > 0 => "Compaction moved nothing.".into(),
        0 => format!(
            "Nothing to compact: {} are dead, but no chunk reaches the threshold.",
            output::size(dead_bytes.saturating_sub(freed))
        ),
        parts => format!(
            "Compaction moved {parts} extents ({}). The dead space around them is freed {}.",
            output::size(compacted.bytes),
            if args.keep { "when today's trash expires" } else { "within minutes" }
        ),
    };
    if freed > 0 {
        text.push_str(&format!(" Freed {} that were retained for backups.", output::size(freed)));
    }
    if defragmented.parts > 0 {
        let size = output::size(defragmented.bytes);
        text.push_str(&format!(" Defragmented {} small extents ({size}).", defragmented.parts));
    }
    let Cleaned { parts, bytes, left } = compacted;
    if left > 0 {
        out.print_error(&format!(
            "warning: {left} extents stay where they are: they changed meanwhile, cannot be read, or there is no room \
             for their copies; see `cairn status`"
        ));
    }
    let value = json!({
        "parts": parts, "bytes": bytes, "left": left + defragmented.left, "dead_bytes": dead_bytes,
        "gathered_parts": defragmented.parts, "gathered_bytes": defragmented.bytes,
    });
    out.print_result(&text, &value)
}
