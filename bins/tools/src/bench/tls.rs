//! Compares a secure cluster with an insecure one by alternating the same workloads between them.

use std::path::Path;

use anyhow::Result;
use runtime_real::client::Cluster;

use super::mount::{Mount, Tree};
use super::run::{Progress, Run};
use super::work::{Times, get, store};
use super::{Measurement, SMALL, appends, compare, connect, edits, small_files, start};
use crate::args::BenchArgs;
use crate::processes::Daemon;
use crate::secure::Entry;

/// Number of rounds with the large file. Odd, because medians are reported.
const ROUNDS: usize = 5;
const SHARED_ROUNDS: usize = 3;

pub(super) async fn measure(
    progress: &Progress,
    dir: &Path,
    args: &BenchArgs,
) -> Result<(Vec<Measurement>, Vec<Daemon>)> {
    let (bytes, files, storage) = (args.size.0, args.files, args.storage);
    let (mut daemons, open) = start(&dir.join("open"), false).await?;
    let (closed_daemons, closed) = start(&dir.join("closed"), true).await?;
    daemons.extend(closed_daemons);
    let both = [connect(&open).await?, connect(&closed).await?];
    let mut times: [Times; 2] = Default::default();
    for round in 1..=ROUNDS {
        progress.step(&format!("round {round} of {ROUNDS}: a large file"));
        for (cluster, times) in both.iter().zip(&mut times) {
            times.of("put", store(storage.apply(cluster.create("/bench")), bytes)).await?;
            let read = times.of("get", get(cluster, "/bench")).await?;
            anyhow::ensure!(read == bytes, "read {read} of {bytes} bytes");
            let old = cluster.delete("/bench", false).await?;
            cluster.purge_trash(&[old]).await?;
        }
    }
    progress.step("small files, one at a time");
    for number in 0..files {
        for (cluster, times) in both.iter().zip(&mut times) {
            let path = format!("/bench-{number}");
            times.of("round trip to the master", cluster.stat("/")).await?;
            times.of("put of 4 KiB", store(storage.apply(cluster.create(&path)), SMALL as u64)).await?;
            times.of("get of 4 KiB", get(cluster, &path)).await?;
        }
    }
    let mut figures = Vec::new();
    for what in ["put", "get", "put of 4 KiB", "get of 4 KiB", "round trip to the master"] {
        let [Some(open), Some(closed)] = times.each_ref().map(|times| times.median(what)) else { continue };
        // Report everything as a rate, so that a higher ratio is better in every row.
        let (amount, unit) =
            if matches!(what, "put" | "get") { (bytes as f64, "B/s") } else { (1.0, "a second") };
        figures.push(Measurement::new(what, amount / closed, unit).beside(amount / open));
    }
    let mut rates: [Vec<Vec<Measurement>>; 2] = Default::default();
    for round in 1..=SHARED_ROUNDS {
        progress.step(&format!("round {round} of {SHARED_ROUNDS}: small files, appends and overwrites"));
        for (cluster, rates) in both.iter().zip(&mut rates) {
            rates.push(shared(cluster, dir, args).await?);
        }
    }
    figures.extend(compare(&rates[1], &rates[0]));
    if files > 0 {
        progress.step("programs in a mount");
        match mount_both([&open, &closed]).await {
            Ok(mounts) => figures.extend(mounted(mounts, &Tree::make(dir, files).await?).await?),
            Err(error) => progress.note(&format!("skipping the mount benchmarks: {error:#}"))?,
        }
    }
    Ok((figures, daemons))
}

async fn mount_both([open, closed]: [&Entry; 2]) -> Result<[Mount; 2]> {
    Ok([
        Mount::new(open, false, cairn_mount::CommitMode::OnClose).await?,
        Mount::new(closed, false, cairn_mount::CommitMode::OnClose).await?,
    ])
}

/// Compares the rates of real programs in a mount of each cluster.
async fn mounted(mounts: [Mount; 2], tree: &Tree) -> Result<Vec<Measurement>> {
    let mut rates: [Vec<Vec<Measurement>>; 2] = Default::default();
    for _ in 0..SHARED_ROUNDS {
        for (mount, rates) in mounts.iter().zip(&mut rates) {
            rates.push(tree.unpack(mount.path(), false).await?);
        }
    }
    let mut figures = compare(&rates[1], &rates[0]);
    figures.iter_mut().for_each(|figure| figure.name.insert_str(0, "mounted: "));
    Ok(figures)
}

/// Measures the workloads that share chunks: small files, record appends and overwrites.
async fn shared(cluster: &Cluster, dir: &Path, args: &BenchArgs) -> Result<Vec<Measurement>> {
    let mut runs = [Run::round(), Run::round(), Run::round()];
    if args.files > 0 {
        small_files(&mut runs[0], cluster, dir, args.files, args.storage).await?;
        cluster.delete("/small", true).await?;
    }
    if args.records > 0 {
        appends::measure(&mut runs[1], cluster, dir, args.records, args.storage).await?;
    }
    if args.writes > 0 {
        edits::measure(&mut runs[2], cluster, dir, (args.size.0, args.writes), args.storage).await?;
    }
    // The first row of each is a rate.
    let figures = runs.into_iter().filter_map(|run| run.figures.into_iter().next()).collect();
    Ok(figures)
}
