//! The session with the master: registration, heartbeats and the lease.
//!
//! A master whose machine has failed just goes silent, and another one becomes leader within a second. The
//! chunkserver therefore keeps its session with a silent master while it tries the others in parallel, and
//! switches to the first one that accepts its registration.

mod promises;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::addresses::MasterAddresses;
use super::guard::Guard;
use super::last_leader::LastKnownLeader;
use super::latency::Latencies;
use crate::context::Context;
use crate::event::{Event, Waiter};
use crate::journal::Record;
use crate::out::SyncMode;
use crate::store::Store;
use cairn_core_types::config::ms;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::id::{Address, ChunkId, ClusterId, Peer, SessionId};
use cairn_core_types::invariant_violated;
use cairn_core_types::machine::{Effect, Level};
use cairn_core_types::masters::Masters;
use cairn_core_types::message::{
    CHECKS_BYTE_RANGES, CONFIRMS_RUNS, DECODES, FromServer, MAX_HEARTBEAT_INTERVAL, MIN_SLOW_SYNC_PERMILLE,
    PAGED_REPORTS, PROBES, Pace, RECONSTRUCTS, ScrubProgress, ToServer,
};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The connection counts as lost after this many heartbeat intervals without a message from the master.
const MAX_MISSED_HEARTBEATS: u64 = 5;
/// A master counts as silent once a response has been outstanding for this long, in percent of `reconnect_ms`
/// (0.7 s by default).
const SILENCE_PERCENT: u64 = 70;
/// The time that a candidate master has to respond (1 s by default), and the delay before the next candidate
/// is tried after a rejection (0.2 s), both in percent of `reconnect_ms`.
const CANDIDATE_TIMEOUT_PERCENT: u64 = 100;
const CANDIDATE_DELAY_PERCENT: u64 = 20;
/// Reconnection attempts are faster for this long after the last response from a master, in percent of
/// `reconnect_ms` (10 s by default).
const FAST_RETRY_PERCENT: u64 = 1_000;
/// The share of the lease that the chunkserver uses, in tenths. The rest allows for clock drift.
const LEASE_TENTHS: u64 = 9;
/// The time between two probes of the other masters. A master remembers a probe for more than twice as long.
const PROBE_INTERVAL: Span = Span::from_ms(1_000);

/// The state of the session.
#[derive(Clone, Debug, Default, Hash)]
enum Phase {
    /// Recovery has not finished.
    #[default]
    Closed,
    /// Register at this time.
    Idle(Time),
    /// The registration was sent at this time and awaits a response.
    Registering(Time),
    Open(SessionId),
}

/// The fields of [`ToServer::Registered`].
#[derive(Clone, Copy)]
struct Registration {
    cluster: ClusterId,
    session: SessionId,
    heartbeat_ms: u64,
    block_report_ms: u64,
    paged_reports: bool,
}

/// Another master that is tried while the current one is silent.
#[derive(Clone, Debug, Hash)]
struct CandidateMaster {
    master: Address,
    /// When the registration was sent. `None` once it was rejected.
    registration_sent: Option<Time>,
    /// When to try the next master.
    until: Time,
}

