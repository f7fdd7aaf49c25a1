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
pub(crate) use self::catalog_builder::CatalogSpec;
use self::catalog_builder::{CatalogBuilder, LARGE, SERVERS, TREE, path};
use self::server::Server;
use crate::processes::{Daemon, processor_time, resident_memory};

/// Generous enough for any number of files.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Entries per page of a listing.
const PAGE: u32 = 1_000;

/// Builds a request from a unique number.
type Request = fn(u64) -> MasterRequest;

/// Collects the results, and prints each as soon as it is known.
struct Report {
    out: Output,
    figures: Map<String, Value>,
}

impl Report {
    /// Records `value` under `key`, and prints it followed by its description.
    fn say(&mut self, key: &str, value: f64, decimals: usize, text: &str) -> Result<()> {
        self.figures.insert(key.into(), json!(value));
        self.out.say(&format!("{value:8.decimals$} {text}"))
    }

    /// Records and prints the time elapsed since `started`.
    fn took(&mut self, key: &str, started: Instant, text: &str) -> Result<()> {
        self.say(&format!("{key}_seconds"), started.elapsed().as_secs_f64(), 2, &format!("s     {text}"))
    }

    fn wait(&mut self, key: &str, waited: Duration, while_what: &str) -> Result<()> {
        let ms = waited.as_secs_f64() * 1e3;
        self.say(key, ms, 1, &format!("ms    maximum `stat` latency while {while_what}"))
    }
}

fn memory(master: &Daemon) -> Result<u64> {
    master.pid().and_then(resident_memory).context("cannot read the master's memory usage")
}

pub(crate) async fn measure(out: Output, dir: &Path, spec: CatalogSpec) -> Result<()> {
    let CatalogSpec { files, packed, snapshots, copies } = spec;
    ensure!(files >= 10, "the benchmark needs at least 10 files");
    let identity = Identity { user: "ann".into(), groups: vec!["staff".into()] };
    let mut report = Report { out, figures: Map::new() };
    report.figures.insert("files".into(), json!(files));
    report.figures.insert("packed".into(), json!(packed));
    report.figures.insert("snapshots".into(), json!(snapshots));
    report.figures.insert("copies".into(), json!(copies));

    let config = dir.join("master.yaml");
    // Block reports of many millions of replicas take longer than the default heartbeat timeout. A low
    // checkpoint threshold avoids a long wait for a checkpoint.
    let tuning = json!({ "dead_after_ms": 20_000, "checkpoint_bytes": 8 * 1024 * 1024 });
    std::fs::write(&config, json!({ "tuning": tuning }).to_string())?;
    let mut master = Daemon::master(dir, "master", Some(&config))?;
    let calls = Calls::new(master.listen(), &identity)?;
    master.start().await?;
    // A new master answers this request first. Others wait until a chunkserver has confirmed its log.
    calls.wait(&MasterRequest::ClusterStatus, TIMEOUT).await?;
    let empty = memory(&master)?;
    master.kill().await?;
    std::fs::remove_dir_all(dir.join("master"))?;
    std::fs::create_dir(dir.join("master"))?;

    let into = dir.join("master");
    let maker = identity.clone();
    let (rate, names) = tokio::task::spawn_blocking(move || make(&into, &maker, spec)).await??;
    let changes = if packed { "a thousand per change" } else { "four changes per file" };
    report.say(
        "files_per_second",
        rate,
        0,
        &format!("files/s created ({changes}, without log or network)"),
    )?;

    let launched = Instant::now();
    master.start().await?;
    calls.wait(&MasterRequest::ClusterStatus, TIMEOUT).await?;
    let seconds = launched.elapsed().as_secs_f64();
    report.say("start_seconds", seconds, 1, "s     for a master to start with this catalog")?;
    let each = |bytes: u64| bytes.saturating_sub(empty) as f64 / files as f64;
    let alone = each(memory(&master)?);

    let (mut servers, started) = (Vec::new(), Instant::now());
    for number in SERVERS {
        let mut server = Server::register(master.listen(), number).await?;
        server.report(spec).await?;
        servers.push(server);
    }
    let replicas = (spec.chunks() * servers.len() as u64) as f64;
    let rate = replicas / started.elapsed().as_secs_f64();
    report.say("replicas_per_second", rate, 0, "replicas/s in the first block report")?;
    // Packed files have too few chunks to measure this.
    if !packed {
        // Measure a repeated report of unchanged replicas, which is the steady state.
        let busy = || master.pid().and_then(processor_time).context("cannot read the master's CPU time");
        let before = busy()?;
        servers[0].report(spec).await?;
        let share = (busy()? - before).as_secs_f64() / files as f64 * 100_000.0 / 30.0 * 100.0;
        report.say(
            "report_percent",
            share,
            2,
            "%     of a core for 100,000 unchanged replicas, reported every 30 s",
        )?;
    }
    let bytes = each(memory(&master)?);
    let chunk = if packed { "its extent" } else { "its chunk" };
    let text = format!(
        "bytes of memory per file, with a name of {names:.0} bytes, {chunk} and three replica \
            locations; {alone:.0} without the locations"
    );
    report.say("bytes_each", bytes, 0, &text)?;

    calls.wait(&MasterRequest::Stat { path: "/".into() }, TIMEOUT).await?;
    usage::measure_usage(&calls, &mut report, files, launched).await?;
    rates(&calls, &mut report, files).await?;
    usage::measure_quota(&calls, &mut report).await?;
    measure_scans(&calls, &mut report, snapshots).await?;
    waits(&calls, &mut report, &dir.join("master"), spec.chunks(), servers).await?;
    ensure!(master.is_running(), "the master exited unexpectedly: {}", master.last_log_line()?);
    master.kill().await?;
    out.done(&Value::Object(report.figures))
}

