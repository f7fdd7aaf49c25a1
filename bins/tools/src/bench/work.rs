//! File operations and timing helpers shared by the benchmarks.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Instant;

use anyhow::Result;
use bytes::Bytes;
use runtime_real::client::{Cluster, CreateFile, FileReader};

use super::measurement::median;
use super::run::{Limit, Timer};

/// Size of a small file in bytes.
pub(super) const SMALL_BYTES: usize = 4096;
/// Number of small files or directories that are created concurrently.
pub(super) const CONCURRENCY: u32 = 16;
/// Number of hot reads of the large file. Odd, because the median is reported.
pub(super) const READ_ROUNDS: usize = 5;

/// The repeating content of large files.
pub(super) static PATTERN: LazyLock<Bytes> =
    LazyLock::new(|| (0..1 << 20).map(|i| (i * 31 % 251) as u8).collect());

/// Yields `length` bytes of the pattern, one write buffer at a time.
pub(super) fn pieces(length: u64) -> impl Iterator<Item = Bytes> + Send + 'static {
    let buffer = PATTERN.clone();
    (0..length)
        .step_by(buffer.len())
        .map(move |offset| buffer.slice(..(length - offset).min(buffer.len() as u64) as usize))
}

/// Writes a file and returns the bytes per second.
pub(super) async fn store(create: CreateFile, bytes: u64) -> Result<f64> {
    Ok(store_within(create, bytes, Limit::NONE).await?.1)
}

/// Writes up to `bytes`, and returns the file's length and the bytes per second, including the time to close
/// it.
pub(super) async fn store_within(create: CreateFile, bytes: u64, limit: Limit) -> Result<(u64, f64)> {
    let pieces = pieces(bytes);
    let mut written = 0;
    let timer = limit.start();
    let mut writer = create.await?;
    for buffer in pieces {
        if !timer.allows_more(written) {
            break;
        }
        written += buffer.len() as u64;
        writer.write_bytes(buffer).await?;
    }
    writer.close().await?;
    Ok((written, timer.rate(written)))
}

/// Reads a file sequentially and returns the bytes per second, excluding the time to open it.
pub(super) async fn read_all(cluster: &Cluster, path: &str, bytes: u64) -> Result<f64> {
    let mut reader = cluster.open(path).await?;
    let started = Instant::now();
    let read = drain(&mut reader).await?;
    anyhow::ensure!(read == bytes, "read {read} of {bytes} bytes");
    Ok(bytes as f64 / started.elapsed().as_secs_f64())
}

/// Brings a file into the chunkservers' page cache, which they bypass when a replica is read for the first
/// time.
pub(super) async fn warm(cluster: &Cluster, path: &str) -> Result<()> {
    for _ in 0..2 {
        get(cluster, path).await?;
    }
    Ok(())
}

/// Opens and reads a file, and returns its length.
pub(super) async fn get(cluster: &Cluster, path: &str) -> Result<u64> {
    drain(&mut cluster.open(path).await?).await
}

async fn drain(reader: &mut FileReader) -> Result<u64> {
    let mut read = 0;
    while let Some(bytes) = reader.next_bytes().await? {
        read += bytes.len() as u64;
    }
    Ok(read)
}

/// Duration samples in seconds, by operation name.
#[derive(Default)]
pub(super) struct Times(BTreeMap<&'static str, Vec<f64>>);

impl Times {
    pub(super) async fn record<T>(&mut self, name: &'static str, work: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let result = work.await;
        self.0.entry(name).or_default().push(started.elapsed().as_secs_f64());
        result
    }

    /// Returns the median in seconds, or `None` if there is no sample.
    pub(super) fn median(&self, name: &str) -> Option<f64> {
        self.0.get(name).cloned().map(median)
    }
}

/// Whether a hot read gets another round. It gets at least two, because one may still come from the disk.
pub(super) fn needs_another_read(timer: Timer, rounds: usize) -> bool {
    rounds < READ_ROUNDS && timer.allows_more(rounds.saturating_sub(1) as u64)
}

/// Runs `work` for the numbers below `count`, `concurrency` at a time, while the timer allows. Returns how
/// many ran.
pub(super) async fn parallel<F, T>(count: u32, concurrency: u32, timer: Timer, mut work: F) -> Result<u32>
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

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}
