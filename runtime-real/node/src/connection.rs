//! Reads and writes the frames of one data-plane TCP connection.
//!
//! A payload is read directly into the buffer that is later written to disk or forwarded to the next server.
//! Its checksums are computed once, here.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core_types::message::Message;
use cairn_core_types::wire::frame::{self, FrameError, PREFIX_BYTES, Prefix};
use cairn_trust::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::buffer::Pool;

/// Size of the read buffer, so that prefixes, headers and acknowledgements need only one system call.
const READ_AHEAD_BYTES: usize = 16 * 1024;
/// Limits on the frames and bytes of one vectored write.
const BATCH_FRAMES: usize = 128;
const BATCH_BYTES: usize = 2 * 1024 * 1024;
/// A frame that follows a write this closely is part of a burst, and not the next step of a lone caller.
const BURST_GAP: Duration = Duration::from_micros(50);
/// Larger payloads and batches are copied, checksummed and encrypted on the thread pool, if the budget names
/// one.
const BULK_BYTES: usize = 256 * 1024;
/// A started frame must be complete, and a write must make progress, within this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a payload waits for memory before its connection is closed. This is shorter than the writers'
/// timeout for a chunk, so that it first breaks a deadlock between servers that wait for each other's memory.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits on payload memory, per node and per connection.
#[derive(Clone, Debug)]
pub struct Budget {
    pub pool: Arc<Pool>,
    total: Option<Arc<Semaphore>>,
    per_connection: usize,
    /// Whether a payload in the first frame is rejected. The sender is not yet authenticated then, and a
    /// frame that opens a chunk has no payload.
    is_unauthenticated: bool,
    /// The runtime for bulk data, if the connection is served by a state machine's own thread.
    workers: Option<Handle>,
}

impl Budget {
    /// Limits payloads to `total` bytes over all connections, and to `per_connection` bytes per connection. A
    /// payload counts until its last reference is dropped.
    pub fn new(total: u64, per_connection: u64) -> Budget {
        // The limit must fit at least one frame.
        let bytes = |limit: u64| {
            limit.clamp(u64::from(cairn_core_types::payload::MAX_PAYLOAD), Semaphore::MAX_PERMITS as u64)
                as usize
        };
        Budget {
            pool: Arc::default(),
            total: Some(Arc::new(Semaphore::new(bytes(total)))),
            per_connection: bytes(per_connection),
            is_unauthenticated: false,
            workers: None,
        }
    }

    /// Returns a budget without limits, for clients, which control how much they request and how long they
    /// keep it.
    pub fn unlimited() -> Budget {
        Budget {
            pool: Arc::default(),
            total: None,
            per_connection: Semaphore::MAX_PERMITS,
            is_unauthenticated: false,
            workers: None,
        }
    }

    /// Returns the same budget for connections that hand bulk data to `workers`.
    pub fn with_workers(self, workers: Handle) -> Budget {
        Budget { workers: Some(workers), ..self }
    }

    /// Returns the same budget for a connection whose peer is not yet authenticated.
    pub fn for_unauthenticated_peer(self) -> Budget {
        Budget { is_unauthenticated: true, ..self }
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("closed by the other side")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("protocol error: {0}")]
    Frame(#[from] FrameError),
    #[error("no progress for {} seconds", STALL_TIMEOUT.as_secs())]
    Stalled,
    #[error("no memory for another payload for {} seconds", BUDGET_TIMEOUT.as_secs())]
    Budget,
}

/// Serves a connection that was configured by [`super::socket::tune`], until it fails, or until `queue` is
/// closed and fully written.
pub fn serve(
    stream: Stream,
    queue: mpsc::UnboundedReceiver<Message>,
    budget: Budget,
    deliver: Box<dyn FnMut(Message) + Send>,
) -> Pin<Box<dyn Future<Output = Result<(), ConnectionError>> + Send>> {
    match stream {
        Stream::Plain(stream) => {
            let (reader, writer) = stream.into_split();
            serve_halves(reader, writer, queue, budget, deliver)
        }
        tls => {
            let (reader, writer) = tokio::io::split(tls);
            serve_halves(reader, writer, queue, budget, deliver)
        }
    }
}

fn serve_halves(
    read_half: impl AsyncRead + Send + Unpin + 'static,
    write_half: impl AsyncWrite + Send + Unpin + 'static,
    queue: mpsc::UnboundedReceiver<Message>,
    budget: Budget,
    deliver: Box<dyn FnMut(Message) + Send>,
) -> Pin<Box<dyn Future<Output = Result<(), ConnectionError>> + Send>> {
    Box::pin(async move {
        let mut writer = AbortOnDrop(tokio::spawn(write_frames(write_half, queue, budget.workers.clone())));
        let mut reading = pin!(read_frames(read_half, &budget, deliver));
        std::future::poll_fn(|cx| {
            if let Poll::Ready(result) = reading.as_mut().poll(cx) {
                return Poll::Ready(result);
            }
            let joined = std::task::ready!(Pin::new(&mut writer.0).poll(cx));
            Poll::Ready(joined.unwrap_or(Err(ConnectionError::Closed)))
        })
        .await
    })
}

struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs the transfer of `bytes`, on the `workers` if it is bulk data.
async fn transfer<T: Send + 'static>(
    bytes: usize,
    workers: Option<&Handle>,
    work: impl Future<Output = Result<T, ConnectionError>> + Send + 'static,
) -> Result<T, ConnectionError> {
    match workers.filter(|_| bytes >= BULK_BYTES) {
        Some(workers) => {
            (&mut AbortOnDrop(workers.spawn(work)).0).await.unwrap_or(Err(ConnectionError::Closed))
        }
        None => work.await,
    }
}