/// Writes a master's data directory with the generated catalog. Returns the files created per second and
/// their average name length.
fn make(dir: &Path, identity: &Identity, spec: CatalogSpec) -> Result<(f64, f64)> {
    let mut maker = CatalogBuilder::new(identity, spec)?;
    let started = Instant::now();
    maker.make()?;
    let rate = spec.files as f64 / started.elapsed().as_secs_f64();
    write_directory(&maker.catalog, |name, bytes| {
        File::options().create(true).append(true).open(dir.join(name))?.write_all(bytes)
    })?;
    Ok((rate, maker.names as f64 / spec.files as f64))
}

async fn rates(calls: &Calls, report: &mut Report, files: u64) -> Result<()> {
    let empty = calls.empty_rate().await?;
    report.say("empty_calls", empty, 0, "no-op calls/s")?;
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
        let share = rate / empty * 100.0;
        report.say(name, rate, 0, &format!("{name}/s, {share:.0} % of the no-op rate"))?;
    }
    let (mut entries, mut after, started) = (0, None, Instant::now());
    loop {
        let list = MasterRequest::List { path: LARGE.into(), after, limit: PAGE };
        let MasterReply::Entries { entries: page, more } = calls.ask(list).await? else { break };
        entries += page.len();
        after = page.last().map(|entry| entry.path.clone());
        if !more {
            break;
        }
    }
    ensure!(entries as u64 == files / 10, "the listing returned an unexpected number of entries: {entries}");
    let rate = entries as f64 / started.elapsed().as_secs_f64();
    report.say("listed", rate, 0, &format!("entries/s listed, in a directory of {entries}"))
}

/// Returns the name of the newest checkpoint in a master's directory.
fn newest_checkpoint(dir: &Path) -> Result<Option<OsString>> {
    let names = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
    Ok(names.into_iter().filter(|name| name.to_str().and_then(checkpoint::index).is_some()).max())
}

