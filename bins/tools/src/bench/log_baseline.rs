//! Baselines for durable appends of small records, without Cairn.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::baseline::connect;
use super::run::Limit;

/// Number of log files. Every record is written to each.
const LOGS: usize = 3;

/// Returns the records per second of group commit to [`LOGS`] files. Each file has its own thread, which does
/// one write and one fdatasync for all pending records. Each of `writers` has one record in flight, and sends
/// the next when all files have synced it.
pub(super) fn group_commit(dir: &Path, records: u64, bytes: usize, writers: u64) -> Result<f64> {
    std::fs::create_dir_all(dir)?;
    let commit = GroupCommit { records, writers, synced: Mutex::default(), changed: Condvar::new() };
    let started = Instant::now();
    thread::scope(|scope| {
        let commit = &commit;
        let log = |log: usize| {
            scope.spawn(move || {
                let written = commit.write(log, &dir.join(format!("log-{log}")), bytes);
                // Unblock the other threads if this one failed.
                commit.record_synced(log, records);
                written
            })
        };
        let logs: Vec<_> = (0..LOGS).map(log).collect();
        logs.into_iter().try_for_each(|log| log.join().map_err(|_| anyhow!("log thread panicked"))?)
    })?;
    let seconds = started.elapsed().as_secs_f64();
    for log in 0..LOGS {
        std::fs::remove_file(dir.join(format!("log-{log}")))?;
    }
    Ok(records as f64 / seconds)
}

/// State shared by the threads of [`group_commit`].
struct GroupCommit {
    records: u64,
    writers: u64,
    /// Number of durable records in each log.
    synced: Mutex<[u64; LOGS]>,
    changed: Condvar,
}

impl GroupCommit {
    fn write(&self, log: usize, path: &Path, bytes: usize) -> Result<()> {
        let mut file = File::create(path)?;
        let batch = vec![7; self.writers as usize * bytes];
        let mut written = 0;
        while written < self.records {
            let sent = self.wait_for_records(written);
            file.write_all(&batch[..(sent - written) as usize * bytes])?;
            file.sync_data()?;
            written = sent;
            self.record_synced(log, written);
        }
        Ok(())
    }

    /// Waits until the writers have sent more than `written` records, and returns the total sent.
    fn wait_for_records(&self, written: u64) -> u64 {
        let sent = |synced: &[u64; LOGS]| {
            let synced_everywhere = synced.iter().min().copied().unwrap_or(0);
            (synced_everywhere + self.writers).min(self.records)
        };
        let synced = self.synced.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_while(synced, |synced| sent(synced) <= written);
        sent(&waited.unwrap_or_else(PoisonError::into_inner))
    }

    fn record_synced(&self, log: usize, records: u64) {
        self.synced.lock().unwrap_or_else(PoisonError::into_inner)[log] = records;
        self.changed.notify_all();
    }
}

/// Returns the latencies of up to `count` records, each of which makes two TCP round trips on loopback and is
/// then written and fdatasynced once.
pub(super) fn sequential_syncs(
    dir: &Path,
    count: usize,
    bytes: usize,
    limit: Limit,
) -> Result<Vec<Duration>> {
    std::fs::create_dir_all(dir)?;
    let path = dir.join("alone");
    let mut file = File::create(&path)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    let echo = thread::spawn(move || -> Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut record = vec![0; bytes];
        while stream.read_exact(&mut record).is_ok() {
            stream.write_all(&record)?;
        }
        Ok(())
    });
    let mut stream = connect(port)?;
    let mut record = vec![7; bytes];
    let timer = limit.start();
    let mut times = Vec::new();
    while times.len() < count && timer.allows_more(times.len() as u64) {
        let started = Instant::now();
        for _ in 0..2 {
            stream.write_all(&record)?;
            stream.read_exact(&mut record)?;
        }
        file.write_all(&record)?;
        file.sync_data()?;
        times.push(started.elapsed());
    }
    drop(stream);
    echo.join().map_err(|_| anyhow!("echo thread panicked"))??;
    std::fs::remove_file(path)?;
    Ok(times)
}

#[cfg(test)]
mod tests {
    #[test]
    fn baselines_return_positive_results_and_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        assert!(super::group_commit(dir.path(), 1_001, 10, 64).unwrap() > 0.0);
        let times = super::sequential_syncs(dir.path(), 3, 10, super::Limit::NONE).unwrap();
        assert!(times.len() == 3 && times.iter().all(|time| !time.is_zero()));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
