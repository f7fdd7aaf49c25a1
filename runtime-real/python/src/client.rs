//! The settings of a client, and its operations on names.

use std::ffi::OsString;
use std::path::PathBuf;

use cairn_client::membership::{self, Membership};
use cairn_client::{
    ClientError, ClientOptions, Cluster, CreationMode, DifferenceKind, FeedSettings, FileAppender, FileId,
    MasterError, Result,
};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::batches;
use crate::convert::{Block, Failure, Path, block, info, os};
use crate::feeds::{Feed, Watcher, parse_start};
use crate::logs::{Follower, Log};
use crate::overwrite::{self, NewFile};
use crate::process::Process;
use crate::reader::Reader;
use crate::writers::{Editor, Sink, Writer};

const DIRECTORY_MODE: u16 = CreationMode::encode(0o777, 0o022);

/// Runs `operation` on `path`. The master does not follow symbolic links among a path's directories, so if it
/// meets one, `operation` runs again on the real path.
pub(crate) async fn through_links<T, F: Future<Output = Result<T>>>(
    cluster: &Cluster,
    path: &str,
    is_change: bool,
    operation: impl Fn(String) -> F,
) -> Result<T> {
    let first_error = match operation(path.into()).await {
        Err(error @ ClientError::Master(MasterError::NotADirectory(_))) => error,
        result => return result,
    };
    let (parent, name) = path.rsplit_once('/').unwrap_or_default();
    let real =
        if is_change { cluster.trusted_path(parent).await? } else { cluster.real_path(parent).await? };
    if real == parent {
        Err(first_error)
    } else {
        operation(format!("{}/{name}", real.trim_end_matches('/'))).await
    }
}

/// Creates the missing directories above `path`. Returns it without symbolic links among them.
pub(crate) async fn prepared(cluster: &Cluster, path: &str) -> Result<String> {
    let (parent, name) = path.rsplit_once('/').unwrap_or_default();
    if parent.is_empty() {
        return Ok(path.into());
    }
    let real = match cluster.stat(parent).await {
        Ok(status) if status.directory => return Ok(path.into()),
        Err(ClientError::Master(MasterError::NotFound(_))) => path.into(),
        Ok(_) | Err(ClientError::Master(MasterError::NotADirectory(_))) => {
            format!("{}/{name}", cluster.trusted_path(parent).await?.trim_end_matches('/'))
        }
        Err(error) => return Err(error),
    };
    cluster.create_parents(&real).await.map(|()| real)
}

/// Creates a directory unless it, or a symbolic link to one, exists.
pub(crate) async fn directory(cluster: &Cluster, path: String) -> Result<()> {
    let created = cluster.create_dir_all(&path).await;
    let is_link = matches!(created, Err(ClientError::Master(_)))
        && cluster.stat_target(path).await.is_ok_and(|status| status.directory);
    if is_link { Ok(()) } else { created }
}

/// Opens or creates a file for appends, and returns its length too.
async fn appender(cluster: &Cluster, path: &str, exclusive: bool) -> Result<(FileAppender, u64)> {
    let path = cluster.trusted_path(prepared(cluster, path).await?).await?;
    let appender = cluster.append(&path).exclusive(exclusive).await?;
    // The master would reject only the first record.
    overwrite::check_writable(cluster, &path).await?;
    // Only an exclusive writer seals the tail, and so learns its length.
    let length = if exclusive { appender.opened_at() } else { cluster.stat_target(path).await?.length };
    Ok((appender, length))
}

/// Validated settings. Each process connects with them at its first call.
#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Client {
    options: ClientOptions,
    key: String,
}

impl Client {
    pub(crate) fn connect(&self, py: Python<'_>) -> PyResult<(&'static Process, Cluster)> {
        let process = Process::current(py)?;
        Ok((process, process.cluster(&self.key, &self.options)))
    }

    fn run<T: Send>(
        &self,
        py: Python<'_>,
        path: &Path,
        work: impl FnOnce(Cluster, String) -> Work<T>,
    ) -> PyResult<T> {
        let (process, cluster) = self.connect(py)?;
        process
            .wait(py, work(cluster, path.0.clone()))?
            .map_err(|error| Failure::from(error).raised(py, path))
    }
}

type Work<T> = std::pin::Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// Runs an asynchronous expression with the client and the path.
macro_rules! run {
    ($client:ident, $py:ident, $path:ident, |$cluster:ident| $work:expr) => {
        $client.run($py, &$path, |$cluster, $path| Box::pin(async move { $work }))
    };
}

#[pymethods]
impl Client {
    #[new]
    fn new(
        masters: Vec<String>,
        identity: Option<PathBuf>,
        user: Option<String>,
        timeout_ms: Option<u64>,
        stale_ms: Option<u64>,
    ) -> PyResult<Client> {
        let invalid = |error: cairn_client::ConfigError| PyValueError::new_err(error.to_string());
        let mut options = membership::options(identity.as_deref()).map_err(invalid)?;
        options.name_masters(&masters);
        options.user = user.unwrap_or(options.user);
        options.tuning.operation_deadline_ms = timeout_ms.unwrap_or(options.tuning.operation_deadline_ms);
        // Stale reads are only for those who ask, because a program may delete what it believes to be unused.
        options.tuning.stale_ms = stale_ms.unwrap_or(0);
        options.validate().map_err(invalid)?;
        if let Membership::Unusable(reason) = membership::of(&options) {
            return Err(PyValueError::new_err(reason.to_string()));
        }
        Ok(Client { key: format!("{options:?}"), options })
    }

