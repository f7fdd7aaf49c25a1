//! Detects whether the page cache that an earlier process wrote to has survived.
//!
//! In `async` mode, a chunkserver acknowledges data that is only in the page cache. After a process crash,
//! those acknowledgements remain valid as long as the kernel has kept the cached pages. The kernel's boot id
//! does not show that: a disk that was detached and mounted again has lost its pages within one boot, and
//! some containers get a new boot id at each start although nothing was lost.
//!
//! This module therefore tests the cache directly. Each volume has a small marker file whose name contains a
//! cache id. The file carries a write-life hint, which Linux keeps in the in-memory inode and never writes to
//! disk (`F_SET_RW_HINT`, since Linux 4.13; the value used, "none", has no effect on the file system). A file
//! system's pages and inodes are dropped together, at the latest when it is unmounted, so:
//!
//! - if the hint is set, the file system has stayed mounted, and the cache id is kept;
//! - if it is not, for whatever reason, a new id is chosen, and acknowledgements made under the old one are
//!   void.
//!
//! The chunkserver keeps the marker files open, which pins their inodes. While it is down, the kernel may
//! evict an inode under memory pressure or on `drop_caches`. That errs on the safe side, as do systems
//! without such hints.
//!
//! A clean shutdown syncs everything and records that in the marker file. The id then survives one start,
//! wherever the disks are mounted next. The record lists the journals, and every release writes a new journal
//! at startup, so a record that lists other journals is stale.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Read as _;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::id::BootId;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, fsync, openat, renameat, statat, syncfs, unlinkat};

use crate::directory::DataDir;
use cairn_node::entropy::{kernel_boot, random_u64};
use cairn_node::environment::End;

/// The prefix of a marker file's name, followed by the cache id in hexadecimal. Such files are allowed in an
/// unformatted directory.
pub(crate) const PREFIX: &str = "cairn-volume-cache-";
/// The file that marks a directory as a formatted volume.
const IDENTITY: &str = cairn_core::chunkserver::VOLUME_IDENTITY;
/// The prefix of journal file names.
const JOURNAL: &str = "journal-";

/// The page cache of a chunkserver's directories.
#[derive(Debug)]
pub(crate) struct PageCache {
    boot: BootId,
    /// The position and descriptor of each directory with its marker file, held open until this is dropped.
    marked: Vec<(usize, OwnedFd, File)>,
}

/// The state of one directory's page cache.
enum MarkerState {
    /// The directory is not formatted, so no write to it was ever acknowledged.
    Blank,
    /// A volume of a release without marker files, which relied on the kernel's boot id.
    Unmarked,
    /// The cache has survived since this id was chosen.
    Intact(u64, File),
    /// The cache was lost, or its state is unknown.
    Lost,
}

