//! `cairn bench cold`: measures Reed-Solomon arithmetic in isolation, then encoding, reads and repair on a
//! cluster of seven chunkservers.

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use cairn_common::output::Output;
use cairn_common::query::extents;
use cairn_core::erasure::GfKernel;
use cairn_core::id::Address;
use cairn_core::message::{ClusterStatus, ExtentPlan, StorageClass};
use runtime_real::client::Cluster;
use runtime_real::status::usable;
use serde_json::json;

use super::{Measurement, READ_ROUNDS, blocking, connect, finish, median, read_all, report, store};
use crate::processes::Daemon;
use crate::secure::Entry;

/// Enough for the code 4+2.
const SERVERS: u16 = 7;
const TERMS: u64 = 4;
/// Chunks in the file: four stripes.
const CHUNKS: u64 = 4 * TERMS;
/// Chunkservers and clients encode or decode this many bytes of each shard at a time.
const PIECE: usize = 1 << 20;
/// Chunk sizes are a multiple of this.
const UNIT: u64 = 64 * 1024;
const PATH: &str = "/cold";
/// Timeout for every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Slices of chunks, each with its coefficient.
type Terms<'a> = [(u8, &'a [u8])];

pub(super) async fn measure(out: Output, dir: &Path, size: u64) -> Result<()> {
    if !(1 << 20..=4 << 30).contains(&size) {
        return Err(usage("--size must be between 1MiB and 4GiB"));
    }
    let chunk = size / CHUNKS / UNIT * UNIT;
    let size = chunk * CHUNKS;
    let mut figures = blocking(move || Ok(encode_rates(chunk as usize))).await?;
    let mut row = |name: &str, value, ceiling| {
        figures.push(Measurement { name: name.into(), value, unit: "B/s", ceiling })
    };
    let (mut daemons, cluster) = start(dir).await?;

    let upload = store(cluster.create(PATH).chunk_bytes(chunk), size).await?;
    until(&cluster, "three replicas", |status| status.under_replicated + status.open_chunks == 0).await?;
    let replicated = hot_read(&cluster, size).await?;
    cluster.set_class(PATH, Some(StorageClass::Cold), 0).await?;
    let begun = until(&cluster, "coding", |status| {
        status.cold.as_ref().is_some_and(|cold| cold.making + cold.groups > 0)
    })
    .await?;
    let encoded =
        until(&cluster, "coding", |status| status.cold.as_ref().is_some_and(|cold| cold.coded_bytes == size))
            .await?;
    row("erasure coding 4+2 (baseline: upload)", size as f64 / (encoded - begun).as_secs_f64(), Some(upload));
    while cluster.class_progress(PATH, None).await?.pending > 0 {
        anyhow::ensure!(
            encoded.elapsed() < WAIT_TIMEOUT,
            "timed out waiting for surplus replicas to be dropped"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let whole = hot_read(&cluster, size).await?;
    row("hot read (baseline: replicated file)", whole, Some(replicated));

    let all = extents(&cluster, PATH, size).await?;
    let on = |at: &Address| -> Vec<&ExtentPlan> {
        all.iter().filter(|extent| extent.replicas.iter().any(|r| r.address == *at)).collect()
    };
    let servers = cluster.status().await?.servers;
    let busiest = servers
        .iter()
        .max_by_key(|server| on(&server.address).len())
        .context("the cluster has no chunkserver")?;
    let victim = daemons.iter_mut().find(|daemon| daemon.is_at(&busiest.address));
    let victim = victim.context("cannot find the chunkserver's process")?;
    // Asking the master for an unavailable chunk triggers its repair, so this reader fetches all locations
    // before the failure.
    let reader = cluster.open(PATH).await?;
    let its = on(&busiest.address);
    let read_its = async || {
        let started = Instant::now();
        for extent in &its {
            for at in (0..extent.length).step_by(8 * PIECE) {
                reader
                    .read_at(extent.file_offset + at, (8 * PIECE).min((extent.length - at) as usize))
                    .await?;
            }
        }
        anyhow::Ok((its.len() as u64 * chunk) as f64 / started.elapsed().as_secs_f64())
    };
    let there = read_its().await?;
    victim.kill().await?;
    row("degraded read, one server down (baseline: server up)", read_its().await?, Some(there));

    // Let the cluster recover from that failure, then time the repair after a second one, with no reads in
    // progress.
    victim.start().await?;
    let is_whole = |status: &ClusterStatus| {
        let members: u64 =
            status.servers.iter().filter(|server| server.live).map(|server| server.replicas).sum();
        members == status.chunks
            && status.under_replicated + status.missing + status.over_replicated + status.repairs == 0
    };
    until(&cluster, "the chunkserver to return", |status| {
        usable(status) == usize::from(SERVERS) && is_whole(status)
    })
    .await?;
    let servers = cluster.status().await?.servers;
    let fullest =
        servers.iter().max_by_key(|server| server.replicas).context("the cluster has no chunkserver")?;
    let is_it = |daemon: &Daemon| daemon.is_at(&fullest.address);
    daemons
        .remove(daemons.iter().position(is_it).context("cannot find the chunkserver's process")?)
        .kill()
        .await?;
    let is_dead = |status: &ClusterStatus| {
        !status.servers.iter().any(|server| server.server == fullest.server && server.live)
    };
    let dead = until(&cluster, "the chunkserver to be declared dead", is_dead).await?;
    let repaired = until(&cluster, "the repair", is_whole).await?;
    row(
        "repair of a lost server (baseline: upload)",
        (fullest.replicas * chunk) as f64 / (repaired - dead).as_secs_f64(),
        Some(upload),
    );
    read_all(&cluster, PATH, size).await?;
    report(out, "BESIDE", &figures, &finish(daemons).await?)
}

/// Measures the input bytes per second that one core encodes, compared with a memory copy.
fn encode_rates(chunk: usize) -> Vec<Measurement> {
    let terms: Vec<Vec<u8>> = (1..=TERMS as u8).map(|term| vec![term; chunk]).collect();
    let rate = |work: &dyn Fn(&Terms<'_>)| {
        let once = |_| {
            let started = Instant::now();
            for from in (0..chunk).step_by(PIECE) {
                let pieces = terms.iter().map(|term| &term[from..chunk.min(from + PIECE)]);
                work(&(2..).zip(pieces).collect::<Vec<_>>());
            }
            (terms.len() * chunk) as f64 / started.elapsed().as_secs_f64()
        };
        median((0..READ_ROUNDS).map(once).collect())
    };
    let copy = rate(&|terms| terms.iter().for_each(|(_, bytes)| drop(black_box(bytes.to_vec()))));
    let row = |(how, adder): (&str, Option<GfKernel>)| {
        let adder = adder?;
        let value = rate(&|terms| drop(black_box(adder.sum(terms, terms[0].1.len()))));
        let name = format!("encode {TERMS} chunks, {how} (baseline: memory copy)");
        Some(Measurement::new(name, value, "B/s").beside(copy))
    };
    [("vector instructions", cairn_node::gf_simd::vector()), ("plain", Some(GfKernel::PLAIN))]
        .into_iter()
        .filter_map(row)
        .collect()
}

/// Starts a cluster without rate limits or repair delays, which would distort the results.
async fn start(dir: &Path) -> Result<(Vec<Daemon>, Cluster)> {
    let master = json!({ "tuning": {
        "heartbeat_ms": 100, "dead_after_ms": 2_000, "lease_ms": 2_000, "startup_grace_ms": 500, "repair_delay_ms": 0,
        "cold_repair_delay_ms": 0, "cold_least_bytes": UNIT, "background_bytes_per_second": "1TiB", "min_free_bytes": "64MiB",
    } });
    let server = json!({ "media": "hdd", "tuning": { "reserve_bytes": "64MiB" } });
    let configs = [dir.join("master.yaml"), dir.join("chunkserver.yaml")];
    std::fs::write(&configs[0], master.to_string())?;
    std::fs::write(&configs[1], server.to_string())?;
    let mut daemons = vec![Daemon::master(dir, "master", Some(&configs[0]))?];
    let master = daemons[0].listen().to_owned();
    for index in 1..=SERVERS {
        daemons.push(Daemon::chunkserver(dir, index, &master, Some(&configs[1]))?);
    }
    for daemon in &mut daemons {
        daemon.start().await?;
    }
    let cluster = connect(&Entry::open(vec![master])).await?;
    until(&cluster, "all chunkservers", |status| usable(status) == usize::from(SERVERS) && !status.starting)
        .await?;
    Ok((daemons, cluster))
}

async fn hot_read(cluster: &Cluster, size: u64) -> Result<f64> {
    let mut rates = Vec::new();
    for _ in 0..READ_ROUNDS {
        rates.push(read_all(cluster, PATH, size).await?);
    }
    Ok(median(rates))
}

/// Waits until the cluster status satisfies a condition, and returns the time at which it did.
pub(super) async fn until(
    cluster: &Cluster,
    what: &str,
    condition: impl Fn(&ClusterStatus) -> bool,
) -> Result<Instant> {
    let start = Instant::now();
    while !condition(&cluster.status().await?) {
        anyhow::ensure!(
            start.elapsed() < WAIT_TIMEOUT,
            "timed out waiting for {what} after {} s",
            WAIT_TIMEOUT.as_secs()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(Instant::now())
}