/// Returns `None` after `limit`. Most parts of small frames are buffered already, so the clock is read only if
/// `work` has to wait.
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    match std::future::poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await {
        Poll::Ready(result) => Some(result),
        Poll::Pending => tokio::time::timeout(limit, work).await.ok(),
    }
}

async fn unless_stalled<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, ConnectionError> {
    Ok(within(STALL_TIMEOUT, work).await.ok_or(ConnectionError::Stalled)??)
}

/// Delivers frames as messages until the stream ends or a frame is invalid.
async fn read_frames(
    stream: impl AsyncRead + Send + Unpin + 'static,
    budget: &Budget,
    mut deliver: impl FnMut(Message) + Send,
) -> Result<(), ConnectionError> {
    let mut stream = BufReader::with_capacity(READ_AHEAD_BYTES, stream);
    let connection_budget = Arc::new(Semaphore::new(budget.per_connection));
    let mut is_unauthenticated = budget.is_unauthenticated;
    loop {
        let mut prefix = [0; PREFIX_BYTES];
        // A connection may be idle indefinitely, but not in the middle of a frame.
        let prefix_length = stream.read(&mut prefix).await?;
        if prefix_length == 0 {
            return Err(ConnectionError::Closed);
        }
        unless_stalled(stream.read_exact(&mut prefix[prefix_length..])).await?;
        let prefix = Prefix::parse(&prefix)?;
        let length = prefix.payload_length();
        if std::mem::take(&mut is_unauthenticated) && length > 0 {
            return Err(FrameError::Malformed.into());
        }
        let mut header = vec![0; prefix.header_length()];
        unless_stalled(stream.read_exact(&mut header)).await?;
        if length == 0 {
            deliver(frame::finish(prefix, &header, Bytes::new())?);
            continue;
        }
        let permits = within(BUDGET_TIMEOUT, permits(length as u32, budget, &connection_budget))
            .await
            .ok_or(ConnectionError::Budget)?;
        let mut buffer = budget.pool.take(length);
        let read_payload = async move {
            unless_stalled(stream.read_exact(buffer.space())).await?;
            Ok((stream, frame::finish(prefix, &header, buffer.freeze(permits))?))
        };
        let message;
        (stream, message) = transfer(length, budget.workers.as_ref(), read_payload).await?;
        deliver(message);
    }
}

type Permits = [Option<OwnedSemaphorePermit>; 2];

async fn permits(bytes: u32, budget: &Budget, connection_budget: &Arc<Semaphore>) -> Permits {
    // The semaphores are never closed, so acquiring cannot fail.
    let connection_permit = connection_budget.clone().acquire_many_owned(bytes).await.ok();
    let total_permit = match &budget.total {
        Some(total) => total.clone().acquire_many_owned(bytes).await.ok(),
        None => None,
    };
    [connection_permit, total_permit]
}

/// Writes messages as frames until the queue is closed.
async fn write_frames(
    mut stream: impl AsyncWrite + Send + Unpin + 'static,
    mut queue: mpsc::UnboundedReceiver<Message>,
    workers: Option<Handle>,
) -> Result<(), ConnectionError> {
    let mut last_write: Option<Instant> = None;
    while let Some(first) = queue.recv().await {
        let mut parts = Vec::new();
        let mut length = push_frame(&mut parts, &first)?;
        if length < BULK_BYTES && last_write.is_some_and(|at| at.elapsed() < BURST_GAP) {
            // tokio runs a woken task next, so each caller of a burst would get its own system call. Let the
            // other callers queue their frames first.
            tokio::task::yield_now().await;
        }
        while length < BATCH_BYTES && parts.len() < 2 * BATCH_FRAMES {
            let Ok(message) = queue.try_recv() else { break };
            length += push_frame(&mut parts, &message)?;
        }
        let write_batch = async move { write_all(&mut stream, &parts).await.map(|()| stream) };
        stream = transfer(length, workers.as_ref(), write_batch).await?;
        last_write = Some(Instant::now());
    }
    unless_stalled(stream.shutdown()).await
}

