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
use std::time::{Duration, Instant};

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
use self::work::{read_all, store, store_within, warm};
use crate::args::{BenchArgs, BenchOf};
use crate::processes::{Daemon, peak_memory};
use crate::secure::{self, Entry, SecureBootstrap};

/// Number of chunkservers in the temporary cluster.
const SERVERS: u16 = 3;
/// Size of a small file in bytes.
const SMALL: usize = 4096;
/// Number of small files or directories that are created concurrently.
const PARALLEL: u32 = 16;
/// Number of hot reads of the large file. Odd, because the median is reported.
const READ_ROUNDS: usize = 5;

struct Measurement {
    name: String,
    value: f64,
    unit: &'static str,
    ceiling: Option<f64>,
}

impl Measurement {
    fn new(name: impl Into<String>, value: f64, unit: &'static str) -> Measurement {
        Measurement { name: name.into(), value, unit, ceiling: None }
    }

    fn beside(self, ceiling: f64) -> Measurement {
        Measurement { ceiling: Some(ceiling), ..self }
    }

    fn ratio(&self) -> Option<f64> {
        self.ceiling.map(|ceiling| self.value / ceiling)
    }

    /// Returns the name, the value, the baseline and the ratio as text.
    fn cells(&self) -> [String; 4] {
        let show = |value: f64| match self.unit {
            "B/s" => format!("{}/s", output::size(value as u64)),
            unit => format!("{value:.0} {unit}"),
        };
        [
            self.name.clone(),
            show(self.value),
            self.ceiling.map_or_else(|| "-".into(), show),
            self.ratio().map_or_else(|| "-".into(), |ratio| format!("{:.0} %", ratio * 100.0)),
        ]
    }
}

pub(crate) async fn run(out: Output, args: BenchArgs) -> Result<()> {
    if let Some(BenchOf::Calls { call, dir, amount }) = args.of {
        let seconds = blocking(move || call.make(&dir, amount)).await?.as_secs_f64();
        return out.result(&seconds.to_string(), &json!(seconds));
    }
    if let Some(BenchOf::ReadTree { dir, readers, limit_ms }) = args.of {
        let rate =
            blocking(move || reads::read_tree(&dir, readers.min(PARALLEL), Limit::from_ms(limit_ms))).await?;
        return out.result(&rate.to_string(), &json!(rate));
    }
    if cfg!(debug_assertions) {
        out.note("warning: this build is not optimized; measure with `cargo run --release -- bench`")?;
    }
    let temporary = match &args.dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).map_err(|error| usage(format!("{}: {error}", dir.display())))?;
            tempfile::Builder::new().prefix("cairn-bench-").tempdir_in(dir)?
        }
        None => tempfile::Builder::new().prefix("cairn-bench-").tempdir()?,
    };
    let dir = temporary.path();
    if let Some(BenchOf::Cold { size }) = args.of {
        return cold::measure(out, dir, size.0).await;
    }
    if let Some(BenchOf::Degraded { size }) = args.of {
        return degraded::measure(out, dir, size.0).await;
    }
    if let Some(BenchOf::Metadata { files, packed, snapshots, copies }) = args.of {
        let spec = metadata::CatalogSpec { files, packed, snapshots, copies };
        return metadata::measure(out, dir, spec).await;
    }
    let progress = Progress::new(out);
    progress.step("starting a cluster");
    if args.tls {
        let (figures, daemons) = tls::measure(&progress, dir, &args).await?;
        drop(progress);
        return report(out, "INSECURE CLUSTER", &figures, &finish(daemons).await?);
    }
    let (mut daemons, entry) = start(dir, false).await?;
    let cluster = connect(&entry).await?;
    if args.mount {
        let figures = mount::measure(&progress, &cluster, dir, &entry, &args).await?;
        drop(progress);
        let beside = args.beside.map_or_else(|| "CLIENT LIBRARY".into(), |dir| dir.display().to_string());
        return report(out, &beside, &figures, &finish(daemons).await?);
    }
    if args.s3 {
        let (figures, gateway) =
            s3::measure(&progress, &cluster, dir, &entry, (args.size.0, args.files), args.storage).await?;
        drop(progress);
        daemons.push(gateway);
        return report(out, "NATIVE CLIENT", &figures, &finish(daemons).await?);
    }
    let mut run = Run::printing(&progress, Limit::from_ms(args.row_ms));
    let (size, storage) = (args.size.0, args.storage);
    large_files(&mut run, &cluster, dir, size, storage).await.context("large files")?;
    if args.reads > 0 && size > 0 {
        reads::random(&mut run, &cluster, dir, (size, args.reads), storage).await.context("random reads")?;
    }
    small_files(&mut run, &cluster, dir, args.files, storage).await.context("small files")?;
    if args.files > 0 {
        reads::data_set(&mut run, (&cluster, &entry), dir, args.files, storage).await.context("data set")?;
    }
    listing(&mut run, &cluster, args.entries).await.context("listing")?;
    // The baselines of these benchmarks sync, so they are comparable only in `sync` mode.
    let is_synced = storage.durability.is_none_or(|only| Durability::from(only) == Durability::Sync);
    if args.writes > 0 && is_synced {
        edits::measure(&mut run, &cluster, dir, (size, args.writes), storage).await.context("overwrites")?;
    }
    if args.records > 0 && is_synced {
        appends::measure(&mut run, &cluster, dir, args.records, storage).await.context("appends")?;
    }
    let memory = finish(daemons).await?;
    // Fewer calls give no meaningful 99th percentile.
    if args.records >= slow::MIN_RECORDS && is_synced {
        slow::measure(&mut run, dir, args.records.div_ceil(20), storage).await.context("slow chunkserver")?;
    }
    let figures = run.figures;
    drop(progress);
    summary(out, "", &figures, &memory)
}

