//! Whether a master can do what a leader has to: its disk keeps up, and it is reached by those whom it is to serve.
//!
//! A leader that can't is of no use to anybody, however healthy it looks to the other masters. Each master counts who turns to it: chunkservers and
//! clients that get no answer from the leader ask the others again and again. So the others know whom the leader does not reach, and tell it; it
//! hands over to the one that is reached by many more.
//!
//! A leader with too few chunkservers for a write also has its own chunkservers probe the other masters. Each follower then knows exactly how many
//! reach it, and leadership moves only to one that reaches enough, and more than the leader. So it does not move back while the network stays as it is.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::actions::Actions;
use super::messages::Letter;
use super::peers::Stand;
use super::{Group, View};
use crate::id::{ClientId, ServerId};
use crate::machine::Level;
use crate::master::levels;
use crate::reached;
use crate::time::{Span, Time};

/// A disk that needs longer than this for one write is no leader's.
const SLOW_AFTER: Span = Span::from_ms(1_500);
/// It is one again once its writes have been quick for so long.
const RECOVERS: Span = Span::from_ms(30_000);
/// Who has said nothing for so long is not counted.
const HOLDS: Span = Span::from_ms(5_000);
/// A client that asks another master again after this time has got nothing from the leader.
const WAITED: Span = Span::from_ms(900);
/// Chunkservers and clients find a new leader within this time.
const FOUND_WITHIN: Span = Span::from_ms(5_000);
/// So long a leader has been of less use than another master before it hands over, and between two attempts.
const SUSTAINED: Span = Span::from_ms(2_000);
/// A shortage of chunkservers must last this long: followers go on counting a chunkserver that has died for [`HOLDS`].
const SHORTAGE_SUSTAINED: Span = Span(HOLDS.0 + SUSTAINED.0);
/// More callers need not be told apart.
const MOST_CALLERS: usize = 10_000;
/// Where no master reaches everybody, they don't take turns: with each time it has handed over, a master leads for twice as long before it does again.
const MOST_DOUBLINGS: u32 = 8;

/// What a master says of itself to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Able {
    /// Whether its disk keeps up.
    pub(super) is_quick: bool,
    /// Chunkservers and clients that have turned to it lately, and get no answer from the leader, if it is not the one.
    pub(super) servers: u32,
    pub(super) clients: u32,
    /// For how long users have been served without a long pause.
    pub(super) served_ms: u64,
}

/// Who has turned to this master, and how its disk does.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Callers {
    servers: BTreeMap<ServerId, Time>,
    /// Since when each has asked, and when it did last.
    clients: BTreeMap<ClientId, (Time, Time)>,
    /// Chunkservers in whose sessions something was heard lately.
    connected: u32,
    /// If those are too few for some write: how many a leader must reach, and since when they are too few.
    shortage: Option<(u32, Time)>,
    /// Until when this master's disk counts as slow.
    slow_until: Option<Time>,
    /// What the others said last of themselves.
    others: BTreeMap<u64, (Time, Able)>,
    /// Since when another master would be of more use as the leader.
    outdone: Option<Time>,
    /// How often it has handed over to one that is reached by more.
    yielded: u32,
}

impl Callers {
    fn forget_old(&mut self, now: Time) {
        self.servers.retain(|_, at| now < *at + HOLDS);
        self.clients.retain(|_, (_, last)| now < *last + HOLDS);
        self.others.retain(|_, (at, _)| now < *at + HOLDS);
    }

    /// A chunkserver looks for the leader.
    pub(in crate::master) fn on_server(&mut self, now: Time, server: ServerId) {
        if self.servers.len() < MOST_CALLERS {
            self.servers.insert(server, now);
        }
    }

    /// A client asks for something. The daemon itself does so under the number 0.
    pub(in crate::master) fn on_client(&mut self, now: Time, client: ClientId) {
        if client == ClientId(0) {
            return;
        }
        if let Some((_, last)) = self.clients.get_mut(&client) {
            *last = now;
        } else if self.clients.len() < MOST_CALLERS {
            self.clients.insert(client, (now, now));
        }
    }

