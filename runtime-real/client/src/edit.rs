//! Files that are changed in place: bytes written anywhere, cut and added.

mod ahead;
mod failed_reads;
mod holes;
mod mounted;
mod recent;
mod sending;
mod stream;

pub(crate) use recent::Recent;
pub use stream::FileStream;

use std::pin::Pin;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use cairn_core::client::{Caller, ClientRequest, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{FileKind, FileStatus, MasterRequest, PackKey};
use cairn_core::mount::WriteBuffer;
use tokio::sync::Mutex;

use self::failed_reads::MIN_RETRY_TIMEOUT;
use super::options::Options;
use super::{Cluster, FileReader, Result};

/// Streams write, and holes are read, in pieces of so many bytes.
const PIECE_BYTES: usize = 1 << 20;
/// One request has no more of what is added at the end.
const TOGETHER_BYTES: usize = 300 << 20;
/// A read begins anew so often if the content is another one each time.
const TRIES: u32 = 5;
/// What others have changed shows after this time at the latest.
const KNOWN: Duration = Duration::from_secs(1);

/// How a file is to be opened for changes; await it to open it. From [`Cluster::edit`].
#[derive(Clone, Debug)]
#[must_use = "nothing happens until it is awaited"]
pub struct OpenEdit {
    pub(super) options: Options,
    pub(super) create: bool,
}

impl OpenEdit {
    /// Whether a missing file is made; otherwise it has to be there.
    pub fn create(mut self, create: bool) -> OpenEdit {
        self.create = create;
        self
    }

    /// Permission bits of a new file; otherwise 0644.
    pub fn mode(mut self, mode: u16) -> OpenEdit {
        self.options.mode = mode;
        self
    }

    /// Number of replicas of a new file (N); 0 takes the master's default.
    pub fn replication(mut self, replicas: u8) -> OpenEdit {
        self.options.storage.replication = replicas;
        self
    }

    /// Replicas that must hold what is written before [`File::sync`] returns (W); 0 takes the master's default.
    pub fn quorum(mut self, replicas: u8) -> OpenEdit {
        self.options.storage.quorum = replicas;
        self
    }

    async fn open_at(&self, path: String) -> Result<File> {
        let (Options { cluster, mode, storage, .. }, create) = (self.options.clone(), self.create);
        let body = match create {
            true => MasterRequest::CreateFile { path, mode, options: storage },
            false => MasterRequest::Stat { path },
        };
        let status = cluster.file_status(body).await?;
        let user = cluster.identity();
        if !create && status.owner == user.user && status.mode & 0o200 == 0 && user.user != "root" {
            // The master lets owners go on with what they have made read-only.
            let needs = "the right to write".into();
            return Err(ClientError::Master(MasterError::PermissionDenied { path: status.path, needs }));
        }
        File::open(cluster, status, storage.quorum).await
    }
}

impl IntoFuture for OpenEdit {
    type Output = Result<File>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<File>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Options { cluster, path, .. } = &self.options;
            cluster.through_links(vec![path.clone()], |mut paths| self.open_at(paths.remove(0))).await
        })
    }
}

impl File {
    /// A file that was looked at just now; `quorum` replicas must hold what is written, with 0 as the master says.
    pub(super) async fn open(cluster: Cluster, status: FileStatus, quorum: u8) -> Result<File> {
        if status.directory {
            return Err(ClientError::Master(MasterError::IsADirectory(status.path)));
        }
        if status.kind != FileKind::Regular {
            let text = format!("{:?} is a link, a device, a pipe or a socket", status.path);
            return Err(ClientError::Master(MasterError::InvalidArgument(text)));
        }
        if status.node.0 == 0 {
            let text = "the masters are of an earlier release, which can't change files";
            return Err(ClientError::Master(MasterError::Protocol(text.into())));
        }
        // How long a file is that somebody appends to, only a question for it tells.
        let status = match status.growing {
            true => cluster.file_status(MasterRequest::StatFile { file: status.node }).await?,
            false => status,
        };
        let state = State {
            stored: (status.id, status.length),
            pack_key: status.pack_key,
            stamp: None,
            looked: Instant::now(),
            held: WriteBuffer::default(),
            unsent: None,
            guard: None,
            failed: None,
            failures: 0,
            mounted: None,
        };
        Ok(File {
            cluster,
            node: status.node,
            storage: (status.replication, quorum.min(status.replication)),
            state: std::sync::Mutex::new(state),
            turn: Mutex::default(),
            reader: Mutex::default(),
            zeros: std::sync::Mutex::default(),
            ahead: std::sync::Mutex::default(),
        })
    }
}