/// Stops the cluster, and returns the peak memory of each process.
async fn finish(mut daemons: Vec<Daemon>) -> Result<Vec<(String, u64)>> {
    let mut memory: Vec<(String, u64)> =
        vec![("client".into(), peak_memory(std::process::id()).unwrap_or(0))];
    for daemon in &mut daemons {
        // The results are invalid if a daemon died during the run.
        anyhow::ensure!(
            daemon.is_running(),
            "{} exited unexpectedly: {}",
            daemon.name,
            daemon.last_log_line()?
        );
        memory.push((daemon.name.clone(), daemon.pid().and_then(peak_memory).unwrap_or(0)));
        daemon.kill().await?;
    }
    Ok(memory)
}

/// Starts a cluster, which is secure if `closed` is set.
async fn start(dir: &Path, closed: bool) -> Result<(Vec<Daemon>, Entry)> {
    std::fs::create_dir_all(dir)?;
    let config = dir.join("chunkserver.yaml");
    // The temporary directory may be on a small file system, so lower the space reserve.
    std::fs::write(&config, json!({ "tuning": { "reserve_bytes": 64 * 1024 * 1024 } }).to_string())?;
    let founded = if closed { Some(SecureBootstrap::new(&[dir.join("master")])?) } else { None };
    let mut master = Daemon::master(dir, "master", None)?;
    if closed {
        master = master.with_flag("--closed");
    }
    master.start().await?;
    let masters = vec![master.listen().to_owned()];
    let (entry, line) = match founded {
        None => (Entry::open(masters), None),
        Some(founded) => {
            let entry = secure::entry(masters.clone(), founded.enter(masters).await?)?;
            let line = secure::invite_servers(&entry).await?;
            (entry, Some(line))
        }
    };
    let mut daemons = vec![master];
    for index in 1..=SERVERS {
        let mut server = Daemon::chunkserver(dir, index, daemons[0].listen(), Some(&config))?;
        if let Some(line) = &line {
            server = server.with_argument("--join", line);
        }
        server.start().await?;
        daemons.push(server);
    }
    Ok((daemons, entry))
}

