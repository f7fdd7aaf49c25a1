//! Waits for a file to grow. The primary of the tail responds as soon as more data is committed. While there
//! is no tail, the follower polls the master. The next call goes straight to the same primary, so that a
//! leader election does not delay it.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::ClientResponse;
use super::action::{Context, Origin, Requester};

use super::reader::sources::Sources;
use super::reader::{ByteRange, LOCATE_BYTES, ReadCall};
use super::retry::backoff_delay;
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::{CallId, ChunkId, ChunkVersion, FileId, HandleId, Peer};
use cairn_core_types::message::{FilePlan, Identity, MasterReply, MasterRequest, ReadMessage, ReplicaPlace};
use cairn_core_types::payload::{MAX_PAYLOAD, Payload};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// How often to poll the master about a file that has no open tail.
const POLL_INTERVAL: Span = Span::from_ms(1_000);
/// How long a tail's location, and the master's permission to read it, stay valid. The follower then asks the
/// master again, in case the primary has changed.
const TAIL_TTL: Span = Span::from_ms(30_000);

/// A file open for reading. Its content id is fixed, so all reads see the same contents.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) identity: Arc<Identity>,
    pub(super) path: Arc<str>,
    pub(super) file: FileId,
    pub(super) length: u64,
    /// Whether `length` is only an upper bound.
    pub(super) is_length_unknown: bool,
    /// The last known tail, for followers.
    pub(super) tail: Option<Tail>,
}

/// The location of a file's tail, as last reported by the master.
#[derive(Clone, Debug)]
pub(super) struct Tail {
    chunk: ChunkId,
    version: ChunkVersion,
    file_offset: u64,
    primary: ReplicaPlace,
    expires: Time,
}

impl Tail {
    /// Returns the open tail in a plan that has just arrived, if it has a primary.
    pub(super) fn of(plan: &FilePlan, now: Time) -> Option<Tail> {
        let tail = plan.tail.as_ref()?;
        Some(Tail {
            chunk: tail.chunk.chunk,
            version: tail.chunk.version,
            file_offset: tail.file_offset,
            primary: tail.replicas.first()?.clone(),
            expires: now + TAIL_TTL,
        })
    }
}

/// The state of a follower.
#[derive(Debug)]
enum Phase {
    /// The next request is due at this time.
    Due(Time),
    Locating,
    Waiting {
        read: u64,
        primary: ReplicaPlace,
        expires: Time,
    },
}

/// One call of [`super::ClientRequest::Follow`].
#[derive(Debug)]
pub(super) struct Follower {
    call: CallId,
    pub(super) handle: HandleId,
    pub(super) identity: Arc<Identity>,
    path: Arc<str>,
    file: FileId,
    offset: u64,
    length: u32,
    phase: Phase,
    /// The tail being waited on, or to be tried before asking the master.
    pub(super) tail: Option<Tail>,
    attempt: u32,
    /// The call has completed and can be removed.
    pub(super) is_finished: bool,
}

impl Follower {
    pub(super) fn new(
        call: CallId,
        handle: HandleId,
        reader: &Reader,
        range: ByteRange,
        now: Time,
    ) -> Follower {
        Follower {
            call,
            handle,
            identity: reader.identity.clone(),
            path: reader.path.clone(),
            file: reader.file,
            offset: range.offset,
            length: range.length,
            phase: Phase::Due(now),
            tail: reader.tail.clone().filter(|tail| tail.file_offset <= range.offset && now < tail.expires),
            attempt: 0,
            is_finished: false,
        }
    }

    /// Returns the requested range, limited to the file's current `length`.
    pub(super) fn range(&self, length: u64) -> core::ops::Range<u64> {
        self.offset..length.min(self.offset.saturating_add(u64::from(self.length)))
    }

    /// Converts the follower into a read of data that is already available.
    pub(super) fn into_read(self, range: core::ops::Range<u64>, now: Time) -> ReadCall {
        ReadCall::new(
            Requester { call: self.call, identity: self.identity },
            self.path,
            self.file,
            range,
            now,
        )
    }

    pub(super) fn pump(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        if let Phase::Due(at) = self.phase
            && at <= cx.now
        {
            if let Some(tail) = self.tail.clone() {
                return self.poll_primary(cx, sources, tail);
            }
            self.phase = Phase::Locating;
            let body =
                MasterRequest::LocateFile { file: self.file, offset: self.offset, length: LOCATE_BYTES };
            // A timeout only causes a retry: a follower waits indefinitely.
            cx.request_master(body, Origin::Follow { call: self.call }, cx.now + cx.timeout());
        }
    }

