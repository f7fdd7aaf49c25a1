//! `cairn df --why`: shows which files, snapshots and other users still reference a chunk.

use std::collections::BTreeSet;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::output::{self, Output};
use cairn_common::query::for_each_extent_page;
use cairn_common::text::escaped;
use runtime_real::client::{ChunkId, ChunkUser, ChunkUsers, Cluster, UserKind};
use serde_json::json;

use crate::operate::cold;

/// Maximum number of chunks to explain for one file.
const MAX_CHUNKS_SHOWN: usize = 20;

pub(crate) async fn explain(cluster: &Cluster, out: Output, argument: &str, in_bytes: bool) -> Result<()> {
    let chunks = resolve_chunks(cluster, argument).await?;
    if chunks.is_empty() {
        return out.notice(&format!("{} has no chunks", escaped(argument)));
    }
    for chunk in chunks.iter().take(MAX_CHUNKS_SHOWN) {
        let users = cluster.users(*chunk).await?;
        let user =
            |user: &ChunkUser| json!({ "kind": kind(user.kind), "path": user.path, "bytes": user.bytes });
        let value = json!({
            "chunk": chunk.0, "length": users.length, "replicas": users.replicas, "needed_bytes": users.needed,
            "users": users.users.iter().map(user).collect::<Vec<_>>(), "count": users.count,
            "group": users.group.as_deref().map(cold::stripe_json),
        });
        out.print_result(&describe_references(*chunk, &users, in_bytes), &value)?;
    }
    match chunks.len().saturating_sub(MAX_CHUNKS_SHOWN) {
        0 => Ok(()),
        omitted => out.notice(&format!("{omitted} more chunks are not shown")),
    }
}

/// Returns the chunk that `argument` names, or the chunks of the file at that path.
async fn resolve_chunks(cluster: &Cluster, argument: &str) -> Result<Vec<ChunkId>> {
    if let Some(number) = argument.strip_prefix("chunk-") {
        let number = number
            .parse()
            .map_err(|_| usage(format!("{} is not a chunk ID such as chunk-7", escaped(argument))))?;
        return Ok(vec![ChunkId(number)]);
    }
    let status = cluster.stat_target(argument).await?;
    let mut seen = BTreeSet::new();
    let mut chunks = Vec::new();
    for_each_extent_page(cluster, argument, &status, |extents| {
        chunks.extend(extents.iter().map(|extent| extent.chunk.chunk).filter(|chunk| seen.insert(*chunk)));
        Ok(())
    })
    .await?;
    Ok(chunks)
}

fn describe_references(chunk: ChunkId, users: &ChunkUsers, in_bytes: bool) -> String {
    let ChunkUsers { length, replicas, needed, users, count, group, .. } = users;
    let size = |bytes: u64| if in_bytes { bytes.to_string() } else { output::size(bytes) };
    if *length == 0 {
        return format!(
            "Nothing refers to {chunk}: any remaining replicas are in quarantine or about to be dropped."
        );
    }
    if let Some(group) = group.as_deref()
        && *count == 0
    {
        let purpose = if group.place < group.code.data {
            "that no file uses; retained for the other shards of its stripe until that is replaced"
        } else {
            "of parity for a stripe of cold chunks"
        };
        return format!("{chunk}: {} {purpose} ({})", size(*length), cold::stripe_text(group));
    }
    let location = match (replicas, group) {
        (1, Some(group)) => format!("on 1 server and in a stripe ({})", cold::stripe_text(group)),
        _ => format!("on {replicas} servers"),
    };
    let rows = users.iter().map(|ChunkUser { kind, path, bytes }| {
        vec![reason(*kind).to_owned(), size(*bytes), escaped(path).into_owned()]
    });
    let mut text = format!(
        "{chunk}: {} of {} are needed, {location}\n{}",
        size(*needed),
        size(*length),
        output::table(&["BY", "BYTES", ""], rows.collect(), &[1])
    );
    if *count > users.len() as u64 {
        text.push_str(&format!("\nand {} more", count - users.len() as u64));
    }
    text
}

fn kind(kind: UserKind) -> &'static str {
    match kind {
        UserKind::File => "file",
        UserKind::Trash => "trash",
        UserKind::Snapshot => "snapshot",
        UserKind::Upload => "upload",
        UserKind::Pack => "pack",
        UserKind::Backup => "backup",
    }
}

fn reason(user_kind: UserKind) -> &'static str {
    match user_kind {
        UserKind::Pack => "a client that is storing small files",
        UserKind::Backup => "master backups that refer to this chunk",
        user_kind => kind(user_kind),
    }
}