fn push_frame(parts: &mut Vec<Bytes>, message: &Message) -> Result<usize, ConnectionError> {
    let (head, payload) = frame::encode(message)?;
    let length = head.len() + payload.len();
    parts.push(head);
    if !payload.is_empty() {
        parts.push(payload);
    }
    Ok(length)
}

async fn write_all(stream: &mut (impl AsyncWrite + Unpin), parts: &[Bytes]) -> Result<(), ConnectionError> {
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut remaining = &mut slices[..];
    while !remaining.is_empty() {
        match unless_stalled(stream.write_vectored(remaining)).await? {
            0 => return Err(ConnectionError::Closed),
            written => IoSlice::advance_slices(&mut remaining, written),
        }
    }
    // TLS buffers data that the kernel did not accept immediately.
    unless_stalled(stream.flush()).await
}

#[cfg(test)]
mod tests {
    use cairn_core_types::id::{ChunkId, ChunkVersion, WriterId};
    use cairn_core_types::message::{AppendMessage, ReadMessage};
    use cairn_core_types::payload::Payload;

    use super::*;

    fn data(record: u64, length: usize) -> Message {
        let bytes: Vec<u8> = (0..length).map(|i| (i as u64 * 7 + record) as u8).collect();
        let payload = Payload::new(65_000 * record, Bytes::from(bytes));
        let chunk = ChunkId(7);
        let version = ChunkVersion(1);
        let writer = WriterId(9);
        AppendMessage::Data { chunk, version, writer, record, committed: 0, payload }.into()
    }

    fn read_request(read: u64) -> Message {
        ReadMessage::Request {
            read,
            chunk: ChunkId(1),
            version: ChunkVersion(1),
            offset: 0,
            length: 5,
            token: None,
        }
        .into()
    }

    fn collect(into: &mut Vec<Message>) -> impl FnMut(Message) + Send {
        |message| into.push(message)
    }

    #[tokio::test]
    async fn frames_arrive_as_they_were_sent_and_in_order() {
        let (local, remote) = tokio::io::duplex(100_000);
        let sent: Vec<Message> = (0..40)
            .map(|i| if i % 3 == 0 { read_request(i) } else { data(i, 40_000 * i as usize % (1 << 20)) })
            .collect();
        let (queue, receiver) = mpsc::unbounded_channel();
        for message in &sent {
            queue.send(message.clone()).unwrap();
        }
        drop(queue);
        let writer = tokio::spawn(write_frames(local, receiver, Some(Handle::current())));
        let mut received = Vec::new();
        let budget = Budget::new(1 << 30, 1 << 30).with_workers(Handle::current());
        let result = read_frames(remote, &budget, collect(&mut received)).await;
        assert!(matches!(result, Err(ConnectionError::Closed)), "{result:?}");
        assert!(received == sent);
        writer.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn connection_fails_when_payload_memory_stays_exhausted() {
        let (local, remote) = tokio::io::duplex(1 << 23);
        let (queue, receiver) = mpsc::unbounded_channel();
        for record in 1..=3 {
            queue.send(data(record, 1 << 20)).unwrap();
        }
        let _writer = tokio::spawn(write_frames(local, receiver, None));
        let mut received = Vec::new();
        let budget = Budget::new(2 << 20, 1 << 30);
        let result = read_frames(remote, &budget, collect(&mut received)).await;
        assert!(matches!(result, Err(ConnectionError::Budget)), "{result:?}");
        assert_eq!(received.len(), 2);
        drop(received);
        assert_eq!(budget.total.unwrap().available_permits(), 2 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn partial_frame_times_out() {
        let (mut local, remote) = tokio::io::duplex(1 << 20);
        let (head, _) = frame::encode(&read_request(1)).unwrap();
        local.write_all(&head[..head.len() - 1]).await.unwrap();
        let mut received = Vec::new();
        let result = read_frames(remote, &Budget::unlimited(), collect(&mut received)).await;
        assert!(matches!(result, Err(ConnectionError::Stalled)), "{result:?}");
    }

    #[tokio::test]
    async fn non_frame_input_fails_with_magic_error() {
        let (mut local, remote) = tokio::io::duplex(1 << 20);
        local.write_all(b"GET / HTTP/1.1\r\nHost: cairn\r\n\r\n").await.unwrap();
        let mut received = Vec::new();
        let result = read_frames(remote, &Budget::unlimited(), collect(&mut received)).await;
        assert!(matches!(result, Err(ConnectionError::Frame(FrameError::Magic))), "{result:?}");
    }
}
