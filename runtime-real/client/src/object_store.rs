//! Implements the [`object_store`] interface, which DataFusion, Delta Lake, Lance and others use.
//!
//! An object is a file below a root directory, and its location is the relative path. Directories are created
//! as needed. Objects are ordinary files that `cairn ls` shows, and all files are objects. Locations hold
//! names in the escaped form of [`crate::name`].

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::FileStatus;
use chrono::{DateTime, Utc};
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, CopyMode, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, RenameOptions, RenameTargetMode, UploadPart,
};
use tokio::sync::{mpsc, oneshot};

use crate::options::{DEFAULT_DIRECTORY_MODE, DEFAULT_FILE_MODE};
use crate::{ClientError, Cluster, CreateFile, FileReader, FileWriter};

const NAME: &str = "Cairn";
/// The maximum number of concurrent deletions.
const MAX_DELETES_IN_FLIGHT: usize = 16;
/// How many times to retry when a file is replaced between reading its attributes and opening it.
const ATTEMPTS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IfExists {
    Replace,
    Fail,
}

/// An object store backed by a directory of a Cairn cluster.
#[derive(Clone, Debug)]
pub struct CairnStore {
    cluster: Cluster,
    root: String,
}

impl CairnStore {
    /// Creates a store for the directory `root`, which is created when the first object is stored.
    pub fn new(cluster: Cluster, root: impl Into<String>) -> CairnStore {
        let root = root.into();
        CairnStore { cluster, root: root.trim_end_matches('/').to_owned() }
    }

    fn path(&self, location: &Path) -> String {
        match location.as_ref() {
            "" if self.root.is_empty() => "/".into(),
            "" => self.root.clone(),
            location => format!("{}/{location}", self.root),
        }
    }

    /// Returns the status of an object. A directory counts as not found.
    async fn object(&self, location: &Path) -> object_store::Result<FileStatus> {
        let path = self.path(location);
        match self.cluster.stat(&path).await {
            Ok(status) if status.directory => Err(missing(location, MasterError::IsADirectory(path).into())),
            status => status.map_err(|error| to_store_error(location, error)),
        }
    }

    /// Runs `operation`. If the parent directories of `location` are missing, creates them and retries once.
    async fn with_parents<T, F: Future<Output = crate::Result<T>>>(
        &self,
        location: &Path,
        operation: impl Fn() -> F,
    ) -> object_store::Result<T> {
        let mut result = operation().await;
        if matches!(result, Err(ClientError::Master(MasterError::NotFound(_)))) {
            let path = self.path(location);
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            if !parent.is_empty() {
                self.cluster
                    .mkdir(parent, true, DEFAULT_DIRECTORY_MODE)
                    .await
                    .map_err(|error| to_store_error(location, error))?;
            }
            result = operation().await;
        }
        result.map_err(|error| to_store_error(location, error))
    }

    async fn create(&self, location: &Path, if_exists: IfExists) -> object_store::Result<FileWriter> {
        let path = self.path(location);
        let create = || -> CreateFile { self.cluster.create(&path).replace(if_exists == IfExists::Replace) };
        self.with_parents(location, || create().into_future()).await
    }

    /// Opens an object and returns it with its attributes.
    async fn open(&self, location: &Path) -> object_store::Result<(FileReader, FileStatus)> {
        let path = self.path(location);
        for _ in 0..ATTEMPTS {
            let status = self.object(location).await?;
            let reader = self.cluster.open(&path).await.map_err(|error| to_store_error(location, error))?;
            if reader.id() == status.id {
                return Ok((reader, status));
            }
        }
        Err(generic(format!("cannot open {path}: it keeps being replaced")))
    }

    /// Lists the files and subdirectories of one directory. A missing directory is empty.
    async fn directory(&self, location: &Path) -> object_store::Result<(Vec<ObjectMeta>, Vec<Path>)> {
        let mut objects = Vec::new();
        let mut directories = Vec::new();
        let path = self.path(location);
        match self.cluster.stat(&path).await {
            Ok(status) if status.directory => {}
            Ok(_) | Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_))) => {
                return Ok((objects, directories));
            }
            Err(error) => return Err(to_store_error(location, error)),
        }
        let mut listing = self.cluster.list(&path);
        while let Some(entries) =
            listing.next_page().await.map_err(|error| to_store_error(location, error))?
        {
            for entry in entries {
                let name = match location.as_ref() {
                    "" => entry.path.clone(),
                    parent => format!("{parent}/{}", entry.path),
                };
                match Path::parse(name) {
                    Ok(location) if entry.directory => directories.push(location),
                    Ok(location) => objects.push(meta(location, &entry)),
                    Err(_) => {}
                }
            }
        }
        Ok((objects, directories))
    }
}

