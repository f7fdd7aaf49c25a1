//! The shape of a cluster: its topology and settings. Each seed generates a new one, so that no fixed choice
//! can hide a bug.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::config::{ChunkserverConfig, ClientConfig, MasterConfig};
use cairn_core::id::Durability;
use cairn_core::message::Medium;
use cairn_core::rng::Rng;
use runtime_sim::{REMEMBERED_CLIENTS, small_limits};
use serde::{Deserialize, Serialize};

use crate::workload::mix::Mix;
use crate::workload::operation::Storage;

/// A disk timeout that the faults of a run can exceed.
pub(crate) const SHORT_DISK_TIMEOUT_MS: u64 = 1_000;

/// A cluster's topology and settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shape {
    /// The number of masters. If absent, there is one.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub masters: usize,
    /// Whether only the first master writes checkpoints and truncates its log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lone_checkpoints: bool,
    pub servers: Vec<ServerShape>,
    /// The number of client machines.
    pub clients: usize,
    /// The hosts that the clients and mounts take in turn. If absent, none is beside a chunkserver.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_hosts: Vec<ClientHost>,
    /// The number of users, spread over the clients.
    pub users: usize,
    /// The storage options that files use.
    pub storages: Vec<Storage>,
    pub master: MasterConfig,
    pub chunkserver: ChunkserverConfig,
    pub client: ClientConfig,
    /// Minimum message latency, in microseconds.
    pub latency_us: u64,
    /// Maximum additional latency, in microseconds.
    pub jitter_us: u64,
    /// Maximum clock drift, in parts per million.
    pub drift_ppm: u32,
    /// The slowdown factor of all disks. With slower disks, more operations are in flight when a fault hits.
    pub disk_slow_factor: u32,
    /// Set for a secure cluster, whose chunkservers require an access token from the master.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<MembersShape>,
    /// Whether the disks of all masters and chunkservers are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// The state machines' limits that are lower than in production, by name. If absent, they are
    /// [`small_limits`].
    #[serde(default = "small_limits", skip_serializing_if = "are_small_limits")]
    pub limits: BTreeMap<String, u64>,
    /// The weights of the programs that choose their calls during the run.
    #[serde(default, skip_serializing_if = "Mix::is_uniform")]
    pub mix: Mix,
}

/// The host of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientHost {
    /// The indexes of the chunkservers on it.
    pub servers: Vec<usize>,
    /// Whether the client requests a replica of each new chunk there.
    pub local_writes: bool,
}

impl ClientHost {
    /// Draws the hosts for a cluster of this many chunkservers.
    pub fn draw(seed: u64, servers: usize) -> Vec<ClientHost> {
        let mut rng = Rng::stream(seed, "client hosts");
        let count = rng.below(4);
        let host = |_| {
            let neighbors = if rng.chance(1, 4) { 2 } else { 1 };
            let servers = (0..neighbors).map(|_| rng.below(servers as u64) as usize).collect();
            ClientHost { servers, local_writes: rng.chance(1, 2) }
        };
        (0..count).map(host).collect()
    }
}

/// The settings of a secure cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MembersShape {
    /// Whether tokens must travel encrypted.
    pub private: bool,
    /// Whether the masters refuse plain disks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_encryption: bool,
}

fn one() -> usize {
    1
}

fn is_one(masters: &usize) -> bool {
    *masters == 1
}

fn are_small_limits(limits: &BTreeMap<String, u64>) -> bool {
    *limits == small_limits()
}

/// A chunkserver's rack and volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerShape {
    pub rack: String,
    /// The number of volumes.
    pub volumes: u16,
    /// The medium of each volume. If absent, all are HDDs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub media: Vec<Medium>,
}

impl ServerShape {
    /// Returns a server with HDDs in the rack with this number.
    pub fn new(rack: u64, volumes: u16) -> ServerShape {
        ServerShape { rack: format!("rack{rack}"), volumes, media: Vec::new() }
    }
}

impl Default for Shape {
    /// Three servers in three racks, with the daemons' default settings except for small free-space reserves.
    fn default() -> Shape {
        Shape {
            masters: 1,
            lone_checkpoints: false,
            servers: (0..3).map(|rack| ServerShape::new(rack, 1)).collect(),
            clients: 1,
            users: 0,
            storages: vec![Storage::default()],
            master: MasterConfig { min_free_bytes: 1 << 20, ..MasterConfig::default() },
            chunkserver: ChunkserverConfig { reserve_bytes: 1 << 20, ..ChunkserverConfig::default() },
            client: ClientConfig::default(),
            latency_us: 200,
            jitter_us: 200,
            drift_ppm: 100,
            disk_slow_factor: 1,
            members: None,
            encrypted: false,
            client_hosts: Vec::new(),
            limits: small_limits(),
            mix: Mix::default(),
        }
    }
}

