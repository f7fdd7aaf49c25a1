//! Transfers leadership away from a leader that has a slow disk or that clients and chunkservers cannot
//! reach.
//!
//! Such a leader is useless, however healthy it looks to the other masters. Chunkservers and clients that get
//! no response from the leader keep trying the followers. Each follower counts them and reports the counts,
//! and the leader transfers leadership to one that far more of them reach.
//!
//! A leader with too few chunkservers for a write also has its own chunkservers probe the other masters. Each
//! follower then knows exactly how many reach it, and leadership moves only to one that reaches enough, and
//! more than the leader. So it does not move back while the network stays as it is.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::actions::Actions;
use super::disk_health::DiskHealth;
use super::messages::PeerMessage;
use super::{RaftNode, View};
use cairn_core_types::id::{ClientId, ServerId};
use cairn_core_types::levels;
use cairn_core_types::machine::Level;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A chunkserver, client or master that has been silent for this long is no longer counted.
const CONTACT_TTL: Span = Span::from_ms(5_000);
/// A client that is still trying a follower after this time has had no response from the leader.
const UNSERVED_CLIENT_THRESHOLD: Span = Span::from_ms(900);
/// Chunkservers and clients find a new leader within this time.
const MIN_LEADER_TENURE: Span = Span::from_ms(5_000);
/// How long another master must be the better leader before a transfer. Also the time between two attempts.
const SUSTAINED: Span = Span::from_ms(2_000);
/// A shortage of chunkservers must last this long: followers go on counting a chunkserver that has died for
/// [`CONTACT_TTL`].
const SHORTAGE_SUSTAINED: Span = Span(CONTACT_TTL.0 + SUSTAINED.0);
/// Maximum number of clients, and of chunkservers, to track.
const MAX_CALLERS: usize = 10_000;
/// Limits the [`Backoff`].
const MAX_DOUBLINGS: u32 = 8;
/// The [`Backoff`] ends after this many minimum tenures without a transfer. That is well above the time that
/// leadership takes to pass through five masters.
const BACKOFF_TENURES: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnRole {
    Leader,
    Follower,
}

/// A master's minimum time as leader doubles with each transfer that it makes, so that leadership does not
/// keep moving when no master reaches all nodes.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Backoff {
    doublings: u32,
    until: Time,
}

impl Backoff {
    fn doublings(self, now: Time) -> u32 {
        if now < self.until { self.doublings } else { 0 }
    }

    fn min_tenure(self, now: Time) -> Span {
        Span(MIN_LEADER_TENURE.0 << self.doublings(now))
    }

    fn on_transfer(&mut self, now: Time) {
        self.doublings = (self.doublings(now) + 1).min(MAX_DOUBLINGS);
        self.until = now + Span((MIN_LEADER_TENURE.0 << self.doublings) * BACKOFF_TENURES);
    }
}

/// A master's report of its fitness to lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Fitness {
    /// Whether its disk is fast enough.
    pub(super) has_fast_disk: bool,
    /// The chunkservers and clients that contacted it recently. A follower counts only those that the leader
    /// does not serve, and probes.
    pub(super) servers: u32,
    pub(super) clients: u32,
    /// How long clients have been served without a long outage.
    pub(super) served_ms: u64,
}

/// Tracks the chunkservers and clients that contact this master, and the masters' fitness.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct FitnessTracker {
    servers: BTreeMap<ServerId, Time>,
    /// The time of each client's first and latest request.
    clients: BTreeMap<ClientId, (Time, Time)>,
    /// The number of chunkservers with a recently active session.
    connected: u32,
    /// Set while those are too few for some write: the number that a leader must reach, and when the shortage
    /// began.
    shortage: Option<(u32, Time)>,
    pub(super) disk: DiskHealth,
    /// The latest fitness report of each other master.
    others: BTreeMap<u64, (Time, Fitness)>,
    /// Since when another master has been the better leader.
    outperformed_since: Option<Time>,
    /// Counts the transfers to a master that more nodes reach.
    backoff: Backoff,
}

impl FitnessTracker {
    fn forget_old(&mut self, now: Time) {
        self.servers.retain(|_, at| now < *at + CONTACT_TTL);
        self.clients.retain(|_, (_, last)| now < *last + CONTACT_TTL);
        self.others.retain(|_, (at, _)| now < *at + CONTACT_TTL);
    }

    /// Counts a chunkserver that is looking for the leader.
    pub(crate) fn on_server(&mut self, now: Time, server: ServerId) {
        if self.servers.len() < MAX_CALLERS {
            self.servers.insert(server, now);
        }
    }

