//! The client's top-level state machine. It routes each input to its component and turns the components'
//! actions into effects.

use alloc::collections::BTreeMap;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::action::{Action, Context, Origin};
use super::appender::Appender;
use super::edits::Packs;
use super::edits::small_files::Draft;
use super::follower::{Follower, Tail};
use super::reader::sources::Sources;
use super::reader::{LOCATE_BYTES, ReadCall, unknown_length};
use super::requests::{Outcome, Requests};
use super::timers::{Sleeper, Timers};
use super::writer::Writer;
use super::{ClientRequest, ClientResponse, ClientResult, ClientSetup};
use cairn_core_types::config::ClientConfig;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, ClientId, Durability, FileId, HandleId, Peer, UploadId, WriterId};
use cairn_core_types::machine::{Effects, Input, Machine, WakeReason};
use cairn_core_types::message::{
    AppendMessage, Identity, MasterReply, MasterRequest, Message, ReadMessage, StorageOptions,
};
use cairn_core_types::rng::Rng;
use cairn_core_types::stats::{MetricKind, Metrics, put};
use cairn_core_types::time::Time;

pub(super) type Fx = Effects<ClientResult>;

/// The client state machine.
#[derive(Debug)]
pub struct Client {
    pub(super) config: ClientConfig,
    pub(super) rng: Rng,
    /// The identity for calls that do not specify one.
    pub(super) identity: Arc<Identity>,
    /// Present in a mount that uses directory delegations.
    pub(super) delegated: Option<alloc::boxed::Box<crate::delegation::Delegated>>,
    requests: Requests,
    pub(super) writers: BTreeMap<HandleId, Writer>,
    pub(super) drafts: BTreeMap<HandleId, Draft>,
    pub(super) appenders: BTreeMap<HandleId, Appender>,
    pub(super) readers: BTreeMap<HandleId, Reader>,
    pub(super) reads: BTreeMap<CallId, ReadCall>,
    pub(super) followers: BTreeMap<CallId, Follower>,
    pub(super) sources: Sources,
    pub(super) packs: Packs,
    pub(super) timers: Timers,
    last_handle: HandleId,
    recoveries: u64,
}

/// A file open for reading. Its content id is fixed, so all reads see the same contents.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) identity: Arc<Identity>,
    pub(super) path: Arc<str>,
    pub(super) file: FileId,
    length: u64,
    /// Whether `length` is only an upper bound.
    is_length_unknown: bool,
    /// The last known tail, for followers.
    pub(super) tail: Option<Tail>,
}

impl Client {
    pub fn new(setup: ClientSetup) -> Client {
        let mut rng = Rng::stream(setup.seed, "client");
        let client = ClientId(rng.u64());
        Client {
            identity: Arc::new(setup.identity),
            delegated: None,
            requests: Requests::new(client, setup.masters),
            sources: Sources::new(setup.config.cache_entries),
            config: setup.config,
            rng,
            writers: BTreeMap::new(),
            drafts: BTreeMap::new(),
            appenders: BTreeMap::new(),
            readers: BTreeMap::new(),
            reads: BTreeMap::new(),
            followers: BTreeMap::new(),
            packs: Packs::default(),
            timers: Timers::default(),
            last_handle: HandleId(0),
            recoveries: 0,
        }
    }

    /// Uses a faster Galois field kernel for degraded reads.
    pub fn with_gf_kernel(mut self, adder: cairn_core_types::erasure::GfKernel) -> Client {
        self.sources.adder = adder;
        self
    }

    /// Returns the client's metrics, which the simulator also checks against its bounds.
    pub fn metrics(&self) -> Metrics {
        use MetricKind::{Counter, Gauge};
        let mut into = Metrics::new();
        let recoveries = self.recoveries + self.writers.values().map(|w| w.recoveries).sum::<u64>();
        let all = [
            (Gauge, "cairn_client_requests", "Requests to the master in flight.", self.requests.len() as u64),
            (Gauge, "cairn_client_writers", "Files being written.", self.writers.len() as u64),
            (Gauge, "cairn_client_appenders", "Files being appended to.", self.appenders.len() as u64),
            (Gauge, "cairn_client_reads", "Reads in flight.", self.reads.len() as u64),
            (Gauge, "cairn_client_locations", "Cached extent locations.", self.sources.cache.len() as u64),
            (Counter, "cairn_client_requests_resent", "Requests that were resent.", self.requests.resent),
            (Counter, "cairn_client_chunks_given_up", "Chunks sealed before they were full.", recoveries),
            (
                Counter,
                "cairn_client_read_failovers",
                "Reads sent to another replica.",
                self.sources.failovers,
            ),
        ];
        for (kind, name, help, value) in all {
            put(&mut into, kind, name, help, value);
        }
        into
    }

