//! The daemons of a storm, each a process of its own behind its proxy.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_core::config::ClientConfig;
use cairn_core::message::{ClusterStatus, Identity};
use runtime_real::client::Cluster;
use rustix::process::Signal;
use workload::checker::health;

use super::arena::{Arena, clear, copy};
use super::network::Network;
use super::party::Party;
use super::volume::Volume;
use super::wires::Wires;
use crate::closed::{self, Entry, Founded};
use crate::processes::Daemon;

/// A blank cluster must serve within this time.
const START_WITHIN: Duration = Duration::from_secs(60);
/// What has the first master make a cluster, though there are to be others.
const NEW_CLUSTER: &str = "--new-cluster";
/// A master that leads says so within this time.
const LEADS_WITHIN: Duration = Duration::from_millis(500);

/// Masters behind take so long at the most until they have all that counts.
const LEVEL_WITHIN: Duration = Duration::from_secs(10);

/// The daemons and the network between them.
pub(super) struct Processes {
    pub(super) network: Network,
    masters: Vec<Master>,
    /// Where there are several, one more machine: it is switched on with a copy of another one's disk.
    double: Option<Master>,
    servers: Vec<Server>,
    entry: Entry,
}

struct Master {
    daemon: Daemon,
    address: String,
    /// Its directory.
    log: PathBuf,
}

struct Server {
    daemon: Daemon,
    address: String,
    volume: Volume,
}

impl Processes {
    /// Starts a blank cluster on `wires`. The last chunkserver keeps its chunks on `small`, if there is such a place, and each master its log on
    /// one of `disks`, if there are any. Masters write a checkpoint after `log_bytes`.
    pub(super) async fn start(
        arena: &Arena,
        wires: Wires,
        (small, disks): (Option<&Path>, &[PathBuf]),
        (masters, count, closed): (u16, u16, bool),
        seed: u64,
        (undelete_ms, log_bytes): (u64, u64),
    ) -> Result<Processes> {
        let (master_config, server_config) = arena.configure(undelete_ms, log_bytes)?;
        let mut network = Network::new(wires, seed);
        let mut masters_at = Vec::new();
        for party in (0..usize::from(masters)).map(Party::Master) {
            masters_at.push(network.open(party).await?.to_string());
        }
        let master_address = masters_at.join(",");
        let mut group = Vec::new();
        let double_at = match masters {
            1 => None,
            _ => Some(network.open(Party::Master(masters_at.len())).await?.to_string()),
        };
        for (index, address) in masters_at.iter().chain(&double_at).enumerate() {
            let party = Party::Master(index);
            let log = disks.get(index).map_or(arena.dir().join(party.to_string()), |disk| disk.join("log"));
            std::fs::create_dir_all(&log)?;
            let daemon = Daemon::master(arena.dir(), &party.to_string(), Some(&master_config))?
                .on_volume(&log)?
                .with_argument("--advertise", address)
                .with_argument("--masters", &master_address);
            let daemon = if closed { daemon.with_flag("--closed") } else { daemon };
            let daemon = network.wires().settle(party, daemon)?;
            group.push(Master { daemon, address: address.clone(), log });
        }
        let double = double_at.and_then(|_| group.pop());
        let directories: Vec<&Path> = group.iter().map(|master| &*master.log).collect();
        let founded = if closed { Some(Founded::new(&directories)?) } else { None };
        group[0].daemon.add_flag(NEW_CLUSTER);
        let mut servers = Vec::new();
        for index in 1..=count {
            let party = Party::Server(usize::from(index) - 1);
            let address = network.open(party).await?.to_string();
            let daemon = Daemon::chunkserver(arena.dir(), index, &master_address, Some(&server_config))?;
            let volume = arena.volume(&daemon.name, small.filter(|_| index == count))?;
            let daemon = daemon
                .on_volume(volume.place())?
                .with_argument("--advertise", &address)
                .with_argument("--rack", &format!("rack-{}", index.div_ceil(2)));
            servers.push(Server { daemon: network.wires().settle(party, daemon)?, address, volume });
        }
        let entry = Entry::open(masters_at.clone());
        let mut cluster = Processes { network, masters: group, double, servers, entry };
        for party in cluster.parties() {
            if let (Some(founded), Party::Server(0)) = (&founded, party) {
                cluster.have_join(founded, masters_at.clone()).await?;
            }
            cluster.up(party).await?;
        }
        // It may lose its disk, too.
        cluster.masters[0].daemon.drop_flag(NEW_CLUSTER);
        let operator = cluster.operator();
        for master in &cluster.masters[1..] {
            operator.add_master(master.address.clone(), true).await?;
        }
        cluster.until_ready().await?;
        Ok(cluster)
    }