impl fmt::Display for CairnStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{NAME}({}/)", self.root)
    }
}

/// Uses the content id, which is never reused and changes when the file is replaced or overwritten.
fn e_tag(status: &FileStatus) -> String {
    format!("\"{:x}\"", status.id.0)
}

fn meta(location: Path, status: &FileStatus) -> ObjectMeta {
    let modified = i64::try_from(status.modified.0).ok().and_then(DateTime::from_timestamp_millis);
    ObjectMeta {
        location,
        last_modified: modified.unwrap_or(DateTime::<Utc>::MAX_UTC),
        size: status.length,
        e_tag: Some(e_tag(status)),
        version: None,
    }
}

fn put_result(status: &FileStatus) -> PutResult {
    PutResult { e_tag: Some(e_tag(status)), version: None, extensions: Default::default() }
}

fn generic(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: NAME, source: source.into() }
}

fn missing(location: &Path, error: ClientError) -> Error {
    Error::NotFound { path: location.to_string(), source: error.into() }
}

fn to_store_error(location: &Path, error: ClientError) -> Error {
    let path = location.to_string();
    match &error {
        ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)) => {
            missing(location, error)
        }
        ClientError::Master(MasterError::AlreadyExists(_)) => {
            Error::AlreadyExists { path, source: error.into() }
        }
        ClientError::Master(MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_)) => {
            Error::PermissionDenied { path, source: error.into() }
        }
        _ => generic(error),
    }
}

/// Rejects attributes, which would otherwise be dropped silently.
fn reject_attributes(attributes: &Attributes, operation: &str) -> object_store::Result<()> {
    if attributes.is_empty() { Ok(()) } else { Err(not_implemented(&format!("{operation} with attributes"))) }
}

fn not_implemented(operation: &str) -> Error {
    Error::NotImplemented { operation: operation.into(), implementer: NAME.into() }
}

