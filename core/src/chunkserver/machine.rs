//! The chunkserver's state machine entry point: routes each input to the component that handles it.

use super::orders::job::Event;
use super::out::Then;
use super::stream::append::Incoming;
use super::volume::{Closing, Volume, names};
use super::{Chunkserver, ChunkserverCall, ChunkserverCallReply};
use crate::disk::{DiskRequest, DiskResult};
use crate::id::{CallId, OpId, Peer, WriterId};
use crate::machine::{Effect, Effects, Input, Level, Machine, WakeReason};
use crate::message::{AppendMessage, Message, ReadMessage};
use crate::time::{Span, Time};

/// The interval of periodic tasks that have no timer of their own, such as expiring copy reads, purging the
/// quarantine and marking idle journals.
const HOUSEKEEPING: Span = Span::from_ms(1_000);

impl Machine for Chunkserver {
    type Request = ChunkserverCall;
    type Response = ChunkserverCallReply;

    fn handle(
        &mut self,
        now: Time,
        input: Input<ChunkserverCall>,
        effects: &mut Effects<ChunkserverCallReply>,
    ) {
        self.now = self.now.max(now);
        if !self.started {
            self.started = true;
            self.next_housekeeping = self.now + HOUSEKEEPING;
            self.start_recovery();
        }
        match input {
            Input::Wake => self.on_wake(),
            Input::Message { from, message } => {
                self.on_message(from, message);
                self.close_door();
            }
            Input::DiskDone { op, result } => self.on_disk_done(op, result),
            Input::Call { call, request } => self.on_call(call, request),
            Input::Proven { peer, .. } => self.master.guard.proven(peer),
            Input::PeerLost { peer } => self.on_peer_lost(&peer),
        }
        self.out.flush(effects);
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        if !self.started {
            return Some((Time::ZERO, "recovery"));
        }
        let settle = self.volumes.iter().filter_map(|volume| volume.write_back.wake()).min();
        let scrub = self.upkeep.scrubs.wake();
        [
            (Some(self.next_housekeeping), "housekeeping"),
            (self.session_wake(), "master session"),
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
    fn on_wake(&mut self) {
        self.session_due();
        self.scrub_due();
        self.flush_due();
        self.write_back_due();
        self.decodes_due();
        if self.next_housekeeping <= self.now {
            self.next_housekeeping = self.now + HOUSEKEEPING;
            self.expire_pulls();
            self.expire_decodes();
            self.purge();
            self.start_duplicates();
            self.mark_journals();
            self.tend_gates();
            self.tend_followers();
            self.tend_guard();
        }
    }

    fn on_message(&mut self, from: Peer, message: Message) {
        match message {
            Message::Append(message) => self.on_append(from, message),
            Message::Read(ReadMessage::Request { read, chunk, version, offset, length, token }) => {
                match self.admit_reader(&from, token, (chunk, version), (offset, length)) {
                    Ok(()) => self.on_read(from, read, chunk, version, offset, length),
                    Err(error) => self.out.send(from, ReadMessage::Reply { read, result: Err(error) }),
                }
            }
            Message::Read(ReadMessage::Next { read, chunk, version, offset, length, token }) => {
                // At least one byte is served, so check the token against that range.
                let length = length.max(1);
                match self.admit_reader(&from, token, (chunk, version), (offset, length)) {
                    Ok(()) => self.on_next(from, read, (chunk, version), offset, length),
                    Err(error) => self.out.send(from, ReadMessage::Reply { read, result: Err(error) }),
                }
            }
            Message::Read(ReadMessage::Decode { read, offset, length, token, key, mut ticket }) => {
                match self.admit_ticket(&from, (token, &key), &mut ticket, (offset, length)) {
                    Ok(()) => self.on_decode(from, read, *ticket, (offset, length)),
                    Err(error) => self.out.send(from, ReadMessage::Reply { read, result: Err(error) }),
                }
            }
            Message::Read(ReadMessage::Reply { read, result }) if self.decodes.owns(read) => {
                self.on_shard(Some(&from), read, result);
            }
            Message::Read(ReadMessage::Reply { read, result }) => self.on_pull_reply(&from, read, result),
            Message::ToServer(message) => self.on_to_server(&from, message),
            Message::MasterRequest { .. }
            | Message::MasterReply { .. }
            | Message::FromServer(_)
            | Message::Masters(_) => {
                self.out.note(Level::Warn, alloc::format!("{from} sent a message that is not meant for a chunkserver; closing the connection"));
                self.hang_up_on(&from);
            }
        }
    }

    fn on_append(&mut self, from: Peer, message: AppendMessage) {
        match message {
            AppendMessage::Open { grant, position, writer } => self.on_open(from, grant, position, writer),
            AppendMessage::OpenTail { grant, position } => {
                self.on_open(from, grant, position, WriterId::MANY);
            }
            AppendMessage::Join { grant, writer } => self.on_join(from, grant, writer),
            AppendMessage::Data { chunk, version, writer, record, committed, payload } => {
                let incoming = Incoming { writer, record, marks: None, payload };
                self.on_data(&from, (chunk, version), committed, incoming);
            }
            AppendMessage::Merged { chunk, version, record, committed, marks, payload } => {
                let incoming = Incoming { writer: WriterId::MANY, record, marks: Some(marks), payload };
                self.on_data(&from, (chunk, version), committed, incoming);
            }
            AppendMessage::Batch { chunk, version, writer, number, length, expected, payload } => {
                self.on_batch(from, (chunk, version), writer, number, length, expected, &payload);
            }
            AppendMessage::Ready { chunk, version, ends } => {
                self.on_ready_below(&from, chunk, version, &ends)
            }
            AppendMessage::Failed { chunk, version, server, error } => {
                self.on_failed_below(&from, chunk, version, server, error);
            }
            AppendMessage::Committed { chunk, version, end, .. } => {
                self.on_committed_above(&from, chunk, version, end);
            }
            // These are sent only to writers.
            AppendMessage::Placed { .. } | AppendMessage::Declined { .. } => {}
        }
    }

    fn on_disk_done(&mut self, op: OpId, result: DiskResult) {
        let Some(then) = self.out.ended(op) else { return };
        if let Some((volume, took)) = self.out.took(op, self.now) {
            self.upkeep.pacing.synced(volume, took);
        }
        match then {
            Then::Recovery { volume, tag } => self.on_recovery(volume, tag, result),
            Then::Adopt { volume } => self.adopt_step(volume, Some(result)),
            Then::Position => self.position_step(Some(result)),
            Then::Masters => self.masters_step(Some(result)),
            Then::JournalWritten { volume } => self.on_journal_written(volume, result),
            Then::JournalSynced { volume } => self.on_journal_synced(volume, result),
            Then::JournalSwitch { volume } => self.on_journal_switch(volume, result),
            Then::Nothing => {}
            Then::Created { chunk, generation, step } => self.on_created(chunk, generation, step, result),
            Then::Appended { chunk, generation, record } => {
                self.on_appended(chunk, generation, record, result)
            }
            Then::AppendSynced { chunk, generation, end } => {
                self.on_append_synced(chunk, generation, end, result);
            }
            Then::Job { chunk, job } => self.on_job_event(chunk, job, Event::Disk { result }),
            Then::DuplicateMoved => self.on_duplicate_moved(&result),
            Then::Purged { path, bytes } => self.on_purged(path, bytes, &result),
            Then::ReadTable { key } => self.on_read_table(key, result),
            Then::ReadPart { key, part } => self.on_read_part(key, part, result),
            Then::ScrubTable { chunk } => self.on_scrub_table(chunk, result),
            Then::ScrubData { chunk } => self.on_scrub_data(chunk, result),
            Then::ReportStamp { scan, volume, dir } => self.on_report_stamp(scan, volume, dir, result),
            Then::Report { scan, volume, dir } => self.on_report_list(scan, volume, dir, result),
            Then::Space { volume } => self.on_space(volume, result),
            Then::ShutdownSynced { volume } => self.on_shutdown_synced(volume, result),
            Then::VolumeSynced { volume } => self.on_volume_synced(volume, result),
        }
    }

    /// Closes a connection and cleans up at once, since no `PeerLost` input follows.
    pub(super) fn hang_up_on(&mut self, peer: &Peer) {
        self.out.push(Effect::Close { peer: peer.clone() });
        self.on_peer_lost(peer);
    }

    fn on_peer_lost(&mut self, peer: &Peer) {
        self.master.guard.lost(peer);
        self.on_master_lost(peer);
        self.on_stream_peer_lost(peer);
        self.on_reader_lost(peer);
        self.on_pull_peer_lost(peer);
        self.on_decode_peer_lost(peer);
    }

    fn on_call(&mut self, call: CallId, request: ChunkserverCall) {
        match request {
            ChunkserverCall::Metrics => {
                let response =
                    ChunkserverCallReply::Metrics { metrics: self.metrics(), ready: self.readiness() };
                self.out.push(Effect::Reply { call, response });
            }
            ChunkserverCall::Shutdown => self.on_shutdown(),
        }
    }

    /// Stops accepting chunks and syncs the journals. The next startup fences the open replicas.
    fn on_shutdown(&mut self) {
        if self.stopping {
            return;
        }
        self.stopping = true;
        for index in 0..self.setup.volumes {
            self.volume_mut(index).closing = Closing::Wanted;
            self.close_journal(index);
        }
        self.end_if_closed();
    }

    /// Starts a journal's final sync once no other sync of it is in flight. The kernel reports a failure to
    /// only one of several concurrent syncs, and it must reach the one that has waiters.
    pub(super) fn close_journal(&mut self, index: u16) {
        let volume = self.volume_mut(index);
        if volume.is_ready() && volume.closing == Closing::Wanted && !volume.journal.is_syncing() {
            volume.closing = Closing::Syncing;
            let path = names::journal(index, volume.journal.number);
            self.out.disk(DiskRequest::Sync(path), Then::ShutdownSynced { volume: index });
        }
    }

    fn on_shutdown_synced(&mut self, index: u16, result: DiskResult) {
        if let Err(error) = result {
            self.out.note(Level::Warn, alloc::format!("a journal could not be synced at shutdown: {error}"));
        }
        self.volume_mut(index).closing = Closing::Done;
        self.end_if_closed();
    }

    /// Halts a stopping chunkserver once every journal is synced or its volume is out of service.
    pub(super) fn end_if_closed(&mut self) {
        let is_closed = |v: &Volume| v.closing == Closing::Done || !v.is_ready();
        if self.stopping && self.volumes.iter().all(is_closed) {
            self.out.halt("shut down as asked", false);
        }
    }
}
