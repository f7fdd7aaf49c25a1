//! Reports for operators: cluster status, `fsck` findings and metrics.

use alloc::format;
use alloc::vec::Vec;

use super::Master;
use super::catalog::{Chunk, OpenChunk, Owner, resolve_options};
use super::chunks::locations::Replica;
use super::machine::Phase;
use super::outlook::put_risk_metrics;
use super::servers::Server;
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{Address, ChunkId, FileId, ServerId};
use crate::message::{
    ClusterStatus, Finding, GroupProblem, Keeping, MasterReply, Medium, Member, Problem, ReplicaReport,
    ServerStatus, StorageOptions, Stray, VolumeCondition, VolumeStatus,
};
use crate::stats::{MetricKind, Metrics, put};
use crate::time::{Span, Time};

/// The maximum number of chunks examined for one page of findings. Each may need a path lookup, and other
/// requests wait meanwhile.
const MAX_FSCK: u32 = 500;

/// `fsck` checks files after all chunks. Its cursor is then a file id plus this value, which no chunk id
/// reaches.
const OF_FILES: u64 = 1 << 63;

/// Chunkservers reconnect to a new or restarted leader within this time.
pub(super) const ARRIVED_WITHIN: Span = Span::from_ms(2_000);

/// The number of metrics at the start of the list that a follower can also report.
const KNOWN_TO_ALL: usize = 17;

impl Master {
    fn uptime(&self, now: Time) -> Span {
        self.started.map_or(Span::ZERO, |started| now.since(started))
    }

    /// Returns the numbers of sealed chunks that are under-replicated (including missing), missing,
    /// over-replicated, and lost from memory.
    pub(super) fn class_counts(&self) -> (u64, u64, u64, u64) {
        let counts = self.catalog.counts();
        let (under, missing, over, lost) =
            self.chunks.locations.class_counts(counts.chunks - counts.open_chunks, counts.scratch_chunks);
        let harm = self.chunks.health.harm;
        (under + harm.shared, missing.saturating_sub(harm.spared), over, lost)
    }

    /// Returns the addresses of all masters. The list is empty if the cluster has only ever had one.
    pub(super) fn master_addresses(&self) -> Vec<Address> {
        self.catalog.masters().values().map(|seat| seat.address.clone()).collect()
    }

    /// Returns whether every chunkserver in the catalog has sent a complete block report.
    pub(super) fn has_heard_all(&self) -> bool {
        self.is_ready() && self.catalog.places().all(|(server, _)| self.chunks.locations.has_told_all(server))
    }

    /// Returns whether chunkservers are still registering or reporting, so that a missing chunk may appear in
    /// a moment.
    pub(super) fn awaits_reports(&self, now: Time) -> bool {
        let Phase::Ready { since } = self.phase else { return false };
        let may_come = now < since + ARRIVED_WITHIN;
        self.catalog.places().any(|(server, _)| match self.servers.by_id(server) {
            Some(known) => known.live && !self.chunks.locations.has_told_all(server),
            None => may_come,
        })
    }

    /// Returns the error for requests that must wait for those reports.
    pub(super) fn awaiting_reports(&self) -> MasterError {
        let master = if self.catalog.voters() > 1 { "new leader" } else { "master" };
        MasterError::Unavailable(format!("waiting for chunkservers to report to the {master}"))
    }

    fn wanted(&self, now: Time) -> Option<u8> {
        if self.chunks.repair.under_way() > 0 || !self.grace_is_over(now) {
            return None;
        }
        let endangered = self.chunks.locations.index().endangered().take(MAX_FSCK as usize);
        let below = endangered.filter_map(|chunk| {
            let expected = self.expected(chunk);
            let (_, goal) = expected?;
            (self.chunks.locations.good(chunk, expected) < goal.replicas).then_some(goal.replicas)
        });
        below.max().max(self.wanted_by_groups())
    }

