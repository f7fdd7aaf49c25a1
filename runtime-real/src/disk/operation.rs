//! Executes one disk operation with system calls on the calling thread.

use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use cairn_core::disk::{DiskError, DiskHint, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use cairn_core::payload::Payload;
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, StatVfsMountFlags, fstatvfs, mkdirat, renameat, statat, unlinkat,
};
use rustix::io::{Errno, retry_on_intr};

use super::buffered;
use super::files::{Files, checked_path};
use cairn_node::buffer::Pool;

/// The range of the backoff between retries when descriptors or memory run out.
const PAUSES: RangeInclusive<Duration> = Duration::from_millis(5)..=Duration::from_secs(1);

/// Executes an operation, and retries for as long as descriptors or memory are short. A shortage is not a
/// disk fault and says nothing about the data, so the state machine sees only a slow disk. `is_closed` ends
/// the retries at shutdown.
pub(crate) fn execute(
    files: &Files,
    pool: &Arc<Pool>,
    request: &DiskRequest,
    hint: DiskHint,
    is_closed: impl Fn() -> bool,
) -> DiskResult {
    let mut pause = *PAUSES.start();
    loop {
        match attempt_if_unlocked(files, pool, request, hint) {
            Err(error) if is_shortage(&error) && !is_closed() => {
                files.close_cached();
                if pause == *PAUSES.end() {
                    tracing::warn!("{}: {error}; trying again", files.directory().path().display());
                }
                std::thread::sleep(pause);
                pause = (pause * 2).min(*PAUSES.end());
            }
            Err(error) if is_missing_key(&error) && files.directory().key().is_some() => {
                return Err(DiskError::Locked);
            }
            outcome => {
                return outcome.map_err(|error| match error.kind() {
                    // These errors also occur if the data directory itself was removed.
                    io::ErrorKind::NotFound | io::ErrorKind::Other => match files.directory().check() {
                        Err(gone) => DiskError::Gone(gone.to_string()),
                        Ok(()) => classify(&error),
                    },
                    _ => classify(&error),
                });
            }
        }
    }
}

/// Whether the error is a temporary shortage of a resource.
fn is_shortage(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS | Errno::AGAIN))
}

/// Makes a sync error non-retryable. A second sync would succeed, although the data that the first could not
/// write is lost.
fn non_retryable(error: io::Error) -> io::Error {
    if is_shortage(&error) { io::Error::other(error.to_string()) } else { error }
}

fn is_missing_key(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::NOKEY)
}

