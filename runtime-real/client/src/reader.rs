//! Reads a file, sequentially with read-ahead or at any offset.

use std::collections::VecDeque;
use std::io::{self, SeekFrom};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use cairn_core_client::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{FileId, HandleId};
use cairn_core_types::message::MasterRequest;
use tokio::io::{AsyncRead, AsyncSeek, ReadBuf};
use tokio::sync::oneshot;

use super::holds::HoldGuard;
use super::{Cluster, FileFollower, Result};

/// The maximum size of one read-ahead request.
const AHEAD_BYTES: u64 = 4 * 1024 * 1024;
/// The maximum number of read-ahead requests in flight.
const MAX_READ_AHEAD_REQUESTS: usize = 4;
/// The size of the first read after opening or seeking, when access is not yet known to be sequential.
const FIRST_READ_BYTES: u64 = 256 * 1024;

/// The most data that one call requests at a time.
const MAX_BYTES_IN_FLIGHT: u64 = 64 * 1024 * 1024;
/// Reading a gap of less than this costs less than another request.
const MERGE_GAP_BYTES: u64 = 64 * 1024;

/// Returns sorted, disjoint ranges that cover all of `ranges`.
fn merged(ranges: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut spans: Vec<Range<u64>> = ranges.iter().filter(|range| !range.is_empty()).cloned().collect();
    spans.sort_by_key(|span| span.start);
    spans.dedup_by(|next, last| {
        let is_close = next.start < last.end.saturating_add(MERGE_GAP_BYTES);
        if is_close {
            last.end = last.end.max(next.end);
        }
        is_close
    });
    spans
}

impl Cluster {
    /// Opens the contents that another [`FileReader`] had, given its [`id`](FileReader::id) and
    /// [`exact_len`](FileReader::exact_len). Fails with [`ClientError::Stale`] if they no longer exist.
    ///
    /// `length` becomes the end of the file, so it must not be an [upper
    /// bound](FileReader::is_length_unknown). Once the file has outgrown a bound, nothing distinguishes it
    /// from a length that the file had.
    pub async fn reopen(&self, id: FileId, length: u64) -> Result<FileReader> {
        let stale = || ClientError::Stale(id.to_string());
        let mut reader = match self.open_content(id, length).await {
            Err(ClientError::Master(MasterError::NotFound(_))) => return Err(stale()),
            opened => opened?,
        };
        if reader.length < length {
            return Err(stale());
        }
        if length < reader.length {
            reader.bound_error = None;
        }
        reader.length = length;
        Ok(reader.held())
    }

    /// Opens contents by id, which are expected to have at least `length` bytes.
    pub(super) async fn open_content(&self, file: FileId, length: u64) -> Result<FileReader> {
        let open = || async {
            FileReader::new(self.clone(), self.call(ClientRequest::OpenFile { file }).await?).await
        };
        let reader = open().await?;
        if reader.length >= length {
            return Ok(reader);
        }
        // A restarted master does not know the length of an append log's last chunk, and queries the primary
        // only for a request that starts in that chunk.
        self.master(MasterRequest::LocateFile { file, offset: reader.length, length: 1 }).await?;
        open().await
    }
}

struct PendingRead {
    offset: u64,
    length: u64,
    response: oneshot::Receiver<Result<ClientResponse>>,
}

/// A file open for reading. Every byte is verified against its checksum before it is returned.
///
/// Sequential reads use a growing read-ahead window, and [`FileReader::next_bytes`] returns data without
/// copying. [`FileReader::read_at`] reads at any offset, and such calls can run concurrently.
pub struct FileReader {
    pub(super) cluster: Cluster,
    pub(super) handle: HandleId,
    length: u64,
    /// If `length` is only an upper bound, the error for an operation that depends on the end of the file.
    bound_error: Option<ClientError>,
    id: FileId,
    /// The offset of the next byte to return.
    pub(super) position: u64,
    ready: VecDeque<Bytes>,
    ahead: VecDeque<PendingRead>,
    /// The size of the next read-ahead request.
    step: u64,
    pub(super) hold: Option<HoldGuard>,
}

