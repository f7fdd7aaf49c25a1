//! Measures directory usage: the count after an upgrade, the latency of `du`, and the cost of a quota.

use std::time::Instant;

use anyhow::{Result, ensure};
use cairn_core::message::{MasterReply, MasterRequest, QuotaLimits};

use super::calls::Calls;
use super::catalog_builder::TREE;
use super::{Report, Request, TIMEOUT};

fn usage() -> MasterRequest {
    MasterRequest::Usage { path: TREE.into() }
}

/// A catalog without packs or snapshots is of an earlier level, so the master that was `started` with it counts it first.
pub(super) async fn measure_usage(
    calls: &Calls,
    report: &mut Report,
    files: u64,
    started: Instant,
) -> Result<()> {
    let request = usage();
    let ((), waited) = calls.longest_wait(calls.wait(&request, TIMEOUT)).await?;
    report.took("recount", started, "from the start until the lengths of all files were counted")?;
    report.wait("wait_recount", waited, "they were counted")?;
    let mut latencies = Vec::new();
    for _ in 0..101 {
        let asked = Instant::now();
        let reply = calls.ask(usage()).await?;
        latencies.push(asked.elapsed());
        ensure!(
            matches!(reply, MasterReply::Usage(usage) if usage.files > files / 2),
            "unexpected usage: {reply}"
        );
    }
    latencies.sort();
    report.say("usage_ms", latencies[50].as_secs_f64() * 1e3, 2, "ms    median latency of `du` of all files")
}

/// Measures `mkdir` in the root while it has a quota, for comparison with the rate without one.
pub(super) async fn measure_quota(calls: &Calls, report: &mut Report) -> Result<()> {
    let set = |limits| MasterRequest::SetQuota { path: "/".into(), limits, merge: false };
    let limit = Some(QuotaLimits::MAX);
    calls.as_root().ask(set(QuotaLimits { bytes: limit, inodes: limit, snapshots: None })).await?;
    let mkdir: Request =
        |number| MasterRequest::Mkdir { path: format!("/limited-{number}"), parents: false, mode: 0o755 };
    report.say("mkdir_with_quota", calls.rate_of(mkdir).await?, 0, "mkdir/s under a quota")?;
    calls.as_root().ask(set(QuotaLimits::default())).await.map(drop)
}
