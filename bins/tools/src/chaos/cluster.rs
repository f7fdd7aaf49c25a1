//! The daemons of a chaos run. Each is a separate process behind its own proxy.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_core::config::ClientConfig;
use cairn_core::message::{ClusterStatus, Identity};
use runtime_real::client::Cluster;
use rustix::process::Signal;
use workload::checker::health;

use super::args::ChaosArgs;
use super::directories::{clear, copy};
use super::network::Network;
use super::participant::Participant;
use super::run_dir::RunDir;
use super::transport::Transport;
use super::volume::Volume;
use crate::daemon::Daemon;
use crate::poll::poll;
use crate::secure::{self, ClusterAccess, SecureBootstrap};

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

/// Where the daemons store their data, and how long they keep it.
pub(super) struct StorageSetup<'a> {
    /// The file system of the last chunkserver, if it is to be filled.
    pub(super) small_disk: Option<&'a Path>,
    /// One file system for each master's log, or none.
    pub(super) master_disks: &'a [PathBuf],
    pub(super) undelete_ms: u64,
    /// A master writes a checkpoint after this many bytes.
    pub(super) log_bytes: u64,
}

/// The daemons and the network between them.
pub(super) struct ChaosCluster {
    pub(super) network: Network,
    masters: Vec<Master>,
    /// With several masters, a spare machine on which a copy of a master's disk can be started.
    spare: Option<Master>,
    servers: Vec<Server>,
    access: ClusterAccess,
}

struct Master {
    daemon: Daemon,
    address: String,
    /// The master's data directory.
    data_dir: PathBuf,
}

struct Server {
    daemon: Daemon,
    address: String,
    volume: Volume,
}

impl ChaosCluster {
    /// Starts a new cluster.
    pub(super) async fn start(
        run_dir: &RunDir,
        transport: Transport,
        args: &ChaosArgs,
        storage: StorageSetup<'_>,
    ) -> Result<ChaosCluster> {
        let ChaosArgs { masters, chunkservers: server_count, secure: is_secure, seed, .. } = *args;
        let (master_config, server_config) = run_dir.configure(storage.undelete_ms, storage.log_bytes)?;
        let mut network = Network::new(transport, seed);
        let mut master_addresses = Vec::new();
        for participant in (0..usize::from(masters)).map(Participant::Master) {
            master_addresses.push(network.open(participant).await?.to_string());
        }
        let master_address = master_addresses.join(",");
        let mut raft_group = Vec::new();
        let spare_address = match masters {
            1 => None,
            _ => Some(network.open(Participant::Master(master_addresses.len())).await?.to_string()),
        };
        for (index, address) in master_addresses.iter().chain(&spare_address).enumerate() {
            let participant = Participant::Master(index);
            let data_dir = storage
                .master_disks
                .get(index)
                .map_or(run_dir.dir().join(participant.to_string()), |disk| disk.join("log"));
            std::fs::create_dir_all(&data_dir)?;
            let daemon = Daemon::master(run_dir.dir(), &participant.to_string(), Some(&master_config))?
                .on_volume(&data_dir)?
                .with_option("--advertise", address)
                .with_option("--masters", &master_address);
            let mut daemon = if is_secure { daemon.with_flag("--closed") } else { daemon };
            if args.record {
                let file = super::recordings::first_file(run_dir.dir(), participant);
                daemon.set_option("--record", &file.to_string_lossy());
            }
            let daemon = network.transport().place_in_namespace(participant, daemon)?;
            raft_group.push(Master { daemon, address: address.clone(), data_dir });
        }
        let spare = spare_address.and_then(|_| raft_group.pop());
        let directories: Vec<&Path> = raft_group.iter().map(|master| &*master.data_dir).collect();
        let bootstrap = if is_secure { Some(SecureBootstrap::new(&directories)?) } else { None };
        raft_group[0].daemon.add_arguments(&[NEW_CLUSTER]);
        let mut servers = Vec::new();
        for index in 1..=server_count {
            let participant = Participant::Server(usize::from(index) - 1);
            let address = network.open(participant).await?.to_string();
            let daemon = Daemon::chunkserver(run_dir.dir(), index, &master_address, Some(&server_config))?;
            let small_disk = if index == server_count { storage.small_disk } else { None };
            let volume = run_dir.volume(daemon.name(), small_disk)?;
            let daemon = daemon
                .on_volume(volume.mount_point())?
                .with_option("--advertise", &address)
                .with_option("--rack", &format!("rack-{}", index.div_ceil(2)));
            servers.push(Server {
                daemon: network.transport().place_in_namespace(participant, daemon)?,
                address,
                volume,
            });
        }
        let access = ClusterAccess::insecure(master_addresses.clone());
        let mut cluster = ChaosCluster { network, masters: raft_group, spare, servers, access };
        for participant in cluster.participants() {
            if let (Some(bootstrap), Participant::Server(0)) = (&bootstrap, participant) {
                cluster.enroll(bootstrap, master_addresses.clone()).await?;
            }
            cluster.start_daemon(participant).await?;
        }
        // This master may lose its disk too, and must not create a second cluster then.
        cluster.masters[0].daemon.remove_flag(NEW_CLUSTER);
        let operator = cluster.root_client();
        for master in &cluster.masters[1..] {
            operator.add_master(master.address.clone(), true).await?;
        }
        cluster.wait_until_ready().await?;
        Ok(cluster)
    }

