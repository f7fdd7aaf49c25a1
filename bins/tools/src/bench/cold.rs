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

use super::cluster::{connect, stop_cluster};
use super::measurement::{Measurement, median, report};
use super::work::{READ_ROUNDS, blocking, read_all, store};
use crate::daemon::Daemon;
use crate::poll::poll;
use crate::secure::ClusterAccess;

/// Enough for the code 4+2.
const SERVERS: u16 = 7;
const DATA_SHARDS: u64 = 4;
/// Chunks in the file: four stripes.
const CHUNKS: u64 = 4 * DATA_SHARDS;
/// Chunkservers and clients encode or decode this many bytes of each shard at a time.
const BUFFER_BYTES: usize = 1 << 20;
/// Chunk sizes are a multiple of this.
const CHUNK_ALIGNMENT: u64 = 64 * 1024;
const PATH: &str = "/cold";
/// Timeout for every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Slices of chunks, each with its coefficient.
type Terms<'a> = [(u8, &'a [u8])];

pub(super) async fn measure(out: Output, dir: &Path, size: u64) -> Result<()> {
    if !(1 << 20..=4 << 30).contains(&size) {
        return Err(usage("--size must be between 1MiB and 4GiB"));
    }
    let chunk_size = size / CHUNKS / CHUNK_ALIGNMENT * CHUNK_ALIGNMENT;
    let size = chunk_size * CHUNKS;
    let mut measurements = blocking(move || Ok(encode_rates(chunk_size as usize))).await?;
    let mut add_row = |id: &str, name: &str, value, baseline_value| {
        measurements.push(Measurement {
            id: id.into(),
            name: name.into(),
            value,
            unit: "B/s",
            baseline_value,
        })
    };
    let (mut daemons, cluster) = start(dir).await?;

    let upload_rate = store(cluster.create(PATH).chunk_bytes(chunk_size), size).await?;
    wait_for_status(&cluster, "three replicas", |status| status.under_replicated + status.open_chunks == 0)
        .await?;
    let replicated_rate = hot_read(&cluster, size).await?;
    cluster.set_class(PATH, Some(StorageClass::Cold), 0).await?;
    let started = wait_for_status(&cluster, "coding", |status| {
        status.cold.as_ref().is_some_and(|cold| cold.making + cold.groups > 0)
    })
    .await?;
    let encoded_at = wait_for_status(&cluster, "coding", |status| {
        status.cold.as_ref().is_some_and(|cold| cold.coded_bytes == size)
    })
    .await?;
    add_row(
        "erasure_coding",
        "erasure coding 4+2 (baseline: upload)",
        size as f64 / (encoded_at - started).as_secs_f64(),
        Some(upload_rate),
    );
    poll(WAIT_TIMEOUT, async || Ok((cluster.class_progress(PATH, None).await?.pending == 0).then_some(())))
        .await?
        .context("timed out waiting for surplus replicas to be dropped")?;
    let encoded_rate = hot_read(&cluster, size).await?;
    add_row("hot_read_coded", "hot read (baseline: replicated file)", encoded_rate, Some(replicated_rate));

    let extents_of_file = extents(&cluster, PATH, size).await?;
    let extents_on = |address: &Address| -> Vec<&ExtentPlan> {
        extents_of_file
            .iter()
            .filter(|extent| extent.replicas.iter().any(|replica| replica.address == *address))
            .collect()
    };
    let servers = cluster.status().await?.servers;
    let busiest = servers
        .iter()
        .max_by_key(|server| extents_on(&server.address).len())
        .context("the cluster has no chunkserver")?;
    let victim = daemons.iter_mut().find(|daemon| daemon.address() == &*busiest.address.0);
    let victim = victim.context("cannot find the chunkserver's process")?;
    // Asking the master for an unavailable chunk triggers its repair, so this reader fetches all locations
    // before the failure.
    let reader = cluster.open(PATH).await?;
    let victim_extents = extents_on(&busiest.address);
    let read_victim_extents = async || {
        let started = Instant::now();
        for extent in &victim_extents {
            for offset in (0..extent.length).step_by(8 * BUFFER_BYTES) {
                reader
                    .read_at(
                        extent.file_offset + offset,
                        (8 * BUFFER_BYTES).min((extent.length - offset) as usize),
                    )
                    .await?;
            }
        }
        anyhow::Ok((victim_extents.len() as u64 * chunk_size) as f64 / started.elapsed().as_secs_f64())
    };
    let healthy_rate = read_victim_extents().await?;
    victim.kill();
    add_row(
        "degraded_read",
        "degraded read, one server down (baseline: server up)",
        read_victim_extents().await?,
        Some(healthy_rate),
    );

    // Let the cluster recover from that failure, then time the repair after a second one, with no reads in
    // progress.
    victim.launch().await?;
    let is_repaired = |status: &ClusterStatus| {
        let replicas: u64 =
            status.servers.iter().filter(|server| server.live).map(|server| server.replicas).sum();
        replicas == status.chunks
            && status.under_replicated + status.missing + status.over_replicated + status.repairs == 0
    };
    wait_for_status(&cluster, "the chunkserver to return", |status| {
        usable(status) == usize::from(SERVERS) && is_repaired(status)
    })
    .await?;
    let servers = cluster.status().await?.servers;
    let fullest =
        servers.iter().max_by_key(|server| server.replicas).context("the cluster has no chunkserver")?;
    let is_fullest = |daemon: &Daemon| daemon.address() == &*fullest.address.0;
    daemons
        .remove(daemons.iter().position(is_fullest).context("cannot find the chunkserver's process")?)
        .kill();
    let is_dead = |status: &ClusterStatus| {
        !status.servers.iter().any(|server| server.server == fullest.server && server.live)
    };
    let dead_at = wait_for_status(&cluster, "the chunkserver to be declared dead", is_dead).await?;
    let repaired_at = wait_for_status(&cluster, "the repair", is_repaired).await?;
    add_row(
        "repair",
        "repair of a lost server (baseline: upload)",
        (fullest.replicas * chunk_size) as f64 / (repaired_at - dead_at).as_secs_f64(),
        Some(upload_rate),
    );
    read_all(&cluster, PATH, size).await?;
    report(out, "BESIDE", &measurements, &stop_cluster(daemons)?)
}

