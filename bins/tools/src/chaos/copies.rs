//! Periodic copies of the masters' disks for the `old-disk` fault, which mimics a restored snapshot, a
//! rolled-back machine or a wrong mount.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::cluster::ChaosCluster;
use super::damage::master_id;
use super::directories::{clear, copy};

/// Interval between copies of each disk.
const COPY_INTERVAL: Duration = Duration::from_secs(4);
/// Copies retained per disk. The oldest is about a minute old.
const MAX_COPIES: usize = 16;

/// One copy of a master's disk.
struct DiskCopy {
    master: usize,
    taken_at: Instant,
    path: PathBuf,
}

/// All retained copies, oldest first.
pub(super) struct Copies {
    directory: PathBuf,
    retained: VecDeque<DiskCopy>,
    next_due: Instant,
    number: u64,
}

impl Copies {
    /// Stores the copies in `directory`, which is created with the first one.
    pub(super) fn new(directory: PathBuf) -> Copies {
        Copies { directory, retained: VecDeque::new(), next_due: Instant::now(), number: 0 }
    }

    /// Copies the disks of `masters` if the interval has elapsed. Each master is stopped while its disk is
    /// copied.
    pub(super) async fn take(&mut self, cluster: &ChaosCluster, masters: &[usize]) -> Result<()> {
        if Instant::now() < self.next_due {
            return Ok(());
        }
        self.next_due = Instant::now() + COPY_INTERVAL;
        for master in masters {
            let disk = cluster.master_dir(*master);
            let path = self.directory.join(self.number.to_string());
            self.number += 1;
            cluster.while_stopped(*master, || copy(disk, &path)).await??;
            self.retained.push_back(DiskCopy { master: *master, taken_at: Instant::now(), path });
            if self.retained.iter().filter(|disk_copy| disk_copy.master == *master).count() > MAX_COPIES
                && let Some(oldest) = self.retained.iter().position(|disk_copy| disk_copy.master == *master)
                && let Some(oldest) = self.retained.remove(oldest)
            {
                std::fs::remove_dir_all(oldest.path)?;
            }
        }
        Ok(())
    }

    /// Rolls the disk of a stopped master back by at least `age`, or else to the oldest copy, and returns the
    /// age of the copy. Returns `None` if no copy has the same master id, which changes when a disk is wiped.
    pub(super) fn roll_back(&self, master: usize, disk: &Path, age: Duration) -> Result<Option<Duration>> {
        let id = master_id(disk);
        if id.is_none() {
            return Ok(None);
        }
        let candidates = self
            .retained
            .iter()
            .filter(|disk_copy| disk_copy.master == master && master_id(&disk_copy.path) == id);
        let (old, young): (Vec<&DiskCopy>, Vec<&DiskCopy>) =
            candidates.partition(|disk_copy| disk_copy.taken_at.elapsed() >= age);
        let Some(disk_copy) = old.last().or(young.first()) else { return Ok(None) };
        clear(disk)?;
        copy(&disk_copy.path, disk)?;
        Ok(Some(disk_copy.taken_at.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_uses_newest_old_enough_copy_of_the_same_master() {
        let directory = tempfile::tempdir().unwrap();
        let disk = |name: &str, id: u8| {
            let path = directory.path().join(name);
            std::fs::create_dir(&path).unwrap();
            std::fs::write(path.join("master-vote"), [id; 40]).unwrap();
            std::fs::write(path.join("is"), name).unwrap();
            path
        };
        let mut copies = Copies::new(directory.path().join("copies"));
        let now = Instant::now();
        for (name, id, seconds) in [("another", 2, 50), ("oldest", 1, 40), ("old", 1, 20), ("young", 1, 5)] {
            let taken_at = now.checked_sub(Duration::from_secs(seconds)).unwrap();
            copies.retained.push_back(DiskCopy { master: 0, taken_at, path: disk(name, id) });
        }
        for (age, expected) in [(1, "young"), (10, "old"), (30, "oldest"), (60, "oldest")] {
            let current_disk = disk(&format!("now-{age}"), 1);
            let age_of_copy = copies.roll_back(0, &current_disk, Duration::from_secs(age)).unwrap().unwrap();
            assert_eq!(std::fs::read_to_string(current_disk.join("is")).unwrap(), expected);
            assert!(age_of_copy >= Duration::from_secs(5));
        }
        let other = disk("other", 3);
        assert_eq!(copies.roll_back(0, &other, Duration::ZERO).unwrap(), None);
        assert_eq!(copies.roll_back(1, &directory.path().join("old"), Duration::ZERO).unwrap(), None);
        assert!(other.join("is").exists());
    }
}
