//! What a program feels of one chunkserver that hardly gets on, once the cluster has noticed: its process is stopped for 99 % of the time.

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
use super::{Figure, SERVERS, SMALL};
use crate::processes::Daemon;

/// With fewer records it is not measured.
pub(super) const LEAST_RECORDS: u32 = 2_000;
/// A slow chunkserver is stopped and runs in turns of these lengths: a hundredth of the time.
const STOPPED: Duration = Duration::from_millis(198);
const RUNNING: Duration = Duration::from_millis(2);
/// The cluster has so much time to notice.
const NOTICED: Duration = Duration::from_secs(10);
/// Whatever is measured ends after this time, however little it was.
const PATIENCE: Duration = Duration::from_secs(10);
/// A chunkserver counts as slow for a while after it is quick again.
const RESTED: Duration = Duration::from_secs(120);
/// The members of a file's tail, in order.
const MEMBERS: [&str; SERVERS as usize] = ["primary", "second replica", "third replica"];
/// What is done, one after the other.
const WORK: [Work; 3] = [Work::Append, Work::Put, Work::Get];
const LOG: &str = "/slow-log";
const FILES: &str = "/slow-files";
/// Small files that are there before, to be read.
const TO_READ: u32 = 64;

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
) -> Result<Vec<Figure>> {
    let open = storage.apply_to_log(cluster.append(LOG)).durability(Durability::Sync);
    let user = User { cluster, appender: open.await?, storage, count };
    cluster.mkdir(FILES, true, 0o755).await?;
    for number in 0..TO_READ {
        user.put(&format!("{FILES}/{number}")).await?;
    }
    let healthy = user.all(PATIENCE).await?;
    let mut figures = Vec::new();
    for (place, member) in MEMBERS.iter().enumerate() {
        let Some(daemon) = user.member(place, daemons).await? else { break };
        let slow = tokio::select! {
            failed = slow_down(daemon) => failed.map(|never| match never {}),
            times = async { user.all(NOTICED / 3).await?; user.all(PATIENCE).await } => times,
        };
        daemon.signal(Signal::CONT)?;
        for ((work, slow), healthy) in WORK.iter().zip(slow?).zip(&healthy) {
            let what = match work {
                Work::Append => format!("append {RECORD} bytes"),
                Work::Put => "create a 4 KiB file".to_owned(),
                Work::Get => "read a 4 KiB file".to_owned(),
            };
            let name = format!("{what}, 99th percentile, {member} slow (beside: none slow)");
            figures.push(Figure::new(name, slow, "µs").beside(*healthy));
        }
        user.until_rested().await?;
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
    /// How often each thing is done.
    count: u32,
}

impl User<'_> {
    /// The 99th percentile of each kind of work, in microseconds. Each ends after `patience`, and not before if that is short.
    async fn all(&self, patience: Duration) -> Result<Vec<f64>> {
        let mut all = Vec::new();
        for work in WORK {
            let (start, mut times) = (Instant::now(), Vec::new());
            let is_warming = patience < PATIENCE;
            while start.elapsed() < patience && (is_warming || times.len() < self.count as usize) {
                let number = times.len() as u32;
                let started = Instant::now();
                match work {
                    Work::Append => drop(self.appender.append(record()).await?),
                    Work::Put => self.put(&format!("{FILES}/new")).await?,
                    Work::Get => drop(get(self.cluster, &format!("{FILES}/{}", number % TO_READ)).await?),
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

    /// Whose process is at `place` in the log's tail, once that has all its members. `None` if it has fewer places.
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
                return daemon.context("a replica on no chunkserver").map(Some);
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "{LOG} has {} of {members} replicas after 60 s",
                replicas.len()
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn until_rested(&self) -> Result<()> {
        let deadline = Instant::now() + RESTED;
        while self.cluster.status().await?.servers.iter().any(|server| server.slow) {
            anyhow::ensure!(Instant::now() < deadline, "a chunkserver stays slow for {RESTED:?}");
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
