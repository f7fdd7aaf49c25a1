//! Record append benchmark: many concurrent writers on one file, and a single writer.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use runtime_real::client::{Cluster, FileAppender};

use super::run::{Limit, Run};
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
    run: &mut Run<'_>,
    cluster: &Cluster,
    dir: &Path,
    records: u32,
    storage: StorageArgs,
) -> Result<()> {
    let dir = &dir.join("ceiling");
    run.step("appending records from many writers");
    let limit = run.limit.part(ROUNDS);
    run.add(concurrent_appends(cluster, storage, dir, records.div_ceil(ROUNDS), limit).await?)?;
    run.step("appending one record at a time");
    let limit = run.limit.part(TURNS);
    let appender = open(cluster, storage).await?;
    let count = records.div_ceil(SEQUENTIAL_DIVISOR);
    let (mut ours, mut bare) = (Vec::new(), Vec::new());
    // Alternate with the baseline, so that both see the same noise.
    for _ in 0..TURNS {
        let (dir, count) = (dir.clone(), count.div_ceil(TURNS) as usize);
        bare.extend(blocking(move || log_baseline::alone(&dir, count, RECORD, limit)).await?);
        ours.extend(one_by_one(&appender, count, limit).await?);
    }
    for (name, of_100) in [("append one record at a time, median", 50), ("the same, 99th percentile", 99)] {
        let (ours, bare) = (percentile(&mut ours, of_100), percentile(&mut bare, of_100));
        run.add(Measurement::new(name, ours, "µs").beside(bare))?;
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
    let each = u64::from(records.div_ceil(WRITERS));
    let (mut ours, mut bare) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let opening: Vec<_> = (0..WRITERS).map(|_| open(cluster, storage)).collect();
        let writers =
            futures_util::future::join_all(opening).await.into_iter().collect::<Result<Vec<_>>>()?;
        let timer = limit.start();
        let mut tasks = tokio::task::JoinSet::new();
        for writer in writers {
            tasks.spawn(async move {
                let mut appended = 0;
                while appended < each && timer.allows(appended) {
                    writer.append(record()).await?;
                    appended += 1;
                }
                anyhow::Ok((writer, appended))
            });
        }
        let writers = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
        let records = writers.iter().map(|(_, appended)| appended).sum();
        ours.push(timer.rate(records));
        for (writer, _) in writers {
            writer.close().await?;
        }
        let dir = dir.to_path_buf();
        bare.push(blocking(move || log_baseline::grouped(&dir, records, RECORD, WRITERS.into())).await?);
    }
    let name = format!("append {RECORD}-byte records, {WRITERS} writers at once");
    Ok(Measurement::new(name, median(ours), "records/s").beside(median(bare)))
}

/// Appends up to `count` records sequentially and returns the latency of each.
async fn one_by_one(appender: &FileAppender, count: usize, limit: Limit) -> Result<Vec<Duration>> {
    let (timer, mut times) = (limit.start(), Vec::new());
    while times.len() < count && timer.allows(times.len() as u64) {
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
