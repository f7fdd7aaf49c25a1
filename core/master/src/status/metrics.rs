//! The master's metrics.

use super::Report;
use super::mirrors::put_mirror_metrics;
use super::quotas::put_quota_metrics;
use super::risk::put_risk_metrics;
use crate::duties::put_duty_metrics;
use cairn_core_types::health::{HEALTH_METRIC, health};
use cairn_core_types::message::Medium;
use cairn_core_types::stats::{Metric, MetricKind, Metrics, put};

/// The number of metrics at the start of the list that a follower can also report.
const FOLLOWER_METRICS: usize = 17;

impl Report<'_> {
    pub(crate) fn metrics(&self) -> Metrics {
        use MetricKind::{Counter, Gauge};
        let status = self.cluster_status();
        let log = self.cx.log.stats();
        let live = status.servers.iter().filter(|server| server.live).count() as u64;
        let servers = || status.servers.iter().filter(|server| server.live);
        let slow = servers().filter(|server| server.slow).count() as u64;
        let total = servers().fold(0_u64, |sum, server| sum.saturating_add(server.total_bytes));
        let free = servers().fold(0_u64, |sum, server| sum.saturating_add(server.free_bytes));
        let [ram, ssd, hdd] = [Medium::Ram, Medium::Ssd, Medium::Hdd].map(|medium| {
            let volumes = servers()
                .flat_map(|server| &server.volumes)
                .filter(|volume| volume.medium.unwrap_or(Medium::Hdd) == medium);
            volumes.fold((0_u64, 0_u64), |(total, free), volume| {
                (total.saturating_add(volume.total_bytes), free.saturating_add(volume.free_bytes))
            })
        });
        let cold = status.cold.clone().unwrap_or_default();
        let space = status.reclamation.clone().unwrap_or_default();
        let general = [
            (Gauge, "cairn_master_uptime_ms", "Milliseconds since the master started.", status.uptime_ms),
            (Counter, "cairn_master_requests_total", "Requests from clients.", self.clients.requests()),
            (Counter, "cairn_master_log_groups_total", "Batches of records written to the log.", log.groups),
            (Counter, "cairn_master_log_records_total", "Records written to the log.", log.records),
            (Counter, "cairn_master_log_syncs_total", "Syncs of the log.", log.syncs),
            (Counter, "cairn_master_log_written_bytes", "Bytes written to the log.", log.bytes_written),
            (Counter, "cairn_master_log_read_bytes", "Bytes of the log read at startup.", log.bytes_read),
            (Gauge, "cairn_master_log_bytes", "Bytes of the log on disk.", log.bytes),
            (Gauge, "cairn_master_log_backlog", "Changes waiting for the log.", self.raft.backlog() as u64),
            (
                Gauge,
                "cairn_master_log_full",
                "Whether there is no space for the log, which blocks all changes.",
                u64::from(status.log_full),
            ),
            (Gauge, "cairn_master_log_index", "Log records applied.", status.log_index),
            (Gauge, "cairn_master_files", "Files.", status.files),
            (Gauge, "cairn_master_directories", "Directories.", status.directories),
            (Gauge, "cairn_master_trash_entries", "Entries in the trash.", status.trash),
            (Gauge, "cairn_master_chunks", "Chunks.", status.chunks),
            (Gauge, "cairn_master_open_chunks", "Chunks open for writing.", status.open_chunks),
            (Gauge, "cairn_master_uploads", "Uploads in progress.", status.uploads),
            (Gauge, "cairn_master_lock_waiters", "Calls waiting for a lock.", self.lock_queues.len() as u64),
            (Gauge, "cairn_master_servers", "Known chunkservers.", status.servers.len() as u64),
            (Gauge, "cairn_master_live_servers", "Live chunkservers.", live),
            (Gauge, "cairn_master_slow_servers", "Chunkservers much slower than the others.", slow),
            (Gauge, "cairn_master_total_bytes", "Capacity of live chunkservers.", total),
            (Gauge, "cairn_master_free_bytes", "Free space on live chunkservers.", free),
            (Gauge, "cairn_master_ram_total_bytes", "Capacity in memory.", ram.0),
            (Gauge, "cairn_master_ram_free_bytes", "Free space in memory.", ram.1),
            (Gauge, "cairn_master_ssd_total_bytes", "Capacity on SSDs.", ssd.0),
            (Gauge, "cairn_master_ssd_free_bytes", "Free space on SSDs.", ssd.1),
            (Gauge, "cairn_master_hdd_total_bytes", "Capacity on other disks.", hdd.0),
            (Gauge, "cairn_master_hdd_free_bytes", "Free space on other disks.", hdd.1),
            (
                Gauge,
                "cairn_master_few_racks_chunks",
                "Chunks in fewer racks than they could be.",
                status.few_racks,
            ),
            (
                Gauge,
                "cairn_master_snapshot_late",
                "Whether a scheduled snapshot is overdue.",
                u64::from(status.snapshot_trouble.is_some()),
            ),
            (
                Gauge,
                "cairn_master_under_replicated_chunks",
                "Chunks below their replication target.",
                status.under_replicated,
            ),
            (Gauge, "cairn_master_missing_chunks", "Chunks without a readable replica.", status.missing),
            (
                Gauge,
                "cairn_master_over_replicated_chunks",
                "Chunks above their replication target.",
                status.over_replicated,
            ),
            (Gauge, "cairn_master_seals", "Chunks being sealed.", self.seals.len() as u64),
            (Gauge, "cairn_master_copies", "Repair copies in flight.", status.repairs),
            (Counter, "cairn_master_copies_done_total", "Copies completed.", self.repair.done()),
            (Counter, "cairn_master_copy_errors_total", "Copies that failed.", self.repair.errors()),
            (
                Counter,
                "cairn_master_moved_bytes_total",
                "Bytes that were ordered to move to other disks.",
                self.repair.moved_bytes(),
            ),
            (
                Gauge,
                "cairn_master_bytes_to_move",
                "Bytes to move from disks that are much fuller than others.",
                status.bytes_to_move,
            ),
            (Gauge, "cairn_master_groups", "Stripes used by erasure coding.", cold.groups),
            (
                Gauge,
                "cairn_master_hurt_groups",
                "Degraded stripes: they lack a shard, or have two on one chunkserver.",
                cold.hurt,
            ),
            (
                Gauge,
                "cairn_master_coded_bytes",
                "Bytes of data protected by erasure coding.",
                cold.coded_bytes,
            ),
            (
                Gauge,
                "cairn_master_saved_bytes",
                "Bytes that additional replicas of the encoded data would take.",
                cold.saved_bytes,
            ),
            (Gauge, "cairn_master_parity_bytes", "Bytes of parity.", cold.parity_bytes),
            (
                Gauge,
                "cairn_master_dead_member_bytes",
                "Bytes of deleted chunks that their stripes still need.",
                cold.dead_bytes,
            ),
            (Counter, "cairn_master_derived_total", "Lost shards that were reconstructed.", cold.derived),
            (
                Counter,
                "cairn_master_derive_errors_total",
                "Failed encodings, parity verifications and reconstructions.",
                self.stripes.errors(),
            ),
            (Gauge, "cairn_master_snapshots", "Snapshots of directories.", status.snapshots),
            (
                Gauge,
                "cairn_master_snapshot_bytes",
                "Bytes on disks that only snapshots may need.",
                status.snapshot_bytes,
            ),
            (
                Gauge,
                "cairn_master_lost_scratch_chunks",
                "Scratch chunks that were stored only in memory and are lost.",
                status.lost_scratch,
            ),
            (Counter, "cairn_master_drops_total", "Replicas ordered to be dropped.", self.deletion.dropped()),
            (
                Gauge,
                "cairn_master_garbage_bytes",
                "Dead and retained bytes in replicated chunks, before replication.",
                space.garbage_bytes,
            ),
            (Gauge, "cairn_master_garbage_limit_bytes", "The bound on the garbage.", space.garbage_limit),
            (
                Gauge,
                "cairn_master_early_deletion_near",
                "Whether the cluster is nearly full, and may soon delete trash or scheduled snapshots.",
                space.is_early_deletion_near.into(),
            ),
            (
                Counter,
                "cairn_master_early_deleted_trash_entries_total",
                "Trash entries that were deleted early for lack of space.",
                space.deleted_trash_entries,
            ),
            (
                Counter,
                "cairn_master_early_deleted_snapshots_total",
                "Scheduled snapshots that were deleted early for lack of space.",
                space.deleted_snapshots,
            ),
            (
                Gauge,
                "cairn_master_last_early_deletion_timestamp_seconds",
                "The Unix time of the last early deletion, or 0.",
                space.last_early_deletion.map_or(0, |at| at.0 / 1_000),
            ),
        ];
        let masters = &status.masters;
        let silent = masters.iter().filter(|master| !master.live).count() as u64;
        let leads = self.raft.leader_term.is_some();
        let raft = [
            (Gauge, "cairn_master_leads", "Whether this master is the leader.", u64::from(leads)),
            (Gauge, "cairn_master_term", "The current Raft term.", self.raft.consensus.raft_status().term),
            (Gauge, "cairn_master_masters", "Masters in the cluster.", masters.len() as u64),
            (Gauge, "cairn_master_silent_masters", "Masters that this one cannot reach.", silent),
        ];
        let mut metrics = Metrics::new();
        // Only the leader knows the state of chunkservers, replicas and the other masters.
        let (general, raft) = if self.raft.follows(self.cx.now) {
            (&general[..FOLLOWER_METRICS], &raft[..3])
        } else {
            (&general[..], &raft[..])
        };
        for (kind, name, help, value) in general.iter().chain(raft) {
            put(&mut metrics, *kind, name, help, *value);
        }
        if !self.raft.follows(self.cx.now) {
            let standbys = self.cx.catalog.list_standbys(self.cx.wall.at(self.cx.now));
            put_mirror_metrics(&mut metrics, &standbys, self.cx.wall.is_settled());
            put_risk_metrics(&mut metrics, &status);
            metrics.push(Metric {
                name: HEALTH_METRIC.into(),
                label: Some(("state".into(), health(&status).word().into())),
                kind: Gauge,
                help: "Always 1. The label is the `health` of `cairn status --json`.".into(),
                value: 1.0,
            });
            put_quota_metrics(&mut metrics, &self.cx.catalog);
            put_duty_metrics(&mut metrics, &status.duties);
        }
        metrics
    }
}