    pub(super) fn cluster_status(&self, now: Time) -> ClusterStatus {
        let (counts, space) = (self.catalog.counts(), self.space());
        let (under_replicated, missing, over_replicated, lost_scratch) = self.class_counts();
        let (moves, bytes_to_move) = self.to_move();
        let is_lost = |tail: ChunkId| {
            let open = self.catalog.open_chunk(tail);
            open.is_some_and(|open| self.is_lost(open)) || self.awaits_replica_of_backup(now, tail)
        };
        let tails = self.catalog.tails_after(FileId(0));
        let missing = missing + tails.filter(|(_, tail)| is_lost(*tail)).count() as u64;
        let stuck =
            self.chunks.seals.keys().filter(|tail| self.is_stuck(now, **tail).is_some() && !is_lost(**tail));
        let under_replicated = under_replicated + stuck.count() as u64;
        let (snapshot_trouble, snapshot_trouble_since) = self.snapshot_jobs.trouble.clone().unzip();
        ClusterStatus {
            cluster: self.log.cluster(),
            servers: self.server_statuses(now),
            files: counts.files,
            directories: counts.directories,
            trash: counts.trash,
            chunks: counts.chunks,
            open_chunks: counts.open_chunks,
            under_replicated,
            missing,
            over_replicated,
            repairs: self.chunks.repair.under_way() as u64,
            uploads: counts.uploads,
            log_index: self.catalog.applied(),
            log_bytes: self.log.stats().bytes,
            log_full: self.log.is_full(),
            starting: !self.grace_is_over(now) && !self.has_heard_all() || !self.knows_groups(),
            uptime_ms: self.uptime(now).as_ms(),
            dead_after_ms: self.config.dead_after_ms,
            file_bytes: space.files,
            trash_bytes: space.trash,
            upload_bytes: space.uploads,
            shared_bytes: space.shared,
            dead_bytes: space.dead,
            trash_until: self.catalog.last_trash_expiry(self.config.undelete_ms),
            outdated: self.why_outdated(now).map(Into::into),
            wanted: self.wanted(now),
            masters: self.group.masters_status(self.view(now)),
            access: self.access.status(),
            quorum: resolve_options(StorageOptions::default(), &self.config).quorum,
            backlog: self.left_to_do(now),
            cleanings_asked: self.surveyor.asked,
            mixed_chunks: self.mixed_chunks(now),
            moves,
            bytes_to_move,
            move_rate: self.config.background_bytes_per_second,
            lost_scratch,
            classes_pending: self.catalog.has_classes()
                && (!self.chunks.walk.is_over || self.moves_to_media() || self.next_coding_step().is_some()),
            snapshots: self.catalog.snapshot_count(),
            snapshot_bytes: space.snapshots,
            snapshot_trouble,
            snapshot_trouble_since,
            few_racks: self.chunks.racks.len() + self.chunks.health.harm.few_racks,
            cold: Some(self.cold_status(now)),
            corrupt: if missing > 0 { self.corrupt_chunks().min(missing) } else { 0 },
            next_repair_ms: self.next_repair(now).map(|at| at.since(now).as_ms()),
            recalls: self.recalls(now),
        }
    }

    /// Returns the status of every registered server, and of the cluster's servers that have not registered
    /// yet.
    pub(super) fn server_statuses(&self, now: Time) -> Vec<ServerStatus> {
        let met = self.servers.iter().map(|(id, server)| self.server_status(now, id, server));
        let silence = self.uptime(now).as_ms();
        let absent = self.absent().map(|(id, place)| ServerStatus {
            server: id,
            address: place.address.clone(),
            rack: place.rack.clone(),
            live: silence < self.config.dead_after_ms,
            last_heartbeat_ms: silence,
            replicas: 0,
            total_bytes: 0,
            free_bytes: 0,
            volumes: Vec::new(),
            connected: false,
            draining: self.catalog.is_draining(id),
            needed_for: None,
            traffic: None,
            paths: Vec::new(),
            pace: None,
            slow: false,
        });
        met.chain(absent).collect()
    }

