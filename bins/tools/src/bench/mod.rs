//! `cairn bench`: benchmarks a temporary cluster of separate processes, and compares the results with
//! baselines measured on the same machine in the same run.

mod appends;
mod baseline;
mod cold;
mod degraded;
mod edits;
mod log_baseline;
mod metadata;
mod mount;
mod reads;
mod run;
mod s3;
mod slow;
mod tls;
mod work;

pub(crate) use mount::Call;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use cairn_common::exit::usage;
use cairn_common::output::{self, Output};
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use cairn_core::message::Identity;
use runtime_real::client::Cluster;
use serde_json::{Value, json};

use self::run::{Limit, Progress, Run, Timer};
use self::work::{read_all, store_within, warm};
use crate::args::{BenchArgs, BenchCommand};
use crate::daemon::Daemon;
use crate::poll::poll;
use crate::process_stats::peak_memory;
use crate::secure::{self, ClusterAccess, SecureBootstrap};

/// Number of chunkservers in the temporary cluster.
const SERVERS: u16 = 3;
/// Size of a small file in bytes.
const SMALL_BYTES: usize = 4096;
/// Number of small files or directories that are created concurrently.
const CONCURRENCY: u32 = 16;
/// Number of hot reads of the large file. Odd, because the median is reported.
const READ_ROUNDS: usize = 5;

struct Measurement {
    /// Identifies the figure for scripts, so it must never change. It is in lower snake case, unique within
    /// a report, and independent of the parameters and the machine.
    id: String,
    name: String,
    value: f64,
    unit: &'static str,
    baseline_value: Option<f64>,
}

impl Measurement {
    fn new(id: impl Into<String>, name: impl Into<String>, value: f64, unit: &'static str) -> Measurement {
        Measurement { id: id.into(), name: name.into(), value, unit, baseline_value: None }
    }

    fn with_baseline(self, baseline_value: f64) -> Measurement {
        Measurement { baseline_value: Some(baseline_value), ..self }
    }

    fn ratio(&self) -> Option<f64> {
        self.baseline_value.map(|baseline_value| self.value / baseline_value)
    }

    /// Returns the name, the value, the baseline and the ratio as text.
    fn cells(&self) -> [String; 4] {
        let format_value = |value: f64| match self.unit {
            "B/s" => format!("{}/s", output::size(value as u64)),
            unit => format!("{value:.0} {unit}"),
        };
        [
            self.name.clone(),
            format_value(self.value),
            self.baseline_value.map_or_else(|| "-".into(), format_value),
            self.ratio().map_or_else(|| "-".into(), |ratio| format!("{:.0} %", ratio * 100.0)),
        ]
    }
}

