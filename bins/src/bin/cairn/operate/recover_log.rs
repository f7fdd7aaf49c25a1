//! `cairn admin recover-log`: seals an open chunk at its longest surviving replica.

use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::exit::Exit;
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::id::ChunkId;
use runtime_real::client::{ClientError, Cluster, MasterError, StuckTail, TailReplica};
use serde_json::json;

use crate::args::RecoverLogArgs;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for the replicas without `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn recover(
    cluster: &Cluster,
    out: Output,
    args: RecoverLogArgs,
    timeout: Option<Duration>,
) -> Result<()> {
    let started = Instant::now();
    let path = escaped(&args.path);
    let mut chunk = args.path.strip_prefix("chunk-").and_then(|id| id.parse().ok()).map(ChunkId);
    let mut longest = None;
    let mut replicas = Vec::new();
    let sealed = loop {
        let state = cluster.recover_log(&args.path, chunk, longest).await?;
        chunk = state.chunk;
        if chunk.is_none() || state.sealed.is_some() {
            break state.sealed;
        }
        if state.longest.is_some() && state.longest != longest {
            out.print_text(&table(&state.replicas))?;
            if state.longest < longest {
                let reason = "the longest replica was lost during the recovery; check its chunkserver, and run this again";
                return Err(Exit::Unavailable.because(format!("{path}: {reason}")));
            }
            longest = state.longest;
            replicas = state.replicas;
            if args.dry_run {
                break None;
            }
            if longest == Some(0) && !args.force {
                let reason = "no intact replica of its last chunk has any data; start the chunkservers that are \
                    down, or use --force to discard that chunk";
                return Err(Exit::Refused.because(format!("{path}: {reason}")));
            }
        } else if started.elapsed() >= timeout.unwrap_or(DEFAULT_TIMEOUT) {
            out.print_text(&table(&state.replicas))?;
            let reason = "the master is still waiting for its chunkservers; check them for full or hung disks, \
                and run this again";
            return Err(Exit::Unavailable.because(format!("{path}: {reason}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let text = match (sealed, longest) {
        (None, None) => format!("{path} has no open chunk, and needs no recovery."),
        (Some(bytes), None) => {
            format!("{path}: the chunk is sealed at {bytes} bytes, and needs no recovery.")
        }
        (None, Some(bytes)) => format!("{path}: recovery would seal the chunk at {bytes} bytes."),
        (Some(bytes), Some(_)) => {
            format!("{path}: sealed the chunk at {bytes} bytes. Any records beyond that are lost.")
        }
    };
    let replica = |replica: &TailReplica| {
        json!({
            "server": replica.server.to_string(), "address": replica.address.as_ref().map(ToString::to_string),
            "state": state_of(replica), "length": replica.length,
        })
    };
    let value = json!({
        "path": args.path, "chunk": chunk.map(|chunk| chunk.0), "longest": longest, "sealed": sealed,
        "replicas": replicas.iter().map(replica).collect::<Vec<_>>(),
    });
    out.print_result(&text, &value)
}

fn state_of(replica: &TailReplica) -> &'static str {
    match replica.length {
        Some(0) => "empty",
        Some(_) => "intact",
        None if replica.connected => "unusable",
        None => "unreachable",
    }
}

fn table(replicas: &[TailReplica]) -> String {
    let row = |replica: &TailReplica| {
        vec![
            replica.address.as_ref().map_or_else(|| replica.server.to_string(), ToString::to_string),
            state_of(replica).to_owned(),
            replica.length.map_or_else(|| "-".to_owned(), |length| length.to_string()),
        ]
    };
    output::table(&["CHUNKSERVER", "REPLICA", "VERIFIED BYTES"], replicas.iter().map(row).collect(), &[2])
}

/// Says what is stuck, and how to recover it.
pub(crate) fn advice(tail: &StuckTail) -> String {
    let chunk = tail.chunk.to_string();
    // Operators paste the command into a shell, so it contains only paths that need no quoting.
    let is_plain = |path: &&String| path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    let argument = tail.path.as_ref().filter(is_plain).unwrap_or(&chunk);
    let subject =
        tail.path.as_ref().map_or(chunk.clone(), |path| format!("the end of {} ({chunk})", escaped(path)));
    format!(
        "{subject} can't be sealed safely; start any chunkservers that are down, or else run \
        `cairn admin recover-log {argument}` as root"
    )
}

/// Replaces the master's error about a stuck chunk, which has no room for a path, by one that names the log.
pub(crate) async fn name_stuck_log(cluster: &Cluster, result: Result<()>) -> Result<()> {
    let chunk = result.as_ref().err().and_then(|error| {
        error.chain().find_map(|cause| match cause.downcast_ref() {
            Some(ClientError::Master(MasterError::QuorumLost { chunk, .. })) => Some(*chunk),
            _ => None,
        })
    });
    if let Some(chunk) = chunk
        && let Ok(status) = cluster.status().await
    {
        if let Some(tail) = status.stuck_tails.iter().find(|tail| tail.chunk == chunk) {
            return Err(Exit::Unavailable.because(advice(tail)));
        }
        if status.awaits_finish_restore {
            return Err(Exit::Unavailable.because(format!(
                "{chunk} can't be sealed safely, because it waits after a restore; run \
                `cairn admin finish-restore` once every chunkserver has connected or is permanently lost"
            )));
        }
    }
    result
}