    /// Obtains a certificate for the clients, and gives the chunkservers an invitation to use at startup.
    async fn enroll(&mut self, bootstrap: &SecureBootstrap, masters: Vec<String>) -> Result<()> {
        // The other masters have not joined the cluster yet.
        let identity = bootstrap.join_as_root(masters[..1].to_vec()).await?;
        self.access = secure::with_identity(masters, identity)?;
        let invitation = secure::invite_servers(&self.access).await?;
        for server in &mut self.servers {
            server.daemon.set_option("--join", &invitation);
        }
        Ok(())
    }

    async fn wait_until_ready(&self) -> Result<()> {
        let client = self.client();
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let status = health::status(&client).await.map_err(anyhow::Error::msg)?;
            match health::check_healthy(&status, self.servers.len()) {
                Ok(()) => return Ok(()),
                Err(problem) => {
                    let seconds = START_TIMEOUT.as_secs();
                    anyhow::ensure!(Instant::now() < deadline, "not ready within {seconds} s: {problem}");
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns a new client that shares no state with others, like a separate process.
    pub(super) fn client(&self) -> Cluster {
        client(&self.access)
    }

    /// Returns a new client that acts as root.
    pub(super) fn root_client(&self) -> Cluster {
        self.client().with_identity(Identity { user: "root".into(), groups: Vec::new() })
    }

    /// Returns the master addresses and credentials for clients.
    pub(super) fn access(&self) -> ClusterAccess {
        self.access.clone()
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
        let client = client(&ClusterAccess {
            masters: vec![self.masters[index].address.to_string()],
            ..self.access()
        });
        let Ok(Ok(status)) = tokio::time::timeout(LEADER_QUERY_TIMEOUT, client.status()).await else {
            return false;
        };
        let servers = status.servers.iter();
        let outdated =
            servers.filter(|server| !server.connected || server.last_heartbeat_ms > RECENT_HEARTBEAT_MS);
        self.leader_in(&status) == Some(leader) && outdated.count() * 4 < status.servers.len()
    }

    fn leader_in(&self, status: &ClusterStatus) -> Option<Participant> {
        let leader = status.masters.iter().find(|master| master.leads)?;
        self.masters.iter().position(|master| *master.address == *leader.address.0).map(Participant::Master)
    }

    /// Waits until all masters except `excluded`, which is down, have every change acknowledged so far, so
    /// that no change is only on its disk. Returns the leader, or `None` on timeout.
    pub(super) async fn wait_caught_up_except(&self, excluded: usize) -> Option<Participant> {
        // Reuse one client: a new one would try the dead master first each time.
        let client = self.client();
        let excluded = &self.masters[excluded].address;
        let caught_up = async {
            let mut target_index = None;
            loop {
                if let Ok(status) = client.status().await {
                    let target_index = *target_index.get_or_insert(status.log_index);
                    let mut others = status.masters.iter().filter(|master| *master.address.0 != **excluded);
                    if others.all(|master| master.live && master.log_index >= target_index) {
                        return self.leader_in(&status);
                    }
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.ok()?
    }

    /// Returns the number of masters.
    pub(super) fn masters(&self) -> usize {
        self.masters.len()
    }

    /// Returns the data directory of a master.
    pub(super) fn master_dir(&self, master: usize) -> &Path {
        &self.masters[master].data_dir
    }

    /// Runs `read_files` while a master is stopped, so that it sees a consistent image of the disk.
    pub(super) async fn while_stopped<T>(&self, master: usize, read_files: impl FnOnce() -> T) -> Result<T> {
        self.masters[master].daemon.while_stopped(read_files).await
    }

    /// Returns all daemons.
    pub(super) fn participants(&self) -> Vec<Participant> {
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

    fn daemon(&mut self, participant: Participant) -> &mut Daemon {
        match participant {
            Participant::Server(index) => &mut self.servers[index].daemon,
            Participant::Master(index) => match &mut self.spare {
                Some(spare) if index == self.masters.len() => &mut spare.daemon,
                _ => &mut self.masters[index].daemon,
            },
            Participant::Users => &mut self.masters[0].daemon,
        }
    }

    /// Kills a daemon with SIGKILL.
    pub(super) fn kill_daemon(&mut self, participant: Participant) {
        self.network.set_endpoint(participant, None);
        self.daemon(participant).kill();
    }

    /// Starts a daemon unless it is running.
    pub(super) async fn start_daemon(&mut self, participant: Participant) -> Result<()> {
        let daemon = self.daemon(participant);
        if !daemon.is_running() {
            daemon.launch().await?;
            let address = daemon.address().parse().context("the started process has no address")?;
            let pid = daemon.pid().context("the started process has no pid")?;
            self.network.set_endpoint(participant, Some((address, pid)));
        }
        Ok(())
    }

    /// Starts a copy of a master's disk on the spare machine. With `hangs`, the original is stopped with
    /// SIGSTOP.
    pub(super) async fn start_clone(&mut self, master: usize, hangs: bool) -> Result<()> {
        let disk = &self.spare.as_ref().context("there is no spare machine for the cloned master")?.data_dir;
        clear(disk)?;
        self.while_stopped(master, || copy(self.master_dir(master), disk)).await??;
        if hangs {
            self.signal(Participant::Master(master), Signal::STOP)?;
        }
        self.start_daemon(Participant::Master(self.masters.len())).await
    }

    /// Shuts down the cloned master after the faults are healed. If it has replaced the original, its disk is
    /// moved to the original's machine. Returns whether that happened.
    pub(super) async fn stop_clone(&mut self, master: usize) -> Result<bool> {
        let participant = Participant::Master(master);
        let spare = Participant::Master(self.masters.len());
        let clone = self.spare.as_ref().context("there is no spare machine for the cloned master")?;
        let clone_address = clone.address.clone();
        let disk = clone.data_dir.clone();
        let original_address = self.masters[master].address.clone();
        // Only one of the two is a voter. The other exits or was never admitted.
        let has_moved = self.wait_for_voter(&[&original_address, &clone_address]).await? == clone_address;
        self.kill_daemon(spare);
        if has_moved {
            self.kill_daemon(participant);
            clear(self.master_dir(master))?;
            copy(&disk, self.master_dir(master))?;
        }
        self.start_daemon(participant).await?;
        self.wait_for_voter(&[&original_address]).await?;
        Ok(has_moved)
    }

    /// Waits until the leader reports a live voter at one of `addresses`, and returns that address.
    async fn wait_for_voter(&self, addresses: &[&str]) -> Result<String> {
        let client = self.client();
        let voter = poll(START_TIMEOUT, async || {
            let masters = client.status().await.map(|status| status.masters).unwrap_or_default();
            let mut voters =
                masters.iter().filter(|master| master.live && master.votes).map(|master| &*master.address.0);
            Ok(voters.find(|address| addresses.contains(address)).map(str::to_owned))
        });
        voter.await?.with_context(|| format!("no live voter at {}", addresses.join(" or ")))
    }

    /// Sends a signal, such as SIGSTOP or SIGCONT, to a daemon.
    pub(super) fn signal(&mut self, participant: Participant, signal: Signal) -> Result<()> {
        self.daemon(participant).send_signal(signal)
    }

    /// Returns the daemons that have exited, except those that are `expected` to be down.
    pub(super) fn exited(&mut self, expected: &[Participant]) -> Vec<Participant> {
        let mut participants = self.participants();
        participants
            .retain(|participant| !expected.contains(participant) && !self.daemon(*participant).is_running());
        participants
    }

    /// Returns whether a chunkserver exited because it found no usable volume at startup.
    pub(super) fn found_no_disk(&mut self, participant: Participant) -> bool {
        self.daemon(participant).last_log_line().starts_with("cairn: none of the volumes can be used")
    }

    /// Kills all daemons with SIGKILL, whatever their state.
    pub(super) fn kill_all(&mut self) {
        let spare = self.spare.as_ref().map(|_| Participant::Master(self.masters.len()));
        for participant in self.participants().into_iter().chain(spare) {
            self.kill_daemon(participant);
        }
    }

    /// Sends SIGTERM to all daemons. The error names the first that did not exit with code 0.
    pub(super) async fn shut_down(&mut self) -> Result<(), String> {
        for participant in self.participants().into_iter().rev() {
            match self.daemon(participant).shut_down().await {
                Ok(Some(0)) => {}
                Ok(code) => return Err(format!("{participant} exited with {code:?} after SIGTERM")),
                Err(error) => return Err(format!("{error:#}")),
            }
        }
        Ok(())
    }
}

/// Returns a client with shorter timeouts than in production.
pub(super) fn client(access: &ClusterAccess) -> Cluster {
    client_with_deadline(access, 12_000)
}

/// Like `client`, but operations fail after `operation_deadline_ms` without progress.
pub(super) fn client_with_deadline(access: &ClusterAccess, operation_deadline_ms: u64) -> Cluster {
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
    access.client().tuning(config).identity(identity).connect()
}
