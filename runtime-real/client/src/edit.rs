//! Files that are changed in place: bytes written anywhere, cut and added.

use std::collections::VecDeque;
use std::future::{Future, IntoFuture};
use std::io::{self, SeekFrom};
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant, SystemTime};

use bytes::{Bytes, BytesMut};
use cairn_core::client::{Caller, ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{FileKind, FileStatus, MasterReply, MasterRequest, StorageOptions};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};
use tokio::sync::Mutex;
use tokio::task::{JoinError, JoinHandle};

use super::{Cluster, FileReader, Result, io_error};

/// What was written is sent once there is so much of it.
const HELD_BYTES: usize = 8 << 20;
/// Writes that follow each other are sent as one, up to so many bytes.
const PIECE_BYTES: usize = 1 << 20;
/// The master takes 1,000 changes at once. A write may need zeros before it, and be cut into chunks.
const MOST_WRITES: usize = 300;
/// A read begins anew so often if the content is another one each time.
const TRIES: u32 = 5;
/// What others have changed shows after this time at the latest.
const KNOWN: Duration = Duration::from_secs(1);

/// How a file is to be opened for changes; await it to open it. From [`Cluster::edit`].
#[derive(Clone, Debug)]
#[must_use = "nothing happens until it is awaited"]
pub struct OpenEdit {
    cluster: Cluster,
    path: String,
    create: bool,
    mode: u16,
    options: StorageOptions,
}

impl OpenEdit {
    pub(super) fn new(cluster: Cluster, path: String) -> OpenEdit {
        let config = cluster.tuning();
        let (replication, quorum) = (config.replication, config.quorum);
        let (chunk_bytes, durability) = (config.chunk_bytes, config.durability);
        let options = StorageOptions { replication, quorum, chunk_bytes, durability };
        OpenEdit { cluster, path, create: false, mode: 0o644, options }
    }

    /// Whether a missing file is made; otherwise it has to be there.
    pub fn create(mut self, create: bool) -> OpenEdit {
        self.create = create;
        self
    }

    /// Permission bits of a new file; otherwise 0644.
    pub fn mode(mut self, mode: u16) -> OpenEdit {
        self.mode = mode;
        self
    }

    /// Number of replicas of a new file (N); 0 takes the master's default.
    pub fn replication(mut self, replicas: u8) -> OpenEdit {
        self.options.replication = replicas;
        self
    }

    /// Replicas that must hold what is written before [`File::sync`] returns (W); 0 takes the master's default.
    pub fn quorum(mut self, replicas: u8) -> OpenEdit {
        self.options.quorum = replicas;
        self
    }

    async fn open(self) -> Result<File> {
        let at = |mut paths: Vec<String>| {
            OpenEdit { cluster: self.cluster.clone(), path: paths.remove(0), ..self }.open_there()
        };
        self.cluster.through_links(vec![self.path.clone()], at).await
    }

    async fn open_there(self) -> Result<File> {
        let OpenEdit { cluster, path, create, mode, options } = self;
        let body = match create {
            true => MasterRequest::CreateFile { path, mode, options },
            false => MasterRequest::Stat { path },
        };
        let status = status(cluster.master(body).await?);
        let user = cluster.identity();
        if !create && status.owner == user.user && status.mode & 0o200 == 0 && user.user != "root" {
            // The master lets owners go on with what they have made read-only.
            let needs = "the right to write".into();
            return Err(ClientError::Master(MasterError::PermissionDenied { path: status.path, needs }));
        }
        File::open(cluster, status, options.quorum).await
    }
}

impl IntoFuture for OpenEdit {
    type Output = Result<File>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<File>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.open())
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
            true => self::status(cluster.master(MasterRequest::StatFile { file: status.node }).await?),
            false => status,
        };
        let (node, storage) = (status.node, (status.replication, quorum.min(status.replication)));
        let state = State {
            length: status.length,
            content: status.id,
            looked: Instant::now(),
            written: VecDeque::new(),
            held: 0,
            reader: None,
            failed: None,
            guard: None,
            unsent: None,
        };
        let shown = std::sync::Mutex::new(state.shown());
        Ok(File { cluster, node, storage, state: Mutex::new(state), shown })
    }
}