/// Measures the input bytes per second that one core encodes, compared with a memory copy.
fn encode_rates(chunk_size: usize) -> Vec<Measurement> {
    let terms: Vec<Vec<u8>> = (1..=DATA_SHARDS as u8).map(|term| vec![term; chunk_size]).collect();
    let rate = |work: &dyn Fn(&Terms<'_>)| {
        let measure_once = |_| {
            let started = Instant::now();
            for from in (0..chunk_size).step_by(BUFFER_BYTES) {
                let pieces = terms.iter().map(|term| &term[from..chunk_size.min(from + BUFFER_BYTES)]);
                work(&(2..).zip(pieces).collect::<Vec<_>>());
            }
            (terms.len() * chunk_size) as f64 / started.elapsed().as_secs_f64()
        };
        median((0..READ_ROUNDS).map(measure_once).collect())
    };
    let copy_rate = rate(&|terms| terms.iter().for_each(|(_, bytes)| drop(black_box(bytes.to_vec()))));
    let row = |(id, kernel_name, kernel): (&str, &str, Option<GfKernel>)| {
        let kernel = kernel?;
        let value = rate(&|terms| drop(black_box(kernel.sum(terms, terms[0].1.len()))));
        let name = format!("encode {DATA_SHARDS} chunks, {kernel_name} (baseline: memory copy)");
        Some(Measurement::new(id, name, value, "B/s").with_baseline(copy_rate))
    };
    [
        ("encode_vector", "vector instructions", cairn_node::gf_simd::vector()),
        ("encode_plain", "plain", Some(GfKernel::PLAIN)),
    ]
    .into_iter()
    .filter_map(row)
    .collect()
}

/// Starts a cluster without rate limits or repair delays, which would distort the results.
async fn start(dir: &Path) -> Result<(Vec<Daemon>, Cluster)> {
    let master = json!({ "tuning": {
        "heartbeat_ms": 100, "dead_after_ms": 2_000, "lease_ms": 2_000, "startup_grace_ms": 500, "repair_delay_ms": 0,
        "cold_repair_delay_ms": 0, "cold_least_bytes": CHUNK_ALIGNMENT, "background_bytes_per_second": "1TiB", "min_free_bytes": "64MiB",
    } });
    let server = json!({ "media": "hdd", "tuning": { "reserve_bytes": "64MiB" } });
    let configs = [dir.join("master.yaml"), dir.join("chunkserver.yaml")];
    std::fs::write(&configs[0], master.to_string())?;
    std::fs::write(&configs[1], server.to_string())?;
    let mut daemons = vec![Daemon::master(dir, "master", Some(&configs[0]))?];
    let master = daemons[0].reserved_address();
    for index in 1..=SERVERS {
        daemons.push(Daemon::chunkserver(dir, index, &master, Some(&configs[1]))?);
    }
    for daemon in &mut daemons {
        daemon.launch().await?;
    }
    let cluster = connect(&ClusterAccess::insecure(vec![master])).await?;
    wait_for_status(&cluster, "all chunkservers", |status| {
        usable(status) == usize::from(SERVERS) && !status.starting
    })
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
pub(super) async fn wait_for_status(
    cluster: &Cluster,
    what: &str,
    condition: impl Fn(&ClusterStatus) -> bool,
) -> Result<Instant> {
    let reached_at = poll(WAIT_TIMEOUT, async || Ok(condition(&cluster.status().await?).then(Instant::now)));
    reached_at
        .await?
        .with_context(|| format!("timed out waiting for {what} after {} s", WAIT_TIMEOUT.as_secs()))
}
