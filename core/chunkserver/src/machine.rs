//! The chunkserver's state machine entry point: routes each input to the component that handles it.

use alloc::vec::Vec;

use super::journal::write_back::WriteBack;
use super::orders::job::JobEvent;
use super::out::Continuation;
use super::pipeline::{DataHeader, Incoming, OpenRequest, ReplicaFailure};
use super::read::ReadContext;
use super::replica::Replica;
use super::request::{DecodeRequest, ReadRequest};
use super::stream::gate::BatchPart;
use super::{Chunkserver, ChunkserverCall, ChunkserverCallReply, pipeline};
use cairn_core_types::disk::{DiskHint, DiskResult};
use cairn_core_types::id::{CallId, ChunkId, Durability, OpId, Peer, WriterId};
use cairn_core_types::machine::{Effect, Effects, Input, Level, Machine, WakeReason};
use cairn_core_types::message::{AppendMessage, Message, ReadMessage};
use cairn_core_types::time::{Span, Time};

/// The interval of periodic tasks that have no timer of their own, such as expiring copy reads, purging the
/// quarantine and marking idle journals.
const HOUSEKEEPING_INTERVAL: Span = cairn_core_types::disk_watch::TICK_INTERVAL;

impl Machine for Chunkserver {
    type Request = ChunkserverCall;
    type Response = ChunkserverCallReply;

    fn handle(
        &mut self,
        now: Time,
        input: Input<ChunkserverCall>,
        effects: &mut Effects<ChunkserverCallReply>,
    ) {
        self.cx.now = self.cx.now.max(now);
        if !self.started {
            self.started = true;
            self.next_housekeeping = self.cx.now + HOUSEKEEPING_INTERVAL;
            self.recoveries.start_recovery(&mut self.cx);
        }
        match input {
            Input::Wake => self.on_wake(),
            Input::Message { from, message } => {
                self.on_message(from, message);
                self.route_events();
                self.close_rejected_connections();
            }
            Input::DiskDone { op, result } => self.on_disk_done(op, result),
            Input::Call { call, request } => self.on_call(call, request),
            Input::PeerAuthenticated { peer, .. } => self.guard.on_authenticated(peer),
            Input::PeerLost { peer } => self.on_peer_lost(&peer),
        }
        self.route_events();
        self.cx.out.flush(effects);
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        if !self.started {
            return Some((Time::ZERO, "recovery"));
        }
        let volume_sync = self.store.write_back.iter().filter_map(WriteBack::wake).min();
        let scrub = self.scrubs.wake();
        [
            (Some(self.next_housekeeping), "housekeeping"),
            (self.session.session_wake(&self.cx), "master session"),
            (scrub, "scrub"),
            (self.flush_wake(), "lazy sync"),
            (volume_sync, "sync of a volume"),
            (self.decodes.wake(), "late shard"),
            (self.store.replicas.gate_wake(), "batches at a gate"),
        ]
        .into_iter()
        .filter_map(|(at, reason)| Some((at?, reason)))
        .min()
    }
}

impl Chunkserver {
    /// Returns what this chunkserver expects to follow a disk operation that it has just started.
    pub fn disk_hint(&self, op: OpId) -> DiskHint {
        let is_sync = |chunk| {
            let unsealed = self.store.replicas.get(chunk).and_then(|replica| replica.unsealed.as_ref());
            unsealed.is_some_and(|unsealed| unsealed.grant.durability == Durability::Sync)
        };
        let is_early = |chunk, record| {
            let early = self.store.replicas.get(chunk).and_then(Replica::early_record);
            early.is_some_and(|early| early.record == record)
        };
        match self.cx.out.continuation(op) {
            Some(Continuation::Appended { stream, record }) if is_early(&stream.chunk, *record) => {
                DiskHint::Journaled
            }
            // An `async` writer has chosen not to wait for the disk.
            Some(Continuation::Appended { stream, .. }) if is_sync(&stream.chunk) => DiskHint::Growing,
            Some(Continuation::Job { .. } | Continuation::ScrubData { .. }) => DiskHint::Uncached,
            Some(Continuation::ReadPart(_)) => DiskHint::CacheIfRepeated,
            Some(Continuation::JournalWritten { volume })
                if self.store.journals[*volume].only_awaits_sync() =>
            {
                DiskHint::SyncFollows
            }
            _ => DiskHint::None,
        }
    }

