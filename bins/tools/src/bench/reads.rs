//! Benchmarks of small reads: a data set of small files that another client wrote, and random places of one
//! file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use cairn_core::rng::Rng;
use cairn_mount::CommitMode;
use runtime_real::client::Cluster;
use tokio::process::Command;

use super::args::BenchArgs;
use super::baseline;
use super::cluster::connect;
use super::measurement::Measurement;
use super::mount::{Mount, run_program};
use super::run::{Limit, Run};
use super::work::{CONCURRENCY, PATTERN, SMALL_BYTES, blocking, get, parallel, store, store_within, warm};
use crate::secure::ClusterAccess;

const DATA_SET: &str = "/data-set";
const FILES_PER_DIRECTORY: u32 = 20;
/// Number of readers that read the data set in random order.
const READERS: u32 = 8;
const LARGE: &str = "/random-reads";
const MAX_FILE_BYTES: u64 = 256 << 20;

fn directory_of(number: u32) -> String {
    format!("{DATA_SET}/{:06}", number / FILES_PER_DIRECTORY)
}

/// Returns the length of a file of the data set: up to 8 KiB, and 4 KiB on average.
fn length_of(number: u32) -> u64 {
    Rng::new(number.into()).between(1, 2 * SMALL_BYTES as u64)
}

/// Orders the files for this number of readers: one reader takes them by name, and several at random.
fn arrange<T: Ord>(files: &mut [T], readers: u32) {
    files.sort();
    if readers > 1 {
        Rng::new(1).shuffle(files);
    }
}

pub(super) async fn data_set(
    run: &mut Run<'_>,
    cluster: &Cluster,
    access: &ClusterAccess,
    dir: &Path,
    args: &BenchArgs,
) -> Result<()> {
    let BenchArgs { files, storage, .. } = *args;
    run.step("writing a data set");
    let files = parallel(files, CONCURRENCY, run.limit.start(), |number| {
        let cluster = cluster.clone();
        async move {
            let path = format!("{}/{number:08}", directory_of(number));
            cluster.create_parents(&path).await?;
            store(storage.apply(cluster.create(path)), length_of(number)).await.map(drop)
        }
    });
    let files = files.await?;
    let mut may_mount = true;
    for (id, readers, order) in [
        ("data_set_read_ordered", 1, "in order".to_owned()),
        ("data_set_read_shuffled", READERS, format!("in random order, {READERS} readers")),
    ] {
        let name = format!("read a data set of small files {order}");
        run.step(&name);
        let dir = dir.join("ceiling");
        let limit = run.limit;
        let baseline_rate =
            blocking(move || baseline::small_reads(&dir, files, readers, limit.divided_by(2))).await?;
        // A new client and a new mount have nothing cached, like those of another host.
        let cairn_rate = read_by_library(&connect(access).await?, files, readers, limit).await?;
        run.add(Measurement::new(id, &name, cairn_rate, "files/s").with_baseline(baseline_rate))?;
        if !may_mount {
            continue;
        }
        match Mount::new(access, false, CommitMode::OnClose).await {
            Ok(mount) => {
                let mut reader = Command::new(std::env::current_exe()?);
                reader.args(["bench", "read-tree"]).arg(mount.path().join(&DATA_SET[1..]));
                reader.args([readers.to_string(), limit.ms().to_string()]);
                let cairn_rate = run_program(&mut reader).await?.trim().parse()?;
                let name = format!("{name}, through a mount");
                run.add(
                    Measurement::new(format!("mounted_{id}"), name, cairn_rate, "files/s")
                        .with_baseline(baseline_rate),
                )?;
            }
            Err(error) => {
                may_mount = false;
                run.note(&format!("skipping the rows that need a mount: {error:#}"))?;
            }
        }
    }
    cluster.delete(DATA_SET, true).await?;
    Ok(())
}

/// Reads the data set, and returns the files per second.
async fn read_by_library(cluster: &Cluster, files: u32, readers: u32, limit: Limit) -> Result<f64> {
    let mut numbers: Vec<u32> = (0..files).collect();
    arrange(&mut numbers, readers);
    let timer = limit.start();
    let read = parallel(files, readers, timer, |index| {
        let cluster = cluster.clone();
        let number = numbers[index as usize];
        async move {
            let length = get(&cluster, &format!("{}/{number:08}", directory_of(number))).await?;
            ensure!(length == length_of(number), "read {length} of {} bytes", length_of(number));
            Ok(())
        }
    });
    Ok(timer.rate(read.await?.into()))
}

/// Lists the subdirectories of `top`, reads their files, and returns the files per second.
pub(super) fn read_tree(top: &Path, readers: u32, limit: Limit) -> Result<f64> {
    let timer = limit.start();
    let mut files = Vec::<PathBuf>::new();
    for directory in std::fs::read_dir(top)? {
        for file in std::fs::read_dir(directory?.path())? {
            files.push(file?.path());
        }
    }
    arrange(&mut files, readers);
    let next = AtomicU64::new(0);
    let read = AtomicU64::new(0);
    baseline::in_threads(readers, |_| {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(file) = files.get(index as usize) else { return Ok(()) };
            if !timer.allows_more(index) {
                return Ok(());
            }
            let bytes = std::fs::read(file)?;
            ensure!(!bytes.is_empty() && PATTERN.starts_with(&bytes), "{} has wrong bytes", file.display());
            read.fetch_add(1, Ordering::Relaxed);
        }
    })?;
    Ok(timer.rate(read.into_inner()))
}

pub(super) async fn random(run: &mut Run<'_>, cluster: &Cluster, dir: &Path, args: &BenchArgs) -> Result<()> {
    let BenchArgs { size, reads, storage, .. } = *args;
    run.step("writing a file for random reads");
    let bytes = size.0.clamp(SMALL_BYTES as u64, MAX_FILE_BYTES);
    let (length, _) =
        store_within(storage.apply(cluster.create(LARGE)), bytes, run.limit.divided_by(2)).await?;
    warm(cluster, LARGE).await?;
    let file = Arc::new(cluster.open(LARGE).await?);
    let mut rng = Rng::new(1);
    for (id, readers, concurrency) in [
        ("random_read_serial", 1, "one at a time".to_owned()),
        ("random_read_concurrent", CONCURRENCY, format!("{CONCURRENCY} at once")),
    ] {
        let name = format!("read 4 KiB at random places of a file, {concurrency}");
        run.step(&name);
        let dir = dir.join("ceiling");
        let limit = run.limit;
        let baseline_rate =
            blocking(move || baseline::small_reads(&dir, reads, readers, limit.divided_by(2))).await?;
        let timer = limit.start();
        let completed = parallel(reads, readers, timer, |_| {
            let file = file.clone();
            let offset = rng.below(length / SMALL_BYTES as u64) * SMALL_BYTES as u64;
            async move {
                let expected = &PATTERN[(offset % PATTERN.len() as u64) as usize..][..SMALL_BYTES];
                ensure!(
                    file.read_at(offset, SMALL_BYTES).await? == expected,
                    "wrong bytes at offset {offset}"
                );
                Ok(())
            }
        });
        let cairn_rate = timer.rate(completed.await?.into());
        run.add(Measurement::new(id, name, cairn_rate, "reads/s").with_baseline(baseline_rate))?;
    }
    cluster.delete(LARGE, false).await?;
    Ok(())
}
