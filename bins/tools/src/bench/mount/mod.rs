//! Compares a mount with the client library, or with a directory on another file system, by alternating the
//! same workload between them.
//!
//! This process serves the mount and must never access it: if it were killed while waiting for its own FUSE
//! reply, it could never exit.

mod calls;
mod programs;

pub(crate) use calls::Call;
pub(super) use programs::{Tree, run as run_program};

use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_common::exit::Exit;
use cairn_core::id::Durability;
use cairn_mount::{CommitMode, MountOptions, Mounted};
use runtime_real::client::Cluster;
use rustix::mount::UnmountFlags;
use tokio::process::Command;

use super::run::{Progress, Run};
use super::{Measurement, compare, listing, read_all, small_files, store};
use crate::args::BenchArgs;
use crate::secure::Entry;

/// Number of rounds. Odd, because medians are reported.
const ROUNDS: usize = 3;

/// A temporary mount of the whole file system.
pub(super) struct Mount {
    place: MountPoint,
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
    pub(super) async fn new(entry: &Entry, everybody: bool, mode: CommitMode) -> Result<Mount> {
        let place = MountPoint(tempfile::Builder::new().prefix("cairn-bench-mount-").tempdir()?.keep());
        let options =
            MountOptions { source: "bench/".to_owned(), everybody, mode, ..MountOptions::default() };
        let mounted = cairn_mount::mount(entry.client().connect(), &place.0, options).await;
        Ok(Mount { _mounted: mounted.map_err(|error| Exit::Refused.because(error))?, place })
    }

    pub(super) fn path(&self) -> &Path {
        &self.place.0
    }
}

pub(super) async fn measure(
    progress: &Progress,
    cluster: &Cluster,
    dir: &Path,
    entry: &Entry,
    args: &BenchArgs,
) -> Result<Vec<Measurement>> {
    let beside = args.beside.as_deref().map(programs::directory_in).transpose()?;
    let mode = if args.writeback { CommitMode::WriteBack } else { CommitMode::OnClose };
    let mount = Mount::new(entry, false, mode).await?;
    let is_root = rustix::process::geteuid().is_root();
    // `initdb` does not run as root, so it needs a mount that other users can access.
    let for_all = if is_root { Some(Mount::new(entry, true, mode).await?) } else { None };
    let tree = if args.files > 0 { Some(Tree::make(dir, args.files).await?) } else { None };
    let (mut ours, mut others) = (Vec::new(), Vec::new());
    for round in 1..=ROUNDS {
        progress.step(&format!("round {round} of {ROUNDS}: the mount"));
        let places = (mount.path(), for_all.as_ref().unwrap_or(&mount).path());
        ours.push(in_directory(places, tree.as_ref(), args).await?);
        progress.step(&format!("round {round} of {ROUNDS}: the baseline"));
        others.push(match &beside {
            Some(beside) => in_directory((beside.path(), beside.path()), tree.as_ref(), args).await?,
            None => by_library(cluster, dir, args).await?,
        });
    }
    Ok(compare(&ours, &others))
}

/// Runs one round in a directory. `for_all` is a directory that other users can access.
async fn in_directory(
    (dir, for_all): (&Path, &Path),
    tree: Option<&Tree>,
    args: &BenchArgs,
) -> Result<Vec<Measurement>> {
    let (files, mut figures) = (u64::from(args.files), Vec::new());
    let calls = [
        (Call::Write, args.size.0),
        (Call::Read, args.size.0),
        (Call::Create, files),
        (Call::CreateSynced, files),
        (Call::Stat, files),
        (Call::Mkdir, args.entries.into()),
    ];
    let work = dir.join("calls");
    for (call, amount) in calls.into_iter().filter(|(_, amount)| *amount > 0) {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bench", "calls", &call.argument()]).arg(&work).arg(amount.to_string());
        let seconds: f64 = programs::run(&mut command).await?.trim().parse()?;
        figures.push(call.figure(call.done(amount) as f64 / seconds));
    }
    programs::remove(&work).await?;
    if let Some(tree) = tree {
        figures.extend(tree.unpack(dir, true).await?);
        figures.extend(tree.clone_into(dir).await?);
        figures.extend(programs::database(for_all).await?);
    }
    Ok(figures)
}

/// Runs one round through the client library, which syncs everything it stores.
async fn by_library(cluster: &Cluster, dir: &Path, args: &BenchArgs) -> Result<Vec<Measurement>> {
    let (mut figures, mut made, mut old) = (Vec::new(), Run::round(), Vec::new());
    if args.size.0 > 0 {
        let create = cluster.create("/large").durability(Durability::Sync);
        figures.push(Call::Write.figure(store(create, args.size.0).await?));
        figures.push(Call::Read.figure(read_all(cluster, "/large", args.size.0).await?));
        old.push(cluster.delete("/large", false).await?);
    }
    small_files(&mut made, cluster, dir, args.files, args.storage).await?;
    if let Some(small) = made.figures.pop() {
        figures.extend([Call::Create, Call::CreateSynced].map(|call| call.figure(small.value)));
        old.push(cluster.delete("/small", true).await?);
    }
    listing(&mut made, cluster, args.entries).await?;
    if let Some(directories) = made.figures.first() {
        figures.push(Call::Mkdir.figure(directories.value));
        old.push(cluster.delete("/names", true).await?);
    }
    cluster.purge_trash(&old).await?;
    Ok(figures)
}
