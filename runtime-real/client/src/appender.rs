//! Appending to a file: each record whole, in one place, exactly once, whoever else appends.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use cairn_core::client::{AppendMode, Caller, ClientRequest, ClientResponse};
use cairn_core::error::ClientError;
use cairn_core::id::{Durability, FileId, HandleId};
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;

use super::options::Options;
use super::{Cluster, Result};

/// Parts of a stream that are under way at once.
const PARTS_WAITING: usize = 4;

/// How a file is to be appended to; await it to begin. From [`Cluster::append`].
#[derive(Clone, Debug)]
#[must_use = "nothing happens until it is awaited"]
pub struct OpenAppend {
    pub(super) options: Options,
    pub(super) create: bool,
    pub(super) exclusive: bool,
}

impl OpenAppend {
    /// Whether a missing file is made; otherwise it is.
    pub fn create(mut self, create: bool) -> OpenAppend {
        self.create = create;
        self
    }

    /// Permission bits of a new file; otherwise 0644.
    pub fn mode(mut self, mode: u16) -> OpenAppend {
        self.options.mode = mode;
        self
    }

    /// Number of replicas of a new file (N); 0 takes the master's default.
    pub fn replication(mut self, replicas: u8) -> OpenAppend {
        self.options.storage.replication = replicas;
        self
    }

    /// Replicas that must hold a record of a new file before it is acknowledged (W); 0 takes the master's default.
    pub fn quorum(mut self, replicas: u8) -> OpenAppend {
        self.options.storage.quorum = replicas;
        self
    }

    /// Chunk size of a new file; 0 takes the master's default.
    pub fn chunk_bytes(mut self, bytes: u64) -> OpenAppend {
        self.options.storage.chunk_bytes = bytes;
        self
    }

    /// Whether records of a new file are acknowledged only when they survive power loss.
    pub fn durability(mut self, durability: Durability) -> OpenAppend {
        self.options.storage.durability = durability;
        self
    }

    /// Takes the file for this writer alone: whoever appended to it before is shut out once this is ready, and so is everybody else until
    /// this writer is closed or another one takes the file.
    pub fn exclusive(mut self, exclusive: bool) -> OpenAppend {
        self.exclusive = exclusive;
        self
    }
}

impl IntoFuture for OpenAppend {
    type Output = Result<FileAppender>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<FileAppender>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let OpenAppend { options: Options { cluster, path, mode, storage }, create, exclusive } = self;
            let mode = AppendMode { create: create.then_some((mode, storage)), exclusive };
            let open = |mut paths: Vec<String>| {
                cluster.call(ClientRequest::OpenAppend { path: paths.remove(0), mode })
            };
            match cluster.through_links(vec![path], open).await? {
                ClientResponse::Appending { handle, file, length, term } => Ok(FileAppender {
                    frame: cluster.tuning().frame_bytes.max(1) as usize,
                    cluster,
                    handle,
                    file,
                    length,
                    term,
                    gathered: BytesMut::new(),
                    waiting: VecDeque::new(),
                    ending: None,
                    is_closing: false,
                    is_closed: false,
                }),
                other => unreachable!("{other:?} in answer to OpenAppend"),
            }
        })
    }
}

type Answer = oneshot::Receiver<Result<ClientResponse>>;

/// A record on its way. Await it for the offset at which it is in the file, for good.
#[derive(Debug)]
#[must_use = "whether the record was appended shows here"]
pub struct Appending(Answer);

impl Future for Appending {
    type Output = Result<u64>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<u64>> {
        match ready!(Pin::new(&mut self.0).poll(cx)).unwrap_or(Err(ClientError::Closed)) {
            Ok(ClientResponse::Appended { offset }) => Poll::Ready(Ok(offset)),
            Ok(other) => unreachable!("{other:?} in answer to Append"),
            Err(error) => Poll::Ready(Err(error)),
        }
    }
}

