//! `cairn bench metadata`: measures a master's memory use, startup time and request latency during bulk
//! operations on a large catalog.
//!
//! The files are created directly in a `Catalog`, without a log or a network. A private master then starts
//! from a checkpoint of that catalog, and mock chunkservers report replicas of all its chunks.

mod calls;
mod catalog_builder;
mod server;
mod usage;

use std::ffi::OsString;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_common::output::Output;
use cairn_core::id::{ChunkId, ServerId};
use cairn_core::master::checkpoint::{self, write_directory};
use cairn_core::message::{ClusterStatus, Identity, MasterReply, MasterRequest, StorageOptions};
use serde_json::{Map, Value, json};

use self::calls::Calls;
use self::catalog_builder::{CatalogBuilder, LARGE, SERVERS, TREE, path};
use self::server::Server;
use crate::daemon::Daemon;
use crate::process_stats::{processor_time, resident_memory};

pub(crate) use self::catalog_builder::CatalogSpec;

/// Generous enough for any number of files.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Entries per page of a listing.
const PAGE: u32 = 1_000;

/// Builds a request from a unique number.
type Request = fn(u64) -> MasterRequest;

/// Collects the results, and prints each as soon as it is known.
struct Report {
    out: Output,
    measurements: Map<String, Value>,
}

impl Report {
    /// Records `value` under `key`, and prints it followed by its description.
    fn record(&mut self, key: &str, value: f64, decimals: usize, text: &str) -> Result<()> {
        self.measurements.insert(key.into(), json!(value));
        self.out.print_text(&format!("{value:8.decimals$} {text}"))
    }

    /// Records and prints the time elapsed since `started`.
    fn record_time(&mut self, key: &str, started: Instant, text: &str) -> Result<()> {
        self.record(&format!("{key}_seconds"), started.elapsed().as_secs_f64(), 2, &format!("s     {text}"))
    }

    fn record_latency(&mut self, key: &str, max_latency: Duration, activity: &str) -> Result<()> {
        let ms = max_latency.as_secs_f64() * 1e3;
        self.record(key, ms, 1, &format!("ms    maximum `stat` latency while {activity}"))
    }
}

fn memory(master: &Daemon) -> Result<u64> {
    master.pid().and_then(resident_memory).context("cannot read the master's memory usage")
}

