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

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::actions::{Action, Actions};
use super::messages::Letter;
use super::peers::{Stand, Stands};
use super::{Group, View};
use crate::config::ms;
use crate::consensus::{Entry, Trust};
use crate::id::{Address, Peer, ServerId};
use crate::machine::Level;
use crate::master::catalog::Catalog;
use crate::master::command;
use crate::master::levels;
use crate::message::LogPosition;
use crate::reached;
use crate::rng::Rng;
use crate::time::{Span, Time, UnixMs};

/// Interval between status reports during an election, and otherwise.
const WHILE_CHOOSING: Span = Span::from_ms(100);
const USUALLY: Span = Span::from_ms(1_000);
/// How long a chunkserver's report stays valid. Chunkservers repeat it while they look for the leader.
const HOLDS: Span = Span::from_ms(5_000);
/// Range of the term jump: larger than any realistic number of elections, and wide enough that no number
/// repeats.
const AHEAD: core::ops::Range<u64> = 1 << 24..1 << 40;
/// A leader transfers leadership after its disk has been full for this long.
const FULL_FOR: Span = Span::from_ms(500);
/// A normal election is shorter than this. A longer time without a leader is logged.
const LASTS: Span = Span::from_ms(5_000);
/// A higher term marks a message as malformed.
const MOST_TERMS: u64 = 1 << 62;
/// The feature level from which masters send and understand status reports.
pub(super) const KNOWS: u32 = levels::GROUPS;
/// A chunkserver that does not confirm recording its leader is assumed to have done so after this time.
const WRITES_WITHIN: Span = Span::from_ms(1_000);

/// Returns how many of `servers` chunkservers must report. Half is enough, so that one of two equal racks can
/// run without the other. With two or three servers, half would say too little about the rest, so a majority
/// is needed.
pub(super) fn enough_of(servers: usize) -> usize {
    if servers < 4 { servers / 2 + 1 } else { servers.div_ceil(2) }
}

/// State of the startup quorum check.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct RollCall {
    /// The other masters' status reports.
    pub(super) stands: Stands,
    /// The last known leader position that each chunkserver reported while there was no leader, with the time
    /// of the report.
    words: BTreeMap<ServerId, (Time, LogPosition)>,
    /// Chunkservers that have just asked for the leader. One that disconnects before the next tick is
    /// ignored, because its request was old.
    callers: Vec<(Peer, ServerId, Option<LogPosition>)>,
    /// Index and time of each [`Change::Start`](command::Change::Start) record in the log that may not be
    /// committed yet.
    later: Vec<(u64, UnixMs)>,
    /// When the latest client request in the log was proposed, whether or not it is known to be committed.
    pub(super) last_request: UnixMs,
    ahead: u64,
    has_gone_ahead: bool,
    /// Whether this master has already campaigned without waiting for its election timeout.
    has_stood: bool,
    next_stand: Time,
    /// Since when there has been no leader, and the last reason that was logged.
    leaderless: Option<(Time, Option<String>)>,
    /// Since when this master has been the leader with a full disk.
    full_since: Option<Time>,
    /// Whether this master was confirmed before it was elected.
    was_vouched: bool,
    /// The chunkservers that have recorded this master as their leader. Set while a leader that was elected
    /// without all voters waits for enough of them.
    written: Option<BTreeSet<ServerId>>,
    leads_since: Time,
    /// When each chunkserver was first sent this leader's position, and the sequence number of that
    /// heartbeat.
    told: BTreeMap<ServerId, (Time, u64)>,
}

impl RollCall {
    pub(in crate::master) fn new(seed: u64) -> RollCall {
        let ahead = Rng::stream(seed, "terms ahead").between(AHEAD.start, AHEAD.end);
        RollCall { ahead, ..RollCall::default() }
    }

    /// Returns when this master last became the leader.
    pub(super) fn leads_since(&self) -> Time {
        self.leads_since
    }