    /// Has the users be members, and the chunkservers become ones when they start.
    async fn have_join(&mut self, founded: &Founded, masters: Vec<String>) -> Result<()> {
        // The others have yet to belong to the cluster.
        let identity = founded.enter(masters[..1].to_vec()).await?;
        self.entry = closed::entry(masters, identity)?;
        let line = closed::invite_servers(&self.entry).await?;
        for server in &mut self.servers {
            server.daemon.add_flag("--join");
            server.daemon.add_flag(&line);
        }
        Ok(())
    }

    async fn until_ready(&self) -> Result<()> {
        let client = self.client();
        let deadline = Instant::now() + START_WITHIN;
        loop {
            let status = health::status(&client).await.map_err(anyhow::Error::msg)?;
            match health::worries(&status, self.servers.len()) {
                Ok(()) => return Ok(()),
                Err(worry) => {
                    let seconds = START_WITHIN.as_secs();
                    anyhow::ensure!(Instant::now() < deadline, "not ready within {seconds} s: {worry}");
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// A new client, as its own process would have it.
    pub(super) fn client(&self) -> Cluster {
        client(&self.entry)
    }

    /// The same for somebody who may do everything.
    pub(super) fn operator(&self) -> Cluster {
        self.client().with_identity(Identity { user: "root".into(), groups: Vec::new() })
    }

    /// How users find the masters, and get in.
    pub(super) fn entry(&self) -> Entry {
        self.entry.clone()
    }

    /// Who leads now. Whoever is to be started again must not wait until somebody does.
    pub(super) async fn leader(&self) -> Option<Party> {
        let client = self.client();
        let status = tokio::time::timeout(LEADS_WITHIN, client.status()).await.ok()?.ok()?;
        self.leader_in(&status)
    }

    fn leader_in(&self, status: &ClusterStatus) -> Option<Party> {
        let leader = status.masters.iter().find(|master| master.leads)?;
        self.masters.iter().position(|master| *master.address == *leader.address.0).map(Party::Master)
    }

    /// Waits until all masters but one, which is down, have every change that was acknowledged so far: then none is on its disk alone. Returns who
    /// leads them; `None` if that takes too long.
    pub(super) async fn level_without(&self, lost: usize) -> Option<Party> {
        // One client for all attempts: a new one would begin with the master that is down.
        let client = self.client();
        let lost = &self.masters[lost].address;
        let level = async {
            let mut known = None;
            loop {
                if let Ok(status) = client.status().await {
                    let known = *known.get_or_insert(status.log_index);
                    let mut others = status.masters.iter().filter(|master| *master.address.0 != **lost);
                    if others.all(|master| master.live && master.log_index >= known) {
                        return self.leader_in(&status);
                    }
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(LEVEL_WITHIN, level).await.ok()?
    }

    /// How many masters there are.
    pub(super) fn masters(&self) -> usize {
        self.masters.len()
    }

    /// The directory of a master.
    pub(super) fn log_of(&self, master: usize) -> &Path {
        &self.masters[master].log
    }

    /// Looks at the disk of a master as a power cut would leave it.
    pub(super) async fn standing_still<T>(&self, master: usize, look: impl FnOnce() -> T) -> Result<T> {
        self.masters[master].daemon.standing_still(look).await
    }

    /// All daemons.
    pub(super) fn parties(&self) -> Vec<Party> {
        let masters = (0..self.masters.len()).map(Party::Master);
        masters.chain((0..self.servers.len()).map(Party::Server)).collect()
    }

    /// The volumes, in order of their servers: the address that the master knows, and where the bytes are.
    pub(super) fn volumes(&self) -> Vec<(String, PathBuf)> {
        self.servers.iter().map(|server| (server.address.clone(), server.volume.disk())).collect()
    }

    /// Where the bytes of a chunkserver are.
    pub(super) fn disk(&self, server: usize) -> PathBuf {
        self.servers[server].volume.disk()
    }

    /// The directory of a chunkserver.
    pub(super) fn volume(&mut self, server: usize) -> &mut Volume {
        &mut self.servers[server].volume
    }

    fn daemon(&mut self, party: Party) -> &mut Daemon {
        match party {
            Party::Server(index) => &mut self.servers[index].daemon,
            Party::Master(index) => match &mut self.double {
                Some(double) if index == self.masters.len() => &mut double.daemon,
                _ => &mut self.masters[index].daemon,
            },
            Party::Users => &mut self.masters[0].daemon,
        }
    }

    /// kill -9.
    pub(super) async fn down(&mut self, party: Party) -> Result<()> {
        self.network.locate(party, None);
        self.daemon(party).kill().await
    }

    /// Starts a process that is down.
    pub(super) async fn up(&mut self, party: Party) -> Result<()> {
        let daemon = self.daemon(party);
        if !daemon.is_running() {
            daemon.start().await?;
            let place = daemon.address()?;
            let pid = daemon.pid().context("a process that has just been started")?;
            self.network.locate(party, Some((place, pid)));
        }
        Ok(())
    }

    /// Starts a copy of a master's disk on the machine that is there for it. With `hangs` the original stands still from now on.
    pub(super) async fn start_double(&mut self, master: usize, hangs: bool) -> Result<()> {
        let disk = &self.double.as_ref().context("a machine for the copy")?.log;
        clear(disk)?;
        self.standing_still(master, || copy(self.log_of(master), disk)).await??;
        if hangs {
            self.signal(Party::Master(master), Signal::STOP)?;
        }
        self.up(Party::Master(self.masters.len())).await
    }

    /// Switches the copy off, in peace. If it has taken the original's place, its disk moves to the original's machine; returns whether.
    pub(super) async fn end_double(&mut self, master: usize) -> Result<bool> {
        let (party, double) = (Party::Master(master), Party::Master(self.masters.len()));
        let at = self.double.as_ref().context("a machine for the copy")?;
        let (there, disk) = (at.address.clone(), at.log.clone());
        let here = self.masters[master].address.clone();
        // Whoever does not count ends, or has never been a master.
        let has_moved = self.heard_at(&[&here, &there]).await? == there;
        self.down(double).await?;
        if has_moved {
            self.down(party).await?;
            clear(self.log_of(master))?;
            copy(&disk, self.log_of(master))?;
        }
        self.up(party).await?;
        self.heard_at(&[&here]).await?;
        Ok(has_moved)
    }

    /// Waits until the leader hears of a voter at one of these addresses, and says at which.
    async fn heard_at(&self, addresses: &[&str]) -> Result<String> {
        let (client, deadline) = (self.client(), Instant::now() + START_WITHIN);
        loop {
            let masters = client.status().await.map(|status| status.masters).unwrap_or_default();
            let mut heard = masters.iter().filter(|one| one.live && one.votes).map(|one| &*one.address.0);
            if let Some(address) = heard.find(|address| addresses.contains(address)) {
                return Ok(address.to_owned());
            }
            anyhow::ensure!(Instant::now() < deadline, "no master votes at {}", addresses.join(" or "));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// SIGSTOP or SIGCONT.
    pub(super) fn signal(&mut self, party: Party, signal: Signal) -> Result<()> {
        self.daemon(party).signal(signal)
    }

    /// Processes other than those `expected` to be down that have ended by themselves.
    pub(super) fn fallen(&mut self, expected: &[Party]) -> Vec<Party> {
        let mut parties = self.parties();
        parties.retain(|party| !expected.contains(party) && !self.daemon(*party).is_running());
        parties
    }

    /// Whether a chunkserver that ended by itself did so because it found no disk at its start.
    pub(super) fn found_no_disk(&mut self, party: Party) -> Result<bool> {
        Ok(self.daemon(party).last_words()?.starts_with("cairn: none of the volumes can be used"))
    }

    /// kill -9 to everybody, whatever state they are in.
    pub(super) async fn kill_all(&mut self) -> Result<()> {
        let double = self.double.as_ref().map(|_| Party::Master(self.masters.len()));
        for party in self.parties().into_iter().chain(double) {
            self.down(party).await?;
        }
        Ok(())
    }

    /// SIGTERM to everybody; says who did not end with code 0.
    pub(super) async fn shut_down(&mut self) -> Result<(), String> {
        for party in self.parties().into_iter().rev() {
            match self.daemon(party).shut_down().await {
                Ok(Some(0)) => {}
                Ok(code) => return Err(format!("{party} ended with {code:?} after SIGTERM")),
                Err(error) => return Err(format!("{error:#}")),
            }
        }
        Ok(())
    }
}

/// A client with time-outs shorter than in production.
pub(super) fn client(entry: &Entry) -> Cluster {
    client_within(entry, 12_000)
}

/// The same, whose operations end after so long without progress.
pub(super) fn client_within(entry: &Entry, operation_deadline_ms: u64) -> Cluster {
    let config = ClientConfig {
        request_timeout_ms: 1_500,
        operation_deadline_ms,
        read_timeout_ms: 1_000,
        append_timeout_ms: 2_500,
        keep_upload_ms: 1_500,
        frame_bytes: 128 * 1024,
        write_window_bytes: 2 * 1024 * 1024,
        ..ClientConfig::default()
    };
    let identity = Identity { user: "chaos".into(), groups: vec!["chaos".into()] };
    entry.client().tuning(config).identity(identity).connect()
}
