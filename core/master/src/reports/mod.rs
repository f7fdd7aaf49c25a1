//! Fetches block reports page by page, so that the leader decides how much of that work it receives.
//!
//! A chunkserver announces each report, and the servers with announced reports take turns. See
//! `docs/internals/block-reports.md`.

pub(super) mod hint_expiry;
pub(super) mod hint_feed;
pub(super) mod hint_receiver;
pub(super) mod lookups;
pub(super) mod queue;

use alloc::collections::{BTreeMap, VecDeque};

use crate::cluster::Cluster;
use crate::context::outbox::Outbox;
use crate::context::timers::Timers;
use crate::locations::Locations;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{END_OF_REPORT, ToServer};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The maximum number of outstanding page requests. Several are needed to hide the round trip.
pub(crate) const MAX_PAGES_IN_FLIGHT: Limit<usize> = Limit::new("reports.pages_in_flight", 8, 1);
/// An older request no longer counts towards that limit, so that stalled chunkservers cannot hold up the
/// others.
pub(crate) const PAGE_TIMEOUT: Span = Span::from_ms(250);

/// A report that is being fetched.
#[derive(Clone, Copy, Debug, Hash)]
struct Fetch {
    report: u64,
    /// The report has covered the chunk ids below this one.
    next: ChunkId,
    awaits_page: bool,
    /// Whether the chunkserver has announced another report in the meantime.
    has_successor: bool,
}

/// The block reports that the leader is fetching.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ReportFetches {
    fetches: BTreeMap<ServerId, Fetch>,
    /// The servers that wait for their next page request.
    turns: VecDeque<ServerId>,
    /// When each outstanding request stops counting towards the limit.
    in_flight: Timers<ServerId>,
}

impl ReportFetches {
    pub(crate) fn len(&self) -> usize {
        self.fetches.len()
    }

    /// Handles a chunkserver's announcement that it has checked its disks.
    pub(crate) fn on_report_ready(&mut self, locations: &mut Locations, server: ServerId) {
        if let Some(fetch) = self.fetches.get_mut(&server) {
            fetch.has_successor = true;
            return;
        }
        let report = locations.begin_paged_report(server);
        self.fetches
            .insert(server, Fetch { report, next: ChunkId::MIN, awaits_page: false, has_successor: false });
        self.turns.push_back(server);
    }

    /// Handles a response that covers the chunk ids up to `last`. Returns whether it completes a report.
    pub(crate) fn on_page(
        &mut self,
        locations: &mut Locations,
        server: ServerId,
        report: u64,
        last: ChunkId,
    ) -> bool {
        let is_awaited =
            |fetch: &&mut Fetch| fetch.awaits_page && fetch.report == report && fetch.next <= last;
        let Some(fetch) = self.fetches.get_mut(&server).filter(is_awaited) else { return false };
        self.in_flight.remove(server);
        locations.confirm_hints(server, last);
        if last != END_OF_REPORT {
            fetch.next = ChunkId(last.0 + 1);
            fetch.awaits_page = false;
            self.turns.push_back(server);
            return false;
        }
        locations.finish_paged_report(server);
        if self.fetches.remove(&server).is_some_and(|fetch| fetch.has_successor) {
            self.on_report_ready(locations, server);
        }
        true
    }

    /// Abandons a server's report, because its session has ended or its replicas no longer count.
    pub(crate) fn abandon(&mut self, server: ServerId) {
        if self.fetches.remove(&server).is_some() {
            self.turns.retain(|other| *other != server);
            self.in_flight.remove(server);
        }
    }

    /// Returns when the next page can be requested, if a server waits for its turn.
    pub(crate) fn next_wake(&self) -> Option<Time> {
        self.turns.front()?;
        if self.in_flight.len() < MAX_PAGES_IN_FLIGHT.get() {
            Some(Time::ZERO)
        } else {
            self.in_flight.earliest()
        }
    }

    /// Requests pages up to the limit.
    pub(crate) fn request_pages(&mut self, now: Time, cluster: &Cluster, out: &mut Outbox) {
        while self.next_wake().is_some_and(|at| at <= now) {
            if self.in_flight.len() >= MAX_PAGES_IN_FLIGHT.get() {
                reached!("reports.page_late");
                let late = self.in_flight.due(|at| at <= now).next();
                late.into_iter().for_each(|server| self.in_flight.remove(server));
            }
            let Some(server) = self.turns.pop_front() else { return };
            let Some(fetch) = self.fetches.get_mut(&server) else { continue };
            fetch.awaits_page = true;
            self.in_flight.set(server, now + PAGE_TIMEOUT);
            let ranges = cluster.locations.known_ranges(server, fetch.next);
            cluster.servers.send(
                server,
                ToServer::RequestPage { report: fetch.report, first: fetch.next, ranges },
                out,
            );
        }
    }
}
