//! The conversation with the master: registration, heartbeats, the lease.
//!
//! A master whose machine is gone says nothing, and another one leads within a second. So one that is silent is not left, but the others
//! are asked beside it, and the first that takes this server in is the master from then on.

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
    pub(in crate::chunkserver) masters: Masters,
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
    lease: Option<Time>,
    /// Why the master declined the latest registration, if it did.
    declined: Option<String>,
    /// How many times masters have refused this server since it was registered last.
    refusals: u32,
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

    pub(in crate::chunkserver) fn id(&self) -> Option<SessionId> {
        match self.phase {
            Phase::Open(id) => Some(id),
            _ => None,
        }
    }

    /// When something is due.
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

/// How long after heartbeat `number` the next one is due. It is never the same twice in a row: what stops a process at regular intervals would
/// else be in step with it, and not show.
fn until_next(heartbeat: Span, number: u64) -> Span {
    let longest = heartbeat.min(BEAT).0;
    Span(longest - longest / 100 * (number * 7 % 25))
}

impl Chunkserver {
    /// Until when this server may commit as a primary.
    pub fn lease_until(&self) -> Option<Time> {
        self.master.session.lease
    }

    /// Whether it may commit now.
    pub(in crate::chunkserver) fn is_leased(&self) -> bool {
        self.master.session.lease.is_some_and(|until| self.now < until)
    }

    /// When the latest message was sent that the master has answered.
    pub(super) fn session_answered(&self) -> Time {
        self.master.session.answered
    }

    fn master_peer(&self) -> Option<Peer> {
        let first = || self.master.session.masters.iter().next();
        self.master.session.master.as_ref().or_else(first).cloned().map(Peer::Dial)
    }

    /// Recovery is done: start to talk.
    pub(in crate::chunkserver) fn open_session(&mut self) {
        self.master.session.phase = Phase::Idle(self.now);
        self.session_due();
    }

    /// Sends within a session; without one the message is void, since the next registration reports everything.
    pub(in crate::chunkserver) fn tell_master(&mut self, message: FromServer) {
        if self.master.session.id().is_some()
            && let Some(master) = self.master_peer()
        {
            self.out.send(master, message);
        }
    }

    /// Hundredths of `reconnect_ms`.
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
        // It stays this one, whatever is learned of others.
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

    /// Asks the next one of the other masters, if this one has been silent for long enough.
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

    /// Another master does not lead, or does not want this server.
    fn on_scout_refused(&mut self) {
        let next_turn = self.now + self.patience(TURN);
        if let Some(scout) = &mut self.master.session.scout {
            (scout.asked, scout.until) = (None, next_turn);
        }
    }

    /// Another master is the one to talk with from now on.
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

    /// Gives the connection up and tries the next master after a pause.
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
        // One of the others may lead: the pause is for a whole round. At first it is short, for a new leader is there soon.
        let others = self.master.session.masters.len().saturating_sub(1) as u64;
        let hurries = others > 0 && self.now < self.master.session.answered + self.patience(HURRY);
        let round = ms(self.setup.config.reconnect_ms).0 / if hurries { 2 } else { 1 };
        let pause = Span(round / (others + 1));
        let jitter = Span(self.rng.below(pause.0 / 2 + 1));
        // The lease stays: it was given by time, and a master that went away keeps its word.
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

    /// Dispatches what the master says. Others have no say.
    pub(in crate::chunkserver) fn on_to_server(&mut self, from: &Peer, message: ToServer) {
        if self.master.session.scout.as_ref().is_some_and(|scout| scout.is_at(from)) {
            let ours = |cluster: ClusterId| self.cluster.0 == 0 || self.cluster == cluster;
            if !matches!(message, ToServer::Registered { cluster, .. } if ours(cluster)) {
                // Whatever is wrong between the two: the present master may yet answer.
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
            self.out.note(Level::Warn, format!("{from} is not the master; its order is ignored"));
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

    /// A master wants this server to end. One of several may stand on the directory of another cluster: then the others are asked first.
    fn on_refused(&mut self, from: &Peer, reason: String) {
        self.master.session.refusals += 1;
        let has_others =
            self.master.session.masters.len() > 1 && self.master.session.refusals < MOST_REFUSALS;
        if has_others && matches!(self.master.session.phase, Phase::Asked(_)) {
            return self.on_declined(from, reason);
        }
        self.out.halt(format!("the master at {from} refused this chunkserver: {reason}"), true);
    }

    /// Nothing is done for this master, and all is kept: it, or another one, may take this server later.
    fn on_declined(&mut self, from: &Peer, reason: String) {
        if !matches!(self.master.session.phase, Phase::Asked(_)) {
            return;
        }
        reached!("session.declined");
        if self.master.session.declined.as_ref() != Some(&reason) {
            self.out.note(Level::Alarm, format!("the master at {from} is not obeyed: {reason}"));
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
            // It was asked twice, and the answers took so long that the first one came after the second question: the later session counts. Its
            // heartbeats are counted on, since answers to the earlier ones are still to come.
            Phase::Open(earlier) if session > earlier && cluster == self.cluster => {
                reached!("session.registered_twice");
                self.master.session.answered
            }
            _ => return,
        };
        if self.cluster.0 != 0 && self.cluster != cluster {
            let (ours, theirs) = (self.cluster, cluster);
            let text = format!(
                "this chunkserver's volumes belong to {ours}, the master to {theirs}; give it the right master, or empty data directories"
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

    /// Volumes that were formatted before this server knew its cluster become part of it.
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

    /// Steps of writing the cluster's id into a volume's identity; chunks are taken only afterwards.
    pub(in crate::chunkserver) fn adopt_step(&mut self, index: u16, result: Option<DiskResult>) {
        let cluster = self.cluster;
        let volume = self.volume_mut(index);
        let Some(script) = volume.adopting.as_mut() else { return };
        let checked = result.map_or(Ok(()), |result| script.check(&result));
        match (checked, script.next()) {
            (Err(DiskError::NoSpace), _) => {
                reached!("session.identity_waits");
                volume.adopting = None;
                let text = format!("volume {index} is full: it takes no chunks until there is space");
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
            // No chunk has this number.
            self.log(volume, alloc::vec![Record::Forget { chunk: ChunkId(0) }], Waiter::Nobody, true);
        }
    }

    /// The master has been told all that is here. Its answer to this heartbeat says which run to write down.
    pub(in crate::chunkserver) fn on_reported(&mut self) {
        if self.upkeep.reports.has_first() {
            self.send_heartbeat();
        }
    }

    /// The run that this server obeys is written down: whoever leads in it may wait for that.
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

    /// Why this server does not serve, if it does not.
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
            Some(reason) => Err(format!("the master is not obeyed: {reason}")),
            None => Err("not registered with a master".into()),
        }
    }
}