    fn on_wake(&mut self) {
        self.session.session_due(&mut self.cx, &self.store, &mut self.guard);
        self.route_events();
        self.scrubs.scrub_due(&mut self.cx, &mut self.store);
        if self.flush_wake().is_some_and(|due| due <= self.cx.now) {
            self.with_jobs(|jobs, env| jobs.flush_due(env));
        }
        self.store.write_back_due(&mut self.cx);
        self.with_decodes(|decodes, env| decodes.decodes_due(env));
        pipeline::gates_due(&mut self.read_context());
        if self.next_housekeeping <= self.cx.now {
            self.next_housekeeping = self.cx.now + HOUSEKEEPING_INTERVAL;
            self.watch_disks();
            self.with_jobs(|jobs, env| jobs.expire_pulls(env));
            self.with_decodes(|decodes, env| decodes.expire_decodes(env));
            self.quarantine.purge(&mut self.cx, &mut self.store);
            self.quarantine.probe_files(&mut self.cx);
            self.quarantine.release_fallbacks(&mut self.cx, &mut self.store);
            self.quarantine.queue_deferred_duplicates(&self.cx, &mut self.store);
            self.quarantine.start_duplicates(&mut self.cx, &mut self.store);
            self.store.journals.write_end_markers(&mut self.cx, &self.store.volumes);
            pipeline::gate_housekeeping(&mut self.cx, &mut self.store);
            self.with_jobs(|jobs, env| jobs.expire_catch_ups(env));
            self.guard.guard_housekeeping(&mut self.cx);
        }
    }

    fn on_message(&mut self, from: Peer, message: Message) {
        match message {
            Message::Append(message) => self.on_append(from, message),
            Message::Read(message) => self.on_read_message(from, message),
            Message::ToServer(message) => {
                if self.session.admit_master(&mut self.cx, &mut self.guard, &from, &message) {
                    self.session.on_master_message(&mut self.cx, &self.store, &mut self.guard, message);
                }
            }
            Message::MasterRequest { .. }
            | Message::MasterReply { .. }
            | Message::FromServer(_)
            | Message::Masters(_) => {
                self.cx.out.note(
                    Level::Warn,
                    alloc::format!(
                        "{from} sent a message that is not meant for a chunkserver; closing the connection"
                    ),
                );
                self.close_connection(&from);
            }
        }
    }

    fn on_read_message(&mut self, from: Peer, message: ReadMessage) {
        let (read, error) = match message {
            ReadMessage::Request { read, chunk, version, offset, length, token } => {
                let request = ReadRequest { read, chunk, version, offset, length };
                match self.guard.admit_reader(&mut self.cx, &from, token, request) {
                    Ok(()) => return self.reads.on_read(&mut self.cx, &mut self.store, from, request),
                    Err(error) => (read, error),
                }
            }
            ReadMessage::Next { read, chunk, version, offset, length, token } => {
                // At least one byte is served, so check the token against that range.
                let request = ReadRequest { read, chunk, version, offset, length: length.max(1) };
                match self.guard.admit_reader(&mut self.cx, &from, token, request) {
                    Ok(()) => return pipeline::on_next(&mut self.read_context(), from, request),
                    Err(error) => (read, error),
                }
            }
            ReadMessage::Decode { read, offset, length, token, key, ticket } => {
                let mut request = DecodeRequest { read, offset, length, token, key, ticket };
                match self.guard.admit_ticket(&mut self.cx, &from, &mut request) {
                    Ok(()) => return self.with_decodes(|decodes, env| decodes.on_decode(env, from, request)),
                    Err(error) => (read, error),
                }
            }
            ReadMessage::Reply { read, result } if self.decodes.owns(read) => {
                return self.with_decodes(|decodes, env| decodes.on_shard(env, Some(&from), read, result));
            }
            ReadMessage::Reply { read, result } => {
                return self.with_jobs(|jobs, env| jobs.on_pull_reply(env, &from, read, result));
            }
        };
        self.cx.out.send(from, ReadMessage::Reply { read, result: Err(error) });
    }