pub(crate) async fn measure(out: Output, dir: &Path, spec: CatalogSpec) -> Result<()> {
    let CatalogSpec { files, packed, snapshots, copies } = spec;
    ensure!(files >= 10, "the benchmark needs at least 10 files");
    let identity = Identity { user: "ann".into(), groups: vec!["staff".into()] };
    let mut report = Report { out, measurements: Map::new() };
    report.measurements.insert("files".into(), json!(files));
    report.measurements.insert("packed".into(), json!(packed));
    report.measurements.insert("snapshots".into(), json!(snapshots));
    report.measurements.insert("copies".into(), json!(copies));

    let config = dir.join("master.yaml");
    // Block reports of many millions of replicas take longer than the default heartbeat timeout. A low
    // checkpoint threshold avoids a long wait for a checkpoint.
    let tuning = json!({ "dead_after_ms": 20_000, "checkpoint_bytes": 8 * 1024 * 1024 });
    std::fs::write(&config, json!({ "tuning": tuning }).to_string())?;
    let mut master = Daemon::master(dir, "master", Some(&config))?;
    let calls = Calls::new(&master.reserved_address(), &identity)?;
    master.launch().await?;
    // A new master answers this request first. Others wait until a chunkserver has confirmed its log.
    calls.retry(&MasterRequest::ClusterStatus, TIMEOUT).await?;
    let idle_memory = memory(&master)?;
    master.kill();
    std::fs::remove_dir_all(dir.join("master"))?;
    std::fs::create_dir(dir.join("master"))?;

    let master_dir = dir.join("master");
    let owner = identity.clone();
    let (rate, name_bytes) =
        tokio::task::spawn_blocking(move || write_catalog(&master_dir, &owner, spec)).await??;
    let changes = if packed { "a thousand per change" } else { "four changes per file" };
    report.record(
        "files_per_second",
        rate,
        0,
        &format!("files/s created ({changes}, without log or network)"),
    )?;

    let launched = Instant::now();
    master.launch().await?;
    calls.retry(&MasterRequest::ClusterStatus, TIMEOUT).await?;
    let seconds = launched.elapsed().as_secs_f64();
    report.record("start_seconds", seconds, 1, "s     for a master to start with this catalog")?;
    let bytes_per_file = |bytes: u64| bytes.saturating_sub(idle_memory) as f64 / files as f64;
    let bytes_without_locations = bytes_per_file(memory(&master)?);

    let mut servers = Vec::new();
    let started = Instant::now();
    for number in SERVERS {
        let mut server = Server::register(&master.reserved_address(), number).await?;
        server.report(spec).await?;
        servers.push(server);
    }
    let replicas = (spec.chunks() * servers.len() as u64) as f64;
    let rate = replicas / started.elapsed().as_secs_f64();
    report.record("replicas_per_second", rate, 0, "replicas/s in the first block report")?;
    // Packed files have too few chunks to measure this.
    if !packed {
        // Measure a repeated report of unchanged replicas, which is the steady state.
        let cpu_time = || master.pid().and_then(processor_time).context("cannot read the master's CPU time");
        let before = cpu_time()?;
        servers[0].report(spec).await?;
        let percent = (cpu_time()? - before).as_secs_f64() / files as f64 * 100_000.0 / 30.0 * 100.0;
        report.record(
            "report_percent",
            percent,
            2,
            "%     of a core for 100,000 unchanged replicas, reported every 30 s",
        )?;
    }
    let bytes = bytes_per_file(memory(&master)?);
    let chunk = if packed { "its extent" } else { "its chunk" };
    let text = format!(
        "bytes of memory per file, with a name of {name_bytes:.0} bytes, {chunk} and three replica \
            locations; {bytes_without_locations:.0} without the locations"
    );
    report.record("bytes_each", bytes, 0, &text)?;

    calls.retry(&MasterRequest::Stat { path: "/".into() }, TIMEOUT).await?;
    usage::measure_usage(&calls, &mut report, files, launched).await?;
    measure_rates(&calls, &mut report, files).await?;
    usage::measure_quota(&calls, &mut report).await?;
    measure_scans(&calls, &mut report, snapshots).await?;
    measure_latencies(&calls, &mut report, &dir.join("master"), spec.chunks(), servers).await?;
    ensure!(master.is_running(), "the master exited unexpectedly: {}", master.last_log_line());
    master.kill();
    out.print_json(&Value::Object(report.measurements))
}

/// Writes a master's data directory with the generated catalog. Returns the files created per second and
/// their average name length.
fn write_catalog(dir: &Path, identity: &Identity, spec: CatalogSpec) -> Result<(f64, f64)> {
    let mut builder = CatalogBuilder::new(identity, spec)?;
    let started = Instant::now();
    builder.build()?;
    let rate = spec.files as f64 / started.elapsed().as_secs_f64();
    write_directory(&builder.catalog, |name, bytes| {
        File::options().create(true).append(true).open(dir.join(name))?.write_all(bytes)
    })?;
    Ok((rate, builder.name_bytes as f64 / spec.files as f64))
}

async fn measure_rates(calls: &Calls, report: &mut Report, files: u64) -> Result<()> {
    let no_op_rate = calls.no_op_rate().await?;
    report.record("empty_calls", no_op_rate, 0, "no-op calls/s")?;
    let mkdir =
        |number| MasterRequest::Mkdir { path: format!("/made-{number}"), parents: false, mode: 0o755 };
    let create = |number| MasterRequest::CreateFile {
        path: format!("/created-{number}"),
        mode: 0o644,
        options: StorageOptions::default(),
    };
    let stat = |number| MasterRequest::Stat { path: path(number % 10, 100) };
    let kinds: [(&str, Request); 3] = [("stat", stat), ("mkdir", mkdir), ("create", create)];
    for (name, request) in kinds {
        let rate = calls.rate_of(request).await.with_context(|| name.to_owned())?;
        let percent = rate / no_op_rate * 100.0;
        report.record(name, rate, 0, &format!("{name}/s, {percent:.0} % of the no-op rate"))?;
    }
    let mut entries = 0;
    let mut after = None;
    let started = Instant::now();
    loop {
        let list = MasterRequest::List { path: LARGE.into(), after, limit: PAGE };
        let MasterReply::Entries { entries: page, more } = calls.request(list).await? else { break };
        entries += page.len();
        after = page.last().map(|entry| entry.path.clone());
        if !more {
            break;
        }
    }
    ensure!(entries as u64 == files / 10, "the listing returned an unexpected number of entries: {entries}");
    let rate = entries as f64 / started.elapsed().as_secs_f64();
    report.record("listed", rate, 0, &format!("entries/s listed, in a directory of {entries}"))
}

