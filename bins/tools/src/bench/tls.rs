//! Compares a secure cluster with an insecure one by alternating the same workloads between them.

use std::path::Path;

use anyhow::Result;
use runtime_real::client::Cluster;

use super::args::BenchArgs;
use super::cluster::{connect, start};
use super::files::small_files;
use super::measurement::{Measurement, compare};
use super::mount::{Mount, Tree};
use super::run::{Progress, Run};
use super::work::{SMALL_BYTES, Times, get, store};
use super::{appends, edits};
use crate::daemon::Daemon;
use crate::secure::ClusterAccess;

/// Number of rounds with the large file. Odd, because medians are reported.
const ROUNDS: usize = 5;
const SHARED_ROUNDS: usize = 3;

pub(super) async fn measure(
    progress: &Progress,
    dir: &Path,
    args: &BenchArgs,
) -> Result<(Vec<Measurement>, Vec<Daemon>)> {
    let bytes = args.size.0;
    let files = args.files;
    let storage = args.storage;
    let (mut daemons, insecure) = start(&dir.join("open"), false).await?;
    let (secure_daemons, secure) = start(&dir.join("closed"), true).await?;
    daemons.extend(secure_daemons);
    let clusters = [connect(&insecure).await?, connect(&secure).await?];
    let mut times: [Times; 2] = Default::default();
    for round in 1..=ROUNDS {
        progress.step(&format!("round {round} of {ROUNDS}: a large file"));
        for (cluster, times) in clusters.iter().zip(&mut times) {
            times.record("put", store(storage.apply(cluster.create("/bench")), bytes)).await?;
            let read = times.record("get", get(cluster, "/bench")).await?;
            anyhow::ensure!(read == bytes, "read {read} of {bytes} bytes");
            let trash_entry = cluster.delete("/bench", false).await?;
            cluster.purge_trash(&[trash_entry]).await?;
        }
    }
    progress.step("small files, one at a time");
    for number in 0..files {
        for (cluster, times) in clusters.iter().zip(&mut times) {
            let path = format!("/bench-{number}");
            times.record("round trip to the master", cluster.stat("/")).await?;
            times
                .record("put of 4 KiB", store(storage.apply(cluster.create(&path)), SMALL_BYTES as u64))
                .await?;
            times.record("get of 4 KiB", get(cluster, &path)).await?;
        }
    }
    let mut measurements = Vec::new();
    for (id, operation) in [
        ("put", "put"),
        ("get", "get"),
        ("small_put", "put of 4 KiB"),
        ("small_get", "get of 4 KiB"),
        ("round_trip", "round trip to the master"),
    ] {
        let [Some(insecure), Some(secure)] = times.each_ref().map(|times| times.median(operation)) else {
            continue;
        };
        // Report everything as a rate, so that a higher ratio is better in every row.
        let (amount, unit) =
            if matches!(operation, "put" | "get") { (bytes as f64, "B/s") } else { (1.0, "a second") };
        measurements
            .push(Measurement::new(id, operation, amount / secure, unit).with_baseline(amount / insecure));
    }
    let mut rates: [Vec<Vec<Measurement>>; 2] = Default::default();
    for round in 1..=SHARED_ROUNDS {
        progress.step(&format!("round {round} of {SHARED_ROUNDS}: small files, appends and overwrites"));
        for (cluster, rates) in clusters.iter().zip(&mut rates) {
            rates.push(small_writes(cluster, dir, args).await?);
        }
    }
    measurements.extend(compare(&rates[1], &rates[0]));
    if files > 0 {
        progress.step("programs in a mount");
        match mount_both([&insecure, &secure]).await {
            Ok(mounts) => {
                measurements.extend(compare_mounts(mounts, &Tree::generate(dir, files).await?).await?)
            }
            Err(error) => progress.note(&format!("skipping the mount benchmarks: {error:#}"))?,
        }
    }
    Ok((measurements, daemons))
}

async fn mount_both([insecure, secure]: [&ClusterAccess; 2]) -> Result<[Mount; 2]> {
    Ok([
        Mount::new(insecure, false, cairn_mount::CommitMode::OnClose).await?,
        Mount::new(secure, false, cairn_mount::CommitMode::OnClose).await?,
    ])
}

/// Compares the rates of real programs in a mount of each cluster.
async fn compare_mounts(mounts: [Mount; 2], tree: &Tree) -> Result<Vec<Measurement>> {
    let mut rates: [Vec<Vec<Measurement>>; 2] = Default::default();
    for _ in 0..SHARED_ROUNDS {
        for (mount, rates) in mounts.iter().zip(&mut rates) {
            rates.push(tree.unpack(mount.path(), false).await?);
        }
    }
    let mut measurements = compare(&rates[1], &rates[0]);
    for measurement in &mut measurements {
        measurement.id.insert_str(0, "mounted_");
        measurement.name.insert_str(0, "mounted: ");
    }
    Ok(measurements)
}

/// Measures the workloads that share chunks: small files, record appends and overwrites.
async fn small_writes(cluster: &Cluster, dir: &Path, args: &BenchArgs) -> Result<Vec<Measurement>> {
    let mut runs = [Run::round(), Run::round(), Run::round()];
    if args.files > 0 {
        small_files(&mut runs[0], cluster, dir, args.files, args.storage).await?;
        cluster.delete("/small", true).await?;
    }
    if args.records > 0 {
        appends::measure(&mut runs[1], cluster, dir, args.records, args.storage).await?;
    }
    if args.writes > 0 {
        edits::measure(&mut runs[2], cluster, dir, args).await?;
    }
    // The first row of each is a rate.
    let measurements = runs.into_iter().filter_map(|run| run.measurements.into_iter().next()).collect();
    Ok(measurements)
}