    /// Returns the size of each internal table. Each must be bounded by the operations in flight and the
    /// configuration.
    pub fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        let (flights, busy) = self.sources.in_flight();
        Vec::from([
            ("requests", self.requests.len()),
            ("writers", self.writers.len()),
            ("appenders", self.appenders.len()),
            ("followers", self.followers.len()),
            ("packs", self.packs.len()),
            ("drafts", self.drafts.len()),
            ("readers", self.readers.len()),
            ("reads", self.reads.len()),
            ("reads of chunkservers", flights),
            ("busy servers", busy),
            ("suspect servers", self.sources.suspects()),
            ("alarms", self.timers.len()),
            ("locations", self.sources.cache.len()),
        ])
    }

    /// Runs one step of the request tracker under the client's own identity, and performs its actions.
    fn with_requests<T>(
        &mut self,
        now: Time,
        fx: &mut Fx,
        run: impl FnOnce(&mut Requests, &mut Context<'_>) -> T,
    ) -> T {
        let mut cx = Context::new(now, &self.config, &mut self.rng, &self.identity);
        let result = run(&mut self.requests, &mut cx);
        let wanted = cx.out;
        self.perform(now, wanted, fx);
        result
    }

    /// Performs the components' actions. Starting a request produces further actions, which are performed
    /// too.
    pub(super) fn perform(&mut self, now: Time, actions: Vec<Action>, fx: &mut Fx) {
        let mut queue = VecDeque::from(actions);
        while let Some(action) = queue.pop_front() {
            match action {
                Action::Send { to, message } => fx.send(to, message),
                Action::Close { peer } => {
                    fx.push(cairn_core_types::machine::Effect::Close { peer: peer.clone() });
                    self.on_peer_lost(now, &peer, fx);
                }
                Action::Reply { call, result } if Packs::is_own(call) => {
                    self.on_internal_reply(now, call, result, fx);
                }
                Action::Reply { call, result } => fx.reply(call, result),
                Action::Note { level, text } => fx.note(level, text),
                Action::Ask { identity, body, then, deadline } => {
                    let mut cx = Context::new(now, &self.config, &mut self.rng, &identity);
                    self.requests.start(&mut cx, body, then, deadline);
                    queue.extend(cx.out);
                }
            }
        }
    }

    pub(super) fn with_writer(
        &mut self,
        now: Time,
        handle: HandleId,
        fx: &mut Fx,
        run: impl FnOnce(&mut Writer, &mut Context<'_>),
    ) -> bool {
        let Some(writer) = self.writers.get_mut(&handle) else { return false };
        let mut cx = Context::new(now, &self.config, &mut self.rng, &writer.identity);
        run(writer, &mut cx);
        let wanted = cx.out;
        self.perform(now, wanted, fx);
        if let Some(writer) = self.writers.get(&handle) {
            if writer.gone {
                self.recoveries += writer.recoveries;
                self.writers.remove(&handle);
                self.timers.set(Sleeper::Writer(handle), None);
            } else {
                self.timers.set(Sleeper::Writer(handle), writer.next_wake(&self.config));
            }
        }
        true
    }

    pub(super) fn with_read(
        &mut self,
        now: Time,
        call: CallId,
        fx: &mut Fx,
        run: impl FnOnce(&mut ReadCall, &mut Context<'_>, &mut Sources),
    ) {
        let Some(read) = self.reads.get_mut(&call) else { return };
        let mut cx = Context::new(now, &self.config, &mut self.rng, &read.identity);
        run(read, &mut cx, &mut self.sources);
        let wanted = cx.out;
        self.perform(now, wanted, fx);
        if let Some(read) = self.reads.get(&call) {
            if read.gone {
                self.reads.remove(&call);
                self.timers.set(Sleeper::Read(call), None);
            } else {
                self.timers.set(Sleeper::Read(call), read.next_wake(&self.config));
            }
        }
    }

    pub(super) fn ask(
        &mut self,
        now: Time,
        identity: Arc<Identity>,
        body: MasterRequest,
        then: Origin,
        fx: &mut Fx,
    ) {
        let deadline = now + cairn_core_types::config::ms(self.config.operation_deadline_ms);
        self.perform(now, Vec::from([Action::Ask { identity, body, then, deadline }]), fx);
    }

    pub(super) fn on_call(
        &mut self,
        now: Time,
        call: CallId,
        identity: Arc<Identity>,
        request: ClientRequest,
        fx: &mut Fx,
    ) {
        let found = match request {
            // If wrappers are nested, the innermost identity applies.
            ClientRequest::As { identity, request } => {
                return self.on_call(now, call, Arc::new(identity), *request, fx);
            }
            ClientRequest::SetClock { at_zero, is_precise } => {
                self.requests.clock = Some((at_zero, is_precise));
                return fx.reply(call, Ok(ClientResponse::Done));
            }
            ClientRequest::Master(body) => {
                self.ask(now, identity, body, Origin::Call(call), fx);
                true
            }
            ClientRequest::Create { path, replace, mode, options } => {
                let options = self.options(options);
                if self.begin_draft(now, call, &identity, (&path, replace, mode), options, fx) {
                    return;
                }
                let body = MasterRequest::BeginUpload { path, replace, mode, options };
                self.ask(now, identity.clone(), body, Origin::Begin { call, identity }, fx);
                true
            }
            ClientRequest::Write { handle, data } if self.drafts.contains_key(&handle) => {
                self.on_draft_write(now, handle, (call, data), fx);
                true
            }
            ClientRequest::Write { handle, data } => {
                self.with_writer(now, handle, fx, |writer, cx| writer.on_write(cx, call, data))
            }
            ClientRequest::Close { handle } if self.appenders.contains_key(&handle) => {
                self.with_appender(now, handle, fx, |appender, cx| appender.on_close(cx, call))
            }
            ClientRequest::Close { handle } if self.drafts.contains_key(&handle) => {
                self.on_draft_close(now, handle, call, fx);
                true
            }
            ClientRequest::Close { handle } => {
                self.with_writer(now, handle, fx, |writer, cx| writer.on_close(cx, call))
            }
            ClientRequest::OpenAppend { path, mode } => {
                self.on_open_append(now, call, identity, (path, mode), fx);
                true
            }
            ClientRequest::Append { handle, record, expected } => {
                let append = |appender: &mut Appender, cx: &mut Context<'_>| {
                    appender.on_append(cx, call, record, expected);
                };
                self.with_appender(now, handle, fx, append)
            }
            ClientRequest::Flush { handle } => {
                self.with_appender(now, handle, fx, |appender, cx| appender.on_flush(cx, call))
            }
            ClientRequest::Follow { handle, offset, length } => {
                self.on_follow(now, call, handle, (offset, length.max(1)), fx)
            }
            ClientRequest::SetPackKey { handle, pack_key } => {
                self.drafts.entry(handle).and_modify(|draft| draft.pack_key = Some(pack_key));
                fx.reply(call, Ok(ClientResponse::Done));
                true
            }
            ClientRequest::Abort { handle } if self.drafts.contains_key(&handle) => {
                self.on_draft_abort(handle, call, fx);
                true
            }
            ClientRequest::Abort { handle } => {
                self.with_writer(now, handle, fx, |writer, cx| writer.on_abort(cx, call))
            }
            ClientRequest::Open { path } => {
                let body = MasterRequest::Locate { path: path.clone(), offset: 0, length: LOCATE_BYTES };
                let then = Origin::Open { call, path: Arc::from(path), identity: identity.clone() };
                self.ask(now, identity, body, then, fx);
                true
            }
            ClientRequest::OpenFile { file } => {
                let body = MasterRequest::LocateFile { file, offset: 0, length: LOCATE_BYTES };
                let path = Arc::from(format!("{file}"));
                self.ask(now, identity.clone(), body, Origin::Open { call, path, identity }, fx);
                true
            }
            ClientRequest::Edit { file, storage: (replication, quorum), pack_key, edits } => {
                let options =
                    StorageOptions { replication, quorum, chunk_bytes: 0, durability: Durability::Sync };
                let options = self.options(options);
                self.on_edit(now, call, identity, (file, options, pack_key), edits, fx);
                true
            }
            ClientRequest::Read { handle, offset, length } => {
                self.on_read(now, call, handle, (offset, length), fx)
            }
            ClientRequest::Fetch(plan) => {
                let Some((first, last)) = plan.extents.first().zip(plan.extents.last()) else {
                    return fx.reply(call, Ok(ClientResponse::Data(Vec::new())));
                };
                let (path, range) =
                    (format!("{}", plan.file), first.file_offset..last.file_offset + last.length);
                let mut read = ReadCall::new(call, identity, path.into(), plan.file, range, now);
                match plan.file {
                    FileId(0) => read.fixed = Some(plan.extents.into_iter().map(Arc::new).collect()),
                    _ => self.sources.cache.insert(plan),
                }
                self.reads.insert(call, read);
                return self.with_read(now, call, fx, |read, cx, sources| read.pump(cx, sources));
            }
            ClientRequest::Delegations(asked) => return self.on_delegation_call(call, asked, fx),
            ClientRequest::PublishSmall { file, pack_key, options } => {
                return self.on_publish_small(now, call, identity, (file, pack_key), options, fx);
            }
            ClientRequest::Age => {
                return fx.reply(call, Ok(ClientResponse::Age(self.requests.stale.oldest_ms)));
            }
            ClientRequest::Release { handle } => {
                let found = self.readers.remove(&handle).is_some();
                self.cancel_followers(now, handle, fx);
                if found {
                    fx.reply(call, Ok(ClientResponse::Done));
                }
                found
            }
        };
        if !found {
            fx.reply(call, Err(ClientError::BadHandle));
        }
    }

    fn on_read(
        &mut self,
        now: Time,
        call: CallId,
        handle: HandleId,
        (offset, length): (u64, u32),
        fx: &mut Fx,
    ) -> bool {
        let Some(reader) = self.readers.get(&handle) else { return false };
        let end = offset.saturating_add(u64::from(length)).min(reader.length);
        let reaches_bound = reader.is_length_unknown && end == reader.length;
        if offset >= end {
            let nothing = ClientResponse::Data(Vec::new());
            fx.reply(call, if reaches_bound { Err(unknown_length(&reader.path)) } else { Ok(nothing) });
            return true;
        }
        let (identity, path) = (reader.identity.clone(), reader.path.clone());
        let mut read = ReadCall::new(call, identity, path, reader.file, offset..end, now);
        read.reaches_bound = reaches_bound;
        self.reads.insert(call, read);
        self.with_read(now, call, fx, |read, cx, sources| read.pump(cx, sources));
        true
    }

    /// Fills unset options from the client's configuration. Durability has no unset value, so the caller's
    /// always applies.
    pub(super) fn options(&self, mut options: StorageOptions) -> StorageOptions {
        let or = |value: u8, default: u8| if value == 0 { default } else { value };
        if options.chunk_bytes == 0 {
            options.chunk_bytes = self.config.chunk_bytes;
        }
        options.replication = or(options.replication, self.config.replication);
        options.quorum = or(options.quorum, self.config.quorum);
        options
    }

    fn on_message(&mut self, now: Time, from: &Peer, message: Message, fx: &mut Fx) {
        match message {
            Message::MasterReply { request, result } => {
                let outcome = self.with_requests(now, fx, |requests, cx| {
                    requests.on_master_reply(cx, from, request, result)
                });
                if let Some(outcome) = outcome {
                    self.on_outcome(now, outcome, fx);
                }
            }
            Message::Append(message) => self.on_append(now, from, message, fx),
            Message::Read(ReadMessage::Reply { read, result }) => {
                if let Some(call) = self.sources.owner(read) {
                    if self.followers.contains_key(&call) {
                        return self.with_follower(now, call, fx, |follower, cx, sources| {
                            follower.on_read_reply(cx, sources, read, result);
                        });
                    }
                    self.with_read(now, call, fx, |waiting, cx, sources| {
                        waiting.on_read_reply(cx, sources, (from, read), result);
                    });
                } else if result.is_ok() {
                    self.sources.on_late_reply(read);
                }
            }
            // These messages are never sent to a client.
            Message::MasterRequest { .. }
            | Message::FromServer(_)
            | Message::ToServer(_)
            | Message::Masters(_)
            | Message::Read(
                ReadMessage::Request { .. } | ReadMessage::Next { .. } | ReadMessage::Decode { .. },
            ) => {}
        }
    }

    fn on_append(&mut self, now: Time, from: &Peer, message: AppendMessage, fx: &mut Fx) {
        let chunk = message.chunk();
        let (AppendMessage::Committed { version, .. }
        | AppendMessage::Failed { version, .. }
        | AppendMessage::Placed { version, .. }
        | AppendMessage::Declined { version, .. }) = message
        else {
            return;
        };
        self.on_tail_message(now, from, (chunk, version), &message, fx);
        let Some(handle) =
            self.writers.iter().find(|(_, w)| w.find(chunk, version).is_some()).map(|(handle, _)| *handle)
        else {
            return;
        };
        self.with_writer(now, handle, fx, |writer, cx| match message {
            AppendMessage::Committed { end, everywhere, .. } => {
                writer.on_committed(cx, from, (chunk, version), end, everywhere);
            }
            AppendMessage::Failed { server, error, .. } => {
                writer.on_failed(cx, from, (chunk, version), server, &error);
            }
            _ => {}
        });
    }

    fn on_outcome(&mut self, now: Time, (origin, result): Outcome, fx: &mut Fx) {
        match origin {
            Origin::Call(call) => fx.reply(call, result.map(ClientResponse::Master)),
            Origin::Begin { call, identity } => self.on_begun(now, call, identity, result, fx),
            Origin::Chunk { handle, ordinal } => {
                self.with_writer(now, handle, fx, |w, cx| w.on_chunk_reply(cx, ordinal, result));
            }
            Origin::Keep(handle) => {
                self.with_writer(now, handle, fx, |w, cx| w.on_keep_upload_reply(cx, result));
            }
            Origin::Complete(handle) => {
                self.with_writer(now, handle, fx, |w, cx| w.on_complete_reply(cx, result));
            }
            Origin::Open { call, path, identity } => self.on_opened(call, path, identity, result, fx),
            Origin::Locate { call } => {
                self.with_read(now, call, fx, |read, cx, sources| read.on_located(cx, sources, result));
            }
            Origin::OpenAppend { call, identity, exclusive } => {
                self.on_append_target(now, call, identity, exclusive, result, fx);
            }
            Origin::Take { call, identity, status } => {
                self.on_taken(now, call, (identity, &status), result, fx);
            }
            Origin::Tail(handle) => {
                self.with_appender(now, handle, fx, |a, cx| a.on_tail_reply(cx, result));
            }
            Origin::Released(handle) => {
                self.with_appender(now, handle, fx, |a, cx| a.on_released(cx, result));
            }
            Origin::Follow { call } => self.on_follow_located(now, call, result, fx),
            Origin::Draft { call, draft } => self.on_draft_checked(now, call, *draft, result, fx),
            Origin::DraftToUpload(handle) => self.on_draft_upload_begun(now, handle, result, fx),
            Origin::DirectoryKey(path) => self.on_directory_key(now, path, &result, fx),
            Origin::BeginPack(number) => self.on_pack_begun(now, number, result, fx),
            Origin::Flushed { pack, sent } => self.on_flushed(now, pack, sent, result, fx),
            Origin::Edited(number) => self.on_edited(now, number, result, fx),
            Origin::PackEnded(number) => self.on_pack_ended(now, number, result, fx),
            Origin::Masters => self.requests.on_masters(now, result),
            Origin::Ignored => {}
        }
    }

    fn on_begun(
        &mut self,
        now: Time,
        call: CallId,
        identity: Arc<Identity>,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let response = match result {
            Ok(MasterReply::Upload { upload, options }) => {
                let handle = self.next_handle();
                self.add_writer(now, handle, upload, identity);
                Ok(ClientResponse::Created { handle, chunk_bytes: options.chunk_bytes, upload })
            }
            Ok(reply) => Err(unexpected("creating a file", &reply)),
            Err(error) => Err(error),
        };
        fx.reply(call, response);
    }

    pub(super) fn add_writer(
        &mut self,
        now: Time,
        handle: HandleId,
        upload: UploadId,
        identity: Arc<Identity>,
    ) {
        let writer = Writer::new((handle, upload, WriterId(self.rng.u64())), identity, &self.config, now);
        self.timers.set(Sleeper::Writer(handle), writer.next_wake(&self.config));
        self.writers.insert(handle, writer);
    }

    fn on_opened(
        &mut self,
        call: CallId,
        path: Arc<str>,
        identity: Arc<Identity>,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let response = match result {
            Ok(MasterReply::Located(plan)) => {
                let handle = self.next_handle();
                let (length, file) = (plan.length, plan.file);
                let is_length_unknown = plan.is_length_unknown();
                self.readers
                    .insert(handle, Reader { identity, path, file, length, is_length_unknown, tail: None });
                self.sources.cache.insert(plan);
                Ok(ClientResponse::Opened { handle, length, file })
            }
            Ok(reply) => Err(unexpected("a location request", &reply)),
            Err(error) => Err(error),
        };
        fx.reply(call, response);
    }

    pub(super) fn next_handle(&mut self) -> HandleId {
        self.last_handle.0 += 1;
        self.last_handle
    }

    fn on_wake(&mut self, now: Time, fx: &mut Fx) {
        let given_up = self.with_requests(now, fx, Requests::on_wake);
        for outcome in given_up {
            self.on_outcome(now, outcome, fx);
        }
        // Wake each due component once. If its new timer is already due, it runs on the next wake.
        let mut due = Vec::new();
        while let Some(sleeper) = self.timers.pop_due(now) {
            due.push(sleeper);
        }
        for sleeper in due {
            match sleeper {
                Sleeper::Writer(handle) => {
                    self.with_writer(now, handle, fx, |writer, cx| writer.on_wake(cx));
                }
                Sleeper::Read(call) => {
                    self.with_read(now, call, fx, |read, cx, sources| read.on_wake(cx, sources));
                }
                Sleeper::Appender(handle) => {
                    self.with_appender(now, handle, fx, |appender, cx| appender.on_wake(cx));
                }
                Sleeper::Follower(call) => {
                    self.with_follower(now, call, fx, |f, cx, sources| f.on_wake(cx, sources));
                }
                Sleeper::Pack(number) => self.on_pack_due(now, number, fx),
            }
        }
    }

    fn on_peer_lost(&mut self, now: Time, peer: &Peer, fx: &mut Fx) {
        self.with_requests(now, fx, |requests, cx| requests.on_peer_lost(cx, peer));
        let handles: Vec<HandleId> = self.writers.keys().copied().collect();
        for handle in handles {
            self.with_writer(now, handle, fx, |writer, cx| writer.on_peer_lost(cx, peer));
        }
        let handles: Vec<HandleId> = self.appenders.keys().copied().collect();
        for handle in handles {
            self.with_appender(now, handle, fx, |appender, cx| appender.on_peer_lost(cx, peer));
        }
        let calls: Vec<CallId> = self.followers.keys().copied().collect();
        for call in calls {
            self.with_follower(now, call, fx, |f, cx, sources| f.on_peer_lost(cx, sources, peer));
        }
        let calls: Vec<CallId> = self.reads.keys().copied().collect();
        for call in calls {
            self.with_read(now, call, fx, |read, cx, sources| read.on_peer_lost(cx, sources, peer));
        }
    }
}

pub(super) fn unexpected(to: &str, reply: &MasterReply) -> ClientError {
    ClientError::Master(MasterError::Protocol(format!("unexpected response to {to}: {reply:?}")))
}

impl Client {
    pub(super) fn serve(&mut self, now: Time, input: Input<ClientRequest>, fx: &mut Fx) {
        match input {
            Input::Wake => self.on_wake(now, fx),
            Input::Message { from, message } => self.on_message(now, &from, message, fx),
            Input::Call { call, request } => {
                self.on_call(now, call, self.identity.clone(), request, fx);
            }
            Input::PeerLost { peer } => self.on_peer_lost(now, &peer, fx),
            // A client has no disk and accepts no connections.
            Input::DiskDone { .. } | Input::Proven { .. } => {}
        }
    }
}

impl Machine for Client {
    type Request = ClientRequest;
    type Response = ClientResult;

    fn handle(&mut self, now: Time, input: Input<ClientRequest>, fx: &mut Fx) {
        self.sources.expire_suspects(now);
        let Some(mut delegated) = self.delegated.take() else { return self.serve(now, input, fx) };
        delegated.host_clock = self.requests.clock;
        self.serve_with_delegations(&mut delegated, now, input, fx);
        self.delegated = Some(delegated);
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        let request = self.requests.next_wake().map(|at| (at, "a request is due"));
        let sleeper = self.timers.first().map(|(at, sleeper)| match sleeper {
            Sleeper::Writer(_) => (at, "a writer is due"),
            Sleeper::Read(_) => (at, "a read is due"),
            Sleeper::Appender(_) => (at, "an appender is due"),
            Sleeper::Follower(_) => (at, "a follower is due"),
            Sleeper::Pack(_) => (at, "a pack is due"),
        });
        let delegations = self
            .delegated
            .as_ref()
            .and_then(|delegated| delegated.next_wake())
            .map(|at| (at, "a delegation is due"));
        request.into_iter().chain(sleeper).chain(delegations).min()
    }
}