impl PageCache {
    /// Determines whether the previous process's page cache has survived. A loss in one directory counts for
    /// all of them.
    pub(crate) fn of<'a>(directories: impl Iterator<Item = &'a Arc<DataDir>>) -> PageCache {
        if !syncfs_reports_errors() {
            tracing::warn!(
                "this kernel does not report failed writes to syncfs, so a failing disk can lose a replica unnoticed; \
                upgrade to Linux 5.8 or later"
            );
        }
        let descriptors: Vec<BorrowedFd<'_>> = directories.map(|directory| directory.fd()).collect();
        PageCache::of_directories(&descriptors)
    }

    fn of_directories(directories: &[BorrowedFd<'_>]) -> PageCache {
        // A directory that cannot be inspected counts as lost.
        let found: Vec<MarkerState> = directories
            .iter()
            .map(|directory| read_marker(*directory).unwrap_or(MarkerState::Lost))
            .collect();
        let intact_ids: BTreeSet<u64> = found
            .iter()
            .filter_map(|found| if let MarkerState::Intact(id, _) = found { Some(*id) } else { None })
            .collect();
        let unmarked = found.iter().any(|found| matches!(found, MarkerState::Unmarked));
        let lost = found.iter().any(|found| matches!(found, MarkerState::Lost));
        let id = match (lost, unmarked, intact_ids.first()) {
            (false, false, Some(id)) if intact_ids.len() == 1 => *id,
            (false, true, None) => kernel_boot().unwrap_or_else(random_u64),
            _ => random_u64(),
        };
        let mut marked = Vec::new();
        let mut first_error = None;
        for (position, (directory, found)) in directories.iter().zip(found).enumerate() {
            let marker = match found {
                MarkerState::Intact(old, file) if old == id => Ok(file),
                _ => mark(*directory, id),
            };
            let result = marker.and_then(|file| {
                let directory = directory.try_clone_to_owned()?;
                let is_set = hint::is_set(file.as_fd()).unwrap_or(false);
                let result = if is_set { Ok(()) } else { hint::set(file.as_fd()) };
                marked.push((position, directory, file));
                result
            });
            first_error = first_error.or(result.err());
        }
        let Some(error) = first_error else { return PageCache { boot: BootId(id), marked } };
        tracing::warn!(
            "cannot mark the page cache, so the next start will assume that it was lost: {error}; \
            async writes are then at risk if all chunkservers stop at once"
        );
        // Avoid the kernel's boot id: without a marker, the next start would choose it again.
        let id = if unmarked { random_u64() } else { id };
        PageCache { boot: BootId(id), marked }
    }

    /// Returns the cache id, which the state machine uses as its boot id.
    pub(crate) fn boot(&self) -> BootId {
        self.boot
    }

    /// Keeps the marker files open until `machine` has ended. After a clean shutdown, sets `is_writing` and
    /// flushes the page cache to the disks that do not hang. `directories` are those of [`PageCache::of`].
    pub(crate) async fn hold_until(
        self,
        machine: impl Future<Output = End>,
        is_writing: Arc<AtomicBool>,
        directories: Vec<Arc<DataDir>>,
    ) -> End {
        let end = machine.await;
        if matches!(end, End::Halted { failed: false, .. }) && syncfs_reports_errors() {
            is_writing.store(true, Ordering::Relaxed);
            let (sender, mut receiver) = tokio::sync::mpsc::channel(self.marked.len().max(1));
            for (position, directory, file) in self.marked {
                if directories
                    .get(position)
                    .is_some_and(|directory| directory.is_hung.load(Ordering::Relaxed))
                {
                    // Closing a file can wait for its disk too.
                    std::thread::spawn(move || drop((directory, file)));
                    continue;
                }
                let sender = sender.clone();
                // Use a plain thread: on a hung disk, a runtime task would keep the process from exiting.
                std::thread::spawn(move || {
                    let written = flush_volume(directory.as_fd(), &file);
                    // `directory` shares the directory's lock, which must be free when the shutdown returns.
                    drop(directory);
                    sender.blocking_send(written)
                });
            }
            drop(sender);
            while let Some(written) = receiver.recv().await {
                if let Err(error) = written {
                    tracing::warn!(
                        "cannot flush a disk: {error}; data written with durability async is at risk"
                    );
                }
            }
        }
        end
    }
}

/// Syncs a whole file system and records the clean shutdown. On failure it clears the hint, because a later
/// successful sync does not bring the data back.
fn flush_volume(directory: BorrowedFd<'_>, original: &File) -> io::Result<()> {
    // The marker may have been removed and put back since the start.
    let open = |name: String| {
        openat(directory, name, OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).ok()
    };
    let current = markers(directory).ok().and_then(|mut names| open(names.pop()?)).map(File::from);
    let file = current.as_ref().unwrap_or(original);
    let write = || -> io::Result<()> {
        // Reports every writeback error since the file was opened at startup.
        syncfs(original)?;
        file.set_len(0)?;
        file.write_all_at(journal_summary(directory)?.as_bytes(), 0)?;
        file.sync_all()
    };
    let written = write();
    if written.is_err() {
        let _ = hint::clear(file.as_fd());
    }
    written
}

/// Whether `syncfs` reports writeback errors, which it does since Linux 5.8.
fn syncfs_reports_errors() -> bool {
    kernel_version(&rustix::system::uname().release().to_string_lossy()) >= (5, 8)
}

fn kernel_version(release: &str) -> (u32, u32) {
    let mut numbers =
        release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse::<u32>().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

/// Returns the clean-shutdown record for a directory, which lists its journals and their lengths.
fn journal_summary(directory: BorrowedFd<'_>) -> io::Result<String> {
    let mut names = names(directory, JOURNAL)?;
    names.sort();
    let mut summary = String::from("all is on the disk\n");
    for name in names {
        let length = statat(directory, name.as_str(), AtFlags::empty())?.st_size;
        summary += &format!("{name} {length}\n");
    }
    Ok(summary)
}

/// Whether the marker file has a valid clean-shutdown record. Erases the record, so that it counts for one
/// start only.
fn was_flushed(directory: BorrowedFd<'_>, mut file: &File) -> io::Result<bool> {
    let mut summary = String::new();
    file.read_to_string(&mut summary)?;
    if summary.is_empty() {
        return Ok(false);
    }
    let is_current = summary == journal_summary(directory)?;
    file.set_len(0)?;
    file.sync_all()?;
    Ok(is_current)
}

fn markers(directory: BorrowedFd<'_>) -> io::Result<Vec<String>> {
    names(directory, PREFIX)
}

fn names(directory: BorrowedFd<'_>, prefix: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with(prefix) {
            names.push(name);
        }
    }
    Ok(names)
}

