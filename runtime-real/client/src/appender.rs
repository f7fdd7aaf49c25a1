//! Record append: each record is stored atomically and exactly once, even with concurrent writers.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use cairn_core_client::{AppendMode, Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::{Durability, FileId, HandleId};
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;

use super::options::Options;
use super::{Cluster, Result};

/// The maximum number of records of a stream in flight.
const MAX_RECORDS_IN_FLIGHT: usize = 4;

/// Options for opening a file for appends, returned by [`Cluster::append`]. Await it to open the file.
#[derive(Clone, Debug)]
#[must_use = "nothing happens until it is awaited"]
pub struct OpenAppend {
    pub(super) options: Options,
    pub(super) create: bool,
    pub(super) exclusive: bool,
}

impl OpenAppend {
    /// Sets whether to create the file if it is missing. The default is `true`.
    pub fn create(mut self, create: bool) -> OpenAppend {
        self.create = create;
        self
    }

    /// Sets the permission bits of a new file. The default is 0644, or what the directory's default ACL
    /// gives.
    pub fn mode(mut self, mode: u16) -> OpenAppend {
        self.options.mode = mode;
        self
    }

    /// Sets the replication target (N) of a new file. 0 selects the master's default.
    pub fn replication(mut self, replicas: u8) -> OpenAppend {
        self.options.storage.replication = replicas;
        self
    }

    /// Sets the write quorum (W) of a new file: how many replicas must store a record before it is
    /// acknowledged. 0 selects the master's default.
    pub fn quorum(mut self, replicas: u8) -> OpenAppend {
        self.options.storage.quorum = replicas;
        self
    }

    /// Sets the chunk size of a new file. 0 selects the master's default.
    pub fn chunk_bytes(mut self, bytes: u64) -> OpenAppend {
        self.options.storage.chunk_bytes = bytes;
        self
    }

    /// Sets the durability mode of a new file: whether records are acknowledged only once they would survive
    /// a power loss.
    pub fn durability(mut self, durability: Durability) -> OpenAppend {
        self.options.storage.durability = durability;
        self
    }

    /// Requests exclusive access. Once the file is open, existing appenders are fenced and new ones are
    /// rejected, until this writer closes or another exclusive writer takes over.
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
                    frame_length: cluster.tuning().frame_bytes.max(1) as usize,
                    cluster,
                    handle,
                    file,
                    length,
                    term,
                    buffered: BytesMut::new(),
                    in_flight: VecDeque::new(),
                    flush_or_close: None,
                    is_closing: false,
                    is_closed: false,
                }),
                other => unreachable!("unexpected response to OpenAppend: {other:?}"),
            }
        })
    }
}

type PendingResponse = oneshot::Receiver<Result<ClientResponse>>;

/// An append in flight. Await it to get the file offset at which the record was committed.
#[derive(Debug)]
#[must_use = "await it to learn whether the record was appended"]
pub struct Appending(PendingResponse);

impl Future for Appending {
    type Output = Result<u64>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<u64>> {
        match ready!(Pin::new(&mut self.0).poll(cx)).unwrap_or(Err(ClientError::Closed)) {
            Ok(ClientResponse::Appended { offset }) => Poll::Ready(Ok(offset)),
            Ok(other) => unreachable!("unexpected response to Append: {other:?}"),
            Err(error) => Poll::Ready(Err(error)),
        }
    }
}

/// A file open for appends. It stays valid if the file is renamed.
///
/// [`FileAppender::append`] appends records. Any number may be in flight, and they keep their order. The
/// [`AsyncWrite`] implementation appends a byte stream, which stays in order but may be interleaved with the
/// records of other writers. `flush` waits until all of it is stored.
///
/// Dropping a future does not cancel its append. Dropping the appender sends any buffered data but does not
/// report errors; use [`FileAppender::close`] to see them.
#[derive(Debug)]
pub struct FileAppender {
    cluster: Cluster,
    handle: HandleId,
    file: FileId,
    length: u64,
    term: u64,
    buffered: BytesMut,
    frame_length: usize,
    in_flight: VecDeque<Appending>,
    flush_or_close: Option<PendingResponse>,
    is_closing: bool,
    is_closed: bool,
}

