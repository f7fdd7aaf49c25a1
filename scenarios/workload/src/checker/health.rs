//! Checks that the master's health report is accurate: it says healthy once the disks are, and never earlier
//! (invariant 7).

use cairn_core::message::{ClusterStatus, Finding, MasterReply, MasterRequest, MasterStatus};

use crate::perform::{Caller, master};

/// The checker name for violations.
pub const NAME: &str = "health";

const MAX_LISTED_FINDINGS: usize = 5;

/// Fetches the cluster status, as an operator would.
pub async fn status(client: &impl Caller) -> Result<ClusterStatus, String> {
    match master(client, MasterRequest::ClusterStatus).await {
        Ok(MasterReply::Cluster(status)) => Ok(status),
        Ok(other) => Err(format!("unexpected response to ClusterStatus: {other:?}")),
        Err(error) => Err(format!("no cluster status: {error}")),
    }
}

/// Fetches all pages of `fsck`.
pub async fn fsck(client: &impl Caller) -> Result<Vec<Finding>, String> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        match master(client, MasterRequest::Fsck { after, limit: u32::MAX }).await {
            Ok(MasterReply::Findings { findings, next }) => {
                all.extend(findings);
                after = next;
            }
            Ok(other) => return Err(format!("unexpected response to Fsck: {other:?}")),
            Err(error) => return Err(format!("fsck fails: {error}")),
        }
        if after.is_none() {
            return Ok(all);
        }
    }
}

/// Describes the first `fsck` findings, or why `fsck` fails.
pub async fn findings(client: &impl Caller) -> String {
    let findings = match fsck(client).await {
        Ok(findings) => findings,
        Err(error) => return error,
    };
    let name = |finding: &Finding| {
        format!("{} ({:?}, {} of {})", finding.chunk, finding.problem, finding.good, finding.goal)
    };
    let names: Vec<String> = findings.iter().take(MAX_LISTED_FINDINGS).map(name).collect();
    names.join(", ")
}

/// Returns an error that describes the first sign that the cluster is not healthy and idle.
pub fn check_healthy(status: &ClusterStatus, servers: usize) -> Result<(), String> {
    let live = status.servers.iter().filter(|server| server.live).count();
    if live != servers {
        return Err(format!("{live} of {servers} servers are live"));
    }
    if status.starting {
        return Err("the master is still starting".into());
    }
    let is_live_voter = |master: &&MasterStatus| master.live && master.votes;
    if let Some(master) = status.masters.iter().find(|master| !is_live_voter(master)) {
        return Err(format!("the master at {} is not a live voter", master.address));
    }
    let counters = [
        ("under-replicated chunks", status.under_replicated),
        ("missing chunks", status.missing),
        ("over-replicated chunks", status.over_replicated),
        ("repairs", status.repairs),
        ("uploads", status.uploads),
        ("open chunks", status.open_chunks),
    ];
    match counters.iter().find(|(_, value)| *value > 0) {
        Some((label, value)) => Err(format!("{value} {label}")),
        None => Ok(()),
    }
}
