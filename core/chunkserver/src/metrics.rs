//! Collects the chunkserver's metrics.

use alloc::string::ToString;

use super::Chunkserver;
use super::context::Counters;
use cairn_core_types::message::ReplicaState::{Damaged, Fenced, Open, Sealed};
use cairn_core_types::message::{Pace, Traffic, VolumeCondition};
use cairn_core_types::stats::{Metric, MetricKind, Metrics, put};

impl Chunkserver {
    pub(super) fn metrics(&self) -> Metrics {
        let mut all = Metrics::new();
        let totals = self.store.replicas.totals();
        let count = |state| totals.count(state);
        let bytes = totals.bytes;
        let gauge = MetricKind::Gauge;
        let counter = MetricKind::Counter;
        let jobs = self.jobs.len() as u64;
        let purges = self.quarantine.len() as u64;
        let Counters { damage_found, damaged_journals, flushed, traffic } = self.cx.counters;
        let scrubs = &self.scrubs;
        let Pace { answer_us, sync_us } = self.session.pace();
        let Traffic { read_bytes, written_bytes, copied_bytes } = traffic;
        for (kind, name, help, value) in [
            (gauge, "cairn_chunkserver_replicas_open", "Replicas open for appends.", count(Open)),
            (gauge, "cairn_chunkserver_replicas_fenced", "Replicas waiting for their seal.", count(Fenced)),
            (gauge, "cairn_chunkserver_replicas_sealed", "Sealed replicas.", count(Sealed)),
            (gauge, "cairn_chunkserver_replicas_damaged", "Replicas known to be damaged.", count(Damaged)),
            (gauge, "cairn_chunkserver_chunk_bytes", "Bytes of all replicas.", bytes),
            (gauge, "cairn_chunkserver_reads", "Reads in flight.", self.reads.len() as u64),
            (
                gauge,
                "cairn_chunkserver_degraded_reads",
                "Degraded reads that are being decoded or are queued.",
                self.decodes.len() as u64,
            ),
            (
                counter,
                "cairn_chunkserver_degraded_read_bytes_total",
                "Bytes decoded for clients.",
                self.decodes.decoded_bytes(),
            ),
            (
                counter,
                "cairn_chunkserver_degraded_read_failures_total",
                "Degraded reads that found too few shards or timed out in the queue.",
                self.decodes.failures(),
            ),
            (gauge, "cairn_chunkserver_jobs", "Orders from the master being executed.", jobs),
            (gauge, "cairn_chunkserver_quarantine_files", "Files waiting to be purged.", purges),
            (counter, "cairn_chunkserver_damage_found_total", "Replicas found to be damaged.", damage_found),
            (
                counter,
                "cairn_chunkserver_damaged_journals_total",
                "Journals found damaged.",
                damaged_journals,
            ),
            (
                counter,
                "cairn_chunkserver_scrubbed_bytes_total",
                "Bytes verified by scrubbing.",
                scrubs.bytes(),
            ),
            (counter, "cairn_chunkserver_flushed_total", "Replicas made durable after their seal.", flushed),
            (
                counter,
                "cairn_chunkserver_second_replicas_total",
                "Duplicate replicas moved to the quarantine.",
                self.quarantine.duplicates_found(),
            ),
            (
                gauge,
                "cairn_chunkserver_answer_us",
                "Recent median time from a heartbeat being due to its response, in microseconds.",
                answer_us,
            ),
            (
                gauge,
                "cairn_chunkserver_sync_us",
                "Recent median duration of a journal sync, in microseconds.",
                sync_us,
            ),
            (
                counter,
                "cairn_chunkserver_read_bytes_total",
                "Bytes sent to readers, including other chunkservers.",
                read_bytes,
            ),
            (counter, "cairn_chunkserver_written_bytes_total", "Bytes received from writers.", written_bytes),
            (
                counter,
                "cairn_chunkserver_copied_bytes_total",
                "Bytes fetched from other chunkservers.",
                copied_bytes,
            ),
        ] {
            put(&mut all, kind, name, help, value);
        }
        for (index, volume) in (0..).zip(self.store.volumes.iter()) {
            let journal = &self.store.journals[index];
            let flusher = &self.store.flushers[index];
            let (total, free) = volume.space().unwrap_or((0, 0));
            let condition = self.store.condition(&self.cx, index);
            let encryption = self.cx.encryption(index).unwrap_or_default();
            let has_condition = |wanted| u64::from(condition == wanted);
            for (name, kind, help, value) in [
                (
                    "cairn_volume_ready",
                    gauge,
                    "1 if the volume is in service.",
                    u64::from(volume.is_in_service()),
                ),
                (
                    "cairn_volume_hung",
                    gauge,
                    "1 if the disk does not complete operations.",
                    u64::from(volume.is_hung() && condition != VolumeCondition::Locked),
                ),
                (
                    "cairn_volume_encrypted",
                    gauge,
                    "1 if the volume is encrypted at rest.",
                    u64::from(encryption.is_encrypted()),
                ),
                (
                    "cairn_volume_locked",
                    gauge,
                    "1 if the kernel lacks the volume's key.",
                    has_condition(VolumeCondition::Locked),
                ),
                (
                    "cairn_volume_key_lost",
                    gauge,
                    "1 if the key file or command does not supply that key.",
                    u64::from(encryption.key_lost),
                ),
                (
                    "cairn_volume_compression_saved_bytes",
                    gauge,
                    "Space that the file system saves by compression.",
                    self.store.compression_saved_bytes(index),
                ),
                (
                    "cairn_volume_oldest_operation_seconds",
                    gauge,
                    "Age of the oldest disk operation in flight.",
                    self.cx.out.watch.oldest(index).as_ms() / 1_000,
                ),
                (
                    "cairn_volume_full",
                    gauge,
                    "1 if only the reserved space is left.",
                    has_condition(VolumeCondition::Full),
                ),
                (
                    "cairn_volume_no_inodes",
                    gauge,
                    "1 if the file system is out of inodes.",
                    has_condition(VolumeCondition::NoInodes),
                ),
                (
                    "cairn_volume_read_only",
                    gauge,
                    "1 if the file system is read-only.",
                    has_condition(VolumeCondition::ReadOnly),
                ),
                (
                    "cairn_volume_missing",
                    gauge,
                    "1 if the volume's directory is missing.",
                    has_condition(VolumeCondition::Missing),
                ),
                ("cairn_volume_quarantine_bytes", gauge, "Bytes waiting to be purged.", volume.quarantined()),
                ("cairn_volume_total_bytes", gauge, "Capacity.", total),
                ("cairn_volume_free_bytes", gauge, "Free space.", free),
                ("cairn_volume_journal_bytes", gauge, "Length of the journal.", journal.length()),
                (
                    "cairn_volume_unsynced_bytes",
                    gauge,
                    "Sealed bytes that are not synced yet.",
                    flusher.cost(),
                ),
                ("cairn_volume_journal_syncs_total", counter, "Syncs of the journal.", journal.syncs()),
            ] {
                all.push(Metric {
                    name: name.into(),
                    label: Some(("volume".into(), index.to_string())),
                    kind,
                    help: help.into(),
                    value: value as f64,
                });
            }
        }
        all
    }
}
