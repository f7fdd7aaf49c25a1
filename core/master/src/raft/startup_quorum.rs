//! The startup quorum check: decides which master may lead after masters have restarted.
//!
//! A disk may have lost acknowledged writes, because it was rolled back or restored from a copy. So a master
//! that has just started cannot vote until a leader has confirmed it. If there is no leader, the masters
//! exchange their status. The check passes once a majority of the voters is present, and either all voters
//! are or half of the chunkservers have reported their last known leader. The masters with the newest log may
//! then lead, unless that log lacks a record that another master, or most chunkservers, know to be committed.
//!
//! A disk may also have lost a vote. So the participants advance their term by a large random number, to a
//! term in which no master has voted. A leader that was elected without all voters serves only after half of
//! the chunkservers have durably recorded it as their leader, so that they can testify against an outdated
//! master that starts later.

pub(super) mod confirmation;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::actions::{Action, Actions};
use super::messages::{PeerMessage, Sender};
use super::peers::{PeerStatus, PeerStatuses, StatusRequests};
use super::{RaftNode, View};
use cairn_core_catalog::command;
use cairn_core_types::consensus::{Entry, Trust};
use cairn_core_types::id::{Address, Peer, ServerId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::LogPosition;
use cairn_core_types::rng::Rng;
use cairn_core_types::time::{Span, Time, UnixMs};
use cairn_core_types::{levels, reached};

/// Interval between status reports during or before an election, and otherwise.
const ELECTION_STATUS_INTERVAL: Span = Span::from_ms(100);
const STATUS_INTERVAL: Span = Span::from_ms(1_000);
/// How long a chunkserver's report stays valid. Chunkservers repeat it while they look for the leader.
const SERVER_REPORT_TTL: Span = Span::from_ms(5_000);
/// Range of the term jump: larger than any realistic number of elections, and wide enough that no number
/// repeats.
const TERM_JUMP: core::ops::Range<u64> = 1 << 24..1 << 40;
/// A leader transfers leadership after its disk has been full for this long.
const FULL_DISK_TIMEOUT: Span = Span::from_ms(500);
/// A normal election is shorter than this. A longer time without a leader is logged.
const LEADERLESS_WARNING_DELAY: Span = Span::from_ms(5_000);
/// A higher term marks a message as malformed.
const MAX_TERM: u64 = 1 << 62;
/// The feature level from which masters send and understand status reports.
pub(super) const STATUS_LEVEL: u32 = levels::PEER_STATUS;
/// A chunkserver that does not confirm recording its leader is assumed to have done so after this time.
const ASSUME_RECORDED_AFTER: Span = Span::from_ms(1_000);

/// Returns how many of `servers` chunkservers must report. Half is enough, so that one of two equal racks can
/// run without the other. With two or three servers, half would say too little about the rest, so a majority
/// is needed.
pub(super) fn startup_report_quorum(servers: usize) -> usize {
    if servers < 4 { servers / 2 + 1 } else { servers.div_ceil(2) }
}

/// State of the startup quorum check.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct StartupQuorum {
    pub(super) peer_statuses: PeerStatuses,
    requests: StatusRequests,
    /// The last known leader position that each chunkserver reported while there was no leader, with the time
    /// of the report.
    server_reports: BTreeMap<ServerId, (Time, LogPosition)>,
    /// Chunkservers that have just asked for the leader. One that disconnects before the next tick is
    /// ignored, because its request was old.
    searching_servers: Vec<(Peer, ServerId, Option<LogPosition>)>,
    /// Index and time of each [`Change::Start`](command::Change::Start) record in the log that may not be
    /// committed yet.
    uncommitted_starts: Vec<(u64, UnixMs)>,
    /// The index of the first record that names each chunkserver, whether or not it is known to be committed.
    logged_servers: Vec<(u64, ServerId)>,
    /// When the latest client request in the log was proposed, whether or not it is known to be committed.
    pub(super) last_request_at: UnixMs,
    term_jump: u64,
    has_jumped_term: bool,
    /// Whether this master has already campaigned without waiting for its election timeout.
    has_campaigned: bool,
    next_status_at: Time,
    /// Since when there has been no leader, and the last reason that was logged.
    leaderless: Option<(Time, Option<String>)>,
    /// Since when this master has been the leader with a full disk.
    full_since: Option<Time>,
    /// Whether this master was confirmed before it was elected.
    was_confirmed: bool,
    /// The chunkservers that have recorded this master as their leader. Set while a leader that was elected
    /// without all voters waits for enough of them.
    recorded_by: Option<BTreeSet<ServerId>>,
    leader_since: Time,
    /// When each chunkserver was first sent this leader's position, and the sequence number of that
    /// heartbeat.
    position_sent: BTreeMap<ServerId, (Time, u64)>,
}

