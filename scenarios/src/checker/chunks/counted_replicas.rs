//! Checks that the master counts only replicas that their servers have reported, and bases drops only on
//! reports from current sessions (invariant 35).
//!
//! The checker independently rebuilds what the master may know, from the messages alone: each server's latest
//! report on each of its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, Peer, ServerId, VolumeId};
use cairn_core::master::Master;
use cairn_core::message::{
    DropReason, FromServer, Message, ReplicaReport, ReplicaState, SealedChunk, ToServer,
};

use super::registered::Registered;
use super::{placement, stripes};
use crate::cluster::{Cluster, lock};
use crate::masters::is_master;
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "beliefs";

/// A server's latest report on a replica.
#[derive(Clone, Copy, Debug)]
struct LatestReport {
    report: ReplicaReport,
    /// The first block report that retracts this report by omitting the replica.
    binds_from: u64,
    /// Whether it was reported in the current session.
    present: bool,
}

impl LatestReport {
    fn is_good(&self, sealed: &SealedChunk) -> bool {
        let r = &self.report;
        r.state == ReplicaState::Sealed
            && (r.version, r.length, r.crc) == (sealed.version, sealed.length, sealed.crc)
    }
}

/// The reports of one server.
#[derive(Debug, Default)]
struct ServerReports {
    reports: BTreeMap<(ChunkId, VolumeId), LatestReport>,
    /// The number of the latest block report, and the last chunk that it has covered.
    report: u64,
    upto: Option<ChunkId>,
    /// Replicas that the server was told to drop. Its reports on them are ignored until it responds.
    leaving: BTreeSet<ChunkId>,
}

impl ServerReports {
    fn begin_session(&mut self, volumes: &[VolumeId]) {
        self.reports.retain(|(_, volume), _| volumes.contains(volume));
        for latest in self.reports.values_mut() {
            latest.binds_from = 0;
            latest.present = false;
        }
        self.report = 0;
        self.upto = None;
        self.leaving.clear();
    }

    fn record(&mut self, report: ReplicaReport, binds_from: u64) {
        if !self.leaving.contains(&report.chunk) {
            let known =
                self.reports.get(&(report.chunk, report.volume)).map_or(0, |latest| latest.binds_from);
            let latest = LatestReport { report, binds_from: known.max(binds_from), present: true };
            self.reports.insert((report.chunk, report.volume), latest);
        }
    }

    /// Returns whether the server has reported a good replica; with `presently`, in its current session.
    fn has_good(&self, sealed: &SealedChunk, presently: bool) -> bool {
        let from = self.reports.range((sealed.chunk, VolumeId(0))..);
        let mut own = from.take_while(|((chunk, _), _)| *chunk == sealed.chunk);
        own.any(|(_, latest)| latest.is_good(sealed) && (latest.present || !presently))
    }

    fn retract(&mut self, chunk: ChunkId, which: impl Fn(&ReplicaReport) -> bool) {
        let own = (chunk, VolumeId(0))..=(chunk, VolumeId(u64::MAX));
        self.reports.extract_if(own, |_, latest| which(&latest.report)).for_each(drop);
    }

    /// Handles one part of a block report. Returns the chunks whose replicas it omits.
    fn report_part(&mut self, number: u64, replicas: &[ReplicaReport], last: bool) -> Vec<ChunkId> {
        if self.report != number {
            self.report = number;
            self.upto = None;
        }
        let upto = if last { ChunkId(u64::MAX) } else { replicas.last().map_or(ChunkId(0), |r| r.chunk) };
        let named: BTreeSet<(ChunkId, VolumeId)> = replicas.iter().map(|r| (r.chunk, r.volume)).collect();
        let upto_before = self.upto;
        let mut left_out = Vec::new();
        if upto_before.is_none_or(|before| before < upto) {
            let last_of = |chunk| (chunk, VolumeId(u64::MAX));
            let from = upto_before.map_or(Bound::Unbounded, |before| Bound::Excluded(last_of(before)));
            let omitted = self.reports.extract_if((from, Bound::Included(last_of(upto))), |place, latest| {
                !named.contains(place) && latest.binds_from <= number
            });
            left_out.extend(omitted.map(|((chunk, _), _)| chunk));
        }
        self.upto = Some(upto.max(upto_before.unwrap_or_default()));
        replicas.iter().for_each(|report| self.record(*report, number + 1));
        left_out
    }
}

/// The reports that one master has received.
#[derive(Debug, Default)]
struct Memory {
    registered: Registered,
    reported: BTreeMap<ServerId, ServerReports>,
    /// Chunks with new reports since the master was last inspected.
    touched: BTreeSet<ChunkId>,
}

impl Memory {
    fn hear(&mut self, server: ServerId, message: &FromServer) {
        let reported = self.reported.entry(server).or_default();
        match message {
            FromServer::BlockReport { report, replicas, last } => {
                let left_out = reported.report_part(*report, replicas, *last);
                self.touched.extend(left_out);
                self.touched.extend(replicas.iter().map(|r| r.chunk));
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
                reported.leaving.remove(chunk);
                if *dropped {
                    reported.retract(*chunk, |report| report.version <= *version);
                }
            }
            _ => {}
        }
    }

    /// Returns the servers, other than `without`, that have reported a good replica of a chunk.
    fn reporting(&self, sealed: &SealedChunk, without: Option<ServerId>, presently: bool) -> Vec<ServerId> {
        self.reported
            .iter()
            .filter(|(server, reported)| Some(**server) != without && reported.has_good(sealed, presently))
            .map(|(server, _)| *server)
            .collect()
    }

