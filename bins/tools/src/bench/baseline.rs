//! Baselines for `cairn bench`: minimal programs that move the same bytes on this machine without Cairn.

use std::fs::File;
use std::io::{ErrorKind, IoSlice, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Result, anyhow};
use cairn_core::rng::Rng;
use cairn_node::buffer::Pool;
use rustix::fs::OFlags;

use super::run::Limit;
use super::work::{PATTERN, SMALL_BYTES, pieces};

const BUFFER_BYTES: usize = 1024 * 1024;
/// The size of one direct write.
const DIRECT_BYTES: usize = 8 * BUFFER_BYTES;
/// The alignment of the lengths of direct writes.
const ALIGNMENT: usize = 4096;
/// The length of the file that [`small_reads`] reads.
const SMALL_READS_BYTES: u64 = 16 << 20;

/// Returns the total bytes per second with which the disk stores `files` new files of up to `bytes` each,
/// written concurrently and fdatasynced at the end. Also returns whether the file system supports direct I/O;
/// if not, the writes go through the page cache.
pub(super) fn disk(dir: &Path, bytes: u64, files: u32, limit: Limit) -> Result<(f64, bool)> {
    std::fs::create_dir_all(dir)?;
    // The chunkservers' buffers: aligned, and in huge pages, which some disks write twice as fast.
    let pool = Arc::new(Pool::default());
    let new_buffer = |_| {
        let mut buffer = pool.take(BUFFER_BYTES);
        buffer.space().copy_from_slice(&PATTERN);
        buffer.freeze(())
    };
    let buffers: Vec<bytes::Bytes> = (0..DIRECT_BYTES / BUFFER_BYTES).map(new_buffer).collect();
    let path = |number: u32| dir.join(format!("direct-{number}"));
    let measure = |flags: OFlags| {
        let timer = limit.start();
        let total = AtomicU64::new(0);
        in_threads(files, |number| {
            let mut options = File::options();
            options.write(true).create(true).truncate(true).custom_flags(flags.bits() as i32);
            let mut file = options.open(path(number))?;
            let mut written = 0;
            while written < bytes && timer.allows_more(written) {
                let length =
                    ((bytes - written).min(DIRECT_BYTES as u64) as usize).next_multiple_of(ALIGNMENT);
                let mut slices = Vec::new();
                for (buffer, offset) in buffers.iter().zip((0..length).step_by(BUFFER_BYTES)) {
                    slices.push(IoSlice::new(&buffer[..BUFFER_BYTES.min(length - offset)]));
                }
                let accepted = file.write_vectored(&slices)?;
                anyhow::ensure!(accepted > 0, "the disk accepts no data");
                written += accepted as u64;
            }
            total.fetch_add(written, Ordering::Relaxed);
            Ok(file.sync_data()?)
        })?;
        anyhow::Ok(timer.rate(total.into_inner()))
    };
    let is_unsupported = |error: &anyhow::Error| {
        error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::InvalidInput)
    };
    let measured = match measure(OFlags::DIRECT) {
        Err(error) if is_unsupported(&error) => (measure(OFlags::empty())?, false),
        rate => (rate?, true),
    };
    (0..files).try_for_each(|number| std::fs::remove_file(path(number)))?;
    Ok(measured)
}

/// Returns the reads per second when `readers` connections on loopback each request 4 KiB at a time from
/// random places of a file in the page cache.
pub(super) fn small_reads(dir: &Path, count: u32, readers: u32, limit: Limit) -> Result<f64> {
    let path = stream_file(dir, SMALL_READS_BYTES)?;
    let file = File::open(&path)?;
    std::fs::remove_file(path)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut pairs = Vec::new();
    for _ in 0..readers {
        let client = connect(listener.local_addr()?.port())?;
        let (server, _) = listener.accept()?;
        server.set_nodelay(true)?;
        pairs.push([client, server]);
    }
    let serve = |mut stream: &TcpStream| {
        let mut offset = [0; 8];
        let mut block = [0; SMALL_BYTES];
        while stream.read_exact(&mut offset).is_ok() {
            file.read_exact_at(&mut block, u64::from_le_bytes(offset))?;
            stream.write_all(&block)?;
        }
        Ok(())
    };
    let timer = limit.start();
    let next = AtomicU64::new(0);
    let completed = AtomicU64::new(0);
    let request = |mut stream: &TcpStream| loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= u64::from(count) || !timer.allows_more(number) {
            return Ok(());
        }
        let offset = Rng::new(number).below(SMALL_READS_BYTES / SMALL_BYTES as u64) * SMALL_BYTES as u64;
        stream.write_all(&offset.to_le_bytes())?;
        stream.read_exact(&mut [0; SMALL_BYTES])?;
        completed.fetch_add(1, Ordering::Relaxed);
    };
    in_threads(2 * readers, |number| {
        let stream = &pairs[number as usize / 2][number as usize % 2];
        let result: Result<()> = if number.is_multiple_of(2) { request(stream) } else { serve(stream) };
        // Ends the thread at the other end.
        let _ = stream.shutdown(std::net::Shutdown::Both);
        result
    })?;
    Ok(timer.rate(completed.into_inner()))
}

/// Runs `work` once in each of `count` threads, and returns the first error.
pub(super) fn in_threads(count: u32, work: impl Fn(u32) -> Result<()> + Sync) -> Result<()> {
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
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
        let mut buffer = vec![0; BUFFER_BYTES];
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
    let mut buffer = vec![0; BUFFER_BYTES];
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
pub(super) fn small_files(dir: &Path, count: u32, bytes: usize, limit: Limit) -> Result<f64> {
    let dirs: Vec<_> = (0..3).map(|i| dir.join(format!("small-{i}"))).collect();
    for dir in &dirs {
        std::fs::create_dir_all(dir)?;
    }
    let data = vec![7; bytes];
    let timer = limit.start();
    let mut created = 0;
    while created < u64::from(count) && timer.allows_more(created) {
        created += 1;
        for dir in &dirs {
            let temporary = dir.join("temporary");
            let mut file = File::create(&temporary)?;
            file.write_all(&data)?;
            file.sync_data()?;
            std::fs::rename(&temporary, dir.join(created.to_string()))?;
            File::open(dir)?.sync_all()?;
        }
    }
    let rate = timer.rate(created);
    for dir in &dirs {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(rate)
}

/// Returns the writes per second when `bytes` are written at each of `offsets` in three files of `length`
/// bytes. Each file is fdatasynced once, at the end.
pub(super) fn random_writes(dir: &Path, length: u64, offsets: &[u64], bytes: usize) -> Result<f64> {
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
    Ok(pieces(bytes).try_for_each(|buffer| to.write_all(&buffer))?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn baselines_return_positive_results_and_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let limit = super::Limit::NONE;
        assert!(super::disk(dir.path(), 3_000_001, 3, limit).unwrap().0 > 0.0);
        assert!(super::small_reads(dir.path(), 10, 3, limit).unwrap() > 0.0);
        let file = super::stream_file(dir.path(), 3_000_000).unwrap();
        assert!(super::stream(&file, 3_000_000).unwrap() > 0.0);
        std::fs::remove_file(file).unwrap();
        assert!(super::small_files(dir.path(), 3, 100, limit).unwrap() > 0.0);
        assert!(super::random_writes(dir.path(), 300, &[200, 0], 100).unwrap() > 0.0);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
