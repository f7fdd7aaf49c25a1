//! Checks throughout a run that the leader's status, `fsck` and metrics agree, and that they claim no
//! replicas that the disks lack (invariant 93). It only observes, so it does not change a run.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::config::ms;
use cairn_core::health::{HEALTH_METRIC, are_dead_servers_dispensable, health, is_settled};
use cairn_core::id::ChunkId;
use cairn_core::master::catalog::{Chunk, OpenChunk, Owner};
use cairn_core::master::{Background, Master};
use cairn_core::message::{ClusterStatus, Finding, Problem, ServerStatus, StorageClass};
use cairn_core::time::{Span, Time};
use runtime_sim::NodeState;

use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, may_affect};
use crate::violation::Violations;

const NAME: &str = "live-status";

/// The number of samples in each `dead_after_ms`.
const SAMPLE_RATE: u64 = 2;
/// The indexes may trail `fsck` for a few steps.
const INDEX_LAG_SAMPLES: u32 = 3;
/// The leader cannot know of a loss before a server reports it or is declared dead.
const KNOWLEDGE_LAG_SAMPLES: u32 = 3 * SAMPLE_RATE as u32;

pub fn watch(cluster: &Cluster, violations: &Violations) {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut terms = PerNode::<Term>::default();
    cluster.world.observe::<Master>(move |_, name, master| {
        let leader = Background(master);
        let term = terms.of(name);
        if term.since != leader.serving_since() {
            *term = Term { since: leader.serving_since(), ..Term::default() };
        }
        if term.since.is_some() && leader.now() >= term.next_sample && leader.is_indexed() {
            term.next_sample = leader.now() + Span(ms(leader.config().dead_after_ms).0 / SAMPLE_RATE);
            violations.add_err(NAME, term.check(&cluster_handle, master));
        }
    });
}

/// The checker's state for one period in which a master leads.
#[derive(Default)]
struct Term {
    since: Option<Time>,
    next_sample: Time,
    /// The number of consecutive samples in which the counts differed from `fsck`.
    disagreements: u32,
    /// The same for each chunk with more claimed replicas than the disks have.
    overstatements: BTreeMap<ChunkId, u32>,
    /// The servers on which each open chunk has had a file.
    written_to: BTreeMap<ChunkId, BTreeSet<String>>,
}

/// What the leader claims at one moment, and the chunks on each server's disks.
struct Sample<'a> {
    cluster: &'a Cluster,
    status: ClusterStatus,
    findings: Vec<Finding>,
    disks: BTreeMap<String, BTreeSet<ChunkId>>,
}

impl Term {
    fn check(&mut self, cluster: &Cluster, master: &Master) -> Result<(), String> {
        let leader = Background(master);
        let status = leader.status();
        check_metrics(leader, &status)?;
        if status.starting {
            return Ok(());
        }
        let disks =
            cluster.all_server_names().into_iter().map(|name| (name.clone(), cluster.chunks_on(&name)));
        let sample = Sample { cluster, status, findings: leader.findings(), disks: disks.collect() };
        let agreement = sample.check_counts(master);
        self.disagreements = if agreement.is_ok() { 0 } else { self.disagreements + 1 };
        if self.disagreements >= INDEX_LAG_SAMPLES {
            return agreement;
        }
        self.check_disks(&sample, master)
    }

    fn check_disks(&mut self, sample: &Sample<'_>, master: &Master) -> Result<(), String> {
        let earlier = std::mem::take(&mut self.overstatements);
        self.written_to.retain(|chunk, _| master.catalog().open_chunk(*chunk).is_some());
        for (chunk, entry) in master.catalog().chunks_after(None) {
            let claimed = sample.claimed_replicas(chunk, &entry);
            let stored = match entry.open() {
                Some(open) => {
                    sample.check_dead_replicas(master, chunk, &entry, open)?;
                    let written_to = self.written_to.entry(chunk).or_default();
                    let holders = sample.disks.iter().filter(|(_, chunks)| chunks.contains(&chunk));
                    written_to.extend(holders.map(|(name, _)| name.clone()));
                    let granted = open.members.iter().filter_map(|member| {
                        sample.status.servers.iter().find(|server| server.server == member.server)
                    });
                    // A replica has no file before its first write.
                    let is_unwritten = |server: &ServerStatus| !written_to.contains(&*server.address.0);
                    granted.filter(|server| is_unwritten(server) || sample.has(server, chunk)).count()
                }
                None if entry.sealed(chunk).is_some_and(|sealed| sealed.length == 0) => continue,
                None => sample.status.servers.iter().filter(|server| sample.has(server, chunk)).count(),
            };
            if stored >= claimed {
                continue;
            }
            let samples = earlier.get(&chunk).map_or(1, |samples| samples + 1);
            self.overstatements.insert(chunk, samples);
            let is_hidden_loss = |name: &String| {
                sample
                    .cluster
                    .was_damaged(name, |damage| !damage.path.is_empty() && may_affect(&damage.path, chunk))
            };
            if samples > KNOWLEDGE_LAG_SAMPLES
                && !sample
                    .cluster
                    .servers_given(chunk)
                    .iter()
                    .filter(|name| sample.disks.contains_key(*name))
                    .any(is_hidden_loss)
            {
                return Err(format!(
                    "the leader claims {claimed} replicas of {chunk}, but running servers have {stored}"
                ));
            }
        }
        Ok(())
    }
}

