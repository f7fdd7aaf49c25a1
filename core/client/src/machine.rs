//! The client's top-level state machine. It routes each input to its component and turns the components'
//! actions into effects.

mod appends;
mod calls;
mod delegations;

use alloc::collections::BTreeMap;
use alloc::collections::VecDeque;

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::action::{Action, Context, Origin, Requester};
use super::appender::table::Appenders;
use super::drafts::Drafts;
use super::edits::{PackEnv, Packs};
use super::follower::{Follower, Reader};
use super::handles::{BadHandle, Handles};
use super::host::Host;
use super::reader::sources::Sources;
use super::reader::{ReadCall, ReadReply};
use super::requests::Requests;
use super::streams::{Stream, Streams};
use super::timers::{TimerOwner, Timers};
use super::writer::Writer;
use super::{ClientRequest, ClientResponse, ClientResult, ClientSetup};
use cairn_core_types::config::{ClientConfig, ms};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::{CallId, ClientId, HandleId, Peer};
use cairn_core_types::machine::Effect;
use cairn_core_types::machine::{Effects, Input, Machine, WakeReason};
use cairn_core_types::message::{
    AppendMessage, Edited, Identity, MasterReply, MasterRequest, Message, ReadMessage,
};
use cairn_core_types::rng::Rng;
use cairn_core_types::stats::{MetricKind, Metrics, put};
use cairn_core_types::time::Time;

type ClientEffects = Effects<ClientResult>;