fn read_marker(directory: BorrowedFd<'_>) -> io::Result<MarkerState> {
    match statat(directory, IDENTITY, AtFlags::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(MarkerState::Blank),
        other => other?,
    };
    let markers = markers(directory)?;
    let [marker_name] = markers.as_slice() else {
        return Ok(if markers.is_empty() { MarkerState::Unmarked } else { MarkerState::Lost });
    };
    let Ok(id) = u64::from_str_radix(&marker_name[PREFIX.len()..], 16) else { return Ok(MarkerState::Lost) };
    let open = |access| {
        openat(directory, marker_name.as_str(), access | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    };
    let (file, was_flushed) = match open(OFlags::RDWR) {
        // A file system that has become read-only still has its page cache.
        Err(rustix::io::Errno::ROFS) => (File::from(open(OFlags::RDONLY)?), false),
        file => {
            let file = File::from(file?);
            let was_flushed = was_flushed(directory, &file)?;
            (file, was_flushed)
        }
    };
    let is_intact = was_flushed || hint::is_set(file.as_fd())?;
    Ok(if is_intact { MarkerState::Intact(id, file) } else { MarkerState::Lost })
}

/// Sets the cache id of the directory `directory`. The file name is durable before any write is acknowledged
/// under that id, so that a disk that is pulled out cannot return without a marker file.
fn mark(directory: BorrowedFd<'_>, id: u64) -> io::Result<File> {
    let name = format!("{PREFIX}{id:016x}");
    let old = markers(directory)?;
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    if let Some(first) = old.first() {
        // Reuse the file: on a full disk, a rename can succeed where creating a file would fail.
        renameat(directory, first.as_str(), directory, name.as_str())?;
    }
    let file =
        File::from(openat(directory, name.as_str(), flags | OFlags::CREATE, Mode::from_raw_mode(0o644))?);
    for other in old.iter().skip(1).filter(|other| **other != name) {
        unlinkat(directory, other.as_str(), AtFlags::empty())?;
    }
    fsync(directory)?;
    Ok(file)
}

/// Access to the write-life hint of a file's inode.
pub(crate) mod hint {
    use super::{AsRawFd, BorrowedFd, io};

    // linux/fcntl.h; the libc crate lacks them.
    const F_GET_RW_HINT: libc::c_int = 1024 + 11;
    const F_SET_RW_HINT: libc::c_int = 1024 + 12;
    /// `RWH_WRITE_LIFE_NONE`; a new inode has 0, `RWH_WRITE_LIFE_NOT_SET`.
    const NONE: u64 = 1;
    const NOT_SET: u64 = 0;

    pub(crate) fn is_set(file: BorrowedFd<'_>) -> io::Result<bool> {
        Ok(call(file, F_GET_RW_HINT, 0)? == NONE)
    }

    pub(crate) fn set(file: BorrowedFd<'_>) -> io::Result<()> {
        call(file, F_SET_RW_HINT, NONE)?;
        if is_set(file)? {
            Ok(())
        } else {
            Err(io::Error::other("the file system does not keep the write hint"))
        }
    }

    pub(super) fn clear(file: BorrowedFd<'_>) -> io::Result<()> {
        call(file, F_SET_RW_HINT, NOT_SET).map(drop)
    }

    fn call(file: BorrowedFd<'_>, command: libc::c_int, mut hint: u64) -> io::Result<u64> {
        // SAFETY: both commands take a pointer to one u64, which is read or written during the call only.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut hint) };
        if result == -1 { Err(io::Error::last_os_error()) } else { Ok(hint) }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Creates a formatted volume or a blank directory.
    fn volume(formatted: bool) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        if formatted {
            std::fs::write(directory.path().join(IDENTITY), "").unwrap();
        }
        directory
    }

    fn boot(volumes: &[&tempfile::TempDir]) -> BootId {
        let open: Vec<File> = volumes.iter().map(|volume| File::open(volume.path()).unwrap()).collect();
        PageCache::of_directories(&open.iter().map(AsFd::as_fd).collect::<Vec<_>>()).boot()
    }

    fn marker_path(volume: &Path) -> std::path::PathBuf {
        let markers = markers(File::open(volume).unwrap().as_fd()).unwrap();
        assert_eq!(markers.len(), 1, "{markers:?}");
        volume.join(&markers[0])
    }

    /// Gives the marker file a new inode, as a remount would.
    fn simulate_remount(volume: &tempfile::TempDir) {
        let mark = marker_path(volume.path());
        let copy = volume.path().join("copy");
        std::fs::copy(&mark, &copy).unwrap();
        std::fs::rename(&copy, &mark).unwrap();
    }

    #[test]
    fn cache_id_survives_a_restart_but_not_a_remount() {
        let a = volume(true);
        let b = volume(false);
        let first = boot(&[&a, &b]);
        std::fs::write(b.path().join(IDENTITY), "").unwrap();
        assert_eq!(boot(&[&a, &b]), first);
        assert_eq!(boot(&[&b, &a]), first);
        // One volume is removed, and comes back.
        assert_eq!(boot(&[&a]), first);
        assert_eq!(boot(&[&a, &b]), first);
        simulate_remount(&b);
        let second = boot(&[&a, &b]);
        assert_ne!(second, first);
        assert_eq!(boot(&[&a, &b]), second);
        assert_eq!(boot(&[&a]), second);
        simulate_remount(&a);
        assert!(![first, second].contains(&boot(&[&a])));
        // `b` is unchanged, but the two volumes no longer share a cache id.
        assert!(![first, second].contains(&boot(&[&a, &b])));
    }

    #[test]
    fn cache_id_survives_one_remount_after_a_clean_shutdown() {
        let a = volume(true);
        let b = volume(true);
        let journal =
            |volume: &tempfile::TempDir, number: u8| volume.path().join(format!("{JOURNAL}{number}"));
        let shut_down = |cache: PageCache| {
            let machine = async { End::Halted { reason: String::new(), failed: false } };
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(cache.hold_until(machine, Arc::default(), Vec::new()));
        };
        let open = || {
            let open = [&a, &b].map(|volume| File::open(volume.path()).unwrap());
            PageCache::of_directories(&open.each_ref().map(AsFd::as_fd))
        };
        std::fs::write(journal(&a, 1), "").unwrap();
        let first = open();
        let id = first.boot();
        shut_down(first);
        [&a, &b].into_iter().for_each(simulate_remount);
        let second = open();
        assert_eq!(second.boot(), id);
        // The clean shutdown counted for one start; new writes depend on the page cache again.
        drop(second);
        simulate_remount(&a);
        let third = open();
        assert_ne!(third.boot(), id);
        let id = third.boot();
        shut_down(third);
        // An earlier release, which ignores the clean-shutdown record, has run since.
        std::fs::rename(journal(&a, 1), journal(&a, 2)).unwrap();
        simulate_remount(&a);
        assert_ne!(open().boot(), id);
    }

    #[test]
    fn unmarked_volume_uses_the_kernel_boot_id_until_remounted() {
        let volume = volume(true);
        let kernel = BootId(kernel_boot().expect("Linux has a boot id"));
        assert_eq!(boot(&[&volume]), kernel);
        assert_eq!(boot(&[&volume]), kernel);
        simulate_remount(&volume);
        assert_ne!(boot(&[&volume]), kernel);
        marker_path(volume.path());
    }

    #[test]
    fn kernel_releases_are_parsed_with_any_suffix() {
        let releases = ["4.18.0-553.el8", "5.7.19", "5.8-rc1", "5.10.0-28-amd64", "6.1"];
        assert_eq!(releases.map(kernel_version), [(4, 18), (5, 7), (5, 8), (5, 10), (6, 1)]);
    }

    #[test]
    fn copied_or_duplicate_marker_gives_a_new_cache_id() {
        let old = volume(true);
        let new = volume(true);
        let first = boot(&[&old]);
        let mark = marker_path(old.path());
        std::fs::copy(&mark, new.path().join(mark.file_name().unwrap())).unwrap();
        assert_ne!(boot(&[&new]), first);
        std::fs::write(old.path().join(format!("{PREFIX}0")), "").unwrap();
        assert_ne!(boot(&[&old]), first);
        marker_path(old.path());
    }
}