    /// Records that `entry` is now the last record in the log.
    pub(super) fn on_record(&mut self, entry: &Entry) {
        while self.later.pop_if(|(first, _)| *first >= entry.index).is_some() {}
        if let Some(began) = command::begun(entry.op, &entry.payload) {
            self.later.push((entry.index, began));
        }
        self.last_request = command::requested_at(&entry.payload).unwrap_or(self.last_request);
    }

    /// Resets the state, because the log is about to be read again.
    pub(super) fn begin_again(&mut self) {
        *self = RollCall { ahead: self.ahead, ..RollCall::default() };
    }
}

impl Group {
    /// Returns whether the log, including uncommitted records, contains `position`.
    pub(super) fn log_has_come_by(&self, view: View<'_>, position: LogPosition) -> bool {
        let applied = view.catalog.applied();
        let later = self.roll.later.iter().filter(|(first, _)| *first > applied);
        view.catalog.will_have_come_by(position, later.copied(), self.log_end(view))
    }

    /// Returns the index of the last record in the log, committed or not.
    pub(super) fn log_end(&self, view: View<'_>) -> u64 {
        let end = if self.membership.takes_part { self.consensus.standing().end.1 } else { view.log.last() };
        end.max(view.catalog.applied())
    }

    /// Returns the other voters that are alive.
    pub(super) fn heard_voters(&self, view: View<'_>) -> impl Iterator<Item = (u64, &Stand)> {
        // A master that was started with `--accept-backup` reports no last term, and is not part of the
        // group.
        let here = self.roll.stands.here(view.now).filter(|(_, stand)| stand.end.0 > 0);
        here.filter(move |(master, _)| view.catalog.has_vote(*master))
    }

    /// Counts the voters that are alive, including this master and masters of an earlier release, which send
    /// no status reports.
    pub(super) fn voters_here(&self, view: View<'_>) -> usize {
        let voters = view.catalog.masters().keys().filter(|master| view.catalog.has_vote(**master));
        let says = |master: u64| self.heard_voters(view).any(|(other, _)| other == master);
        let is_old = |master: u64| self.level_of(master).is_some_and(|level| level < KNOWS);
        voters
            .filter(|&&master| {
                master == self.membership.me
                    || says(master)
                    || is_old(master) && self.is_heard(view.now, master)
            })
            .count()
    }

    /// Returns the positions that chunkservers have reported recently.
    fn heard_words(&self, now: Time) -> impl Iterator<Item = (ServerId, LogPosition)> {
        let is_new = move |(_, (at, _)): &(&ServerId, &(Time, LogPosition))| now < *at + HOLDS;
        self.roll.words.iter().filter(is_new).map(|(server, (_, position))| (*server, *position))
    }

    /// Returns the number of chunkservers in the catalog, and how many of them have reported their last known
    /// leader.
    pub(super) fn words(&self, view: View<'_>) -> (u32, u32) {
        let told = self.heard_words(view.now).filter(|(server, _)| view.catalog.place(*server).is_some());
        (view.catalog.places().count() as u32, told.count() as u32)
    }

    /// Returns whether the startup quorum is met for a candidate that has reports from `words` of its
    /// `servers` chunkservers.
    fn is_called(&self, view: View<'_>, (servers, words): (u32, u32)) -> bool {
        let (here, all) = (self.voters_here(view), view.catalog.voters());
        let (servers, words) = (servers as usize, words as usize);
        // If the log names no other master, or no chunkserver yet, no other node can know of a newer log.
        let is_alone =
            view.catalog.masters().len() == 1 && view.catalog.applied() == self.log_end(view) || servers == 0;
        here * 2 > all && (here == all && (all > 1 || is_alone) || words > 0 && words >= enough_of(servers))
    }

    /// Returns whether another master, or most chunkservers, know of a committed record that this log lacks.
    pub(super) fn lacks_decided(&self, view: View<'_>) -> bool {
        let against =
            self.heard_words(view.now).filter(|(_, position)| !self.log_has_come_by(view, *position)).count();
        let (servers, words) = self.words(view);
        // Unless more than half of the chunkservers have reported, a single objection is enough.
        let most = if words * 2 > servers { self.heard_words(view.now).count() } else { 0 };
        against * 2 > most || self.objector(view).is_some() || self.superseded_by(view).is_some()
    }

