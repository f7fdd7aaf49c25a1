//! The session with the master: registration, heartbeats and the lease.
//!
//! A master whose machine has failed just goes silent, and another one becomes leader within a second. The
//! chunkserver therefore keeps its session with a silent master while it tries the others in parallel, and
//! switches to the first one that accepts its registration.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::{Record, Waiter};
use crate::chunkserver::out::Then;
use crate::chunkserver::volume::VolumeState;
use crate::chunkserver::volume::identity::Identity;
use crate::config::ms;
use crate::disk::{DiskError, DiskResult};
use crate::id::{Address, ChunkId, ClusterId, Peer, SessionId};
use crate::machine::{Effect, Level};
use crate::masters::Masters;
use crate::message::{
    BEAT, CHECKS_WINDOWS, CONFIRMS_RUNS, DECODES, DERIVES, FromServer, LEAST_SYNC, PROBES, ToServer,
};
use crate::reached;
use crate::time::{Span, Time};

/// The connection counts as lost after this many heartbeat intervals without a message from the master.
const SILENT_HEARTBEATS: u64 = 5;
/// A master counts as silent once a response has been outstanding for this long, in percent of `reconnect_ms`
/// (0.7 s by default).
const QUIET: u64 = 70;
/// The time that a candidate master has to respond (1 s by default), and the delay before the next candidate
/// is tried after a rejection (0.2 s), both in percent of `reconnect_ms`.
const SCOUTED_WITHIN: u64 = 100;
const TURN: u64 = 20;
/// Reconnection attempts are faster for this long after the last response from a master, in percent of
/// `reconnect_ms` (10 s by default).
const HURRY: u64 = 1_000;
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
    Asked(Time),
    Open(SessionId),
}

/// Another master that is tried while the current one is silent.
#[derive(Clone, Debug, Hash)]
struct Scout {
    master: Address,
    /// When the registration was sent. `None` once it was rejected.
    asked: Option<Time>,
    /// When to try the next master.
    until: Time,
}