    fn server_status(&self, now: Time, id: ServerId, server: &Server) -> ServerStatus {
        ServerStatus {
            server: id,
            address: server.address.clone(),
            rack: server.rack.clone(),
            live: server.live,
            last_heartbeat_ms: now.since(server.last_heard).as_ms(),
            replicas: self.chunks.locations.held_by(id),
            total_bytes: server.total_bytes(),
            free_bytes: server.free_bytes(),
            volumes: server.volumes.iter().map(|volume| self.as_granted(server, volume)).collect(),
            connected: server.peer.is_some(),
            draining: !self.stays(id),
            needed_for: self.needed_for(now, id),
            traffic: server.traffic,
            paths: server.paths.clone(),
            pace: server.tempo.told,
            slow: server.is_slow(),
        }
    }

    /// Returns a volume's status as users experience it: full if it gets no new chunks, even if it still
    /// accepts other writes.
    fn as_granted(&self, server: &Server, volume: &VolumeStatus) -> VolumeStatus {
        let floor = self.config.min_free_bytes.saturating_add(self.config.chunk_bytes);
        let is_full = volume.writable
            && volume.condition == Some(VolumeCondition::Good)
            && server.free_of(volume).saturating_add(volume.quarantine_bytes) < floor;
        match is_full {
            true => VolumeStatus { writable: false, condition: Some(VolumeCondition::Full), ..*volume },
            false => *volume,
        }
    }

    pub(super) fn fsck(&self, now: Time, after: Option<ChunkId>, limit: u32) -> MasterReply {
        let limit = limit.clamp(1, MAX_FSCK) as usize;
        let mut findings = Vec::new();
        let first = after.and_then(|after| after.0.checked_sub(OF_FILES));
        if first.is_none() {
            let chunks: Vec<ChunkId> =
                self.catalog.chunks_after(after).take(limit).map(|(id, _)| id).collect();
            findings.extend(chunks.iter().filter_map(|chunk| self.finding(now, *chunk)));
            if chunks.len() == limit {
                return MasterReply::Findings { findings, next: chunks.last().copied() };
            }
        }
        let left = limit.saturating_sub(findings.len()).max(1);
        let (files, next) = self
            .catalog
            .cut_files(FileId(first.unwrap_or(0)), left, |chunk, entry| self.is_there(now, chunk, entry));
        findings.extend(files.into_iter().filter_map(|(file, chunk)| {
            let (path, Keeping { replicas: goal, class }) =
                (self.catalog.path_of(file), self.catalog.chunk(chunk)?.keeping());
            Some(Finding {
                chunk,
                path,
                problem: Problem::Missing,
                good: 0,
                goal,
                class: Some(class.while_young()),
                lacks_racks: 0,
                in_group: None,
                corrupt: self.corrupt_replicas(chunk) > 0,
                tolerance: None,
            })
        }));
        MasterReply::Findings { findings, next: next.map(|file| ChunkId(OF_FILES + file.0)) }
    }

    /// Returns a page of replicas whose chunk ids this log did not issue.
    pub(super) fn strays(&self, after: Option<ChunkId>, limit: u32) -> MasterReply {
        let limit = limit.clamp(1, MAX_FSCK) as usize;
        let chunks: Vec<ChunkId> = self.chunks.locations.chunks_after(after).take(limit).collect();
        let next = if chunks.len() == limit { chunks.last().copied() } else { None };
        let stray = |(_, replica): &(_, Replica)| {
            let ReplicaReport { chunk, volume, length, .. } = replica.report;
            Stray { chunk, server: replica.server, volume, length }
        };
        let unknown = chunks.into_iter().filter(|chunk| !self.catalog.gave_out(*chunk));
        let strays = unknown.flat_map(|chunk| {
            self.chunks.locations.replicas(chunk, None).iter().map(stray).collect::<Vec<Stray>>()
        });
        MasterReply::Strays { strays: strays.collect(), next }
    }