    /// Counts a client's request. Client id 0 is the daemon itself, and is ignored.
    pub(crate) fn on_client(&mut self, now: Time, client: ClientId) {
        if client.non_zero().is_none() {
            return;
        }
        if let Some((_, last)) = self.clients.get_mut(&client) {
            *last = now;
        } else if self.clients.len() < MAX_CALLERS {
            self.clients.insert(client, (now, now));
        }
    }

    /// Sets the number of chunkservers with a recently active session.
    pub(crate) fn set_connected(&mut self, count: u32) {
        self.connected = count;
    }

    /// Sets the number of chunkservers that a leader must reach; `None` if this master reaches enough.
    pub(crate) fn set_needed(&mut self, now: Time, needed: Option<u32>) {
        let since = self.shortage.map_or(now, |(_, since)| since);
        self.shortage = needed.map(|needed| (needed, since));
    }

    /// Returns the number of chunkservers needed, once the shortage has lasted for `span`.
    fn needed_for(&self, now: Time, span: Span) -> Option<u32> {
        self.shortage.filter(|(_, since)| now >= *since + span).map(|(needed, _)| needed)
    }

    /// Returns this master's fitness report. A leader counts all nodes that contact it.
    fn own(&self, now: Time, role: OwnRole) -> Fitness {
        let is_unserved = |(since, last): &&(Time, Time)| {
            role == OwnRole::Leader || *last >= *since + UNSERVED_CLIENT_THRESHOLD
        };
        Fitness {
            has_fast_disk: !self.disk.is_slow(now),
            servers: self.servers.len() as u32 + if role == OwnRole::Leader { self.connected } else { 0 },
            clients: self.clients.values().filter(is_unserved).count() as u32,
            served_ms: 0,
        }
    }

    /// Stores another master's fitness report.
    pub(super) fn record_fitness(&mut self, now: Time, master: u64, fitness: Fitness) {
        self.others.insert(master, (now, fitness));
    }

    /// Returns whether another master's disk is fast enough, or `None` without a recent report.
    pub(super) fn has_fast_disk(&self, now: Time, master: u64) -> Option<bool> {
        self.others
            .get(&master)
            .filter(|(at, _)| now < *at + CONTACT_TTL)
            .map(|(_, fitness)| fitness.has_fast_disk)
    }
}

impl RaftNode {
    /// Sends this master's fitness report to the others. A leader also shares its token signing key.
    pub(super) fn send_fitness(&mut self, view: View<'_>, out: &mut Actions) {
        let leads = self.leader_term.is_some();
        self.callers.forget_old(view.now);
        if self.is_served(view) {
            self.split_brain_state.on_served(view.now);
        }
        let served_ms = self.split_brain_state.served_ms(view.now);
        let own = Fitness {
            served_ms,
            ..self.callers.own(view.now, if leads { OwnRole::Leader } else { OwnRole::Follower })
        };
        let others = view.catalog.masters().keys().filter(|master| **master != self.membership.me);
        for master in others.filter(|master| self.level_of(**master) >= Some(levels::CLUSTER_HEALTH)) {
            self.send_to(view, *master, PeerMessage::Fitness(own), out);
            if self.hung_disks.is_hung() && self.level_of(*master) >= Some(levels::HUNG_DISKS) {
                self.send_to(view, *master, PeerMessage::DiskHung, out);
            }
            if let Some(own) = self.encryption.own
                && self.level_of(*master) >= Some(levels::ENCRYPTION_REPORTS)
            {
                self.send_to(view, *master, PeerMessage::Encryption(own), out);
            }
            if leads && let Some(key) = self.leaders_key.clone() {
                self.send_to(view, *master, PeerMessage::SigningKey(key), out);
            }
        }
        self.offer_to_lead(view, out);
    }

    /// Whether the chunkservers of this leader are to probe the other masters.
    pub(crate) fn wants_probes(&self, view: View<'_>) -> bool {
        self.callers.needed_for(view.now, SUSTAINED).is_some()
            && view.catalog.voters() > 1
            && view.catalog.rules().level >= levels::FAILOVER
    }