impl StartupQuorum {
    pub(crate) fn new(seed: u64) -> StartupQuorum {
        let term_jump = Rng::stream(seed, "terms ahead").between(TERM_JUMP.start, TERM_JUMP.end);
        StartupQuorum { term_jump, ..StartupQuorum::default() }
    }

    /// Returns when this master last became the leader.
    pub(super) fn leader_since(&self) -> Time {
        self.leader_since
    }

    pub(super) fn request_status_now(&mut self) {
        self.next_status_at = Time::ZERO;
    }

    /// Records that `entry` is now the last record in the log.
    pub(super) fn on_record(&mut self, entry: &Entry) {
        while self.uncommitted_starts.pop_if(|(first, _)| *first >= entry.index).is_some() {}
        if let Some(began) = command::run_start_time(entry.op, &entry.payload) {
            self.uncommitted_starts.push((entry.index, began));
        }
        while self.logged_servers.pop_if(|(index, _)| *index >= entry.index).is_some() {}
        if let Some(server) = command::registered_server(entry.op, &entry.payload)
            && self.logged_servers.iter().all(|(_, known)| *known != server)
        {
            self.logged_servers.push((entry.index, server));
        }
        self.last_request_at = command::requested_at(&entry.payload).unwrap_or(self.last_request_at);
    }

    /// Resets the state, because the log is about to be read again.
    pub(super) fn restart_recovery(&mut self) {
        *self = StartupQuorum { term_jump: self.term_jump, ..StartupQuorum::default() };
    }
}

impl RaftNode {
    /// Returns whether the log, including uncommitted records, contains `position`.
    pub(super) fn log_has_passed(&self, view: View<'_>, position: LogPosition) -> bool {
        let applied = view.catalog.applied();
        let uncommitted_starts = self.startup.uncommitted_starts.iter().filter(|(first, _)| *first > applied);
        view.catalog.will_have_passed(position, uncommitted_starts.copied(), self.log_end(view))
    }

    /// Returns the index of the last record in the log, committed or not.
    pub(super) fn log_end(&self, view: View<'_>) -> u64 {
        let end =
            if self.membership.runs_raft { self.consensus.raft_status().end.1 } else { view.log.last() };
        end.max(view.catalog.applied())
    }

    /// Returns the other voters that are alive.
    pub(super) fn live_voters(&self, view: View<'_>) -> impl Iterator<Item = (u64, &PeerStatus)> {
        // A master that was started with `--accept-backup` or whose disk hangs reports no last term, and
        // takes no part in elections.
        let alive = self.startup.peer_statuses.alive(view.now).filter(|(_, status)| status.end.0 > 0);
        alive.filter(move |(master, _)| view.catalog.has_vote(*master))
    }

    /// Returns the other voters that are alive and whose disk is not full.
    pub(super) fn voters_with_space(&self, view: View<'_>) -> impl Iterator<Item = (u64, &PeerStatus)> {
        self.live_voters(view).filter(|(_, status)| !status.full)
    }

    /// Counts the voters that are alive, including this master and masters of an earlier release, which send
    /// no status reports.
    pub(super) fn live_voter_count(&self, view: View<'_>) -> usize {
        let voters = view.catalog.masters().keys().filter(|master| view.catalog.has_vote(**master));
        let has_reported = |master: u64| self.live_voters(view).any(|(other, _)| other == master);
        let is_old = |master: u64| self.level_of(master).is_some_and(|level| level < STATUS_LEVEL);
        voters
            .filter(|&&master| {
                master == self.membership.me
                    || has_reported(master)
                    || is_old(master) && self.is_recently_heard(view.now, master)
            })
            .count()
    }

