//! Checks that the master counts only replicas that their servers have reported, and bases drops only on
//! reports from current sessions (invariant 35).
//!
//! The checker independently rebuilds what the master may know, from the messages alone: each server's latest
//! report on each of its replicas. A server that confirms a range by its digest has reported what it held there
//! at that moment. A hint is no report.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::id::{ChunkId, Peer, ServerId, SessionId, VolumeId};
use cairn_core::master::Master;
use cairn_core::message::{
    DropReason, FromServer, Message, ReplicaReport, ReplicaState, SealedChunk, ToServer,
};

use super::registered::Registrations;
use super::{placement, stripes};
use crate::cluster::masters::is_master;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

const NAME: &str = "beliefs";

/// A server's latest report on a replica.
#[derive(Clone, Copy, Debug)]
struct LatestReport {
    report: ReplicaReport,
    /// The first block report that retracts this report by omitting the replica.
    retractable_from: u64,
    /// Whether it was reported in the current session.
    is_in_session: bool,
}

impl LatestReport {
    fn is_good(&self, sealed: &SealedChunk) -> bool {
        let report = &self.report;
        report.state == ReplicaState::Sealed
            && (report.version, report.length, report.crc) == (sealed.version, sealed.length, sealed.crc)
    }
}

/// The reports of one server.
#[derive(Debug, Default)]
struct ServerReports {
    reports: BTreeMap<(ChunkId, VolumeId), LatestReport>,
    /// The number of the latest block report, and the last chunk that it has covered.
    report: u64,
    covered_up_to: Option<ChunkId>,
    /// Replicas that the server was told to drop. Its reports on them are ignored until it responds.
    being_dropped: BTreeSet<ChunkId>,
    session: SessionId,
    /// The first chunk of the latest page request.
    requested_from: ChunkId,
}

/// What chunkservers held when they sent the pages of their first reports, which can confirm hints.
#[derive(Debug, Default)]
struct Holdings {
    sessions: BTreeMap<String, SessionId>,
    /// By the session and the last chunk of the page.
    at_page: BTreeMap<(SessionId, ChunkId), Vec<ReplicaReport>>,
}

impl Holdings {
    fn on_page_sent(&mut self, cluster: &Cluster, server: &str, last: ChunkId) {
        let report = |ReplicaView { chunk, volume, version, ready, crc, state, .. }| ReplicaReport {
            chunk,
            volume,
            version,
            length: ready,
            crc,
            state,
        };
        let held = cluster.world.inspect(server, |machine: &Chunkserver| {
            machine.replicas().take_while(|replica| replica.chunk <= last).map(report).collect()
        });
        if let Some((session, held)) = self.sessions.get(server).zip(held) {
            self.at_page.insert((*session, last), held);
        }
    }
}

impl ServerReports {
    fn begin_session(&mut self, volumes: &[VolumeId]) {
        self.reports.retain(|(_, volume), _| volumes.contains(volume));
        for latest in self.reports.values_mut() {
            latest.retractable_from = 0;
            latest.is_in_session = false;
        }
        self.report = 0;
        self.covered_up_to = None;
        self.being_dropped.clear();
    }

    fn record(&mut self, report: ReplicaReport, retractable_from: u64) {
        if !self.being_dropped.contains(&report.chunk) {
            let known =
                self.reports.get(&(report.chunk, report.volume)).map_or(0, |latest| latest.retractable_from);
            let latest =
                LatestReport { report, retractable_from: known.max(retractable_from), is_in_session: true };
            self.reports.insert((report.chunk, report.volume), latest);
        }
    }

    /// Returns whether the server has reported a good replica; with `only_in_session`, in its current
    /// session.
    fn has_good(&self, sealed: &SealedChunk, only_in_session: bool) -> bool {
        let reports = self.reports.range((sealed.chunk, VolumeId(0))..);
        let mut chunk_reports = reports.take_while(|((chunk, _), _)| *chunk == sealed.chunk);
        chunk_reports.any(|(_, latest)| latest.is_good(sealed) && (latest.is_in_session || !only_in_session))
    }

    fn retract(&mut self, chunk: ChunkId, is_retracted: impl Fn(&ReplicaReport) -> bool) {
        let chunk_keys = (chunk, VolumeId(0))..=(chunk, VolumeId(u64::MAX));
        self.reports.extract_if(chunk_keys, |_, latest| is_retracted(&latest.report)).for_each(drop);
    }

    /// Handles a page that the master has fetched. It supersedes all earlier reports in its range. Returns
    /// the chunks that it lists or omits.
    fn report_range(&mut self, ids: RangeInclusive<ChunkId>, replicas: &[ReplicaReport]) -> Vec<ChunkId> {
        let keys = (*ids.start(), VolumeId(0))..=(*ids.end(), VolumeId(u64::MAX));
        let mut chunks: Vec<ChunkId> =
            self.reports.extract_if(keys, |_, _| true).map(|((chunk, _), _)| chunk).collect();
        replicas.iter().for_each(|report| self.record(*report, 0));
        chunks.extend(replicas.iter().map(|replica| replica.chunk));
        chunks
    }