    /// So many chunkservers have been heard of lately in their sessions.
    pub(in crate::master) fn set_connected(&mut self, count: u32) {
        self.connected = count;
    }

    /// How many chunkservers a leader must reach, if this one reaches too few.
    pub(in crate::master) fn set_needed(&mut self, now: Time, needed: Option<u32>) {
        let since = self.shortage.map_or(now, |(_, since)| since);
        self.shortage = needed.map(|needed| (needed, since));
    }

    /// The same, once the shortage has lasted for `span`.
    fn needed_for(&self, now: Time, span: Span) -> Option<u32> {
        self.shortage.filter(|(_, since)| now >= *since + span).map(|(needed, _)| needed)
    }

    /// How long a write took, or has taken so far.
    pub(super) fn on_write(&mut self, now: Time, took: Span) {
        if took >= SLOW_AFTER {
            self.slow_until = Some(now + RECOVERS);
        }
    }

    pub(super) fn is_slow(&self, now: Time) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }

    /// What this master says of itself. One that leads counts everybody who turns to it.
    fn own(&self, now: Time, leads: bool) -> Able {
        let is_left_alone = |(since, last): &&(Time, Time)| leads || *last >= *since + WAITED;
        Able {
            is_quick: !self.is_slow(now),
            servers: self.servers.len() as u32 + if leads { self.connected } else { 0 },
            clients: self.clients.values().filter(is_left_alone).count() as u32,
            served_ms: 0,
        }
    }

    /// Takes what another master says of itself.
    pub(super) fn hear(&mut self, now: Time, master: u64, able: Able) {
        self.others.insert(master, (now, able));
    }

    /// Whether another master has said that its disk keeps up, or does not.
    pub(super) fn is_quick(&self, now: Time, master: u64) -> Option<bool> {
        self.others.get(&master).filter(|(at, _)| now < *at + HOLDS).map(|(_, able)| able.is_quick)
    }
}

impl Group {
    /// Tells the others what this master could do as a leader.
    pub(super) fn tell_callers(&mut self, view: View<'_>, out: &mut Actions) {
        let leads = self.leads_in.is_some();
        self.callers.forget_old(view.now);
        if self.is_served(view) {
            self.contest.on_served(view.now);
        }
        let served_ms = self.contest.served_ms(view.now);
        let own = Able { served_ms, ..self.callers.own(view.now, leads) };
        let others = view.catalog.masters().keys().filter(|master| **master != self.membership.me);
        for master in others.filter(|master| self.level_of(**master) >= Some(levels::JOINED)) {
            self.write_to(view, *master, Letter::Able(own), out);
            if let Some(key) = self.leaders_key.clone().filter(|_| leads) {
                self.write_to(view, *master, Letter::Signs(key), out);
            }
        }
    }

    /// Whether the chunkservers of this leader are to probe the other masters.
    pub(in crate::master) fn wants_probes(&self, view: View<'_>) -> bool {
        self.callers.needed_for(view.now, SUSTAINED).is_some()
            && view.catalog.voters() > 1
            && view.catalog.rules().level >= levels::SAFETY
    }

    /// Who leads and can't do a leader's work lets somebody lead who can.
    pub(super) fn yield_if_unable(&mut self, view: View<'_>, out: &mut Actions) {
        // A write that hangs has no end that could be measured.
        if let Some(oldest) = self.writing.front() {
            self.callers.on_write(view.now, view.now.since(oldest.since));
        }
        if !self.consensus.standing().leads {
            self.callers.outdone = None;
            return;
        }
        let (why, better) = self.outdone_by(view);
        if better.is_empty() {
            self.callers.outdone = None;
            return;
        }
        let is_first = self.callers.outdone.is_none();
        let since = *self.callers.outdone.get_or_insert(view.now);
        // What a disk needs was measured over some time already.
        if view.now < since + SUSTAINED && !(is_first && self.callers.is_slow(view.now)) {
            return;
        }
        reached!("group.unable_leader_yields");
        out.note(Level::Warn, why);
        self.callers.outdone = Some(view.now);
        if !self.callers.is_slow(view.now) {
            self.callers.yielded = (self.callers.yielded + 1).min(MOST_DOUBLINGS);
        }
        let others = view.catalog.masters().keys().copied();
        let unable: Vec<u64> = others.filter(|master| !better.contains(master)).collect();
        self.consensus.hand_over(&unable);
    }