    /// Returns the positions that chunkservers have reported recently.
    fn recent_server_reports(&self, now: Time) -> impl Iterator<Item = (ServerId, LogPosition)> {
        let is_new = move |(_, (at, _)): &(&ServerId, &(Time, LogPosition))| now < *at + SERVER_REPORT_TTL;
        self.startup.server_reports.iter().filter(is_new).map(|(server, (_, position))| (*server, *position))
    }

    /// Returns the number of chunkservers in the catalog, and how many of them have reported their last known
    /// leader.
    pub(super) fn server_reports(&self, view: View<'_>) -> (u32, u32) {
        // If all masters of a new cluster restart, none may know yet that the first registrations are
        // committed.
        let applied = view.catalog.places().count();
        let is_pending = |(index, _): &&(u64, ServerId)| applied == 0 && *index > view.catalog.applied();
        let logged: Vec<ServerId> =
            self.startup.logged_servers.iter().filter(is_pending).map(|(_, server)| *server).collect();
        let is_known = |server| view.catalog.place(server).is_some() || logged.contains(&server);
        let reports = self.recent_server_reports(view.now).filter(|(server, _)| is_known(*server));
        ((applied + logged.len()) as u32, reports.count() as u32)
    }

    /// Returns whether the startup quorum is met for a candidate that has reports from `server_reports` of
    /// its `servers` chunkservers.
    fn has_startup_quorum(&self, view: View<'_>, servers: u32, server_reports: u32) -> bool {
        let live = self.live_voter_count(view);
        let voters = view.catalog.voters();
        let servers = servers as usize;
        let server_reports = server_reports as usize;
        // If the log names no other master, or no chunkserver yet, no other node can know of a newer log.
        let is_alone =
            view.catalog.masters().len() == 1 && view.catalog.applied() == self.log_end(view) || servers == 0;
        live * 2 > voters
            && (live == voters && (voters > 1 || is_alone)
                || server_reports > 0 && server_reports >= startup_report_quorum(servers))
    }

    fn has_own_startup_quorum(&self, view: View<'_>) -> bool {
        let (servers, server_reports) = self.server_reports(view);
        self.has_startup_quorum(view, servers, server_reports)
    }

    /// Returns whether another master, or most chunkservers, know of a committed record that this log lacks.
    pub(super) fn lacks_committed(&self, view: View<'_>) -> bool {
        let against = self
            .recent_server_reports(view.now)
            .filter(|(_, position)| !self.log_has_passed(view, *position))
            .count();
        let (servers, server_reports) = self.server_reports(view);
        // Unless more than half of the chunkservers have reported, a single objection is enough.
        let max = if server_reports * 2 > servers { self.recent_server_reports(view.now).count() } else { 0 };
        against * 2 > max || self.master_ahead(view).is_some() || self.superseded_by(view).is_some()
    }

    /// Returns the highest index that the cluster is known to have reached, if this log lacks committed
    /// records.
    pub(super) fn newest_known(&self, view: View<'_>) -> Option<u64> {
        if !self.lacks_committed(view) {
            return None;
        }
        let server_reports = self.recent_server_reports(view.now).map(|(_, position)| position);
        let known = server_reports.chain(self.master_ahead(view).map(|(_, position)| position));
        let lacks = known.filter(|position| !self.log_has_passed(view, *position));
        lacks.map(|position| position.index).max()
    }

    /// Returns a master that knows of a committed record that this log lacks, with its commit position.
    pub(crate) fn master_ahead(&self, view: View<'_>) -> Option<(&Address, LogPosition)> {
        // In a Raft group, only objections from its own members count.
        let counts =
            |master: u64| !view.catalog.was_ever_replicated() || view.catalog.masters().contains_key(&master);
        let own = (self.membership.me, self.consensus.raft_status().term);
        let mut others = self.startup.peer_statuses.recent(view.now).filter(|(master, ..)| counts(*master));
        others.find_map(|(_, address, status)| {
            // A position cannot distinguish two records with the same index, so also check for a reported
            // conflict.
            let lacks = |position: &LogPosition| {
                status.diverged_from == Some(own) || !self.log_has_passed(view, *position)
            };
            status.commit_position.filter(lacks).map(|position| (address, position))
        })
    }