    /// Handles one part of a block report. Returns the chunks whose replicas it omits.
    fn report_part(&mut self, number: u64, replicas: &[ReplicaReport], last: bool) -> Vec<ChunkId> {
        if self.report != number {
            self.report = number;
            self.covered_up_to = None;
        }
        let covered_up_to = if last {
            ChunkId(u64::MAX)
        } else {
            replicas.last().map_or(ChunkId(0), |replica| replica.chunk)
        };
        let listed: BTreeSet<(ChunkId, VolumeId)> =
            replicas.iter().map(|replica| (replica.chunk, replica.volume)).collect();
        let covered_before = self.covered_up_to;
        let mut omitted_chunks = Vec::new();
        if covered_before.is_none_or(|before| before < covered_up_to) {
            let last_key_of = |chunk| (chunk, VolumeId(u64::MAX));
            let from = covered_before.map_or(Bound::Unbounded, |before| Bound::Excluded(last_key_of(before)));
            let omitted = self
                .reports
                .extract_if((from, Bound::Included(last_key_of(covered_up_to))), |key, latest| {
                    !listed.contains(key) && latest.retractable_from <= number
                });
            omitted_chunks.extend(omitted.map(|((chunk, _), _)| chunk));
        }
        self.covered_up_to = Some(covered_up_to.max(covered_before.unwrap_or_default()));
        replicas.iter().for_each(|report| self.record(*report, number + 1));
        omitted_chunks
    }
}

/// The reports that one master has received.
#[derive(Debug, Default)]
struct State {
    registered: Registrations,
    reported: BTreeMap<ServerId, ServerReports>,
    /// Chunks with new reports since the master was last inspected.
    touched: BTreeSet<ChunkId>,
    /// Whether any chunk may have changed, because hints may have begun to count.
    are_all_touched: bool,
}

impl State {
    fn on_report(&mut self, server: ServerId, message: &FromServer, holdings: &mut Holdings) {
        let reported = self.reported.entry(server).or_default();
        match message {
            FromServer::BlockReport { report, replicas, last } => {
                let omitted_chunks = reported.report_part(*report, replicas, *last);
                self.touched.extend(omitted_chunks);
                self.touched.extend(replicas.iter().map(|replica| replica.chunk));
            }
            FromServer::ReportPage { report, first, last, replicas } => {
                reported.report = *report;
                if *report == 1
                    && let Some(held) = holdings.at_page.remove(&(reported.session, *last))
                {
                    let matched = reported.requested_from..first.unwrap_or(ChunkId::MAX);
                    for replica in held.into_iter().filter(|replica| matched.contains(&replica.chunk)) {
                        reported.record(replica, 0);
                    }
                    self.are_all_touched = true;
                }
                if let Some(first) = first {
                    self.touched.extend(reported.report_range(*first..=*last, replicas));
                }
            }
            FromServer::ReplicaChanged(report) => {
                self.touched.insert(report.chunk);
                if report.state == ReplicaState::Gone {
                    reported.retract(report.chunk, |_| true);
                } else {
                    reported.record(*report, reported.report + 2);
                }
            }
            FromServer::DropDone { chunk, version, dropped } => {
                self.touched.insert(*chunk);
                reported.being_dropped.remove(chunk);
                if *dropped {
                    reported.retract(*chunk, |report| report.version <= *version);
                }
            }
            _ => {}
        }
    }

    /// Returns the servers, other than `excluded_server`, that have reported a good replica of a chunk.
    fn servers_with_good_replica(
        &self,
        sealed: &SealedChunk,
        excluded_server: Option<ServerId>,
        only_in_session: bool,
    ) -> Vec<ServerId> {
        self.reported
            .iter()
            .filter(|(server, reported)| {
                Some(**server) != excluded_server && reported.has_good(sealed, only_in_session)
            })
            .map(|(server, _)| *server)
            .collect()
    }

    /// Handles an order of the master. If the order is wrong, returns the responsible checker's name and the
    /// violation.
    fn on_order(
        &mut self,
        cluster: &Cluster,
        master: &str,
        to: &Peer,
        order: &ToServer,
    ) -> Option<(&'static str, String)> {
        let server = self.registered.server_at(to)?;
        if let ToServer::RequestPage { first, .. } = order {
            self.reported.entry(server).or_default().requested_from = *first;
        }
        let ToServer::Drop { chunk, volume, reason, .. } = order else { return None };
        let violation = match reason {
            DropReason::Stale | DropReason::Excess => {
                self.check_drop(cluster, master, server, *volume, *chunk)
            }
            DropReason::Reclaimed | DropReason::SpaceNeeded | DropReason::Unknown => None,
        };
        let reported = self.reported.entry(server).or_default();
        reported.reports.remove(&(*chunk, *volume));
        reported.being_dropped.insert(*chunk);
        self.touched.insert(*chunk);
        violation
    }