impl std::fmt::Debug for FileReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileReader({} at {} of {})", self.handle, self.position, self.length)
    }
}

impl FileReader {
    pub(super) async fn new(cluster: Cluster, opened: ClientResponse) -> Result<FileReader> {
        let ClientResponse::Opened { handle, length, file: id } = opened else {
            unreachable!("unexpected response to Open: {opened:?}")
        };
        // The reader exists before the first await, so that cancellation releases the handle.
        let mut reader = FileReader {
            cluster,
            handle,
            length,
            bound_error: None,
            id,
            position: 0,
            ready: VecDeque::new(),
            ahead: VecDeque::new(),
            step: FIRST_READ_BYTES,
            hold: None,
        };
        // `Opened` is released API and cannot gain a flag. The state machine answers an empty read at the end
        // without network traffic, and fails it if the length is only a bound.
        match into_parts(reader.start(length, 0).response.await) {
            Ok(_) => {}
            Err(error @ ClientError::Timeout(_)) => reader.bound_error = Some(error),
            Err(error) => return Err(error),
        }
        Ok(reader)
    }

    /// Keeps the contents from being freed while this reader exists. Files in snapshots cannot be held.
    pub(super) fn held(mut self) -> FileReader {
        if !self.is_empty() && self.id.of_present() == self.id {
            self.hold = Some(HoldGuard::new(&self.cluster, self.handle, self.id));
        }
        self
    }

    /// Returns the file's length in bytes at the time it was opened, or an upper bound if
    /// [the length was unknown](FileReader::is_length_unknown).
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Returns whether [`FileReader::len`] is only an upper bound, because the file is an append log whose
    /// last chunk was unavailable when it was opened. Reads that reach the bound or start beyond it then
    /// fail, and so do seeks from the end. Open the file again to learn its length.
    pub fn is_length_unknown(&self) -> bool {
        self.bound_error.is_some()
    }

    /// Like [`FileReader::len`], but fails with [`ClientError::Timeout`] instead of returning an upper bound.
    /// Use it to compute offsets from the end of the file.
    pub fn exact_len(&self) -> Result<u64> {
        self.bound_error.clone().map_or(Ok(self.length), Err)
    }

    /// Fails if a read at `offset` would report an upper bound as the end of the file. The state machine
    /// fails the reads that start below the bound and reach it, but never sees the ones that start later.
    fn check_start(&self, offset: u64) -> Result<()> {
        if offset < self.length { Ok(()) } else { self.exact_len().map(drop) }
    }

    /// Returns the content id, as in [`FileStatus::id`](crate::FileStatus::id). The bytes stored under one id
    /// never change.
    pub fn id(&self) -> FileId {
        self.id
    }

    /// Continues from the current position and follows the file as it grows.
    pub fn follow(self) -> FileFollower {
        FileFollower::new(self)
    }

