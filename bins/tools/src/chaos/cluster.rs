//! The daemons of a chaos run. Each is a separate process behind its own proxy.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_core::config::ClientConfig;
use cairn_core::message::{ClusterStatus, Identity};
use runtime_real::client::Cluster;
use rustix::process::Signal;
use workload::checker::health;

use super::arena::{RunDir, clear, copy};
use super::network::Network;
use super::participant::Participant;
use super::transport::Transport;
use super::volume::Volume;
use crate::processes::Daemon;
use crate::secure::{self, Entry, SecureBootstrap};

/// A new cluster must be serving within this time.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Makes the first master create a cluster although other masters are configured.
const NEW_CLUSTER: &str = "--new-cluster";
/// Timeout of the status request that identifies the leader.
const LEADER_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// A chunkserver with a heartbeat this recent knows a log position from after an `old-disk` fault began.
const RECENT_HEARTBEAT_MS: u64 = 1_000;

/// Time allowed for followers to catch up with the committed log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The daemons and the network between them.
pub(super) struct Processes {
    pub(super) network: Network,
    masters: Vec<Master>,
    /// With several masters, a spare machine on which a copy of a master's disk can be started.
    spare: Option<Master>,
    servers: Vec<Server>,
    entry: Entry,
}

struct Master {
    daemon: Daemon,
    address: String,
    /// The master's data directory.
    log: PathBuf,
}

struct Server {
    daemon: Daemon,
    address: String,
    volume: Volume,
}