    #[getter]
    fn masters(&self) -> Vec<String> {
        self.options.masters.clone()
    }

    fn locations(&self, py: Python<'_>, path: Path, start: u64, end: Option<u64>) -> PyResult<Vec<Block>> {
        let end = end.unwrap_or(u64::MAX);
        let blocks = run!(self, py, path, |cluster| {
            through_links(&cluster, &path, false, |path| cluster.locations(path, start..end)).await
        })?;
        Ok(blocks.into_iter().map(block).collect())
    }

    /// The name in the result has no symbolic links among its directories.
    fn info<'py>(&self, py: Python<'py>, path: Path, follow: bool) -> PyResult<Bound<'py, PyDict>> {
        let status = run!(self, py, path, |cluster| {
            let cluster = &cluster;
            through_links(cluster, &path, false, |path| async move {
                if follow { cluster.stat_target(path).await } else { cluster.stat(path).await }
            })
            .await
        })?;
        info(py, &status)
    }

    fn real_path(&self, py: Python<'_>, path: Path) -> PyResult<OsString> {
        run!(self, py, path, |cluster| cluster.real_path(path).await).map(|real| os(&real))
    }

    fn entries<'py>(&self, py: Python<'py>, directories: Vec<Path>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        batches::entries(self, py, &directories)
    }

    fn chmod(&self, py: Python<'_>, path: Path, mode: u16) -> PyResult<()> {
        run!(self, py, path, |cluster| cluster.chmod(cluster.trusted_path(path).await?, mode).await)
    }

    fn symlink(&self, py: Python<'_>, target: &[u8], path: Path) -> PyResult<()> {
        let target = cairn_client::name::escape_target(target).to_string();
        run!(self, py, path, |cluster| {
            through_links(&cluster, &path, true, |path| cluster.symlink(&target, path)).await.map(drop)
        })
    }

    fn mkdir(&self, py: Python<'_>, path: Path, parents: bool) -> PyResult<()> {
        run!(self, py, path, |cluster| if parents {
            cluster.mkdir(prepared(&cluster, &path).await?, false, DIRECTORY_MODE).await
        } else {
            through_links(&cluster, &path, true, |path| cluster.mkdir(path, false, DIRECTORY_MODE)).await
        })
    }

    fn rename(&self, py: Python<'_>, path: Path, to: Path) -> PyResult<()> {
        run!(self, py, path, |cluster| {
            // A missing source must not leave new directories behind.
            through_links(&cluster, &path, false, |path| cluster.stat(path)).await?;
            let to = prepared(&cluster, &to.0).await?;
            through_links(&cluster, &path, true, |from| cluster.rename(from, &to, true)).await
        })
    }

    fn copy(&self, py: Python<'_>, path: Path, to: Path) -> PyResult<()> {
        run!(self, py, path, |cluster| {
            let source = through_links(&cluster, &path, false, |path| cluster.stat_target(path)).await?;
            let to = prepared(&cluster, &to.0).await?;
            if source.directory {
                directory(&cluster, to).await
            } else {
                overwrite::copy(&cluster, &source, to).await
            }
        })
    }

    fn delete(&self, py: Python<'_>, paths: Vec<Path>, recursive: bool) -> PyResult<()> {
        batches::delete(self, py, &paths, recursive)
    }

    fn read_ranges<'py>(
        &self,
        py: Python<'py>,
        ranges: Vec<batches::Range>,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        batches::read_ranges(self, py, &ranges)
    }

    fn write_files(&self, py: Python<'_>, files: Vec<(Path, PyBuffer<u8>)>, replace: bool) -> PyResult<()> {
        batches::write_files(self, py, &files, replace)
    }

    fn download(&self, py: Python<'_>, files: Vec<(Path, PathBuf)>) -> PyResult<()> {
        batches::download(self, py, &files)
    }

    fn upload(&self, py: Python<'_>, files: Vec<(Path, PathBuf, u32)>, replace: bool) -> PyResult<()> {
        batches::upload(self, py, &files, replace)
    }

    fn open(&self, py: Python<'_>, path: Path) -> PyResult<Reader> {
        let reader = run!(self, py, path, |cluster| through_links(&cluster, &path, false, |path| cluster
            .open(path))
        .await)?;
        Ok(Reader::new(self.connect(py)?, path, reader))
    }

    fn reopen(&self, py: Python<'_>, path: Path, content_id: u64, size: u64) -> PyResult<Reader> {
        let reader = self.run(py, &path, |cluster, _| {
            Box::pin(async move { cluster.reopen(FileId(content_id), size).await })
        })?;
        Ok(Reader::new(self.connect(py)?, path, reader))
    }

    fn create(&self, py: Python<'_>, path: Path, replace: bool, permissions: u32) -> PyResult<Writer> {
        let writer = run!(self, py, path, |cluster| {
            let path = prepared(&cluster, &path).await?;
            // A small file would learn of the conflict only when it is closed.
            if !replace && cluster.stat(&path).await.is_ok() {
                return Err(MasterError::AlreadyExists(path).into());
            }
            NewFile::create(&cluster, path, replace, permissions).await
        })?;
        Ok(Writer::new(Process::current(py)?, path, Sink::New(Box::new(writer))))
    }

    /// Returns the writer and the file's length.
    fn append(&self, py: Python<'_>, path: Path) -> PyResult<(Writer, u64)> {
        let (appender, length) = run!(self, py, path, |cluster| appender(&cluster, &path, false).await)?;
        Ok((Writer::new(Process::current(py)?, path, Sink::End(Box::new(appender))), length))
    }

    fn edit(&self, py: Python<'_>, path: Path) -> PyResult<Editor> {
        let file = run!(self, py, path, |cluster| {
            let path = cluster.trusted_path(path).await?;
            overwrite::check_writable(&cluster, &path).await?;
            cluster.edit(path).await
        })?;
        Ok(Editor::new(Process::current(py)?, path, file))
    }

    fn log(&self, py: Python<'_>, path: Path, exclusive: bool) -> PyResult<Log> {
        let (appender, length) = run!(self, py, path, |cluster| appender(&cluster, &path, exclusive).await)?;
        Ok(Log::new(Process::current(py)?, path, appender, length))
    }

    fn follow(&self, py: Python<'_>, path: Path, offset: u64) -> PyResult<Follower> {
        let mut reader =
            run!(self, py, path, |cluster| through_links(&cluster, &path, false, |path| cluster.open(path))
                .await)?;
        reader.seek_to(offset);
        Ok(Follower::new(Process::current(py)?, path, reader.follow()))
    }

    fn watch(&self, py: Python<'_>, path: Path, start: String) -> PyResult<Watcher> {
        let start = parse_start(&start)?;
        let watch = run!(self, py, path, |cluster| cluster.watch(path, start).await)?;
        Ok(Watcher::new(Process::current(py)?, path, watch))
    }

    fn enable_feed(&self, py: Python<'_>, path: Path, bytes: u64, group: Option<String>) -> PyResult<()> {
        run!(self, py, path, |cluster| cluster.enable_feed(path, FeedSettings { bytes, group }).await)
    }

    fn disable_feed(&self, py: Python<'_>, path: Path) -> PyResult<()> {
        run!(self, py, path, |cluster| cluster.disable_feed(path).await)
    }

    fn feeds(&self, py: Python<'_>) -> PyResult<Vec<Feed>> {
        let feeds =
            self.run(py, &Path("/".into()), |cluster, _| Box::pin(async move { cluster.feeds().await }))?;
        let rows = feeds.into_iter().map(|feed| {
            let oldest = feed.oldest.to_string();
            let newest = feed.newest.to_string();
            (os(&feed.path), feed.settings.bytes, feed.settings.group, feed.used_bytes, oldest, newest)
        });
        Ok(rows.collect())
    }

    fn create_snapshot(&self, py: Python<'_>, path: Path, name: Path) -> PyResult<()> {
        run!(self, py, path, |cluster| cluster.create_snapshot(path, name.0).await)
    }

    fn delete_snapshot(&self, py: Python<'_>, path: Path, name: Path) -> PyResult<()> {
        run!(self, py, path, |cluster| cluster.delete_snapshot(path, name.0).await)
    }

    fn restore_snapshot(&self, py: Python<'_>, path: Path, name: Path, keep_as: Path) -> PyResult<()> {
        run!(self, py, path, |cluster| cluster.restore_snapshot(path, name.0, keep_as.0).await)
    }

    /// Returns the name of each snapshot, and its time in milliseconds.
    fn snapshots(&self, py: Python<'_>, path: Path) -> PyResult<Vec<(OsString, u64)>> {
        let (snapshots, _) = run!(self, py, path, |cluster| cluster.snapshots(Some(path)).await)?;
        Ok(snapshots.into_iter().map(|snapshot| (os(&snapshot.name), snapshot.at.0)).collect())
    }

    /// Returns the kind, the path and the former path of each change.
    fn diff_snapshots(
        &self,
        py: Python<'_>,
        path: Path,
        old: Path,
        new: Option<Path>,
    ) -> PyResult<Vec<(&'static str, OsString, Option<OsString>)>> {
        run!(self, py, path, |cluster| {
            let mut pages = cluster.diff_snapshots(path, old.0, new.map(|new| new.0));
            let mut all = Vec::new();
            while let Some(page) = pages.next_page().await? {
                all.extend(page.iter().map(|difference| {
                    let kind = match difference.kind {
                        DifferenceKind::Moved => "moved",
                        DifferenceKind::Changed => "changed",
                        DifferenceKind::Deleted => "deleted",
                        DifferenceKind::Made => "created",
                    };
                    (kind, os(&difference.path), difference.from.as_deref().map(os))
                }));
            }
            Ok(all)
        })
    }
}
