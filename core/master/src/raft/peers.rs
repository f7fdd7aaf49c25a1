//! The status that masters report to each other.
//!
//! A message can arrive long after its sender has died: a frozen process reads minutes of backlog at once. So
//! only a response proves that a master is alive, and only as of the time when the request was sent.

use alloc::collections::{BTreeMap, VecDeque};
use serde::{Deserialize, Serialize};

use cairn_core_types::id::Address;
use cairn_core_types::message::LogPosition;
use cairn_core_types::time::{Span, Time, UnixMs};

/// How long a status report stays valid.
const STATUS_TTL: Span = Span::from_ms(2_500);
/// A master that has responded to a request from within this time is taken to be running right now.
const FRESH_RESPONSE_AGE: Span = Span::from_ms(400);
/// A response is accepted for this long after its request.
const REQUEST_TTL: Span = Span::from_ms(10_000);

/// A master's status report.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(Default))]
pub(super) struct PeerStatus {
    /// Its current term, and the term and index of its last record.
    pub(super) term: u64,
    pub(super) end: (u64, u64),
    /// The last position that it knows to be committed.
    pub(super) commit_position: Option<LogPosition>,
    /// When its log was last accepted with `--accept-backup`.
    pub(super) accepted_backup_at: Option<UnixMs>,
    /// Whether its state has been confirmed since it started, so that it may vote freely.
    pub(super) is_state_current: bool,
    /// Whether another master, or most chunkservers, know of a committed record that it lacks.
    pub(super) lacks_committed: bool,
    /// The number of chunkservers in its catalog, and how many of them have reported their last known leader
    /// to it.
    pub(super) servers: u32,
    pub(super) server_reports: u32,
    /// Whether it, or the leader that it follows, is serving clients.
    pub(super) serves: bool,
    /// Whether its disk is full.
    pub(super) full: bool,
    /// Whether it is the leader or is in contact with one.
    pub(super) has_leader: bool,
    /// The id and term of a leader that lacks a record which this master knows to be committed.
    pub(super) diverged_from: Option<(u64, u64)>,
    /// By how much it advances the term in a startup quorum check, and whether it has done so in the current
    /// one.
    pub(super) term_jump: u64,
    pub(super) has_jumped_term: bool,
    /// The sender's clock, if it requests the receiver's status.
    pub(super) requested_at: Option<Time>,
    /// In a response: the `requested_at` value of the request.
    pub(super) responds_to: Option<Time>,
}

#[derive(Clone, Debug, Hash)]
struct Received {
    at: Time,
    address: Address,
    status: PeerStatus,
    last_response: Option<(Time, PeerStatus)>,
}

/// The times of the status requests that this process sent recently.
///
/// A peer that was frozen also responds to the requests of this master's earlier processes. Their clocks are
/// unrelated to this one, so such a response could pass for recent long into the future.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct StatusRequests(VecDeque<Time>);

impl StatusRequests {
    pub(super) fn on_sent(&mut self, now: Time) {
        while self.0.pop_front_if(|sent| now >= *sent + REQUEST_TTL).is_some() {}
        self.0.push_back(now);
    }

    /// Turns a response to an unknown request into a plain report.
    pub(super) fn verify(&self, status: PeerStatus) -> PeerStatus {
        PeerStatus {
            responds_to: status.responds_to.filter(|requested_at| self.0.contains(requested_at)),
            ..status
        }
    }
}

/// The latest status report of each other master.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PeerStatuses(BTreeMap<u64, Received>);

impl PeerStatuses {
    /// Stores a master's status report.
    pub(super) fn record(&mut self, now: Time, master: u64, address: Address, status: PeerStatus) {
        self.0.retain(|_, received| now < received.at + STATUS_TTL);
        let known = self.0.remove(&master).and_then(|received| received.last_response);
        // Ignore a response that is older than the one already stored.
        let response_to = status
            .responds_to
            .filter(|requested_at| known.as_ref().is_none_or(|(last, _)| requested_at >= last));
        let last_response = response_to.map(|requested_at| (requested_at, status.clone())).or(known);
        self.0.insert(master, Received { at: now, address, status, last_response });
    }

    /// Returns the recently received reports, with their senders. A report may have been delayed, but its
    /// commit position remains true.
    pub(super) fn recent(&self, now: Time) -> impl Iterator<Item = (u64, &Address, &PeerStatus)> {
        let is_new = move |(_, received): &(&u64, &Received)| now < received.at + STATUS_TTL;
        self.0.iter().filter(is_new).map(|(master, received)| (*master, &received.address, &received.status))
    }

    pub(super) fn has_just_responded(&self, now: Time, master: u64) -> bool {
        let response = self.0.get(&master).and_then(|received| received.last_response.as_ref());
        response.is_some_and(|(requested_at, _)| now < *requested_at + FRESH_RESPONSE_AGE)
    }

    /// Returns the masters that are alive: those that responded to a recent request.
    pub(super) fn alive(&self, now: Time) -> impl Iterator<Item = (u64, &PeerStatus)> {
        self.0.iter().filter_map(move |(master, received)| {
            let (requested_at, status) = received.last_response.as_ref()?;
            (now < *requested_at + STATUS_TTL).then_some((*master, status))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_to_an_earlier_process_does_not_hide_later_ones() {
        let at = |seconds: u64| Time(seconds * 1_000_000_000);
        let mut requests = StatusRequests::default();
        let mut statuses = PeerStatuses::default();
        requests.on_sent(at(1));
        for (requested_at, has_leader) in [(at(86_400), true), (at(1), false)] {
            let status = PeerStatus { responds_to: Some(requested_at), has_leader, ..PeerStatus::default() };
            statuses.record(at(2), 2, Address::new("m2"), requests.verify(status));
        }
        assert!(statuses.alive(at(2)).map(|(_, status)| status.has_leader).eq([false]));
        assert_eq!(statuses.alive(at(60)).count(), 0);
        requests.on_sent(at(60));
        assert_eq!(requests.0, [at(60)], "expired requests are removed");
    }

    #[test]
    fn only_a_response_to_a_recent_request_proves_a_master_alive() {
        let at = |seconds: u64| Time(seconds * 1_000_000_000);
        let received = |end, responds_to| PeerStatus {
            term: 1,
            end: (1, end),
            is_state_current: true,
            term_jump: 1,
            responds_to,
            ..PeerStatus::default()
        };
        let mut peer_statuses = PeerStatuses::default();
        let alive = |peer_statuses: &PeerStatuses, now| {
            peer_statuses.alive(now).map(|(_, status)| status.end.1).collect::<alloc::vec::Vec<_>>()
        };
        peer_statuses.record(at(10), 2, Address::new("m2"), received(5, None));
        assert!(
            alive(&peer_statuses, at(10)).is_empty(),
            "an unrequested report may have been sent long ago"
        );
        peer_statuses.record(at(10), 2, Address::new("m2"), received(7, Some(at(9))));
        peer_statuses.record(at(10), 2, Address::new("m2"), received(6, Some(at(8))));
        peer_statuses.record(at(11), 2, Address::new("m2"), received(3, None));
        assert_eq!(
            (alive(&peer_statuses, at(11)), peer_statuses.recent(at(11)).count()),
            (alloc::vec![7], 1)
        );
        assert_eq!((alive(&peer_statuses, at(12)), peer_statuses.recent(at(12)).count()), (alloc::vec![], 1));
        peer_statuses.record(at(20), 3, Address::new("m3"), received(3, None));
        assert_eq!(peer_statuses.0.len(), 1, "expired reports are removed");
    }
}
