//! Repeats one kind of system call in a directory and times it.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use rustix::fs::{Advice, fadvise};

use crate::bench::args::Call;
use crate::bench::measurement::Measurement;
use crate::bench::work::{CONCURRENCY, PATTERN, SMALL_BYTES};

const BUFFER_BYTES: usize = 1 << 20;
/// Number of `stat` calls per file.
const STATS_PER_FILE: u64 = 10;

impl Call {
    pub(super) fn argument(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(super) fn measurement(self, value: f64) -> Measurement {
        let (id, name, unit) = match self {
            Call::Write => ("write_fsync", "write a large file, and fsync".into(), "B/s"),
            Call::Read => ("hot_read", "hot read of it, bypassing the mount's page cache".into(), "B/s"),
            Call::Create => {
                ("create_concurrent", format!("create 4 KiB files, {CONCURRENCY} at once"), "files/s")
            }
            Call::CreateSynced => ("create_fsync_concurrent", "the same, with fsync".into(), "files/s"),
            Call::Stat => ("stat_concurrent", format!("stat, {CONCURRENCY} at once"), "files/s"),
            Call::Mkdir => ("mkdir_concurrent", format!("make directories, {CONCURRENCY} at once"), "dirs/s"),
        };
        Measurement { id: id.into(), name, value, unit, baseline_value: None }
    }

    /// Returns the units of work performed for `amount` bytes, files or directories.
    pub(super) fn work_units(self, amount: u64) -> u64 {
        if self == Call::Stat { amount * STATS_PER_FILE } else { amount }
    }

    /// Runs the operation in `dir` and returns the elapsed time.
    pub(in crate::bench) fn run(self, dir: &Path, amount: u64) -> Result<Duration> {
        let large = dir.join("large");
        let path_of = |kind: &str, number: u64| dir.join(format!("{kind}{number}"));
        fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        if self == Call::Read {
            fadvise(File::open(&large)?, 0, None, Advice::DontNeed)?;
        }
        let buffer = &*PATTERN;
        let small = &buffer[..SMALL_BYTES];
        let started = Instant::now();
        let result = match self {
            Call::Write => write(&large, buffer, amount, true),
            Call::Read => read(&large, amount),
            Call::Create => {
                in_parallel(amount, |number| write(&path_of("f", number), small, SMALL_BYTES as u64, false))
            }
            Call::CreateSynced => {
                in_parallel(amount, |number| write(&path_of("s", number), small, SMALL_BYTES as u64, true))
            }
            Call::Stat => in_parallel(self.work_units(amount), |index| {
                fs::metadata(path_of("f", index % amount)).map(drop)
            }),
            Call::Mkdir => in_parallel(amount, |number| fs::create_dir(path_of("d", number))),
        };
        result.with_context(|| dir.display().to_string())?;
        Ok(started.elapsed())
    }
}

fn write(path: &Path, buffer: &[u8], length: u64, is_synced: bool) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    for offset in (0..length).step_by(buffer.len()) {
        file.write_all(&buffer[..buffer.len().min((length - offset) as usize)])?;
    }
    if is_synced {
        file.sync_all()?;
    }
    // Close explicitly: dropping the file would hide an error.
    Ok(nix::unistd::close(file)?)
}

fn read(path: &Path, length: u64) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    (0..length)
        .step_by(BUFFER_BYTES)
        .try_for_each(|offset| file.read_exact(&mut buffer[..BUFFER_BYTES.min((length - offset) as usize)]))
}

fn in_parallel(count: u64, work: impl Fn(u64) -> io::Result<()> + Sync) -> io::Result<()> {
    std::thread::scope(|scope| {
        let work = &work;
        let step = CONCURRENCY as usize;
        let start = |first| scope.spawn(move || (first..count).step_by(step).try_for_each(work));
        let threads: Vec<_> = (0..u64::from(CONCURRENCY)).map(start).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