/// A file open for appends. It follows the file when that is moved.
///
/// [`FileAppender::append`] takes records; any number may be under way, and they keep their order. Through [`AsyncWrite`] a program
/// writes a stream, whose parts stay in order but may have records of others between them; `flush` waits until all of it is stored.
///
/// A future of it that is dropped takes nothing back: what was begun is on its way. So does the appender itself when it is dropped: it sends
/// what it had gathered, and nobody hears whether that was stored. [`FileAppender::close`] tells.
#[derive(Debug)]
pub struct FileAppender {
    cluster: Cluster,
    handle: HandleId,
    file: FileId,
    length: u64,
    term: u64,
    gathered: BytesMut,
    frame: usize,
    waiting: VecDeque<Appending>,
    ending: Option<Answer>,
    is_closing: bool,
    is_closed: bool,
}

impl FileAppender {
    /// Appends a record of 1 byte to 16 MiB. It is on its way when this returns; await the result to know where it is.
    pub fn append(&self, record: impl Into<Bytes>) -> Appending {
        self.start(record.into(), None)
    }

    /// Appends a record only if the file ends at `length`; else the result is [`ClientError::LengthDiffers`].
    pub fn append_at(&self, length: u64, record: impl Into<Bytes>) -> Appending {
        self.start(record.into(), Some(length))
    }

    fn start(&self, record: Bytes, expected: Option<u64>) -> Appending {
        Appending(self.cluster.start(ClientRequest::Append { handle: self.handle, record, expected }))
    }

    /// Waits until every record that was begun is stored, or fails with the reason why one can't be.
    pub async fn flush(&mut self) -> Result<()> {
        std::future::poll_fn(|cx| self.poll_all(cx)).await
    }

    /// Waits for all records, and lets others append if this writer was exclusive.
    pub async fn close(mut self) -> Result<()> {
        std::future::poll_fn(|cx| self.poll_close(cx)).await
    }

    /// The file's number, as in [`FileStatus::id`](crate::FileStatus::id).
    pub fn id(&self) -> FileId {
        self.file
    }

    /// The file's length in bytes when it was opened.
    pub fn opened_at(&self) -> u64 {
        self.length
    }

    /// The number of an exclusive writer, higher than that of any before it; 0 of others.
    pub fn term(&self) -> u64 {
        self.term
    }

    fn send_gathered(&mut self) {
        if !self.gathered.is_empty() {
            let part = self.gathered.split().freeze();
            let part = self.append(part);
            self.waiting.push_back(part);
        }
    }

    /// Ready when fewer than `limit` parts of the stream are under way.
    fn poll_waiting(&mut self, cx: &mut Context<'_>, limit: usize) -> Poll<Result<()>> {
        while self.waiting.len() >= limit
            && let Some(first) = self.waiting.front_mut()
        {
            let answer = ready!(Pin::new(first).poll(cx));
            self.waiting.pop_front();
            answer?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, request: ClientRequest) -> Poll<Result<()>> {
        let cluster = &self.cluster;
        let answer = self.ending.get_or_insert_with(|| cluster.start(request));
        let answer = ready!(Pin::new(answer).poll(cx)).unwrap_or(Err(ClientError::Closed));
        self.ending = None;
        Poll::Ready(answer.map(drop))
    }

    fn poll_all(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.send_gathered();
        ready!(self.poll_waiting(cx, 1))?;
        self.poll_end(cx, ClientRequest::Flush { handle: self.handle })
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.is_closed {
            return Poll::Ready(Ok(()));
        }
        self.send_gathered();
        ready!(self.poll_waiting(cx, 1))?;
        if !std::mem::replace(&mut self.is_closing, true) {
            // The response to a flush that the caller cancelled must not be taken for the response to the close.
            self.ending = None;
        }
        let closed = ready!(self.poll_end(cx, ClientRequest::Close { handle: self.handle }));
        self.is_closed = true;
        Poll::Ready(closed)
    }
}

impl Drop for FileAppender {
    fn drop(&mut self) {
        if !self.is_closed {
            self.send_gathered();
            drop(self.cluster.start(ClientRequest::Close { handle: self.handle }));
        }
    }
}

impl AsyncWrite for FileAppender {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_closed {
            return Poll::Ready(Err(ClientError::BadHandle.into()));
        }
        ready!(self.poll_waiting(cx, PARTS_WAITING))?;
        let taken = bytes.len().min(self.frame - self.gathered.len());
        self.gathered.extend_from_slice(&bytes[..taken]);
        if self.gathered.len() == self.frame {
            self.send_gathered();
        }
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_all(cx).map_err(io::Error::from)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_close(cx).map_err(io::Error::from)
    }
}
