//! Fault patterns for disks that consist of several faults: temporary read, write and sync errors, and
//! crashes around their detection.

use super::kind::Draw;
use crate::plan::{Cue, Fault, Injection, Moment, Target};

impl Draw<'_> {
    /// Flips bits. Half of the time the server crashes after detecting the corruption, and must not forget
    /// it.
    pub(super) fn flip(&mut self) -> Vec<Injection> {
        let Some(target) = self.victim.cloned() else { return Vec::new() };
        let bits = 1 + self.rng.below(3) as u32;
        let youngest = self.rng.chance(1, 2);
        let flip = Fault::Flip { target, bits, youngest, journals: false };
        let mut injections = vec![self.injection(0, 1, flip)];
        if self.rng.chance(1, 2) {
            let after_us = self.rng.below(50_000) * u64::from(self.shape.disk_slow_factor);
            let cue = Some(Moment { what: Cue::Damage, at: None, after_us });
            let downtime_ms = 10 + self.rng.below(200);
            injections.push(Injection {
                cue,
                ..self.injection(0, downtime_ms, Fault::Kill { target: Target::Cued })
            });
        }
        injections
    }

    /// Corrupts a journal and restarts the server so that it is read. Half of the time that recovery crashes
    /// right after creating a name.
    pub(super) fn journal_rot(&mut self) -> Vec<Injection> {
        let Some(target) = self.victim.cloned() else { return Vec::new() };
        let youngest = self.rng.chance(1, 2);
        let flip = Fault::Flip { target: target.clone(), bits: 1, youngest, journals: true };
        let downtime_ms = 10 + self.rng.below(100);
        let mut injections = vec![
            self.injection(0, 1, flip),
            self.injection(1, downtime_ms, Fault::Kill { target: target.clone() }),
        ];
        if self.rng.chance(1, 2) {
            let operation = 1 + self.rng.below(10);
            let duration_ms = 500 + self.rng.below(2_000);
            let crash = Fault::CrashPoint { target, operation, power: false, counts_only_new_names: true };
            injections.push(self.injection(2 + downtime_ms, duration_ms, crash));
        }
        injections
    }

    /// A server's syncs fail when it is told to fence.
    pub(super) fn failed_fence(&mut self) -> Vec<Injection> {
        if self.shape.is_relaxed() {
            return self.failed_flush();
        }
        // Half of the time its data is still unsynced then, because syncs have hung since the data arrived.
        let server_index = self.rng.chance(1, 2).then(|| self.random_server_index());
        let errors = self.failing_syncs(Target::Cued);
        // A fence syncs unsynced bytes immediately.
        let after_us = if self.rng.chance(1, 2) { 0 } else { self.rng.below(100) };
        let cue = Some(Moment { what: Cue::Fence, at: server_index, after_us });
        let duration_ms = 5 + self.rng.below(100);
        let Some(server_index) = server_index else {
            return vec![Injection { cue, ..self.injection(0, duration_ms, errors) }];
        };
        let append_timeout_ms = self.shape.client.append_timeout_ms;
        let stuck_sync = Fault::StuckSync { target: Target::Server(server_index), names: false };
        let data_cue = Some(Moment::at(server_index, Cue::Data, 0));
        vec![
            Injection { cue: data_cue, ..self.injection(0, append_timeout_ms * 3, stuck_sync) },
            Injection { cue, ..self.injection(append_timeout_ms / 2, duration_ms, errors) },
        ]
    }

    /// With relaxed durability a failed sync loses data, so only the victim's syncs may fail. They hit chunks
    /// that await their lazy sync, either at a random time or about when that sync is due.
    fn failed_flush(&mut self) -> Vec<Injection> {
        let Some(target @ Target::Server(server_index)) = self.victim.cloned() else { return Vec::new() };
        let errors = self.failing_syncs(target);
        if self.rng.chance(1, 2) {
            let duration_ms = 50 + self.rng.below(1_000);
            return vec![self.injection(0, duration_ms, errors)];
        }
        let early_us = self.rng.below(30_000);
        let due_us = (self.shape.chunkserver.lazy_sync_ms * 1_000).saturating_sub(early_us);
        let duration_ms = 20 + self.rng.below(150);
        vec![Injection {
            cue: Some(Moment::at(server_index, Cue::Seal, due_us)),
            ..self.injection(0, duration_ms, errors)
        }]
    }

    /// Returns a failure rate per million: at least one in five, and 100% a fifth of the time.
    fn frequent_error_rate(&mut self) -> u32 {
        200_000 + self.rng.below(1_000_000).min(800_000) as u32
    }

    /// At least one sync in five fails. Half of the time journals are spared.
    pub(super) fn failing_syncs(&mut self, target: Target) -> Fault {
        sync_errors(target, self.frequent_error_rate(), self.rng.chance(1, 2))
    }

    /// At least one write in five fails, and possibly as many syncs.
    pub(super) fn failing_writes(&mut self, target: Target) -> Fault {
        let write_per_million = self.frequent_error_rate();
        let sync_per_million = if self.rng.chance(1, 2) { write_per_million } else { 0 };
        let chunks_only = self.rng.chance(3, 4);
        Fault::DiskErrors { target, read_per_million: 0, write_per_million, sync_per_million, chunks_only }
    }

    /// Some of a server's reads fail for a moment, while it starts or while it runs.
    pub(super) fn transient_read_errors(&mut self) -> Vec<Injection> {
        if self.shape.is_relaxed() && self.rng.chance(1, 2) {
            return self.unread_and_cached();
        }
        let target = self.server();
        if self.rng.chance(1, 3) {
            let errors = failing_reads(target, 50_000 + self.rng.below(300_000) as u32, false);
            let duration_ms = 20 + self.rng.below(500);
            return vec![self.injection(0, duration_ms, errors)];
        }
        let errors = failing_reads(target.clone(), 2_000 + self.rng.below(40_000) as u32, false);
        let downtime_ms = 10 + self.rng.below(50);
        let duration_ms =
            downtime_ms + 20 + self.rng.below(300) * u64::from(self.shape.disk_slow_factor).min(4);
        vec![self.injection(0, duration_ms, errors), self.injection(1, downtime_ms, Fault::Kill { target })]
    }

    /// A replica that is sealed but only in the page cache is temporarily unreadable, and the master cannot
    /// order the server to drop it as corrupt. The server must rewrite it when it makes it durable.
    fn unread_and_cached(&mut self) -> Vec<Injection> {
        let server_index = self.random_server_index();
        let target = Target::Server(server_index);
        let lazy_sync_ms = self.shape.chunkserver.lazy_sync_ms;
        let errors = failing_reads(target.clone(), self.frequent_error_rate(), true);
        let cut_off = Fault::Cut { target, other: Target::Master, one_way: false };
        let cue = Some(Moment::at(server_index, Cue::Seal, self.rng.below(20_000)));
        let read_errors_ms = lazy_sync_ms / 2 + self.rng.below(lazy_sync_ms);
        let partition_ms = lazy_sync_ms + 200 + self.rng.below(1_500);
        vec![
            Injection { cue, ..self.injection(0, read_errors_ms, errors) },
            Injection { cue, ..self.injection(0, partition_ms, cut_off) },
        ]
    }

    /// A server crashes while a chunk is written or sealed, and restarts without that chunk's volume. It then
    /// receives a copy of the sealed chunk. When it restarts with the volume, it has two replicas, and the
    /// first may be unsealed or only in the page cache. Half of the time some of their files are then briefly
    /// unreadable. Otherwise it may be unable to move the replica that must be dropped.
    pub(super) fn volume_away(&mut self) -> Vec<Injection> {
        let servers = self.shape.servers.iter().enumerate();
        let server_indexes: Vec<usize> =
            servers.filter(|(_, server)| server.volumes > 1).map(|(i, _)| i).collect();
        let Some(server_index) = self.rng.pick(&server_indexes).copied() else { return Vec::new() };
        let target = Target::Server(server_index);
        let write_cue = if self.shape.is_relaxed() { Cue::Seal } else { Cue::Data };
        let trigger = *self.rng.pick(&[write_cue, Cue::Data, Cue::Fence, Cue::Seal]).unwrap_or(&write_cue);
        let fault_at_us = self.rng.below(10_000);
        let repair_ms = self.shape.client.append_timeout_ms + self.shape.master.repair_delay_ms;
        let duration_ms = repair_ms + 500 + self.rng.below(4_000);
        let restart_us = (duration_ms + 1 + self.rng.below(1_500)) * 1_000;
        let downtime_ms = 5 + self.rng.below(50);
        // With relaxed durability failed writes and syncs lose data, so only the victim's may fail.
        let may_lose = !self.shape.is_relaxed() || self.victim == Some(&target);
        let errors = if self.rng.chance(1, 2) {
            Some(failing_reads(target.clone(), self.frequent_error_rate(), true))
        } else if may_lose && self.rng.chance(1, 2) {
            Some(self.failing_writes(target.clone()))
        } else {
            None
        };
        let startup_ms = self.rng.below(50) * u64::from(self.shape.disk_slow_factor).min(4);
        let cued = |after_us, for_ms, fault| {
            let cue = Some(Moment::at(server_index, trigger, fault_at_us + after_us));
            Injection { cue, ..self.injection(0, for_ms, fault) }
        };
        let mut injections = vec![
            cued(0, duration_ms, Fault::VolumeAway { target: target.clone() }),
            cued(restart_us, downtime_ms, Fault::Kill { target }),
        ];
        injections.extend(errors.map(|fault| cued(restart_us, downtime_ms + 5 + startup_ms, fault)));
        injections
    }

    /// A disk fills up, possibly just as its server receives an order to write. The process may crash and
    /// restart on the full disk.
    pub(super) fn full_disk(&mut self) -> Vec<Injection> {
        let duration_ms = 200 + self.duration();
        if self.rng.chance(1, 4) {
            let cue = self.moment(&Cue::ORDERS);
            return vec![Injection {
                cue,
                ..self.injection(0, duration_ms, Fault::FullDisk { target: Target::Cued })
            }];
        }
        if let Some(Target::Server(server_index)) = self.victim
            && self.rng.chance(1, 4)
        {
            return self.full_and_blank(*server_index, duration_ms);
        }
        let target = if self.rng.chance(1, 4) { Target::Master } else { self.server() };
        let mut injections = vec![self.injection(0, duration_ms, Fault::FullDisk { target: target.clone() })];
        if self.rng.chance(1, 2) {
            let after_ms = self.rng.below(duration_ms);
            let downtime_ms = 10 + self.rng.below(50);
            injections.push(self.injection(after_ms, downtime_ms, Fault::Kill { target }));
        }
        injections
    }

    /// A blank disk is full at the moment its volume is to join the cluster.
    fn full_and_blank(&mut self, server_index: usize, duration_ms: u64) -> Vec<Injection> {
        let target = Target::Server(server_index);
        let volume = self.rng.below(4) as u16;
        let downtime_ms = 10 + self.rng.below(100);
        let wipe = Fault::Wipe { target: target.clone(), volume, power: false };
        let registration_cue = Some(Moment::at(server_index, Cue::Registered, 0));
        vec![
            self.injection(0, downtime_ms, wipe),
            Injection { cue: registration_cue, ..self.injection(0, duration_ms, Fault::FullDisk { target }) },
        ]
    }
}

fn failing_reads(target: Target, read_per_million: u32, chunks_only: bool) -> Fault {
    Fault::DiskErrors { target, read_per_million, write_per_million: 0, sync_per_million: 0, chunks_only }
}

pub(super) fn sync_errors(target: Target, sync_per_million: u32, chunks_only: bool) -> Fault {
    Fault::DiskErrors { target, read_per_million: 0, write_per_million: 0, sync_per_million, chunks_only }
}