pub(crate) async fn run(out: Output, args: BenchArgs) -> Result<()> {
    if let Some(BenchCommand::Calls { call, dir, amount }) = args.command {
        let seconds = blocking(move || call.run(&dir, amount)).await?.as_secs_f64();
        return out.print_result(&seconds.to_string(), &json!(seconds));
    }
    if let Some(BenchCommand::ReadTree { dir, readers, limit_ms }) = args.command {
        let rate =
            blocking(move || reads::read_tree(&dir, readers.min(CONCURRENCY), Limit::from_ms(limit_ms)))
                .await?;
        return out.print_result(&rate.to_string(), &json!(rate));
    }
    if cfg!(debug_assertions) {
        out.notice("warning: this build is not optimized; measure with `cargo run --release -- bench`")?;
    }
    let temporary = match &args.dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).map_err(|error| usage(format!("{}: {error}", dir.display())))?;
            tempfile::Builder::new().prefix("cairn-bench-").tempdir_in(dir)?
        }
        None => tempfile::Builder::new().prefix("cairn-bench-").tempdir()?,
    };
    let dir = temporary.path();
    if let Some(BenchCommand::Cold { size }) = args.command {
        return cold::measure(out, dir, size.0).await;
    }
    if let Some(BenchCommand::Degraded { size }) = args.command {
        return degraded::measure(out, dir, size.0).await;
    }
    if let Some(BenchCommand::Metadata { files, packed, snapshots, copies }) = args.command {
        let spec = metadata::CatalogSpec { files, packed, snapshots, copies };
        return metadata::measure(out, dir, spec).await;
    }
    let progress = Progress::new(out);
    progress.step("starting a cluster");
    if args.tls {
        let (measurements, daemons) = tls::measure(&progress, dir, &args).await?;
        drop(progress);
        return report(out, "INSECURE CLUSTER", &measurements, &stop_cluster(daemons)?);
    }
    let (mut daemons, access) = start(dir, false).await?;
    let cluster = connect(&access).await?;
    if args.mount {
        let measurements = mount::measure(&progress, &cluster, dir, &access, &args).await?;
        drop(progress);
        let baseline_title = args
            .compare_dir
            .as_ref()
            .map_or_else(|| "CLIENT LIBRARY".into(), |dir| dir.display().to_string());
        return report(out, &baseline_title, &measurements, &stop_cluster(daemons)?);
    }
    if args.s3 {
        let (measurements, gateway) = s3::measure(&progress, &cluster, dir, &access, &args).await?;
        drop(progress);
        daemons.push(gateway);
        return report(out, "NATIVE CLIENT", &measurements, &stop_cluster(daemons)?);
    }
    let mut run = Run::printing(&progress, Limit::from_ms(args.row_ms));
    let size = args.size.0;
    let storage = args.storage;
    large_files(&mut run, &cluster, dir, size, storage).await.context("large files")?;
    if args.reads > 0 && size > 0 {
        reads::random(&mut run, &cluster, dir, &args).await.context("random reads")?;
    }
    small_files(&mut run, &cluster, dir, args.files, storage).await.context("small files")?;
    if args.files > 0 {
        reads::data_set(&mut run, &cluster, &access, dir, &args).await.context("data set")?;
    }
    listing(&mut run, &cluster, args.entries).await.context("listing")?;
    // The baselines of these benchmarks sync, so they are comparable only in `sync` mode.
    let is_synced = storage.durability.is_none_or(|selected| Durability::from(selected) == Durability::Sync);
    if args.writes > 0 && is_synced {
        edits::measure(&mut run, &cluster, dir, &args).await.context("overwrites")?;
    }
    if args.records > 0 && is_synced {
        appends::measure(&mut run, &cluster, dir, args.records, storage).await.context("appends")?;
    }
    let memory = stop_cluster(daemons)?;
    // Fewer calls give no meaningful 99th percentile.
    if args.records >= slow::MIN_RECORDS && is_synced {
        slow::measure(&mut run, dir, args.records.div_ceil(20), storage).await.context("slow chunkserver")?;
    }
    let measurements = run.measurements;
    drop(progress);
    print_summary(out, "", &measurements, &memory)
}

/// Stops the cluster, and returns the peak memory of each process.
fn stop_cluster(mut daemons: Vec<Daemon>) -> Result<Vec<(String, u64)>> {
    let mut memory: Vec<(String, u64)> =
        vec![("client".into(), peak_memory(std::process::id()).unwrap_or(0))];
    for daemon in &mut daemons {
        // The results are invalid if a daemon died during the run.
        anyhow::ensure!(
            daemon.is_running(),
            "{} exited unexpectedly: {}",
            daemon.name(),
            daemon.last_log_line()
        );
        memory.push((daemon.name().to_owned(), daemon.pid().and_then(peak_memory).unwrap_or(0)));
        daemon.kill();
    }
    Ok(memory)
}

async fn start(dir: &Path, secure: bool) -> Result<(Vec<Daemon>, ClusterAccess)> {
    std::fs::create_dir_all(dir)?;
    let config = dir.join("chunkserver.yaml");
    // The temporary directory may be on a small file system, so lower the space reserve.
    std::fs::write(&config, json!({ "tuning": { "reserve_bytes": 64 * 1024 * 1024 } }).to_string())?;
    let bootstrap = if secure { Some(SecureBootstrap::new(&[dir.join("master")])?) } else { None };
    let mut master = Daemon::master(dir, "master", None)?;
    if secure {
        master = master.with_flag("--closed");
    }
    master.launch().await?;
    let masters = vec![master.reserved_address()];
    let (access, invitation) = match bootstrap {
        None => (ClusterAccess::insecure(masters), None),
        Some(bootstrap) => {
            let access = secure::with_identity(masters.clone(), bootstrap.join_as_root(masters).await?)?;
            let invitation = secure::invite_servers(&access).await?;
            (access, Some(invitation))
        }
    };
    let mut daemons = vec![master];
    for index in 1..=SERVERS {
        let mut server = Daemon::chunkserver(dir, index, daemons[0].address(), Some(&config))?;
        if let Some(invitation) = &invitation {
            server = server.with_option("--join", invitation);
        }
        server.launch().await?;
        daemons.push(server);
    }
    Ok((daemons, access))
}

