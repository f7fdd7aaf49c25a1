//! Record append benchmark: many concurrent writers on one file, and a single writer.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use runtime_real::client::{Cluster, FileAppender};

use super::{Measurement, blocking, log_baseline, median};

const LOG: &str = "/log";
/// Record size in bytes.
pub(super) const RECORD: usize = 256;
/// Number of concurrent writers.
const WRITERS: u32 = 64;
/// Rounds of the concurrent benchmark and its baseline. Odd, so that there is a median.
const ROUNDS: u32 = 3;
/// Rounds of the single-writer benchmark and its baseline. There are many short ones, because a single
/// fdatasync is sensitive to other load on the machine.
const TURNS: u32 = 20;
/// The single writer appends one record for every `SEQUENTIAL_DIVISOR` records of the concurrent writers.
const SEQUENTIAL_DIVISOR: u32 = 20;

pub(super) async fn measure(
    cluster: &Cluster,
    dir: &Path,
    records: u32,
    storage: StorageArgs,
) -> Result<Vec<Measurement>> {
    let dir = &dir.join("ceiling");
    let mut figures = vec![concurrent_appends(cluster, storage, dir, records.div_ceil(ROUNDS)).await?];
    let appender = open(cluster, storage).await?;
    let count = records.div_ceil(SEQUENTIAL_DIVISOR);
    let (mut ours, mut bare) = (Vec::new(), Vec::new());
    // Alternate with the baseline, so that both see the same noise.
    for _ in 0..TURNS {
        let (dir, count) = (dir.clone(), count.div_ceil(TURNS) as usize);
        bare.extend(blocking(move || log_baseline::alone(&dir, count, RECORD)).await?);
        ours.extend(one_by_one(&appender, count).await?);
    }
    for (name, of_100) in [("append one record at a time, median", 50), ("the same, 99th percentile", 99)] {
        let (ours, bare) = (percentile(&mut ours, of_100), percentile(&mut bare, of_100));
        figures.push(Measurement::new(name, ours, "µs").beside(bare));
    }
    appender.close().await?;
    cluster.delete(LOG, false).await?;
    Ok(figures)
}

/// Opens the file for a new writer, and appends one record to warm up its connections.
async fn open(cluster: &Cluster, storage: StorageArgs) -> Result<FileAppender> {
    let appender = storage.apply_to_log(cluster.append(LOG)).durability(Durability::Sync).await?;
    appender.append(record()).await?;
    Ok(appender)
}

pub(super) fn record() -> Bytes {
    Bytes::from_static(&[7; RECORD])
}

/// Measures the throughput of concurrent writers, each with one record in flight.
async fn concurrent_appends(
    cluster: &Cluster,
    storage: StorageArgs,
    dir: &Path,
    records: u32,
) -> Result<Measurement> {
    let each = records.div_ceil(WRITERS);
    let records = each * WRITERS;
    let (mut ours, mut bare) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let dir = dir.to_path_buf();
        let grouped = move || log_baseline::grouped(&dir, records.into(), RECORD, WRITERS.into());
        bare.push(blocking(grouped).await?);
        let mut writers = Vec::new();
        for _ in 0..WRITERS {
            writers.push(open(cluster, storage).await?);
        }
        let started = Instant::now();
        let mut tasks = tokio::task::JoinSet::new();
        for writer in writers {
            tasks.spawn(async move {
                for _ in 0..each {
                    writer.append(record()).await?;
                }
                Ok::<_, anyhow::Error>(writer)
            });
        }
        let writers = tasks.join_all().await;
        ours.push(f64::from(records) / started.elapsed().as_secs_f64());
        for writer in writers {
            writer?.close().await?;
        }
    }
    let name = format!("append {RECORD}-byte records, {WRITERS} writers at once");
    Ok(Measurement::new(name, median(ours), "records/s").beside(median(bare)))
}

/// Appends `count` records sequentially and returns the latency of each.
async fn one_by_one(appender: &FileAppender, count: usize) -> Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(count);
    while times.len() < count {
        let started = Instant::now();
        appender.append(record()).await?;
        times.push(started.elapsed());
    }
    Ok(times)
}

/// Returns the given percentile of `times`, in microseconds.
pub(super) fn percentile(times: &mut [Duration], of_100: usize) -> f64 {
    times.sort_unstable();
    let place = (times.len() * of_100).div_ceil(100).saturating_sub(1);
    times.get(place).map_or(0.0, |time| time.as_secs_f64() * 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_returns_a_measured_sample() {
        let mut times: Vec<Duration> = (1..=200).rev().map(Duration::from_micros).collect();
        assert_eq!([50, 99, 100].map(|of_100| percentile(&mut times, of_100).round()), [100.0, 198.0, 200.0]);
        assert_eq!(percentile(&mut [Duration::from_micros(7)], 99).round(), 7.0);
    }
}
