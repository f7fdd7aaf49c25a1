//! Measures client latency with one very slow chunkserver, after the cluster has detected it. The server's
//! process is stopped 99 % of the time.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use cairn_common::query::locate;
use cairn_common::storage::StorageArgs;
use cairn_core::id::Durability;
use runtime_real::client::{Cluster, FileAppender};
use rustix::process::Signal;

use super::appends::{RECORD, percentile, record};
use super::work::get;
use super::{Measurement, SERVERS, SMALL};
use crate::processes::Daemon;

/// The benchmark is skipped with fewer records.
pub(super) const MIN_RECORDS: u32 = 2_000;
/// The slow chunkserver is alternately stopped for this long and run for `RUNNING`.
const STOPPED: Duration = Duration::from_millis(198);
const RUNNING: Duration = Duration::from_millis(2);
/// Time allowed for the cluster to detect the slow server.
const DETECTION_TIME: Duration = Duration::from_secs(10);
/// Time limit of each measurement, however few samples it has collected.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the slow flag to clear. It persists for a while after the server recovers.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// The replicas of a file's tail, in pipeline order.
const REPLICA_ROLES: [&str; SERVERS as usize] = ["primary", "second replica", "third replica"];
/// The workloads, in the order in which they run.
const WORK: [Work; 3] = [Work::Append, Work::Put, Work::Get];
const LOG: &str = "/slow-log";
const FILES: &str = "/slow-files";
/// Number of small files that are created in advance for the read workload.
const PRECREATED_FILES: u32 = 64;

#[derive(Clone, Copy)]
enum Work {
    Append,
    Put,
    Get,
}

pub(super) async fn measure(
    cluster: &Cluster,
    daemons: &[Daemon],
    count: u32,
    storage: StorageArgs,
) -> Result<Vec<Measurement>> {
    let open = storage.apply_to_log(cluster.append(LOG)).durability(Durability::Sync);
    let user = User { cluster, appender: open.await?, storage, count };
    cluster.mkdir(FILES, true, 0o755).await?;
    for number in 0..PRECREATED_FILES {
        user.put(&format!("{FILES}/{number}")).await?;
    }
    let healthy = user.all(TIMEOUT).await?;
    let mut figures = Vec::new();
    for (place, member) in REPLICA_ROLES.iter().enumerate() {
        let Some(daemon) = user.member(place, daemons).await? else { break };
        let slow = tokio::select! {
            failed = slow_down(daemon) => failed.map(|never| match never {}),
            times = async { user.all(DETECTION_TIME / 3).await?; user.all(TIMEOUT).await } => times,
        };
        daemon.signal(Signal::CONT)?;
        for ((work, slow), healthy) in WORK.iter().zip(slow?).zip(&healthy) {
            let what = match work {
                Work::Append => format!("append {RECORD} bytes"),
                Work::Put => "create a 4 KiB file".to_owned(),
                Work::Get => "read a 4 KiB file".to_owned(),
            };
            let name = format!("{what}, 99th percentile, {member} slow (baseline: none slow)");
            figures.push(Measurement::new(name, slow, "µs").beside(*healthy));
        }
        user.wait_until_none_slow().await?;
    }
    user.appender.close().await?;
    cluster.delete(LOG, false).await?;
    cluster.delete(FILES, true).await?;
    Ok(figures)
}

struct User<'a> {
    cluster: &'a Cluster,
    appender: FileAppender,
    storage: StorageArgs,
    /// Number of operations per workload.
    count: u32,
}

impl User<'_> {
    /// Returns the 99th percentile latency of each workload in microseconds. Each runs for at most
    /// `timeout`. A value below `TIMEOUT` marks a warm-up, which runs for that whole time.
    async fn all(&self, timeout: Duration) -> Result<Vec<f64>> {
        let mut all = Vec::new();
        for work in WORK {
            let (start, mut times) = (Instant::now(), Vec::new());
            let is_warming = timeout < TIMEOUT;
            while start.elapsed() < timeout && (is_warming || times.len() < self.count as usize) {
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

    async fn wait_until_none_slow(&self) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while self.cluster.status().await?.servers.iter().any(|server| server.slow) {
            anyhow::ensure!(
                Instant::now() < deadline,
                "a chunkserver is still marked slow after {RECOVERY_TIMEOUT:?}"
            );
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        Ok(())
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