impl Scout {
    fn is_at(&self, peer: &Peer) -> bool {
        self.asked.is_some() && matches!(peer, Peer::Dial(address) if *address == self.master)
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Session {
    phase: Phase,
    pub(in crate::chunkserver) masters: Masters,
    /// The current master. `None` before the first registration.
    master: Option<Address>,
    scout: Option<Scout>,
    heartbeat: Span,
    block_report: Span,
    next_heartbeat: Time,
    next_report: Time,
    next_probe: Time,
    sequence: u64,
    /// The sequence number and send time of each unacknowledged heartbeat.
    sent: VecDeque<(u64, Time)>,
    last_heard: Time,
    /// The send time of the latest message that the master responded to.
    answered: Time,
    lease: Option<Time>,
    /// Why the master declined the latest registration, if it did.
    declined: Option<String>,
    /// The number of rejected registrations since the last successful one.
    refusals: u32,
}

/// The chunkserver exits after this many rejected registrations without a successful one.
const MOST_REFUSALS: u32 = 10;

impl Session {
    pub(in crate::chunkserver) fn new(masters: Vec<Address>) -> Session {
        Session { masters: Masters::new(masters), ..Session::default() }
    }

    /// Returns the time since which a response is outstanding and the master has sent nothing.
    fn quiet_since(&self) -> Option<Time> {
        match self.phase {
            Phase::Asked(at) => Some(at),
            Phase::Open(_) => self.sent.front().map(|(_, sent)| self.last_heard.max(*sent)),
            Phase::Closed | Phase::Idle(_) => None,
        }
    }

    /// Returns when to try another master if the current one stays silent.
    fn next_scout(&self, quiet: Span) -> Option<Time> {
        let quiet = self.quiet_since().filter(|_| self.masters.len() > 1)? + quiet;
        Some(self.scout.as_ref().map_or(quiet, |scout| scout.until.max(quiet)))
    }

    pub(in crate::chunkserver) fn id(&self) -> Option<SessionId> {
        match self.phase {
            Phase::Open(id) => Some(id),
            _ => None,
        }
    }

    /// Returns when the next session timer fires.
    pub(in crate::chunkserver) fn wake(&self, timeout: Span, quiet: Span) -> Option<Time> {
        let due = match self.phase {
            Phase::Closed => None,
            Phase::Idle(at) => Some(at),
            Phase::Asked(at) => Some(at + timeout),
            Phase::Open(_) => Some(self.next_heartbeat.min(self.next_report)),
        };
        due.into_iter().chain(self.next_scout(quiet)).min()
    }
}

/// Returns the delay after heartbeat `number`. Consecutive delays always differ, so that periodic stalls of
/// the process cannot stay in phase with the heartbeats and go undetected.
fn until_next(heartbeat: Span, number: u64) -> Span {
    let longest = heartbeat.min(BEAT).0;
    Span(longest - longest / 100 * (number * 7 % 25))
}

impl Chunkserver {
    /// Returns the end of the lease, until which this server may commit as a primary.
    pub fn lease_until(&self) -> Option<Time> {
        self.master.session.lease
    }

    /// Returns whether this server may commit now.
    pub(in crate::chunkserver) fn is_leased(&self) -> bool {
        self.master.session.lease.is_some_and(|until| self.now < until)
    }

    /// Returns the send time of the latest message that the master responded to.
    pub(super) fn session_answered(&self) -> Time {
        self.master.session.answered
    }

    fn master_peer(&self) -> Option<Peer> {
        let first = || self.master.session.masters.iter().next();
        self.master.session.master.as_ref().or_else(first).cloned().map(Peer::Dial)
    }

    /// Starts registering with a master. Called when recovery has finished.
    pub(in crate::chunkserver) fn open_session(&mut self) {
        self.master.session.phase = Phase::Idle(self.now);
        self.session_due();
    }

    /// Sends a message to the master. Without a session the message is dropped, since the next registration
    /// reports the full state.
    pub(in crate::chunkserver) fn tell_master(&mut self, message: FromServer) {
        if self.master.session.id().is_some()
            && let Some(master) = self.master_peer()
        {
            self.out.send(master, message);
        }
    }

    /// Returns the given percentage of `reconnect_ms`.
    fn patience(&self, hundredths: u64) -> Span {
        Span(ms(self.setup.config.reconnect_ms).0 / 100 * hundredths)
    }

    fn register_timeout(&self) -> Span {
        ms(self.setup.config.reconnect_ms.saturating_mul(5))
    }

    pub(in crate::chunkserver) fn session_wake(&self) -> Option<Time> {
        self.master.session.wake(self.register_timeout(), self.patience(QUIET))
    }

    pub(in crate::chunkserver) fn session_due(&mut self) {
        let now = self.now;
        match self.master.session.phase {
            Phase::Idle(at) if at <= now => self.register(),
            Phase::Asked(at) if at + self.register_timeout() <= now => self.hang_up(),
            Phase::Open(_) => {
                let patience = Span(self.master.session.heartbeat.0.saturating_mul(SILENT_HEARTBEATS));
                if now.since(self.master.session.last_heard) > patience {
                    reached!("session.master_silent");
                    return self.hang_up();
                }
                if self.master.session.next_heartbeat <= now {
                    self.send_heartbeat();
                }
                if self.master.session.next_report <= now {
                    self.master.session.next_report = now + self.master.session.block_report;
                    self.start_report();
                }
                self.ask_another();
            }
            Phase::Asked(_) => self.ask_another(),
            _ => {}
        }
    }

    fn register(&mut self) {
        let Some(Peer::Dial(master)) = self.master_peer() else { return };
        self.master.session.phase = Phase::Asked(self.now);
        // Pin the choice, so that it does not change when the list of masters does.
        self.master.session.master = Some(master.clone());
        self.register_with(Peer::Dial(master), 0);
    }

    fn register_with(&mut self, master: Peer, flags: u32) {
        let register = FromServer::Register {
            server: self.server,
            cluster: Some(self.cluster).filter(|c| c.0 != 0),
            boot: self.setup.boot,
            process: self.setup.process,
            address: self.setup.address.clone(),
            rack: self.setup.rack.clone(),
            volumes: self.volume_statuses(),
            obeyed: self.master.obeyed.position(),
            knows: CONFIRMS_RUNS | CHECKS_WINDOWS | DERIVES | DECODES | flags,
            paths: self.setup.paths.clone(),
            lineage: self.master.obeyed.lineage(),
        };
        self.out.send(master, register);
    }

    /// Shows the other masters that this server reaches them, so that the leader can tell which of them would reach more chunkservers.
    fn probe_other_masters(&mut self) {
        if self.now < self.master.session.next_probe {
            return;
        }
        self.master.session.next_probe = self.now + PROBE_INTERVAL;
        let leader = self.master_peer();
        let others: Vec<Peer> = self.master.session.masters.told().iter().cloned().map(Peer::Dial).collect();
        for peer in others.into_iter().filter(|peer| Some(peer) != leader.as_ref()) {
            // A master closes the connection of a probe. If the last one is still open, further probes would only queue up on it.
            self.close_master(peer.clone());
            self.register_with(peer, PROBES);
        }
    }

    /// Tries to register with the next master if the current one has been silent for long enough.
    fn ask_another(&mut self) {
        let now = self.now;
        if self.master.session.next_scout(self.patience(QUIET)).is_none_or(|at| now < at) {
            return;
        }
        let Some(Peer::Dial(silent)) = self.master_peer() else { return };
        let last = self.master.session.scout.as_ref().map_or(&silent, |scout| &scout.master);
        let masters = &self.master.session.masters;
        let next =
            masters.after(last).filter(|next| **next != silent).or_else(|| masters.after(&silent)).cloned();
        self.dismiss_scout();
        let until = now + self.patience(SCOUTED_WITHIN);
        if let Some(master) = next {
            reached!("session.asks_another_master");
            self.register_with(Peer::Dial(master.clone()), 0);
            self.master.session.scout = Some(Scout { master, asked: Some(now), until });
        }
    }

    fn dismiss_scout(&mut self) {
        if let Some(Scout { master, asked: Some(_), .. }) = self.master.session.scout.take() {
            self.close_master(Peer::Dial(master));
        }
    }

    /// Handles a candidate master that is not the leader or rejects this server.
    fn on_scout_refused(&mut self) {
        let next_turn = self.now + self.patience(TURN);
        if let Some(scout) = &mut self.master.session.scout {
            (scout.asked, scout.until) = (None, next_turn);
        }
    }

    /// Makes the candidate the current master.
    fn turn_to_scout(&mut self) {
        let Some(Scout { master, asked: Some(asked), .. }) = self.master.session.scout.take() else { return };
        self.master.session.master = Some(master);
        self.master.session.phase = Phase::Asked(asked);
        self.master.session.sent.clear();
        self.master.guard.session_lost();
    }

    fn close_master(&mut self, peer: Peer) {
        self.master.guard.lost(&peer);
        self.out.push(Effect::Close { peer });
    }

    /// Closes the connection and tries the next master after a delay.
    fn hang_up(&mut self) {
        if let Some(peer) = self.master_peer() {
            self.close_master(peer);
        }
        self.session_lost();
    }

    fn session_lost(&mut self) {
        if matches!(self.master.session.phase, Phase::Closed) {
            return;
        }
        if self.master.session.scout.as_ref().is_some_and(|scout| scout.asked.is_some()) {
            return self.turn_to_scout();
        }
        self.master.session.scout = None;
        // Another master may be the leader, so the delay is divided among all of them. It is shorter at
        // first, because an election is quick.
        let others = self.master.session.masters.len().saturating_sub(1) as u64;
        let hurries = others > 0 && self.now < self.master.session.answered + self.patience(HURRY);
        let round = ms(self.setup.config.reconnect_ms).0 / if hurries { 2 } else { 1 };
        let pause = Span(round / (others + 1));
        let jitter = Span(self.rng.below(pause.0 / 2 + 1));
        // Keep the lease: it is time-based, and stays valid although the master is gone.
        self.master.session.phase = Phase::Idle(self.now + pause + jitter);
        if let Some(Peer::Dial(left)) = self.master_peer() {
            self.master.session.master = self.master.session.masters.after(&left).cloned();
        }
        self.master.session.sent.clear();
        self.master.guard.session_lost();
    }

    pub(in crate::chunkserver) fn on_master_lost(&mut self, peer: &Peer) {
        if self.master.session.scout.as_ref().is_some_and(|scout| scout.is_at(peer)) {
            return self.on_scout_refused();
        }
        let talking = matches!(self.master.session.phase, Phase::Asked(_) | Phase::Open(_));
        if talking && self.master_peer().as_ref() == Some(peer) {
            self.session_lost();
        }
    }

    /// Dispatches a message from the master. Messages from other peers are ignored.
    pub(in crate::chunkserver) fn on_to_server(&mut self, from: &Peer, message: ToServer) {
        if self.master.session.scout.as_ref().is_some_and(|scout| scout.is_at(from)) {
            let ours = |cluster: ClusterId| self.cluster.0 == 0 || self.cluster == cluster;
            if !matches!(message, ToServer::Registered { cluster, .. } if ours(cluster)) {
                // Whatever the candidate's objection, the current master may still respond.
                self.close_master(from.clone());
                return self.on_scout_refused();
            }
            reached!("session.another_master_answered");
            if let Some(silent) = self.master_peer() {
                self.close_master(silent);
            }
            self.turn_to_scout();
        }
        if self.master_peer().as_ref() != Some(from) {
            self.out.note(Level::Warn, format!("ignored an order from {from}, which is not the current master"));
            return;
        }
        self.master.session.last_heard = self.now;
        self.dismiss_scout();
        match message {
            ToServer::Registered { cluster, session, heartbeat_ms, block_report_ms } => {
                self.on_registered(cluster, session, heartbeat_ms, block_report_ms);
            }
            ToServer::Refused { reason } => self.on_refused(from, reason),
            ToServer::Declined { reason } => self.on_declined(from, reason),
            _ if self.master.session.id().is_none() => {}
            ToServer::HeartbeatAck { sequence, lease_ms, position, masters, lineage, probe } => {
                self.on_heartbeat_ack(sequence, lease_ms);
                self.on_masters_told(masters);
                if let Some(position) = position {
                    self.on_position(position, lineage);
                }
                if probe {
                    self.probe_other_masters();
                }
            }
            ToServer::RequestReport => self.start_report(),
            ToServer::EmptyQuarantine => self.empty_quarantine(),
            ToServer::Verify { chunk, version } => self.on_verify(chunk, version),
            ToServer::Confirm { group, sealed } => self.on_confirm(group, sealed),
            ToServer::Keys { keys, closed } => self.on_keys(keys, closed),
            ToServer::Measure { chunk, version, question } => self.on_measure(chunk, version, question),
            order => self.on_order(order),
        }
    }

    /// Handles a master's permanent rejection by exiting. One of several masters may be running on another
    /// cluster's directory, so the others are tried first.
    fn on_refused(&mut self, from: &Peer, reason: String) {
        self.master.session.refusals += 1;
        let has_others =
            self.master.session.masters.len() > 1 && self.master.session.refusals < MOST_REFUSALS;
        if has_others && matches!(self.master.session.phase, Phase::Asked(_)) {
            return self.on_declined(from, reason);
        }
        self.out.halt(format!("the master at {from} refused this chunkserver: {reason}"), true);
    }

    /// Handles a declined registration. The chunkserver takes no orders from this master and keeps all data,
    /// since this master or another one may accept it later.
    fn on_declined(&mut self, from: &Peer, reason: String) {
        if !matches!(self.master.session.phase, Phase::Asked(_)) {
            return;
        }
        reached!("session.declined");
        if self.master.session.declined.as_ref() != Some(&reason) {
            self.out.note(Level::Alarm, format!("not taking orders from the master at {from}: {reason}"));
        }
        self.master.session.declined = Some(reason);
        self.hang_up();
    }

    fn on_registered(&mut self, cluster: ClusterId, session: SessionId, heartbeat_ms: u64, report_ms: u64) {
        let asked = match self.master.session.phase {
            Phase::Asked(asked) => {
                self.master.session.sequence = 0;
                asked
            }
            // The registration was repeated before the first response arrived, so the later session wins.
            // Heartbeat numbering continues, because acknowledgements of earlier heartbeats are still to
            // come.
            Phase::Open(earlier) if session > earlier && cluster == self.cluster => {
                reached!("session.registered_twice");
                self.master.session.answered
            }
            _ => return,
        };
        if self.cluster.0 != 0 && self.cluster != cluster {
            let (ours, theirs) = (self.cluster, cluster);
            let text = format!(
                "this chunkserver's volumes belong to {ours}, the master to {theirs}; configure the \
            right master, or use empty data directories"
            );
            let Some(master) = self.master_peer() else { return };
            return self.on_refused(&master, text);
        }
        self.cluster = cluster;
        let now = self.now;
        self.master.session.phase = Phase::Open(session);
        self.openings.tails.retain(|_, opened| *opened == session);
        self.master.session.heartbeat = ms(heartbeat_ms.max(1));
        self.master.session.block_report = ms(report_ms.max(1));
        self.master.session.next_report = now + self.master.session.block_report;
        self.master.session.last_heard = now;
        self.master.session.answered = asked;
        self.master.session.sent.clear();
        self.master.session.declined = None;
        self.master.session.refusals = 0;
        self.upkeep.reports.start_anew();
        self.out.note(Level::Info, format!("registered with {cluster} as {}, {session}", self.server));
        self.send_heartbeat();
        self.start_report();
    }

    /// Writes the cluster id to volumes that were formatted before this server knew its cluster.
    fn adopt_volumes(&mut self) {
        let cluster = self.cluster;
        for index in 0..self.setup.volumes {
            let volume = self.volume_mut(index);
            if volume.is_ready() && volume.identity.cluster.0 == 0 && volume.adopting.is_none() {
                volume.adopting = Some(Identity { cluster, ..volume.identity }.write(index));
                self.adopt_step(index, None);
            }
        }
    }

    /// Runs the next step of writing the cluster id to a volume's identity. The volume accepts chunks only
    /// afterwards.
    pub(in crate::chunkserver) fn adopt_step(&mut self, index: u16, result: Option<DiskResult>) {
        let cluster = self.cluster;
        let volume = self.volume_mut(index);
        let Some(script) = volume.adopting.as_mut() else { return };
        let checked = result.map_or(Ok(()), |result| script.check(&result));
        match (checked, script.next()) {
            (Err(DiskError::NoSpace), _) => {
                reached!("session.identity_waits");
                volume.adopting = None;
                let text = format!("volume {index} is full: it accepts no chunks until there is space");
                self.out.note(Level::Warn, text);
            }
            (Err(error), _) => self.fail_volume(index, "its identity can't be written", &error),
            (Ok(()), Some(request)) => self.out.disk(request, Then::Adopt { volume: index }),
            (Ok(()), None) => {
                volume.adopting = None;
                volume.identity.cluster = cluster;
                if self.master.session.id().is_some() {
                    self.send_heartbeat();
                }
            }
        }
    }

    fn send_heartbeat(&mut self) {
        let now = self.now;
        self.poll_space();
        self.adopt_volumes();
        let session = &mut self.master.session;
        let acked = session.sent.front().map_or(session.sequence, |(unanswered, _)| unanswered - 1);
        let late = if session.sequence == 0 { Span::ZERO } else { now.since(session.next_heartbeat) };
        session.sequence += 1;
        session.next_heartbeat = now + until_next(session.heartbeat, session.sequence);
        session.sent.push_back((session.sequence, now));
        if session.sent.len() > 64 {
            session.sent.pop_front();
        }
        let sequence = session.sequence;
        let load = (self.openings.open.len() + self.reads.len()) as u32;
        let volumes = self.volume_statuses();
        let traffic = Some(self.upkeep.traffic);
        let written = self.written_run();
        let owed = self.master.session.sent.front().map_or(Span::ZERO, |(_, sent)| now.since(*sent));
        let pace = Some(self.upkeep.pacing.beat(late, owed));
        self.tell_master(FromServer::Heartbeat { sequence, acked, volumes, load, traffic, written, pace });
        let least = Span(self.master.session.heartbeat.0 / 1_000 * LEAST_SYNC);
        if let Some(volume) =
            self.upkeep.pacing.untried(least).filter(|volume| self.volume(*volume).is_ready())
        {
            // Measure the volume's sync time with a no-op record. No chunk has id 0.
            self.log(volume, alloc::vec![Record::Forget { chunk: ChunkId(0) }], Waiter::Nobody, true);
        }
    }

    /// Sends a heartbeat after the first block report of a session. The master's response names the run to
    /// persist.
    pub(in crate::chunkserver) fn on_reported(&mut self) {
        if self.upkeep.reports.has_first() {
            self.send_heartbeat();
        }
    }

    /// Reports at once that the leader's run is persisted, because the leader may be waiting for that.
    pub(super) fn confirm_run(&mut self) {
        if self.master.session.id().is_some() {
            self.send_heartbeat();
        }
    }

    fn on_heartbeat_ack(&mut self, sequence: u64, lease_ms: u64) {
        while let Some((number, sent)) =
            self.master.session.sent.pop_front_if(|(number, _)| *number <= sequence)
        {
            if number == sequence {
                self.upkeep.pacing.answered(self.now.since(sent));
                self.master.session.answered = sent;
                let until = sent + Span(ms(lease_ms).0 / 10 * LEASE_TENTHS);
                self.master.session.lease = self.master.session.lease.max(Some(until));
            }
        }
    }

    /// Returns `Ok` if the server is ready, and otherwise the reason why it is not.
    pub(in crate::chunkserver) fn readiness(&self) -> Result<(), alloc::string::String> {
        if self.is_ready() {
            return Ok(());
        }
        if self.volumes.iter().any(|v| v.state == VolumeState::Starting) {
            return Err("recovering its volumes".into());
        }
        let fault = self.volumes.iter().find_map(|volume| match &volume.state {
            VolumeState::Failed(why) | VolumeState::ReadOnly(why) => Some(why.clone()),
            VolumeState::Starting | VolumeState::Ready => None,
        });
        if let Some(why) = fault {
            return Err(why);
        }
        match &self.master.session.declined {
            Some(reason) => Err(format!("not taking orders from the master: {reason}")),
            None => Err("not registered with a master".into()),
        }
    }
}