/// A file open for changes. Tasks share it, in an [`Arc`] for instance; it follows the file when that is moved.
///
/// What is written is seen through this `File` at once, and by everybody else from [`File::sync`] on, or earlier: it is sent when 8 MiB have come
/// together. Each write of up to 1 MiB is seen whole or not at all. Once `sync` has returned, what was written survives whatever an
/// acknowledged file survives. What was not synced is gone when the `File` is dropped, or this process dies.
///
/// What others change shows within a second.
#[derive(Debug)]
pub struct File {
    cluster: Cluster,
    node: FileId,
    /// Replicas, and how many of them must hold what is written.
    storage: (u8, u8),
    state: std::sync::Mutex<State>,
    /// One change is on its way at a time. Meanwhile others write, and read.
    turn: Mutex<()>,
    reader: Mutex<Option<Arc<FileReader>>>,
    zeros: std::sync::Mutex<holes::Zeros>,
    ahead: std::sync::Mutex<ahead::Ahead>,
}

#[derive(Debug)]
struct State {
    /// The file's content and length, as far as is known, without what is held.
    stored: (FileId, u64),
    /// Follows from the file's storage class when it was last looked at.
    pack_key: PackKey,
    /// When that was written, if through this `File`.
    stamp: Option<SystemTime>,
    looked: Instant,
    held: WriteBuffer,
    /// Since when something is held, and when the last of it was written.
    unsent: Option<(Instant, SystemTime)>,
    /// The pack with which the locks end under which this is changed.
    guard: Option<FileId>,
    /// Why what was written could not be sent when that was tried last, and how often it could not.
    failed: Option<ClientError>,
    failures: u64,
    mounted: Option<mounted::Mounted>,
}

impl State {
    /// How long the file is with what was written.
    fn end(&self) -> u64 {
        self.held.end(self.stored.1)
    }

    /// Whether what is held may be among these bytes.
    fn covers(&self, offset: u64, length: usize) -> bool {
        let is_beyond = offset.saturating_add(length as u64) > self.stored.1;
        !self.held.is_empty()
            && (is_beyond || self.held.has_appends() || !self.held.within(offset, length).0.is_empty())
    }

    /// Something was written just now, or is not held any more.
    fn note_held(&mut self, is_written: bool) {
        if is_written {
            self.unsent =
                Some((self.unsent.map_or_else(Instant::now, |(since, _)| since), SystemTime::now()));
        }
        self.unsent.take_if(|_| self.held.is_empty());
    }

    /// The master has said how the file is. When it was asked, `before` was known: what has become known since may be later.
    fn hear(&mut self, before: (FileId, u64), now: (FileId, u64)) {
        if now != self.stored && (self.stored == before || now > self.stored) {
            (self.stored, self.stamp) = (now, None);
        }
        self.looked = Instant::now();
    }

    fn check(&self) -> Result<()> {
        self.failed.clone().filter(|_| self.mounted.is_none()).map_or(Ok(()), Err)
    }
}

