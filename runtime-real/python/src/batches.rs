//! Operations on many files, which run concurrently.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use bytes::Bytes;
use cairn_client::{ClientError, Cluster, FileReader, MasterError};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::client::{Client, directory, prepared, through_links};
use crate::convert::{Failure, Path, borrowed, info};
use crate::memory::{new_bytes, read_into};
use crate::overwrite::NewFile;
use crate::process::Process;
use crate::writers::write_copy;

/// The number of small operations in flight.
const MAX_OPERATIONS: usize = 64;
/// The number of local files in flight. Each large one has its own window of data in memory.
const MAX_TRANSFERS: usize = 8;
const BLOCK_BYTES: usize = 1 << 20;
/// A range of this size has enough requests in flight to be read alone, and so directly into its result.
const LARGE_RANGE_BYTES: u64 = 32 << 20;

/// A file, and the start and end of a slice of it as in Python.
pub(crate) type Range = (Path, Option<i64>, Option<i64>);

type Job<'a> = (&'a Path, BoxFuture<'a, Result<(), Failure>>);

/// Runs all jobs, up to the first failure.
fn run_all(client: &Client, py: Python<'_>, limit: usize, jobs: Vec<Job<'_>>) -> PyResult<()> {
    let jobs: Vec<_> = jobs
        .into_iter()
        .map(|(path, job)| async move { job.await.map_err(|failure| (path, failure)) })
        .collect();
    let mut running = stream::iter(jobs).buffer_unordered(limit);
    let all = async move {
        while let Some(result) = running.next().await {
            result?;
        }
        Ok(())
    };
    client.connect(py)?.0.wait(py, all)?.map_err(|(path, failure): (&Path, Failure)| failure.raised(py, path))
}

/// Creates the directories above all paths, each once. Returns the paths without symbolic links among their
/// directories.
fn prepare_all<'a>(
    client: &Client,
    py: Python<'_>,
    paths: impl Iterator<Item = &'a Path>,
) -> PyResult<Vec<String>> {
    let (process, cluster) = client.connect(py)?;
    let mut parents = HashMap::<&str, String>::new();
    let mut real = Vec::new();
    for path in paths {
        let (parent, name) = path.0.rsplit_once('/').unwrap_or_default();
        if !parents.contains_key(parent) {
            let real_path = process
                .wait(py, prepared(&cluster, &path.0))?
                .map_err(|error| Failure::from(error).raised(py, path))?;
            parents.insert(parent, real_path[..real_path.len() - name.len()].into());
        }
        real.push(format!("{}{name}", parents[parent]));
    }
    Ok(real)
}

pub(crate) fn delete(client: &Client, py: Python<'_>, paths: &[Path], recursive: bool) -> PyResult<()> {
    let cluster = &client.connect(py)?.1;
    let mut jobs: Vec<Job<'_>> = Vec::new();
    for path in paths {
        let job = async move {
            Ok(through_links(cluster, &path.0, true, |path| cluster.delete(path, recursive))
                .await
                .map(drop)?)
        };
        jobs.push((path, Box::pin(job)));
    }
    run_all(client, py, MAX_OPERATIONS, jobs)
}

/// Returns the entries or the exception for each directory, whose path must have no symbolic links.
pub(crate) fn entries<'py>(
    client: &Client,
    py: Python<'py>,
    directories: &[Path],
) -> PyResult<Vec<Bound<'py, PyAny>>> {
    let (process, cluster) = client.connect(py)?;
    let jobs: Vec<_> = directories.iter().map(|path| cluster.list(&path.0).all()).collect();
    let listings: Vec<_> = process.wait(py, stream::iter(jobs).buffered(MAX_OPERATIONS).collect())?;
    let mut results = Vec::new();
    for (path, listing) in directories.iter().zip(listings) {
        results.push(match listing {
            Ok(entries) => {
                let infos: PyResult<Vec<_>> = entries.iter().map(|entry| info(py, entry)).collect();
                PyList::new(py, infos?)?.into_any()
            }
            Err(error) => exception(py, error, path),
        });
    }
    Ok(results)
}

/// The requested slices of one file.
enum Slices {
    Read(Vec<Bytes>),
    /// A single large one, which has not been read yet.
    Large(Box<FileReader>, std::ops::Range<u64>),
}

