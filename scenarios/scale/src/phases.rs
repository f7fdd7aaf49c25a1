//! The phases of a run. Each one starts with the cluster that the previous one left.

use cairn_core_master::Background;
use cairn_core_types::config::{DEFAULT_CHUNK_BYTES, ms};
use cairn_core_types::id::{ChunkId, ClientId};
use cairn_core_types::message::MasterRequest;
use cairn_core_types::time::{Span, Time};

use crate::catalog::STORAGE;
use crate::disk::Files;
use crate::host::{Host, master_address};
use crate::mounts::{Mount, Workload};
use crate::network::Counts;
use crate::options::Options;
use crate::placement::LARGE_SERVER;
use crate::servers::Server;
use crate::world::World;
use crate::{Result, meter};

/// The size of the server whose repair time is extrapolated.
const SERVER_BYTES: f64 = 100e12;
/// How long a phase goes on once the master may start copies, so that needless ones show up.
const OBSERVATION: Span = Span::from_ms(3_000);
/// The rack that fails. It does not have the large server.
const LOST_RACK: usize = 1;
/// In a failover, one replica is lost for this many chunkservers.
const SERVERS_PER_LOSS: usize = 10;
const OPERATOR: ClientId = ClientId(u64::MAX);
const OPERATOR_RETRY_INTERVAL: Span = Span::from_ms(1_000);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Phase {
    Start,
    AddMasters,
    Idle,
    Load,
    Checkpoint,
    LoseRack,
    Failover,
    LoseServer,
    AddServers,
}

impl Phase {
    /// The phases that need copies come last, so that none of their copies count as needless in another
    /// phase.
    pub(crate) const OPTIONAL: [Phase; 7] = [
        Phase::Idle,
        Phase::Load,
        Phase::Checkpoint,
        Phase::LoseRack,
        Phase::Failover,
        Phase::LoseServer,
        Phase::AddServers,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Phase::Start => "start",
            Phase::AddMasters => "add-masters",
            Phase::Idle => "idle",
            Phase::Load => "load",
            Phase::Checkpoint => "checkpoint",
            Phase::LoseRack => "lose-rack",
            Phase::Failover => "failover",
            Phase::LoseServer => "lose-server",
            Phase::AddServers => "add-servers",
        }
    }
}

