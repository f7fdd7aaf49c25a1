//! `cairn admin finish-restore`: ends the wait for chunkservers that a restored backup does not know.

use anyhow::Result;
use cairn_common::output::Output;
use cairn_core::message::ServerStatus;
use runtime_real::client::Cluster;
use serde_json::json;

pub(crate) async fn finish(cluster: &Cluster, out: Output) -> Result<()> {
    cluster.finish_restore().await?;
    let status = cluster.status().await?;
    let is_awaited = |server: &&ServerStatus| !server.connected && !server.draining;
    let awaited: Vec<String> =
        status.servers.iter().filter(is_awaited).map(|server| server.address.to_string()).collect();
    let mut text = "The master no longer waits for chunkservers that joined after the backup.".to_owned();
    if !awaited.is_empty() {
        let names = awaited.join(", ");
        text +=
            &format!(" Append logs may still wait for {names}: start them, or drain those that are lost.");
    }
    out.print_result(&text, &json!({ "awaited": awaited }))
}
