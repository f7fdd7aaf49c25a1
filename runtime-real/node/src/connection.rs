//! Reads and writes the frames of one data-plane TCP connection.
//!
//! A payload is read directly into the buffer that is later written to disk or forwarded to the next server.
//! Its checksums are computed once, here.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cairn_core_types::message::Message;
use cairn_core_types::wire::frame::{self, FrameError, PREFIX_BYTES, Prefix};
use cairn_trust::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::buffer::Pool;

/// Size of the read buffer, so that prefixes, headers and acknowledgements need only one system call.
const AHEAD_BYTES: usize = 16 * 1024;
/// Limits on the frames and bytes of one vectored write.
const BATCH_FRAMES: usize = 32;
const BATCH_BYTES: usize = 2 * 1024 * 1024;
/// A started frame must be complete, and a write must make progress, within this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a payload waits for memory before its connection is closed. This is shorter than the writers'
/// timeout for a chunk, so that it first breaks a deadlock between servers that wait for each other's memory.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits on payload memory, per node and per connection.
#[derive(Clone, Debug)]
pub struct Budget {
    pub pool: Arc<Pool>,
    all: Option<Arc<Semaphore>>,
    each: usize,
    /// Whether a payload in the first frame is rejected. The sender is not yet authenticated then, and a
    /// frame that opens a chunk has no payload.
    is_unauthenticated: bool,
}

impl Budget {
    /// Limits payloads to `all` bytes over all connections, and to `each` bytes per connection. A payload
    /// counts until its last reference is dropped.
    pub fn new(all: u64, each: u64) -> Budget {
        // The limit must fit at least one frame.
        let bytes = |limit: u64| {
            limit.clamp(u64::from(cairn_core_types::payload::MAX_PAYLOAD), Semaphore::MAX_PERMITS as u64)
                as usize
        };
        Budget {
            pool: Arc::default(),
            all: Some(Arc::new(Semaphore::new(bytes(all)))),
            each: bytes(each),
            is_unauthenticated: false,
        }
    }

    /// Returns a budget without limits, for clients, which control how much they request and how long they
    /// keep it.
    pub fn unlimited() -> Budget {
        Budget { pool: Arc::default(), all: None, each: Semaphore::MAX_PERMITS, is_unauthenticated: false }
    }

    /// Returns the same budget for a connection whose peer is not yet authenticated.
    pub fn for_unauthenticated_peer(self) -> Budget {
        Budget { is_unauthenticated: true, ..self }
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    #[error("closed by the other side")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("protocol error: {0}")]
    Frame(#[from] FrameError),
    #[error("no progress for {} seconds", STALL_TIMEOUT.as_secs())]
    Stuck,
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
) -> Pin<Box<dyn Future<Output = Result<(), Broken>> + Send>> {
    match stream {
        Stream::Plain(stream) => serve_halves(stream.into_split(), queue, budget, deliver),
        private => serve_halves(tokio::io::split(private), queue, budget, deliver),
    }
}

fn serve_halves(
    (from, to): (impl AsyncRead + Send + Unpin + 'static, impl AsyncWrite + Send + Unpin + 'static),
    queue: mpsc::UnboundedReceiver<Message>,
    budget: Budget,
    deliver: Box<dyn FnMut(Message) + Send>,
) -> Pin<Box<dyn Future<Output = Result<(), Broken>> + Send>> {
    Box::pin(async move {
        let mut writer = Aborting(tokio::spawn(write_frames(to, queue)));
        let mut reading = pin!(read_frames(from, &budget, deliver));
        std::future::poll_fn(|cx| {
            if let Poll::Ready(end) = reading.as_mut().poll(cx) {
                return Poll::Ready(end);
            }
            let ended = std::task::ready!(Pin::new(&mut writer.0).poll(cx));
            Poll::Ready(ended.unwrap_or(Err(Broken::Closed)))
        })
        .await
    })
}

struct Aborting<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for Aborting<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Delivers frames as messages until the stream ends or a frame is invalid.
pub async fn read_frames(
    stream: impl AsyncRead + Unpin,
    budget: &Budget,
    mut deliver: impl FnMut(Message) + Send,
) -> Result<(), Broken> {
    let mut stream = BufReader::with_capacity(AHEAD_BYTES, stream);
    let own = Arc::new(Semaphore::new(budget.each));
    let mut header = Vec::new();
    let mut is_unauthenticated = budget.is_unauthenticated;
    loop {
        let mut prefix = [0; PREFIX_BYTES];
        // A connection may be idle indefinitely, but not in the middle of a frame.
        let got = stream.read(&mut prefix).await?;
        if got == 0 {
            return Err(Broken::Closed);
        }
        let rest = read_frame(&mut stream, &mut prefix, got, &mut header, (budget, is_unauthenticated), &own);
        is_unauthenticated = false;
        deliver(tokio::time::timeout(STALL_TIMEOUT, rest).await.map_err(|_| Broken::Stuck)??);
    }
}

async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    prefix: &mut [u8; PREFIX_BYTES],
    got: usize,
    header: &mut Vec<u8>,
    (budget, is_unauthenticated): (&Budget, bool),
    own: &Arc<Semaphore>,
) -> Result<Message, Broken> {
    stream.read_exact(&mut prefix[got..]).await?;
    let prefix = Prefix::parse(prefix)?;
    if is_unauthenticated && prefix.payload_length() > 0 {
        return Err(FrameError::Malformed.into());
    }
    header.resize(prefix.header_length(), 0);
    stream.read_exact(header).await?;
    let payload = match prefix.payload_length() {
        0 => Bytes::new(),
        length => {
            let permits = tokio::time::timeout(BUDGET_TIMEOUT, permits(length as u32, budget, own))
                .await
                .map_err(|_| Broken::Budget)?;
            let mut buffer = budget.pool.take(length);
            stream.read_exact(buffer.space()).await?;
            buffer.freeze(permits)
        }
    };
    Ok(frame::finish(prefix, header, payload)?)
}

type Permits = [Option<OwnedSemaphorePermit>; 2];

async fn permits(bytes: u32, budget: &Budget, own: &Arc<Semaphore>) -> Permits {
    // The semaphores are never closed, so acquiring cannot fail.
    let of_own = own.clone().acquire_many_owned(bytes).await.ok();
    let of_all = match &budget.all {
        Some(all) => all.clone().acquire_many_owned(bytes).await.ok(),
        None => None,
    };
    [of_own, of_all]
}

/// Writes messages as frames until the queue is closed.
pub async fn write_frames(
    mut stream: impl AsyncWrite + Unpin,
    mut queue: mpsc::UnboundedReceiver<Message>,
) -> Result<(), Broken> {
    let mut parts: Vec<Bytes> = Vec::new();
    while let Some(first) = queue.recv().await {
        let mut length = put(&mut parts, &first)?;
        while length < BATCH_BYTES && parts.len() < 2 * BATCH_FRAMES {
            let Ok(more) = queue.try_recv() else { break };
            length += put(&mut parts, &more)?;
        }
        write_all(&mut stream, &mut parts).await?;
        // TLS buffers data that the kernel did not accept immediately.
        tokio::time::timeout(STALL_TIMEOUT, stream.flush()).await.map_err(|_| Broken::Stuck)??;
    }
    tokio::time::timeout(STALL_TIMEOUT, stream.shutdown()).await.map_err(|_| Broken::Stuck)??;
    Ok(())
}

fn put(parts: &mut Vec<Bytes>, message: &Message) -> Result<usize, Broken> {
    let (head, payload) = frame::encode(message)?;
    let length = head.len() + payload.len();
    parts.push(head);
    if !payload.is_empty() {
        parts.push(payload);
    }
    Ok(length)
}

async fn write_all(stream: &mut (impl AsyncWrite + Unpin), parts: &mut Vec<Bytes>) -> Result<(), Broken> {
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut left = &mut slices[..];
    while !left.is_empty() {
        match tokio::time::timeout(STALL_TIMEOUT, stream.write_vectored(left))
            .await
            .map_err(|_| Broken::Stuck)??
        {
            0 => return Err(Broken::Closed),
            written => IoSlice::advance_slices(&mut left, written),
        }
    }
    parts.clear();
    Ok(())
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
        let (chunk, version, writer) = (ChunkId(7), ChunkVersion(1), WriterId(9));
        AppendMessage::Data { chunk, version, writer, record, committed: 0, payload }.into()
    }