/// A phase's own results, by JSON key. `None` means that the phase reached its limit first.
type Figures = Vec<(&'static str, Option<f64>)>;

pub(crate) struct PhaseResult {
    pub(crate) phase: Phase,
    pub(crate) duration: Span,
    pub(crate) counts: Counts,
    pub(crate) figures: Figures,
}

pub(crate) struct Results {
    pub(crate) phases: Vec<PhaseResult>,
    /// The heap memory of the last leader.
    pub(crate) leader_bytes: Option<u64>,
}

pub(crate) fn seconds(span: Span) -> f64 {
    span.0 as f64 / 1e9
}

fn seconds_since(start: Time, end: Option<Time>) -> Option<f64> {
    end.map(|end| seconds(end.since(start)))
}

/// Runs the benchmark, and passes each phase's result to `report` as soon as it is known.
pub(crate) fn run(options: &Options, report: impl Fn(&PhaseResult)) -> Result<Results> {
    let mut world = World::start(options)?;
    let setup = [Phase::Start].into_iter().chain((options.masters > 1).then_some(Phase::AddMasters));
    let mut phases = Vec::new();
    for phase in setup.chain(Phase::OPTIONAL.into_iter().filter(|phase| options.phases.contains(phase))) {
        let started = world.network.now;
        let term = world.term();
        let figures = match phase {
            Phase::Start => world.take_over(),
            Phase::AddMasters => world.add_masters(),
            Phase::Idle => world.run_workload(Workload::Idle, options.idle),
            Phase::Load => world.run_workload(Workload::Mixed, options.window),
            Phase::Checkpoint => world.checkpoint(),
            Phase::LoseRack => world.lose_rack(),
            Phase::Failover => world.fail_over(),
            Phase::LoseServer => world.lose_server(),
            Phase::AddServers => world.add_servers(),
        }?;
        let counts = Counts { elections: world.term() - term, ..std::mem::take(&mut world.network.counts) };
        let result = PhaseResult { phase, duration: world.network.now.since(started), counts, figures };
        report(&result);
        phases.push(result);
    }
    let leader = world.leader_index().and_then(|index| world.hosts[index].take());
    Ok(Results { phases, leader_bytes: leader.map(|host| meter::heap_bytes(host.master)) })
}

impl World<'_> {
    /// Waits until a new leader knows all replicas, and its grace period is over.
    fn take_over(&mut self) -> Result<Figures> {
        let started = self.network.now;
        let ready = self.run_until(|world| world.leader().is_some())?;
        let mut first_copy = None;
        let known = self.run_until(|world| {
            first_copy =
                first_copy.or((world.network.counts.copies_ordered > 0).then_some(world.network.now));
            world.have_all_reported()
        })?;
        let counts = &self.network.counts;
        let report_steps = ["block report", "decoding"].map(|name| counts.steps.get(&("chunkserver", name)));
        let report_time: f64 = report_steps.into_iter().flatten().map(|cost| seconds(cost.time)).sum();
        let mut figures = vec![("seconds_until_leader", seconds_since(started, ready))];
        if self.network.counts.lost_replicas > 0 {
            let has_copy = |world: &World| world.network.counts.copies_ordered > 0;
            let repair = if first_copy.is_some() { first_copy } else { self.run_until(has_copy)? };
            figures.push(("seconds_until_repair", seconds_since(started, repair)));
        } else if counts.report_entries > 0 {
            figures
                .push(("microseconds_per_replica", Some(report_time * 1e6 / counts.report_entries as f64)));
        }
        // The reports must really have told the leader of every replica.
        let is_located = known.is_some() && self.run_until_located(STORAGE.replication)?.is_some();
        figures
            .push(("seconds_until_all_replicas_known", seconds_since(started, known.filter(|_| is_located))));
        let since = self.leader().and_then(|host| Background(&host.master).serving_since());
        let grace_end = since.unwrap_or(started) + ms(self.options.config.startup_grace_ms);
        self.run_for(grace_end.since(self.network.now) + OBSERVATION)?;
        self.hosts.iter_mut().flatten().for_each(|host| host.disk.discard_checkpoints());
        Ok(figures)
    }

    /// Adds masters as an operator does. Each copies the leader's checkpoint.
    fn add_masters(&mut self) -> Result<Figures> {
        let started = self.network.now;
        for index in 1..self.options.masters {
            self.network.masters += 1;
            self.hosts.push(Some(Host::start(index, Files::new(), self.options, &mut self.network)));
            let deadline = self.network.now + self.options.limit;
            // Founding the Raft group makes the leader start over, so the operator has to retry.
            while self.leader().is_none_or(|host| host.master.catalog().voters() <= index) {
                if self.network.now >= deadline {
                    return Err("a master could not be added within the limit".into());
                }
                if let Some(leader) = self.leader_index().and_then(|leader| self.hosts[leader].as_mut()) {
                    let request = MasterRequest::AddMaster { address: master_address(index), votes: true };
                    leader.request_as_root(OPERATOR, request, &mut self.network);
                }
                self.run_for(OPERATOR_RETRY_INTERVAL)?;
            }
            self.hosts.iter_mut().flatten().for_each(|host| host.disk.discard_checkpoints());
        }
        let voting = self.network.now;
        let replicas = self.options.files * u64::from(STORAGE.replication);
        let hinted = self.run_until(|world| {
            let mut followers = world.hosts.iter().flatten().filter(|host| !host.master.is_ready());
            followers.all(|host| Background(&host.master).hints() >= replicas)
        })?;
        self.take_over()?;
        Ok(vec![
            ("seconds_until_all_vote", seconds_since(started, Some(voting))),
            ("seconds_until_all_have_hints", seconds_since(started, hinted)),
        ])
    }

    fn run_workload(&mut self, workload: Workload, span: Span) -> Result<Figures> {
        self.workload = workload;
        self.run_for(span)?;
        self.workload = Workload::Idle;
        self.run_until(|world| world.mounts.iter().all(Mount::is_idle))?;
        self.workload = Workload::Reads;
        let requests: u64 = self.network.counts.requests.values().map(|cost| cost.count).sum();
        Ok(vec![("requests_per_second", Some(requests as f64 / seconds(span)))])
    }

    fn checkpoint(&mut self) -> Result<Figures> {
        let before: Vec<u64> = self.hosts.iter().flatten().map(|host| host.disk.checkpoints).collect();
        let is_written = |world: &World| {
            let leader = world.leader_index().zip(world.leader());
            leader.is_some_and(|(index, host)| host.disk.checkpoints > before[index])
        };
        self.workload = Workload::FillLog;
        self.run_until(|world| {
            is_written(world) || world.leader().is_some_and(|host| host.disk.is_writing_checkpoint())
        })?;
        self.workload = Workload::Reads;
        let started = self.network.now;
        Ok(vec![("seconds_to_write", seconds_since(started, self.run_until(is_written)?))])
    }

    fn lose_rack(&mut self) -> Result<Figures> {
        let rack = (LOST_RACK..self.options.servers).step_by(self.options.racks);
        rack.clone().for_each(|index| self.servers[index].stop());
        self.run_for(self.options.outage)?;
        rack.for_each(|index| self.servers[index].start(&mut self.network));
        let returned = self.network.now;
        Ok(vec![("seconds_to_recover_after_return", seconds_since(returned, self.settle()?))])
    }

    /// Waits until every chunk has its replicas again, and no copy is in flight.
    fn settle(&mut self) -> Result<Option<Time>> {
        let located = self.run_until_located(STORAGE.replication)?;
        self.run_for(OBSERVATION)?;
        self.run_until(|world| world.servers.iter().all(|server| server.copies_in_flight == 0))?;
        Ok(located)
    }

    /// Some chunkservers lose a replica together with the leader. The hints of these are wrong, and their repair
    /// shows when the new leader begins to repair.
    fn fail_over(&mut self) -> Result<Figures> {
        self.run_until(|world| world.leader().is_some())?;
        let leader = self.leader_index().and_then(|index| self.hosts[index].take());
        leader.ok_or("there is no leader to stop")?.crash(&mut self.network);
        let losses = self.options.servers.div_ceil(SERVERS_PER_LOSS) as u64;
        for chunk in
            (0..losses.min(self.options.files)).map(|loss| ChunkId(1 + self.options.files * loss / losses))
        {
            let is_lost = self.servers.iter_mut().any(|server| server.lose_replica(chunk));
            self.network.counts.lost_replicas += u64::from(is_lost);
        }
        self.take_over()
    }

    /// Measures the rate of repair, and then lets the server return.
    fn lose_server(&mut self) -> Result<Figures> {
        let lost = self.network.now;
        let replicas = self.servers[LARGE_SERVER].replica_count();
        self.servers[LARGE_SERVER].stop();
        // The last few copies cannot keep all servers busy.
        let (first_copy, rate) = self.measure_copy_rate(replicas / 10 * 9)?;
        self.servers[LARGE_SERVER].start(&mut self.network);
        self.settle()?;
        let delay = seconds_since(lost, first_copy);
        Ok(vec![
            ("lost_replicas", Some(replicas as f64)),
            ("seconds_until_first_copy", delay),
            ("megabytes_per_second", rate.map(|rate| rate / 1e6)),
            (
                "extrapolated_hours_for_100_tb",
                rate.zip(delay).map(|(rate, delay)| (delay + SERVER_BYTES / rate) / 3600.0),
            ),
        ])
    }

    /// Adds a tenth as many empty servers, and measures the rate of rebalancing.
    fn add_servers(&mut self) -> Result<Figures> {
        let added = self.network.now;
        let servers = self.options.servers;
        for index in servers..servers + servers.div_ceil(10) {
            self.servers.push(Server::new(index, self.options.racks, None));
            self.servers[index].start(&mut self.network);
        }
        let (first_copy, rate) = self.measure_copy_rate(self.options.files)?;
        Ok(vec![
            ("seconds_until_first_copy", seconds_since(added, first_copy)),
            ("megabytes_per_second", rate.map(|rate| rate / 1e6)),
        ])
    }

    /// Returns when the first copy was ordered, and the bytes copied per second from then on. The measurement
    /// ends early after `max_copies`.
    fn measure_copy_rate(&mut self, max_copies: u64) -> Result<(Option<Time>, Option<f64>)> {
        let Some(started) = self.run_until(|world| world.network.counts.copies_ordered > 0)? else {
            return Ok((None, None));
        };
        let end = started + self.options.window;
        self.run_until(|world| world.network.now >= end || world.network.counts.copies_done >= max_copies)?;
        let bytes = self.network.counts.copies_done * DEFAULT_CHUNK_BYTES;
        Ok((Some(started), (bytes > 0).then(|| bytes as f64 / seconds(self.network.now.since(started)))))
    }
}