fn status(reply: MasterReply) -> FileStatus {
    match reply {
        MasterReply::Status(status) => status,
        other => unreachable!("{other:?} in answer to a question for a file"),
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
    state: Mutex<State>,
    /// What is known of it, also while something is sent.
    shown: std::sync::Mutex<Shown>,
}

#[derive(Clone, Debug)]
struct Shown {
    content: FileId,
    end: u64,
    unsent: Option<(Instant, SystemTime)>,
    is_failed: bool,
}

#[derive(Debug)]
struct State {
    /// The file's length and content, as far as is known, without what was not sent.
    length: u64,
    content: FileId,
    looked: Instant,
    /// Written and not sent, in order; without a place at the end.
    written: VecDeque<(Option<u64>, BytesMut)>,
    held: usize,
    reader: Option<Arc<FileReader>>,
    failed: Option<ClientError>,
    /// The pack with which the locks end under which this is changed.
    guard: Option<FileId>,
    /// Since when something is written and not sent, and when the last of it was written.
    unsent: Option<(Instant, SystemTime)>,
}

impl State {
    /// How long the file is with what was written.
    fn end(&self) -> u64 {
        self.written
            .iter()
            .fold(self.length, |end, (offset, bytes)| end.max(offset.unwrap_or(end) + bytes.len() as u64))
    }

    /// Whether what was written and not sent may be among these bytes.
    fn covers(&self, offset: u64, length: usize) -> bool {
        let end = offset.saturating_add(length as u64);
        let is_there = |(at, bytes): &(Option<u64>, BytesMut)| match at {
            Some(at) => *at < end && offset < at + bytes.len() as u64,
            None => true,
        };
        end > self.length && !self.written.is_empty() || self.written.iter().any(is_there)
    }

    fn hold(&mut self, offset: Option<u64>, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let since = self.unsent.map_or_else(Instant::now, |(since, _)| since);
        self.unsent = Some((since, SystemTime::now()));
        let follows = self.written.back_mut().filter(|(at, before)| {
            let is_next = match (*at, offset) {
                (Some(at), Some(offset)) => at + before.len() as u64 == offset,
                (at, offset) => at == offset,
            };
            is_next && before.len() + bytes.len() <= PIECE_BYTES
        });
        match follows {
            Some((_, before)) => before.extend_from_slice(bytes),
            None => self.written.push_back((offset, BytesMut::from(bytes))),
        }
        self.held += bytes.len();
    }

    fn shown(&self) -> Shown {
        Shown {
            content: self.content,
            end: self.end(),
            unsent: self.unsent,
            is_failed: self.failed.is_some(),
        }
    }

    fn check(&self) -> Result<()> {
        self.failed.clone().map_or(Ok(()), Err)
    }
}

impl File {
    /// Reads `length` bytes at `offset`, fewer at the file's end. What was written there through this `File` before is sent first, so others see it,
    /// too.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        let mut tries = 0;
        loop {
            let reader = {
                let mut state = self.state.lock().await;
                state.check()?;
                if state.covers(offset, length) {
                    self.send(&mut state).await?;
                }
                self.reader(&mut state, tries > 0).await
            };
            let read = match reader {
                Ok(reader) => reader.read_at(offset, length).await,
                Err(error) => Err(error),
            };
            match read {
                // Its content was changed meanwhile.
                Err(_) if tries < TRIES => tries += 1,
                read => return read,
            }
        }
    }

    /// Writes all of `bytes` at `offset`, whatever is there. Between the file's end and `offset` there are zeros then. A future that is dropped may
    /// have written them or not, but never a part.
    pub async fn write_at(&self, offset: u64, bytes: impl Into<Bytes>) -> Result<()> {
        let mut state = self.state.lock().await;
        state.check()?;
        let bytes = bytes.into();
        if offset.checked_add(bytes.len() as u64).is_none() {
            let text = format!("{} bytes at {offset} are beyond the end of any file", bytes.len());
            return Err(ClientError::Master(MasterError::InvalidArgument(text)));
        }
        state.hold(Some(offset), &bytes);
        self.show(&state);
        if state.held >= HELD_BYTES { self.send(&mut state).await } else { Ok(()) }
    }

    /// Writes `bytes` where the file ends when they are sent, whoever else does the same: for many of them in a row, where [`File::append`] waits for
    /// each. One call's bytes stay together.
    pub async fn write_end(&self, bytes: impl Into<Bytes>) -> Result<()> {
        let mut state = self.state.lock().await;
        state.check()?;
        for piece in bytes.into().chunks(PIECE_BYTES) {
            state.hold(None, piece);
        }
        self.show(&state);
        if state.held >= HELD_BYTES { self.send(&mut state).await } else { Ok(()) }
    }

    /// Adds `bytes` at the end, whoever else does the same, for everybody to see at once. Returns where they are. A future that is dropped may have
    /// added them or not.
    pub async fn append(&self, bytes: impl Into<Bytes>) -> Result<u64> {
        let mut state = self.state.lock().await;
        self.send(&mut state).await?;
        let data = bytes.into();
        if data.is_empty() {
            return Ok(state.length);
        }
        self.change(&mut state, Vec::from([FileEdit::Append { data }])).await
    }

    /// Cuts the file, or adds zeros, so that it has `length` bytes, for everybody at once.
    pub async fn set_len(&self, length: u64) -> Result<()> {
        let mut state = self.state.lock().await;
        self.send(&mut state).await?;
        self.look(&mut state).await?;
        let edit = match length < state.length {
            true => FileEdit::Cut { length },
            false => FileEdit::Grow { from: state.length, length },
        };
        let changed = self.change(&mut state, Vec::from([edit])).await;
        if changed.is_err() {
            // All that was written is stored, so nothing is lost that somebody would have to hear of.
            state.failed = None;
            self.show(&state);
        }
        changed.map(drop)
    }

    /// Waits until all that was written is stored and seen by everybody. If that can't be done, the error stays: the file has to be opened again, and
    /// what was written since the last `sync` may be there or not.
    pub async fn sync(&self) -> Result<()> {
        let mut state = self.state.lock().await;
        self.send(&mut state).await
    }

    /// The same, and then nothing more can be done.
    pub async fn close(self) -> Result<()> {
        self.sync().await
    }

    /// The file's length in bytes now, with what was written through this `File`.
    pub async fn len(&self) -> Result<u64> {
        let mut state = self.state.lock().await;
        if state.looked.elapsed() >= KNOWN {
            self.look(&mut state).await?;
        }
        Ok(state.end())
    }

    /// From now on changes are made only while this pack of the caller's lives, with which its locks of the file end: see
    /// [`MasterRequest::SetLock`].
    pub async fn guard(&self, holder: Option<FileId>) {
        self.state.lock().await.guard = holder;
    }

    fn show(&self, state: &State) {
        *self.shown.lock().unwrap_or_else(PoisonError::into_inner) = state.shown();
    }

    fn shown(&self) -> Shown {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Since when something is written and not sent, if anything is, and when the last of it was written.
    pub fn unsent(&self) -> Option<(Instant, SystemTime)> {
        self.shown().unsent
    }

    /// Whether an error stays until the file is opened again.
    pub fn is_failed(&self) -> bool {
        self.shown().is_failed
    }

    /// Asks the cluster how the file is now, whatever is known. Returns the number of its content, which another one has as soon as bytes are
    /// taken away or written over, and its length.
    pub async fn refresh(&self) -> Result<(FileId, u64)> {
        let mut state = self.state.lock().await;
        self.look(&mut state).await?;
        Ok((state.content, state.end()))
    }

    /// The content and the length that were seen last.
    pub fn seen(&self) -> (FileId, u64) {
        let shown = self.shown();
        (shown.content, shown.end)
    }

    /// The file's number, whatever becomes of its name and content: [`FileStatus::node`].
    pub fn node(&self) -> FileId {
        self.node
    }

    /// Sends what was written. What is not known to be stored stays, and is sent again by the next call.
    async fn send(&self, state: &mut State) -> Result<()> {
        state.check()?;
        let mut is_again = false;
        while let Some((first, _)) = state.written.front() {
            // What is refused may be sent again, but not with bytes for the end: they could be there twice.
            let is_placed = first.is_some();
            let alike =
                state.written.iter().take(MOST_WRITES).take_while(|(at, _)| at.is_some() == is_placed);
            let (mut edits, mut end, mut sent) = (Vec::new(), state.length, 0);
            for (offset, bytes) in alike {
                let data = Bytes::copy_from_slice(bytes);
                sent += 1;
                let Some(offset) = *offset else {
                    edits.push(FileEdit::Append { data });
                    continue;
                };
                if offset > end {
                    edits.push(FileEdit::Grow { from: end, length: offset });
                }
                end = end.max(offset + bytes.len() as u64);
                edits.push(FileEdit::Write { offset, data });
            }
            match self.change(state, edits).await {
                Ok(_) => {
                    state.written.drain(..sent);
                    state.held = state.written.iter().map(|(_, bytes)| bytes.len()).sum();
                    state.unsent.take_if(|_| state.written.is_empty());
                    self.show(state);
                }
                // Somebody else has cut the file.
                Err(ClientError::Master(MasterError::InvalidArgument(_))) if is_placed && !is_again => {
                    is_again = true;
                    state.failed = None;
                    self.look(state).await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Changes the file. Returns where the first bytes are.
    async fn change(&self, state: &mut State, mut edits: Vec<FileEdit>) -> Result<u64> {
        if let Some(holder) = state.guard {
            edits.insert(0, FileEdit::Guard { holder });
        }
        if edits.iter().any(|edit| matches!(edit, FileEdit::Append { .. })) {
            // Should this future be dropped, nobody knows whether the bytes are there, and sent again they could be there twice.
            let text = "bytes were added at the end, and nobody waited for the answer";
            state.failed = Some(ClientError::Timeout(text.into()));
        }
        let request = ClientRequest::Edit { file: self.node, storage: self.storage, edits };
        match self.cluster.call(request).await {
            Ok(ClientResponse::Edited { offset, length, content }) => {
                state.failed = None;
                (state.length, state.content, state.looked) = (length, content, Instant::now());
                self.show(state);
                Ok(offset)
            }
            Ok(other) => unreachable!("{other:?} in answer to Edit"),
            Err(error) => {
                state.failed = Some(error.clone());
                self.show(state);
                Err(error)
            }
        }
    }

    async fn look(&self, state: &mut State) -> Result<()> {
        let status = status(self.cluster.master(MasterRequest::StatFile { file: self.node }).await?);
        (state.length, state.content, state.looked) = (status.length, status.id, Instant::now());
        self.show(state);
        Ok(())
    }

    /// What reads the present content.
    async fn reader(&self, state: &mut State, is_again: bool) -> Result<Arc<FileReader>> {
        if is_again || state.looked.elapsed() >= KNOWN {
            match self.look(state).await {
                // Somebody has deleted or replaced it. What it was can be read while the trash keeps it.
                Err(ClientError::Master(MasterError::NotFound(_))) if !is_again => {
                    state.looked = Instant::now()
                }
                looked => looked?,
            }
        }
        let (content, length) = (state.content, state.length);
        let fits = |reader: &&Arc<FileReader>| reader.id() == content && reader.len() == length;
        if let Some(reader) = state.reader.as_ref().filter(fits) {
            return Ok(reader.clone());
        }
        match self.cluster.call(ClientRequest::OpenFile { file: content }).await? {
            ClientResponse::Opened { handle, length, file } => {
                let reader = Arc::new(FileReader::new(self.cluster.clone(), handle, length, file));
                state.reader = Some(reader.clone());
                Ok(reader)
            }
            other => unreachable!("{other:?} in answer to OpenFile"),
        }
    }
}

type Doing<T> = JoinHandle<Result<T>>;

/// What a task of ours has done.
fn done<T>(doing: std::result::Result<Result<T>, JoinError>) -> io::Result<T> {
    doing.map_err(io::Error::other)?.map_err(io_error)
}

/// A [`File`] as a stream with a position, for what reads and writes through tokio's traits. `flush` and `shutdown` sync the file; an error of a write
/// shows with the next operation.
pub struct FileStream {
    file: Arc<File>,
    position: u64,
    /// From where, and what.
    reading: Option<(u64, Doing<Bytes>)>,
    writing: Option<Doing<()>>,
    syncing: Option<Doing<()>>,
    seeking: Option<Doing<u64>>,
}

impl std::fmt::Debug for FileStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileStream({:?} at {})", self.file.node, self.position)
    }
}

impl FileStream {
    /// Begins at the file's first byte.
    pub fn new(file: Arc<File>) -> FileStream {
        FileStream { file, position: 0, reading: None, writing: None, syncing: None, seeking: None }
    }

    /// Waits for the write that was begun last.
    fn poll_written(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(writing) = &mut self.writing else { return Poll::Ready(Ok(())) };
        let written = ready!(Pin::new(writing).poll(cx));
        self.writing = None;
        Poll::Ready(done(written))
    }

    fn poll_sync(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_written(cx))?;
        let file = &self.file;
        let syncing = self.syncing.get_or_insert_with(|| {
            let file = file.clone();
            tokio::spawn(async move { file.sync().await })
        });
        let synced = ready!(Pin::new(syncing).poll(cx));
        self.syncing = None;
        Poll::Ready(done(synced))
    }
}

impl AsyncRead for FileStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_written(cx))?;
        let (file, at, length) = (self.file.clone(), self.position, into.remaining());
        // One that was given up before a seek is of no use.
        self.reading.take_if(|(from, _)| *from != at);
        let (_, reading) = self
            .reading
            .get_or_insert_with(|| (at, tokio::spawn(async move { file.read_at(at, length).await })));
        let read = ready!(Pin::new(reading).poll(cx));
        self.reading = None;
        // Whoever gave a wait up may come back with less room.
        let bytes = done(read)?;
        let taken = bytes.len().min(into.remaining());
        into.put_slice(&bytes[..taken]);
        self.position += taken as u64;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FileStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_written(cx))?;
        let (file, at) = (self.file.clone(), self.position);
        let bytes = Bytes::copy_from_slice(&bytes[..bytes.len().min(PIECE_BYTES)]);
        let length = bytes.len();
        self.reading = None;
        self.writing = Some(tokio::spawn(async move { file.write_at(at, bytes).await }));
        self.position += length as u64;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_sync(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_sync(cx)
    }
}

impl AsyncSeek for FileStream {
    fn start_seek(mut self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        let (file, position, writing) = (self.file.clone(), self.position, self.writing.take());
        self.seeking = Some(tokio::spawn(async move {
            if let Some(writing) = writing {
                writing.await.map_err(|_| ClientError::Closed)??;
            }
            let place = match to {
                SeekFrom::Start(place) => Some(place),
                SeekFrom::Current(by) => position.checked_add_signed(by),
                SeekFrom::End(by) => file.len().await?.checked_add_signed(by),
            };
            let text = "a place before the file's beginning";
            place.ok_or_else(|| ClientError::Master(MasterError::InvalidArgument(text.into())))
        }));
        Ok(())
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        if let Some(seeking) = &mut self.seeking {
            let place = ready!(Pin::new(seeking).poll(cx));
            self.seeking = None;
            self.position = done(place)?;
        }
        Poll::Ready(Ok(self.position))
    }
}