    /// Handles the master's response. Returns the plan if there is data to read.
    pub(super) fn on_located(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        result: Result<MasterReply, ClientError>,
    ) -> Option<FilePlan> {
        match result {
            Ok(MasterReply::Located(plan)) if plan.length > self.offset => return Some(plan),
            Ok(MasterReply::Located(plan)) => match Tail::of(&plan, cx.now) {
                Some(tail) => self.poll_primary(cx, sources, tail),
                None => self.phase = Phase::Due(cx.now + POLL_INTERVAL),
            },
            Err(ClientError::Master(MasterError::NotFound(_))) => {
                self.reply(cx, Err(ClientError::Stale(String::from(&*self.path))));
            }
            Err(ClientError::Timeout(_)) => self.phase = Phase::Due(cx.now),
            Err(ClientError::Master(MasterError::QuorumLost { .. })) => {
                self.phase = Phase::Due(cx.now + POLL_INTERVAL)
            }
            Err(error) => self.reply(cx, Err(error)),
            Ok(reply) => {
                let error = MasterError::Protocol(alloc::format!("unexpected response: {reply:?}"));
                self.reply(cx, Err(ClientError::Master(error)));
            }
        }
        None
    }

    fn poll_primary(&mut self, cx: &mut Context<'_>, sources: &mut Sources, tail: Tail) {
        let primary = tail.primary.clone();
        let read = sources.start_read(self.call, &primary);
        let request = ReadMessage::Next {
            read,
            chunk: tail.chunk,
            version: tail.version,
            offset: self.offset.saturating_sub(tail.file_offset),
            length: self.length.min(MAX_PAYLOAD),
            token: primary.token,
        };
        cx.send(Peer::Dial(primary.address.clone()), request);
        self.phase = Phase::Waiting { read, primary, expires: tail.expires };
        self.tail = Some(tail);
    }

    /// Handles the primary's response.
    pub(super) fn on_read_reply(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        replied_read: u64,
        result: Result<Payload, ChunkError>,
    ) {
        let Phase::Waiting { read, primary, .. } = &self.phase else { return };
        if *read != replied_read {
            return;
        }
        sources.finish_read(replied_read, primary);
        match result {
            Ok(payload) if !payload.is_empty() && payload.len() <= u64::from(self.length) => {
                self.reply(cx, Ok(ClientResponse::Data(Vec::from([payload.bytes]))));
            }
            Ok(_) => self.locate_again_later(cx),
            Err(error) => {
                reached!("client.follows_next_tail");
                cx.note(cairn_core_types::machine::Level::Debug, error.to_string());
                self.locate_again_later(cx);
            }
        }
    }

    fn locate_again_later(&mut self, cx: &mut Context<'_>) {
        self.tail = None;
        self.phase = Phase::Due(cx.now + backoff_delay(self.attempt, cx.config.retry_ms.min(20), cx.rng));
        self.attempt += 1;
    }

    pub(super) fn on_peer_lost(&mut self, cx: &mut Context<'_>, sources: &mut Sources, peer: &Peer) {
        if let Phase::Waiting { read, primary, .. } = &self.phase
            && *peer == Peer::Dial(primary.address.clone())
        {
            sources.finish_read(*read, primary);
            self.locate_again_later(cx);
        }
    }

    pub(super) fn on_wake(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        if let Phase::Waiting { read, primary, expires } = &self.phase
            && *expires <= cx.now
        {
            sources.finish_read(*read, primary);
            self.phase = Phase::Due(cx.now);
            self.tail = None;
        }
        self.pump(cx, sources);
    }

    /// When to call [`Follower::on_wake`].
    pub(super) fn next_wake(&self) -> Option<Time> {
        match &self.phase {
            Phase::Due(at) => Some(*at),
            Phase::Locating => None,
            Phase::Waiting { expires, .. } => Some(*expires),
        }
    }

    /// Fails the call because its file was closed.
    pub(super) fn cancel(&mut self, cx: &mut Context<'_>, sources: &mut Sources) {
        if let Phase::Waiting { read, primary, .. } = &self.phase {
            sources.finish_read(*read, primary);
        }
        self.reply(cx, Err(ClientError::BadHandle));
    }

    fn reply(&mut self, cx: &mut Context<'_>, result: super::ClientResult) {
        cx.reply(self.call, result);
        self.is_finished = true;
    }
}