/// The client state machine.
#[derive(Debug)]
pub struct Client {
    config: ClientConfig,
    rng: Rng,
    /// The time of the input that is being handled.
    now: Time,
    /// The identity for calls that do not specify one.
    identity: Arc<Identity>,
    /// Present in a mount that uses directory delegations.
    delegated: Option<alloc::boxed::Box<crate::delegation::Delegated>>,
    requests: Requests,
    writers: BTreeMap<HandleId, Writer>,
    drafts: Drafts,
    streams: Streams,
    appenders: Appenders,
    readers: BTreeMap<HandleId, Reader>,
    reads: BTreeMap<CallId, ReadCall>,
    followers: BTreeMap<CallId, Follower>,
    sources: Sources,
    packs: Packs,
    timers: Timers,
    handles: Handles,
    early_seals: u64,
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
            now: Time::ZERO,
            writers: BTreeMap::new(),
            drafts: Drafts::default(),
            streams: Streams::default(),
            appenders: Appenders::default(),
            readers: BTreeMap::new(),
            reads: BTreeMap::new(),
            followers: BTreeMap::new(),
            packs: Packs::default(),
            timers: Timers::default(),
            handles: Handles::default(),
            early_seals: 0,
        }
    }

    /// Uses a faster Galois field kernel for degraded reads.
    pub fn with_gf_kernel(mut self, gf_kernel: cairn_core_types::erasure::GfKernel) -> Client {
        self.sources.gf_kernel = gf_kernel;
        self
    }

    /// Does what [`ClientRequest::SetHost`] does.
    pub fn set_host(&mut self, host: Host) {
        self.requests.writer_hosts = if host.has_local_writes { host.names.clone() } else { Vec::new() };
        self.sources.locality.set_host(host);
    }

    /// Returns the client's metrics, which the simulator also checks against its bounds.
    pub fn metrics(&self) -> Metrics {
        use MetricKind::{Counter, Gauge};
        let mut metrics = Metrics::new();
        let early_seals =
            self.early_seals + self.writers.values().map(|writer| writer.early_seals).sum::<u64>();
        let rows = [
            (Gauge, "cairn_client_requests", "Requests to the master in flight.", self.requests.len() as u64),
            (Gauge, "cairn_client_writers", "Files being written.", self.writers.len() as u64),
            (Gauge, "cairn_client_appenders", "Files being appended to.", self.appenders.len() as u64),
            (Gauge, "cairn_client_reads", "Reads in flight.", self.reads.len() as u64),
            (Gauge, "cairn_client_locations", "Cached extent locations.", self.sources.cache.len() as u64),
            (Counter, "cairn_client_requests_resent", "Requests that were resent.", self.requests.resent),
            (Counter, "cairn_client_chunks_given_up", "Chunks sealed before they were full.", early_seals),
            (
                Counter,
                "cairn_client_read_failovers",
                "Reads sent to another replica.",
                self.sources.failovers,
            ),
        ];
        for (kind, name, help, value) in rows {
            put(&mut metrics, kind, name, help, value);
        }
        metrics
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
            ("streams", self.streams.len()),
            ("sessions of streams", self.streams.session_count()),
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
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Requests, &mut Context<'_>) -> T,
    ) -> T {
        let mut cx = Context::new(self.now, &self.config, &mut self.rng, &self.identity);
        let result = run(&mut self.requests, &mut cx);
        let actions = cx.actions;
        self.perform(actions, effects);
        result
    }

    /// Performs the components' actions. Starting a request produces further actions, which are performed
    /// too.
    fn perform(&mut self, actions: Vec<Action>, effects: &mut ClientEffects) {
        let mut queue = VecDeque::from(actions);
        while let Some(action) = queue.pop_front() {
            match action {
                Action::Send { to, message } => effects.send(to, message),
                Action::Close { peer } => {
                    effects.push(Effect::Close { peer: peer.clone() });
                    self.on_peer_lost(&peer, effects);
                }
                Action::Reply { call, result } if Packs::is_internal_call(call) => {
                    self.with_packs(effects, |packs, env| packs.on_internal_reply(env, call, result));
                }
                Action::Reply { call, result } => match Streams::caller_of(call) {
                    Some(handle) => {
                        _ = self
                            .with_stream(handle, effects, |stream, cx| stream.on_internal_reply(cx, result))
                    }
                    None => effects.reply(call, result),
                },
                Action::Note { level, text } => effects.note(level, text),
                Action::RequestMaster { identity, body, origin, deadline } => {
                    let mut cx = Context::new(self.now, &self.config, &mut self.rng, &identity);
                    self.requests.start(&mut cx, body, origin, deadline);
                    queue.extend(cx.actions);
                }
            }
        }
    }

    fn with_packs<T>(
        &mut self,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Packs, &mut PackEnv<'_>) -> T,
    ) -> T {
        self.with_pack_users(effects, |_, _, packs, env| run(packs, env))
    }

    fn with_streams<T>(
        &mut self,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Streams, &mut Packs, &mut PackEnv<'_>) -> T,
    ) -> T {
        self.with_pack_users(effects, |_, streams, packs, env| run(streams, packs, env))
    }

    fn with_stream(
        &mut self,
        handle: HandleId,
        effects: &mut ClientEffects,
        step: impl FnOnce(&mut Stream, &mut Context<'_>),
    ) -> Result<(), BadHandle> {
        self.with_streams(effects, |streams, packs, env| streams.run(env, packs, handle, step))
    }

    fn with_drafts<T>(
        &mut self,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Drafts, &mut Packs, &mut PackEnv<'_>) -> T,
    ) -> T {
        self.with_pack_users(effects, |drafts, _, packs, env| run(drafts, packs, env))
    }

    fn with_pack_users<T>(
        &mut self,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Drafts, &mut Streams, &mut Packs, &mut PackEnv<'_>) -> T,
    ) -> T {
        let mut env = PackEnv {
            cx: Context::new(self.now, &self.config, &mut self.rng, &self.identity),
            appenders: &mut self.appenders,
            handles: &mut self.handles,
            timers: &mut self.timers,
        };
        let result = run(&mut self.drafts, &mut self.streams, &mut self.packs, &mut env);
        // One at a time, so that a request is sent before the actions that follow it.
        for action in env.cx.actions {
            self.perform(Vec::from([action]), effects);
        }
        result
    }

    /// Only a call needs the error. A response or a timer may arrive after the writer has finished.
    fn with_writer(
        &mut self,
        handle: HandleId,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Writer, &mut Context<'_>),
    ) -> Result<(), BadHandle> {
        let writer = self.writers.get_mut(&handle).ok_or(BadHandle)?;
        let mut cx = Context::new(self.now, &self.config, &mut self.rng, &writer.identity);
        run(writer, &mut cx);
        let actions = cx.actions;
        self.perform(actions, effects);
        if let Some(writer) = self.writers.get(&handle) {
            if writer.is_finished {
                self.early_seals += writer.early_seals;
                self.writers.remove(&handle);
                self.timers.set(TimerOwner::Writer(handle), None);
            } else {
                self.timers.set(TimerOwner::Writer(handle), writer.next_wake(&self.config));
            }
        }
        Ok(())
    }

    fn with_read(
        &mut self,
        call: CallId,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut ReadCall, &mut Context<'_>, &mut Sources),
    ) {
        let Some(read) = self.reads.get_mut(&call) else { return };
        let mut cx = Context::new(self.now, &self.config, &mut self.rng, &read.identity);
        run(read, &mut cx, &mut self.sources);
        let actions = cx.actions;
        self.perform(actions, effects);
        if let Some(read) = self.reads.get(&call) {
            if read.is_finished {
                self.reads.remove(&call);
                self.timers.set(TimerOwner::Read(call), None);
            } else {
                self.timers.set(TimerOwner::Read(call), read.next_wake(&self.config));
            }
        }
    }

    fn request_master(
        &mut self,
        identity: Arc<Identity>,
        body: MasterRequest,
        origin: Origin,
        effects: &mut ClientEffects,
    ) {
        let deadline = self.now + ms(self.config.operation_deadline_ms);
        self.perform(Vec::from([Action::RequestMaster { identity, body, origin, deadline }]), effects);
    }

    fn on_message(&mut self, from: &Peer, message: Message, effects: &mut ClientEffects) {
        match message {
            Message::MasterReply { request, result } => {
                if let Ok(reply) = &result {
                    self.sources.locality.learn_rack(reply);
                }
                let outcome = self.with_requests(effects, |requests, cx| {
                    requests.on_master_reply(cx, from, request, result)
                });
                if let Some((origin, result)) = outcome {
                    self.on_outcome(origin, result, effects);
                }
            }
            Message::Append(message) => self.on_append_message(from, message, effects),
            Message::Read(ReadMessage::Reply { read, result }) => {
                if let Some(call) = self.sources.owner(read) {
                    if self.followers.contains_key(&call) {
                        return self.with_follower(call, effects, |follower, cx, sources| {
                            follower.on_read_reply(cx, sources, read, result);
                        });
                    }
                    self.with_read(call, effects, |read_call, cx, sources| {
                        read_call.on_read_reply(cx, sources, ReadReply { from, read, result });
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

    fn on_append_message(&mut self, from: &Peer, message: AppendMessage, effects: &mut ClientEffects) {
        let chunk = message.chunk();
        let (AppendMessage::Committed { version, .. }
        | AppendMessage::Failed { version, .. }
        | AppendMessage::Placed { version, .. }
        | AppendMessage::Declined { version, .. }) = message
        else {
            return;
        };
        self.on_tail_message(from, version, &message, effects);
        let has_chunk = |writer: &Writer| writer.find_stream(chunk, version).is_some();
        let Some((&handle, _)) = self.writers.iter().find(|(_, writer)| has_chunk(writer)) else { return };
        _ = self
            .with_writer(handle, effects, |writer, cx| writer.on_chunk_message(cx, from, version, &message));
    }

    fn on_outcome(
        &mut self,
        origin: Origin,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        match origin {
            Origin::Call(call) => effects.reply(call, result.map(ClientResponse::Master)),
            Origin::BeginUpload(requester) => self.on_upload_begun(requester, result, effects),
            Origin::Chunk { handle, ordinal } => {
                _ = self
                    .with_writer(handle, effects, |writer, cx| writer.on_chunk_reply(cx, ordinal, result));
            }
            Origin::KeepUpload(handle) => {
                _ = self.with_writer(handle, effects, |writer, cx| writer.on_keep_upload_reply(cx, result));
            }
            Origin::Complete(handle) => {
                _ = self.with_writer(handle, effects, |writer, cx| writer.on_complete_reply(cx, result));
            }
            Origin::Open { requester, path } => self.on_opened(requester, path, result, effects),
            Origin::Locate { call } => {
                self.with_read(call, effects, |read, cx, sources| read.on_located(cx, sources, result));
            }
            Origin::OpenAppend { requester, exclusive } => {
                self.on_append_target(requester, exclusive, result, effects);
            }
            Origin::TakeTail { requester, status } => {
                self.on_tail_taken(requester, &status, result, effects);
            }
            Origin::Tail(handle) => {
                _ = self.with_appender(handle, effects, |appender, cx| appender.on_tail_reply(cx, result));
            }
            Origin::Released(handle) => {
                _ = self.with_appender(handle, effects, |appender, cx| appender.on_released(cx, result));
            }
            Origin::Follow { call } => self.on_follow_located(call, result, effects),
            Origin::Draft(call) => self.with_drafts(effects, |drafts, _, env| {
                drafts.on_checked(&mut env.cx, env.handles, call, result)
            }),
            Origin::DraftToUpload(handle) => self.on_draft_upload_begun(handle, result, effects),
            Origin::DirectoryKey(path) => self.with_drafts(effects, |drafts, packs, env| {
                drafts.on_directory_key(env, packs, path, &result)
            }),
            Origin::BeginPack(number) => {
                self.with_packs(effects, |packs, env| packs.on_pack_begun(env, number, result))
            }
            Origin::Flushed { pack, sent } => {
                self.remember_edited_contents(&result);
                self.with_packs(effects, |packs, env| packs.on_flushed(env, pack, sent, result));
            }
            Origin::Edited(number) => {
                self.remember_edited_contents(&result);
                self.with_packs(effects, |packs, env| packs.on_edited(env, number, result));
            }
            Origin::PackEnded(number) => {
                self.with_packs(effects, |packs, env| packs.on_pack_ended(env, number, result))
            }
            Origin::Session(number) => {
                self.with_streams(effects, |streams, _, env| streams.on_session_response(env, number, result))
            }
            Origin::Stream(handle) => self
                .with_streams(effects, |streams, packs, env| streams.on_response(env, packs, handle, result)),
            Origin::Masters => self.requests.on_masters(self.now, result),
            Origin::Ignored => {}
        }
    }

    fn remember_edited_contents(&mut self, result: &Result<MasterReply, ClientError>) {
        let Ok(MasterReply::Edited { edits }) = result else { return };
        for edit in edits {
            if let Edited::Done { content, .. } = edit {
                self.sources.cache.on_edited(*content);
            }
        }
    }

    fn on_wake(&mut self, effects: &mut ClientEffects) {
        let timed_out = self.with_requests(effects, Requests::on_wake);
        for (origin, result) in timed_out {
            self.on_outcome(origin, result, effects);
        }
        // Wake each due component once. If its new timer is already due, it runs on the next wake.
        let mut due = Vec::new();
        while let Some(owner) = self.timers.pop_due(self.now) {
            due.push(owner);
        }
        for owner in due {
            match owner {
                TimerOwner::Writer(handle) => {
                    _ = self.with_writer(handle, effects, |writer, cx| writer.on_wake(cx));
                }
                TimerOwner::Read(call) => {
                    self.with_read(call, effects, |read, cx, sources| read.on_wake(cx, sources));
                }
                TimerOwner::Appender(handle) => {
                    _ = self.with_appender(handle, effects, |appender, cx| appender.on_wake(cx));
                }
                TimerOwner::Follower(call) => {
                    self.with_follower(call, effects, |follower, cx, sources| follower.on_wake(cx, sources));
                }
                TimerOwner::Session(number) => {
                    self.with_streams(effects, |streams, _, env| streams.on_session_due(env, number))
                }
                TimerOwner::Pack(number) => {
                    self.with_packs(effects, |packs, env| packs.on_pack_due(env, number))
                }
            }
        }
    }

    fn on_peer_lost(&mut self, peer: &Peer, effects: &mut ClientEffects) {
        self.with_requests(effects, |requests, cx| requests.on_peer_lost(cx, peer));
        let handles: Vec<HandleId> = self.writers.keys().copied().collect();
        for handle in handles {
            _ = self.with_writer(handle, effects, |writer, cx| writer.on_peer_lost(cx, peer));
        }
        for handle in self.appenders.handles_where(|_| true) {
            _ = self.with_appender(handle, effects, |appender, cx| appender.on_peer_lost(cx, peer));
        }
        let calls: Vec<CallId> = self.followers.keys().copied().collect();
        for call in calls {
            self.with_follower(call, effects, |follower, cx, sources| {
                follower.on_peer_lost(cx, sources, peer)
            });
        }
        let calls: Vec<CallId> = self.reads.keys().copied().collect();
        for call in calls {
            self.with_read(call, effects, |read, cx, sources| read.on_peer_lost(cx, sources, peer));
        }
    }

    fn serve(&mut self, input: Input<ClientRequest>, effects: &mut ClientEffects) {
        match input {
            Input::Wake => self.on_wake(effects),
            Input::Message { from, message } => self.on_message(&from, message, effects),
            Input::Call { call, request } => {
                self.on_call(Requester { call, identity: self.identity.clone() }, request, effects);
            }
            Input::PeerLost { peer } => self.on_peer_lost(&peer, effects),
            // A client has no disk and accepts no connections.
            Input::DiskDone { .. } | Input::PeerAuthenticated { .. } => {}
        }
    }
}

impl Machine for Client {
    type Request = ClientRequest;
    type Response = ClientResult;

    fn handle(&mut self, now: Time, input: Input<ClientRequest>, effects: &mut ClientEffects) {
        self.now = now;
        self.sources.expire_suspects(now);
        let Some(mut delegated) = self.delegated.take() else { return self.serve(input, effects) };
        delegated.host_clock = self.requests.clock;
        self.with_delegated(delegated, |client, delegated| {
            client.serve_with_delegations(delegated, input, effects)
        });
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        let request = self.requests.next_wake().map(|at| (at, "a request is due"));
        let component = self.timers.first().map(|(at, owner)| match owner {
            TimerOwner::Writer(_) => (at, "a writer is due"),
            TimerOwner::Read(_) => (at, "a read is due"),
            TimerOwner::Appender(_) => (at, "an appender is due"),
            TimerOwner::Follower(_) => (at, "a follower is due"),
            TimerOwner::Pack(_) => (at, "a pack is due"),
            TimerOwner::Session(_) => (at, "a session is due"),
        });
        let delegations = self
            .delegated
            .as_ref()
            .and_then(|delegated| delegated.next_wake())
            .map(|at| (at, "a delegation is due"));
        request.into_iter().chain(component).chain(delegations).min()
    }
}
