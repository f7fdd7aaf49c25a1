//! The working directory of a chaos run, and the file systems mounted in it, which only this run can see.

use std::ffi::CStr;
use std::io::{Error, ErrorKind, Result as IoResult};
use std::path::{Path, PathBuf};

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_core::config::{ChunkserverConfig, MasterConfig};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde_json::json;
use tempfile::TempDir;

use super::directories::{clear, copy};
use super::participant::Participant;
use super::volume::Volume;

/// Name of the small file system that the `full-disk` fault fills.
const SMALL_DISK: &str = "small";
/// Large enough for the data of one of five chunkservers, and small enough to fill quickly.
const SMALL_SIZE: &CStr = c"size=384m";
/// Size of a master's disk when the `full-log` fault is enabled.
const LOG_SIZE: &CStr = c"size=48m";
/// Size of each chunkserver's disk with `--fill-up`. Half of it is reserved.
const FILL_UP_SIZE: &CStr = c"size=96m";
/// A chunkserver with less free space accepts no new chunks.
pub(super) const MIN_FREE_BYTES: u64 = 32 * 1024 * 1024;
/// The directory in which network namespaces are bind-mounted.
const NAMESPACES_DIR: &str = "namespaces";
/// The directory in which volumes are mounted.
const VOLUMES_DIR: &str = "volumes";

/// The working directory. On drop it is unmounted, and removed unless [`RunDir::keep`] was called.
#[derive(Debug)]
pub(super) struct RunDir {
    dir: PathBuf,
    temporary: Option<TempDir>,
    /// Whether this process may mount file systems.
    may_mount: bool,
    mounted: Vec<PathBuf>,
    is_kept: bool,
}