    /// Whether this master is to leave it to others to lead: its disk is slow, and one with as much in its log has a quick one.
    pub(super) fn leaves_it_to_others(&self, view: View<'_>) -> bool {
        let end = self.consensus.standing().end;
        let is_better = |(master, stand): (u64, &Stand)| {
            stand.end >= end && self.callers.is_quick(view.now, master) == Some(true)
        };
        self.callers.is_slow(view.now) && self.heard_voters(view).any(is_better)
    }

    /// Masters that would be of more use as the leader, and why.
    fn outdone_by(&self, view: View<'_>) -> (&'static str, Vec<u64>) {
        let able = |is_better: &dyn Fn(&Able) -> bool| -> Vec<u64> {
            let there = self.heard_voters(view).filter(|(_, stand)| !stand.full).map(|(master, _)| master);
            let says = |master: &u64| self.callers.others.get(master).map(|(_, able)| *able);
            there
                .filter(|master| says(master).is_some_and(|able| able.is_quick && is_better(&able)))
                .collect()
        };
        if self.callers.is_slow(view.now) {
            let why = "this master's disk takes seconds for a write: another master is to lead";
            return (why, able(&|_| true));
        }
        if view.now < self.roll.leads_since() + Span(FOUND_WITHIN.0 << self.callers.yielded) {
            return ("", Vec::new());
        }
        let own = self.callers.own(view.now, true);
        let by_servers = able(&|other| other.servers > 2 * own.servers);
        if !by_servers.is_empty() {
            return ("chunkservers reach another master, and not this one: that one is to lead", by_servers);
        }
        if let Some(needed) = self.callers.needed_for(view.now, SHORTAGE_SUSTAINED) {
            let with_enough = able(&|other| other.servers >= needed && other.servers > own.servers);
            if !with_enough.is_empty() {
                let why = "this master reaches too few chunkservers for a write: transferring leadership to one that reaches enough";
                return (why, with_enough);
            }
        }
        let why = "clients reach another master, and not this one: that one is to lead";
        (why, able(&|other| other.clients > 2 * own.clients))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time::ZERO + Span::from_ms(ms)
    }

    #[test]
    fn who_asks_again_has_got_nothing_from_the_leader() {
        let mut callers = Callers::default();
        callers.on_client(at(0), ClientId(1));
        callers.on_client(at(0), ClientId(2));
        callers.on_client(at(1_000), ClientId(2));
        callers.on_server(at(0), ServerId(1));
        let says = |callers: &Callers, leads| callers.own(at(1_000), leads);
        assert_eq!(says(&callers, false), Able { is_quick: true, servers: 1, clients: 1, served_ms: 0 });
        callers.set_connected(3);
        assert_eq!(says(&callers, true), Able { is_quick: true, servers: 4, clients: 2, served_ms: 0 });
        callers.forget_old(at(5_500));
        assert_eq!(says(&callers, false), Able { is_quick: true, servers: 0, clients: 1, served_ms: 0 });
    }

    #[test]
    fn a_disk_is_slow_for_a_while_after_one_slow_write() {
        let mut callers = Callers::default();
        callers.on_write(at(0), Span::from_ms(1_000));
        assert!(!callers.is_slow(at(0)));
        callers.on_write(at(0), Span::from_ms(2_000));
        assert!(callers.is_slow(at(29_000)) && !callers.is_slow(at(30_000)));
    }
}
