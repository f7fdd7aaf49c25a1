//! Tells the user what a command is waiting for.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cairn_common::output::Output;
use runtime_real::client::Cluster;
use runtime_real::status::{away, usable};

/// How long a master may be unresponsive before the user is notified.
const SILENCE_NOTICE_DELAY: Duration = Duration::from_secs(2);

/// Reports each reason for which the command is blocked once, with a hint.
pub(crate) async fn report_waits(cluster: &Cluster, out: Output, stores_data: bool) -> Result<()> {
    let mut reported = BTreeSet::new();
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let Some(reason) = cluster.waits_for() else { continue };
        if reported.contains(&reason) {
            continue;
        }
        let hint = match cluster.status().await {
            Ok(status) if stores_data => match usable(&status) {
                live @ 1..=2 => {
                    format!("; use `--replication {live}` to store it on the available chunkservers")
                }
                _ => String::new(),
            },
            Ok(status) => match away(&status) {
                servers if servers.is_empty() => String::new(),
                servers => format!("; unavailable: {}", servers.join(", ")),
            },
            Err(_) => String::new(),
        };
        out.notice(&format!("waiting: {reason}{hint}"))?;
        reported.insert(reason);
    }
}

/// Reports once that the master is not responding, and why.
pub(crate) async fn report_unresponsive_master(cluster: &Cluster, out: Output) -> Result<()> {
    let (master, reason) = loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if let Some(silence) = cluster.silent_for(SILENCE_NOTICE_DELAY) {
            break silence;
        }
    };
    out.notice(&format!("waiting for the master at {master}: {reason}"))?;
    std::future::pending().await
}