impl FileAppender {
    /// Appends a record of 1 byte to 16 MiB. The append starts immediately; await the result to get the
    /// record's offset.
    pub fn append(&self, record: impl Into<Bytes>) -> Appending {
        self.start(record.into(), None)
    }

    /// Appends a record only if the file is exactly `length` bytes long. Otherwise the result is
    /// [`ClientError::LengthDiffers`].
    pub fn append_at(&self, length: u64, record: impl Into<Bytes>) -> Appending {
        self.start(record.into(), Some(length))
    }

    fn start(&self, record: Bytes, expected: Option<u64>) -> Appending {
        Appending(self.cluster.start(ClientRequest::Append { handle: self.handle, record, expected }))
    }

    /// Waits until all records appended so far are stored, or returns the error that prevents it.
    pub async fn flush(&mut self) -> Result<()> {
        std::future::poll_fn(|cx| self.poll_flushed(cx)).await
    }

    /// Waits for all records, and releases exclusive access if this writer has it.
    pub async fn close(mut self) -> Result<()> {
        std::future::poll_fn(|cx| self.poll_close(cx)).await
    }

    /// Returns the file's id, as in [`FileStatus::id`](crate::FileStatus::id).
    pub fn id(&self) -> FileId {
        self.file
    }

    /// Returns the file's length in bytes at the time it was opened.
    pub fn opened_at(&self) -> u64 {
        self.length
    }

    /// Returns the term of an exclusive writer, which is higher than all earlier terms, or 0 if this writer
    /// is not exclusive.
    pub fn term(&self) -> u64 {
        self.term
    }

    fn send_buffered(&mut self) {
        if !self.buffered.is_empty() {
            let part = self.buffered.split().freeze();
            let part = self.append(part);
            self.in_flight.push_back(part);
        }
    }

    /// Ready when fewer than `limit` records of the stream are in flight.
    fn poll_in_flight(&mut self, cx: &mut Context<'_>, limit: usize) -> Poll<Result<()>> {
        while self.in_flight.len() >= limit
            && let Some(first) = self.in_flight.front_mut()
        {
            let response = ready!(Pin::new(first).poll(cx));
            self.in_flight.pop_front();
            response?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush_or_close(&mut self, cx: &mut Context<'_>, request: ClientRequest) -> Poll<Result<()>> {
        let cluster = &self.cluster;
        let response = self.flush_or_close.get_or_insert_with(|| cluster.start(request));
        let response = ready!(Pin::new(response).poll(cx)).unwrap_or(Err(ClientError::Closed));
        self.flush_or_close = None;
        Poll::Ready(response.map(drop))
    }

    fn poll_flushed(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.send_buffered();
        ready!(self.poll_in_flight(cx, 1))?;
        self.poll_flush_or_close(cx, ClientRequest::Flush { handle: self.handle })
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.is_closed {
            return Poll::Ready(Ok(()));
        }
        self.send_buffered();
        ready!(self.poll_in_flight(cx, 1))?;
        if !std::mem::replace(&mut self.is_closing, true) {
            // The response to a flush that the caller cancelled must not be taken for the response to the
            // close.
            self.flush_or_close = None;
        }
        let closed = ready!(self.poll_flush_or_close(cx, ClientRequest::Close { handle: self.handle }));
        self.is_closed = true;
        Poll::Ready(closed)
    }
}

impl Drop for FileAppender {
    fn drop(&mut self) {
        if !self.is_closed {
            self.send_buffered();
            drop(self.cluster.start(ClientRequest::Close { handle: self.handle }));
        }
    }
}

impl AsyncWrite for FileAppender {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_closed {
            return Poll::Ready(Err(ClientError::BadHandle.into()));
        }
        ready!(self.poll_in_flight(cx, MAX_RECORDS_IN_FLIGHT))?;
        let count = bytes.len().min(self.frame_length - self.buffered.len());
        self.buffered.extend_from_slice(&bytes[..count]);
        if self.buffered.len() == self.frame_length {
            self.send_buffered();
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flushed(cx).map_err(io::Error::from)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_close(cx).map_err(io::Error::from)
    }
}
