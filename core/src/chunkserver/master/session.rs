//! The conversation with the master: registration, heartbeats, the lease.
//!
//! A master whose machine is gone says nothing, and another one leads within a second. So one that is silent is not left, but the others
//! are asked beside it, and the first that takes this server in is the master from then on.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::guard::Guard;
use super::known::Known;
use super::obeyed::Obeyed;
use super::pace::Pacing;
use crate::chunkserver::context::Context;
use crate::chunkserver::event::{Event, Waiter};
use crate::chunkserver::journal::Record;
use crate::chunkserver::store::Store;
use crate::config::ms;
use crate::disk::DiskResult;
use crate::id::{Address, ChunkId, ClusterId, Peer, SessionId};
use crate::machine::{Effect, Level};
use crate::masters::Masters;
use crate::message::{
    BEAT, CHECKS_WINDOWS, CONFIRMS_RUNS, DECODES, DERIVES, FromServer, LEAST_SYNC, PROBES, Pace, ToServer,
};
use crate::reached;
use crate::time::{Span, Time};

/// Heartbeats without an answer after which the connection counts as lost.
const SILENT_HEARTBEATS: u64 = 5;
/// A master that owes an answer for so many hundredths of `reconnect_ms` is silent (0.7 s).
const QUIET: u64 = 70;
/// Another master that is asked beside a silent one has so much time for its answer (a second), and after its refusal the next one is asked so
/// soon (0.2 s).
const SCOUTED_WITHIN: u64 = 100;
const TURN: u64 = 20;
/// For so long after a master's last answer the others are tried in short turns (10 s).
const HURRY: u64 = 1_000;
/// The share of the lease that is used: the rest is for clocks that drift.
const LEASE_TENTHS: u64 = 9;
/// The time between two probes of the other masters. A master remembers a probe for more than twice as long.
const PROBE_INTERVAL: Span = Span::from_ms(1_000);

/// Where the conversation is.
#[derive(Clone, Debug, Default, Hash)]
enum Phase {
    /// Recovery is not done.
    #[default]
    Closed,
    /// Register at this time.
    Idle(Time),
    /// Registered at this time, no answer yet.
    Asked(Time),
    Open(SessionId),
}

/// Another master, beside one that is silent.
#[derive(Clone, Debug, Hash)]
struct Scout {
    master: Address,
    /// When it was asked; `None` once it has refused.
    asked: Option<Time>,
    /// When the next one gets its turn.
    until: Time,
}

impl Scout {
    fn is_at(&self, peer: &Peer) -> bool {
        self.asked.is_some() && matches!(peer, Peer::Dial(address) if *address == self.master)
    }
}

/// The session.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Session {
    phase: Phase,
    masters: Masters,
    /// Which of them; `None` before the first is asked.
    master: Option<Address>,
    scout: Option<Scout>,
    heartbeat: Span,
    block_report: Span,
    next_heartbeat: Time,
    next_report: Time,
    next_probe: Time,
    sequence: u64,
    /// When unanswered heartbeats were sent.
    sent: VecDeque<(u64, Time)>,
    last_heard: Time,
    /// When the latest message was sent that the master has answered.
    answered: Time,
    /// Why the master declined the latest registration, if it did.
    declined: Option<String>,
    /// How many times masters have refused this server since it was registered last.
    refusals: u32,
    known: Known,
    obeyed: Obeyed,
    pacing: Pacing,
}

/// Whoever is refused so often by masters of which none takes it ends.
const MOST_REFUSALS: u32 = 10;

impl Session {
    pub(in crate::chunkserver) fn new(masters: Vec<Address>) -> Session {
        Session { masters: Masters::new(masters), ..Session::default() }
    }

    /// Since when the master owes an answer, and has said nothing.
    fn quiet_since(&self) -> Option<Time> {
        match self.phase {
            Phase::Asked(at) => Some(at),
            Phase::Open(_) => self.sent.front().map(|(_, sent)| self.last_heard.max(*sent)),
            Phase::Closed | Phase::Idle(_) => None,
        }
    }

    /// When another master is to be asked, unless this one answers.
    fn next_scout(&self, quiet: Span) -> Option<Time> {
        let quiet = self.quiet_since().filter(|_| self.masters.len() > 1)? + quiet;
        Some(self.scout.as_ref().map_or(quiet, |scout| scout.until.max(quiet)))
    }