    /// Transfers leadership if another master would be the better leader.
    pub(super) fn transfer_if_unfit(&mut self, view: View<'_>, out: &mut Actions) {
        self.measure_disk(view);
        if !self.consensus.raft_status().leads {
            self.callers.outperformed_since = None;
            return;
        }
        let (reason, better) = self.better_leaders(view);
        if better.is_empty() {
            self.callers.outperformed_since = None;
            return;
        }
        let is_first = self.callers.outperformed_since.is_none();
        let since = *self.callers.outperformed_since.get_or_insert(view.now);
        // A slow disk has already been observed for some time, so the first attempt need not wait.
        if view.now < since + SUSTAINED && !(is_first && self.callers.disk.is_slow(view.now)) {
            return;
        }
        let has_unusable_disk = self.callers.disk.is_slow(view.now) || view.log.is_full();
        if has_unusable_disk && self.others_can_elect(view) && !self.check_voters(view) {
            self.callers.outperformed_since = (!is_first).then_some(since);
            return;
        }
        reached!("group.unable_leader_yields");
        out.note(Level::Warn, reason);
        self.callers.outperformed_since = Some(view.now);
        if !self.callers.disk.is_slow(view.now) {
            self.callers.backoff.on_transfer(view.now);
        }
        let others = view.catalog.masters().keys().copied();
        let unfit_masters: Vec<u64> = others.filter(|master| !better.contains(master)).collect();
        self.consensus.hand_over(&unfit_masters);
    }

    /// Returns the masters that would be better leaders, with the reason.
    fn better_leaders(&self, view: View<'_>) -> (&'static str, Vec<u64>) {
        let fit_voters = |is_better: &dyn Fn(&Fitness) -> bool| -> Vec<u64> {
            let with_space = self.voters_with_space(view).map(|(master, _)| master);
            let fitness_of = |master: &u64| self.callers.others.get(master).map(|(_, fitness)| *fitness);
            with_space
                .filter(|master| {
                    fitness_of(master).is_some_and(|fitness| fitness.has_fast_disk && is_better(&fitness))
                })
                .collect()
        };
        // If the others are no majority, every commit waits for this disk under any leader.
        if self.callers.disk.is_slow(view.now) && self.others_can_elect(view) {
            let reason = "this master's disk takes seconds for a write: transferring leadership";
            return (reason, self.successors_for_slow_disk(view, fit_voters(&|_| true)));
        }
        if self.must_stay_leader(view)
            || view.now < self.startup.leader_since() + self.callers.backoff.min_tenure(view.now)
        {
            return ("", Vec::new());
        }
        let own = self.callers.own(view.now, OwnRole::Leader);
        let by_servers = fit_voters(&|other| other.servers > 2 * own.servers);
        if !by_servers.is_empty() {
            return ("far more chunkservers reach another master: transferring leadership to it", by_servers);
        }
        if let Some(needed) = self.callers.needed_for(view.now, SHORTAGE_SUSTAINED) {
            let with_enough = fit_voters(&|other| other.servers >= needed && other.servers > own.servers);
            if !with_enough.is_empty() {
                let reason = "this master reaches too few chunkservers for a write: transferring leadership to one that reaches enough";
                return (reason, with_enough);
            }
        }
        let reason = "far more clients reach another master: transferring leadership to it";
        (reason, fit_voters(&|other| other.clients > 2 * own.clients))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time::ZERO + Span::from_ms(ms)
    }

    #[test]
    fn follower_counts_only_clients_that_keep_retrying() {
        let mut callers = FitnessTracker::default();
        callers.on_client(at(0), ClientId(1));
        callers.on_client(at(0), ClientId(2));
        callers.on_client(at(1_000), ClientId(2));
        callers.on_server(at(0), ServerId(1));
        let fitness_of = |callers: &FitnessTracker, leads| {
            callers.own(at(1_000), if leads { OwnRole::Leader } else { OwnRole::Follower })
        };
        assert_eq!(
            fitness_of(&callers, false),
            Fitness { has_fast_disk: true, servers: 1, clients: 1, served_ms: 0 }
        );
        callers.set_connected(3);
        assert_eq!(
            fitness_of(&callers, true),
            Fitness { has_fast_disk: true, servers: 4, clients: 2, served_ms: 0 }
        );
        callers.forget_old(at(5_500));
        assert_eq!(
            fitness_of(&callers, false),
            Fitness { has_fast_disk: true, servers: 0, clients: 1, served_ms: 0 }
        );
    }

    #[test]
    fn minimum_tenure_doubles_only_while_transfers_follow_each_other() {
        let mut backoff = Backoff::default();
        let mut tenure_after_transfer = |ms| {
            backoff.on_transfer(at(ms));
            backoff.min_tenure(at(ms)).as_ms()
        };
        let tenures = [0, 100_000, 300_000, 3_600_000].map(&mut tenure_after_transfer);
        assert_eq!(tenures, [10_000, 20_000, 40_000, 10_000]);
        assert_eq!(backoff.min_tenure(at(4_000_000)), MIN_LEADER_TENURE);
    }
}
