//! Record append benchmark: many concurrent writers on one file, and a single writer.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use runtime_real::client::{Cluster, FileAppender};

use super::log_baseline;
use super::measurement::{Measurement, median};
use super::run::{Limit, Run};
use super::work::blocking;

const LOG: &str = "/log";
/// Record size in bytes.
pub(super) const RECORD: usize = 256;
/// Number of concurrent writers.
const WRITERS: u32 = 64;
/// Rounds of the concurrent benchmark and its baseline. Odd, so that there is a median.
const CONCURRENT_ROUNDS: u32 = 3;
/// Rounds of the single-writer benchmark and its baseline. There are many short ones, because a single
/// fdatasync is sensitive to other load on the machine.
const SEQUENTIAL_ROUNDS: u32 = 20;
/// The single writer appends one record for every `SEQUENTIAL_DIVISOR` records of the concurrent writers.
const SEQUENTIAL_DIVISOR: u32 = 20;

pub(super) async fn measure(
    run: &mut Run<'_>,
    cluster: &Cluster,
    dir: &Path,
    records: u32,
    storage: StorageArgs,
) -> Result<()> {
    let dir = &dir.join("ceiling");
    run.step("appending records from many writers");
    let limit = run.limit.divided_by(CONCURRENT_ROUNDS);
    run.add(concurrent_appends(cluster, storage, dir, records.div_ceil(CONCURRENT_ROUNDS), limit).await?)?;
    run.step("appending one record at a time");
    let limit = run.limit.divided_by(SEQUENTIAL_ROUNDS);
    let appender = open(cluster, storage).await?;
    let count = records.div_ceil(SEQUENTIAL_DIVISOR);
    let mut cairn_times = Vec::new();
    let mut baseline_times = Vec::new();
    // Alternate with the baseline, so that both see the same noise.
    for _ in 0..SEQUENTIAL_ROUNDS {
        let dir = dir.clone();
        let count = count.div_ceil(SEQUENTIAL_ROUNDS) as usize;
        baseline_times
            .extend(blocking(move || log_baseline::sequential_syncs(&dir, count, RECORD, limit)).await?);
        cairn_times.extend(sequential_latencies(&appender, count, limit).await?);
    }
    for (id, name, percent) in [
        ("append_latency_median", "append one record at a time, median", 50),
        ("append_latency_p99", "the same, 99th percentile", 99),
    ] {
        let latency = percentile(&mut cairn_times, percent);
        let baseline_latency = percentile(&mut baseline_times, percent);
        run.add(Measurement::new(id, name, latency, "µs").with_baseline(baseline_latency))?;
    }
    appender.close().await?;
    cluster.delete(LOG, false).await?;
    Ok(())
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
    limit: Limit,
) -> Result<Measurement> {
    let records_per_writer = u64::from(records.div_ceil(WRITERS));
    let mut cairn_rates = Vec::new();
    let mut baseline_rates = Vec::new();
    for _ in 0..CONCURRENT_ROUNDS {
        let opening: Vec<_> = (0..WRITERS).map(|_| open(cluster, storage)).collect();
        let writers =
            futures_util::future::join_all(opening).await.into_iter().collect::<Result<Vec<_>>>()?;
        let timer = limit.start();
        let mut tasks = tokio::task::JoinSet::new();
        for writer in writers {
            tasks.spawn(async move {
                let mut appended = 0;
                while appended < records_per_writer && timer.allows_more(appended) {
                    writer.append(record()).await?;
                    appended += 1;
                }
                anyhow::Ok((writer, appended))
            });
        }
        let writers = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
        let records = writers.iter().map(|(_, appended)| appended).sum();
        cairn_rates.push(timer.rate(records));
        for (writer, _) in writers {
            writer.close().await?;
        }
        let dir = dir.to_path_buf();
        baseline_rates
            .push(blocking(move || log_baseline::group_commit(&dir, records, RECORD, WRITERS.into())).await?);
    }
    let name = format!("append {RECORD}-byte records, {WRITERS} writers at once");
    Ok(Measurement::new("append_concurrent", name, median(cairn_rates), "records/s")
        .with_baseline(median(baseline_rates)))
}

/// Appends up to `count` records sequentially and returns the latency of each.
async fn sequential_latencies(appender: &FileAppender, count: usize, limit: Limit) -> Result<Vec<Duration>> {
    let timer = limit.start();
    let mut times = Vec::new();
    while times.len() < count && timer.allows_more(times.len() as u64) {
        let started = Instant::now();
        appender.append(record()).await?;
        times.push(started.elapsed());
    }
    Ok(times)
}

/// Returns the given percentile of `times`, in microseconds.
pub(super) fn percentile(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    let index = (times.len() * percent).div_ceil(100).saturating_sub(1);
    times.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_returns_a_measured_sample() {
        let mut times: Vec<Duration> = (1..=200).rev().map(Duration::from_micros).collect();
        assert_eq!(
            [50, 99, 100].map(|percent| percentile(&mut times, percent).round()),
            [100.0, 198.0, 200.0]
        );
        assert_eq!(percentile(&mut [Duration::from_micros(7)], 99).round(), 7.0);
    }
}
