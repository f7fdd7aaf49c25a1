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
use super::cluster::{SERVERS, connect, start, stop_cluster};
use super::measurement::Measurement;
use super::run::{Limit, Run};
use super::work::{SMALL_BYTES, get};
use crate::daemon::Daemon;
use crate::poll::poll;

/// The benchmark is skipped with fewer records.
pub(super) const MIN_RECORDS: u32 = 2_000;
/// The slow chunkserver is alternately stopped for this long and run for `RUN_TIME`.
const STOP_TIME: Duration = Duration::from_millis(198);
const RUN_TIME: Duration = Duration::from_millis(2);
/// Time allowed for the cluster to detect the slow server. A replica that delays no client may never be
/// flagged.
const DETECTION_TIME: Duration = Duration::from_secs(6);
/// How long each workload runs between two checks for the slow flag.
const WARM_UP_MS: u64 = 200;
/// The time limit of each measurement in a run that has none.
const TIMEOUT_MS: u64 = 10_000;
/// The ids and names of the replicas of a file's tail, in pipeline order.
const REPLICA_ROLES: [(&str, &str); SERVERS as usize] =
    [("primary", "primary"), ("second", "second replica"), ("third", "third replica")];
/// The workloads, in the order in which they run.
const WORKLOADS: [Workload; 3] = [Workload::Append, Workload::Put, Workload::Get];
const LOG: &str = "/slow-log";
const FILES: &str = "/slow-files";
/// Number of small files that are created in advance for the read workload.
const PRECREATED_FILES: u32 = 32;

#[derive(Clone, Copy)]
enum Workload {
    Append,
    Put,
    Get,
}

/// Uses a new cluster for each position in the pipeline, because a slow flag takes a minute to clear.
pub(super) async fn measure(run: &mut Run<'_>, dir: &Path, count: u32, storage: StorageArgs) -> Result<()> {
    for (position, (_, role)) in
        REPLICA_ROLES.iter().enumerate().take(storage.replication.map_or(usize::MAX, usize::from))
    {
        run.step(&format!("slowing down the {role}"));
        let dir = dir.join(format!("slow-{position}"));
        let (daemons, access) = start(&dir, false).await?;
        measure_at(run, &connect(&access).await?, &daemons, position, count, storage).await?;
        stop_cluster(daemons)?;
    }
    Ok(())
}

async fn measure_at(
    run: &mut Run<'_>,
    cluster: &Cluster,
    daemons: &[Daemon],
    position: usize,
    count: u32,
    storage: StorageArgs,
) -> Result<()> {
    let open = storage.apply_to_log(cluster.append(LOG)).durability(Durability::Sync);
    let workloads = Workloads { cluster, appender: open.await?, storage };
    cluster.mkdir(FILES, true, 0o755).await?;
    for number in 0..PRECREATED_FILES {
        workloads.put(&format!("{FILES}/{number}")).await?;
    }
    let Some(daemon) = workloads.replica_daemon(position, daemons).await? else { return Ok(()) };
    let limit = if run.limit.ms() == 0 {
        Limit::from_ms(TIMEOUT_MS)
    } else {
        run.limit.divided_by(WORKLOADS.len() as u32)
    };
    let healthy = workloads.latencies(count, limit).await?;
    let slow = tokio::select! {
        failed = slow_down(daemon) => failed.map(|never| match never {}),
        times = async { workloads.warm_up().await?; workloads.latencies(count, limit).await } => times,
    };
    daemon.send_signal(Signal::CONT)?;
    for ((workload, slow), healthy) in WORKLOADS.iter().zip(slow?).zip(healthy) {
        let (id, operation) = match workload {
            Workload::Append => ("append", format!("append {RECORD} bytes")),
            Workload::Put => ("create", "create a 4 KiB file".to_owned()),
            Workload::Get => ("read", "read a 4 KiB file".to_owned()),
        };
        let (role_id, role) = REPLICA_ROLES[position];
        let id = format!("{id}_latency_p99_slow_{role_id}");
        let name = format!("{operation}, 99th percentile, {role} slow (baseline: none slow)");
        run.add(Measurement::new(id, name, slow, "µs").with_baseline(healthy))?;
    }
    Ok(())
}

struct Workloads<'a> {
    cluster: &'a Cluster,
    appender: FileAppender,
    storage: StorageArgs,
}

impl Workloads<'_> {
    /// Runs the workloads until the master has flagged a slow server, and once more for the client to avoid
    /// it.
    async fn warm_up(&self) -> Result<()> {
        let started = Instant::now();
        let mut is_detected = false;
        while !is_detected {
            is_detected = started.elapsed() >= DETECTION_TIME
                || self.cluster.status().await?.servers.iter().any(|server| server.slow);
            self.latencies(u32::MAX, Limit::from_ms(WARM_UP_MS)).await?;
        }
        Ok(())
    }

    /// Returns the 99th percentile latency in microseconds of up to `count` operations of each workload.
    async fn latencies(&self, count: u32, limit: Limit) -> Result<Vec<f64>> {
        let mut latencies = Vec::new();
        for workload in WORKLOADS {
            let timer = limit.start();
            let mut times = Vec::new();
            while times.len() < count as usize && timer.allows_more(times.len() as u64) {
                let number = times.len() as u32;
                let started = Instant::now();
                match workload {
                    Workload::Append => drop(self.appender.append(record()).await?),
                    Workload::Put => self.put(&format!("{FILES}/new")).await?,
                    Workload::Get => {
                        get(self.cluster, &format!("{FILES}/{}", number % PRECREATED_FILES)).await?;
                    }
                }
                times.push(started.elapsed());
            }
            latencies.push(percentile(&mut times, 99));
        }
        Ok(latencies)
    }

    async fn put(&self, path: &str) -> Result<()> {
        let create = self.storage.apply(self.cluster.create(path)).replace(true);
        let mut writer = create.durability(Durability::Sync).await?;
        writer.write_bytes(Bytes::from(vec![7; SMALL_BYTES])).await?;
        writer.close().await?;
        Ok(())
    }

    /// Returns the daemon at `position` in the pipeline of the log's tail, once the tail has all its
    /// replicas. Returns `None` if the pipeline is shorter.
    async fn replica_daemon<'a>(&self, position: usize, daemons: &'a [Daemon]) -> Result<Option<&'a Daemon>> {
        let replica_count = usize::from(self.cluster.stat(LOG).await?.replication).min(SERVERS.into());
        let replicas = poll(Duration::from_secs(60), async || {
            self.appender.append(record()).await?;
            let tail = locate(self.cluster, LOG, 0, 0).await?.tail;
            Ok(tail.map(|tail| tail.replicas).filter(|replicas| replicas.len() >= replica_count))
        });
        let replicas = replicas
            .await?
            .with_context(|| format!("{LOG} has fewer than {replica_count} replicas after 60 s"))?;
        let Some(replica) = replicas.get(position) else { return Ok(None) };
        let daemon = daemons.iter().find(|daemon| daemon.address() == &*replica.address.0);
        daemon.context("a replica is on an unknown chunkserver").map(Some)
    }
}

async fn slow_down(daemon: &Daemon) -> Result<Infallible> {
    loop {
        daemon.send_signal(Signal::STOP)?;
        tokio::time::sleep(STOP_TIME).await;
        daemon.send_signal(Signal::CONT)?;
        tokio::time::sleep(RUN_TIME).await;
    }
}