impl Sample<'_> {
    /// Whether a running server has a file of the chunk, or the status admits that it does not know.
    fn has(&self, server: &ServerStatus, chunk: ChunkId) -> bool {
        let name = &*server.address.0;
        let is_running = || matches!(self.cluster.world.state(name), NodeState::Up | NodeState::Paused);
        server.live
            && (!server.connected
                || !server.reported
                || self.disks.get(name).is_some_and(|chunks| chunks.contains(&chunk)) && is_running())
    }

    fn claims_full_replication(&self) -> bool {
        let has_dead_server = self.status.servers.iter().any(|server| !server.live);
        is_settled(&self.status) || has_dead_server && are_dead_servers_dispensable(&self.status)
    }

    /// The number of replicas that an operator who reads the status and `fsck` would count on.
    fn claimed_replicas(&self, chunk: ChunkId, entry: &Chunk) -> usize {
        // An upload does not wait for servers that were unavailable when its chunk was opened.
        let target = match (entry.owner, entry.open()) {
            (Owner::Upload(_), Some(open)) => open.members.len(),
            _ => entry.replicas().into(),
        };
        match self.findings.iter().find(|finding| finding.chunk == chunk) {
            Some(finding)
                if lacks_replicas(finding) && !is_scratch(finding) && self.claims_full_replication() =>
            {
                target
            }
            Some(finding) => finding.good.into(),
            None => target,
        }
    }

    /// No delay excuses counting a server that the same status shows as dead.
    fn check_dead_replicas(
        &self,
        master: &Master,
        chunk: ChunkId,
        entry: &Chunk,
        open: &OpenChunk,
    ) -> Result<(), String> {
        let is_live = |id| self.status.servers.iter().any(|server| server.server == id && server.live);
        let live = open.members.iter().filter(|member| is_live(member.server)).count();
        let claimed = self.claimed_replicas(chunk, entry);
        if claimed > live {
            return Err(format!(
                "the leader claims {claimed} replicas of the open {chunk}, but {live} are live"
            ));
        }
        let is_log = matches!(entry.owner, Owner::File(_)) && !entry.is_partially_referenced;
        let is_listed =
            self.findings.iter().any(|found| found.chunk == chunk && found.problem == Problem::Missing);
        let may_be_sealed = master.proposed_seals().any(|(sealed, _)| sealed == chunk)
            || master.catalog().predates_accepted_backup(chunk);
        if is_log && open.members.len() - live >= open.quorum.into() && !is_listed && !may_be_sealed {
            return Err(format!(
                "a write quorum of the open {chunk} is dead, but it is not reported as missing"
            ));
        }
        Ok(())
    }

    /// Compares the counts in the status with the findings of `fsck`.
    fn check_counts(&self, master: &Master) -> Result<(), String> {
        let count = |is_counted: &dyn Fn(&Finding) -> bool| {
            let counted = self.findings.iter().filter(|finding| is_counted(finding));
            counted.map(|finding| finding.chunk).collect::<BTreeSet<ChunkId>>().len() as u64
        };
        let ClusterStatus { missing, lost_scratch, under_replicated, .. } = self.status;
        let is_missing = |finding: &Finding| finding.problem == Problem::Missing;
        let listed = (
            count(&|finding| is_missing(finding) && !is_scratch(finding)),
            count(&|finding| is_missing(finding) && is_scratch(finding)),
        );
        if (missing, lost_scratch) != listed {
            return Err(format!(
                "the status has {missing} missing and {lost_scratch} lost scratch chunks, but fsck has {listed:?}"
            ));
        }
        // The status also counts some missing chunks as under-replicated, and a shard once for each of its
        // problems.
        let fewest = count(&|finding| lacks_replicas(finding) && !is_missing(finding));
        let shards = count(&|finding| {
            master.catalog().chunk(finding.chunk).is_some_and(|entry| entry.group.is_some())
        });
        if !(fewest..=fewest + missing + lost_scratch + shards).contains(&under_replicated) {
            return Err(format!(
                "the status has {under_replicated} under-replicated chunks, but fsck has {fewest}"
            ));
        }
        Ok(())
    }
}

fn lacks_replicas(finding: &Finding) -> bool {
    matches!(finding.problem, Problem::Missing | Problem::UnderReplicated) && finding.lacks_racks == 0
}

fn is_scratch(finding: &Finding) -> bool {
    finding.class == Some(StorageClass::Scratch)
}

fn check_metrics(leader: Background<'_>, status: &ClusterStatus) -> Result<(), String> {
    let metrics = leader.metrics();
    let find = |name: &str| metrics.iter().find(|metric| metric.name == name);
    let state = find(HEALTH_METRIC).and_then(|metric| metric.label.as_ref()).map(|(_, state)| state.as_str());
    let counts = ["missing", "under_replicated", "over_replicated", "lost_scratch"]
        .map(|name| find(&format!("cairn_master_{name}_chunks")).map(|metric| metric.value as u64));
    let shown = [status.missing, status.under_replicated, status.over_replicated, status.lost_scratch];
    // A leader that has just been deposed reports the metrics of a follower.
    if state.is_none() || (state, counts) == (Some(health(status).word()), shown.map(Some)) {
        return Ok(());
    }
    Err(format!("the metrics say {state:?} and {counts:?}, but the status has {shown:?}"))
}