/// Waits for the result of a scan. The master responds to `ListParts` with empty pages until it has one.
async fn await_scan(root: &Calls, mut request: MasterRequest) -> Result<()> {
    loop {
        match (root.ask(request.clone()).await?, &mut request) {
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
    let mut looks = vec![
        (
            "parts",
            MasterRequest::ListParts { after: None, limit: 1_000, dead_percent: 1 },
            "extents to compact",
        ),
        ("users", MasterRequest::FindUsers { chunk: ChunkId(1) }, "the files that use a chunk"),
    ];
    if snapshots > 0 {
        let request = MasterRequest::WeighSnapshots { path: TREE.into(), names: vec!["0".into()] };
        looks.push(("weight", request, "the reclaimable space of a snapshot"));
    }
    for (key, request, what) in looks {
        let started = Instant::now();
        let (_, waited) = calls.longest_wait(await_scan(&root, request)).await?;
        report.took(key, started, &format!("to find {what}"))?;
        report.wait(&format!("wait_{key}"), waited, "that scan ran")?;
    }
    if snapshots == 0 {
        return Ok(());
    }
    diff_and_restore(calls, report).await?;
    let started = Instant::now();
    let forget = async {
        for name in (0..snapshots).map(|number| number.to_string()).chain(BEFORE.map(String::from)) {
            calls.ask(MasterRequest::DeleteSnapshot { path: TREE.into(), name }).await?;
        }
        until(calls, |status| status.snapshot_bytes == 0).await
    };
    let ((), waited) = calls.longest_wait(forget).await?;
    report.took("forget", started, "to delete all snapshots and free their chunks")?;
    report.wait("wait_forget", waited, "they were deleted")
}

/// The snapshots that [`diff_and_restore`] creates.
const BEFORE: [&str; 2] = ["deleted", "tenth"];

/// Diffs against the first snapshot and restores it, then deletes a tenth of all files and restores it again.
async fn diff_and_restore(calls: &Calls, report: &mut Report) -> Result<()> {
    let (started, mut lines) = (Instant::now(), 0);
    let diff = async {
        let mut after = None;
        loop {
            let request =
                MasterRequest::DiffSnapshots { path: TREE.into(), from: "0".into(), to: None, after };
            let MasterReply::Differences { differences, next } = calls.ask(request).await? else { break };
            (lines, after) = (lines + differences.len(), next);
            if next.is_none() {
                break;
            }
        }
        Ok(())
    };
    let ((), waited) = calls.longest_wait(diff).await?;
    report.took("diff", started, &format!("to list {lines} differences from the first snapshot"))?;
    report.wait("wait_diff", waited, "the diff ran")?;
    for (keep_as, what) in BEFORE.into_iter().zip(["those files are", "a tenth of all files is"]) {
        if keep_as == BEFORE[1] {
            calls.ask(MasterRequest::Delete { path: LARGE.into(), recursive: true }).await?;
        }
        let request =
            MasterRequest::RestoreSnapshot { path: TREE.into(), name: "0".into(), keep_as: keep_as.into() };
        let started = Instant::now();
        let (_, waited) = calls.longest_wait(calls.ask(request)).await?;
        report.took(&format!("restore_{keep_as}"), started, &format!("until {what} restored"))?;
        report.wait(&format!("wait_restore_{keep_as}"), waited, "the restore ran")?;
    }
    Ok(())
}

/// Waits until the cluster status satisfies a condition.
async fn until(calls: &Calls, condition: impl Fn(&ClusterStatus) -> bool) -> Result<()> {
    loop {
        match calls.ask(MasterRequest::ClusterStatus).await? {
            MasterReply::Cluster(status) if condition(&status) => return Ok(()),
            MasterReply::Cluster(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            other => anyhow::bail!("{other:?}"),
        }
    }
}

/// Measures the `stat` latency that other clients see during bulk operations.
async fn waits(
    calls: &Calls,
    report: &mut Report,
    dir: &Path,
    chunks: u64,
    mut servers: Vec<Server>,
) -> Result<()> {
    let tree = || TREE.to_owned();
    let nothing = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    };
    let ((), waited) = calls.longest_wait(nothing).await?;
    report.wait("wait_idle", waited, "the master was idle")?;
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
    let ((), waited) = calls.longest_wait(checkpoint).await?;
    report.wait("wait_checkpoint", waited, "64 clients created directories and a checkpoint was written")?;
    let delete = MasterRequest::Delete { path: tree(), recursive: true };
    let (reply, waited) = calls.longest_wait(calls.ask(delete)).await?;
    report.wait("wait_delete", waited, "all files were deleted as one tree")?;
    let MasterReply::Trashed(entry) = reply else { anyhow::bail!("{reply:?}") };
    let restore = MasterRequest::Restore { entry: Some(entry), path: tree(), to: None };
    let (_, waited) = calls.longest_wait(calls.ask(restore)).await?;
    report.wait("wait_restore", waited, "they were restored")?;
    let rename = MasterRequest::Rename { from: tree(), to: "/elsewhere".into(), replace: false };
    let (_, waited) = calls.longest_wait(calls.ask(rename)).await?;
    report.wait("wait_move", waited, "they were moved")?;

    let drain = async {
        calls.as_root().ask(MasterRequest::Drain { server: ServerId(1), draining: true }).await?;
        until(calls, |status| status.servers.iter().any(|server| server.needed_for == Some(chunks))).await
    };
    let ((), waited) = calls.longest_wait(drain).await?;
    report.wait("wait_drain", waited, "a chunkserver with all chunks began to drain")?;
    drop(servers.pop());
    let is_dead = |status: &ClusterStatus| {
        status.under_replicated >= chunks && status.servers.iter().any(|server| !server.live)
    };
    let died = until(calls, is_dead);
    let ((), waited) = calls.longest_wait(died).await?;
    report.wait("wait_death", waited, "a chunkserver with all chunks died")
}
