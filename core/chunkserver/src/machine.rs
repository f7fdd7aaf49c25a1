//! The chunkserver's state machine entry point: routes each input to the component that handles it.

use alloc::vec::Vec;

use super::journal::write_back::WriteBack;
use super::orders::job::JobEvent;
use super::out::Then;
use super::stream::gate::BatchPart;
use super::{Chunkserver, ChunkserverCall, ChunkserverCallReply, pipeline};
use cairn_core_types::disk::{DiskHint, DiskResult};
use cairn_core_types::id::{CallId, ChunkId, Durability, OpId, Peer, WriterId};
use cairn_core_types::machine::{Effect, Effects, Input, Level, Machine, WakeReason};
use cairn_core_types::message::{AppendMessage, Grant, Message, ReadMessage};
use cairn_core_types::time::{Span, Time};

/// The interval of periodic tasks that have no timer of their own, such as expiring copy reads, purging the
/// quarantine and marking idle journals.
const HOUSEKEEPING_INTERVAL: Span = Span::from_ms(1_000);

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
            Input::Proven { peer, .. } => self.guard.proven(peer),
            Input::PeerLost { peer } => self.on_peer_lost(&peer),
        }
        self.route_events();
        self.cx.out.flush(effects);
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        if !self.started {
            return Some((Time::ZERO, "recovery"));
        }
        let settle = self.store.write_back.iter().filter_map(WriteBack::wake).min();
        let scrub = self.scrubs.wake();
        [
            (Some(self.next_housekeeping), "housekeeping"),
            (self.session.session_wake(&self.cx), "master session"),
            (scrub, "scrub"),
            (self.flush_wake(), "lazy sync"),
            (settle, "sync of a volume"),
            (self.decodes.wake(), "late shard"),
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
        match self.cx.out.continuation(op) {
            // An `async` writer has chosen not to wait for the disk.
            Some(Then::Appended { chunk, .. }) if is_sync(chunk) => DiskHint::Uncached,
            Some(Then::Job { .. } | Then::ScrubData { .. }) => DiskHint::Uncached,
            Some(Then::ReadPart { .. }) => DiskHint::CacheIfRepeated,
            Some(Then::JournalWritten { volume }) if self.store.journals[*volume].only_awaits_sync() => {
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
            self.jobs.flush_due(&mut self.cx, &mut self.store, &mut self.quarantine);
        }
        self.store.write_back_due(&mut self.cx);
        self.decodes.decodes_due(&mut self.cx, &mut self.store, &mut self.reads);
        if self.next_housekeeping <= self.cx.now {
            self.next_housekeeping = self.cx.now + HOUSEKEEPING_INTERVAL;
            self.jobs.expire_pulls(&mut self.cx, &mut self.store, &mut self.quarantine);
            self.decodes.expire_decodes(&mut self.cx, &mut self.store, &mut self.reads);
            self.quarantine.purge(&mut self.cx, &mut self.store);
            self.quarantine.release_fallbacks(&mut self.cx, &mut self.store);
            self.quarantine.start_duplicates(&mut self.cx, &mut self.store);
            self.store.journals.write_end_markers(&mut self.cx, &self.store.volumes);
            pipeline::gate_housekeeping(&mut self.cx, &mut self.store);
            self.jobs.expire_catch_ups(&mut self.cx, &mut self.store, &mut self.quarantine);
            self.guard.guard_housekeeping(&mut self.cx);
        }
    }

    fn on_message(&mut self, from: Peer, message: Message) {
        let Chunkserver { cx, store, reads, quarantine, .. } = self;
        match message {
            Message::Append(message) => self.on_append(from, message),
            Message::Read(ReadMessage::Request { read, chunk, version, offset, length, token }) => {
                match self.guard.admit_reader(cx, &from, token, (chunk, version), (offset, length)) {
                    Ok(()) => reads.on_read(cx, store, (from, read), (chunk, version), (offset, length)),
                    Err(error) => cx.out.send(from, ReadMessage::Reply { read, result: Err(error) }),
                }
            }
            Message::Read(ReadMessage::Next { read, chunk, version, offset, length, token }) => {
                // At least one byte is served, so check the token against that range.
                let length = length.max(1);
                match self.guard.admit_reader(cx, &from, token, (chunk, version), (offset, length)) {
                    Ok(()) => {
                        pipeline::on_next(cx, store, reads, (from, read), (chunk, version), (offset, length))
                    }
                    Err(error) => cx.out.send(from, ReadMessage::Reply { read, result: Err(error) }),
                }
            }
            Message::Read(ReadMessage::Decode { read, offset, length, token, key, mut ticket }) => match self
                .guard
                .admit_ticket(cx, &from, (token, &key), &mut ticket, (offset, length))
            {
                Ok(()) => self.decodes.on_decode(cx, store, reads, (from, read), *ticket, (offset, length)),
                Err(error) => cx.out.send(from, ReadMessage::Reply { read, result: Err(error) }),
            },
            Message::Read(ReadMessage::Reply { read, result }) if self.decodes.owns(read) => {
                self.decodes.on_shard(cx, store, reads, Some(&from), read, result);
            }
            Message::Read(ReadMessage::Reply { read, result }) => {
                self.jobs.on_pull_reply(cx, store, quarantine, &from, read, result)
            }
            Message::ToServer(message) => {
                self.session.on_to_server(cx, store, &mut self.guard, &from, message)
            }
            Message::MasterRequest { .. }
            | Message::MasterReply { .. }
            | Message::FromServer(_)
            | Message::Masters(_) => {
                cx.out.note(
                    Level::Warn,
                    alloc::format!(
                        "{from} sent a message that is not meant for a chunkserver; closing the connection"
                    ),
                );
                self.hang_up_on(&from);
            }
        }
    }

    fn on_append(&mut self, from: Peer, message: AppendMessage) {
        let Chunkserver { cx, store, reads, .. } = self;
        match message {
            AppendMessage::Open { grant, position, writer } => {
                self.open_if_admitted(from, grant, position, writer)
            }
            AppendMessage::OpenTail { grant, position } => {
                self.open_if_admitted(from, grant, position, WriterId::MANY);
            }
            AppendMessage::Join { grant, writer } => match self.guard.admit_writer(cx, &from, &grant, 0) {
                Ok(()) => self.pipelines.on_join(cx, store, from, grant, writer),
                Err(error) => cx.send_failed(from, grant.chunk, grant.version, error),
            },
            AppendMessage::Data { chunk, version, writer, record, committed, payload } => {
                let incoming = pipeline::Incoming { writer, record, marks: None, payload };
                pipeline::on_data(cx, store, &from, (chunk, version), committed, incoming);
            }
            AppendMessage::Merged { chunk, version, record, committed, marks, payload } => {
                let incoming =
                    pipeline::Incoming { writer: WriterId::MANY, record, marks: Some(marks), payload };
                pipeline::on_data(cx, store, &from, (chunk, version), committed, incoming);
            }
            AppendMessage::Batch { chunk, version, writer, number, length, expected, payload } => {
                let part = BatchPart { writer, number, length, expected, payload };
                pipeline::on_batch(cx, store, reads, from, (chunk, version), &part);
            }
            AppendMessage::Ready { chunk, version, ends } => {
                pipeline::on_ready_below(cx, store, reads, &from, chunk, version, &ends)
            }
            AppendMessage::Failed { chunk, version, server, error } => {
                pipeline::on_failed_below(cx, store, reads, &from, (chunk, version), (server, error));
            }
            AppendMessage::Committed { chunk, version, end, .. } => {
                pipeline::on_committed_above(cx, store, &from, chunk, version, end);
            }
            // These are sent only to writers.
            AppendMessage::Placed { .. } | AppendMessage::Declined { .. } => {}
        }
    }

    fn open_if_admitted(&mut self, from: Peer, grant: Grant, position: u8, writer: WriterId) {
        match self.guard.admit_writer(&mut self.cx, &from, &grant, position) {
            Ok(()) => self.pipelines.on_open(&mut self.cx, &mut self.store, from, grant, position, writer),
            Err(error) => self.cx.send_failed(from, grant.chunk, grant.version, error),
        }
    }

    fn on_disk_done(&mut self, op: OpId, result: DiskResult) {
        let Chunkserver { cx, store, reads, quarantine, .. } = self;
        let Some(then) = cx.out.ended(op) else { return };
        if let Some((volume, took)) = cx.out.took(op, cx.now) {
            self.session.record_sync(volume, took);
        }
        match then {
            Then::Recovery { volume, tag } => self.advance_recovery(volume, tag, result),
            Then::Adopt { volume } => store.volumes.adopt_step(cx, volume, Some(result)),
            Then::Position => self.session.on_position_step(cx, result),
            Then::Masters => self.session.on_addresses_step(cx, result),
            Then::JournalWritten { volume } => {
                store.journals.on_journal_written(cx, &store.volumes, volume, result)
            }
            Then::JournalSynced { volume } => {
                store.journals.on_journal_synced(cx, &store.volumes, volume, result)
            }
            Then::JournalSwitch { volume } => {
                store.journals.on_journal_switch(cx, &store.volumes, volume, result)
            }
            Then::Nothing => {}
            Then::Created { chunk, generation, step } => {
                pipeline::on_created(cx, store, chunk, generation, step, result)
            }
            Then::Appended { chunk, generation, record } => {
                pipeline::on_appended(cx, store, chunk, generation, record, result)
            }
            Then::AppendSynced { chunk, generation, end } => {
                pipeline::on_append_synced(cx, store, chunk, generation, end, result);
            }
            Then::Job { chunk, job } => {
                self.jobs.on_job_event(cx, store, quarantine, chunk, job, JobEvent::Disk { result })
            }
            Then::DuplicateMoved => quarantine.on_duplicate_moved(cx, store, &result),
            Then::Purged { path, bytes } => quarantine.on_purged(cx, store, path, bytes, &result),
            Then::ReadTable { key } => reads.on_read_table(cx, store, key, result),
            Then::ReadPart { key, part } => reads.on_read_part(cx, store, key, part, result),
            Then::ScrubTable { chunk } => self.scrubs.on_scrub_table(cx, store, chunk, result),
            Then::ScrubData { chunk } => self.scrubs.on_scrub_data(cx, store, chunk, result),
            Then::ReportStamp { scan, volume, dir } => {
                self.reports.on_report_stamp(cx, store, scan, volume, dir, result)
            }
            Then::Report { scan, volume, dir } => {
                self.reports.on_report_list(cx, store, scan, volume, dir, result)
            }
            Then::Space { volume } => store.volumes.on_space(cx, volume, result),
            Then::ShutdownSynced { volume } => {
                store.journals.on_shutdown_synced(cx, volume, result);
                self.end_if_closed();
            }
            Then::VolumeSynced { volume } => store.on_volume_synced(cx, volume, result),
        }
    }

    /// Closes a connection and cleans up at once, since no `PeerLost` input follows.
    fn hang_up_on(&mut self, peer: &Peer) {
        self.cx.out.push(Effect::Close { peer: peer.clone() });
        self.on_peer_lost(peer);
    }

    fn on_peer_lost(&mut self, peer: &Peer) {
        self.guard.lost(peer);
        self.session.on_master_lost(&mut self.cx, &mut self.guard, peer);
        pipeline::remove_from_gates(&mut self.store, peer);
        for chunk in self.store.replicas.open().iter().copied().collect::<Vec<ChunkId>>() {
            pipeline::on_stream_peer_lost(&mut self.cx, &mut self.store, &mut self.reads, chunk, peer);
            self.route_events();
        }
        self.reads.on_reader_lost(peer);
        self.jobs.on_pull_peer_lost(&mut self.cx, &mut self.store, &mut self.quarantine, peer);
        self.decodes.on_decode_peer_lost(&mut self.cx, &mut self.store, &mut self.reads, peer);
    }

    fn on_call(&mut self, call: CallId, request: ChunkserverCall) {
        match request {
            ChunkserverCall::Metrics => {
                let response =
                    ChunkserverCallReply::Metrics { metrics: self.metrics(), ready: self.readiness() };
                self.cx.out.push(Effect::Reply { call, response });
            }
            ChunkserverCall::Shutdown => self.on_shutdown(),
        }
    }

    /// Stops accepting chunks and syncs the journals. The next startup fences the open replicas.
    fn on_shutdown(&mut self) {
        if self.cx.stopping {
            return;
        }
        self.cx.stopping = true;
        for index in 0..self.cx.setup.volumes {
            self.store.journals[index].request_close();
            self.store.journals.close_journal(&mut self.cx, &self.store.volumes, index);
        }
        self.end_if_closed();
    }

    /// Halts a stopping chunkserver once every journal is synced or its volume is out of service.
    pub(super) fn end_if_closed(&mut self) {
        let is_closed =
            |index| self.store.journals[index].is_closed() || !self.store.volumes[index].is_ready();
        if self.cx.stopping && (0..self.cx.setup.volumes).all(is_closed) {
            self.cx.out.halt("shut down as asked", false);
        }
    }

    /// Closes the connections that were scheduled for closing, after their responses were sent.
    fn close_rejected_connections(&mut self) {
        for peer in self.guard.take_leaving() {
            self.hang_up_on(&peer);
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
