//! Measures client latency with one very slow chunkserver, after the cluster has detected it. The server's
//! process is stopped 99 % of the time.

use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use cairn_common::query::locate;
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use runtime_real::client::{Cluster, FileAppender};
use rustix::process::Signal;

use super::appends::{RECORD, percentile, record};
use super::run::{Limit, Run};
use super::work::get;
use super::{Measurement, SERVERS, SMALL, connect, finish, start};
use crate::processes::Daemon;

/// The benchmark is skipped with fewer records.
pub(super) const MIN_RECORDS: u32 = 2_000;
/// The slow chunkserver is alternately stopped for this long and run for `RUNNING`.
const STOPPED: Duration = Duration::from_millis(198);
const RUNNING: Duration = Duration::from_millis(2);
/// Time allowed for the cluster to detect the slow server. A replica that delays no client may never be flagged.
const DETECTION_TIME: Duration = Duration::from_secs(6);
/// How long each workload runs between two checks for the slow flag.
const WARM_UP_MS: u64 = 200;
/// The time limit of each measurement in a run that has none.
const TIMEOUT_MS: u64 = 10_000;
/// The replicas of a file's tail, in pipeline order.
const REPLICA_ROLES: [&str; SERVERS as usize] = ["primary", "second replica", "third replica"];
/// The workloads, in the order in which they run.
const WORK: [Work; 3] = [Work::Append, Work::Put, Work::Get];
const LOG: &str = "/slow-log";
const FILES: &str = "/slow-files";
/// Number of small files that are created in advance for the read workload.
const PRECREATED_FILES: u32 = 32;

#[derive(Clone, Copy)]
enum Work {
    Append,
    Put,
    Get,
}

/// Uses a new cluster for each position in the pipeline, because a slow flag takes a minute to clear.
pub(super) async fn measure(run: &mut Run<'_>, dir: &Path, count: u32, storage: StorageArgs) -> Result<()> {
    for (place, role) in
        REPLICA_ROLES.iter().enumerate().take(storage.replication.map_or(usize::MAX, usize::from))
    {
        run.step(&format!("slowing down the {role}"));
        let dir = dir.join(format!("slow-{place}"));
        let (daemons, entry) = start(&dir, false).await?;
        measure_at(run, &connect(&entry).await?, &daemons, place, count, storage).await?;
        finish(daemons).await?;
    }
    Ok(())
}

async fn measure_at(
    run: &mut Run<'_>,
    cluster: &Cluster,
    daemons: &[Daemon],
    place: usize,
    count: u32,
    storage: StorageArgs,
) -> Result<()> {
    let open = storage.apply_to_log(cluster.append(LOG)).durability(Durability::Sync);
    let user = User { cluster, appender: open.await?, storage };
    cluster.mkdir(FILES, true, 0o755).await?;
    for number in 0..PRECREATED_FILES {
        user.put(&format!("{FILES}/{number}")).await?;
    }
    let Some(daemon) = user.member(place, daemons).await? else { return Ok(()) };
    let limit =
        if run.limit.ms() == 0 { Limit::from_ms(TIMEOUT_MS) } else { run.limit.part(WORK.len() as u32) };
    let healthy = user.all(count, limit).await?;
    let slow = tokio::select! {
        failed = slow_down(daemon) => failed.map(|never| match never {}),
        times = async { user.warm_up().await?; user.all(count, limit).await } => times,
    };
    daemon.signal(Signal::CONT)?;
    for ((work, slow), healthy) in WORK.iter().zip(slow?).zip(healthy) {
        let what = match work {
            Work::Append => format!("append {RECORD} bytes"),
            Work::Put => "create a 4 KiB file".to_owned(),
            Work::Get => "read a 4 KiB file".to_owned(),
        };
        let name = format!("{what}, 99th percentile, {} slow (baseline: none slow)", REPLICA_ROLES[place]);
        run.add(Measurement::new(name, slow, "µs").beside(healthy))?;
    }
    Ok(())
}

struct User<'a> {
    cluster: &'a Cluster,
    appender: FileAppender,
    storage: StorageArgs,
}

impl User<'_> {
    /// Runs the workloads until the master has flagged a slow server, and once more for the client to avoid it.
    async fn warm_up(&self) -> Result<()> {
        let (started, mut is_detected) = (Instant::now(), false);
        while !is_detected {
            is_detected = started.elapsed() >= DETECTION_TIME
                || self.cluster.status().await?.servers.iter().any(|server| server.slow);
            self.all(u32::MAX, Limit::from_ms(WARM_UP_MS)).await?;
        }
        Ok(())
    }

    /// Returns the 99th percentile latency in microseconds of up to `count` operations of each workload.
    async fn all(&self, count: u32, limit: Limit) -> Result<Vec<f64>> {
        let mut all = Vec::new();
        for work in WORK {
            let (timer, mut times) = (limit.start(), Vec::new());
            while times.len() < count as usize && timer.allows(times.len() as u64) {
                let number = times.len() as u32;
                let started = Instant::now();
                match work {
                    Work::Append => drop(self.appender.append(record()).await?),
                    Work::Put => self.put(&format!("{FILES}/new")).await?,
                    Work::Get => {
                        get(self.cluster, &format!("{FILES}/{}", number % PRECREATED_FILES)).await?;
                    }
                }
                times.push(started.elapsed());
            }
            all.push(percentile(&mut times, 99));
        }
        Ok(all)
    }

    async fn put(&self, path: &str) -> Result<()> {
        let create = self.storage.apply(self.cluster.create(path)).replace(true);
        let mut writer = create.durability(Durability::Sync).await?;
        writer.write_bytes(Bytes::from(vec![7; SMALL])).await?;
        writer.close().await?;
        Ok(())
    }

    /// Returns the daemon at position `place` in the pipeline of the log's tail, once the tail has all its
    /// replicas. Returns `None` if the pipeline is shorter.
    async fn member<'a>(&self, place: usize, daemons: &'a [Daemon]) -> Result<Option<&'a Daemon>> {
        let members = usize::from(self.cluster.stat(LOG).await?.replication).min(SERVERS.into());
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            self.appender.append(record()).await?;
            let tail = locate(self.cluster, LOG, 0, 0).await?.tail;
            let replicas = tail.map(|tail| tail.replicas).unwrap_or_default();
            if replicas.len() >= members {
                let Some(replica) = replicas.get(place) else { return Ok(None) };
                let daemon = daemons.iter().find(|daemon| daemon.is_at(&replica.address));
                return daemon.context("a replica is on an unknown chunkserver").map(Some);
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "{LOG} has {} of {members} replicas after 60 s",
                replicas.len()
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn slow_down(daemon: &Daemon) -> Result<Infallible> {
    loop {
        daemon.signal(Signal::STOP)?;
        tokio::time::sleep(STOPPED).await;
        daemon.signal(Signal::CONT)?;
        tokio::time::sleep(RUNNING).await;
    }
}
