//! Writes dumps into a data directory, and removes old ones. Their names begin with that of the identity
//! file, because every release accepts such names even in a directory that is not formatted yet.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{AtFlags, Dir, Mode, OFlags, openat, unlinkat};

use super::timeout::run_with_timeout;
use crate::directory::DataDir;

/// The number of dumps in a directory.
pub(super) const MAX_DUMPS: usize = 8;
pub(super) const MAX_AGE_MS: u64 = 30 * 24 * 60 * 60 * 1_000;
/// A directory that takes longer counts as hung.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes `text` to the first directory that accepts it, and logs the outcome.
pub(super) fn write(directories: &[Arc<DataDir>], text: String) {
    let text = Arc::new(text);
    for directory in directories {
        match write_with_timeout(directory.clone(), text.clone()) {
            Ok(path) => {
                return tracing::warn!(
                    "dumped the latest inputs to {}; attach it to a bug report",
                    path.display()
                );
            }
            Err(error) => {
                tracing::warn!("the latest inputs can't be dumped to {}: {error}", directory.path().display())
            }
        }
    }
}

fn write_with_timeout(directory: Arc<DataDir>, text: Arc<String>) -> io::Result<PathBuf> {
    run_with_timeout("dump", WRITE_TIMEOUT, move || {
        cairn_node::console::ignore_file_size_limit();
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        write_to(&directory, &text, now_ms)
    })?
}

pub(super) fn write_to(directory: &DataDir, text: &str, now_ms: u64) -> io::Result<PathBuf> {
    // Removing first frees space, and spares the new dump even if the clock was set back.
    remove_old(directory, now_ms)?;
    let name = name(directory, now_ms);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(directory.fd(), &name, flags, Mode::RUSR | Mode::WUSR)?);
    file.write_all(text.as_bytes()).inspect_err(|_| remove(directory, now_ms))?;
    Ok(directory.path().join(name))
}

fn name(directory: &DataDir, at_ms: u64) -> String {
    format!("{}-dump-{at_ms}.txt", directory.kind().identity())
}

/// Makes room for one dump. The oldest stays until it expires, because it has the cause of a crash loop.
fn remove_old(directory: &DataDir, now_ms: u64) -> io::Result<()> {
    let time_of = |entry: rustix::fs::DirEntry| {
        let found = entry.file_name().to_str().ok()?;
        let at_ms = found.rsplit_once('-')?.1.strip_suffix(".txt")?.parse().ok()?;
        (found == name(directory, at_ms)).then_some(at_ms)
    };
    let mut times: Vec<u64> =
        Dir::read_from(directory.fd())?.map_while(Result::ok).filter_map(time_of).collect();
    times.sort_unstable();
    let (expired, recent) =
        times.split_at(times.partition_point(|at_ms| *at_ms < now_ms.saturating_sub(MAX_AGE_MS)));
    let surplus = recent.iter().skip(1).take((recent.len() + 1).saturating_sub(MAX_DUMPS));
    expired.iter().chain(surplus).for_each(|at_ms| remove(directory, *at_ms));
    Ok(())
}

fn remove(directory: &DataDir, at_ms: u64) {
    // The next dump tries again.
    let _ = unlinkat(directory.fd(), name(directory, at_ms), AtFlags::empty());
}
