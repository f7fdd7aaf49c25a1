//! Baselines for `cairn bench`: minimal programs that move the same bytes on this machine without Cairn.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};

use super::work::pieces;

const BUFFER: usize = 1024 * 1024;

/// Returns the bytes per second of a plain TCP relay, client → A → B → C on loopback, in which each hop
/// writes a file. With `sync`, each file is fdatasynced at the end.
pub(super) fn relay(dir: &Path, bytes: u64, sync: bool) -> Result<f64> {
    std::fs::create_dir_all(dir)?;
    let mut hops = Vec::new();
    let mut next: Option<u16> = None;
    for name in ["relay-c", "relay-b", "relay-a"] {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let file = File::create(dir.join(name))?;
        let onward = next.replace(port);
        hops.push(thread::spawn(move || hop(&listener, file, onward, sync)));
    }
    let started = Instant::now();
    let port = next.context("the relay has no hops")?;
    let mut first = connect(port)?;
    write_pattern(&mut first, bytes)?;
    first.shutdown(std::net::Shutdown::Write)?;
    let mut done = [0];
    first.read_exact(&mut done)?;
    let seconds = started.elapsed().as_secs_f64();
    for hop in hops {
        hop.join().map_err(|_| anyhow!("relay thread panicked"))??;
    }
    for name in ["relay-a", "relay-b", "relay-c"] {
        std::fs::remove_file(dir.join(name))?;
    }
    Ok(bytes as f64 / seconds)
}

fn hop(listener: &TcpListener, mut file: File, onward: Option<u16>, sync: bool) -> Result<()> {
    let (mut from, _) = listener.accept()?;
    let mut to = onward.map(connect).transpose()?;
    let mut buffer = vec![0; BUFFER];
    loop {
        let read = from.read(&mut buffer)?;
        if read == 0 {
            break;
        }
        if let Some(to) = &mut to {
            to.write_all(&buffer[..read])?;
        }
        file.write_all(&buffer[..read])?;
    }
    if sync {
        file.sync_data()?;
    }
    if let Some(to) = &mut to {
        to.shutdown(std::net::Shutdown::Write)?;
        to.read_exact(&mut [0])?;
    }
    from.write_all(&[1])?;
    Ok(())
}

/// Returns the bytes per second of a plain TCP stream on loopback that sends a file from the page cache with
/// read and write.
pub(super) fn stream(path: &Path, bytes: u64) -> Result<f64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    let source = path.to_path_buf();
    let server = thread::spawn(move || -> Result<()> {
        let (mut to, _) = listener.accept()?;
        let mut file = File::open(source)?;
        let mut buffer = vec![0; BUFFER];
        loop {
            let read = file.read(&mut buffer)?;
            if read == 0 {
                return Ok(());
            }
            to.write_all(&buffer[..read])?;
        }
    });
    let mut from = connect(port)?;
    let started = Instant::now();
    let mut buffer = vec![0; BUFFER];
    let mut total = 0;
    loop {
        let read = from.read(&mut buffer)?;
        if read == 0 {
            break;
        }
        total += read as u64;
    }
    let seconds = started.elapsed().as_secs_f64();
    server.join().map_err(|_| anyhow!("stream thread panicked"))??;
    anyhow::ensure!(total == bytes, "stream carried {total} of {bytes} bytes");
    Ok(bytes as f64 / seconds)
}

/// Creates the file that [`stream`] reads.
pub(super) fn stream_file(dir: &Path, bytes: u64) -> Result<PathBuf> {
    std::fs::create_dir_all(dir)?;
    let path = dir.join("stream");
    let mut file = File::create(&path)?;
    write_pattern(&mut file, bytes)?;
    Ok(path)
}

/// Returns the small files created per second. Each is written under a temporary name, synced and renamed,
/// and its directory is synced, once for each of three replicas.
pub(super) fn small_files(dir: &Path, count: u32, bytes: usize) -> Result<f64> {
    let dirs: Vec<_> = (0..3).map(|i| dir.join(format!("small-{i}"))).collect();
    for dir in &dirs {
        std::fs::create_dir_all(dir)?;
    }
    let data = vec![7; bytes];
    let started = Instant::now();
    for i in 0..count {
        for dir in &dirs {
            let temporary = dir.join("temporary");
            let mut file = File::create(&temporary)?;
            file.write_all(&data)?;
            file.sync_data()?;
            std::fs::rename(&temporary, dir.join(format!("{i}")))?;
            File::open(dir)?.sync_all()?;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    for dir in &dirs {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(f64::from(count) / seconds)
}

/// Returns the writes per second when `bytes` are written at each of `offsets` in three files of `length`
/// bytes. Each file is fdatasynced once, at the end.
pub(super) fn scattered(dir: &Path, length: u64, offsets: &[u64], bytes: usize) -> Result<f64> {
    std::fs::create_dir_all(dir)?;
    let paths: Vec<_> = (0..3).map(|i| dir.join(format!("scattered-{i}"))).collect();
    let mut files = Vec::new();
    for path in &paths {
        let mut file = File::create(path)?;
        write_pattern(&mut file, length)?;
        file.sync_data()?;
        files.push(file);
    }
    let data = vec![7; bytes];
    let started = Instant::now();
    for file in &files {
        offsets.iter().try_for_each(|offset| file.write_all_at(&data, *offset))?;
        file.sync_data()?;
    }
    let seconds = started.elapsed().as_secs_f64();
    for path in &paths {
        std::fs::remove_file(path)?;
    }
    Ok(offsets.len() as f64 / seconds)
}

pub(super) fn connect(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn write_pattern(to: &mut impl Write, bytes: u64) -> Result<()> {
    Ok(pieces(bytes).try_for_each(|piece| to.write_all(&piece))?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn baselines_return_positive_results_and_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        assert!(super::relay(dir.path(), 3_000_000, true).unwrap() > 0.0);
        let file = super::stream_file(dir.path(), 3_000_000).unwrap();
        assert!(super::stream(&file, 3_000_000).unwrap() > 0.0);
        std::fs::remove_file(file).unwrap();
        assert!(super::small_files(dir.path(), 3, 100).unwrap() > 0.0);
        assert!(super::scattered(dir.path(), 300, &[200, 0], 100).unwrap() > 0.0);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