async fn connect(access: &ClusterAccess) -> Result<Cluster> {
    let identity = Identity { user: "bench".into(), groups: vec!["bench".into()] };
    let cluster = access.client().identity(identity).connect();
    let registered = poll(Duration::from_secs(60), async || {
        let live = cluster.status().await?.servers.iter().filter(|server| server.live).count();
        Ok((live >= usize::from(SERVERS)).then_some(()))
    });
    registered.await?.context("the chunkservers did not register within 60 s")?;
    Ok(cluster)
}

async fn large_files(
    run: &mut Run<'_>,
    cluster: &Cluster,
    dir: &Path,
    bytes: u64,
    storage: StorageArgs,
) -> Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    run.step("measuring the disk");
    let baseline_root = dir.join("ceiling");
    let limit = run.limit;
    let replicas = storage.replication.map_or(SERVERS.into(), u32::from).min(SERVERS.into());
    let baseline_dir = baseline_root.clone();
    let (disk_rate, is_direct) =
        blocking(move || baseline::disk(&baseline_dir, bytes, replicas, limit)).await?;
    let name = if is_direct {
        "the disk alone, direct writes"
    } else {
        "the disk alone, buffered writes (no direct I/O here)"
    };
    run.add(Measurement::new("disk_write", name, disk_rate, "B/s"))?;
    for durability in [Durability::Async, Durability::Sync] {
        if storage.durability.is_some_and(|selected| Durability::from(selected) != durability) {
            continue;
        }
        run.step(&format!("writing and reading a large file, {durability}"));
        let path = format!("/bench-{durability}");
        let create = storage.apply(cluster.create(&path)).durability(durability);
        let (bytes, upload_rate) = store_within(create, bytes, limit).await?;
        // All replicas are on this one disk.
        let baseline_value = disk_rate / f64::from(replicas);
        let name = format!("upload, RF {replicas}, {durability}");
        run.add(
            Measurement::new(format!("upload_{durability}"), name, upload_rate, "B/s")
                .with_baseline(baseline_value),
        )?;

        warm(cluster, &path).await?;
        // Alternate with the baseline, so that both see the same noise, including the writeback of the
        // upload.
        let baseline_dir = baseline_root.clone();
        let file = blocking(move || baseline::stream_file(&baseline_dir, bytes)).await?;
        let timer = limit.start();
        let mut read_rates = Vec::new();
        let mut baseline_rates = Vec::new();
        while needs_another_read(timer, read_rates.len()) {
            let source = file.clone();
            baseline_rates.push(blocking(move || baseline::stream(&source, bytes)).await?);
            read_rates.push(read_all(cluster, &path, bytes).await?);
        }
        std::fs::remove_file(file)?;
        let name = format!("hot read, {durability}");
        run.add(
            Measurement::new(format!("hot_read_{durability}"), name, median(read_rates), "B/s")
                .with_baseline(median(baseline_rates)),
        )?;
        cluster.delete(&path, false).await?;
        // Otherwise the writeback of an `async` upload competes with the next measurement for the disk.
        let dir = std::fs::File::open(dir)?;
        blocking(move || Ok(rustix::fs::syncfs(dir)?)).await?;
    }
    Ok(())
}