impl CandidateMaster {
    fn is_at(&self, peer: &Peer) -> bool {
        self.registration_sent.is_some() && matches!(peer, Peer::Dial(address) if *address == self.master)
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Session {
    phase: Phase,
    /// The capability bits that registrations carry.
    capabilities: u32,
    masters: Masters,
    /// The current master. `None` before the first registration.
    master: Option<Address>,
    candidate: Option<CandidateMaster>,
    heartbeat_interval: Span,
    report_interval: Span,
    next_heartbeat: Time,
    next_report: Time,
    next_probe: Time,
    sequence: u64,
    /// The sequence number and send time of each unacknowledged heartbeat.
    sent: VecDeque<(u64, Time)>,
    last_received: Time,
    /// The send time of the latest message that the master responded to.
    last_acked_sent_at: Time,
    /// Why the master declined the latest registration, if it did.
    declined: Option<String>,
    /// The number of rejected registrations since the last successful one.
    rejections: u32,
    stored_addresses: MasterAddresses,
    last_leader: LastKnownLeader,
    latencies: Latencies,
}

/// The chunkserver exits after this many rejected registrations without a successful one.
const MAX_REJECTIONS: u32 = 10;

impl Session {
    pub(crate) fn new(masters: Vec<Address>) -> Session {
        let capabilities = CONFIRMS_RUNS | CHECKS_BYTE_RANGES | RECONSTRUCTS | DECODES | PAGED_REPORTS;
        Session { capabilities, masters: Masters::new(masters), ..Session::default() }
    }

    pub(crate) fn disable_paged_reports(&mut self) {
        self.capabilities &= !PAGED_REPORTS;
    }

    /// Returns the time since which a response is outstanding and the master has sent nothing.
    fn silent_since(&self) -> Option<Time> {
        match self.phase {
            Phase::Registering(at) => Some(at),
            Phase::Open(_) => self.sent.front().map(|(_, sent)| self.last_received.max(*sent)),
            Phase::Closed | Phase::Idle(_) => None,
        }
    }

    /// Returns when to try another master if the current one stays silent.
    fn next_candidate_at(&self, max_silence: Span) -> Option<Time> {
        if self.masters.len() <= 1 {
            return None;
        }
        let due = self.silent_since()? + max_silence;
        Some(self.candidate.as_ref().map_or(due, |candidate| candidate.until.max(due)))
    }

    /// Why the master declined the latest registration.
    pub(crate) fn declined(&self) -> Option<&str> {
        self.declined.as_deref()
    }

    /// The recent latencies of heartbeats and journal syncs.
    pub(crate) fn pace(&self) -> Pace {
        self.latencies.pace()
    }

    /// Records the duration of a journal sync for the next heartbeat.
    pub(crate) fn record_sync(&mut self, volume: u16, duration: Span) {
        self.latencies.record_sync(volume, duration);
    }

    /// Returns when the next session timer fires.
    fn wake(&self, timeout: Span, max_silence: Span) -> Option<Time> {
        let due = match self.phase {
            Phase::Closed => None,
            Phase::Idle(at) => Some(at),
            Phase::Registering(at) => Some(at + timeout),
            Phase::Open(_) => Some(self.next_heartbeat.min(self.next_report)),
        };
        due.into_iter().chain(self.next_candidate_at(max_silence)).min()
    }

    fn master_peer(&self) -> Option<Peer> {
        let first = || self.masters.iter().next();
        self.master.as_ref().or_else(first).cloned().map(Peer::Dial)
    }

    /// Changes the phase, and with it the session in which other components send to the master.
    fn set_phase(&mut self, cx: &mut Context, phase: Phase) {
        let session = match phase {
            Phase::Open(id) => self.master_peer().map(|master| (id, master)),
            _ => None,
        };
        cx.set_session(session);
        self.phase = phase;
    }

    /// Restores what a file on a volume records about the masters.
    pub(crate) fn restore(&mut self, bytes: &[u8]) {
        // Each decoder recognizes its own file by the magic.
        self.last_leader.load(bytes);
        self.stored_addresses.load_master_addresses(&mut self.masters, bytes);
    }

    /// Continues to store the masters' addresses.
    pub(crate) fn on_addresses_step(&mut self, cx: &mut Context, result: DiskResult) {
        self.stored_addresses.step_address_write(cx, Some(result));
    }

    /// Continues to store the leader's log position.
    pub(crate) fn on_position_step(&mut self, cx: &mut Context, result: DiskResult) {
        self.last_leader.position_step(cx, Some(result));
    }

    /// Starts to store the leader's log position, if it has changed and a write is due.
    pub(crate) fn store_position(&mut self, cx: &mut Context, store: &Store) {
        self.last_leader.write_position(cx, &store.volumes);
    }

    /// Continues on the other volumes if a file about the masters is being written to one that hangs.
    pub(crate) fn skip_hung_volume(&mut self, cx: &mut Context, store: &Store, volume: u16) {
        self.last_leader.skip_hung_volume(cx, &store.volumes, volume);
        self.stored_addresses.skip_hung_volume(cx, volume);
    }

    /// Starts registering with a master. Called when recovery has finished.
    pub(crate) fn open_session(&mut self, cx: &mut Context, store: &Store, guard: &mut Guard) {
        self.set_phase(cx, Phase::Idle(cx.now));
        self.session_due(cx, store, guard);
    }

    pub(crate) fn session_wake(&self, cx: &Context) -> Option<Time> {
        self.wake(register_timeout(cx), timeout(cx, SILENCE_PERCENT))
    }

    pub(crate) fn session_due(&mut self, cx: &mut Context, store: &Store, guard: &mut Guard) {
        let now = cx.now;
        match self.phase {
            Phase::Idle(at) if at <= now => self.register(cx, store),
            Phase::Registering(at) if at + register_timeout(cx) <= now => self.disconnect(cx, guard),
            Phase::Open(_) => {
                let timeout = Span(self.heartbeat_interval.0.saturating_mul(MAX_MISSED_HEARTBEATS));
                if now.since(self.last_received) > timeout {
                    reached!("session.master_silent");
                    return self.disconnect(cx, guard);
                }
                if self.next_heartbeat <= now {
                    cx.emit(Event::HeartbeatDue);
                }
                if self.next_report <= now {
                    self.next_report = now + self.report_interval;
                    cx.emit(Event::ReportDue);
                }
                cx.emit(Event::FailoverCheckDue);
            }
            Phase::Registering(_) => self.try_another_master(cx, store, guard),
            _ => {}
        }
    }

    fn register(&mut self, cx: &mut Context, store: &Store) {
        let Some(Peer::Dial(master)) = self.master_peer() else { return };
        self.set_phase(cx, Phase::Registering(cx.now));
        // Pin the choice, so that it does not change when the list of masters does.
        self.master = Some(master.clone());
        self.register_with(cx, store, Peer::Dial(master), 0);
    }

    fn register_with(&mut self, cx: &mut Context, store: &Store, master: Peer, flags: u32) {
        let register = FromServer::Register {
            server: cx.server,
            cluster: cx.cluster.non_zero(),
            boot: cx.setup.boot,
            process: cx.setup.process,
            address: cx.setup.address.clone(),
            rack: cx.setup.rack.clone(),
            volumes: store.volume_statuses(cx),
            obeyed: self.last_leader.position(),
            knows: self.capabilities | flags,
            paths: cx.setup.paths.clone(),
            lineage: self.last_leader.lineage(),
        };
        cx.out.send(master, register);
    }

    /// Shows the other masters that this server reaches them, so that the leader can tell which of them would
    /// reach more chunkservers.
    fn probe_other_masters(&mut self, cx: &mut Context, store: &Store, guard: &mut Guard) {
        if cx.now < self.next_probe {
            return;
        }
        self.next_probe = cx.now + PROBE_INTERVAL;
        let leader = self.master_peer();
        let others: Vec<Peer> = self.masters.learned().iter().cloned().map(Peer::Dial).collect();
        for peer in others.into_iter().filter(|peer| Some(peer) != leader.as_ref()) {
            // A master closes the connection of a probe. If the last one is still open, further probes would
            // only queue up on it.
            close_master(cx, guard, peer.clone());
            self.register_with(cx, store, peer, PROBES);
        }
    }

    /// Tries to register with the next master if the current one has been silent for long enough.
    pub(crate) fn try_another_master(&mut self, cx: &mut Context, store: &Store, guard: &mut Guard) {
        let now = cx.now;
        if self.next_candidate_at(timeout(cx, SILENCE_PERCENT)).is_none_or(|at| now < at) {
            return;
        }
        let Some(Peer::Dial(silent)) = self.master_peer() else { return };
        let last = self.candidate.as_ref().map_or(&silent, |candidate| &candidate.master);
        let masters = &self.masters;
        let next =
            masters.after(last).filter(|next| **next != silent).or_else(|| masters.after(&silent)).cloned();
        self.close_candidate(cx, guard);
        let until = now + timeout(cx, CANDIDATE_TIMEOUT_PERCENT);
        if let Some(master) = next {
            reached!("session.asks_another_master");
            self.register_with(cx, store, Peer::Dial(master.clone()), 0);
            self.candidate = Some(CandidateMaster { master, registration_sent: Some(now), until });
        }
    }

    fn close_candidate(&mut self, cx: &mut Context, guard: &mut Guard) {
        if let Some(CandidateMaster { master, registration_sent: Some(_), .. }) = self.candidate.take() {
            close_master(cx, guard, Peer::Dial(master));
        }
    }

    /// Handles a candidate master that is not the leader or rejects this server.
    fn on_candidate_rejected(&mut self, cx: &Context) {
        let next_turn = cx.now + timeout(cx, CANDIDATE_DELAY_PERCENT);
        if let Some(candidate) = &mut self.candidate {
            candidate.registration_sent = None;
            candidate.until = next_turn;
        }
    }

    /// Makes the candidate the current master.
    fn switch_to_candidate(&mut self, cx: &mut Context, guard: &mut Guard) {
        let Some(CandidateMaster { master, registration_sent: Some(registration_sent), .. }) =
            self.candidate.take()
        else {
            return;
        };
        self.master = Some(master);
        self.set_phase(cx, Phase::Registering(registration_sent));
        self.sent.clear();
        guard.session_lost();
    }

    /// Closes the connection and tries the next master after a delay.
    fn disconnect(&mut self, cx: &mut Context, guard: &mut Guard) {
        if let Some(peer) = self.master_peer() {
            close_master(cx, guard, peer);
        }
        self.session_lost(cx, guard);
    }

    fn session_lost(&mut self, cx: &mut Context, guard: &mut Guard) {
        if matches!(self.phase, Phase::Closed) {
            return;
        }
        if self.candidate.as_ref().is_some_and(|candidate| candidate.registration_sent.is_some()) {
            return self.switch_to_candidate(cx, guard);
        }
        self.candidate = None;
        // Another master may be the leader, so the delay is divided among all of them. It is shorter at
        // first, because an election is quick.
        let others = self.masters.len().saturating_sub(1) as u64;
        let is_fast_retry = others > 0 && cx.now < self.last_acked_sent_at + timeout(cx, FAST_RETRY_PERCENT);
        let round = ms(cx.setup.config.reconnect_ms).0 / if is_fast_retry { 2 } else { 1 };
        let pause = Span(round / (others + 1));
        let jitter = Span(cx.rng.below(pause.0 / 2 + 1));
        // Keep the lease: it is time-based, and stays valid although the master is gone.
        self.set_phase(cx, Phase::Idle(cx.now + pause + jitter));
        if let Some(Peer::Dial(previous)) = self.master_peer() {
            self.master = self.masters.after(&previous).cloned();
        }
        self.sent.clear();
        guard.session_lost();
    }

    pub(crate) fn on_master_lost(&mut self, cx: &mut Context, guard: &mut Guard, peer: &Peer) {
        if self.candidate.as_ref().is_some_and(|candidate| candidate.is_at(peer)) {
            return self.on_candidate_rejected(cx);
        }
        let is_connected = matches!(self.phase, Phase::Registering(_) | Phase::Open(_));
        if is_connected && self.master_peer().as_ref() == Some(peer) {
            self.session_lost(cx, guard);
        }
    }

    /// Returns whether a message is from the current master. A candidate that accepts the registration
    /// becomes that master.
    pub(crate) fn admit_master(
        &mut self,
        cx: &mut Context,
        guard: &mut Guard,
        from: &Peer,
        message: &ToServer,
    ) -> bool {
        if self.candidate.as_ref().is_some_and(|candidate| candidate.is_at(from)) {
            let is_own_cluster = |cluster: ClusterId| cx.cluster.non_zero().is_none_or(|own| own == cluster);
            if !matches!(message, ToServer::Registered { cluster, .. } if is_own_cluster(*cluster)) {
                // Whatever the candidate's objection, the current master may still respond.
                close_master(cx, guard, from.clone());
                self.on_candidate_rejected(cx);
                return false;
            }
            reached!("session.another_master_answered");
            if let Some(silent) = self.master_peer() {
                close_master(cx, guard, silent);
            }
            self.switch_to_candidate(cx, guard);
        }
        if self.master_peer().as_ref() != Some(from) {
            cx.out
                .note(Level::Warn, format!("ignored an order from {from}, which is not the current master"));
            return false;
        }
        self.last_received = cx.now;
        self.close_candidate(cx, guard);
        true
    }

    /// Dispatches a message that [`Session::admit_master`] has admitted.
    pub(crate) fn on_master_message(
        &mut self,
        cx: &mut Context,
        store: &Store,
        guard: &mut Guard,
        message: ToServer,
    ) {
        match message {
            ToServer::Registered { cluster, session, heartbeat_ms, block_report_ms, paged_reports } => {
                self.on_registered(
                    cx,
                    guard,
                    Registration { cluster, session, heartbeat_ms, block_report_ms, paged_reports },
                );
            }
            ToServer::Refused { reason } => self.on_refused(cx, guard, reason),
            ToServer::Declined { reason } => self.on_declined(cx, guard, reason),
            _ if cx.session_id().is_none() => {}
            ToServer::HeartbeatAck { sequence, lease_ms, position, masters, lineage, probe } => {
                self.on_heartbeat_ack(cx, sequence, lease_ms);
                self.stored_addresses.on_master_addresses(cx, &store.volumes, &mut self.masters, masters);
                if let Some(position) = position {
                    self.last_leader.on_position(cx, &store.volumes, position, lineage);
                }
                if probe {
                    self.probe_other_masters(cx, store, guard);
                }
            }
            ToServer::Keys { keys, closed } => guard.on_keys(keys, closed, self.last_acked_sent_at),
            order => cx.emit(Event::Order(Box::new(order))),
        }
    }

    /// Handles a master's permanent rejection by exiting. One of several masters may be running on another
    /// cluster's directory, so the others are tried first.
    fn on_refused(&mut self, cx: &mut Context, guard: &mut Guard, reason: String) {
        let Some(master) = self.master_peer() else {
            return invariant_violated!(cx.out, "a rejection was admitted without a master");
        };
        self.rejections += 1;
        let has_others = self.masters.len() > 1 && self.rejections < MAX_REJECTIONS;
        if has_others && matches!(self.phase, Phase::Registering(_)) {
            return self.on_declined(cx, guard, reason);
        }
        cx.out.fail(format!("the master at {master} refused this chunkserver: {reason}"));
    }

    /// Handles a declined registration. The chunkserver takes no orders from this master and keeps all data,
    /// since this master or another one may accept it later.
    fn on_declined(&mut self, cx: &mut Context, guard: &mut Guard, reason: String) {
        let Some(master) = self.master_peer() else {
            return invariant_violated!(cx.out, "a rejection was admitted without a master");
        };
        if !matches!(self.phase, Phase::Registering(_)) {
            return;
        }
        reached!("session.declined");
        if self.declined.as_ref() != Some(&reason) {
            cx.out.note(Level::Alarm, format!("not taking orders from the master at {master}: {reason}"));
        }
        self.declined = Some(reason);
        self.disconnect(cx, guard);
    }

    fn on_registered(&mut self, cx: &mut Context, guard: &mut Guard, registration: Registration) {
        let Registration { cluster, session, heartbeat_ms, block_report_ms, paged_reports } = registration;
        let registration_sent = match self.phase {
            Phase::Registering(registration_sent) => {
                self.sequence = 0;
                registration_sent
            }
            // The registration was repeated before the first response arrived, so the later session wins.
            // Heartbeat numbering continues, because acknowledgements of earlier heartbeats are still to
            // come.
            Phase::Open(earlier) if session > earlier && cluster == cx.cluster => {
                reached!("session.registered_twice");
                self.last_acked_sent_at
            }
            _ => return,
        };
        if cx.cluster.non_zero().is_some_and(|own| own != cluster) {
            let own_cluster = cx.cluster;
            let text = format!(
                "this chunkserver's volumes belong to {own_cluster}, the master to {cluster}; configure the \
            right master, or use empty data directories"
            );
            return self.on_refused(cx, guard, text);
        }
        cx.cluster = cluster;
        let now = cx.now;
        self.set_phase(cx, Phase::Open(session));
        self.heartbeat_interval = ms(heartbeat_ms.max(1));
        self.report_interval = ms(block_report_ms.max(1));
        self.next_report = now + self.report_interval;
        self.last_received = now;
        self.last_acked_sent_at = registration_sent;
        self.sent.clear();
        self.declined = None;
        self.rejections = 0;
        cx.out.note(Level::Info, format!("registered with {cluster} as {}, {session}", cx.server));
        cx.emit(Event::Registered { session, paged_reports });
    }

    /// Sends a heartbeat. `load` is the number of open replicas and reads in flight.
    pub(crate) fn send_heartbeat(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        load: u32,
        scrubs: Vec<ScrubProgress>,
    ) {
        let now = cx.now;
        store.volumes.poll_space(cx);
        store.volumes.adopt_volumes(cx);
        let acked = self.sent.front().map_or(self.sequence, |(unanswered, _)| unanswered - 1);
        let heartbeat_lateness = if self.sequence == 0 { Span::ZERO } else { now.since(self.next_heartbeat) };
        self.sequence += 1;
        self.next_heartbeat = now + heartbeat_delay(self.heartbeat_interval, self.sequence);
        self.sent.push_back((self.sequence, now));
        if self.sent.len() > 64 {
            self.sent.pop_front();
        }
        let sequence = self.sequence;
        let volumes = store.volume_statuses(cx);
        let traffic = Some(cx.counters.traffic);
        let written = self.last_leader.written_run(&store.volumes);
        let oldest_unacknowledged = self.sent.front().map_or(Span::ZERO, |(_, sent)| now.since(*sent));
        let pace = Some(self.latencies.measure_for_heartbeat(heartbeat_lateness, oldest_unacknowledged));
        cx.send_to_master(FromServer::Heartbeat {
            sequence,
            acked,
            volumes,
            load,
            traffic,
            written,
            pace,
            scrubs,
        });
        let slow_sync_threshold = Span(self.heartbeat_interval.0 / 1_000 * MIN_SLOW_SYNC_PERMILLE);
        if let Some(volume) = self
            .latencies
            .volume_to_probe(slow_sync_threshold)
            .filter(|volume| store.volumes[*volume].is_in_service())
        {
            // Measure the volume's sync time with a no-op record. No chunk has id 0.
            store.log(
                cx,
                volume,
                alloc::vec![Record::Forget { chunk: ChunkId::NONE }],
                Waiter::None,
                SyncMode::Sync,
            );
        }
    }

    fn on_heartbeat_ack(&mut self, cx: &mut Context, sequence: u64, lease_ms: u64) {
        while let Some((number, sent)) = self.sent.pop_front_if(|(number, _)| *number <= sequence) {
            if number == sequence {
                self.latencies.record_round_trip(cx.now.since(sent));
                self.last_acked_sent_at = sent;
                let until = sent + Span(ms(lease_ms).0 / 10 * LEASE_TENTHS);
                cx.extend_lease(until);
            }
        }
    }
}

/// Returns the delay after heartbeat `number`. Consecutive delays always differ, so that periodic stalls of
/// the process cannot stay in phase with the heartbeats and go undetected.
fn heartbeat_delay(heartbeat_interval: Span, number: u64) -> Span {
    let longest = heartbeat_interval.min(MAX_HEARTBEAT_INTERVAL).0;
    Span(longest - longest / 100 * (number * 7 % 25))
}

/// Returns the given percentage of `reconnect_ms`.
fn timeout(cx: &Context, percent: u64) -> Span {
    Span(ms(cx.setup.config.reconnect_ms).0 / 100 * percent)
}

fn register_timeout(cx: &Context) -> Span {
    ms(cx.setup.config.reconnect_ms.saturating_mul(5))
}

fn close_master(cx: &mut Context, guard: &mut Guard, peer: Peer) {
    guard.lost(&peer);
    cx.out.push(Effect::Close { peer });
}