    /// Returns the highest index that the cluster is known to have reached, if this log lacks committed
    /// records.
    pub(super) fn newest_known(&self, view: View<'_>) -> Option<u64> {
        let words = self.heard_words(view.now).map(|(_, position)| position);
        let known = words.chain(self.objector(view).map(|(_, position)| position));
        let lacks = known.filter(|position| !self.log_has_come_by(view, *position));
        lacks.map(|position| position.index).max().filter(|_| self.lacks_decided(view))
    }

    /// Returns a master that knows of a committed record that this log lacks, with its commit position.
    pub(in crate::master) fn objector(&self, view: View<'_>) -> Option<(&Address, LogPosition)> {
        // In a Raft group, only objections from its own members count.
        let counts =
            |master: u64| !view.catalog.has_masters() || view.catalog.masters().contains_key(&master);
        let own = (self.membership.me, self.consensus.standing().term);
        let mut others = self.roll.stands.heard(view.now).filter(|(master, ..)| counts(*master));
        others.find_map(|(_, address, stand)| {
            // A position cannot distinguish two records with the same index, so also check for a reported
            // conflict.
            let lacks =
                |position: &LogPosition| stand.parted == Some(own) || !self.log_has_come_by(view, *position);
            stand.decided.filter(lacks).map(|position| (address, position))
        })
    }

    /// Returns whether another master also lacks committed records, so that the logs have diverged.
    pub(super) fn is_mutual(&self, now: Time) -> bool {
        let mut others = self.roll.stands.heard(now);
        others.any(|(_, _, stand)| stand.lacks || stand.parted.is_some())
    }

    pub(super) fn own_stand(&self, view: View<'_>) -> Stand {
        let standing = self.consensus.standing();
        let (servers, words) = self.words(view);
        Stand {
            term: standing.term,
            end: standing.end,
            decided: if self.membership.takes_part {
                view.catalog.position()
            } else {
                self.decided_position(view)
            },
            adopted: view.catalog.adopted(),
            vouched: standing.vouched,
            lacks: self.lacks_decided(view) || self.rivalry(view).is_some(),
            servers,
            words,
            serves: self.is_served(view),
            full: view.log.is_full() || self.votes.have_no_space(),
            has_leader: standing.leads || self.follows(view.now),
            parted: standing.parted.map(|parted| (parted.leader, parted.term)),
            ahead: self.roll.ahead,
            has_gone_ahead: self.roll.has_gone_ahead,
            asks: None,
            answers: None,
        }
    }

    /// Sends this master's status when it is due, and acts on the other masters' status.
    pub(in crate::master) fn tend_roll(&mut self, view: View<'_>, out: &mut Actions) {
        if !self.membership.takes_part && self.membership.asks_until.is_none() {
            return;
        }
        let standing = self.consensus.standing();
        let nobody_leads = !standing.leads && !self.follows(view.now);
        if view.now >= self.roll.next_stand {
            let is_soon = nobody_leads || !standing.vouched;
            self.roll.next_stand = view.now + if is_soon { WHILE_CHOOSING } else { USUALLY };
            self.tell_stand(view, nobody_leads, out);
            self.tell_callers(view, out);
            self.tell_operator(view, nobody_leads, out);
        }
        self.answer_callers(view.now, out);
        if !self.membership.takes_part {
            return;
        }
        if !standing.leads {
            self.roll.was_vouched = standing.vouched;
        }
        self.yield_if_full(view);
        self.yield_if_unable(view, out);
        let unvouched = !standing.vouched;
        let others_have_room = || self.heard_voters(view).any(|(_, stand)| !stand.full);
        let has_room = (!view.log.is_full() || !others_have_room()) && !self.leaves_it_to_others(view);
        if !unvouched {
            self.consensus.trust(Trust { stands: has_room, ..Trust::default() });
        }
        let heeds =
            self.roll.stands.here(view.now).map(|(master, _)| master).chain(self.old_masters(view)).collect();
        if !nobody_leads {
            (self.roll.has_gone_ahead, self.roll.has_stood) = (false, false);
            self.roll.words.clear();
            // The leader can confirm this master once it has responded to a status request.
            if unvouched {
                self.consensus.trust(Trust { heeds, ..Trust::default() });
            }
            return;
        }
        if self.heard_voters(view).any(|(_, stand)| stand.has_leader) {
            // That leader will contact this master shortly, and confirm it.
            if unvouched {
                self.consensus.trust(Trust { heeds, ..Trust::default() });
            }
            return;
        }
        let is_new = |(_, stand): (u64, &Stand)| !stand.vouched;
        if (unvouched || self.heard_voters(view).any(is_new)) && self.is_called(view, self.words(view)) {
            self.go_ahead(view);
        }
        if unvouched {
            self.trust_newest(view, has_room, heeds);
        }
    }