impl Processes {
    /// Starts a new cluster on `wires`. The last chunkserver stores its chunks on `small`, if given, and each
    /// master stores its log on one of `disks`, if there are any. Masters write a checkpoint after
    /// `log_bytes`.
    pub(super) async fn start(
        arena: &RunDir,
        wires: Transport,
        (small, disks): (Option<&Path>, &[PathBuf]),
        (masters, count, closed): (u16, u16, bool),
        seed: u64,
        (undelete_ms, log_bytes): (u64, u64),
    ) -> Result<Processes> {
        let (master_config, server_config) = arena.configure(undelete_ms, log_bytes)?;
        let mut network = Network::new(wires, seed);
        let mut masters_at = Vec::new();
        for party in (0..usize::from(masters)).map(Participant::Master) {
            masters_at.push(network.open(party).await?.to_string());
        }
        let master_address = masters_at.join(",");
        let mut group = Vec::new();
        let spare_address = match masters {
            1 => None,
            _ => Some(network.open(Participant::Master(masters_at.len())).await?.to_string()),
        };
        for (index, address) in masters_at.iter().chain(&spare_address).enumerate() {
            let party = Participant::Master(index);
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
        let spare = spare_address.and_then(|_| group.pop());
        let directories: Vec<&Path> = group.iter().map(|master| &*master.log).collect();
        let founded = if closed { Some(SecureBootstrap::new(&directories)?) } else { None };
        group[0].daemon.add_flag(NEW_CLUSTER);
        let mut servers = Vec::new();
        for index in 1..=count {
            let party = Participant::Server(usize::from(index) - 1);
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
        let mut cluster = Processes { network, masters: group, spare, servers, entry };
        for party in cluster.parties() {
            if let (Some(founded), Participant::Server(0)) = (&founded, party) {
                cluster.enroll(founded, masters_at.clone()).await?;
            }
            cluster.up(party).await?;
        }
        // This master may lose its disk too, and must not create a second cluster then.
        cluster.masters[0].daemon.drop_flag(NEW_CLUSTER);
        let operator = cluster.operator();
        for master in &cluster.masters[1..] {
            operator.add_master(master.address.clone(), true).await?;
        }
        cluster.until_ready().await?;
        Ok(cluster)
    }

    /// Obtains a certificate for the clients, and gives the chunkservers an invitation to use at startup.
    async fn enroll(&mut self, founded: &SecureBootstrap, masters: Vec<String>) -> Result<()> {
        // The other masters have not joined the cluster yet.
        let identity = founded.enter(masters[..1].to_vec()).await?;
        self.entry = secure::entry(masters, identity)?;
        let line = secure::invite_servers(&self.entry).await?;
        for server in &mut self.servers {
            server.daemon.add_flag("--join");
            server.daemon.add_flag(&line);
        }
        Ok(())
    }

    async fn until_ready(&self) -> Result<()> {
        let client = self.client();
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let status = health::status(&client).await.map_err(anyhow::Error::msg)?;
            match health::check_healthy(&status, self.servers.len()) {
                Ok(()) => return Ok(()),
                Err(worry) => {
                    let seconds = START_TIMEOUT.as_secs();
                    anyhow::ensure!(Instant::now() < deadline, "not ready within {seconds} s: {worry}");
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns a new client that shares no state with others, like a separate process.
    pub(super) fn client(&self) -> Cluster {
        client(&self.entry)
    }

    /// Returns a new client that acts as root.
    pub(super) fn operator(&self) -> Cluster {
        self.client().with_identity(Identity { user: "root".into(), groups: Vec::new() })
    }

    /// Returns the master addresses and credentials for clients.
    pub(super) fn entry(&self) -> Entry {
        self.entry.clone()
    }

    /// Returns the current leader. It does not wait for an election, which would delay pending restarts.
    pub(super) async fn leader(&self) -> Option<Participant> {
        let client = self.client();
        let status = tokio::time::timeout(LEADER_QUERY_TIMEOUT, client.status()).await.ok()?.ok()?;
        self.leader_in(&status)
    }

    /// Returns whether `leader` still leads, and more than three quarters of the chunkservers know its recent
    /// log position. Those chunkservers are then a majority of any startup quorum.
    pub(super) async fn has_witnesses(&self, leader: Participant) -> bool {
        let Participant::Master(index) = leader else { return false };
        // Ask the leader alone, because another master may be stopped.
        let client =
            client(&Entry { masters: vec![self.masters[index].address.to_string()], ..self.entry() });
        let Ok(Ok(status)) = tokio::time::timeout(LEADER_QUERY_TIMEOUT, client.status()).await else {
            return false;
        };
        let servers = status.servers.iter();
        let outdated = servers.filter(|one| !one.connected || one.last_heartbeat_ms > RECENT_HEARTBEAT_MS);
        self.leader_in(&status) == Some(leader) && outdated.count() * 4 < status.servers.len()
    }

    fn leader_in(&self, status: &ClusterStatus) -> Option<Participant> {
        let leader = status.masters.iter().find(|master| master.leads)?;
        self.masters.iter().position(|master| *master.address == *leader.address.0).map(Participant::Master)
    }

    /// Waits until all masters except `lost`, which is down, have every change acknowledged so far, so that
    /// no change is only on its disk. Returns the leader, or `None` on timeout.
    pub(super) async fn wait_caught_up_except(&self, lost: usize) -> Option<Participant> {
        // Reuse one client: a new one would try the dead master first each time.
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
        tokio::time::timeout(CATCH_UP_TIMEOUT, level).await.ok()?
    }

    /// Returns the number of masters.
    pub(super) fn masters(&self) -> usize {
        self.masters.len()
    }

    /// Returns the data directory of a master.
    pub(super) fn log_of(&self, master: usize) -> &Path {
        &self.masters[master].log
    }

    /// Runs `look` while a master is stopped, so that it sees a consistent image of the disk.
    pub(super) async fn while_stopped<T>(&self, master: usize, look: impl FnOnce() -> T) -> Result<T> {
        self.masters[master].daemon.while_stopped(look).await
    }

    /// Returns all daemons.
    pub(super) fn parties(&self) -> Vec<Participant> {
        let masters = (0..self.masters.len()).map(Participant::Master);
        masters.chain((0..self.servers.len()).map(Participant::Server)).collect()
    }

    /// Returns the advertised address and the backing directory of each chunkserver, in order.
    pub(super) fn volumes(&self) -> Vec<(String, PathBuf)> {
        self.servers.iter().map(|server| (server.address.clone(), server.volume.disk())).collect()
    }

    /// Returns the backing directory of a chunkserver's volume.
    pub(super) fn disk(&self, server: usize) -> PathBuf {
        self.servers[server].volume.disk()
    }

    pub(super) fn volume(&mut self, server: usize) -> &mut Volume {
        &mut self.servers[server].volume
    }

    fn daemon(&mut self, party: Participant) -> &mut Daemon {
        match party {
            Participant::Server(index) => &mut self.servers[index].daemon,
            Participant::Master(index) => match &mut self.spare {
                Some(spare) if index == self.masters.len() => &mut spare.daemon,
                _ => &mut self.masters[index].daemon,
            },
            Participant::Users => &mut self.masters[0].daemon,
        }
    }

    /// Kills a daemon with SIGKILL.
    pub(super) async fn down(&mut self, party: Participant) -> Result<()> {
        self.network.locate(party, None);
        self.daemon(party).kill().await
    }

    /// Starts a daemon unless it is running.
    pub(super) async fn up(&mut self, party: Participant) -> Result<()> {
        let daemon = self.daemon(party);
        if !daemon.is_running() {
            daemon.start().await?;
            let place = daemon.address()?;
            let pid = daemon.pid().context("the started process has no pid")?;
            self.network.locate(party, Some((place, pid)));
        }
        Ok(())
    }

    /// Starts a copy of a master's disk on the spare machine. With `hangs`, the original is stopped with
    /// SIGSTOP.
    pub(super) async fn start_clone(&mut self, master: usize, hangs: bool) -> Result<()> {
        let disk = &self.spare.as_ref().context("there is no spare machine for the cloned master")?.log;
        clear(disk)?;
        self.while_stopped(master, || copy(self.log_of(master), disk)).await??;
        if hangs {
            self.signal(Participant::Master(master), Signal::STOP)?;
        }
        self.up(Participant::Master(self.masters.len())).await
    }

    /// Shuts down the cloned master after the faults are healed. If it has replaced the original, its disk is
    /// moved to the original's machine. Returns whether that happened.
    pub(super) async fn stop_clone(&mut self, master: usize) -> Result<bool> {
        let (party, spare) = (Participant::Master(master), Participant::Master(self.masters.len()));
        let at = self.spare.as_ref().context("there is no spare machine for the cloned master")?;
        let (there, disk) = (at.address.clone(), at.log.clone());
        let here = self.masters[master].address.clone();
        // Only one of the two is a voter. The other exits or was never admitted.
        let has_moved = self.wait_for_voter(&[&here, &there]).await? == there;
        self.down(spare).await?;
        if has_moved {
            self.down(party).await?;
            clear(self.log_of(master))?;
            copy(&disk, self.log_of(master))?;
        }
        self.up(party).await?;
        self.wait_for_voter(&[&here]).await?;
        Ok(has_moved)
    }

    /// Waits until the leader reports a live voter at one of `addresses`, and returns that address.
    async fn wait_for_voter(&self, addresses: &[&str]) -> Result<String> {
        let (client, deadline) = (self.client(), Instant::now() + START_TIMEOUT);
        loop {
            let masters = client.status().await.map(|status| status.masters).unwrap_or_default();
            let mut heard = masters.iter().filter(|one| one.live && one.votes).map(|one| &*one.address.0);
            if let Some(address) = heard.find(|address| addresses.contains(address)) {
                return Ok(address.to_owned());
            }
            anyhow::ensure!(Instant::now() < deadline, "no live voter at {}", addresses.join(" or "));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Sends a signal, such as SIGSTOP or SIGCONT, to a daemon.
    pub(super) fn signal(&mut self, party: Participant, signal: Signal) -> Result<()> {
        self.daemon(party).signal(signal)
    }

    /// Returns the daemons that have exited, except those that are `expected` to be down.
    pub(super) fn exited(&mut self, expected: &[Participant]) -> Vec<Participant> {
        let mut parties = self.parties();
        parties.retain(|party| !expected.contains(party) && !self.daemon(*party).is_running());
        parties
    }

    /// Returns whether a chunkserver exited because it found no usable volume at startup.
    pub(super) fn found_no_disk(&mut self, party: Participant) -> Result<bool> {
        Ok(self.daemon(party).last_log_line()?.starts_with("cairn: none of the volumes can be used"))
    }

    /// Kills all daemons with SIGKILL, whatever their state.
    pub(super) async fn kill_all(&mut self) -> Result<()> {
        let spare = self.spare.as_ref().map(|_| Participant::Master(self.masters.len()));
        for party in self.parties().into_iter().chain(spare) {
            self.down(party).await?;
        }
        Ok(())
    }

    /// Sends SIGTERM to all daemons. The error names the first that did not exit with code 0.
    pub(super) async fn shut_down(&mut self) -> Result<(), String> {
        for party in self.parties().into_iter().rev() {
            match self.daemon(party).shut_down().await {
                Ok(Some(0)) => {}
                Ok(code) => return Err(format!("{party} exited with {code:?} after SIGTERM")),
                Err(error) => return Err(format!("{error:#}")),
            }
        }
        Ok(())
    }
}

/// Returns a client with shorter timeouts than in production.
pub(super) fn client(entry: &Entry) -> Cluster {
    client_with_deadline(entry, 12_000)
}

/// Like `client`, but operations fail after `operation_deadline_ms` without progress.
pub(super) fn client_with_deadline(entry: &Entry, operation_deadline_ms: u64) -> Cluster {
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
