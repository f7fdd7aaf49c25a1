//! Periodic copies of the masters' disks for the `old-disk` fault, which mimics a restored snapshot, a
//! rolled-back machine or a wrong mount.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::arena::{clear, copy};
use super::cluster::Processes;
use super::damage::master_id;

/// Interval between copies of each disk.
const COPY_INTERVAL: Duration = Duration::from_secs(4);
/// Copies retained per disk. The oldest is about a minute old.
const MAX_COPIES: usize = 16;

/// One copy of a master's disk.
struct Copied {
    master: usize,
    at: Instant,
    place: PathBuf,
}

/// All retained copies, oldest first.
pub(super) struct Copies {
    home: PathBuf,
    taken: VecDeque<Copied>,
    next: Instant,
    number: u64,
}

impl Copies {
    /// Stores the copies in `home`, which is created with the first one.
    pub(super) fn new(home: PathBuf) -> Copies {
        Copies { home, taken: VecDeque::new(), next: Instant::now(), number: 0 }
    }

    /// Copies the disks of `masters` if the interval has elapsed. Each master is stopped while its disk is
    /// copied.
    pub(super) async fn take(&mut self, cluster: &Processes, masters: &[usize]) -> Result<()> {
        if Instant::now() < self.next {
            return Ok(());
        }
        self.next = Instant::now() + COPY_INTERVAL;
        for master in masters {
            let (disk, place) = (cluster.log_of(*master), self.home.join(self.number.to_string()));
            self.number += 1;
            cluster.while_stopped(*master, || copy(disk, &place)).await??;
            self.taken.push_back(Copied { master: *master, at: Instant::now(), place });
            if self.taken.iter().filter(|copied| copied.master == *master).count() > MAX_COPIES
                && let Some(oldest) = self.taken.iter().position(|copied| copied.master == *master)
                && let Some(oldest) = self.taken.remove(oldest)
            {
                std::fs::remove_dir_all(oldest.place)?;
            }
        }
        Ok(())
    }

    /// Rolls the disk of a stopped master back by at least `age`, or else to the oldest copy, and returns the
    /// age of the copy. Returns `None` if no copy has the same master id, which changes when a disk is wiped.
    pub(super) fn roll_back(&self, master: usize, disk: &Path, age: Duration) -> Result<Option<Duration>> {
        let id = master_id(disk);
        let of_it =
            self.taken.iter().filter(|copied| copied.master == master && master_id(&copied.place) == id);
        let (old, young): (Vec<&Copied>, Vec<&Copied>) = of_it.partition(|copied| copied.at.elapsed() >= age);
        let Some(copied) = old.last().or(young.first()).filter(|_| id.is_some()) else { return Ok(None) };
        clear(disk)?;
        copy(&copied.place, disk)?;
        Ok(Some(copied.at.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_uses_newest_old_enough_copy_of_the_same_master() {
        let home = tempfile::tempdir().unwrap();
        let disk = |name: &str, id: u8| {
            let place = home.path().join(name);
            std::fs::create_dir(&place).unwrap();
            std::fs::write(place.join("master-vote"), [id; 40]).unwrap();
            std::fs::write(place.join("is"), name).unwrap();
            place
        };
        let mut copies = Copies::new(home.path().join("copies"));
        let now = Instant::now();
        for (name, id, seconds) in [("another", 2, 50), ("oldest", 1, 40), ("old", 1, 20), ("young", 1, 5)] {
            let at = now.checked_sub(Duration::from_secs(seconds)).unwrap();
            copies.taken.push_back(Copied { master: 0, at, place: disk(name, id) });
        }
        for (age, wanted) in [(1, "young"), (10, "old"), (30, "oldest"), (60, "oldest")] {
            let now = disk(&format!("now-{age}"), 1);
            let back = copies.roll_back(0, &now, Duration::from_secs(age)).unwrap().unwrap();
            assert_eq!(std::fs::read_to_string(now.join("is")).unwrap(), wanted);
            assert!(back >= Duration::from_secs(5));
        }
        let other = disk("other", 3);
        assert_eq!(copies.roll_back(0, &other, Duration::ZERO).unwrap(), None);
        assert_eq!(copies.roll_back(1, &home.path().join("old"), Duration::ZERO).unwrap(), None);
        assert!(other.join("is").exists());
    }
}