    /// Returns the reachable masters of an earlier release, which send no status reports.
    fn old_masters(&self, view: View<'_>) -> impl Iterator<Item = u64> {
        let others = view.catalog.masters().keys().copied();
        others.filter(move |master| {
            self.level_of(*master).is_some_and(|level| level < KNOWS) && self.is_heard(view.now, *master)
        })
    }

    /// Logs why there is no leader once that has lasted a while, and again whenever the reason changes.
    fn tell_operator(&mut self, view: View<'_>, nobody_leads: bool, out: &mut Actions) {
        if !nobody_leads || !self.membership.takes_part {
            self.roll.leaderless = None;
            return;
        }
        let (since, told) = self.roll.leaderless.get_or_insert((view.now, None)).clone();
        let reason = self.why_nobody_leads(view);
        if view.now >= since + LASTS && told.as_ref() != Some(&reason) {
            out.note(Level::Warn, reason.clone());
            self.roll.leaderless = Some((since, Some(reason)));
        }
    }

    /// Allows only the masters with the newest log among those present to campaign and to get this master's
    /// vote.
    fn trust_newest(&mut self, view: View<'_>, has_room: bool, heeds: Vec<u64>) {
        let own = self.consensus.standing().end;
        let newest = self.heard_voters(view).map(|(_, stand)| stand.end).fold(own, Ord::max);
        let is_newest = |end: (u64, u64)| end >= newest;
        let votes_for = self.heard_voters(view).filter(|(_, stand)| {
            is_newest(stand.end) && !stand.lacks && self.is_called(view, (stand.servers, stand.words))
        });
        let is_called = self.is_called(view, self.words(view));
        let old = self.old_masters(view).filter(|_| is_called);
        let votes_for: Vec<u64> = votes_for.map(|(master, _)| master).chain(old).collect();
        let may_lead = is_newest(own) && !self.lacks_decided(view) && is_called;
        // Among masters with the same log, the one with the highest id campaigns first.
        let is_first = votes_for.iter().all(|other| *other < self.membership.me);
        let stands = may_lead && has_room;
        self.consensus.trust(Trust { stands, votes_for, heeds });
        if stands && is_first && !self.roll.has_stood && self.writing.is_empty() {
            reached!("group.roll_called");
            self.roll.has_stood = true;
            self.consensus.stand();
        }
    }

    /// Advances to a term in which no master has voted, because a disk may have lost a vote.
    fn go_ahead(&mut self, view: View<'_>) {
        if core::mem::replace(&mut self.roll.has_gone_ahead, true) {
            return;
        }
        let others = || self.heard_voters(view).map(|(_, stand)| stand);
        let there = others().filter(|stand| stand.has_gone_ahead).map(|stand| stand.term).max();
        let newest = others().map(|stand| stand.term).fold(self.consensus.standing().term, Ord::max);
        let ahead = others().map(|stand| stand.ahead).fold(self.roll.ahead, Ord::max);
        // All masters use the term that the first one advanced to.
        let term = there.filter(|term| *term == newest).unwrap_or_else(|| newest.saturating_add(ahead));
        self.consensus.go_ahead(term);
    }