    /// Returns whether a quorum of an open chunk's replicas has lost acknowledged data, so that the committed
    /// length cannot be determined. This happens after a power failure in `async` mode, or when their disks
    /// are gone.
    fn is_lost(&self, open: &OpenChunk) -> bool {
        let has_lost = |member: &&Member| {
            let server = self.servers.by_id(member.server).filter(|server| server.is_usable());
            server.is_some_and(|server| !server.stands(member, open.durability))
        };
        open.members.iter().filter(has_lost).count() >= usize::from(open.quorum)
    }

    /// Returns whether a chunk's data is available from the live servers.
    fn is_there(&self, now: Time, chunk: ChunkId, entry: &Chunk) -> bool {
        match entry.open() {
            Some(open) => !self.is_lost(open) && !self.awaits_replica_of_backup(now, chunk),
            None => {
                let expected = self.expected(chunk);
                self.chunks.locations.good(chunk, expected) > 0
                    || self.chunks.locations.is_readable(chunk, expected)
                    || entry.group.is_some() && self.is_spared(chunk)
            }
        }
    }

    fn finding(&self, now: Time, chunk: ChunkId) -> Option<Finding> {
        let entry = self.catalog.chunk(chunk)?;
        let expected = self.expected(chunk);
        let (mut good, goal) = (self.chunks.locations.good(chunk, expected), entry.replicas());
        let mut lacks_racks = 0;
        let (in_group, crowds_rack) = match entry.group {
            Some((group, _)) if self.chunks.locations.is_readable(chunk, expected) => {
                self.member_problem(group, chunk)
            }
            Some(_) => (self.is_spared(chunk).then_some(GroupProblem::Lost), false),
            None => (None, false),
        };
        let problem = match entry.open() {
            Some(open) => match entry.owner {
                Owner::Upload(upload) => {
                    let silent = ms(self.config.upload_expiry_ms / 2);
                    let seen = self.clients.uploads.get(&upload);
                    seen.is_none_or(|seen| now >= *seen + silent).then_some(Problem::Unsettled)?
                }
                Owner::File(_) if !self.is_there(now, chunk, &entry) => {
                    good = 0;
                    Problem::Missing
                }
                // Lost replicas are replaced after the next seal.
                Owner::File(_) => {
                    let live = |m: &&Member| self.servers.by_id(m.server).is_some_and(|server| server.live);
                    good = open.members.iter().filter(live).count() as u8;
                    (good < goal).then_some(Problem::UnderReplicated)?
                }
            },
            None if !self.is_there(now, chunk, &entry) => Problem::Missing,
            None if good < goal || in_group.is_some() => Problem::UnderReplicated,
            None if self.chunks.locations.index().is_crowded(chunk) => Problem::OverReplicated,
            None => {
                lacks_racks = self.lacks_racks(chunk).max(crowds_rack.into());
                (lacks_racks > 0).then_some(Problem::UnderReplicated)?
            }
        };
        // Earlier releases do not know the class `cold`.
        let (path, class) = (self.catalog.chunk_path(chunk), Some(entry.class.while_young()));
        let corrupt = self.corrupt_replicas(chunk) > 0;
        let tolerance = entry.group.and_then(|(stripe, _)| self.stripe_tolerance(stripe));
        Some(Finding { chunk, path, problem, good, goal, class, lacks_racks, in_group, corrupt, tolerance })
    }