    fn check_drop(
        &self,
        cluster: &Cluster,
        master: &str,
        server: ServerId,
        volume: VolumeId,
        chunk: ChunkId,
    ) -> Option<(&'static str, String)> {
        let chunk_state = cluster.inspect_master(master, |master| {
            let entry = master.catalog().chunk(chunk)?;
            let catalog = master.catalog();
            let group = entry
                .group
                .and_then(|(name, _)| Some(catalog.group(name)?.members(name).collect::<Vec<_>>()));
            let is_needed = |shards: &Vec<ChunkId>| {
                shards.iter().filter_map(|id| catalog.chunk(*id)).any(|shard| shard.is_encoded())
            };
            let shards = group.filter(is_needed).into_iter().flatten().filter_map(|id| catalog.sealed(id));
            Some((entry.sealed(chunk)?, entry.replicas(), shards.collect::<Vec<_>>()))
        });
        let (sealed, target, shards) = chunk_state??;
        let holders = |shard: &SealedChunk| {
            let excluded = (shard.chunk == chunk).then_some(server);
            self.servers_with_good_replica(shard, excluded, true)
        };
        let holders: Vec<Vec<ServerId>> = shards.iter().map(holders).collect();
        if !stripes::has_distinct_servers(&holders, &[]) {
            return Some((
                stripes::NAME,
                format!("{server} is told to drop {chunk}, which leaves its stripe on {holders:?}"),
            ));
        }
        let other_replicas = self.servers_with_good_replica(&sealed, Some(server), true).len();
        if other_replicas < usize::from(target) {
            let text = format!(
                "{server} is told to drop {chunk}, but only {other_replicas} of {target} other replicas \
            were reported in current sessions"
            );
            return Some((NAME, text));
        }
        // Only a good replica counts for its rack. This one may be stale, or gone after an earlier order,
        // even if another volume of its server has a good one.
        let dropped_replica =
            self.reported.get(&server).and_then(|reported| reported.reports.get(&(chunk, volume)));
        let is_good = dropped_replica.is_some_and(|latest| latest.is_in_session && latest.is_good(&sealed));
        if !is_good || target == 1 && !shards.is_empty() {
            return None;
        }
        let violation = cluster
            .inspect_master(master, |master| placement::empties_rack(master, chunk, server, volume))??;
        Some((placement::NAME, format!("{chunk} is to be dropped from {server}: {violation}")))
    }
}

/// Tracks the servers' reports and compares them with the master's state.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let masters: Arc<Mutex<PerNode<State>>> = Arc::default();
    let holdings: Arc<Mutex<Holdings>> = Arc::default();
    let masters_handle = masters.clone();
    let holdings_handle = holdings.clone();
    cluster.world.observe_arrivals(move |to, process, peer, message| {
        if !is_master(to) {
            if let Message::ToServer(ToServer::Registered { session, .. }) = message {
                lock(&holdings_handle).sessions.insert(to.into(), *session);
            }
            return;
        }
        let mut masters = lock(&masters_handle);
        let state = masters.of(to);
        if state.registered.reset_if_new_process(process) {
            *state = State { registered: std::mem::take(&mut state.registered), ..State::default() };
        }
        if let Some((server, report)) = state.registered.on_arrival(peer, message) {
            state.on_report(server, report, &mut lock(&holdings_handle));
        }
    });
    let masters_handle = masters.clone();
    let cluster_handle = cluster.clone();
    let violations_handle = violations.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if !is_master(from) {
            if let Message::FromServer(FromServer::ReportPage { report: 1, last, .. }) = message {
                lock(&holdings).on_page_sent(&cluster_handle, from, *last);
            }
            return;
        }
        let mut masters = lock(&masters_handle);
        let state = masters.of(from);
        if let Some(server) = state.registered.on_send(to, message)
            && let Message::ToServer(ToServer::Registered { session, .. }) = message
        {
            let volumes = &state.registered.sessions[&server].volumes;
            let reported = state.reported.entry(server).or_default();
            reported.begin_session(volumes);
            reported.session = *session;
            state.are_all_touched = true;
        } else if let Message::ToServer(order) = message
            && let Some((checker, text)) = state.on_order(&cluster_handle, from, to, order)
        {
            violations_handle.add(checker, text);
        }
    });
    let violations = violations.clone();
    cluster.world.observe(move |_, name, master: &Master| {
        let mut masters = lock(&masters);
        let state = masters.of(name);
        if !master.is_ready() {
            // If it becomes the leader again, it must not rely on earlier reports.
            state.registered.sessions.clear();
            state.reported.clear();
        }
        if std::mem::take(&mut state.are_all_touched) && master.catalog().was_ever_replicated() {
            state.touched.extend(master.catalog().chunks_after(None).map(|(chunk, _)| chunk));
        }
        for chunk in std::mem::take(&mut state.touched) {
            if let Some(text) = compare(state, master, chunk) {
                violations.add(NAME, text);
            }
        }
    });
}

fn compare(state: &State, master: &Master, chunk: ChunkId) -> Option<String> {
    let sealed = master.catalog().sealed(chunk)?;
    let counted = master.good_replicas(chunk);
    let reporting = state.reported.values().filter(|reported| reported.has_good(&sealed, false));
    let reporting = reporting.take(counted.into()).count();
    (usize::from(counted) > reporting).then(|| {
        format!("the master counts {counted} good replicas of {chunk}, but {reporting} servers report one")
    })
}