    /// Returns whether another master also lacks committed records, so that the logs have diverged.
    pub(super) fn is_divergence_mutual(&self, now: Time) -> bool {
        let mut others = self.startup.peer_statuses.recent(now);
        others.any(|(_, _, status)| status.lacks_committed || status.diverged_from.is_some())
    }

    pub(super) fn own_status(&self, view: View<'_>) -> PeerStatus {
        let raft_status = self.consensus.raft_status();
        let (servers, server_reports) = self.server_reports(view);
        PeerStatus {
            term: raft_status.term,
            // Without a last term, masters of every release count this one as stopped, so they need the
            // chunkservers as witnesses. They still respect its commit position.
            end: if self.blocks_election(view) { (0, raft_status.end.1) } else { raft_status.end },
            commit_position: if self.membership.runs_raft {
                view.catalog.position()
            } else {
                self.committed_position(view)
            },
            accepted_backup_at: view.catalog.adopted(),
            is_state_current: raft_status.is_state_current,
            lacks_committed: self.lacks_committed(view) || self.split_brain_objection(view).is_some(),
            servers,
            server_reports,
            serves: self.is_served(view),
            full: view.log.is_full() || self.votes.have_no_space(),
            has_leader: raft_status.leads || self.follows(view.now),
            diverged_from: raft_status
                .diverged_from
                .map(|diverged_from| (diverged_from.leader, diverged_from.term)),
            term_jump: self.startup.term_jump,
            has_jumped_term: self.startup.has_jumped_term,
            requested_at: None,
            responds_to: None,
        }
    }

    /// Sends this master's status when it is due, and acts on the other masters' status.
    pub(crate) fn advance_startup_quorum(&mut self, view: View<'_>, out: &mut Actions) {
        if !self.membership.runs_raft && self.membership.accept_deadline.is_none() {
            return;
        }
        let raft_status = self.consensus.raft_status();
        let is_leaderless = !raft_status.leads && !self.follows(view.now);
        if view.now >= self.startup.next_status_at {
            let may_transfer = self.voter_check.is_some() || self.follows_unfit_leader(view);
            let is_soon = is_leaderless || !raft_status.is_state_current || may_transfer;
            self.startup.next_status_at =
                view.now + if is_soon { ELECTION_STATUS_INTERVAL } else { STATUS_INTERVAL };
            self.send_status(view, is_leaderless, out);
            self.send_fitness(view, out);
            self.log_leaderless_reason(view, is_leaderless, out);
        }
        self.disconnect_searching_servers(view.now, out);
        if !self.membership.runs_raft {
            return;
        }
        if !raft_status.leads {
            self.startup.was_confirmed = raft_status.is_state_current;
        }
        if !view.log.is_full() && !self.callers.disk.is_slow(view.now) {
            self.voter_check = None;
        }
        self.transfer_if_disk_full(view);
        self.transfer_if_unfit(view, out);
        let may_be_rolled_back = !raft_status.is_state_current;
        let others_have_room = || self.voters_with_space(view).next().is_some();
        let has_room = (!view.log.is_full() || !others_have_room()) && !self.should_not_campaign(view);
        if !may_be_rolled_back {
            self.consensus.trust(Trust { may_campaign: has_room, ..Trust::default() });
        }
        let trusted_leaders = self
            .startup
            .peer_statuses
            .alive(view.now)
            .map(|(master, _)| master)
            .chain(self.old_masters(view))
            .collect();
        if !is_leaderless {
            self.startup.has_jumped_term = false;
            self.startup.has_campaigned = false;
            self.startup.server_reports.clear();
            // The leader can confirm this master once it has responded to a status request.
            if may_be_rolled_back {
                self.consensus.trust(Trust { trusted_leaders, ..Trust::default() });
            }
            return;
        }
        if self.live_voters(view).any(|(_, status)| status.has_leader) {
            // That leader will contact this master shortly, and confirm it.
            if may_be_rolled_back {
                self.consensus.trust(Trust { trusted_leaders, ..Trust::default() });
            }
            return;
        }
        let is_unconfirmed = |(_, status): (u64, &PeerStatus)| !status.is_state_current;
        if (may_be_rolled_back || self.live_voters(view).any(is_unconfirmed))
            && self.has_own_startup_quorum(view)
        {
            self.advance_term(view);
        }
        if may_be_rolled_back {
            self.trust_newest(view, has_room, trusted_leaders);
        }
    }

