//! Overwrite benchmark: random 4 KiB writes to a file, and reads of the fragmented result.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use cairn_core::rng::Rng;
use runtime_real::client::{Cluster, File};

use super::appends::percentile;
use super::{Measurement, READ_ROUNDS, SMALL, baseline, blocking, log_baseline, median, read_all, store};

/// Maximum file length. The number of extents matters here, not the size.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// One individually synced write is measured for every `SEQUENTIAL_DIVISOR` writes that are synced together.
const SEQUENTIAL_DIVISOR: u32 = 20;
/// The file that is overwritten. `WHOLE` is an unmodified file for comparison.
const CHANGED: &str = "/changed";
const WHOLE: &str = "/whole";

pub(super) async fn measure(
    cluster: &Cluster,
    dir: &Path,
    (bytes, writes): (u64, u32),
    storage: StorageArgs,
) -> Result<Vec<Measurement>> {
    let dir = dir.join("ceiling");
    let blocks = (bytes.min(MAX_FILE_BYTES) / SMALL as u64).max(1);
    let length = blocks * SMALL as u64;
    for path in [CHANGED, WHOLE] {
        store(storage.apply(cluster.create(path)).durability(Durability::Sync), length).await?;
    }
    let mut rng = Rng::new(1);
    let mut places = |count: u32| (0..count).map(|_| rng.below(blocks) * SMALL as u64).collect::<Vec<u64>>();

    let file = cluster.edit(CHANGED).quorum(storage.quorum.unwrap_or(0)).await?;
    let (together, alone) = (places(writes), places(writes.div_ceil(SEQUENTIAL_DIVISOR)));
    let (into, offsets) = (dir.clone(), together.clone());
    let bare = blocking(move || baseline::scattered(&into, length, &offsets, SMALL)).await?;
    let started = Instant::now();
    for offset in &together {
        file.write_at(*offset, block()).await?;
    }
    file.sync().await?;
    let ours = f64::from(writes) / started.elapsed().as_secs_f64();
    let name = "write 4 KiB at random places of a file, one sync at the end";
    let mut figures = vec![Measurement::new(name, ours, "writes/s").beside(bare)];

    let count = alone.len();
    let mut bare = blocking(move || log_baseline::alone(&dir, count, SMALL)).await?;
    let mut ours = one_by_one(&file, &alone).await?;
    file.close().await?;
    let (ours, bare) = (percentile(&mut ours, 50), percentile(&mut bare, 50));
    figures.push(Measurement::new("the same, a sync after each, median", ours, "µs").beside(bare));

    let (mut changed, mut whole) = (Vec::new(), Vec::new());
    // Alternate with the baseline, so that both see the same noise.
    for _ in 0..READ_ROUNDS {
        whole.push(read_all(cluster, WHOLE, length).await?);
        changed.push(read_all(cluster, CHANGED, length).await?);
    }
    let name = "hot read of that file (baseline: unmodified file of the same length)";
    figures.push(Measurement::new(name, median(changed), "B/s").beside(median(whole)));
    cluster.delete(CHANGED, false).await?;
    cluster.delete(WHOLE, false).await?;
    Ok(figures)
}

fn block() -> Bytes {
    Bytes::from_static(&[7; SMALL])
}

/// Returns the latency of each write until it is durable and visible to all clients.
async fn one_by_one(file: &File, offsets: &[u64]) -> Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(offsets.len());
    for offset in offsets {
        let started = Instant::now();
        file.write_at(*offset, block()).await?;
        file.sync().await?;
        times.push(started.elapsed());
    }
    Ok(times)
}
