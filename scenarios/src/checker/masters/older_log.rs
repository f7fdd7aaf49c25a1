//! Checks that a master that starts on an outdated copy of its directory refuses to serve, and that restoring
//! the current directory restores everything (invariant 44). Alternatively, an operator accepts the copy.

mod accepted;

use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use crate::checker::{health, namespace};
use crate::cluster::{Cluster, Exemption, MASTER};
use crate::violation::Violations;
use crate::workload::perform::master;

pub const NAME: &str = "older-log";

/// Within this time after a start, most chunkservers have registered and reported their last known leader.
const DETECTION_TIMEOUT: Span = Span::from_ms(20_000);
const POLL_INTERVAL: Span = Span::from_ms(50);

/// A copy of the files in a master's directory.
#[derive(Clone, Debug)]
pub struct DiskImage {
    master: String,
    files: Vec<(String, Vec<u8>)>,
}

impl DiskImage {
    /// Copies the first master's directory.
    pub fn of(cluster: &Cluster) -> DiskImage {
        DiskImage::of_master(cluster, MASTER)
    }

    /// Copies a master's directory.
    pub fn of_master(cluster: &Cluster, master: &str) -> DiskImage {
        let world = &cluster.world;
        let names = world.files(master, 0).into_iter().map(|(path, _)| path);
        let files = names.filter_map(|path| Some((path.clone(), world.read_file(master, 0, &path)?)));
        DiskImage { master: master.to_owned(), files: files.collect() }
    }

    /// Replaces the master's files with this copy. The master must be down.
    pub fn restore(&self, cluster: &Cluster) {
        for (path, _) in cluster.world.files(&self.master, 0) {
            cluster.world.remove_file(&self.master, 0, &path);
        }
        for (path, bytes) in &self.files {
            cluster.world.write_file(&self.master, 0, path, bytes);
        }
    }
}

/// Takes a backup in one run of four, but never in single-user runs, whose traces are meant to be read.
pub fn prepare(cluster: &Cluster, seed: u64) -> Option<DiskImage> {
    let is_selected = cluster.shape.users > 1 && Rng::stream(seed, NAME).chance(1, 4);
    is_selected.then(|| DiskImage::of(cluster))
}

/// Restarts all nodes with the master on the outdated copy, and then restores its own directory. Half of the
/// runs accept a copy instead.
pub async fn check(cluster: &Cluster, older: &DiskImage, ready_within: Span, violations: &Violations) {
    // The other checkers assume a single log, and now there are two.
    cluster.restrict_checkers(Exemption::RolledBackDisks, &[NAME, namespace::NAME]);
    let world = &cluster.world;
    let mut rng = Rng::stream(world.seed(), "accepted copy");
    if rng.chance(1, 2) {
        return accepted::check(cluster, rng, ready_within, violations).await;
    }
    // Restart the chunkservers too, so that they rely only on what is on their disks.
    for node in cluster.server_names().iter().map(String::as_str).chain([MASTER]) {
        world.kill(node);
    }
    let current = DiskImage::of(cluster);
    older.restore(cluster);
    for node in cluster.server_names().iter().map(String::as_str).chain([MASTER]) {
        world.restart(node);
    }
    violations.add_err(NAME, refuses_to_serve(cluster).await);
    world.kill(MASTER);
    current.restore(cluster);
    world.restart(MASTER);
    if !cluster.until_ready(ready_within).await {
        violations.add(NAME, "the cluster is not ready in time after the current directory was restored");
    }
}

async fn refuses_to_serve(cluster: &Cluster) -> Result<(), String> {
    let world = &cluster.world;
    let client = &cluster.clients[0];
    let since = world.now();
    while health::status(client).await.ok().and_then(|status| status.outdated).is_none() {
        if world.now().since(since) > DETECTION_TIMEOUT {
            return Err("a master does not detect that its directory is outdated".to_owned());
        }
        world.sleep(POLL_INTERVAL).await;
    }
    let change = MasterRequest::Mkdir { path: "/of-yesterday".to_owned(), parents: false, mode: 0o755 };
    match master(client, change).await {
        Err(ClientError::Master(MasterError::Outdated(_))) => Ok(()),
        other => Err(format!("a master with an outdated directory did not reject a change: {other:?}")),
    }
}