    fn on_append(&mut self, from: Peer, message: AppendMessage) {
        let env = &mut ReadContext { cx: &mut self.cx, store: &mut self.store, reads: &mut self.reads };
        match message {
            AppendMessage::Open { grant, position, writer } => {
                self.open_if_admitted(OpenRequest { from, grant, position, writer });
            }
            AppendMessage::OpenTail { grant, position } => {
                self.open_if_admitted(OpenRequest { from, grant, position, writer: WriterId::MANY });
            }
            AppendMessage::Join { grant, writer } => {
                match self.guard.admit_writer(env.cx, &from, &grant, 0) {
                    Ok(()) => self.pipelines.on_join(
                        env.cx,
                        env.store,
                        OpenRequest { from, grant, position: 0, writer },
                    ),
                    Err(error) => env.cx.send_failed(from, grant.chunk, grant.version, error),
                }
            }
            AppendMessage::Data { chunk, version, writer, record, committed, payload } => {
                let incoming = Incoming { writer, record, marks: None, payload };
                pipeline::on_data(
                    env.cx,
                    env.store,
                    &from,
                    DataHeader { chunk, version, committed },
                    incoming,
                );
            }
            AppendMessage::Merged { chunk, version, record, committed, marks, payload } => {
                let incoming = Incoming { writer: WriterId::MANY, record, marks: Some(marks), payload };
                pipeline::on_data(
                    env.cx,
                    env.store,
                    &from,
                    DataHeader { chunk, version, committed },
                    incoming,
                );
            }
            AppendMessage::Batch { chunk, version, writer, number, length, expected, payload } => {
                let part = BatchPart { from, writer, number, length, expected, payload };
                pipeline::on_batch(env, chunk, version, part);
            }
            AppendMessage::Ready { chunk, version, ends } => {
                pipeline::on_downstream_ready(env, &from, chunk, version, &ends)
            }
            AppendMessage::Failed { chunk, version, server, error } => {
                pipeline::on_downstream_failed(env, &from, ReplicaFailure { chunk, version, server, error });
            }
            // Only writers need these. Earlier releases also send `Committed` downstream.
            AppendMessage::Committed { .. }
            | AppendMessage::Placed { .. }
            | AppendMessage::Declined { .. } => {}
        }
    }

    fn open_if_admitted(&mut self, request: OpenRequest) {
        match self.guard.admit_writer(&mut self.cx, &request.from, &request.grant, request.position) {
            Ok(()) => self.pipelines.on_open(&mut self.cx, &mut self.store, request),
            Err(error) => request.reject(&mut self.cx, error),
        }
    }

    fn on_disk_done(&mut self, op: OpId, result: DiskResult) {
        if let Some(volume) = self.cx.out.locks.hold_if_locked(op, &result) {
            return self.on_volume_locked(volume);
        }
        let Some(continuation) = self.cx.out.take_continuation(op) else { return };
        let name_change = self.cx.out.take_name_change(op);
        if let Some(request) = &name_change {
            self.quarantine.on_name_changed(&self.cx, &mut self.store, request, &result);
        }
        let resumed = self.store.volumes.on_disk_result(&mut self.cx, continuation, name_change, result);
        self.route_events();
        let Some((continuation, result)) = resumed else { return };
        let Chunkserver { cx, store, reads, quarantine, .. } = self;
        if let Some((volume, duration)) = cx.out.take_sync_duration(op, cx.now) {
            self.session.record_sync(volume, duration);
        }
        match continuation {
            Continuation::Recovery { volume, tag } => self.advance_recovery(volume, tag, result),
            Continuation::Adopt { volume } => store.volumes.adopt_step(cx, volume, Some(result)),
            Continuation::Position => self.session.on_position_step(cx, result),
            Continuation::Masters => self.session.on_addresses_step(cx, result),
            Continuation::JournalWritten { volume } => {
                store.journals.on_journal_written(cx, &store.volumes, volume, result)
            }
            Continuation::JournalSynced { volume } => {
                store.journals.on_journal_synced(cx, &store.volumes, volume, result)
            }
            Continuation::JournalSwitch { volume } => {
                store.journals.on_journal_switch(cx, &store.volumes, volume, result)
            }
            Continuation::Ignore | Continuation::Retry(_) => {}
            Continuation::Created { stream, step } => pipeline::on_created(cx, store, stream, step, result),
            Continuation::Appended { stream, record } => {
                pipeline::on_appended(cx, store, stream, record, result)
            }
            Continuation::AppendSynced { stream, end } => {
                pipeline::on_append_synced(cx, store, stream, end, result)
            }
            Continuation::Job { chunk, job } => {
                self.with_jobs(|jobs, env| jobs.on_job_event(env, chunk, job, JobEvent::Disk { result }))
            }
            Continuation::DuplicateMoved => quarantine.on_duplicate_moved(cx, store, &result),
            Continuation::Purged(file) => quarantine.on_purged(cx, store, file, &result),
            Continuation::QuarantineProbed(path) => quarantine.on_probed(cx, store, &path, &result),
            Continuation::ReadSidecar { key } => reads.on_sidecar_read(cx, store, key, result),
            Continuation::ReadPart(part) => reads.on_read_part(cx, store, part, result),
            Continuation::ScrubPositionRead { volume } => self.scrubs.on_position_read(cx, volume, result),
            Continuation::ScrubPositionWritten { volume } => {
                self.scrubs.on_position_written(cx, volume, result)
            }
            Continuation::ScrubSidecar { chunk } => self.scrubs.on_scrub_sidecar(cx, store, chunk, result),
            Continuation::ScrubData { chunk } => self.scrubs.on_scrub_data(cx, store, chunk, result),
            Continuation::ReportStamp(target) => self.reports.on_report_stamp(cx, store, target, result),
            Continuation::Report(target) => self.reports.on_report_list(cx, store, target, result),
            Continuation::Space { volume } => store.volumes.on_space(cx, volume, result),
            Continuation::ShutdownSynced { volume } => {
                store.journals.on_shutdown_synced(cx, volume, result);
                self.halt_if_closed();
            }
            Continuation::VolumeSynced { volume } => store.on_volume_synced(cx, volume, result),
        }
    }