    /// Why the master declined the latest registration.
    pub(in crate::chunkserver) fn declined(&self) -> Option<&str> {
        self.declined.as_deref()
    }

    /// The recent latencies of heartbeats and journal syncs.
    pub(in crate::chunkserver) fn pace(&self) -> Pace {
        self.pacing.pace()
    }

    /// Records the duration of a journal sync for the next heartbeat.
    pub(in crate::chunkserver) fn record_sync(&mut self, volume: u16, took: Span) {
        self.pacing.synced(volume, took);
    }

    /// When something is due.
    fn wake(&self, timeout: Span, quiet: Span) -> Option<Time> {
        let due = match self.phase {
            Phase::Closed => None,
            Phase::Idle(at) => Some(at),
            Phase::Asked(at) => Some(at + timeout),
            Phase::Open(_) => Some(self.next_heartbeat.min(self.next_report)),
        };
        due.into_iter().chain(self.next_scout(quiet)).min()
    }

    /// When the latest message was sent that the master has answered.
    fn session_answered(&self) -> Time {
        self.answered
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
    pub(in crate::chunkserver) fn restore(&mut self, bytes: &[u8]) {
        // Each knows its own by how they begin.
        self.obeyed.found(bytes);
        self.known.found_masters(&mut self.masters, bytes);
    }

    /// Continues to store the masters' addresses.
    pub(in crate::chunkserver) fn on_addresses_step(&mut self, cx: &mut Context, result: DiskResult) {
        self.known.masters_step(cx, Some(result));
    }

    /// Continues to store the leader's log position.
    pub(in crate::chunkserver) fn on_position_step(&mut self, cx: &mut Context, result: DiskResult) {
        self.obeyed.position_step(cx, Some(result));
    }

    /// Starts to store the leader's log position, if it has changed and a write is due.
    pub(in crate::chunkserver) fn store_position(&mut self, cx: &mut Context, store: &Store) {
        self.obeyed.write_position(cx, &store.volumes);
    }

    /// Recovery is done: start to talk.
    pub(in crate::chunkserver) fn open_session(
        &mut self,
        cx: &mut Context,
        store: &Store,
        guard: &mut Guard,
    ) {
        self.set_phase(cx, Phase::Idle(cx.now));
        self.session_due(cx, store, guard);
    }

    pub(in crate::chunkserver) fn session_wake(&self, cx: &Context) -> Option<Time> {
        self.wake(register_timeout(cx), patience(cx, QUIET))
    }

    pub(in crate::chunkserver) fn session_due(&mut self, cx: &mut Context, store: &Store, guard: &mut Guard) {
        let now = cx.now;
        match self.phase {
            Phase::Idle(at) if at <= now => self.register(cx, store),
            Phase::Asked(at) if at + register_timeout(cx) <= now => self.hang_up(cx, guard),
            Phase::Open(_) => {
                let patience = Span(self.heartbeat.0.saturating_mul(SILENT_HEARTBEATS));
                if now.since(self.last_heard) > patience {
                    reached!("session.master_silent");
                    return self.hang_up(cx, guard);
                }
                if self.next_heartbeat <= now {
                    cx.emit(Event::HeartbeatDue);
                }
                if self.next_report <= now {
                    self.next_report = now + self.block_report;
                    cx.emit(Event::ReportDue);
                }
                cx.emit(Event::FailoverCheckDue);
            }
            Phase::Asked(_) => self.ask_another(cx, store, guard),
            _ => {}
        }
    }

    fn register(&mut self, cx: &mut Context, store: &Store) {
        let Some(Peer::Dial(master)) = self.master_peer() else { return };
        self.set_phase(cx, Phase::Asked(cx.now));
        // It stays this one, whatever is learned of others.
        self.master = Some(master.clone());
        self.register_with(cx, store, Peer::Dial(master), 0);
    }

    fn register_with(&mut self, cx: &mut Context, store: &Store, master: Peer, flags: u32) {
        let register = FromServer::Register {
            server: cx.server,
            cluster: Some(cx.cluster).filter(|c| c.0 != 0),
            boot: cx.setup.boot,
            process: cx.setup.process,
            address: cx.setup.address.clone(),
            rack: cx.setup.rack.clone(),
            volumes: store.volume_statuses(cx),
            obeyed: self.obeyed.position(),
            knows: CONFIRMS_RUNS | CHECKS_WINDOWS | DERIVES | DECODES | flags,
            paths: cx.setup.paths.clone(),
            lineage: self.obeyed.lineage(),
        };
        cx.out.send(master, register);
    }

    /// Shows the other masters that this server reaches them, so that the leader can tell which of them would reach more chunkservers.
    fn probe_other_masters(&mut self, cx: &mut Context, store: &Store, guard: &mut Guard) {
        if cx.now < self.next_probe {
            return;
        }
        self.next_probe = cx.now + PROBE_INTERVAL;
        let leader = self.master_peer();
        let others: Vec<Peer> = self.masters.told().iter().cloned().map(Peer::Dial).collect();
        for peer in others.into_iter().filter(|peer| Some(peer) != leader.as_ref()) {
            // A master closes the connection of a probe. If the last one is still open, further probes would only queue up on it.
            close_master(cx, guard, peer.clone());
            self.register_with(cx, store, peer, PROBES);
        }
    }

    /// Asks the next one of the other masters, if this one has been silent for long enough.
    pub(in crate::chunkserver) fn ask_another(&mut self, cx: &mut Context, store: &Store, guard: &mut Guard) {
        let now = cx.now;
        if self.next_scout(patience(cx, QUIET)).is_none_or(|at| now < at) {
            return;
        }
        let Some(Peer::Dial(silent)) = self.master_peer() else { return };
        let last = self.scout.as_ref().map_or(&silent, |scout| &scout.master);
        let masters = &self.masters;
        let next =
            masters.after(last).filter(|next| **next != silent).or_else(|| masters.after(&silent)).cloned();
        self.dismiss_scout(cx, guard);
        let until = now + patience(cx, SCOUTED_WITHIN);
        if let Some(master) = next {
            reached!("session.asks_another_master");
            self.register_with(cx, store, Peer::Dial(master.clone()), 0);
            self.scout = Some(Scout { master, asked: Some(now), until });
        }
    }

    fn dismiss_scout(&mut self, cx: &mut Context, guard: &mut Guard) {
        if let Some(Scout { master, asked: Some(_), .. }) = self.scout.take() {
            close_master(cx, guard, Peer::Dial(master));
        }
    }

    /// Another master does not lead, or does not want this server.
    fn on_scout_refused(&mut self, cx: &Context) {
        let next_turn = cx.now + patience(cx, TURN);
        if let Some(scout) = &mut self.scout {
            (scout.asked, scout.until) = (None, next_turn);
        }
    }

    /// Another master is the one to talk with from now on.
    fn turn_to_scout(&mut self, cx: &mut Context, guard: &mut Guard) {
        let Some(Scout { master, asked: Some(asked), .. }) = self.scout.take() else { return };
        self.master = Some(master);
        self.set_phase(cx, Phase::Asked(asked));
        self.sent.clear();
        guard.session_lost();
    }

    /// Gives the connection up and tries the next master after a pause.
    fn hang_up(&mut self, cx: &mut Context, guard: &mut Guard) {
        if let Some(peer) = self.master_peer() {
            close_master(cx, guard, peer);
        }
        self.session_lost(cx, guard);
    }

    fn session_lost(&mut self, cx: &mut Context, guard: &mut Guard) {
        if matches!(self.phase, Phase::Closed) {
            return;
        }
        if self.scout.as_ref().is_some_and(|scout| scout.asked.is_some()) {
            return self.turn_to_scout(cx, guard);
        }
        self.scout = None;
        // One of the others may lead: the pause is for a whole round. At first it is short, for a new leader is there soon.
        let others = self.masters.len().saturating_sub(1) as u64;
        let hurries = others > 0 && cx.now < self.answered + patience(cx, HURRY);
        let round = ms(cx.setup.config.reconnect_ms).0 / if hurries { 2 } else { 1 };
        let pause = Span(round / (others + 1));
        let jitter = Span(cx.rng.below(pause.0 / 2 + 1));
        // The lease stays: it was given by time, and a master that went away keeps its word.
        self.set_phase(cx, Phase::Idle(cx.now + pause + jitter));
        if let Some(Peer::Dial(left)) = self.master_peer() {
            self.master = self.masters.after(&left).cloned();
        }
        self.sent.clear();
        guard.session_lost();
    }

    pub(in crate::chunkserver) fn on_master_lost(
        &mut self,
        cx: &mut Context,
        guard: &mut Guard,
        peer: &Peer,
    ) {
        if self.scout.as_ref().is_some_and(|scout| scout.is_at(peer)) {
            return self.on_scout_refused(cx);
        }
        let talking = matches!(self.phase, Phase::Asked(_) | Phase::Open(_));
        if talking && self.master_peer().as_ref() == Some(peer) {
            self.session_lost(cx, guard);
        }
    }

    /// Dispatches what the master says. Others have no say.
    pub(in crate::chunkserver) fn on_to_server(
        &mut self,
        cx: &mut Context,
        store: &Store,
        guard: &mut Guard,
        from: &Peer,
        message: ToServer,
    ) {
        if self.scout.as_ref().is_some_and(|scout| scout.is_at(from)) {
            let ours = |cluster: ClusterId| cx.cluster.0 == 0 || cx.cluster == cluster;
            if !matches!(message, ToServer::Registered { cluster, .. } if ours(cluster)) {
                // Whatever is wrong between the two: the present master may yet answer.
                close_master(cx, guard, from.clone());
                return self.on_scout_refused(cx);
            }
            reached!("session.another_master_answered");
            if let Some(silent) = self.master_peer() {
                close_master(cx, guard, silent);
            }
            self.turn_to_scout(cx, guard);
        }
        if self.master_peer().as_ref() != Some(from) {
            cx.out.note(Level::Warn, format!("{from} is not the master; its order is ignored"));
            return;
        }
        self.last_heard = cx.now;
        self.dismiss_scout(cx, guard);
        match message {
            ToServer::Registered { cluster, session, heartbeat_ms, block_report_ms } => {
                self.on_registered(cx, guard, cluster, session, heartbeat_ms, block_report_ms);
            }
            ToServer::Refused { reason } => self.on_refused(cx, guard, from, reason),
            ToServer::Declined { reason } => self.on_declined(cx, guard, from, reason),
            _ if cx.session_id().is_none() => {}
            ToServer::HeartbeatAck { sequence, lease_ms, position, masters, lineage, probe } => {
                self.on_heartbeat_ack(cx, sequence, lease_ms);
                self.known.on_masters_told(cx, &store.volumes, &mut self.masters, masters);
                if let Some(position) = position {
                    self.obeyed.on_position(cx, &store.volumes, position, lineage);
                }
                if probe {
                    self.probe_other_masters(cx, store, guard);
                }
            }
            ToServer::Keys { keys, closed } => guard.on_keys(keys, closed, self.session_answered()),
            order => cx.emit(Event::Order(Box::new(order))),
        }
    }

    /// A master wants this server to end. One of several may stand on the directory of another cluster: then the others are asked first.
    fn on_refused(&mut self, cx: &mut Context, guard: &mut Guard, from: &Peer, reason: String) {
        self.refusals += 1;
        let has_others = self.masters.len() > 1 && self.refusals < MOST_REFUSALS;
        if has_others && matches!(self.phase, Phase::Asked(_)) {
            return self.on_declined(cx, guard, from, reason);
        }
        cx.out.halt(format!("the master at {from} refused this chunkserver: {reason}"), true);
    }

    /// Nothing is done for this master, and all is kept: it, or another one, may take this server later.
    fn on_declined(&mut self, cx: &mut Context, guard: &mut Guard, from: &Peer, reason: String) {
        if !matches!(self.phase, Phase::Asked(_)) {
            return;
        }
        reached!("session.declined");
        if self.declined.as_ref() != Some(&reason) {
            cx.out.note(Level::Alarm, format!("the master at {from} is not obeyed: {reason}"));
        }
        self.declined = Some(reason);
        self.hang_up(cx, guard);
    }

    fn on_registered(
        &mut self,
        cx: &mut Context,
        guard: &mut Guard,
        cluster: ClusterId,
        session: SessionId,
        heartbeat_ms: u64,
        report_ms: u64,
    ) {
        let asked = match self.phase {
            Phase::Asked(asked) => {
                self.sequence = 0;
                asked
            }
            // It was asked twice, and the answers took so long that the first one came after the second question: the later session counts. Its
            // heartbeats are counted on, since answers to the earlier ones are still to come.
            Phase::Open(earlier) if session > earlier && cluster == cx.cluster => {
                reached!("session.registered_twice");
                self.answered
            }
            _ => return,
        };
        if cx.cluster.0 != 0 && cx.cluster != cluster {
            let (ours, theirs) = (cx.cluster, cluster);
            let text = format!(
                "this chunkserver's volumes belong to {ours}, the master to {theirs}; give it the right master, or empty data directories"
            );
            let Some(master) = self.master_peer() else { return };
            return self.on_refused(cx, guard, &master, text);
        }
        cx.cluster = cluster;
        let now = cx.now;
        self.set_phase(cx, Phase::Open(session));
        self.heartbeat = ms(heartbeat_ms.max(1));
        self.block_report = ms(report_ms.max(1));
        self.next_report = now + self.block_report;
        self.last_heard = now;
        self.answered = asked;
        self.sent.clear();
        self.declined = None;
        self.refusals = 0;
        cx.out.note(Level::Info, format!("registered with {cluster} as {}, {session}", cx.server));
        cx.emit(Event::Registered { session });
    }

    /// Sends a heartbeat. `load` is the number of open replicas and reads in flight.
    pub(in crate::chunkserver) fn send_heartbeat(&mut self, cx: &mut Context, store: &mut Store, load: u32) {
        let now = cx.now;
        store.volumes.poll_space(cx);
        store.volumes.adopt_volumes(cx);
        let acked = self.sent.front().map_or(self.sequence, |(unanswered, _)| unanswered - 1);
        let late = if self.sequence == 0 { Span::ZERO } else { now.since(self.next_heartbeat) };
        self.sequence += 1;
        self.next_heartbeat = now + until_next(self.heartbeat, self.sequence);
        self.sent.push_back((self.sequence, now));
        if self.sent.len() > 64 {
            self.sent.pop_front();
        }
        let sequence = self.sequence;
        let volumes = store.volume_statuses(cx);
        let traffic = Some(cx.counters.traffic);
        let written = self.obeyed.written_run(&store.volumes);
        let owed = self.sent.front().map_or(Span::ZERO, |(_, sent)| now.since(*sent));
        let pace = Some(self.pacing.beat(late, owed));
        cx.tell_master(FromServer::Heartbeat { sequence, acked, volumes, load, traffic, written, pace });
        let least = Span(self.heartbeat.0 / 1_000 * LEAST_SYNC);
        if let Some(volume) = self.pacing.untried(least).filter(|volume| store.volumes[*volume].is_ready()) {
            // No chunk has this number.
            store.log(cx, volume, alloc::vec![Record::Forget { chunk: ChunkId(0) }], Waiter::Nobody, true);
        }
    }

    fn on_heartbeat_ack(&mut self, cx: &mut Context, sequence: u64, lease_ms: u64) {
        while let Some((number, sent)) = self.sent.pop_front_if(|(number, _)| *number <= sequence) {
            if number == sequence {
                self.pacing.answered(cx.now.since(sent));
                self.answered = sent;
                let until = sent + Span(ms(lease_ms).0 / 10 * LEASE_TENTHS);
                cx.extend_lease(until);
            }
        }
    }
}

/// How long after heartbeat `number` the next one is due. It is never the same twice in a row: what stops a process at regular intervals would
/// else be in step with it, and not show.
fn until_next(heartbeat: Span, number: u64) -> Span {
    let longest = heartbeat.min(BEAT).0;
    Span(longest - longest / 100 * (number * 7 % 25))
}

/// Hundredths of `reconnect_ms`.
fn patience(cx: &Context, hundredths: u64) -> Span {
    Span(ms(cx.setup.config.reconnect_ms).0 / 100 * hundredths)
}

fn register_timeout(cx: &Context) -> Span {
    ms(cx.setup.config.reconnect_ms.saturating_mul(5))
}

fn close_master(cx: &mut Context, guard: &mut Guard, peer: Peer) {
    guard.lost(&peer);
    cx.out.push(Effect::Close { peer });
}