/// Returns the name of the newest checkpoint in a master's directory.
fn newest_checkpoint(dir: &Path) -> Result<Option<OsString>> {
    let names = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
    Ok(names.into_iter().filter(|name| name.to_str().and_then(checkpoint::index).is_some()).max())
}

/// Waits for the result of a scan. The master responds to `ListParts` with empty pages until it has one.
async fn await_scan(root: &Calls, mut request: MasterRequest) -> Result<()> {
    loop {
        match (root.request(request.clone()).await?, &mut request) {
            (MasterReply::Parts { parts, next: Some(next) }, MasterRequest::ListParts { after, .. })
                if parts.is_empty() =>
            {
                *after = Some(next);
            }
            _ => return Ok(()),
        }
    }
}

/// Measures the operations that scan all files and snapshots: their duration, and their effect on other
/// clients' latency.
async fn measure_scans(calls: &Calls, report: &mut Report, snapshots: u64) -> Result<()> {
    let root = calls.as_root();
    let mut scans = vec![
        (
            "parts",
            MasterRequest::ListParts { after: None, limit: 1_000, dead_percent: 1 },
            "extents to compact",
        ),
        ("users", MasterRequest::FindUsers { chunk: ChunkId(1) }, "the files that use a chunk"),
    ];
    if snapshots > 0 {
        let request = MasterRequest::WeighSnapshots { path: TREE.into(), names: vec!["0".into()] };
        scans.push(("weight", request, "the reclaimable space of a snapshot"));
    }
    for (key, request, description) in scans {
        let started = Instant::now();
        let (_, max_latency) = calls.with_max_latency(await_scan(&root, request)).await?;
        report.record_time(key, started, &format!("to find {description}"))?;
        report.record_latency(&format!("wait_{key}"), max_latency, "that scan ran")?;
    }
    if snapshots == 0 {
        return Ok(());
    }
    diff_and_restore(calls, report).await?;
    let started = Instant::now();
    let delete_snapshots = async {
        for name in
            (0..snapshots).map(|number| number.to_string()).chain(PRE_RESTORE_SNAPSHOTS.map(String::from))
        {
            calls.request(MasterRequest::DeleteSnapshot { path: TREE.into(), name }).await?;
        }
        wait_for_status(calls, |status| status.snapshot_bytes == 0).await
    };
    let ((), max_latency) = calls.with_max_latency(delete_snapshots).await?;
    report.record_time("forget", started, "to delete all snapshots and free their chunks")?;
    report.record_latency("wait_forget", max_latency, "they were deleted")
}

/// The snapshots that [`diff_and_restore`] creates.
const PRE_RESTORE_SNAPSHOTS: [&str; 2] = ["deleted", "tenth"];

