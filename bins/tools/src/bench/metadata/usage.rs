//! Measures directory usage: the count after an upgrade, the latency of `du`, and the cost of a quota.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_core::message::{MasterReply, MasterRequest, QuotaLimits, StorageOptions};

use super::calls::Calls;
use super::catalog_builder::TREE;
use super::{Report, Request, TIMEOUT};

/// How often and how long each rate is measured.
const ROUNDS: u64 = 25;
const ROUND_TIME: Duration = Duration::from_millis(80);

fn usage() -> MasterRequest {
    MasterRequest::Usage { path: TREE.into() }
}

/// A catalog without packs or snapshots is of an earlier level, so the master that was `started` with it
/// counts it first.
pub(super) async fn measure_usage(
    calls: &Calls,
    report: &mut Report,
    files: u64,
    started: Instant,
) -> Result<()> {
    let request = usage();
    let ((), max_latency) = calls.with_max_latency(calls.retry(&request, TIMEOUT)).await?;
    report.record_time("recount", started, "from the start until the lengths of all files were counted")?;
    report.record_latency("wait_recount", max_latency, "they were counted")?;
    let mut latencies = Vec::new();
    for _ in 0..101 {
        let started = Instant::now();
        let reply = calls.request(usage()).await?;
        latencies.push(started.elapsed());
        ensure!(
            matches!(reply, MasterReply::Usage(usage) if usage.files > files / 2),
            "unexpected usage: {reply}"
        );
    }
    latencies.sort();
    report.record(
        "usage_ms",
        latencies[50].as_secs_f64() * 1e3,
        2,
        "ms    median latency of `du` of all files",
    )
}

/// Measures `mkdir` and `create` in the root with and without a quota. Short turns cancel the drift of the
/// machine's speed.
pub(super) async fn measure_quota(calls: &Calls, report: &mut Report) -> Result<()> {
    let limit = Some(QuotaLimits::MAX);
    let limits = [QuotaLimits { bytes: limit, inodes: limit, snapshots: None }, QuotaLimits::default()];
    let mkdir: Request =
        |number| MasterRequest::Mkdir { path: format!("/limited-{number}"), parents: false, mode: 0o755 };
    let create: Request = |number| MasterRequest::CreateFile {
        path: format!("/limited-file-{number}"),
        mode: 0o644,
        options: StorageOptions::default(),
    };
    for (name, request) in [("mkdir", mkdir), ("create", create)] {
        let mut rate_sums = [0.0; 2];
        for round in 0..2 * ROUNDS {
            let side = round as usize % 2;
            let set = MasterRequest::SetQuota { path: "/".into(), limits: limits[side], merge: false };
            calls.as_root().request(set).await?;
            rate_sums[side] += calls.rate_during(ROUND_TIME, round << 32, request).await?;
        }
        let text = format!(
            "{name}/s under a quota, {:.0} % of the rate without one",
            rate_sums[0] / rate_sums[1] * 100.0
        );
        report.record(&format!("{name}_with_quota"), rate_sums[0] / ROUNDS as f64, 0, &text)?;
    }
    Ok(())
}
