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

use self::work::{read_all, store};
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
}

pub(crate) async fn run(out: Output, args: BenchArgs) -> Result<()> {
    if let Some(BenchOf::Calls { call, dir, amount }) = args.of {
        let seconds = blocking(move || call.make(&dir, amount)).await?.as_secs_f64();
        return out.result(&seconds.to_string(), &json!(seconds));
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
    if args.tls {
        let (figures, daemons) = tls::measure(out, dir, &args).await?;
        let memory = finish(daemons).await?;
        return report(out, "INSECURE CLUSTER", &figures, &memory);
    }
    let (mut daemons, entry) = start(dir, false).await?;
    let cluster = connect(&entry).await?;
    if args.mount {
        let figures = mount::measure(&cluster, dir, &entry, &args).await?;
        let beside = args.beside.map_or_else(|| "CLIENT LIBRARY".into(), |dir| dir.display().to_string());
        return report(out, &beside, &figures, &finish(daemons).await?);
    }
    if args.s3 {
        let (figures, gateway) =
            s3::measure(&cluster, dir, &entry, (args.size.0, args.files), args.storage).await?;
        daemons.push(gateway);
        let memory = finish(daemons).await?;
        return report(out, "NATIVE CLIENT", &figures, &memory);
    }
    let mut figures = Vec::new();
    for durability in [Durability::Async, Durability::Sync] {
        if args.storage.durability.is_none_or(|only| Durability::from(only) == durability) {
            transfers(&cluster, dir, args.size.0, args.storage, durability, &mut figures)
                .await
                .context("large files")?;
        }
    }
    small_files(&cluster, dir, args.files, args.storage, &mut figures).await.context("small files")?;
    listing(&cluster, args.entries, &mut figures).await.context("listing")?;
    // The baselines of these benchmarks sync, so they are comparable only in `sync` mode.
    let is_synced = args.storage.durability.is_none_or(|only| Durability::from(only) == Durability::Sync);
    if args.writes > 0 && is_synced {
        let edits = edits::measure(&cluster, dir, (args.size.0, args.writes), args.storage).await;
        figures.extend(edits.context("overwrites")?);
    }
    if args.records > 0 && is_synced {
        let appends = appends::measure(&cluster, dir, args.records, args.storage).await;
        figures.extend(appends.context("appends")?);
        // Fewer calls give no meaningful 99th percentile.
        if args.records >= slow::MIN_RECORDS {
            let beside_slow =
                slow::measure(&cluster, &daemons, args.records.div_ceil(20), args.storage).await;
            figures.extend(beside_slow.context("slow chunkserver")?);
        }
    }
    let memory = finish(daemons).await?;
    report(out, "BASELINE", &figures, &memory)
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

async fn transfers(
    cluster: &Cluster,
    dir: &Path,
    bytes: u64,
    storage: StorageArgs,
    durability: Durability,
    figures: &mut Vec<Measurement>,
) -> Result<()> {
    let sync = durability == Durability::Sync;
    let ceilings = dir.join("ceiling");
    let into = ceilings.clone();
    let relay = blocking(move || baseline::relay(&into, bytes, sync)).await?;
    let path = format!("/bench-{}", durability);
    let ours = store(storage.apply(cluster.create(&path)).durability(durability), bytes).await?;
    figures.push(Measurement::new(format!("upload, RF {SERVERS}, {durability}"), ours, "B/s").beside(relay));

    // Alternate with the baseline, so that both see the same noise, including the writeback of the upload.
    let file = blocking(move || baseline::stream_file(&ceilings, bytes)).await?;
    let (mut ours, mut bare) = (Vec::new(), Vec::new());
    for _ in 0..READ_ROUNDS {
        let source = file.clone();
        bare.push(blocking(move || baseline::stream(&source, bytes)).await?);
        ours.push(read_all(cluster, &path, bytes).await?);
    }
    std::fs::remove_file(file)?;
    figures
        .push(Measurement::new(format!("hot read, {durability}"), median(ours), "B/s").beside(median(bare)));
    cluster.delete(&path, false).await?;
    Ok(())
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
    cluster: &Cluster,
    dir: &Path,
    count: u32,
    storage: StorageArgs,
    figures: &mut Vec<Measurement>,
) -> Result<()> {
    if count == 0 {
        return Ok(());
    }
    let dir = dir.join("ceiling");
    let best = blocking(move || baseline::small_files(&dir, count, SMALL)).await?;
    cluster.mkdir("/small", true, 0o755).await?;
    let started = Instant::now();
    parallel(count, |number| {
        let cluster = cluster.clone();
        async move {
            let mut writer = storage.apply(cluster.create(format!("/small/{number:08}"))).await?;
            writer.write_bytes(Bytes::from(vec![7; SMALL])).await?;
            writer.close().await?;
            Ok(())
        }
    })
    .await?;
    let made = f64::from(count) / started.elapsed().as_secs_f64();
    let name = format!("create 4 KiB files, {PARALLEL} at once");
    figures.push(Measurement::new(name, made, "files/s").beside(best));
    Ok(())
}

async fn listing(cluster: &Cluster, entries: u32, figures: &mut Vec<Measurement>) -> Result<()> {
    if entries == 0 {
        return Ok(());
    }
    cluster.mkdir("/names", true, 0o755).await?;
    let started = Instant::now();
    parallel(entries, |number| {
        let cluster = cluster.clone();
        async move {
            cluster.mkdir(format!("/names/{number:08}"), false, 0o755).await?;
            Ok(())
        }
    })
    .await?;
    let made = f64::from(entries) / started.elapsed().as_secs_f64();
    figures.push(Measurement::new(format!("make directories, {PARALLEL} at once"), made, "dirs/s"));
    let started = Instant::now();
    let mut listed = 0;
    cairn_common::query::pages(cluster, "/names", |page| {
        listed += page.len();
        Ok(())
    })
    .await?;
    anyhow::ensure!(listed == entries as usize, "listed {listed} of {entries}");
    let rate = f64::from(entries) / started.elapsed().as_secs_f64();
    figures.push(Measurement::new(format!("list {entries} entries"), rate, "entries/s"));
    Ok(())
}

async fn parallel<F, T>(count: u32, work: F) -> Result<()>
where
    F: Fn(u32) -> T,
    T: Future<Output = Result<()>> + Send + 'static,
{
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..count {
        if number >= PARALLEL
            && let Some(done) = tasks.join_next().await
        {
            done??;
        }
        tasks.spawn(work(number));
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn report(out: Output, beside: &str, figures: &[Measurement], memory: &[(String, u64)]) -> Result<()> {
    let show = |value: f64, unit: &str| match unit {
        "B/s" => format!("{}/s", output::size(value as u64)),
        _ => format!("{value:.0} {unit}"),
    };
    let rows = figures.iter().map(|figure| {
        vec![
            figure.name.clone(),
            show(figure.value, figure.unit),
            figure.ceiling.map_or_else(|| "-".into(), |ceiling| show(ceiling, figure.unit)),
            figure.ratio().map_or_else(|| "-".into(), |ratio| format!("{:.0} %", ratio * 100.0)),
        ]
    });
    let mut text = output::table(&["", "CAIRN", beside, "RATIO"], rows.collect(), &[1, 2, 3]);
    let peaks: Vec<String> =
        memory.iter().map(|(name, bytes)| format!("{name} {}", output::size(*bytes))).collect();
    text.push_str(&format!("\npeak memory: {}", peaks.join(", ")));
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
