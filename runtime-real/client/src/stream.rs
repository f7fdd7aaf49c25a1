//! Streams: files with a single writer and a lease, as in HDFS.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use cairn_core_client::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{Durability, ExclusiveWriter, HandleId};
use cairn_core_types::levels;
use cairn_core_types::message::{FileStatus, MasterReply, MasterRequest, StreamOpening};
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;

use super::options::Options;
use super::{Boxed, Cluster, Result};

/// Writes are collected into records of this size. A stream has one record in flight, so each must be large
/// enough to hide a round trip and a sync.
const RECORD_BYTES: usize = 8 << 20;

impl Cluster {
    /// Opens a file as its only writer. Await the result to get a [`StreamWriter`].
    ///
    /// Unlike with [`Cluster::create`], the file is visible at once, and so is all flushed data.
    pub fn stream(&self, path: impl Into<String>) -> OpenStream {
        OpenStream { options: self.options(path.into()), opening: StreamOpening::Create }
    }

    /// Fences the stream or exclusive appender that has a file, and waits until the file is sealed. It then
    /// has every byte that was acknowledged to that writer, and its length is final. Needs write permission.
    pub async fn recover_stream(&self, path: impl Into<String>) -> Result<FileStatus> {
        let path = path.into();
        self.require_level(levels::STREAMS, "recovering a stream").await?;
        let file = self.stat_target(&path).await?.node;
        let close = async || match self
            .master(MasterRequest::CloseStream { file, term: ExclusiveWriter::NONE })
            .await?
        {
            MasterReply::Status(status) => Ok(status.with_path(path.clone())),
            _ => Err(ClientError::Master(MasterError::NotFound(path.clone()))),
        };
        match close().await? {
            // The writer opened another tail before it was fenced.
            status if status.growing => close().await,
            status => Ok(status),
        }
    }
}

/// Options for a stream, returned by [`Cluster::stream`]. Await it to open the file.
#[derive(Clone, Debug)]
#[must_use = "nothing happens until it is awaited"]
pub struct OpenStream {
    options: Options,
    opening: StreamOpening,
}

impl OpenStream {
    /// Sets whether the file is new. The default is [`StreamOpening::Create`]. A file that has an exclusive
    /// writer gives [`MasterError::Taken`], unless it is replaced.
    pub fn opening(mut self, opening: StreamOpening) -> OpenStream {
        self.opening = opening;
        self
    }

    /// Sets the permission bits of a new file. The default is 0644, or what the directory's default ACL
    /// gives.
    pub fn mode(mut self, mode: u16) -> OpenStream {
        self.options.mode = mode;
        self
    }

    /// Sets the replication target (N) of a new file. 0 selects the master's default.
    pub fn replication(mut self, replicas: u8) -> OpenStream {
        self.options.storage.replication = replicas;
        self
    }

    /// Sets the chunk size of a new file. 0 selects the master's default.
    pub fn chunk_bytes(mut self, bytes: u64) -> OpenStream {
        self.options.storage.chunk_bytes = bytes;
        self
    }

    /// Sets the durability mode of a new file: whether a flush waits until the data would survive a power
    /// loss.
    pub fn durability(mut self, durability: Durability) -> OpenStream {
        self.options.storage.durability = durability;
        self
    }
}

impl IntoFuture for OpenStream {
    type Output = Result<StreamWriter>;
    type IntoFuture = Boxed<'static, StreamWriter>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let OpenStream { options: Options { cluster, path, mode, storage: options }, opening } = self;
            cluster.require_level(levels::STREAMS, "writing a stream").await?;
            // The call runs to its end even if this future is dropped, so that the writer's `drop` releases
            // the file.
            let open = |mut paths: Vec<String>| {
                let request = ClientRequest::OpenStream { path: paths.remove(0), opening, mode, options };
                let task = tokio::spawn(StreamWriter::open(cluster.clone(), request));
                async { task.await.unwrap_or(Err(ClientError::Closed)) }
            };
            match opening {
                StreamOpening::Append => cluster.through_links(vec![path], open).await,
                StreamOpening::Create | StreamOpening::Replace => open(vec![path]).await,
            }
        })
    }
}

/// What a writer has asked of the client last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Writing,
    Flushing,
    Closing,
}

/// The only writer of a file. It stays valid if the file is renamed.
///
/// The client renews the file's lease in the background. If it cannot reach the master for 30 seconds, or
/// another client calls [`Cluster::recover_stream`], the master seals the file and the writer fails with
/// [`MasterError::Taken`]. After any failure, every later call fails too.
///
/// Dropping the writer closes it in the background, and reports no error.
#[derive(Debug)]
pub struct StreamWriter {
    cluster: Cluster,
    handle: HandleId,
    status: FileStatus,
    position: u64,
    buffered: BytesMut,
    pending: VecDeque<oneshot::Receiver<Result<ClientResponse>>>,
    progress: Progress,
    failed: Option<ClientError>,
    /// A call of [`StreamWriter::write`] has not returned, so the caller cannot know how much it wrote.
    is_torn: bool,
}