    /// Handles an order of the master. If the order is wrong, returns the responsible checker's name and the
    /// violation.
    fn order(
        &mut self,
        cluster: &Cluster,
        master: &str,
        to: &Peer,
        order: &ToServer,
    ) -> Option<(&'static str, String)> {
        let server = self.registered.at(to)?;
        let ToServer::Drop { chunk, volume, reason, .. } = order else { return None };
        let wrong = match reason {
            DropReason::Stale | DropReason::Excess => {
                self.check_drop(cluster, master, server, *volume, *chunk)
            }
            DropReason::Reclaimed | DropReason::SpaceNeeded | DropReason::Unknown => None,
        };
        let reported = self.reported.entry(server).or_default();
        reported.reports.remove(&(*chunk, *volume));
        reported.leaving.insert(*chunk);
        self.touched.insert(*chunk);
        wrong
    }

    fn check_drop(
        &self,
        cluster: &Cluster,
        master: &str,
        server: ServerId,
        volume: VolumeId,
        chunk: ChunkId,
    ) -> Option<(&'static str, String)> {
        let wanted = cluster.inspect_master(master, |master| {
            let entry = master.catalog().chunk(chunk)?;
            let catalog = master.catalog();
            let group = entry
                .group
                .and_then(|(name, _)| Some(catalog.group(name)?.members(name).collect::<Vec<_>>()));
            let is_needed = |members: &Vec<ChunkId>| {
                members.iter().filter_map(|id| catalog.chunk(*id)).any(|member| member.is_encoded())
            };
            let members = group.filter(is_needed).into_iter().flatten().filter_map(|id| catalog.sealed(id));
            Some((entry.sealed(chunk)?, entry.replicas(), members.collect::<Vec<_>>()))
        });
        let (sealed, goal, members) = wanted??;
        let places = |member: &SealedChunk| {
            let excluded = (member.chunk == chunk).then_some(server);
            self.reporting(member, excluded, true)
        };
        let places: Vec<Vec<ServerId>> = members.iter().map(places).collect();
        if !stripes::is_whole(&places, &[]) {
            return Some((
                stripes::NAME,
                format!("{server} is told to drop {chunk}, which leaves its stripe on {places:?}"),
            ));
        }
        let others = self.reporting(&sealed, Some(server), true).len();
        if others < usize::from(goal) {
            let text = format!(
                "{server} is told to drop {chunk}, but only {others} of {goal} other replicas \
            were reported in current sessions"
            );
            return Some((NAME, text));
        }
        // Only a good replica counts for its rack. This one may be stale, or gone after an earlier order, even if
        // another volume of its server has a good one.
        let dropped = self.reported.get(&server).and_then(|reported| reported.reports.get(&(chunk, volume)));
        let is_good = dropped.is_some_and(|latest| latest.present && latest.is_good(&sealed));
        if !is_good || goal == 1 && !members.is_empty() {
            return None;
        }
        let wrong = cluster
            .inspect_master(master, |master| placement::empties_rack(master, chunk, server, volume))??;
        Some((placement::NAME, format!("{chunk} is to be dropped from {server}: {wrong}")))
    }
}

/// Tracks the servers' reports and compares them with the master's state.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let masters: Arc<Mutex<PerNode<Memory>>> = Arc::default();
    let heard = masters.clone();
    cluster.world.observe_arrivals(move |to, process, peer, message| {
        if !is_master(to) {
            return;
        }
        let mut masters = lock(&heard);
        let memory = masters.of(to);
        if memory.registered.begins(process) {
            *memory = Memory { registered: std::mem::take(&mut memory.registered), ..Memory::default() };
        }
        if let Some((server, told)) = memory.registered.hear(peer, message) {
            memory.hear(server, told);
        }
    });
    let told = masters.clone();
    let seen = cluster.clone();
    let found = violations.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if !is_master(from) {
            return;
        }
        let mut masters = lock(&told);
        let memory = masters.of(from);
        if let Some(server) = memory.registered.tell(to, message) {
            let volumes = &memory.registered.sessions[&server].volumes;
            memory.reported.entry(server).or_default().begin_session(volumes);
        } else if let Message::ToServer(order) = message
            && let Some((checker, text)) = memory.order(&seen, from, to, order)
        {
            found.add(checker, text);
        }
    });
    let violations = violations.clone();
    cluster.world.observe(move |_, name, master: &Master| {
        let mut masters = lock(&masters);
        let memory = masters.of(name);
        if !master.is_ready() {
            // If it becomes the leader again, it must not rely on earlier reports.
            memory.registered.sessions.clear();
            memory.reported.clear();
        }
        for chunk in std::mem::take(&mut memory.touched) {
            if let Some(text) = compare(memory, master, chunk) {
                violations.add(NAME, text);
            }
        }
    });
}

fn compare(memory: &Memory, master: &Master, chunk: ChunkId) -> Option<String> {
    let sealed = master.catalog().sealed(chunk)?;
    let counted = master.good_replicas(chunk);
    let reporting = memory.reported.values().filter(|reported| reported.has_good(&sealed, false));
    let reporting = reporting.take(counted.into()).count();
    (usize::from(counted) > reporting).then(|| {
        format!("the master counts {counted} good replicas of {chunk}, but {reporting} servers report one")
    })
}