    /// Returns the reachable masters of an earlier release, which send no status reports.
    fn old_masters(&self, view: View<'_>) -> impl Iterator<Item = u64> {
        let others = view.catalog.masters().keys().copied();
        others.filter(move |master| {
            self.level_of(*master).is_some_and(|level| level < STATUS_LEVEL)
                && self.is_recently_heard(view.now, *master)
        })
    }

    /// Logs why there is no leader once that has lasted a while, and again whenever the reason changes.
    fn log_leaderless_reason(&mut self, view: View<'_>, is_leaderless: bool, out: &mut Actions) {
        if !is_leaderless || !self.membership.runs_raft {
            self.startup.leaderless = None;
            return;
        }
        let (since, logged_reason) = self.startup.leaderless.get_or_insert((view.now, None)).clone();
        let reason = self.why_no_leader(view);
        if view.now >= since + LEADERLESS_WARNING_DELAY && logged_reason.as_ref() != Some(&reason) {
            out.note(Level::Warn, reason.clone());
            self.startup.leaderless = Some((since, Some(reason)));
        }
    }

    /// Allows only the masters with the newest log among those present to campaign and to get this master's
    /// vote.
    fn trust_newest(&mut self, view: View<'_>, has_room: bool, trusted_leaders: Vec<u64>) {
        let own = self.consensus.raft_status().end;
        let newest = self.live_voters(view).map(|(_, status)| status.end).fold(own, Ord::max);
        let is_newest = |end: (u64, u64)| end >= newest;
        let allowed_candidates = self.live_voters(view).filter(|(_, status)| {
            is_newest(status.end)
                && !status.lacks_committed
                && self.has_startup_quorum(view, status.servers, status.server_reports)
        });
        let has_startup_quorum = self.has_own_startup_quorum(view);
        let mut allowed_candidates: Vec<u64> = allowed_candidates.map(|(master, _)| master).collect();
        if has_startup_quorum {
            allowed_candidates.extend(self.old_masters(view));
        }
        let may_lead = is_newest(own) && !self.lacks_committed(view) && has_startup_quorum;
        // Among masters with the same log, the one with the highest id campaigns first.
        let is_first = allowed_candidates.iter().all(|other| *other < self.membership.me);
        let may_campaign = may_lead && has_room;
        self.consensus.trust(Trust { may_campaign, allowed_candidates, trusted_leaders });
        if may_campaign && is_first && !self.startup.has_campaigned && self.pending_writes.is_empty() {
            reached!("group.roll_called");
            self.startup.has_campaigned = true;
            self.consensus.campaign();
        }
    }

    /// Advances to a term in which no master has voted, because a disk may have lost a vote.
    fn advance_term(&mut self, view: View<'_>) {
        if core::mem::replace(&mut self.startup.has_jumped_term, true) {
            return;
        }
        let others = || self.live_voters(view).map(|(_, status)| status);
        let advanced_term = others().filter(|status| status.has_jumped_term).map(|status| status.term).max();
        let newest = others().map(|status| status.term).fold(self.consensus.raft_status().term, Ord::max);
        let term_jump = others().map(|status| status.term_jump).fold(self.startup.term_jump, Ord::max);
        // All masters use the term that the first one advanced to.
        let term =
            advanced_term.filter(|term| *term == newest).unwrap_or_else(|| newest.saturating_add(term_jump));
        self.consensus.advance_term(term);
    }

    /// Transfers leadership if this leader's disk is full and a majority of the voters has space.
    fn transfer_if_disk_full(&mut self, view: View<'_>) {
        if !self.consensus.raft_status().leads || !view.log.is_full() {
            self.startup.full_since = None;
            return;
        }
        let since = *self.startup.full_since.get_or_insert(view.now);
        if view.now >= since + FULL_DISK_TIMEOUT && self.others_can_elect(view) && self.check_voters(view) {
            reached!("group.full_leader_yields");
            self.startup.full_since = Some(view.now);
            self.consensus.hand_over(&self.unfit_masters(view));
        }
    }