impl StreamWriter {
    async fn open(cluster: Cluster, request: ClientRequest) -> Result<StreamWriter> {
        match cluster.call(request).await? {
            ClientResponse::Streaming { handle, status } => Ok(StreamWriter {
                cluster,
                handle,
                position: status.length,
                status,
                buffered: BytesMut::new(),
                pending: VecDeque::new(),
                progress: Progress::Writing,
                failed: None,
                is_torn: false,
            }),
            other => unreachable!("unexpected response to OpenStream: {other:?}"),
        }
    }

    /// Returns the file's attributes at the time it was opened.
    pub fn status(&self) -> &FileStatus {
        &self.status
    }

    /// Returns the file offset of the next write.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Appends all of `bytes`. Returns when there is room for more, and reports errors of earlier writes.
    /// Dropping the future before it completes makes the stream fail.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.check()?;
        self.is_torn = true;
        while !bytes.is_empty() {
            bytes = &bytes[poll_fn(|cx| self.poll_accept(cx, bytes)).await?..];
        }
        self.is_torn = false;
        Ok(())
    }

    /// Waits until a write quorum stores all data. New readers, `stat` and listings then see it.
    pub async fn flush(&mut self) -> Result<()> {
        poll_fn(|cx| self.poll_reach(cx, Progress::Flushing)).await
    }

    /// Stores all data, seals the file and releases it. A stream that has failed is released too.
    pub async fn close(&mut self) -> Result<()> {
        poll_fn(|cx| self.poll_reach(cx, Progress::Closing)).await
    }

    fn check(&mut self) -> Result<()> {
        if self.is_torn {
            let text = || format!("{}: an earlier write was cancelled", self.status.path);
            self.failed.get_or_insert_with(|| ClientError::WriteRefused(text()));
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn start(&mut self, request: ClientRequest) {
        self.pending.push_back(self.cluster.start(request));
    }

    fn send_buffered(&mut self) {
        if !self.buffered.is_empty() {
            let data = std::mem::take(&mut self.buffered).freeze();
            self.start(ClientRequest::Write { handle: self.handle, data });
        }
    }

    fn poll_pending(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        while let Some(first) = self.pending.front_mut() {
            let response = ready!(Pin::new(first).poll(cx)).unwrap_or(Err(ClientError::Closed));
            self.pending.pop_front();
            self.failed = self.failed.take().or(response.err());
        }
        Poll::Ready(self.failed.clone().map_or(Ok(()), Err))
    }

    fn poll_accept(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        ready!(self.poll_pending(cx))?;
        if self.progress == Progress::Closing {
            return Poll::Ready(Err(ClientError::BadHandle));
        }
        self.progress = Progress::Writing;
        let count = bytes.len().min(RECORD_BYTES - self.buffered.len());
        // Growing a buffer copies it, so one that is evidently not for a small file gets its full size.
        if self.buffered.len() + count >= RECORD_BYTES / 8 {
            self.buffered.reserve(RECORD_BYTES - self.buffered.len());
        }
        self.buffered.extend_from_slice(&bytes[..count]);
        self.position += count as u64;
        if self.buffered.len() == RECORD_BYTES {
            self.send_buffered();
        }
        Poll::Ready(Ok(count))
    }

    fn advance(&mut self, progress: Progress) {
        if self.progress == progress || self.progress == Progress::Closing {
            return;
        }
        self.progress = progress;
        if self.check().is_ok() {
            self.send_buffered();
        }
        let handle = self.handle;
        self.start(match progress {
            Progress::Closing => ClientRequest::Close { handle },
            Progress::Writing | Progress::Flushing => ClientRequest::Flush { handle },
        });
    }

    fn poll_reach(&mut self, cx: &mut Context<'_>, progress: Progress) -> Poll<Result<()>> {
        self.advance(progress);
        self.poll_pending(cx)
    }
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        if self.progress == Progress::Closing && self.pending.is_empty() {
            return;
        }
        self.advance(Progress::Closing);
        // The client stops with its last handle, so the writer's must outlive the close.
        if let (Ok(runtime), Some(closed)) = (tokio::runtime::Handle::try_current(), self.pending.pop_back())
        {
            let cluster = self.cluster.clone();
            runtime.spawn(async move { drop((closed.await, cluster)) });
        }
    }
}

impl AsyncWrite for StreamWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        self.poll_accept(cx, bytes).map_err(io::Error::from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_reach(cx, Progress::Flushing).map_err(io::Error::from)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_reach(cx, Progress::Closing).map_err(io::Error::from)
    }
}