/// Runs an operation, and fails with `ENOKEY` if a missing key may have falsified its result. Without the key,
/// the kernel lists encoded names, and reports that the real ones do not exist.
fn attempt_if_unlocked(
    files: &Files,
    pool: &Arc<Pool>,
    request: &DiskRequest,
    hint: DiskHint,
) -> io::Result<DiskOk> {
    let check_key =
        || if files.directory().is_locked() { Err(io::Error::from(Errno::NOKEY)) } else { Ok(()) };
    let is_not_found = |outcome: &io::Result<DiskOk>| {
        outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    if matches!(request, DiskRequest::List(_) | DiskRequest::Space { .. }) {
        check_key()?;
    }
    let mut outcome = attempt_and_record(files, pool, request, hint);
    if is_not_found(&outcome) && files.directory().key().is_some() {
        // The key may have returned since the first attempt, which has had no effect.
        check_key()?;
        outcome = attempt_and_record(files, pool, request, hint);
    }
    if is_not_found(&outcome) || matches!(request, DiskRequest::List(_)) {
        check_key()?;
    }
    outcome
}

/// Runs an operation once, and records what a later comparison with the directory must find.
fn attempt_and_record(
    files: &Files,
    pool: &Arc<Pool>,
    request: &DiskRequest,
    hint: DiskHint,
) -> io::Result<DiskOk> {
    let held = files.directory().held();
    let _permit = held.admit(request)?;
    if let DiskRequest::Write { path, .. } | DiskRequest::Truncate { path, .. } = request {
        files.check_not_truncated(&path.name)?;
    }
    let outcome = attempt(files, pool, request, hint);
    held.record(request, &outcome);
    match (request, &outcome) {
        (DiskRequest::Write { path, offset, data, .. }, Ok(_)) => {
            let length: usize = data.iter().map(|bytes| bytes.len()).sum();
            files.on_written(&path.name, offset + length as u64, false);
        }
        (DiskRequest::Truncate { path, length }, Ok(_)) => files.on_written(&path.name, *length, true),
        _ => {}
    }
    outcome
}

fn attempt(files: &Files, pool: &Arc<Pool>, request: &DiskRequest, hint: DiskHint) -> io::Result<DiskOk> {
    match request {
        DiskRequest::MakeDir(path) => make_dir(files, &path.name).map(done),
        DiskRequest::List(path) => list(files, path),
        DiskRequest::DirectoryStamp(path) => stamp(files, path),
        DiskRequest::Read { path, offset, length } => read(files, pool, path, *offset, *length, hint),
        DiskRequest::Write { path, offset, data, create } => {
            let file = files.open(&path.name, *create)?;
            if hint == DiskHint::Growing {
                files.direct().preallocate(&file, *offset, data);
            }
            if hint.is_uncached() {
                files.direct().write(&path.name, &file, *offset, data, pool).map(done)
            } else {
                buffered::write(&file, *offset, data).map(done)
            }
        }
        DiskRequest::Sync(path) => {
            let file = files.open_existing(&path.name)?;
            file.sync_data().map_err(non_retryable).map(done)
        }
        DiskRequest::Truncate { path, length } => {
            files.open(&path.name, false).and_then(|file| file.set_len(*length)).map(done)
        }
        DiskRequest::Rename { from, to } if from.volume != to.volume => {
            Err(io::Error::new(io::ErrorKind::InvalidInput, "rename between data directories"))
        }
        DiskRequest::Rename { from, to } => files.changing(&[&from.name, &to.name], || {
            let root = files.directory().fd();
            renameat(root, checked_path(&from.name)?, root, checked_path(&to.name)?)?;
            Ok(DiskOk::Done)
        }),
        DiskRequest::Remove(path) => files.changing(&[&path.name], || {
            unlinkat(files.directory().fd(), checked_path(&path.name)?, AtFlags::empty())?;
            Ok(DiskOk::Done)
        }),
        DiskRequest::SyncDir(path) => {
            files.open_directory(&path.name)?.sync_all().map_err(non_retryable).map(done)
        }
        DiskRequest::SyncAll { .. } => {
            rustix::fs::syncfs(files.directory().fd()).map_err(|error| non_retryable(error.into())).map(done)
        }
        DiskRequest::Space { .. } => space(files),
    }
}

fn done(_: ()) -> DiskOk {
    DiskOk::Done
}

/// Creates a directory and its missing parents, but never the data directory itself.
fn make_dir(files: &Files, name: &str) -> io::Result<()> {
    let root = files.directory().fd();
    let path = checked_path(name)?;
    let parents: Vec<_> = path.ancestors().skip(1).filter(|path| !path.as_os_str().is_empty()).collect();
    for path in parents.into_iter().rev().chain([path]) {
        match mkdirat(root, path, Mode::from_raw_mode(0o777)) {
            Ok(()) => {}
            Err(Errno::EXIST)
                if FileType::from_raw_mode(statat(root, path, AtFlags::empty())?.st_mode).is_dir() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn list(files: &Files, path: &DiskPath) -> io::Result<DiskOk> {
    let directory = files.open_directory(&path.name)?;
    let mut entries = Vec::new();
    for entry in Dir::read_from(&directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let stat = match statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => stat,
            Err(Errno::NOENT) => continue, // removed meanwhile
            Err(error) => return Err(error.into()),
        };
        let directory = FileType::from_raw_mode(stat.st_mode).is_dir();
        let length = if directory { 0 } else { stat.st_size.unsigned_abs() };
        entries.push(Entry { name: name.to_string_lossy().into_owned(), length, directory });
    }
    Ok(DiskOk::Entries(entries))
}

/// Returns a directory's ctime, which, unlike its mtime, no tool can set back. Returns none if it is recent:
/// timestamps have the granularity of a kernel tick, so another change could get the same one.
fn stamp(files: &Files, path: &DiskPath) -> io::Result<DiskOk> {
    let stat = files.open_directory(&path.name)?.metadata()?;
    let changed = Duration::new(stat.ctime().unsigned_abs(), stat.ctime_nsec().unsigned_abs() as u32);
    let is_settled = UNIX_EPOCH
        .elapsed()
        .is_ok_and(|now| now.checked_sub(changed).is_some_and(|age| age > Duration::from_secs(2)));
    Ok(DiskOk::DirectoryStamp(is_settled.then_some(changed.as_nanos() as u64)))
}

fn read(
    files: &Files,
    pool: &Arc<Pool>,
    path: &DiskPath,
    offset: u64,
    length: u32,
    hint: DiskHint,
) -> io::Result<DiskOk> {
    let file = files.open_existing(&path.name)?;
    let mut buffer = pool.take(length as usize);
    let direct = files.direct().read(&path.name, &file, offset, buffer.space(), hint)?;
    let buffered_bytes = buffered::read(&file, offset + direct as u64, &mut buffer.space()[direct..])?;
    buffer.truncate(direct + buffered_bytes);
    Ok(DiskOk::Data(Payload::new(offset, buffer.freeze(()))))
}

fn space(files: &Files) -> io::Result<DiskOk> {
    files.directory().check()?;
    files.close_stale();
    let stat = retry_on_intr(|| fstatvfs(files.directory().fd()))?;
    if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(Errno::ROFS.into());
    }
    // File systems that allocate inodes on demand report a total of 0.
    let files = if stat.f_files == 0 { u64::MAX } else { stat.f_favail };
    // Like `df`'s percentage, the capacity excludes reserved blocks, which would otherwise count as used.
    let blocks = stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail);
    Ok(DiskOk::Space { total: blocks * stat.f_frsize, free: stat.f_bavail * stat.f_frsize, files })
}

fn classify(error: &io::Error) -> DiskError {
    match error.kind() {
        io::ErrorKind::NotFound => DiskError::NotFound,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            DiskError::NoSpace
        }
        io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
            DiskError::ReadOnly(error.to_string())
        }
        _ => DiskError::Io(error.to_string()),
    }
}
