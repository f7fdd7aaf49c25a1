//! Compares a mount with the client library, or with a directory on another file system, by alternating the
//! same workload between them.
//!
//! This process serves the mount and must never access it: if it were killed while waiting for its own FUSE
//! reply, it could never exit.

mod calls;
mod programs;

pub(super) use programs::{Tree, run as run_program};

use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_common::exit::Exit;
use cairn_core::id::Durability;
use cairn_mount::{CommitMode, MountOptions, Mounted};
use runtime_real::client::Cluster;
use rustix::mount::UnmountFlags;
use tokio::process::Command;

use super::args::{BenchArgs, Call};
use super::files::{listing, small_files};
use super::measurement::{Measurement, compare};
use super::run::{Progress, Run};
use super::work::{read_all, store};
use crate::secure::ClusterAccess;

/// Number of rounds. Odd, because medians are reported.
const ROUNDS: usize = 3;

/// A temporary mount of the whole file system.
pub(super) struct Mount {
    mount_point: MountPoint,
    _mounted: Mounted,
}

/// A mount point that is unmounted on drop. The unmount is lazy, because a container that started meanwhile
/// may hold a copy of the mount.
struct MountPoint(PathBuf);

impl Drop for MountPoint {
    fn drop(&mut self) {
        if rustix::mount::unmount(&self.0, UnmountFlags::DETACH) == Err(rustix::io::Errno::PERM) {
            let _ = std::process::Command::new("fusermount3").arg("-uzq").arg(&self.0).output();
        }
        let _ = std::fs::remove_dir(&self.0);
    }
}

impl Mount {
    /// Mounts the cluster with a dedicated client, as `cairn mount` does.
    pub(super) async fn new(access: &ClusterAccess, everybody: bool, mode: CommitMode) -> Result<Mount> {
        let mount_point = MountPoint(tempfile::Builder::new().prefix("cairn-bench-mount-").tempdir()?.keep());
        let options =
            MountOptions { source: "bench/".to_owned(), everybody, mode, ..MountOptions::default() };
        let mounted = cairn_mount::mount(access.client().connect(), &mount_point.0, options).await;
        Ok(Mount { _mounted: mounted.map_err(|error| Exit::Refused.because(error))?, mount_point })
    }

    pub(super) fn path(&self) -> &Path {
        &self.mount_point.0
    }
}

pub(super) async fn measure(
    progress: &Progress,
    cluster: &Cluster,
    dir: &Path,
    access: &ClusterAccess,
    args: &BenchArgs,
) -> Result<Vec<Measurement>> {
    let other_dir = args.compare_dir.as_deref().map(programs::directory_in).transpose()?;
    let mode = if args.writeback { CommitMode::WriteBack } else { CommitMode::OnClose };
    let mount = Mount::new(access, false, mode).await?;
    let is_root = rustix::process::geteuid().is_root();
    // `initdb` does not run as root, so it needs a mount that other users can access.
    let shared_mount = if is_root { Some(Mount::new(access, true, mode).await?) } else { None };
    let tree = if args.files > 0 { Some(Tree::generate(dir, args.files).await?) } else { None };
    let mut cairn_rounds = Vec::new();
    let mut baseline_rounds = Vec::new();
    for round in 1..=ROUNDS {
        progress.step(&format!("round {round} of {ROUNDS}: the mount"));
        let shared_dir = shared_mount.as_ref().unwrap_or(&mount).path();
        cairn_rounds.push(measure_directory(mount.path(), shared_dir, tree.as_ref(), args).await?);
        progress.step(&format!("round {round} of {ROUNDS}: the baseline"));
        baseline_rounds.push(match &other_dir {
            Some(other_dir) => {
                measure_directory(other_dir.path(), other_dir.path(), tree.as_ref(), args).await?
            }
            None => measure_library(cluster, dir, args).await?,
        });
    }
    Ok(compare(&cairn_rounds, &baseline_rounds))
}

/// Runs one round in a directory. `shared_dir` is a directory that other users can access.
async fn measure_directory(
    dir: &Path,
    shared_dir: &Path,
    tree: Option<&Tree>,
    args: &BenchArgs,
) -> Result<Vec<Measurement>> {
    let files = u64::from(args.files);
    let mut measurements = Vec::new();
    let calls = [
        (Call::Write, args.size.0),
        (Call::Read, args.size.0),
        (Call::Create, files),
        (Call::CreateSynced, files),
        (Call::Stat, files),
        (Call::Mkdir, args.entries.into()),
    ];
    let work_dir = dir.join("calls");
    for (call, amount) in calls.into_iter().filter(|(_, amount)| *amount > 0) {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bench", "calls", &call.argument()]).arg(&work_dir).arg(amount.to_string());
        let seconds: f64 = programs::run(&mut command).await?.trim().parse()?;
        measurements.push(call.measurement(call.work_units(amount) as f64 / seconds));
    }
    programs::remove(&work_dir).await?;
    if let Some(tree) = tree {
        measurements.extend(tree.unpack(dir, true).await?);
        measurements.extend(tree.clone_into(dir).await?);
        measurements.extend(programs::database(shared_dir).await?);
    }
    Ok(measurements)
}

/// Runs one round through the client library, which syncs everything it stores.
async fn measure_library(cluster: &Cluster, dir: &Path, args: &BenchArgs) -> Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    let mut run = Run::round();
    let mut trash_entries = Vec::new();
    if args.size.0 > 0 {
        let create = cluster.create("/large").durability(Durability::Sync);
        measurements.push(Call::Write.measurement(store(create, args.size.0).await?));
        measurements.push(Call::Read.measurement(read_all(cluster, "/large", args.size.0).await?));
        trash_entries.push(cluster.delete("/large", false).await?);
    }
    small_files(&mut run, cluster, dir, args.files, args.storage).await?;
    if let Some(small) = run.measurements.pop() {
        measurements.extend([Call::Create, Call::CreateSynced].map(|call| call.measurement(small.value)));
        trash_entries.push(cluster.delete("/small", true).await?);
    }
    listing(&mut run, cluster, args.entries).await?;
    if let Some(directories) = run.measurements.first() {
        measurements.push(Call::Mkdir.measurement(directories.value));
        trash_entries.push(cluster.delete("/names", true).await?);
    }
    cluster.purge_trash(&trash_entries).await?;
    Ok(measurements)
}
