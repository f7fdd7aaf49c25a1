//! Measures large files, small files and directory listings.

use std::path::Path;

use anyhow::Result;
use bytes::Bytes;
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use runtime_real::client::Cluster;

use super::baseline;
use super::cluster::SERVERS;
use super::measurement::{Measurement, median};
use super::run::{Limit, Run};
use super::work::{
    CONCURRENCY, SMALL_BYTES, blocking, needs_another_read, parallel, read_all, store_within, warm,
};

pub(super) async fn large_files(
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

pub(super) async fn small_files(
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

pub(super) async fn listing(run: &mut Run<'_>, cluster: &Cluster, entries: u32) -> Result<()> {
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