impl Shape {
    /// Returns the first storage options.
    pub(crate) fn storage(&self) -> Storage {
        self.storages.first().copied().unwrap_or_default()
    }

    /// Returns the racks of the initial servers.
    pub fn racks(&self) -> BTreeSet<&str> {
        self.servers.iter().map(|server| &*server.rack).collect()
    }

    /// Generates a random shape.
    pub fn draw(rng: &mut Rng) -> Shape {
        let servers = 3 + rng.below(5) as usize;
        let racks = 1 + rng.below(3);
        let max_volumes = 1 + rng.below(3);
        // Tiny chunks cause many grants and seals.
        let chunk_bytes = 4096 * if rng.chance(1, 5) { 2 + rng.below(6) } else { 8 + rng.below(56) };
        let storages = storages(rng, servers as u8, chunk_bytes);
        let frame_bytes = 4096 << rng.below(3);
        let client = client(rng, frame_bytes);
        // On a fast network, responses arrive much sooner than disk operations complete.
        let has_fast_network = rng.chance(1, 4);
        let mut shape = Shape {
            servers: (0..servers as u64)
                .map(|i| ServerShape::new(i % racks, 1 + rng.below(max_volumes) as u16))
                .collect(),
            clients: 1 + rng.below(3) as usize,
            users: 3 + rng.below(3) as usize,
            master: master(rng, chunk_bytes),
            chunkserver: chunkserver(rng, min_window(&client)),
            client,
            storages,
            latency_us: if has_fast_network { 20 + rng.below(80) } else { 50 + rng.below(1_000) },
            jitter_us: rng.below(if has_fast_network { 100 } else { 2_000 }),
            drift_ppm: rng.below(500) as u32,
            disk_slow_factor: [1, 1, 8, 40][rng.below(4) as usize],
            ..Shape::default()
        };
        shape.chunkserver.lazy_sync_ms = 50 + rng.below(3_000);
        // In most worlds small writes go into the journal. In the others each chunk file is synced.
        shape.chunkserver.small_write_bytes = [0, 700, 64 << 10][shape.chunkserver.lazy_sync_ms as usize % 3];
        shape.chunkserver.lazy_sync_bytes = if rng.chance(1, 4) { 2 << 20 } else { 64 << 20 };
        if shape.chunkserver.reconnect_ms.is_multiple_of(2) {
            shape.chunkserver.disk_timeout_ms = SHORT_DISK_TIMEOUT_MS;
            shape.master.disk_timeout_ms = SHORT_DISK_TIMEOUT_MS;
        }
        shape
    }

    /// Restores the default timeouts, except the retention times and the expiry of uploads.
    pub(crate) fn use_shipped_timeouts(&mut self) {
        macro_rules! restore {
            ($part:ident: $($field:ident),*) => { $(self.$part.$field = Shape::default().$part.$field;)* };
        }
        restore!(master: heartbeat_ms, dead_after_ms, block_report_ms, lease_ms, seal_grace_ms, seal_timeout_ms);
        restore!(master: startup_grace_ms, repair_delay_ms, repair_timeout_ms, disk_timeout_ms);
        restore!(chunkserver: reconnect_ms, copy_timeout_ms, lazy_sync_ms, tail_idle_ms, disk_timeout_ms);
        restore!(client: request_timeout_ms, operation_deadline_ms, retry_ms, read_timeout_ms, append_timeout_ms);
        self.master.upload_expiry_ms = 30_000;
        self.client.keep_upload_ms = 5_000;
    }

    /// Returns how many servers may lose their data without losing acknowledged bytes. That is none if a
    /// write quorum is 1, and otherwise one, because a seal guarantees only two replicas (chunk protocol,
    /// rule 7).
    pub fn max_victims(&self) -> usize {
        usize::from(self.storages.iter().all(|s| s.quorum >= 2))
    }

    /// Returns the most replicas that a new file can have. Mounts use the master's default.
    pub(crate) fn max_replication(&self) -> usize {
        self.storages.iter().map(|storage| storage.replication).fold(self.master.replication, u8::max).into()
    }

    /// Whether losing power may lose acknowledged bytes.
    pub fn is_relaxed(&self) -> bool {
        self.storages.iter().any(|s| s.relaxed)
    }
}

fn storages(rng: &mut Rng, servers: u8, chunk_bytes: u64) -> Vec<Storage> {
    let allows_single_replica = rng.chance(1, 6);
    let relaxed = rng.chance(1, 4);
    (0..1 + rng.below(2))
        .map(|_| {
            let replication = match rng.below(8) {
                0 if allows_single_replica => 1,
                0..=1 => 2,
                2 => servers.min(4),
                _ => 3,
            };
            let quorum = if allows_single_replica && rng.chance(1, 2) {
                1
            } else if rng.chance(1, 4) && replication >= 2 {
                2 + rng.below(u64::from(replication) - 1) as u8
            } else {
                replication / 2 + 1
            };
            Storage { replication, quorum, chunk_bytes, relaxed }
        })
        .collect()
}