    pub(super) fn metrics(&self, now: Time) -> Metrics {
        use MetricKind::{Counter, Gauge};
        let status = self.cluster_status(now);
        let log = self.log.stats();
        let live = status.servers.iter().filter(|s| s.live).count() as u64;
        let servers = || status.servers.iter().filter(|s| s.live);
        let slow = servers().filter(|s| s.slow).count() as u64;
        let total = servers().fold(0_u64, |sum, s| sum.saturating_add(s.total_bytes));
        let free = servers().fold(0_u64, |sum, s| sum.saturating_add(s.free_bytes));
        let [ram, ssd, hdd] = [Medium::Ram, Medium::Ssd, Medium::Hdd].map(|medium| {
            let volumes =
                servers().flat_map(|s| &s.volumes).filter(|v| v.medium.unwrap_or(Medium::Hdd) == medium);
            volumes.fold((0_u64, 0_u64), |(total, free), v| {
                (total.saturating_add(v.total_bytes), free.saturating_add(v.free_bytes))
            })
        });
        let cold = status.cold.clone().unwrap_or_default();
        let figures = [
            (Gauge, "cairn_master_uptime_ms", "Milliseconds since the master started.", status.uptime_ms),
            (Counter, "cairn_master_requests_total", "Requests from clients.", self.clients.requests),
            (Counter, "cairn_master_log_groups_total", "Batches of records written to the log.", log.groups),
            (Counter, "cairn_master_log_records_total", "Records written to the log.", log.records),
            (Counter, "cairn_master_log_syncs_total", "Syncs of the log.", log.syncs),
            (Counter, "cairn_master_log_written_bytes", "Bytes written to the log.", log.bytes_written),
            (Counter, "cairn_master_log_read_bytes", "Bytes of the log read at startup.", log.bytes_read),
            (Gauge, "cairn_master_log_bytes", "Bytes of the log on disk.", log.bytes),
            (Gauge, "cairn_master_log_backlog", "Changes waiting for the log.", self.backlog() as u64),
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
            (Gauge, "cairn_master_seals", "Chunks being sealed.", self.chunks.seals.len() as u64),
            (Gauge, "cairn_master_copies", "Repair copies in flight.", status.repairs),
            (Counter, "cairn_master_copies_done_total", "Copies completed.", self.chunks.repair.done),
            (Counter, "cairn_master_copy_errors_total", "Copies that failed.", self.chunks.repair.errors),
            (
                Counter,
                "cairn_master_moved_bytes_total",
                "Bytes that were ordered to move to other disks.",
                self.chunks.mover.moved,
            ),
            (
                Gauge,
                "cairn_master_bytes_to_move",
                "Bytes to move from disks that are much fuller than others.",
                status.bytes_to_move,
            ),
            (Gauge, "cairn_master_groups", "Erasure-coded stripes.", cold.groups),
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
                "Bytes that additional replicas of the erasure-coded data would take.",
                cold.saved_bytes,
            ),
            (Gauge, "cairn_master_parity_bytes", "Bytes of parity.", cold.parity_bytes),
            (
                Gauge,
                "cairn_master_dead_member_bytes",
                "Bytes of deleted chunks that their stripes still need.",
                cold.dead_bytes,
            ),
            (
                Counter,
                "cairn_master_derived_total",
                "Lost shards that were reconstructed.",
                cold.derived,
            ),
            (
                Counter,
                "cairn_master_derive_errors_total",
                "Failed encodings, parity verifications and reconstructions.",
                self.chunks.coder.errors,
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
            (
                Counter,
                "cairn_master_drops_total",
                "Replicas ordered to be dropped.",
                self.chunks.drops.dropped,
            ),
        ];
        let masters = &status.masters;
        let silent = masters.iter().filter(|master| !master.live).count() as u64;
        let leads = self.group.leads_in.is_some();
        let of_group = [
            (Gauge, "cairn_master_leads", "Whether this master is the leader.", u64::from(leads)),
            (
                Gauge,
                "cairn_master_term",
                "The current Raft term.",
                self.group.consensus.standing().term,
            ),
            (Gauge, "cairn_master_masters", "Masters in the cluster.", masters.len() as u64),
            (Gauge, "cairn_master_silent_masters", "Masters that this one cannot reach.", silent),
        ];
        let mut metrics = Metrics::new();
        // Only the leader knows the state of chunkservers, replicas and the other masters.
        let (figures, of_group) = match self.group.follows(now) {
            true => (&figures[..KNOWN_TO_ALL], &of_group[..3]),
            false => (&figures[..], &of_group[..]),
        };
        for (kind, name, help, value) in figures.iter().chain(of_group) {
            put(&mut metrics, *kind, name, help, *value);
        }
        if !self.group.follows(now) {
            put_risk_metrics(&mut metrics, &status);
        }
        metrics
    }
}