    /// Returns whether the file was empty when it was opened.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Reads `length` bytes at `offset`, or fewer at the end of the file. Ignores the current position, and
    /// calls may run concurrently.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        let end = self.length.min(offset.saturating_add(length as u64));
        let mut only_part = None;
        let mut whole = BytesMut::new();
        self.read_parts(offset, end, |part| {
            if part.len() as u64 == end - offset {
                only_part = Some(part);
            } else {
                whole.reserve((end - offset) as usize - whole.len());
                whole.extend_from_slice(&part);
            }
        })
        .await?;
        Ok(only_part.unwrap_or_else(|| whole.freeze()))
    }

    /// Like [`FileReader::read_at`], but fills `buffer`. Returns the number of bytes read.
    pub async fn read_into(&self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        let end = self.length.min(offset.saturating_add(buffer.len() as u64));
        let mut filled = 0;
        self.read_parts(offset, end, |part| {
            buffer[filled..filled + part.len()].copy_from_slice(&part);
            filled += part.len();
        })
        .await?;
        Ok(filled)
    }

    /// Passes the bytes from `at` to `end`, which must be within the file, to `on_part`, in order.
    #[doc(hidden)]
    pub async fn read_parts(&self, mut at: u64, end: u64, mut on_part: impl FnMut(Bytes)) -> Result<()> {
        self.check_start(at)?;
        let mut reads = VecDeque::new();
        loop {
            while at < end && (reads.len() as u64) < MAX_BYTES_IN_FLIGHT / AHEAD_BYTES {
                let piece = AHEAD_BYTES.min(end - at);
                reads.push_back(self.start(at, piece));
                at += piece;
            }
            let Some(read) = reads.pop_front() else { return Ok(()) };
            into_parts(read.response.await)?.into_iter().for_each(&mut on_part);
        }
    }

    /// Reads several ranges concurrently, and returns their bytes in the same order. Ranges that are close
    /// together are read with one request.
    pub async fn read_ranges(&self, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        ranges.iter().try_for_each(|range| self.check_start(range.start))?;
        let ranges: Vec<Range<u64>> =
            ranges.iter().map(|range| range.start..range.end.min(self.length)).collect();
        let spans = merged(&ranges);
        let mut buffers: Vec<BytesMut> =
            spans.iter().map(|span| BytesMut::with_capacity((span.end - span.start) as usize)).collect();
        let mut pieces = Vec::new();
        for (index, span) in spans.iter().enumerate() {
            pieces.extend(
                span.clone()
                    .step_by(AHEAD_BYTES as usize)
                    .map(|at| (index, at, AHEAD_BYTES.min(span.end - at))),
            );
        }
        let mut pieces = pieces.into_iter();
        let mut reads = VecDeque::new();
        let mut in_flight = 0;
        loop {
            while in_flight + AHEAD_BYTES <= MAX_BYTES_IN_FLIGHT
                && let Some((index, at, length)) = pieces.next()
            {
                in_flight += length.max(MERGE_GAP_BYTES);
                reads.push_back((index, self.start(at, length)));
            }
            let Some((index, read)) = reads.pop_front() else { break };
            in_flight -= read.length.max(MERGE_GAP_BYTES);
            into_parts(read.response.await)?.iter().for_each(|part| buffers[index].extend_from_slice(part));
        }
        let buffers: Vec<Bytes> = buffers.into_iter().map(BytesMut::freeze).collect();
        let extract = |range: &Range<u64>| {
            let index = spans.partition_point(|span| span.end < range.end);
            buffers[index]
                .slice((range.start - spans[index].start) as usize..(range.end - spans[index].start) as usize)
        };
        Ok(ranges.iter().map(|range| if range.is_empty() { Bytes::new() } else { extract(range) }).collect())
    }

    /// Returns the next bytes without consuming them, or nothing at the end of the file.
    /// [`FileReader::seek_to`] moves past them.
    pub async fn peek(&mut self) -> Result<Bytes> {
        std::future::poll_fn(|cx| self.poll_ready(cx)).await?;
        Ok(self.ready.front().cloned().unwrap_or_default())
    }

    /// Returns the next buffer of sequential data, or `None` at the end of the file.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>> {
        std::future::poll_fn(|cx| self.poll_next_bytes(cx)).await
    }

    /// The polling form of [`FileReader::next_bytes`], for implementing streams.
    pub fn poll_next_bytes(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>>> {
        ready!(self.poll_ready(cx))?;
        let next = self.ready.pop_front();
        self.position += next.as_ref().map_or(0, |bytes| bytes.len() as u64);
        Poll::Ready(Ok(next))
    }

    /// Sets the position for sequential reads.
    pub fn seek_to(&mut self, position: u64) {
        if position == self.position {
            return;
        }
        // A short forward seek within the buffered data keeps the read-ahead.
        let skip = position.checked_sub(self.position).map(|skip| skip as usize);
        let buffered: usize = self.ready.iter().map(Bytes::len).sum();
        match skip {
            Some(mut skip) if skip <= buffered => {
                while let Some(first) = self.ready.front_mut() {
                    let step = skip.min(first.len());
                    first.advance(step);
                    skip -= step;
                    if !first.is_empty() {
                        break;
                    }
                    self.ready.pop_front();
                }
            }
            _ => {
                self.ready.clear();
                self.ahead.clear();
                self.step = FIRST_READ_BYTES;
            }
        }
        self.position = position;
    }

    fn start(&self, offset: u64, length: u64) -> PendingRead {
        let request = ClientRequest::Read { handle: self.handle, offset, length: length as u32 };
        PendingRead { offset, length, response: self.cluster.start(request) }
    }

    fn read_ahead(&mut self) {
        let buffered: u64 = self.ready.iter().map(|bytes| bytes.len() as u64).sum();
        let mut next = self.ahead.back().map_or(self.position + buffered, |last| last.offset + last.length);
        while next < self.length && self.ahead.len() < MAX_READ_AHEAD_REQUESTS {
            // Start with one small read. From the second one on, assume sequential access.
            if self.step == FIRST_READ_BYTES && !self.ahead.is_empty() {
                break;
            }
            let length = self.step.min(self.length - next);
            let read = self.start(next, length);
            self.ahead.push_back(read);
            next += length;
            if self.step == FIRST_READ_BYTES {
                break;
            }
        }
    }

    /// Ready when data is buffered or the end of the file is reached.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.check_start(self.position)?;
        while self.ready.is_empty() && self.position < self.length {
            self.read_ahead();
            let Some(first) = self.ahead.front_mut() else { break };
            let response = ready!(Pin::new(&mut first.response).poll(cx));
            let requested = first.length;
            self.ahead.pop_front();
            let parts = match into_parts(response) {
                Ok(parts) => parts,
                Err(error) => {
                    self.ahead.clear();
                    return Poll::Ready(Err(error));
                }
            };
            let received: u64 = parts.iter().map(|part| part.len() as u64).sum();
            assert!(received == requested, "a read of {requested} bytes within the file yielded {received}");
            self.ready.extend(parts.into_iter().filter(|part| !part.is_empty()));
            self.step = (self.step * 4).min(AHEAD_BYTES);
            self.read_ahead();
        }
        Poll::Ready(Ok(()))
    }
}