    /// Transfers leadership if this leader's disk is full and another voter's is not.
    fn yield_if_full(&mut self, view: View<'_>) {
        if !self.consensus.standing().leads || !view.log.is_full() {
            self.roll.full_since = None;
            return;
        }
        let since = *self.roll.full_since.get_or_insert(view.now);
        let has_room = |(_, stand): (u64, &Stand)| !stand.full;
        if view.now >= since + FULL_FOR && self.heard_voters(view).any(has_room) {
            reached!("group.full_leader_yields");
            self.roll.full_since = Some(view.now);
            self.consensus.hand_over(&self.unable(view.now));
        }
    }

    /// Returns the masters whose disk is too full or too slow to lead.
    pub(super) fn unable(&self, now: Time) -> Vec<u64> {
        let is_slow = |master: u64| self.callers.is_quick(now, master) == Some(false);
        let heard = self.roll.stands.heard(now);
        heard.filter(|(master, _, stand)| stand.full || is_slow(*master)).map(|(master, ..)| master).collect()
    }

    fn tell_stand(&mut self, view: View<'_>, nobody_leads: bool, out: &mut Actions) {
        let stand = Stand { asks: Some(view.now), ..self.own_stand(view) };
        let others = view.catalog.masters().iter().filter(|(master, _)| **master != self.membership.me);
        for (master, seat) in others {
            let letter = match self.understands(view, *master) {
                true => Letter::Stand(stand.clone()),
                // The response to an invitation reveals the master's feature level.
                false if nobody_leads => Letter::Invite,
                false => continue,
            };
            let heard = self.membership.heard.get(master).map(|heard| &heard.address);
            self.write_at(view, heard.unwrap_or(&seat.address), *master, letter, out);
        }
        // Also try the configured addresses. All masters may have moved, or they may be the Raft group that
        // this master left, which knows only the address of its former member.
        let accepted = view.catalog.left_group_at();
        let has_just_left =
            accepted.is_some_and(|at| view.at.0.saturating_sub(at.0) < view.config.accept_backup_hold_ms);
        if !nobody_leads && !has_just_left {
            return;
        }
        let seats = || view.catalog.masters().values().map(|seat| &seat.address);
        for address in &self.membership.named {
            if *address != self.membership.address && !seats().any(|known| known == address) {
                let is_raised = view.catalog.rules().level >= KNOWS;
                let letter = if is_raised { Letter::Stand(stand.clone()) } else { Letter::Invite };
                self.write_at(view, address, 0, letter, out);
            }
        }
    }

    fn understands(&self, view: View<'_>, master: u64) -> bool {
        view.catalog.rules().level >= KNOWS || self.level_of(master).is_some_and(|level| level >= KNOWS)
    }

    /// Handles a status report from another master of this cluster.
    pub(super) fn hear_stand(
        &mut self,
        view: View<'_>,
        (from, address, level): (u64, Address, u32),
        stand: Stand,
        out: &mut Actions,
    ) {
        if stand.term > MOST_TERMS {
            return out.note(Level::Warn, "ignored a malformed message from another master");
        }
        if stand.asks.is_some() {
            let own = Stand { answers: stand.asks, ..self.own_stand(view) };
            self.answer_with_stand(view, (from, &address, level), own, out);
        }
        if self.compare_histories(view, (from, &address, level), &stand, out) {
            return;
        }
        self.compare_with_leader(view.now, from, &stand);
        self.roll.stands.hear(view.now, from, address, stand);
    }

    /// Queues a chunkserver that is looking for the leader and reports its last known one. Its connection is
    /// closed on the next tick.
    pub(in crate::master) fn hear_caller(
        &mut self,
        peer: Peer,
        server: ServerId,
        obeyed: Option<LogPosition>,
    ) {
        self.roll.callers.push((peer, server, obeyed));
    }