    /// Closes a connection and cleans up at once, since no `PeerLost` input follows.
    fn close_connection(&mut self, peer: &Peer) {
        self.cx.out.push(Effect::Close { peer: peer.clone() });
        self.on_peer_lost(peer);
    }

    fn on_peer_lost(&mut self, peer: &Peer) {
        self.guard.lost(peer);
        self.session.on_master_lost(&mut self.cx, &mut self.guard, peer);
        pipeline::remove_from_gates(&mut self.store, peer);
        for chunk in self.store.replicas.open().iter().copied().collect::<Vec<ChunkId>>() {
            pipeline::on_stream_peer_lost(&mut self.read_context(), chunk, peer);
            self.route_events();
        }
        self.reads.on_reader_lost(peer);
        self.with_jobs(|jobs, env| jobs.on_pull_peer_lost(env, peer));
        self.with_decodes(|decodes, env| decodes.on_decode_peer_lost(env, peer));
    }

    fn on_call(&mut self, call: CallId, request: ChunkserverCall) {
        match request {
            ChunkserverCall::Metrics => {
                let response =
                    ChunkserverCallReply::Metrics { metrics: self.metrics(), ready: self.readiness() };
                self.cx.out.push(Effect::Reply { call, response });
            }
            ChunkserverCall::Shutdown => {
                self.cx.restarts = false;
                self.on_shutdown();
            }
            ChunkserverCall::RewriteJournal { volume } => {
                self.store.journals[volume].request_rewrite();
                self.store.pump_journal(&mut self.cx, volume);
            }
            ChunkserverCall::Encryption { volume, state } => {
                if let Some(known) = self.cx.setup.encryption.get_mut(usize::from(volume)) {
                    *known = Some(state);
                }
            }
        }
    }

    /// Stops accepting chunks and syncs the journals. The next startup fences the open replicas.
    pub(super) fn on_shutdown(&mut self) {
        if self.cx.stopping {
            return;
        }
        self.cx.stopping = true;
        for index in 0..self.cx.setup.volumes {
            self.store.journals[index].request_close();
            self.store.journals.close_journal(&mut self.cx, &self.store.volumes, index);
        }
        self.halt_if_closed();
    }

    /// Halts a stopping chunkserver once every journal is synced or its volume is out of service.
    pub(super) fn halt_if_closed(&mut self) {
        let is_closed =
            |index| self.store.journals[index].is_closed() || !self.store.volumes[index].is_in_service();
        if self.cx.stopping && (0..self.cx.setup.volumes).all(is_closed) {
            let reason =
                if self.cx.restarts { "restarting to use an unlocked volume" } else { "shut down as asked" };
            self.cx.out.shut_down(reason);
        }
    }

    /// Closes the connections that were scheduled for closing, after their responses were sent.
    fn close_rejected_connections(&mut self) {
        for peer in self.guard.take_rejected() {
            self.close_connection(&peer);
        }
    }

    /// Returns when the next flush may start. No flush starts while a volume is still recovering: that volume
    /// may hold a better replica, in which case the one being flushed would be quarantined and the resulting
    /// error attributed to the better one.
    fn flush_wake(&self) -> Option<Time> {
        if !self.has_recovered() {
            return None;
        }
        self.store.earliest_flush()
    }
}