/// Diffs against the first snapshot and restores it, then deletes a tenth of all files and restores it again.
async fn diff_and_restore(calls: &Calls, report: &mut Report) -> Result<()> {
    let started = Instant::now();
    let mut lines = 0;
    let diff = async {
        let mut after = None;
        loop {
            let request =
                MasterRequest::DiffSnapshots { path: TREE.into(), from: "0".into(), to: None, after };
            let MasterReply::Differences { differences, next } = calls.request(request).await? else { break };
            lines += differences.len();
            after = next;
            if next.is_none() {
                break;
            }
        }
        Ok(())
    };
    let ((), max_latency) = calls.with_max_latency(diff).await?;
    report.record_time("diff", started, &format!("to list {lines} differences from the first snapshot"))?;
    report.record_latency("wait_diff", max_latency, "the diff ran")?;
    for (keep_as, description) in
        PRE_RESTORE_SNAPSHOTS.into_iter().zip(["those files are", "a tenth of all files is"])
    {
        if keep_as == PRE_RESTORE_SNAPSHOTS[1] {
            calls.request(MasterRequest::Delete { path: LARGE.into(), recursive: true }).await?;
        }
        let request =
            MasterRequest::RestoreSnapshot { path: TREE.into(), name: "0".into(), keep_as: keep_as.into() };
        let started = Instant::now();
        let (_, max_latency) = calls.with_max_latency(calls.request(request)).await?;
        report.record_time(
            &format!("restore_{keep_as}"),
            started,
            &format!("until {description} restored"),
        )?;
        report.record_latency(&format!("wait_restore_{keep_as}"), max_latency, "the restore ran")?;
    }
    Ok(())
}

/// Waits until the cluster status satisfies a condition.
async fn wait_for_status(calls: &Calls, condition: impl Fn(&ClusterStatus) -> bool) -> Result<()> {
    loop {
        match calls.request(MasterRequest::ClusterStatus).await? {
            MasterReply::Cluster(status) if condition(&status) => return Ok(()),
            MasterReply::Cluster(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            other => anyhow::bail!("{other:?}"),
        }
    }
}

/// Measures the `stat` latency that other clients see during bulk operations.
async fn measure_latencies(
    calls: &Calls,
    report: &mut Report,
    dir: &Path,
    chunks: u64,
    mut servers: Vec<Server>,
) -> Result<()> {
    let tree = || TREE.to_owned();
    let idle = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    };
    let ((), max_latency) = calls.with_max_latency(idle).await?;
    report.record_latency("wait_idle", max_latency, "the master was idle")?;
    let checkpoint = async {
        let before = newest_checkpoint(dir)?;
        let mkdir = |number| MasterRequest::Mkdir {
            path: format!("/more-{number}-{:?}", Instant::now()),
            parents: false,
            mode: 0o755,
        };
        while newest_checkpoint(dir)? == before {
            calls.rate_of(mkdir).await?;
        }
        anyhow::Ok(())
    };
    let ((), max_latency) = calls.with_max_latency(checkpoint).await?;
    report.record_latency(
        "wait_checkpoint",
        max_latency,
        "64 clients created directories and a checkpoint was written",
    )?;
    let delete = MasterRequest::Delete { path: tree(), recursive: true };
    let (reply, max_latency) = calls.with_max_latency(calls.request(delete)).await?;
    report.record_latency("wait_delete", max_latency, "all files were deleted as one tree")?;
    let MasterReply::Trashed(entry) = reply else { anyhow::bail!("{reply:?}") };
    let restore = MasterRequest::Restore { entry: Some(entry), path: tree(), to: None };
    let (_, max_latency) = calls.with_max_latency(calls.request(restore)).await?;
    report.record_latency("wait_restore", max_latency, "they were restored")?;
    let rename = MasterRequest::Rename { from: tree(), to: "/elsewhere".into(), replace: false };
    let (_, max_latency) = calls.with_max_latency(calls.request(rename)).await?;
    report.record_latency("wait_move", max_latency, "they were moved")?;

    let drain = async {
        calls.as_root().request(MasterRequest::Drain { server: ServerId(1), draining: true }).await?;
        wait_for_status(calls, |status| status.servers.iter().any(|server| server.needed_for == Some(chunks)))
            .await
    };
    let ((), max_latency) = calls.with_max_latency(drain).await?;
    report.record_latency("wait_drain", max_latency, "a chunkserver with all chunks began to drain")?;
    drop(servers.pop());
    let is_dead = |status: &ClusterStatus| {
        status.under_replicated >= chunks && status.servers.iter().any(|server| !server.live)
    };
    let wait_until_dead = wait_for_status(calls, is_dead);
    let ((), max_latency) = calls.with_max_latency(wait_until_dead).await?;
    report.record_latency("wait_death", max_latency, "a chunkserver with all chunks died")
}
