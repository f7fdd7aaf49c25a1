//! Checks that the master counts only replicas that their servers have reported, and bases drops only on
//! reports from current sessions (invariant 35).
//!
//! The checker independently rebuilds what the master may know, from the messages alone: each server's latest
//! report on each of its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, Peer, ServerId, VolumeId};
use cairn_core::master::Master;
use cairn_core::message::{
    DropReason, FromServer, Message, ReplicaReport, ReplicaState, SealedChunk, ToServer,
};

use super::registered::Registered;
use super::{stripes, placement};
use crate::cluster::{Cluster, lock};
use crate::masters::is_master;
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "beliefs";

/// The cluster and the name of the master to inspect.
type Look<'a> = (&'a Cluster, &'a str);

/// A server's latest report on a replica.
#[derive(Clone, Copy, Debug)]
struct Word {
    report: ReplicaReport,
    /// The first block report that retracts this report by omitting the replica.
    binds_from: u64,
    /// Whether it was reported in the current session.
    present: bool,
}

impl Word {
    fn is_good(&self, sealed: &SealedChunk) -> bool {
        let r = &self.report;
        r.state == ReplicaState::Sealed
            && (r.version, r.length, r.crc) == (sealed.version, sealed.length, sealed.crc)
    }
}

/// The reports of one server.
#[derive(Debug, Default)]
struct Said {
    words: BTreeMap<(ChunkId, VolumeId), Word>,
    /// The number of the latest block report, and the last chunk that it has covered.
    report: u64,
    upto: Option<ChunkId>,
    /// Replicas that the server was told to drop. Its reports on them are ignored until it responds.
    leaving: BTreeSet<ChunkId>,
}

impl Said {
    fn begin_session(&mut self, volumes: &[VolumeId]) {
        self.words.retain(|(_, volume), _| volumes.contains(volume));
        for word in self.words.values_mut() {
            (word.binds_from, word.present) = (0, false);
        }
        (self.report, self.upto) = (0, None);
        self.leaving.clear();
    }

    fn say(&mut self, report: ReplicaReport, binds_from: u64) {
        if !self.leaving.contains(&report.chunk) {
            let known = self.words.get(&(report.chunk, report.volume)).map_or(0, |word| word.binds_from);
            let word = Word { report, binds_from: known.max(binds_from), present: true };
            self.words.insert((report.chunk, report.volume), word);
        }
    }

    fn take_back(&mut self, chunk: ChunkId, which: impl Fn(&ReplicaReport) -> bool) {
        self.words.retain(|(other, _), word| *other != chunk || !which(&word.report));
    }

    /// Handles one part of a block report. Returns the chunks whose replicas it omits.
    fn report_part(&mut self, number: u64, replicas: &[ReplicaReport], last: bool) -> Vec<ChunkId> {
        if self.report != number {
            (self.report, self.upto) = (number, None);
        }
        let upto = if last { ChunkId(u64::MAX) } else { replicas.last().map_or(ChunkId(0), |r| r.chunk) };
        let named: BTreeSet<(ChunkId, VolumeId)> = replicas.iter().map(|r| (r.chunk, r.volume)).collect();
        let (upto_before, mut left_out) = (self.upto, Vec::new());
        self.words.retain(|place, word| {
            let compared = upto_before.is_none_or(|before| place.0 > before) && place.0 <= upto;
            let stays = !compared || named.contains(place) || word.binds_from > number;
            if !stays {
                left_out.push(place.0);
            }
            stays
        });
        self.upto = Some(upto.max(upto_before.unwrap_or_default()));
        replicas.iter().for_each(|report| self.say(*report, number + 1));
        left_out
    }
}

/// The reports that one master has received.
#[derive(Debug, Default)]
struct Memory {
    registered: Registered,
    said: BTreeMap<ServerId, Said>,
    /// Chunks with new reports since the master was last inspected.
    touched: BTreeSet<ChunkId>,
}

impl Memory {
    fn hear(&mut self, server: ServerId, message: &FromServer) {
        let said = self.said.entry(server).or_default();
        match message {
            FromServer::BlockReport { report, replicas, last } => {
                let left_out = said.report_part(*report, replicas, *last);
                self.touched.extend(left_out);
                self.touched.extend(replicas.iter().map(|r| r.chunk));
            }
            FromServer::ReplicaChanged(report) => {
                self.touched.insert(report.chunk);
                if report.state == ReplicaState::Gone {
                    said.take_back(report.chunk, |_| true);
                } else {
                    said.say(*report, said.report + 2);
                }
            }
            FromServer::DropDone { chunk, version, dropped } => {
                self.touched.insert(*chunk);
                said.leaving.remove(chunk);
                if *dropped {
                    said.take_back(*chunk, |report| report.version <= *version);
                }
            }
            _ => {}
        }
    }

