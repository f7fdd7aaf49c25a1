//! Formats the state of erasure coding and its stripes for command output.

use cairn_common::output;
use cairn_core::id::ServerId;
use cairn_core::message::{ClusterStatus, GroupPlan, Medium, ServerStatus};
use serde_json::{Value, json};

use super::tolerance;

/// Describes what the class `cold` means in this cluster.
pub(crate) fn describe(status: &ClusterStatus) -> String {
    let Some(cold) = &status.cold else { return "not supported by this master".to_owned() };
    let tolerance_text = tolerance::describe_stripes(cold);
    let Some(code) = cold.code else {
        let tolerance_text = tolerance_text.map(|text| format!("; data that is already encoded {text}"));
        return format!(
            "not erasure-coded, so it is stored as `standard`: {}{}",
            cold.why_not,
            tolerance_text.unwrap_or_default()
        );
    };
    let overhead = code.width() as f64 / f64::from(code.data);
    // New stripes may have less parity than the existing ones.
    let is_weaker = cold.risk.is_none() && cold.tolerance.is_some_and(|stored| code.parity < stored.servers);
    if let Some(tolerance_text) = tolerance_text
        && !is_weaker
    {
        return format!(
            "erasure coding {code}: it uses {overhead:.1} times the file size, and {tolerance_text}"
        );
    }
    format!(
        "erasure coding {code}: it uses {overhead:.1} times the file size, and survives the loss of any {} \
            chunkservers",
        code.parity
    )
}

/// Formats a stripe's code and the number of available shards.
pub(crate) fn stripe_text(GroupPlan { code, there: available, .. }: &GroupPlan) -> String {
    if usize::from(*available) == code.width() {
        format!("{code}, all {available} available")
    } else {
        format!("{code}, {available} of {} available", code.width())
    }
}

pub(crate) fn stripe_json(GroupPlan { code, place: shard_index, there: available, .. }: &GroupPlan) -> Value {
    let is_parity = *shard_index >= code.data;
    json!({ "code": code.to_string(), "members": code.width(), "there": available, "is_parity": is_parity })
}

fn stripes(count: u64) -> String {
    if count == 1 { "1 stripe".to_owned() } else { format!("{count} stripes") }
}

/// Returns the lines for `status`, each preceded by a newline. Empty if there are no stripes.
pub(super) fn lines(status: &ClusterStatus) -> String {
    let Some(cold) = status.cold.as_ref().filter(|cold| cold.groups + cold.making > 0) else {
        return String::new();
    };
    let mut text = format!(
        "\ncold          {} encoded in {}, {} degraded, {} being encoded; {}",
        output::size(cold.coded_bytes),
        stripes(cold.groups),
        cold.hurt,
        cold.making,
        cold.code.map_or_else(
            || format!("no new stripes: {}", cold.why_not),
            |code| format!("new stripes are {code}")
        ),
    );
    if let Some(tolerance_text) = tolerance::describe_stripes(cold) {
        text.push_str(&format!("\n              encoded data {tolerance_text}"));
    } else if cold.too_wide > 0 {
        let stripes = stripes(cold.too_wide);
        text.push_str(&format!(
            "\n              losing a rack would destroy {stripes}: the other racks need more chunkservers"
        ));
    }
    text
}

/// Describes the consequences of draining `drained`, if fewer chunkservers would remain than the widest
/// stripe has shards.
pub(super) fn drain_objection(status: &ClusterStatus, drained: ServerId) -> Option<String> {
    let has_disk =
        |server: &ServerStatus| server.volumes.iter().any(|volume| volume.medium != Some(Medium::Ram));
    let hosts = status.servers.iter().filter(|server| server.live && !server.draining && has_disk(server));
    let (leaving, remaining): (Vec<_>, Vec<_>) = hosts.partition(|server| server.server == drained);
    let cold = status.cold.as_ref().filter(|cold| remaining.len() < cold.widest.into())?;
    Some(format!(
        "without {} there are {} chunkservers, but stripes of cold data have up to {} shards: their chunks \
            will be replicated again, which takes up to {} more, and {} are free there{}",
        leaving.first()?.address,
        remaining.len(),
        cold.widest,
        // Parity is dropped only after the replicas exist.
        output::size(cold.saved_bytes),
        output::size(remaining.iter().map(|server| server.free_bytes).fold(0, u64::saturating_add)),
        tolerance::reencoding_clause(status, drained),
    ))
}