fn master(rng: &mut Rng, chunk_bytes: u64) -> MasterConfig {
    let heartbeat_ms = 100 + rng.below(200);
    let config = MasterConfig {
        heartbeat_ms,
        dead_after_ms: heartbeat_ms * (5 + rng.below(6)),
        block_report_ms: 1_000 + rng.below(2_000),
        lease_ms: heartbeat_ms * (3 + rng.below(4)),
        seal_grace_ms: 20 + rng.below(100),
        seal_timeout_ms: 500 + rng.below(1_000),
        upload_expiry_ms: 4_000 + rng.below(4_000),
        undelete_ms: if rng.chance(1, 2) { 3_600_000 } else { 2_000 },
        garbage_allowance_bytes: 8 * chunk_bytes,
        startup_grace_ms: 1_500 + rng.below(1_000),
        repair_delay_ms: 200 + rng.below(800),
        repair_streams: [2, 3, 4, 5, 6, 7, 8, 0][rng.below(8) as usize],
        repair_streams_per_server: 1 + rng.below(4) as u32,
        repair_timeout_ms: 2_000 + rng.below(3_000),
        background_bytes_per_second: 4 << 20,
        log_segment_bytes: 2048 << rng.below(6),
        checkpoint_bytes: 0,
        remembered_clients: REMEMBERED_CLIENTS,
        replication: 3,
        quorum: 0,
        chunk_bytes,
        min_free_bytes: 1 << 20,
        step_budget: 8 + rng.below(60) as u32,
        ..MasterConfig::default()
    };
    // Derived instead of drawn, so that it consumes no random numbers and existing seeds keep their plans.
    MasterConfig { checkpoint_bytes: config.log_segment_bytes * 2, ..config }
}

/// Returns the smallest chunkserver window that holds everything such a client can have in flight. A lagging
/// replica then has no room to spare.
pub(crate) fn min_window(client: &ClientConfig) -> u64 {
    client.write_window_bytes + u64::from(client.frame_bytes)
}

fn chunkserver(rng: &mut Rng, min_window: u64) -> ChunkserverConfig {
    ChunkserverConfig {
        reserve_bytes: 1 << 20,
        quarantine_ms: 500 + rng.below(3_000),
        scrub_bytes_per_second: (8 << 20) << rng.below(3),
        journal_bytes: 2048 << rng.below(7),
        reads_per_connection: if rng.chance(1, 2) { 1 << rng.below(3) } else { 4 + rng.below(60) as u32 },
        append_window_bytes: min_window * if rng.chance(1, 2) { 1 } else { 2 + rng.below(6) },
        reconnect_ms: 50 + rng.below(200),
        copy_read_bytes: 262_144 >> rng.below(4).min(2),
        copy_reads: 1 + rng.below(4) as u32,
        copy_timeout_ms: 400 + rng.below(800),
        tail_idle_ms: 200 + rng.below(3_000),
        ..ChunkserverConfig::default()
    }
}

fn client(rng: &mut Rng, frame_bytes: u32) -> ClientConfig {
    let has_tiny_cache = rng.chance(1, 2);
    ClientConfig {
        request_timeout_ms: 300 + rng.below(500),
        operation_deadline_ms: 4_000 + rng.below(4_000),
        retry_ms: 10 + rng.below(40),
        read_timeout_ms: 300 + rng.below(300),
        append_timeout_ms: 400 + rng.below(800),
        write_window_bytes: u64::from(frame_bytes) * (2 + rng.below(14)),
        frame_bytes,
        read_bytes: 4096 << rng.below(5),
        parallel_reads: 1 + rng.below(6) as u32,
        cache_entries: 1 + rng.below(if has_tiny_cache { 2 } else { 60 }) as u32,
        keep_upload_ms: 500 + rng.below(1_000),
        settle_ms: [0, 0, 50, 300, 1_000][rng.below(5) as usize],
        durability: Durability::Sync,
        ..ClientConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bug that the simulator finds must be possible in a real cluster.
    #[test]
    fn every_generated_shape_has_valid_settings() {
        for seed in 0..10_000 {
            let shape = Shape::draw(&mut Rng::new(seed));
            let results = [
                shape.master.validate(),
                shape.chunkserver.validate(shape.client.frame_bytes),
                shape.client.validate(),
            ];
            for result in results {
                assert_eq!(result, Ok(()), "seed {seed}");
            }
        }
    }
}
