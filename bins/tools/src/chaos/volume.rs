//! A chunkserver's data directory, which can be unmounted under the running daemon and mounted again.

use std::io::Result;
use std::path::{Path, PathBuf};

use rustix::mount::{UnmountFlags, mount_bind, unmount};

/// A bind-mounted data directory, or a plain one that is renamed where mounting is not permitted.
#[derive(Debug)]
pub(super) struct Volume {
    /// The directory that normally holds the data.
    disk: PathBuf,
    /// The path that the daemon uses.
    mount_point: PathBuf,
    is_mounted: bool,
    is_detached: bool,
}

impl Volume {
    /// Bind-mounts `disk` at `mount_point`.
    pub(super) fn mounted(disk: PathBuf, mount_point: PathBuf) -> Result<Volume> {
        mount_bind(&disk, &mount_point)?;
        Ok(Volume { disk, mount_point, is_mounted: true, is_detached: false })
    }

    /// Uses `disk` directly. Unmounting is simulated by renaming it.
    pub(super) fn renamed(disk: PathBuf) -> Volume {
        Volume { mount_point: disk.clone(), disk, is_mounted: false, is_detached: false }
    }

    /// Returns the path to give to the daemon.
    pub(super) fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Returns the current location of the data.
    pub(super) fn disk(&self) -> PathBuf {
        if self.is_detached && !self.is_mounted { self.detached_path() } else { self.disk.clone() }
    }

    fn detached_path(&self) -> PathBuf {
        self.disk.with_extension("away")
    }

    /// Unmounts the volume, leaving an empty directory.
    pub(super) fn detach(&mut self) -> Result<()> {
        if self.is_mounted {
            unmount(&self.mount_point, UnmountFlags::DETACH)?;
        } else {
            std::fs::rename(&self.disk, self.detached_path())?;
            std::fs::create_dir(&self.disk)?;
        }
        self.is_detached = true;
        Ok(())
    }

    /// Undoes [`Volume::detach`], and returns the files that were written to the empty mount point
    /// meanwhile.
    pub(super) fn reattach(&mut self) -> Result<Vec<PathBuf>> {
        let stray_files = std::fs::read_dir(&self.mount_point)?.map(|entry| entry.map(|entry| entry.path()));
        let stray_files = stray_files.collect::<Result<Vec<PathBuf>>>()?;
        super::directories::clear(&self.mount_point)?;
        if self.is_mounted {
            mount_bind(&self.disk, &self.mount_point)?;
        } else {
            std::fs::remove_dir(&self.mount_point)?;
            std::fs::rename(self.detached_path(), &self.disk)?;
        }
        self.is_detached = false;
        Ok(stray_files)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Cleanup is best effort: `drop` cannot report errors.
        if self.is_mounted && !self.is_detached {
            let _ = unmount(&self.mount_point, UnmountFlags::DETACH);
        } else if self.is_detached && !self.is_mounted {
            let _ = self.reattach();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::namespaces::tests::in_namespaces;

    /// Unmounts and remounts the volume, writing to the disk and to the mount point in between.
    fn detach_and_reattach(volume: &mut Volume) {
        let mount_point = volume.mount_point().to_owned();
        std::fs::write(mount_point.join("kept"), "before").unwrap();
        volume.detach().unwrap();
        assert!(std::fs::read_dir(&mount_point).unwrap().next().is_none());
        assert_eq!(std::fs::read(volume.disk().join("kept")).unwrap(), b"before");
        std::fs::write(volume.disk().join("kept"), "meanwhile").unwrap();
        assert!(volume.reattach().unwrap().is_empty());
        assert_eq!(std::fs::read(mount_point.join("kept")).unwrap(), b"meanwhile");
        volume.detach().unwrap();
        std::fs::write(mount_point.join("stray"), "").unwrap();
        assert_eq!(volume.reattach().unwrap(), [mount_point.join("stray")]);
        assert!(!mount_point.join("stray").exists() && mount_point.join("kept").exists());
    }

    #[test]
    fn renamed_volume_is_restored_and_stray_files_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().join("cs1");
        std::fs::create_dir(&disk).unwrap();
        let mut volume = Volume::renamed(disk.clone());
        detach_and_reattach(&mut volume);
        volume.detach().unwrap();
        drop(volume);
        assert!(disk.join("kept").exists(), "dropping the volume must restore it");
    }

    #[test]
    fn mounted_volume_is_reattached_and_unmounted_on_drop() {
        if !in_namespaces("chaos::volume::tests::mounted_volume_is_reattached_and_unmounted_on_drop") {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().join("disk");
        let mount_point = dir.path().join("place");
        std::fs::create_dir(&disk).unwrap();
        std::fs::create_dir(&mount_point).unwrap();
        let mut volume = Volume::mounted(disk, mount_point.clone()).unwrap();
        detach_and_reattach(&mut volume);
        drop(volume);
        assert!(std::fs::read_dir(&mount_point).unwrap().next().is_none());
    }
}
