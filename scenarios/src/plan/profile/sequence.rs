//! Fault patterns that consist of several faults, in sequence or linked by cues.

use super::disk::sync_errors;
use super::kind::Draw;
use crate::plan::{Cue, Fault, Injection, Moment, Target};

impl Draw<'_> {
    /// A process crashes repeatedly, soon after each start.
    pub(super) fn crash_loop(&mut self) -> Vec<Injection> {
        let target = if self.rng.chance(1, 3) { Target::Master } else { self.server() };
        let mut after_ms = 0;
        (0..3 + self.rng.below(6))
            .map(|_| {
                let downtime_ms = 10 + self.rng.below(60);
                let injection = self.injection(after_ms, downtime_ms, Fault::Kill { target: target.clone() });
                after_ms += downtime_ms + 10 + self.rng.below(250);
                injection
            })
            .collect()
    }

    /// An operator restarts every server, one after the other.
    pub(super) fn rolling_restart(&mut self) -> Vec<Injection> {
        let pause_ms = 100 + self.rng.below(1_000);
        let injection = |i| {
            let target = if i == 0 { Target::Master } else { Target::Server(i - 1) };
            self.injection(pause_ms * i as u64, 50 + pause_ms / 2, Fault::Kill { target })
        };
        (0..=self.shape.servers.len()).map(injection).collect()
    }

    /// Nodes are cut off one after the other in a random order, and come back in another one.
    pub(super) fn swizzle(&mut self) -> Vec<Injection> {
        let mut nodes: Vec<Target> = (0..self.shape.servers.len()).map(Target::Server).collect();
        nodes.push(Target::Master);
        nodes.retain(|_| self.rng.chance(3, 4));
        self.rng.shuffle(&mut nodes);
        let mut durations_ms: Vec<u64> = (0..nodes.len()).map(|_| 500 + self.rng.below(2_500)).collect();
        self.rng.shuffle(&mut durations_ms);
        let mut after_ms = 0;
        nodes
            .into_iter()
            .zip(durations_ms)
            .map(|(target, duration_ms)| {
                let injection = self.injection(after_ms, duration_ms, Fault::Isolate { target });
                after_ms += self.rng.below(200);
                injection
            })
            .collect()
    }

    /// A chunk's open message arrives so late that the chunk has already been fenced.
    pub(super) fn late_open(&mut self) -> Vec<Injection> {
        let (trigger, target, other) = match self.rng.below(3) {
            0 => (Cue::Open, Target::Cued, Target::Member(1 + self.rng.below(2) as usize)),
            _ => (Cue::Grant, Target::Cued, Target::Primary),
        };
        let fault = if self.rng.chance(1, 2) {
            Fault::Stall { target, other }
        } else {
            Fault::Zombie { target, other, after_ms: self.rng.below(100) }
        };
        let for_ms = self.shape.client.append_timeout_ms / 2 + self.rng.below(2_500);
        let cue = Some(Moment { what: trigger, at: None, after_us: 0 });
        vec![Injection { cue, ..self.injection(0, for_ms, fault) }]
    }

    /// A chunk's open message is replayed: at once, after a fence or seal, or after its server has restarted.
    pub(super) fn replay(&mut self) -> Vec<Injection> {
        let records = self.rng.below(9) as usize;
        let linger_ms = self.rng.below(2_000);
        let back = if self.rng.chance(1, 2) { 0 } else { self.rng.below(3) as usize };
        if self.rng.chance(1, 2) {
            let cue = self.moment(&[Cue::Fence, Cue::Vote, Cue::Seal, Cue::Data, Cue::Complete]);
            let fault = Fault::Replay { target: Target::Cued, back, records, linger_ms };
            return vec![Injection { cue, ..self.injection(0, 1, fault) }];
        }
        let downtime_ms = 10 + self.rng.below(100);
        match self.rng.below(3) {
            0 => {
                let target = self.holder();
                vec![self.injection(0, 1, Fault::Replay { target, back, records, linger_ms })]
            }
            1 => {
                let target = self.holder();
                let replay = Fault::Replay { target: target.clone(), back, records, linger_ms };
                let registration_ms = self.shape.chunkserver.reconnect_ms * 2 + self.rng.below(500);
                vec![
                    self.injection(0, downtime_ms, Fault::Kill { target }),
                    self.injection(downtime_ms + registration_ms, 1, replay),
                ]
            }
            _ => {
                // After a full outage, no writer is left to have the open chunks fenced.
                let outage = Fault::Outage { rack: None, power: !self.shape.is_relaxed() };
                let data_cue = Moment { what: Cue::Data, at: None, after_us: self.rng.below(400) };
                let mut injections =
                    vec![Injection { cue: Some(data_cue), ..self.injection(0, downtime_ms, outage) }];
                for server in 0..self.shape.servers.len() {
                    let replay = Fault::Replay { target: Target::Cued, back: 0, records, linger_ms };
                    let after_us = self.rng.below(20_000);
                    let back = Moment::at(server, Cue::Registered, after_us);
                    injections.push(Injection { cue: Some(back), ..self.injection(downtime_ms, 1, replay) });
                }
                injections
            }
        }
    }

    /// A process crashes at or soon after creating a name, and its machine loses power once it has restarted.
    /// Whatever the first process left in the page cache is lost. Half of the time the names are those of
    /// files being quarantined.
    pub(super) fn two_crashes(&mut self) -> Vec<Injection> {
        if self.shape.is_relaxed() {
            return Vec::new();
        }
        let server_index = self.random_server_index();
        let target = Target::Server(server_index);
        let operation = 1 + self.rng.below(3);
        let crash = Fault::CrashPoint {
            target: target.clone(),
            operation,
            power: false,
            counts_only_new_names: true,
        };
        let cue = self.rng.chance(1, 2).then(|| Moment::at(server_index, Cue::Reclaim, 0));
        let registration_cue = Moment::at(server_index, Cue::Registered, self.rng.below(20_000));
        let downtime_ms = 10 + self.rng.below(50);
        let outage_ms = 10 + self.rng.below(100);
        let duration_ms = downtime_ms + self.rng.below(300);
        vec![
            Injection { cue, ..self.injection(0, duration_ms, crash) },
            Injection {
                cue: Some(registration_cue),
                ..self.injection(downtime_ms, outage_ms, Fault::PowerCut { target })
            },
        ]
    }

    /// A server returns after its chunks were re-replicated, so the master eventually orders surplus replicas
    /// to be dropped. Those orders are executed late, or hang on their way into the log while another server
    /// loses its data. Alternatively, another server has just restarted when they are due, and its directory
    /// listings hang.
    pub(super) fn server_returns(&mut self) -> Vec<Injection> {
        let kill = Fault::Kill { target: self.server() };
        let dead_after_ms = self.shape.master.dead_after_ms;
        let absence_ms = dead_after_ms + self.shape.master.repair_delay_ms + 200 + self.rng.below(3_000);
        let mut injections = vec![self.injection(0, absence_ms, kill)];
        if self.rng.chance(1, 3) {
            let target = self.server();
            let after_ms = absence_ms + self.rng.below(dead_after_ms);
            let downtime_ms = 5 + self.rng.below(50);
            let stuck_list = Fault::StuckList { target: target.clone() };
            let lag_ms = dead_after_ms * 2 + self.rng.below(2_000);
            injections.push(self.injection(after_ms, lag_ms, stuck_list));
            injections.push(self.injection(after_ms + 1, downtime_ms, Fault::Kill { target }));
        } else if self.rng.chance(1, 2) {
            let cue = self.moment(&[Cue::Drop]);
            let duration_ms = self.shape.master.block_report_ms + dead_after_ms + 500 + self.rng.below(3_000);
            let stuck_sync = Fault::StuckSync { target: Target::Cued, names: false };
            injections.push(Injection {
                cue,
                ..self.injection(absence_ms + dead_after_ms, duration_ms, stuck_sync)
            });
        } else if let Some(victim) = self.victim {
            let stuck_at_ms = absence_ms + dead_after_ms + self.rng.below(300);
            let duration_ms = 1_500 + self.rng.below(2_500);
            injections.push(self.injection(
                stuck_at_ms,
                duration_ms,
                Fault::StuckSync { target: Target::Master, names: false },
            ));
            let volume = self.rng.below(4) as u16;
            let after_ms = 300 + self.rng.below(duration_ms - 800);
            let wipe = Fault::Wipe { target: victim.clone(), volume, power: self.rng.chance(1, 2) };
            let downtime_ms = 10 + self.rng.below(50);
            injections.push(self.injection(stuck_at_ms + after_ms, downtime_ms, wipe));
        }
        injections
    }

    /// Of three replicas, one receives nothing, one has its disk replaced, and one is isolated. The two
    /// reachable ones know nothing of what was committed.
    pub(super) fn blank_member(&mut self) -> Vec<Injection> {
        let Some(Target::Server(server_index)) = self.victim.cloned() else { return Vec::new() };
        let duration_ms = 1_000 + self.rng.below(4_000);
        let isolated = if self.rng.chance(1, 2) { Target::Primary } else { Target::Member(1) };
        let stall = Fault::Stall { target: Target::Member(1), other: Target::Member(2) };
        let grant_cue = Moment { what: Cue::Grant, at: None, after_us: 0 };
        let data_cue = || Some(Moment::at(server_index, Cue::Data, 5_000));
        let volume = self.rng.below(4) as u16;
        let wipe = Fault::Wipe { target: Target::Server(server_index), volume, power: false };
        let downtime_ms = 10 + self.rng.below(100);
        vec![
            Injection { cue: Some(grant_cue), ..self.injection(0, duration_ms, stall) },
            Injection {
                cue: data_cue(),
                ..self.injection(0, duration_ms, Fault::Isolate { target: isolated })
            },
            Injection { cue: data_cue(), ..self.injection(0, downtime_ms, wipe) },
        ]
    }

    /// Two of three replicas cannot reach the master. The third votes, and then loses its data, its journal
    /// or, in `async` mode, its power. It returns as a new incarnation before either of the others votes, so
    /// its vote no longer counts.
    pub(super) fn lost_vote(&mut self) -> Vec<Injection> {
        let Some(Target::Server(server_index)) = self.victim.cloned() else { return Vec::new() };
        if self.rng.chance(1, 3) {
            return self.late_decision(server_index);
        }
        let append_timeout_ms = self.shape.client.append_timeout_ms;
        // A seal waits no longer than its timeout, and the next attempt starts without votes.
        let duration_ms = append_timeout_ms + 100 + self.rng.below(self.shape.master.seal_timeout_ms);
        let mut others = vec![Target::Primary, Target::Member(1), Target::Member(2)];
        others.remove(self.rng.below(3) as usize);
        let data_cue = || Some(Moment::at(server_index, Cue::Data, 0));
        let mut injections: Vec<Injection> = others
            .into_iter()
            .map(|target| {
                let cut_off = Fault::Cut { target, other: Target::Master, one_way: false };
                Injection { cue: data_cue(), ..self.injection(0, duration_ms, cut_off) }
            })
            .collect();
        let target = Target::Server(server_index);
        let voted_us = 1_000 + self.rng.below(40_000);
        let downtime_ms = 5 + self.rng.below(40);
        let mut injection = |after_us, for_ms, fault| {
            let cue = Some(Moment::at(server_index, Cue::Fence, voted_us + after_us));
            injections.push(Injection { at_ms: self.at_ms + append_timeout_ms * 3 / 4, cue, for_ms, fault });
        };
        if self.shape.is_relaxed() && self.rng.chance(1, 2) {
            injection(0, downtime_ms, Fault::PowerCut { target });
        } else if self.rng.chance(1, 2) {
            // Its disks remain, but the lengths that it acknowledged on them are void.
            injection(0, 1, Fault::Flip { target: target.clone(), bits: 1, youngest: false, journals: true });
            injection(500, downtime_ms, Fault::Kill { target });
        } else {
            let volume = self.rng.below(4) as u16;
            let power = self.rng.chance(1, 3);
            injection(0, downtime_ms, Fault::Wipe { target, volume, power });
        }
        injections
    }

    /// A server is told to drop a chunk, usually the one that it sealed last, and its syncs hang until the
    /// quarantine period has passed. Its journal may not be durable when the drop proceeds.
    pub(super) fn hung_drop(&mut self) -> Vec<Injection> {
        if !self.shape.is_relaxed() && self.rng.chance(1, 3) {
            return self.cut_and_dropped();
        }
        let cues = [Cue::Drop, Cue::Reclaim, Cue::DropLast, Cue::DropLast, Cue::DropLast, Cue::DropLast];
        let cue = self.moment(&cues);
        let duration_ms = self.shape.chunkserver.quarantine_ms + 500 + self.rng.below(4_000);
        let stuck_sync = Fault::StuckSync { target: Target::Cued, names: self.rng.chance(1, 4) };
        vec![Injection { cue, ..self.injection(0, duration_ms, stuck_sync) }]
    }

    /// A replica that the master cannot reach is longer than the others. It returns after the chunk was
    /// re-replicated, is truncated to the sealed length, and is told to drop the chunk. Its syncs hang before
    /// its journal records either step, and it loses power when perhaps only one of the chunk's two files has
    /// been moved.
    fn cut_and_dropped(&mut self) -> Vec<Injection> {
        let server_index = self.random_server_index();
        let target = Target::Server(server_index);
        let cued = |trigger, after_us| Some(Moment::at(server_index, trigger, after_us));
        let master = &self.shape.master;
        let duration_ms = master.dead_after_ms + master.repair_delay_ms + 500 + self.rng.below(2_000);
        let written_us = self.rng.below(3_000);
        let cut_off = Fault::Cut { target: target.clone(), other: Target::Master, one_way: false };
        let mut injections =
            vec![Injection { cue: cued(Cue::Data, written_us), ..self.injection(0, duration_ms, cut_off) }];
        for other in 1..3 {
            let stall = Fault::Stall { target: target.clone(), other: Target::Member(other) };
            injections.push(Injection {
                cue: cued(Cue::Data, written_us),
                ..self.injection(0, duration_ms, stall)
            });
        }
        let sealed_us = (1_000 + self.rng.below(10_000)) * u64::from(self.shape.disk_slow_factor);
        let reconnect_ms = duration_ms.saturating_sub(100);
        let hang_ms = master.dead_after_ms * 2 + 2_000;
        let stuck_sync = Fault::StuckSync { target: target.clone(), names: false };
        injections.push(Injection {
            cue: cued(Cue::Seal, sealed_us),
            ..self.injection(reconnect_ms, hang_ms, stuck_sync)
        });
        let operation = 1 + self.rng.below(8);
        let crash = Fault::CrashPoint { target, operation, power: true, counts_only_new_names: false };
        let downtime_ms = 10 + self.rng.below(100);
        injections.push(Injection {
            cue: cued(Cue::DropLast, 0),
            ..self.injection(reconnect_ms, downtime_ms, crash)
        });
        injections
    }

    /// A replica's server crashes during a write, returns with a shorter replica, and is told to copy the
    /// chunk. The copy is so slow that another server is told too, and the first must drop its replica.
    /// Directory listings made meanwhile are stale. Alternatively, its disks fail during the copy, possibly
    /// the one whose journal must forget the old replica.
    pub(super) fn stale_copy(&mut self) -> Vec<Injection> {
        let server_index = self.random_server_index();
        let target = Target::Server(server_index);
        let cued = |trigger, after_us| Some(Moment::at(server_index, trigger, after_us));
        let crash_us = self.rng.below(2_000);
        let downtime_ms = 50 + self.rng.below(500);
        let crash = Injection {
            cue: cued(Cue::Data, crash_us),
            ..self.injection(0, downtime_ms, Fault::Kill { target: target.clone() })
        };
        let master = &self.shape.master;
        let duration_ms = master.repair_timeout_ms + 2_000 + self.rng.below(5_000);
        let stuck_sync = if !self.shape.is_relaxed() && self.rng.chance(1, 3) {
            self.failing_syncs(target.clone())
        } else {
            Fault::StuckSync { target: target.clone(), names: self.rng.chance(2, 3) }
        };
        let stuck_list = Fault::StuckList { target };
        let lag_ms = duration_ms + 300 + self.rng.below(2_000);
        vec![
            crash,
            Injection { cue: cued(Cue::CopyOver, 0), ..self.injection(0, duration_ms, stuck_sync) },
            Injection { cue: cued(Cue::CopyOver, 0), ..self.injection(0, lag_ms, stuck_list) },
        ]
    }

    /// A replica that the master cannot reach is longer than the others, or has synced less. It learns of the
    /// seal late, and crashes or fails to sync while executing it.
    pub(super) fn outrun(&mut self) -> Vec<Injection> {
        let server_index = self.random_server_index();
        let target = Target::Server(server_index);
        let cued = |trigger, after_us| Some(Moment::at(server_index, trigger, after_us));
        let client = &self.shape.client;
        let duration_ms =
            client.append_timeout_ms + self.shape.master.seal_grace_ms + 200 + self.rng.below(1_500);
        let written_us = self.rng.below(3_000);
        let cut_off = Fault::Cut { target: target.clone(), other: Target::Master, one_way: false };
        let mut injections =
            vec![Injection { cue: cued(Cue::Data, written_us), ..self.injection(0, duration_ms, cut_off) }];
        let power = !self.shape.is_relaxed();
        let sync_fails = power && self.rng.chance(1, 3);
        let unsynced = sync_fails || self.rng.chance(1, 2);
        if unsynced {
            let stuck_sync = Fault::StuckSync { target: target.clone(), names: false };
            let hang_ms = duration_ms + if sync_fails { 3_000 } else { self.rng.below(600) };
            injections.push(Injection {
                cue: cued(Cue::Data, written_us),
                ..self.injection(0, hang_ms, stuck_sync)
            });
        } else {
            for other in 1..3 {
                let stall = Fault::Stall { target: target.clone(), other: Target::Member(other) };
                injections.push(Injection {
                    cue: cued(Cue::Data, written_us),
                    ..self.injection(0, duration_ms, stall)
                });
            }
        }
        let after_ms = duration_ms.saturating_sub(100);
        if sync_fails {
            // The hung sync succeeds, the sync of later writes fails, and its retry succeeds.
            let errors = sync_errors(target, 500_000, true);
            let failure_ms = 5 + self.rng.below(100);
            injections
                .push(Injection { cue: cued(Cue::Seal, 0), ..self.injection(after_ms, failure_ms, errors) });
            return injections;
        }
        let is_late_power_cut = unsynced && power && self.rng.chance(1, 2);
        let crash =
            if is_late_power_cut { Fault::PowerCut { target } } else { self.crash_point(target, 10, power) };
        let crash_us = self.rng.below(if is_late_power_cut { 600_000 } else { 500 });
        let downtime_ms = 10 + self.rng.below(200);
        injections.push(Injection {
            cue: cued(Cue::Seal, crash_us),
            ..self.injection(after_ms, downtime_ms, crash)
        });
        injections
    }

    /// A server that was cut off from the master crashes just after the partition heals. Its earlier messages
    /// arrive when its next process is running.
    pub(super) fn messages_from_previous_process(&mut self) -> Vec<Injection> {
        let target = self.server();
        let heartbeat_ms = self.shape.master.heartbeat_ms;
        let dead_after_ms = self.shape.master.dead_after_ms;
        let duration_ms = heartbeat_ms * 2 + self.rng.below(dead_after_ms - heartbeat_ms * 3);
        let cut_off =
            Fault::Cut { target: target.clone(), other: Target::Master, one_way: self.rng.chance(1, 2) };
        let after_ms = duration_ms + self.rng.below(20);
        let downtime_ms = 1 + self.rng.below(30);
        vec![
            self.injection(0, duration_ms, cut_off),
            self.injection(after_ms, downtime_ms, Fault::Kill { target }),
        ]
    }
}