fn into_parts(
    response: std::result::Result<Result<ClientResponse>, oneshot::error::RecvError>,
) -> Result<Vec<Bytes>> {
    match response.unwrap_or(Err(ClientError::Closed))? {
        ClientResponse::Data(parts) => Ok(parts),
        other => unreachable!("unexpected response to Read: {other:?}"),
    }
}

impl Drop for FileReader {
    fn drop(&mut self) {
        drop(self.cluster.start(ClientRequest::Release { handle: self.handle }));
    }
}

impl AsyncRead for FileReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(this.poll_ready(cx))?;
        while buffer.remaining() > 0
            && let Some(first) = this.ready.front_mut()
        {
            let count = first.len().min(buffer.remaining());
            buffer.put_slice(&first[..count]);
            first.advance(count);
            if first.is_empty() {
                this.ready.pop_front();
            }
            this.position += count as u64;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncSeek for FileReader {
    fn start_seek(mut self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        let target = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(delta) => self.exact_len()?.checked_add_signed(delta),
            SeekFrom::Current(delta) => self.position.checked_add_signed(delta),
        };
        let target = target.ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, "cannot seek before the start of the file")
        })?;
        self.seek_to(target);
        Ok(())
    }

    fn poll_complete(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Poll::Ready(Ok(self.position))
    }
}
