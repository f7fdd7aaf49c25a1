//! `cairn bench degraded`: in a secure cluster with one chunkserver down, an ordinary user's read of an
//! erasure-coded file, compared with root's.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use cairn_common::exit::usage;
use cairn_common::output::Output;
use cairn_common::query::extents;
use cairn_core::message::{Identity, StorageClass};
use runtime_real::client::{Cluster, FileReader};
use runtime_real::status::usable;
use serde_json::json;

use super::cluster::stop_cluster;
use super::cold::wait_for_status;
use super::measurement::{Measurement, median, report};
use super::work::{PATTERN, READ_ROUNDS, store};
use crate::daemon::Daemon;
use crate::secure::{self, ClusterAccess, SecureBootstrap};

/// Enough for the code 4+2.
const SERVERS: u16 = 7;
/// The file is one stripe, so a quarter of it is decoded. With 256 MiB, its chunks have the default size.
const CHUNKS: u64 = 4;
/// Chunk sizes are a multiple of this.
const CHUNK_ALIGNMENT: u64 = 64 * 1024;
const PATH: &str = "/cold";
const UPLOAD_ATTEMPTS: usize = 5;

pub(super) async fn measure(out: Output, dir: &Path, size: u64) -> Result<()> {
    if !(1 << 20..=2 << 30).contains(&size) {
        return Err(usage("--size must be between 1MiB and 2GiB"));
    }
    let chunk_size = size / CHUNKS / CHUNK_ALIGNMENT * CHUNK_ALIGNMENT;
    let size = chunk_size * CHUNKS;
    let (mut daemons, access) = start(dir).await?;
    let root = access.client().connect();
    wait_for_status(&root, "all chunkservers", |status| {
        usable(status) == usize::from(SERVERS) && !status.starting
    })
    .await?;
    let user = join(&access, "reader").await?;

    store_whole_chunks(&root, chunk_size).await?;
    root.set_class(PATH, Some(StorageClass::Cold), 0).await?;
    wait_for_status(&root, "erasure coding", |status| {
        let is_encoded = status.cold.as_ref().is_some_and(|cold| cold.coded_bytes == size);
        is_encoded && status.servers.iter().map(|server| server.replicas).sum::<u64>() == status.chunks
    })
    .await?;

    // The master reconstructs a shard when a client asks for its location, so both readers get the locations
    // before the failure.
    let mut readers = [user.open(PATH).await?, root.open(PATH).await?];
    let file_extents = extents(&root, PATH, size).await?;
    let holder = &file_extents
        .first()
        .and_then(|extent| extent.replicas.first())
        .context("the file has no replica")?
        .address;
    let victim = daemons
        .iter()
        .position(|daemon| daemon.address() == &*holder.0)
        .context("cannot find the chunkserver's process")?;
    daemons.remove(victim).kill();

    // The readers take turns, so that both see the same noise.
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..READ_ROUNDS {
        for (reader, rates) in readers.iter_mut().zip(&mut rates) {
            rates.push(read(reader).await?);
        }
    }
    verify(&mut readers[0]).await?;
    let reconstructed = root.status().await?.cold.map_or(0, |cold| cold.derived);
    ensure!(reconstructed == 0, "the shard was reconstructed during the measurement; run it again");
    let [user, root] = rates.map(median);
    let name = "degraded read by an ordinary user, 4+2, one server down";
    let measurement = Measurement::new("degraded_read_user", name, user, "B/s").with_baseline(root);
    report(out, "ROOT", &[measurement], &stop_cluster(daemons)?)
}

/// Stores the file in exactly one stripe's chunks. A slow chunkserver makes the client seal a chunk early,
/// and the additional chunk would never be encoded.
async fn store_whole_chunks(root: &Cluster, chunk_size: u64) -> Result<()> {
    let size = chunk_size * CHUNKS;
    for _ in 0..UPLOAD_ATTEMPTS {
        store(root.create(PATH).chunk_bytes(chunk_size).mode(0o644), size).await?;
        if extents(root, PATH, size).await?.len() as u64 == CHUNKS {
            return Ok(());
        }
        root.purge_trash(&[root.delete(PATH, false).await?]).await?;
    }
    bail!("a slow chunkserver interrupted each of {UPLOAD_ATTEMPTS} uploads; run it again on an idle machine")
}

/// Reads the whole file, and returns the bytes per second.
async fn read(reader: &mut FileReader) -> Result<f64> {
    reader.seek_to(0);
    let started = Instant::now();
    while reader.next_bytes().await?.is_some() {}
    Ok(reader.len() as f64 / started.elapsed().as_secs_f64())
}

async fn verify(reader: &mut FileReader) -> Result<()> {
    for offset in (0..reader.len()).step_by(PATTERN.len()) {
        let bytes = reader.read_at(offset, PATTERN.len()).await?;
        ensure!(PATTERN.starts_with(&bytes), "the degraded read returned wrong bytes after offset {offset}");
    }
    Ok(())
}

/// Starts a secure cluster that repairs nothing during the measurement.
async fn start(dir: &Path) -> Result<(Vec<Daemon>, ClusterAccess)> {
    let master = json!({ "tuning": {
        "heartbeat_ms": 100, "dead_after_ms": "1h", "startup_grace_ms": 500, "repair_delay_ms": 0,
        "cold_least_bytes": CHUNK_ALIGNMENT, "background_bytes_per_second": "1TiB", "min_free_bytes": "64MiB",
    } });
    let server = json!({ "media": "hdd", "tuning": { "reserve_bytes": "64MiB" } });
    let configs = [dir.join("master.yaml"), dir.join("chunkserver.yaml")];
    std::fs::write(&configs[0], master.to_string())?;
    std::fs::write(&configs[1], server.to_string())?;
    let bootstrap = SecureBootstrap::new(&[dir.join("master")])?;
    let mut master = Daemon::master(dir, "master", Some(&configs[0]))?.with_flag("--closed");
    master.launch().await?;
    let masters = vec![master.reserved_address()];
    let access = secure::with_identity(masters.clone(), bootstrap.join_as_root(masters).await?)?;
    let invitation = secure::invite_servers(&access).await?;
    let mut daemons = vec![master];
    for index in 1..=SERVERS {
        let server = Daemon::chunkserver(dir, index, &access.masters[0], Some(&configs[1]))?;
        let mut server = server.with_option("--join", &invitation);
        server.launch().await?;
        daemons.push(server);
    }
    Ok((daemons, access))
}

/// Returns a client with the certificate of a new user.
async fn join(root: &ClusterAccess, name: &str) -> Result<Cluster> {
    let access = secure::join_as_user(root, name).await?;
    Ok(access.client().identity(Identity { user: name.into(), groups: Vec::new() }).connect())
}