async fn read_slices(
    cluster: &Cluster,
    path: &Path,
    slices: Vec<(Option<i64>, Option<i64>)>,
) -> cairn_client::Result<Slices> {
    let reader = through_links(cluster, &path.0, false, |path| cluster.open(path)).await?;
    if slices.iter().flat_map(|(start, end)| [*start, *end]).flatten().any(i64::is_negative) {
        // A negative index counts from the end of the file, which must be known.
        reader.exact_len()?;
    }
    let offset = |index: i64| u64::try_from(index).unwrap_or(reader.len().saturating_add_signed(index));
    let ranges: Vec<_> = slices
        .into_iter()
        .map(|(start, end)| start.map_or(0, offset)..end.map_or(reader.len(), offset))
        .collect();
    if let [range] = &ranges[..]
        && reader.len().min(range.end).saturating_sub(range.start) >= LARGE_RANGE_BYTES
    {
        let range = range.start..reader.len().min(range.end);
        return Ok(Slices::Large(Box::new(reader), range));
    }
    reader.read_ranges(&ranges).await.map(Slices::Read)
}

fn exception<'py>(py: Python<'py>, error: ClientError, path: &Path) -> Bound<'py, PyAny> {
    Failure::from(error).raised(py, path).into_value(py).into_bound(py).into_any()
}

/// Returns the bytes or the cluster's exception. Only an exception of Python's own is raised.
fn read_large<'py>(
    py: Python<'py>,
    process: &Process,
    path: &Path,
    reader: Box<FileReader>,
    range: std::ops::Range<u64>,
) -> PyResult<Bound<'py, PyAny>> {
    let mut failed = None;
    let bytes = new_bytes(py, (range.end - range.start) as usize, |target| {
        // The future owns the reader, which must not be dropped in the child of a fork.
        let read = async move { read_into(&reader, range.start, target).await };
        process
            .wait(py, read)?
            .map_err(|error| PyErr::from_value(failed.insert(exception(py, error, path)).clone()))
    });
    failed.map_or(bytes.map(Bound::into_any), Ok)
}

/// Returns the bytes or the exception for each range. Each file is opened once.
pub(crate) fn read_ranges<'py>(
    client: &Client,
    py: Python<'py>,
    ranges: &[Range],
) -> PyResult<Vec<Bound<'py, PyAny>>> {
    let (process, cluster) = client.connect(py)?;
    let mut files = Vec::<(&Path, Vec<usize>)>::new();
    let mut positions = HashMap::new();
    for (index, (path, ..)) in ranges.iter().enumerate() {
        let position = *positions.entry(path).or_insert(files.len());
        if position == files.len() {
            files.push((path, Vec::new()));
        }
        files[position].1.push(index);
    }
    let mut jobs: Vec<BoxFuture<'_, _>> = Vec::new();
    for (path, indexes) in files {
        let cluster = &cluster;
        let slices = indexes.iter().map(|index| (ranges[*index].1, ranges[*index].2)).collect();
        jobs.push(Box::pin(async move { (path, indexes, read_slices(cluster, path, slices).await) }));
    }
    let mut finished = stream::iter(jobs).buffer_unordered(MAX_OPERATIONS).ready_chunks(MAX_OPERATIONS);
    let mut results = vec![py.None().into_bound(py); ranges.len()];
    while let Some(batch) = process.wait(py, finished.next())? {
        for (path, indexes, read) in batch {
            match read {
                Ok(Slices::Read(parts)) => {
                    for (index, part) in indexes.into_iter().zip(parts) {
                        results[index] = PyBytes::new(py, &part).into_any();
                    }
                }
                Ok(Slices::Large(reader, range)) => {
                    results[indexes[0]] = read_large(py, process, path, reader, range)?;
                }
                Err(error) => {
                    indexes.into_iter().for_each(|index| results[index] = exception(py, error.clone(), path));
                }
            }
        }
        py.check_signals()?;
    }
    Ok(results)
}

pub(crate) fn write_files(
    client: &Client,
    py: Python<'_>,
    files: &[(Path, PyBuffer<u8>)],
    replace: bool,
) -> PyResult<()> {
    let cluster = &client.connect(py)?.1;
    let real = prepare_all(client, py, files.iter().map(|(path, _)| path))?;
    let mut jobs: Vec<Job<'_>> = Vec::new();
    for ((path, buffer), real) in files.iter().zip(real) {
        let bytes = borrowed(buffer)?;
        let job = async move {
            let mut file = NewFile::create(cluster, real, replace, 0o666).await?;
            write_copy(&mut file.writer, bytes).await?;
            Ok(file.close().await?)
        };
        jobs.push((path, Box::pin(job)));
    }
    run_all(client, py, MAX_OPERATIONS, jobs)
}