/// Whether a hot read gets another round. It gets at least two, because one may still come from the disk.
fn needs_another_read(timer: Timer, rounds: usize) -> bool {
    rounds < READ_ROUNDS && timer.allows_more(rounds.saturating_sub(1) as u64)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Pairs the medians of two alternating series of rounds by id. The baseline may lack some rows.
fn compare(cairn_rounds: &[Vec<Measurement>], baseline_rounds: &[Vec<Measurement>]) -> Vec<Measurement> {
    let median_of = |rounds: &[Vec<Measurement>], id: &str| {
        let matching = rounds.iter().flatten().filter(|measurement| measurement.id == id);
        Some(matching.map(|measurement| measurement.value).collect::<Vec<f64>>())
            .filter(|values| !values.is_empty())
            .map(median)
    };
    let row = |Measurement { id, name, unit, .. }: &Measurement| {
        Some(Measurement {
            id: id.clone(),
            name: name.clone(),
            value: median_of(cairn_rounds, id)?,
            unit,
            baseline_value: median_of(baseline_rounds, id),
        })
    };
    cairn_rounds.first().into_iter().flatten().filter_map(row).collect()
}

async fn small_files(
    run: &mut Run<'_>,
    cluster: &Cluster,
    dir: &Path,
    count: u32,
    storage: StorageArgs,
) -> Result<()> {
    if count == 0 {
        return Ok(());
    }
    run.step("creating small files");
    let dir = dir.join("ceiling");
    let limit = run.limit;
    let baseline_rate =
        blocking(move || baseline::small_files(&dir, count, SMALL_BYTES, limit.divided_by(2))).await?;
    cluster.mkdir("/small", true, 0o755).await?;
    let timer = limit.start();
    let created = parallel(count, CONCURRENCY, timer, |number| {
        let cluster = cluster.clone();
        async move {
            let mut writer = storage.apply(cluster.create(format!("/small/{number:08}"))).await?;
            writer.write_bytes(Bytes::from(vec![7; SMALL_BYTES])).await?;
            writer.close().await?;
            Ok(())
        }
    })
    .await?;
    let name = format!("create 4 KiB files, {CONCURRENCY} at once");
    let rate = timer.rate(created.into());
    run.add(Measurement::new("create_concurrent", name, rate, "files/s").with_baseline(baseline_rate))
}

async fn listing(run: &mut Run<'_>, cluster: &Cluster, entries: u32) -> Result<()> {
    if entries == 0 {
        return Ok(());
    }
    run.step("creating and listing directories");
    cluster.mkdir("/names", true, 0o755).await?;
    let timer = run.limit.start();
    let entries = parallel(entries, CONCURRENCY, timer, |number| {
        let cluster = cluster.clone();
        async move {
            cluster.mkdir(format!("/names/{number:08}"), false, 0o755).await?;
            Ok(())
        }
    })
    .await?;
    run.add(Measurement::new(
        "mkdir_concurrent",
        format!("make directories, {CONCURRENCY} at once"),
        timer.rate(entries.into()),
        "dirs/s",
    ))?;
    let timer = Limit::NONE.start();
    let mut listed = 0;
    cairn_common::query::for_each_page(cluster, "/names", |page| {
        listed += page.len();
        Ok(())
    })
    .await?;
    anyhow::ensure!(listed == entries as usize, "listed {listed} of {entries}");
    run.add(Measurement::new(
        "list",
        format!("list {entries} entries"),
        timer.rate(entries.into()),
        "entries/s",
    ))
}

/// Runs `work` for the numbers below `count`, `concurrency` at a time, while the timer allows. Returns how
/// many ran.
async fn parallel<F, T>(count: u32, concurrency: u32, timer: Timer, mut work: F) -> Result<u32>
where
    F: FnMut(u32) -> T,
    T: Future<Output = Result<()>> + Send + 'static,
{
    let mut tasks = tokio::task::JoinSet::new();
    let mut started = 0;
    while started < count && timer.allows_more(started.into()) {
        if started >= concurrency
            && let Some(result) = tasks.join_next().await
        {
            result??;
        }
        tasks.spawn(work(started));
        started += 1;
    }
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(started)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Prints the rows of a benchmark that knows them only at its end.
fn report(
    out: Output,
    baseline_title: &str,
    measurements: &[Measurement],
    memory: &[(String, u64)],
) -> Result<()> {
    let rows = measurements.iter().map(|measurement| measurement.cells().into()).collect();
    let table = output::table(&["", "CAIRN", baseline_title, "RATIO"], rows, &[1, 2, 3]);
    print_summary(out, &format!("{table}\n"), measurements, memory)
}

/// Prints `table` and the peak memory, or with `--json` all results.
fn print_summary(
    out: Output,
    table: &str,
    measurements: &[Measurement],
    memory: &[(String, u64)],
) -> Result<()> {
    let peaks: Vec<String> =
        memory.iter().map(|(name, bytes)| format!("{name} {}", output::size(*bytes))).collect();
    let text = format!("{table}peak memory: {}", peaks.join(", "));
    let values: Vec<Value> = measurements
        .iter()
        .map(|measurement| {
            json!({
                "id": measurement.id, "name": measurement.name, "value": measurement.value,
                "unit": measurement.unit, "ceiling": measurement.baseline_value, "ratio": measurement.ratio(),
            })
        })
        .collect();
    let memory: serde_json::Map<String, Value> =
        memory.iter().map(|(name, bytes)| (name.clone(), (*bytes).into())).collect();
    out.print_result(&text, &json!({ "figures": values, "peak_memory_bytes": memory }))
}