    /// Returns the servers, other than `without`, that have reported a good replica of a chunk.
    fn vouching(&self, sealed: &SealedChunk, without: Option<ServerId>, presently: bool) -> Vec<ServerId> {
        let range = (sealed.chunk, VolumeId(0))..=(sealed.chunk, VolumeId(u64::MAX));
        let vouches = |said: &Said| {
            said.words.range(range.clone()).any(|(_, w)| w.is_good(sealed) && (w.present || !presently))
        };
        self.said
            .iter()
            .filter(|(server, said)| Some(**server) != without && vouches(said))
            .map(|(server, _)| *server)
            .collect()
    }

    /// Handles an order of the master. If the order is wrong, returns the responsible checker's name and the
    /// violation.
    fn order(&mut self, look: &Look<'_>, to: &Peer, order: &ToServer) -> Option<(&'static str, String)> {
        let server = self.registered.at(to)?;
        let ToServer::Drop { chunk, volume, reason, .. } = order else { return None };
        let wrong = match reason {
            DropReason::Stale | DropReason::Excess => self.judge_drop(look, server, *chunk, *reason),
            DropReason::Reclaimed | DropReason::SpaceNeeded | DropReason::Unknown => None,
        };
        let said = self.said.entry(server).or_default();
        said.words.remove(&(*chunk, *volume));
        said.leaving.insert(*chunk);
        self.touched.insert(*chunk);
        wrong
    }

    fn judge_drop(
        &self,
        (cluster, master): &Look<'_>,
        server: ServerId,
        chunk: ChunkId,
        reason: DropReason,
    ) -> Option<(&'static str, String)> {
        let wanted = cluster.master_called(master, |master| {
            let entry = master.catalog().chunk(chunk)?;
            let catalog = master.catalog();
            let group = entry
                .group
                .and_then(|(name, _)| Some(catalog.group(name)?.members(name).collect::<Vec<_>>()));
            let is_needed = |members: &Vec<ChunkId>| {
                members.iter().filter_map(|id| catalog.chunk(*id)).any(|member| member.is_coded())
            };
            let members = group.filter(is_needed).into_iter().flatten().filter_map(|id| catalog.sealed(id));
            Some((entry.sealed(chunk)?, entry.replicas(), members.collect::<Vec<_>>()))
        });
        let (sealed, goal, members) = wanted??;
        let places = |member: &SealedChunk| {
            self.vouching(member, Some(server).filter(|_| member.chunk == chunk), true)
        };
        let places: Vec<Vec<ServerId>> = members.iter().map(places).collect();
        if !stripes::is_whole(&places, &[]) {
            return Some((
                stripes::NAME,
                format!("{server} is told to drop {chunk}, which leaves its stripe on {places:?}"),
            ));
        }
        let others = self.vouching(&sealed, Some(server), true).len();
        if others < usize::from(goal) {
            let text = format!(
                "{server} is told to drop {chunk}, but only {others} of {goal} other replicas \
            were reported in current sessions"
            );
            return Some((NAME, text));
        }
        // A replica that was selected as stale may be good by now.
        if reason == DropReason::Stale && self.vouching(&sealed, None, true).len() == others
            || goal == 1 && !members.is_empty()
        {
            return None;
        }
        let wrong = cluster.master_called(master, |master| placement::bared(master, chunk, server))??;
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
    let (told, seen, found) = (masters.clone(), cluster.clone(), violations.clone());
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if !is_master(from) {
            return;
        }
        let mut masters = lock(&told);
        let memory = masters.of(from);
        if let Some(server) = memory.registered.tell(to, message) {
            let volumes = &memory.registered.sessions[&server].volumes;
            memory.said.entry(server).or_default().begin_session(volumes);
        } else if let Message::ToServer(order) = message
            && let Some((checker, text)) = memory.order(&(&seen, from), to, order)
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
            memory.said.clear();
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
    let (counted, vouching) = (master.good_replicas(chunk), memory.vouching(&sealed, None, false).len());
    (usize::from(counted) > vouching).then(|| {
        format!("the master counts {counted} good replicas of {chunk}, but {vouching} servers report one")
    })
}
