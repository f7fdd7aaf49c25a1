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
use super::run::{Limit, Run};
use super::work::{store_within, warm};
use super::{Measurement, SMALL, baseline, blocking, log_baseline, median, read_all, reads_again, store};

/// Maximum file length. The number of extents matters here, not the size.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// One individually synced write is measured for every `SEQUENTIAL_DIVISOR` writes that are synced together.
const SEQUENTIAL_DIVISOR: u32 = 20;
/// The file that is overwritten. `WHOLE` is an unmodified file for comparison.
const CHANGED: &str = "/changed";
const WHOLE: &str = "/whole";

pub(super) async fn measure(
    run: &mut Run<'_>,
    cluster: &Cluster,
    dir: &Path,
    (bytes, writes): (u64, u32),
    storage: StorageArgs,
) -> Result<()> {
    run.step("overwriting a file at random places");
    let (dir, limit) = (dir.join("ceiling"), run.limit);
    let create = |path| storage.apply(cluster.create(path)).durability(Durability::Sync);
    let wanted = (bytes.min(MAX_FILE_BYTES) / SMALL as u64).max(1) * SMALL as u64;
    let (length, _) = store_within(create(CHANGED), wanted, limit.part(2)).await?;
    store(create(WHOLE), length).await?;
    let mut rng = Rng::new(1);
    let mut place = || rng.below(length / SMALL as u64) * SMALL as u64;

    let file = cluster.edit(CHANGED).quorum(storage.quorum.unwrap_or(0)).await?;
    let (timer, mut offsets) = (limit.start(), Vec::new());
    while offsets.len() < writes as usize && timer.allows(offsets.len() as u64) {
        let offset = place();
        file.write_at(offset, block()).await?;
        offsets.push(offset);
    }
    file.sync().await?;
    let (ours, into) = (timer.rate(offsets.len() as u64), dir.clone());
    let bare = blocking(move || baseline::scattered(&into, length, &offsets, SMALL)).await?;
    let name = "write 4 KiB at random places of a file, one sync at the end";
    run.add(Measurement::new(name, ours, "writes/s").beside(bare))?;

    let count = writes.div_ceil(SEQUENTIAL_DIVISOR) as usize;
    let mut bare = blocking(move || log_baseline::alone(&dir, count, SMALL, limit.part(2))).await?;
    let mut ours = one_by_one(&file, place, count, limit).await?;
    file.close().await?;
    let (ours, bare) = (percentile(&mut ours, 50), percentile(&mut bare, 50));
    run.add(Measurement::new("the same, a sync after each, median", ours, "µs").beside(bare))?;

    warm(cluster, WHOLE).await?;
    warm(cluster, CHANGED).await?;
    let (timer, mut changed, mut whole) = (limit.start(), Vec::new(), Vec::new());
    // Alternate with the baseline, so that both see the same noise.
    while reads_again(timer, changed.len()) {
        whole.push(read_all(cluster, WHOLE, length).await?);
        changed.push(read_all(cluster, CHANGED, length).await?);
    }
    let name = "hot read of that file (baseline: unmodified file of the same length)";
    run.add(Measurement::new(name, median(changed), "B/s").beside(median(whole)))?;
    cluster.delete(CHANGED, false).await?;
    cluster.delete(WHOLE, false).await?;
    Ok(())
}

fn block() -> Bytes {
    Bytes::from_static(&[7; SMALL])
}

/// Returns the latency of each write until it is durable and visible to all clients.
async fn one_by_one(
    file: &File,
    mut place: impl FnMut() -> u64,
    count: usize,
    limit: Limit,
) -> Result<Vec<Duration>> {
    let (timer, mut times) = (limit.start(), Vec::new());
    while times.len() < count && timer.allows(times.len() as u64) {
        let started = Instant::now();
        file.write_at(place(), block()).await?;
        file.sync().await?;
        times.push(started.elapsed());
    }
    Ok(times)
}