impl RunDir {
    /// Uses `dir`, which must be empty or missing, or else a temporary directory. `may_mount` means that this
    /// process has a private mount namespace.
    pub(super) fn new(dir: Option<&Path>, may_mount: bool) -> Result<RunDir> {
        let mounted = Vec::new();
        let is_kept = false;
        let Some(dir) = dir else {
            let temporary = tempfile::Builder::new().prefix("cairn-chaos-").tempdir()?;
            let dir = temporary.path().to_owned();
            return Ok(RunDir { dir, temporary: Some(temporary), may_mount, mounted, is_kept });
        };
        let dir_error = |error: std::io::Error| usage(format!("{}: {error}", dir.display()));
        std::fs::create_dir_all(dir).map_err(dir_error)?;
        if std::fs::read_dir(dir).map_err(dir_error)?.next().is_some() {
            let message = format!("{}: not empty; chaos starts a cluster of its own", dir.display());
            return Err(usage(message));
        }
        // Make the path absolute: child processes may have another working directory.
        let dir = dir.canonicalize().map_err(dir_error)?;
        Ok(RunDir { dir, temporary: None, may_mount, mounted, is_kept })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Mounts the small file system and returns its mount point.
    pub(super) fn mount_small(&mut self) -> IoResult<PathBuf> {
        self.mount(SMALL_DISK, SMALL_SIZE)
    }

    /// Mounts a small file system for a master's directory and returns its mount point.
    pub(super) fn mount_log(&mut self, master: &str) -> IoResult<PathBuf> {
        self.mount(&format!("disk-of-{master}"), LOG_SIZE)
    }

    /// Mounts a small file system as the disk of each chunkserver.
    pub(super) fn mount_small_disks(&mut self, servers: u16) -> IoResult<()> {
        (0..usize::from(servers)).try_for_each(|server| {
            self.mount(&Participant::Server(server).to_string(), FILL_UP_SIZE).map(drop)
        })
    }

    /// Mounts a directory for the bind mounts of network namespaces.
    pub(super) fn mount_namespaces_dir(&mut self) -> IoResult<PathBuf> {
        self.mount(NAMESPACES_DIR, c"size=64k")
    }

    fn mount(&mut self, name: &str, size: &CStr) -> IoResult<PathBuf> {
        if !self.may_mount {
            return Err(Error::new(ErrorKind::PermissionDenied, "mount namespaces are not permitted"));
        }
        let mount_point = self.dir.join(name);
        std::fs::create_dir(&mount_point)?;
        mount("cairn-chaos", &mount_point, "tmpfs", MountFlags::NODEV | MountFlags::NOSUID, size)?;
        self.mounted.push(mount_point.clone());
        Ok(mount_point)
    }

    /// Creates the volume of the daemon `name`, on the small file system if `small_disk` is given.
    pub(super) fn volume(&self, name: &str, small_disk: Option<&Path>) -> Result<Volume> {
        let disk = small_disk.unwrap_or(&self.dir).join(name);
        std::fs::create_dir_all(&disk)?;
        if !self.may_mount {
            return Ok(Volume::renamed(disk));
        }
        let mount_point = self.dir.join(VOLUMES_DIR).join(name);
        std::fs::create_dir_all(&mount_point)?;
        Ok(Volume::mounted(disk, mount_point)?)
    }

    /// Preserves the directory on drop. The contents of each small file system are copied next to it, for
    /// example to `small.kept`.
    pub(super) fn keep(&mut self) {
        self.is_kept = true;
    }

    /// Writes the master and chunkserver configuration files. Timeouts are shorter than in production, so
    /// that many failures and repairs fit into a minute. A master writes a checkpoint after `log_bytes`.
    pub(super) fn configure(&self, undelete_ms: u64, log_bytes: u64) -> Result<(PathBuf, PathBuf)> {
        let master = MasterConfig {
            heartbeat_ms: 400,
            dead_after_ms: 3_000,
            block_report_ms: 5_000,
            lease_ms: 2_000,
            seal_timeout_ms: 3_000,
            upload_expiry_ms: 10_000,
            undelete_ms,
            startup_grace_ms: 4_000,
            repair_delay_ms: 1_000,
            repair_timeout_ms: 10_000,
            cold_least_bytes: 64 * 1024,
            cold_dead_ms: 10_000,
            cold_repair_delay_ms: 2_000,
            log_segment_bytes: log_bytes,
            checkpoint_bytes: log_bytes,
            chunk_bytes: 2 * 1024 * 1024,
            min_free_bytes: MIN_FREE_BYTES,
            ..MasterConfig::default()
        };
        let server = ChunkserverConfig {
            reserve_bytes: 16 * 1024 * 1024,
            quarantine_ms: QUARANTINE_MS,
            // Scrubbing must find all corruption within the convergence timeout.
            scrub_bytes_per_second: 32 * 1024 * 1024,
            journal_bytes: 2 * 1024 * 1024,
            reconnect_ms: 300,
            copy_timeout_ms: 2_000,
            // Appends stop before the convergence check, so idle tails must be sealed quickly.
            tail_idle_ms: 1_000,
            ..ChunkserverConfig::default()
        };
        let paths = (self.dir.join("master.yaml"), self.dir.join("chunkserver.yaml"));
        // JSON is YAML.
        std::fs::write(&paths.0, json!({ "tuning": master }).to_string())?;
        // Treat the storage as disks, so that the same guarantees are checked even on a tmpfs.
        std::fs::write(&paths.1, json!({ "media": "hdd", "tuning": server }).to_string())?;
        Ok(paths)
    }
}

/// How long dropped replicas stay in quarantine.
const QUARANTINE_MS: u64 = 5_000;

impl Drop for RunDir {
    fn drop(&mut self) {
        // Cleanup is best effort: `drop` cannot report errors.
        for mount_point in std::mem::take(&mut self.mounted) {
            if self.is_kept && !mount_point.ends_with(NAMESPACES_DIR) {
                let _ = copy(&mount_point, &mount_point.with_extension("kept"));
            }
            let _ = unmount(&mount_point, UnmountFlags::DETACH);
        }
        if self.is_kept {
            if let Some(temporary) = &mut self.temporary {
                temporary.disable_cleanup(true);
            }
        } else if self.temporary.is_none() {
            let _ = clear(&self.dir);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn given_directory_must_be_empty_and_is_cleared_unless_kept() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("storm");
        let run_dir = RunDir::new(Some(&dir), false).unwrap();
        run_dir.configure(1, 1024).unwrap();
        let refused = RunDir::new(Some(&dir), false).unwrap_err().to_string();
        assert!(refused.contains("not empty"), "{refused}");
        drop(run_dir);
        let mut kept_dir = RunDir::new(Some(&dir), false).unwrap();
        kept_dir.configure(1, 1024).unwrap();
        kept_dir.keep();
        drop(kept_dir);
        assert!(dir.join("master.yaml").exists());
    }
}