    fn small(read: u64) -> Message {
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
        let (near, far) = tokio::io::duplex(100_000);
        let sent: Vec<Message> = (0..40)
            .map(|i| if i % 3 == 0 { small(i) } else { data(i, 40_000 * i as usize % (1 << 20)) })
            .collect();
        let (queue, waiting) = mpsc::unbounded_channel();
        for message in &sent {
            queue.send(message.clone()).unwrap();
        }
        drop(queue);
        let writer = tokio::spawn(write_frames(near, waiting));
        let mut got = Vec::new();
        let end = read_frames(far, &Budget::new(1 << 30, 1 << 30), collect(&mut got)).await;
        assert!(matches!(end, Err(Broken::Closed)), "{end:?}");
        assert!(got == sent);
        writer.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn connection_fails_when_payload_memory_stays_exhausted() {
        let (near, far) = tokio::io::duplex(1 << 23);
        let (queue, waiting) = mpsc::unbounded_channel();
        for record in 1..=3 {
            queue.send(data(record, 1 << 20)).unwrap();
        }
        let _writer = tokio::spawn(write_frames(near, waiting));
        let mut got = Vec::new();
        let budget = Budget::new(2 << 20, 1 << 30);
        let end = read_frames(far, &budget, collect(&mut got)).await;
        assert!(matches!(end, Err(Broken::Budget)), "{end:?}");
        assert_eq!(got.len(), 2);
        drop(got);
        assert_eq!(budget.all.unwrap().available_permits(), 2 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn partial_frame_times_out() {
        let (mut near, far) = tokio::io::duplex(1 << 20);
        let (head, _) = frame::encode(&small(1)).unwrap();
        near.write_all(&head[..head.len() - 1]).await.unwrap();
        let mut got = Vec::new();
        let end = read_frames(far, &Budget::unlimited(), collect(&mut got)).await;
        assert!(matches!(end, Err(Broken::Stuck)), "{end:?}");
    }

    #[tokio::test]
    async fn non_frame_input_fails_with_magic_error() {
        let (mut near, far) = tokio::io::duplex(1 << 20);
        near.write_all(b"GET / HTTP/1.1\r\nHost: cairn\r\n\r\n").await.unwrap();
        let mut got = Vec::new();
        let end = read_frames(far, &Budget::unlimited(), collect(&mut got)).await;
        assert!(matches!(end, Err(Broken::Frame(FrameError::Magic))), "{end:?}");
    }
}