    pub(in crate::master) fn lose_caller(&mut self, peer: &Peer) {
        self.roll.callers.retain(|(caller, ..)| caller != peer);
    }

    fn answer_callers(&mut self, now: Time, out: &mut Actions) {
        for (peer, server, obeyed) in core::mem::take(&mut self.roll.callers) {
            if let Some(position) = obeyed {
                self.roll.words.insert(server, (now, position));
            }
            out.push(Action::HangUp(peer));
        }
    }

    /// Decides whether this new leader must wait for chunkservers to record it before it serves.
    pub(in crate::master) fn begin_run(&mut self, view: View<'_>) {
        let unheard = self.voters_here(view) < view.catalog.voters();
        let says = |vouched: bool| self.heard_voters(view).filter(move |(_, stand)| stand.vouched == vouched);
        // A voter that is not heard from may have voted from a rolled-back disk, so require a confirmed
        // majority. Masters of an earlier release send no status, and count as confirmed.
        let silent = self.voters_here(view).saturating_sub(1 + says(true).count() + says(false).count());
        let vouched = usize::from(self.roll.was_vouched) + says(true).count() + silent;
        let unvouched = says(false).next().is_some() || vouched * 2 <= view.catalog.voters();
        // No other master confirms one that continues alone after `--accept-backup`.
        let is_alone = !view.catalog.has_masters() && view.catalog.term() > 0;
        let needs_servers = is_alone || view.catalog.has_masters() && unheard && unvouched;
        self.roll.written = needs_servers.then(BTreeSet::new);
        self.roll.leads_since = view.now;
        self.roll.words.clear();
        self.roll.told.clear();
    }

    /// Clears the state of a leader that has stepped down.
    pub(super) fn end_run(&mut self) {
        self.roll.written = None;
        self.roll.words.clear();
    }

    /// Records that a heartbeat response has sent this leader's position to a chunkserver.
    pub(in crate::master) fn on_told(&mut self, now: Time, server: ServerId, sequence: u64) {
        if self.roll.written.is_some() {
            self.roll.told.entry(server).or_insert((now, sequence));
        }
    }

    /// Handles a chunkserver's report of the leader run that it has durably recorded. A chunkserver of an
    /// earlier release sends none (`confirms` is false), and is assumed to have recorded the run shortly
    /// after the response that named it.
    pub(in crate::master) fn hear_obeys(
        &mut self,
        now: Time,
        catalog: &Catalog,
        (server, confirms): (ServerId, bool),
        acked: u64,
        written: Option<u64>,
    ) {
        if self.roll.written.is_none() {
            return;
        }
        let own = catalog.position().map(|position| position.run);
        let told = self.roll.told.get(&server);
        let has_had_time =
            told.is_some_and(|(at, sequence)| acked >= *sequence && now >= *at + WRITES_WITHIN);
        if written.is_some() && written == own || !confirms && has_had_time {
            let known = catalog.places().count();
            let obeyed = self.roll.written.get_or_insert_default();
            obeyed.insert(server);
            let count = catalog.places().filter(|(server, _)| obeyed.contains(server)).count();
            if count >= enough_of(known) {
                reached!("group.run_written");
                self.roll.written = None;
            }
        }
    }

    /// Returns how many more chunkservers must record this leader before it serves, and their total number.
    /// Chunkservers may have been lost with the other masters, so a master that continues alone waits only
    /// until the missing ones would count as dead.
    pub(super) fn awaits_run(&self, view: View<'_>) -> Option<(usize, usize)> {
        let written = self.roll.written.as_ref()?;
        let known = view.catalog.places().count();
        let is_late = view.now >= self.roll.leads_since + ms(view.config.dead_after_ms);
        if !view.catalog.has_masters() && is_late && !written.is_empty() {
            return None;
        }
        let count = view.catalog.places().filter(|(server, _)| written.contains(server)).count();
        Some((enough_of(known).saturating_sub(count).max(1), known))
    }
}