async fn connect(entry: &Entry) -> Result<Cluster> {
    let identity = Identity { user: "bench".into(), groups: vec!["bench".into()] };
    let cluster = entry.client().identity(identity).connect();
    let deadline = Instant::now() + Duration::from_secs(60);
    while cluster.status().await?.servers.iter().filter(|server| server.live).count() < usize::from(SERVERS) {
        anyhow::ensure!(Instant::now() < deadline, "the chunkservers did not register within 60 s");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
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
    let (ceilings, limit) = (dir.join("ceiling"), run.limit);
    let replicas = storage.replication.map_or(SERVERS.into(), u32::from).min(SERVERS.into());
    let into = ceilings.clone();
    let (disk, is_direct) = blocking(move || baseline::disk(&into, bytes, replicas, limit)).await?;
    let name = if is_direct {
        "the disk alone, direct writes"
    } else {
        "the disk alone, buffered writes (no direct I/O here)"
    };
    run.add(Measurement::new(name, disk, "B/s"))?;
    for durability in [Durability::Async, Durability::Sync] {
        if storage.durability.is_some_and(|only| Durability::from(only) != durability) {
            continue;
        }
        run.step(&format!("writing and reading a large file, {durability}"));
        let path = format!("/bench-{durability}");
        let create = storage.apply(cluster.create(&path)).durability(durability);
        let (bytes, ours) = store_within(create, bytes, limit).await?;
        // All replicas are on this one disk.
        let ceiling = disk / f64::from(replicas);
        run.add(
            Measurement::new(format!("upload, RF {replicas}, {durability}"), ours, "B/s").beside(ceiling),
        )?;

        warm(cluster, &path).await?;
        // Alternate with the baseline, so that both see the same noise, including the writeback of the upload.
        let into = ceilings.clone();
        let file = blocking(move || baseline::stream_file(&into, bytes)).await?;
        let (timer, mut ours, mut bare) = (limit.start(), Vec::new(), Vec::new());
        while reads_again(timer, ours.len()) {
            let source = file.clone();
            bare.push(blocking(move || baseline::stream(&source, bytes)).await?);
            ours.push(read_all(cluster, &path, bytes).await?);
        }
        std::fs::remove_file(file)?;
        run.add(
            Measurement::new(format!("hot read, {durability}"), median(ours), "B/s").beside(median(bare)),
        )?;
        cluster.delete(&path, false).await?;
        // Otherwise the writeback of an `async` upload competes with the next measurement for the disk.
        let dir = std::fs::File::open(dir)?;
        blocking(move || Ok(rustix::fs::syncfs(dir)?)).await?;
    }
    Ok(())
}

/// Whether a hot read gets another round. It gets at least two, because one may still come from the disk.
fn reads_again(timer: Timer, rounds: usize) -> bool {
    rounds < READ_ROUNDS && timer.allows(rounds.saturating_sub(1) as u64)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Pairs the medians of two alternating series of rounds by name. `others` is the baseline and may lack some
/// rows.
fn compare(ours: &[Vec<Measurement>], others: &[Vec<Measurement>]) -> Vec<Measurement> {
    let of = |rounds: &[Vec<Measurement>], name: &str| {
        let found = rounds.iter().flatten().filter(|figure| figure.name == name);
        Some(found.map(|figure| figure.value).collect::<Vec<f64>>()).filter(|all| !all.is_empty()).map(median)
    };
    let row = |Measurement { name, unit, .. }: &Measurement| {
        Some(Measurement { name: name.clone(), value: of(ours, name)?, unit, ceiling: of(others, name) })
    };
    ours.first().into_iter().flatten().filter_map(row).collect()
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
    let (dir, limit) = (dir.join("ceiling"), run.limit);
    let best = blocking(move || baseline::small_files(&dir, count, SMALL, limit.part(2))).await?;
    cluster.mkdir("/small", true, 0o755).await?;
    let timer = limit.start();
    let made = parallel(count, PARALLEL, timer, |number| {
        let cluster = cluster.clone();
        async move {
            let mut writer = storage.apply(cluster.create(format!("/small/{number:08}"))).await?;
            writer.write_bytes(Bytes::from(vec![7; SMALL])).await?;
            writer.close().await?;
            Ok(())
        }
    })
    .await?;
    let name = format!("create 4 KiB files, {PARALLEL} at once");
    run.add(Measurement::new(name, timer.rate(made.into()), "files/s").beside(best))
}

async fn listing(run: &mut Run<'_>, cluster: &Cluster, entries: u32) -> Result<()> {
    if entries == 0 {
        return Ok(());
    }
    run.step("creating and listing directories");
    cluster.mkdir("/names", true, 0o755).await?;
    let timer = run.limit.start();
    let entries = parallel(entries, PARALLEL, timer, |number| {
        let cluster = cluster.clone();
        async move {
            cluster.mkdir(format!("/names/{number:08}"), false, 0o755).await?;
            Ok(())
        }
    })
    .await?;
    run.add(Measurement::new(
        format!("make directories, {PARALLEL} at once"),
        timer.rate(entries.into()),
        "dirs/s",
    ))?;
    let (timer, mut listed) = (Limit::NONE.start(), 0);
    cairn_common::query::pages(cluster, "/names", |page| {
        listed += page.len();
        Ok(())
    })
    .await?;
    anyhow::ensure!(listed == entries as usize, "listed {listed} of {entries}");
    run.add(Measurement::new(format!("list {entries} entries"), timer.rate(entries.into()), "entries/s"))
}

/// Runs `work` for the numbers below `count`, `width` at a time, while the timer allows. Returns how many ran.
async fn parallel<F, T>(count: u32, width: u32, timer: Timer, mut work: F) -> Result<u32>
where
    F: FnMut(u32) -> T,
    T: Future<Output = Result<()>> + Send + 'static,
{
    let (mut tasks, mut started) = (tokio::task::JoinSet::new(), 0);
    while started < count && timer.allows(started.into()) {
        if started >= width
            && let Some(done) = tasks.join_next().await
        {
            done??;
        }
        tasks.spawn(work(started));
        started += 1;
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(started)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Prints the rows of a benchmark that knows them only at its end.
fn report(out: Output, beside: &str, figures: &[Measurement], memory: &[(String, u64)]) -> Result<()> {
    let rows = figures.iter().map(|figure| figure.cells().into()).collect();
    let table = output::table(&["", "CAIRN", beside, "RATIO"], rows, &[1, 2, 3]);
    summary(out, &format!("{table}\n"), figures, memory)
}

/// Prints `table` and the peak memory, or with `--json` all results.
fn summary(out: Output, table: &str, figures: &[Measurement], memory: &[(String, u64)]) -> Result<()> {
    let peaks: Vec<String> =
        memory.iter().map(|(name, bytes)| format!("{name} {}", output::size(*bytes))).collect();
    let text = format!("{table}peak memory: {}", peaks.join(", "));
    let values: Vec<Value> = figures
        .iter()
        .map(|figure| {
            json!({
                "name": figure.name, "value": figure.value, "unit": figure.unit, "ceiling": figure.ceiling,
                "ratio": figure.ratio(),
            })
        })
        .collect();
    let memory: serde_json::Map<String, Value> =
        memory.iter().map(|(name, bytes)| (name.clone(), (*bytes).into())).collect();
    out.result(&text, &json!({ "figures": values, "peak_memory_bytes": memory }))
}
