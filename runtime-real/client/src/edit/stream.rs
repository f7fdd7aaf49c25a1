//! Implements tokio's I/O traits for an editable [`File`].

use std::io::{self, SeekFrom};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use cairn_core_types::error::{ClientError, MasterError};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};
use tokio::task::{JoinError, JoinHandle};

use super::{File, PIECE_BYTES};
use crate::Result;

type Task<T> = JoinHandle<Result<T>>;

/// Converts the result of a spawned task.
fn flatten<T>(joined: std::result::Result<Result<T>, JoinError>) -> io::Result<T> {
    joined.map_err(io::Error::other)?.map_err(io::Error::from)
}

/// Waits for a task, if there is one, and clears it.
fn poll_done<T>(slot: &mut Option<Task<T>>, cx: &mut Context<'_>) -> Poll<io::Result<Option<T>>> {
    let Some(task) = slot else { return Poll::Ready(Ok(None)) };
    let joined = ready!(Pin::new(task).poll(cx));
    *slot = None;
    Poll::Ready(flatten(joined).map(Some))
}

/// Wraps a [`File`] with a position, and implements tokio's read, write and seek traits. `flush` and
/// `shutdown` sync the file. A write error is returned by the next operation.
pub struct FileStream {
    file: Arc<File>,
    position: u64,
    /// The read in flight and its offset.
    reading: Option<(u64, Task<Bytes>)>,
    writing: Option<Task<()>>,
    syncing: Option<Task<()>>,
    seeking: Option<Task<u64>>,
}

impl std::fmt::Debug for FileStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileStream({:?} at {})", self.file.node, self.position)
    }
}

impl FileStream {
    /// Creates a stream positioned at the start of the file.
    pub fn new(file: Arc<File>) -> FileStream {
        FileStream { file, position: 0, reading: None, writing: None, syncing: None, seeking: None }
    }

    /// Waits for the write in flight.
    fn poll_written(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll_done(&mut self.writing, cx).map_ok(drop)
    }
}

impl AsyncRead for FileStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_written(cx))?;
        let file = self.file.clone();
        let at = self.position;
        let length = buffer.remaining();
        // Discard a read that was cancelled before a seek.
        self.reading.take_if(|(from, _)| *from != at);
        let (_, reading) = self
            .reading
            .get_or_insert_with(|| (at, tokio::spawn(async move { file.read_at(at, length).await })));
        let read = ready!(Pin::new(reading).poll(cx));
        self.reading = None;
        // A caller that cancelled a read may retry with a smaller buffer.
        let bytes = flatten(read)?;
        let count = bytes.len().min(buffer.remaining());
        buffer.put_slice(&bytes[..count]);
        self.position += count as u64;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FileStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_written(cx))?;
        let file = self.file.clone();
        let at = self.position;
        let bytes = Bytes::copy_from_slice(&bytes[..bytes.len().min(PIECE_BYTES)]);
        let length = bytes.len();
        self.reading = None;
        self.writing = Some(tokio::spawn(async move { file.write_at(at, bytes).await }));
        self.position += length as u64;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_written(cx))?;
        let file = self.file.clone();
        self.syncing.get_or_insert_with(|| tokio::spawn(async move { file.sync().await }));
        poll_done(&mut self.syncing, cx).map_ok(drop)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

impl AsyncSeek for FileStream {
    fn start_seek(mut self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        let file = self.file.clone();
        let position = self.position;
        let writing = self.writing.take();
        self.seeking = Some(tokio::spawn(async move {
            if let Some(writing) = writing {
                writing.await.map_err(|_| ClientError::Closed)??;
            }
            let target = match to {
                SeekFrom::Start(target) => Some(target),
                SeekFrom::Current(delta) => position.checked_add_signed(delta),
                SeekFrom::End(delta) => file.len().await?.checked_add_signed(delta),
            };
            let text = "cannot seek before the start of the file";
            target.ok_or_else(|| ClientError::Master(MasterError::InvalidArgument(text.into())))
        }));
        Ok(())
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        self.position = ready!(poll_done(&mut self.seeking, cx))?.unwrap_or(self.position);
        Poll::Ready(Ok(self.position))
    }
}