impl File {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads `length` bytes at `offset`, fewer at the file's end. What was written there through this `File` before is sent first, so others see it,
    /// too.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        self.state().check()?;
        if self.state().covers(offset, length) {
            self.sync().await?;
        }
        self.read_stored(offset, length).await
    }

    /// Writes all of `bytes` at `offset`, whatever is there. Between the file's end and `offset` there are zeros then. A future that is dropped may
    /// have written them or not, but never a part.
    pub async fn write_at(&self, offset: u64, bytes: impl Into<Bytes>) -> Result<()> {
        let bytes = bytes.into();
        if offset.checked_add(bytes.len() as u64).is_none() {
            let text = format!("{} bytes at {offset} are beyond the end of any file", bytes.len());
            return Err(ClientError::Master(MasterError::InvalidArgument(text)));
        }
        self.write(|held| held.write(Some(offset), &bytes)).await
    }

    /// Writes `bytes` where the file ends when they are sent, whoever else does the same: for many of them in a row, where [`File::append`] waits for
    /// each. One call's bytes stay together.
    pub async fn write_end(&self, bytes: impl Into<Bytes>) -> Result<()> {
        let bytes = bytes.into();
        self.write(|held| bytes.chunks(TOGETHER_BYTES).for_each(|part| held.write(None, part))).await
    }

    async fn write(&self, hold: impl FnOnce(&mut WriteBuffer)) -> Result<()> {
        let is_full = {
            let mut state = self.state();
            state.check()?;
            hold(&mut state.held);
            state.note_held(true);
            state.held.weight() > 0
        };
        if is_full { self.sync().await } else { Ok(()) }
    }

    /// Adds `bytes` at the end, whoever else does the same, for everybody to see at once. Returns where they are. A future that is dropped may have
    /// added them or not.
    pub async fn append(&self, bytes: impl Into<Bytes>) -> Result<u64> {
        let (data, _turn) = (bytes.into(), self.sent().await?);
        if data.is_empty() {
            return Ok(self.state().stored.1);
        }
        let added = self.change(Vec::from([FileEdit::Append { data }]), SystemTime::now(), |_| {}).await;
        added.inspect_err(|error| self.state().fail(error))
    }

    /// Cuts the file, or adds zeros, so that it has `length` bytes, for everybody at once.
    pub async fn set_len(&self, length: u64) -> Result<()> {
        // All that was written is stored then, so an error loses nothing that somebody would have to hear of later.
        let _turn = self.sent().await?;
        let (_, from) = self.look().await?;
        let edit = if length <= from { FileEdit::Cut { length } } else { FileEdit::Grow { from, length } };
        self.change(Vec::from([edit]), SystemTime::now(), |_| {}).await.map(drop)
    }

    /// Waits until all that was written is stored and seen by everybody. If that can't be done, the error stays: the file has to be opened again, and
    /// what was written since the last `sync` may be there or not.
    pub async fn sync(&self) -> Result<()> {
        self.sent().await.map(drop)
    }

    /// The same, and then nothing more can be done.
    pub async fn close(self) -> Result<()> {
        self.sync().await
    }

    /// The file's length in bytes now, with what was written through this `File`.
    pub async fn len(&self) -> Result<u64> {
        if self.state().looked.elapsed() >= KNOWN {
            self.look().await?;
        }
        Ok(self.state().end())
    }

    /// From now on changes are made only while this pack of the caller's lives, with which its locks of the file end: see
    /// [`MasterRequest::SetLock`].
    pub async fn guard(&self, holder: Option<FileId>) {
        self.state().guard = holder;
    }

    /// Since when something is written and not sent, if anything is, and when the last of it was written.
    pub fn unsent(&self) -> Option<(Instant, SystemTime)> {
        self.state().unsent
    }

    /// Whether an error stays until the file is opened again.
    pub fn is_failed(&self) -> bool {
        self.state().check().is_err()
    }

    /// Asks the cluster how the file is now, whatever is known. Returns the number of its content, which another one has as soon as bytes are
    /// taken away or written over, and its length.
    pub async fn refresh(&self) -> Result<(FileId, u64)> {
        self.look().await?;
        Ok(self.seen())
    }

    /// The content and the length that were seen last.
    pub fn seen(&self) -> (FileId, u64) {
        let state = self.state();
        (state.stored.0, state.end())
    }

    /// The file's number, whatever becomes of its name and content: [`FileStatus::node`].
    pub fn node(&self) -> FileId {
        self.node
    }

    /// What is stored now.
    async fn look(&self) -> Result<(FileId, u64)> {
        let before = self.state().stored;
        let status = self.cluster.file_status(MasterRequest::StatFile { file: self.node }).await?;
        let mut state = self.state();
        state.hear(before, (status.id, status.length));
        state.pack_key = status.pack_key;
        Ok(state.stored)
    }

    async fn read_stored(&self, offset: u64, length: usize) -> Result<Bytes> {
        let (mut tries, mut turn) = (0, None);
        loop {
            let began = Instant::now();
            let read = match self.reader(tries > 0).await {
                Ok(reader) => self.read_on(&reader, offset, length).await,
                Err(error @ ClientError::Timeout(_)) => return Err(error),
                Err(error) => Err(error),
            };
            match read {
                // Its content was changed meanwhile.
                Err(ClientError::Stale(_) | ClientError::Master(MasterError::NotFound(_)))
                    if tries < TRIES =>
                {
                    tries += 1
                }
                // An attempt that has waited for the cluster is not repeated, which would multiply the timeout.
                Err(_) if tries < TRIES && began.elapsed() < MIN_RETRY_TIMEOUT.min(self.timeout()) => {
                    tries += 1
                }
                read => return read,
            }
            if turn.is_none() {
                // At least not from here again.
                turn = Some(self.turn.lock().await);
            }
        }
    }

    /// The time after which an operation without progress fails.
    fn timeout(&self) -> Duration {
        Duration::from_millis(self.cluster.tuning().operation_deadline_ms)
    }

    /// What reads the present content.
    async fn reader(&self, is_again: bool) -> Result<Arc<FileReader>> {
        let mut last = self.reader.lock().await;
        if is_again || self.state().looked.elapsed() >= KNOWN {
            match self.look().await {
                // Somebody has deleted or replaced it. What it was can be read while the trash keeps it.
                Err(ClientError::Master(MasterError::NotFound(_))) if !is_again => {
                    self.state().looked = Instant::now();
                }
                looked => drop(looked?),
            }
        }
        let (content, length) = self.state().stored;
        if let Some(reader) = last.as_ref().filter(|reader| reader.id() == content && reader.len() >= length)
        {
            return Ok(reader.clone());
        }
        let opened = self.cluster.call(ClientRequest::OpenFile { file: content }).await?;
        Ok(last.insert(Arc::new(FileReader::new(self.cluster.clone(), opened))).clone())
    }
}
