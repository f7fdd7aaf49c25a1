//! Overwrite benchmark: random 4 KiB writes to a file, and reads of the fragmented result.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cairn_core::id::Durability;
use cairn_core::rng::Rng;
use runtime_real::client::{Cluster, File};

use super::appends::percentile;
use super::args::BenchArgs;
use super::measurement::{Measurement, median};
use super::run::{Limit, Run};
use super::work::{SMALL_BYTES, blocking, needs_another_read, read_all, store, store_within, warm};
use super::{baseline, log_baseline};

/// Maximum file length. The number of extents matters here, not the size.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// One individually synced write is measured for every `SEQUENTIAL_DIVISOR` writes that are synced together.
const SEQUENTIAL_DIVISOR: u32 = 20;

const OVERWRITTEN: &str = "/changed";
const UNMODIFIED: &str = "/whole";

pub(super) async fn measure(
    run: &mut Run<'_>,
    cluster: &Cluster,
    dir: &Path,
    args: &BenchArgs,
) -> Result<()> {
    let BenchArgs { size, writes, storage, .. } = *args;
    run.step("overwriting a file at random places");
    let dir = dir.join("ceiling");
    let limit = run.limit;
    let create = |path| storage.apply(cluster.create(path)).durability(Durability::Sync);
    let requested_length = (size.0.min(MAX_FILE_BYTES) / SMALL_BYTES as u64).max(1) * SMALL_BYTES as u64;
    let (length, _) = store_within(create(OVERWRITTEN), requested_length, limit.divided_by(2)).await?;
    store(create(UNMODIFIED), length).await?;
    let mut rng = Rng::new(1);
    let mut random_offset = || rng.below(length / SMALL_BYTES as u64) * SMALL_BYTES as u64;

    let file = cluster.edit(OVERWRITTEN).quorum(storage.quorum.unwrap_or(0)).await?;
    let timer = limit.start();
    let mut offsets = Vec::new();
    while offsets.len() < writes as usize && timer.allows_more(offsets.len() as u64) {
        let offset = random_offset();
        file.write_at(offset, block()).await?;
        offsets.push(offset);
    }
    file.sync().await?;
    let rate = timer.rate(offsets.len() as u64);
    let baseline_dir = dir.clone();
    let baseline_rate =
        blocking(move || baseline::random_writes(&baseline_dir, length, &offsets, SMALL_BYTES)).await?;
    let name = "write 4 KiB at random places of a file, one sync at the end";
    run.add(Measurement::new("overwrite", name, rate, "writes/s").with_baseline(baseline_rate))?;

    let count = writes.div_ceil(SEQUENTIAL_DIVISOR) as usize;
    let mut baseline_times =
        blocking(move || log_baseline::sequential_syncs(&dir, count, SMALL_BYTES, limit.divided_by(2)))
            .await?;
    let mut cairn_times = sequential_latencies(&file, random_offset, count, limit).await?;
    file.close().await?;
    let latency = percentile(&mut cairn_times, 50);
    let baseline_latency = percentile(&mut baseline_times, 50);
    run.add(
        Measurement::new("overwrite_latency_median", "the same, a sync after each, median", latency, "µs")
            .with_baseline(baseline_latency),
    )?;

    warm(cluster, UNMODIFIED).await?;
    warm(cluster, OVERWRITTEN).await?;
    let timer = limit.start();
    let mut overwritten_rates = Vec::new();
    let mut unmodified_rates = Vec::new();
    // Alternate with the baseline, so that both see the same noise.
    while needs_another_read(timer, overwritten_rates.len()) {
        unmodified_rates.push(read_all(cluster, UNMODIFIED, length).await?);
        overwritten_rates.push(read_all(cluster, OVERWRITTEN, length).await?);
    }
    let name = "hot read of that file (baseline: unmodified file of the same length)";
    run.add(
        Measurement::new("hot_read_overwritten", name, median(overwritten_rates), "B/s")
            .with_baseline(median(unmodified_rates)),
    )?;
    cluster.delete(OVERWRITTEN, false).await?;
    cluster.delete(UNMODIFIED, false).await?;
    Ok(())
}

fn block() -> Bytes {
    Bytes::from_static(&[7; SMALL_BYTES])
}

/// Returns the latency of each write until it is durable and visible to all clients.
async fn sequential_latencies(
    file: &File,
    mut random_offset: impl FnMut() -> u64,
    count: usize,
    limit: Limit,
) -> Result<Vec<Duration>> {
    let timer = limit.start();
    let mut times = Vec::new();
    while times.len() < count && timer.allows_more(times.len() as u64) {
        let started = Instant::now();
        file.write_at(random_offset(), block()).await?;
        file.sync().await?;
        times.push(started.elapsed());
    }
    Ok(times)
}