    /// Returns the masters whose disk is too full or too slow to lead. A slow disk is acceptable if no voter,
    /// including this one, has a healthy disk and a current log.
    pub(super) fn unfit_masters(&self, view: View<'_>) -> Vec<u64> {
        let is_slow = |master: u64| self.callers.has_fast_disk(view.now, master) == Some(false);
        let progress = self.relative_progress();
        let any_is_healthy = !view.log.is_full() && !self.callers.disk.is_slow(view.now)
            || self.voters_with_space(view).any(|(master, _)| !is_slow(master) && progress(master).is_ge());
        let recent = self.startup.peer_statuses.recent(view.now);
        let unfit_masters =
            recent.filter(|(master, _, status)| status.full || any_is_healthy && is_slow(*master));
        unfit_masters.map(|(master, ..)| master).collect()
    }

    fn send_status(&mut self, view: View<'_>, is_leaderless: bool, out: &mut Actions) {
        self.startup.requests.on_sent(view.now);
        let status = PeerStatus { requested_at: Some(view.now), ..self.own_status(view) };
        let others = view.catalog.masters().iter().filter(|(master, _)| **master != self.membership.me);
        for (master, seat) in others {
            let peer_message = if self.supports_peer_status(view, *master) {
                PeerMessage::PeerStatus(status.clone())
            } else if is_leaderless {
                // The response to an invitation reveals the master's feature level.
                PeerMessage::Invite
            } else {
                continue;
            };
            let last_address = self.membership.contacts.get(master).map(|contact| &contact.address);
            out.send_at(
                last_address.unwrap_or(&seat.address),
                self.wrap_in_envelope(view, *master, peer_message),
            );
        }
        // Also try the configured addresses. All masters may have moved, or they may be the Raft group that
        // this master left, which knows only the address of its former member.
        let accepted = view.catalog.left_group_at();
        let has_just_left =
            accepted.is_some_and(|at| view.at.0.saturating_sub(at.0) < view.config.accept_backup_hold_ms);
        if !is_leaderless && !has_just_left {
            return;
        }
        let seats = || view.catalog.masters().values().map(|seat| &seat.address);
        for address in &self.membership.configured_addresses {
            if *address != self.membership.address && !seats().any(|known| known == address) {
                let is_raised = view.catalog.rules().level >= STATUS_LEVEL;
                let peer_message =
                    if is_raised { PeerMessage::PeerStatus(status.clone()) } else { PeerMessage::Invite };
                out.send_at(address, self.wrap_in_envelope(view, 0, peer_message));
            }
        }
    }

    fn supports_peer_status(&self, view: View<'_>, master: u64) -> bool {
        view.catalog.rules().level >= STATUS_LEVEL
            || self.level_of(master).is_some_and(|level| level >= STATUS_LEVEL)
    }

    /// Handles a status report from another master of this cluster.
    pub(super) fn on_peer_status(
        &mut self,
        view: View<'_>,
        sender: Sender<'_>,
        status: PeerStatus,
        out: &mut Actions,
    ) {
        if status.term > MAX_TERM {
            return out.note(Level::Warn, "ignored a malformed message from another master");
        }
        let status = self.startup.requests.verify(status);
        if status.requested_at.is_some() {
            let own = PeerStatus { responds_to: status.requested_at, ..self.own_status(view) };
            self.respond_with_status(view, sender, own, out);
        }
        if self.compare_histories(view, sender, &status, out) {
            return;
        }
        self.compare_with_leader(view.now, sender.id, &status);
        self.startup.peer_statuses.record(view.now, sender.id, sender.address.clone(), status);
    }

    /// Queues a chunkserver that is looking for the leader and reports its last known one. Its connection is
    /// closed on the next tick.
    pub(crate) fn on_leader_search(
        &mut self,
        peer: Peer,
        server: ServerId,
        last_leader: Option<LogPosition>,
    ) {
        self.startup.searching_servers.push((peer, server, last_leader));
    }

    pub(crate) fn on_searcher_lost(&mut self, peer: &Peer) {
        self.startup.searching_servers.retain(|(caller, ..)| caller != peer);
    }

    fn disconnect_searching_servers(&mut self, now: Time, out: &mut Actions) {
        for (peer, server, last_leader) in core::mem::take(&mut self.startup.searching_servers) {
            if let Some(position) = last_leader {
                self.startup.server_reports.insert(server, (now, position));
            }
            out.push(Action::Disconnect(peer));
        }
    }
}
