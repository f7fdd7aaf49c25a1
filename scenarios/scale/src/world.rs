//! The whole cluster, and the loop that advances it.

use cairn_core_master::Background;
use cairn_core_types::id::ChunkId;
use cairn_core_types::time::{Span, Time};

use crate::host::Host;
use crate::mounts::{Mount, Workload};
use crate::network::{Event, LATENCY, Mail, Network};
use crate::options::Options;
use crate::servers::Server;
use crate::{Result, catalog, placement};

/// The resolution of the times that phases measure.
const CHECK_INTERVAL: Span = Span::from_ms(100);
/// For this many mounts, one further client holds a delegation.
const MOUNTS_PER_HOLDER: usize = 10;

pub(crate) struct World<'a> {
    pub(crate) options: &'a Options,
    pub(crate) network: Network,
    /// `None` for a master that is not running.
    pub(crate) hosts: Vec<Option<Host>>,
    pub(crate) servers: Vec<Server>,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) workload: Workload,
}

impl World<'_> {
    /// Starts the first master, the chunkservers and the mounts, all at once.
    pub(crate) fn start(options: &Options) -> Result<World<'_>> {
        let mut network = Network::new(1);
        let host = Host::start(0, catalog::master_directory(options)?, options, &mut network);
        let server = |(index, replicas)| Server::new(index, options.racks, Some(replicas));
        let mut servers: Vec<Server> =
            placement::place(options).into_iter().enumerate().map(server).collect();
        servers.iter_mut().for_each(|server| server.start(&mut network));
        let clients = 0..options.mounts + options.mounts / MOUNTS_PER_HOLDER;
        let mounts =
            clients.map(|index| Mount::start(index, options.mounts, options.files, &mut network)).collect();
        Ok(World { options, network, hosts: vec![Some(host)], servers, mounts, workload: Workload::Reads })
    }

    /// Returns the index of the master that leads in the highest term.
    pub(crate) fn leader_index(&self) -> Option<usize> {
        let running = self.hosts.iter().enumerate().filter_map(|(index, host)| Some((index, host.as_ref()?)));
        let leaders = running.filter(|(_, host)| host.master.is_ready());
        leaders.max_by_key(|(_, host)| host.master.raft_status().term).map(|(index, _)| index)
    }

    pub(crate) fn leader(&self) -> Option<&Host> {
        self.hosts[self.leader_index()?].as_ref()
    }

    pub(crate) fn term(&self) -> u64 {
        self.hosts.iter().flatten().map(|host| host.master.raft_status().term).max().unwrap_or(0)
    }

    pub(crate) fn run_for(&mut self, span: Span) -> Result<()> {
        let end = self.network.now + span;
        loop {
            let steps = self.hosts.iter().enumerate();
            let next = steps.filter_map(|(index, host)| Some((host.as_ref()?.next_step(), index))).min();
            let (at, index) = next.unwrap_or((Time(u64::MAX), 0));
            if let Some(event) = self.network.next_until(at.min(end)) {
                self.dispatch(event);
                continue;
            }
            self.network.now = at.min(end).max(self.network.now);
            match &mut self.hosts[index] {
                Some(host) if at <= end => host.step(&mut self.network)?,
                _ => return Ok(()),
            }
        }
    }

    /// Runs until the condition holds, and returns the time. Returns `None` at the limit.
    pub(crate) fn run_until(&mut self, mut condition: impl FnMut(&World) -> bool) -> Result<Option<Time>> {
        let deadline = self.network.now + self.options.limit;
        while !condition(self) {
            if self.network.now >= deadline {
                return Ok(None);
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        Ok(Some(self.network.now))
    }

    /// Returns whether the leader has a complete report from every chunkserver, and no hints.
    pub(crate) fn have_all_reported(&self) -> bool {
        self.leader().map(|host| Background(&host.master)).is_some_and(|leader| {
            let reported = leader.servers().into_iter().filter(|server| server.has_reported);
            leader.is_indexed() && reported.count() == self.servers.len()
        })
    }

    /// Runs until one leader serves, and knows this many replicas of every generated chunk.
    pub(crate) fn run_until_located(&mut self, replicas: u8) -> Result<Option<Time>> {
        let mut term = 0;
        let mut next = 1;
        self.run_until(|world| {
            let Some(leader) = world.leader().filter(|leader| leader.is_serving) else { return false };
            if term != world.term() {
                term = world.term();
                next = 1;
            }
            while next <= world.options.files && leader.master.good_replicas(ChunkId(next)) >= replicas {
                next += 1;
            }
            next > world.options.files
        })
    }

    fn dispatch(&mut self, event: Event) {
        let network = &mut self.network;
        match event {
            Event::Master(index, mail) => match (&mut self.hosts[index], mail) {
                (Some(host), mail) => host.receive(mail, network),
                (None, Mail::Opened(conn, caller)) => network.disconnect(LATENCY, conn, caller),
                (None, _) => {}
            },
            Event::Poll(index, number) => {
                self.hosts[index].iter_mut().for_each(|host| host.poll(number, network))
            }
            Event::Server(index, event) => self.servers[index].handle(event, network),
            Event::Mount(index, event) => self.mounts[index].handle(event, self.workload, network),
        }
    }
}