#[async_trait]
impl ObjectStore for CairnStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        reject_attributes(&options.attributes, "put_opts")?;
        let replace = match options.mode {
            PutMode::Overwrite => true,
            PutMode::Create => false,
            PutMode::Update(_) => return Err(not_implemented("put_opts with a specific version")),
        };
        let to_store_error = |error| to_store_error(location, error);
        let mut writer =
            self.create(location, if replace { IfExists::Replace } else { IfExists::Fail }).await?;
        for bytes in payload {
            writer.write_bytes(bytes).await.map_err(to_store_error)?;
        }
        Ok(put_result(&writer.close().await.map_err(to_store_error)?))
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        reject_attributes(&options.attributes, "put_multipart_opts")?;
        let writer = self.create(location, IfExists::Replace).await?;
        let (steps, receiver) = mpsc::unbounded_channel();
        tokio::spawn(write(writer, receiver));
        Ok(Box::new(Upload { location: location.clone(), steps }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        if options.version.is_some() {
            return Err(not_implemented("get_opts with a specific version"));
        }
        let (mut reader, status) = self.open(location).await?;
        let meta = meta(location.clone(), &status);
        options.check_preconditions(&meta)?;
        let range = match &options.range {
            Some(range) => range.as_range(meta.size).map_err(generic)?,
            None => 0..meta.size,
        };
        let payload = if options.head {
            stream::empty().boxed()
        } else {
            reader.seek_to(range.start);
            bytes_of(reader, location.clone(), range.clone())
        };
        Ok(GetResult {
            payload: GetResultPayload::Stream(payload),
            meta,
            range,
            attributes: Attributes::default(),
            extensions: Default::default(),
        })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        let store = self.clone();
        let delete = move |location: object_store::Result<Path>| {
            let store = store.clone();
            async move {
                let location = location?;
                store.object(&location).await?;
                let deleted = store.cluster.delete(store.path(&location), false).await;
                deleted.map_err(|error| to_store_error(&location, error))?;
                Ok(location)
            }
        };
        locations.map(delete).buffered(MAX_DELETES_IN_FLIGHT).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        let pending = vec![prefix.cloned().unwrap_or_default()];
        let next = |(store, mut pending): (CairnStore, Vec<Path>)| async move {
            let directory = pending.pop()?;
            let found = match store.directory(&directory).await {
                Ok((objects, directories)) => {
                    pending.extend(directories);
                    objects.into_iter().map(Ok).collect()
                }
                Err(error) => vec![Err(error)],
            };
            Some((stream::iter(found), (store, pending)))
        };
        stream::unfold((self.clone(), pending), next).flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> object_store::Result<ListResult> {
        let (objects, common_prefixes) = self.directory(&prefix.cloned().unwrap_or_default()).await?;
        Ok(ListResult { common_prefixes, objects, extensions: Default::default() })
    }

    /// Copies no data: both objects share the same chunks.
    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> object_store::Result<()> {
        let status = self.object(from).await?;
        let source = self.path(from);
        let target = self.path(to);
        let replace = matches!(options.mode, CopyMode::Overwrite);
        let cluster = self.cluster.without_copy_waits();
        let copy =
            self.with_parents(to, || cluster.concat([&source], &target, replace, DEFAULT_FILE_MODE)).await?;
        cluster.wait_if_left_scratch(&status, &copy).await.map_err(|error| to_store_error(to, error))
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> object_store::Result<()> {
        self.object(from).await?;
        let source = self.path(from);
        let target = self.path(to);
        let replace = matches!(options.target_mode, RenameTargetMode::Overwrite);
        self.with_parents(to, || self.cluster.rename(&source, &target, replace)).await
    }
}

/// Streams the bytes of `range`. The reader must be positioned at its start.
fn bytes_of(
    reader: FileReader,
    location: Path,
    range: Range<u64>,
) -> BoxStream<'static, object_store::Result<Bytes>> {
    let next = move |(mut reader, remaining): (FileReader, u64)| {
        let location = location.clone();
        async move {
            if remaining == 0 {
                return Ok(None);
            }
            let read = reader.next_bytes().await.map_err(|error| to_store_error(&location, error))?;
            let bytes = read.map(|bytes| {
                bytes.slice(..bytes.len().min(usize::try_from(remaining).unwrap_or(usize::MAX)))
            });
            Ok(bytes.map(|bytes| {
                let remaining = remaining - bytes.len() as u64;
                (bytes, (reader, remaining))
            }))
        }
    };
    stream::try_unfold((reader, range.end - range.start), next).boxed()
}

/// A command for an upload's task, with the channel for its result.
enum Step {
    Write(PutPayload, oneshot::Sender<crate::Result<()>>),
    Complete(oneshot::Sender<crate::Result<FileStatus>>),
    Abort(oneshot::Sender<crate::Result<()>>),
}

/// Writes the parts in the order in which they were submitted, whatever the order in which they are awaited.
async fn write(mut writer: FileWriter, mut steps: mpsc::UnboundedReceiver<Step>) {
    while let Some(step) = steps.recv().await {
        // The caller may have stopped waiting, so send errors are ignored.
        match step {
            Step::Write(payload, reply) => {
                let mut written = Ok(());
                for bytes in payload {
                    if written.is_ok() {
                        written = writer.write_bytes(bytes).await;
                    }
                }
                let _ = reply.send(written);
            }
            Step::Complete(reply) => {
                let _ = reply.send(writer.close().await);
                return;
            }
            Step::Abort(reply) => {
                let _ = reply.send(writer.abort().await);
                return;
            }
        }
    }
}

/// A multipart upload. Dropping it aborts the upload.
#[derive(Debug)]
struct Upload {
    location: Path,
    steps: mpsc::UnboundedSender<Step>,
}

impl Upload {
    /// Sends a command to the task and returns a future for its result.
    fn submit<T: Send + 'static>(
        &self,
        step: impl FnOnce(oneshot::Sender<crate::Result<T>>) -> Step,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<T>> + Send>> {
        let (reply, response) = oneshot::channel();
        // If the task has ended, `reply` is dropped, which fails the future.
        let _ = self.steps.send(step(reply));
        let location = self.location.clone();
        Box::pin(async move {
            response
                .await
                .unwrap_or(Err(ClientError::BadHandle))
                .map_err(|error| to_store_error(&location, error))
        })
    }
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.submit(|reply| Step::Write(data, reply))
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        self.submit(Step::Complete).await.map(|status| put_result(&status))
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        self.submit(Step::Abort).await
    }
}