/// Each file has a target, a source, and the bits of the source's mode to copy.
pub(crate) fn upload(
    client: &Client,
    py: Python<'_>,
    files: &[(Path, PathBuf, u32)],
    replace: bool,
) -> PyResult<()> {
    let cluster = &client.connect(py)?.1;
    let real = prepare_all(client, py, files.iter().map(|(path, ..)| path))?;
    let mut jobs: Vec<Job<'_>> = Vec::new();
    for ((path, local, bits), real) in files.iter().zip(real) {
        let job = async move {
            let failed = |error| Failure::Local(error, local.clone());
            let mut source = tokio::fs::File::open(local).await.map_err(failed)?;
            let metadata = source.metadata().await.map_err(failed)?;
            if metadata.is_dir() {
                return Ok(directory(cluster, real).await?);
            }
            let mut file = NewFile::create(cluster, real, replace, metadata.mode() & bits).await?;
            loop {
                let mut block = bytes::BytesMut::with_capacity(BLOCK_BYTES);
                if source.read_buf(&mut block).await.map_err(failed)? == 0 {
                    return Ok(file.close().await?);
                }
                file.writer.write_bytes(block.freeze()).await?;
            }
        };
        jobs.push((path, Box::pin(job)));
    }
    run_all(client, py, MAX_TRANSFERS, jobs)
}

/// A local file that is removed unless it was renamed into place.
struct Partial(PathBuf);

impl Partial {
    /// Unlike a rename, this keeps the destination's attributes, hard links and open descriptors.
    async fn copy_into(self, destination: PathBuf) -> std::io::Result<()> {
        let mut source = std::fs::File::open(&self.0)?;
        let copy = move || std::io::copy(&mut source, &mut std::fs::File::create(destination)?).map(drop);
        tokio::task::spawn_blocking(copy).await?
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

async fn download_one(cluster: &Cluster, path: &Path, local: &PathBuf) -> Result<(), Failure> {
    let failed = |error| Failure::Local(error, local.clone());
    let mut reader = match through_links(cluster, &path.0, false, |path| cluster.open(path)).await {
        Err(ClientError::Master(MasterError::IsADirectory(_))) => {
            return tokio::fs::create_dir_all(local).await.map_err(failed);
        }
        reader => reader?,
    };
    tokio::fs::create_dir_all(local.parent().unwrap_or(local)).await.map_err(failed)?;
    let existing = tokio::fs::symlink_metadata(local).await.ok();
    // The data goes to another file first, so that a failed download leaves the destination as it was.
    let name = local.with_file_name(format!(".cairn-{:016x}", cairn_client::node::entropy::random_u64()));
    let mut options = tokio::fs::File::options();
    options.write(true).create_new(true).mode(if existing.is_some() { 0o600 } else { 0o666 });
    let staged = match &existing {
        Some(special) if !special.is_file() => None,
        // A writable file may be in a directory that is not.
        Some(_) => options.open(&name).await.ok(),
        None => Some(options.open(&name).await.map_err(failed)?),
    };
    let (mut file, partial) = match staged {
        Some(file) => (file, Some(Partial(name))),
        None => (tokio::fs::File::create(local).await.map_err(failed)?, None),
    };
    while let Some(bytes) = reader.next_bytes().await? {
        file.write_all(&bytes).await.map_err(failed)?;
    }
    file.flush().await.map_err(failed)?;
    match partial {
        Some(partial) if existing.is_some() => partial.copy_into(local.clone()).await.map_err(failed),
        Some(partial) => tokio::fs::rename(&partial.0, local).await.map_err(failed),
        None => Ok(()),
    }
}

pub(crate) fn download(client: &Client, py: Python<'_>, files: &[(Path, PathBuf)]) -> PyResult<()> {
    let cluster = &client.connect(py)?.1;
    let mut jobs: Vec<Job<'_>> = Vec::new();
    for (path, local) in files {
        jobs.push((path, Box::pin(download_one(cluster, path, local))));
    }
    run_all(client, py, MAX_TRANSFERS, jobs)
}
