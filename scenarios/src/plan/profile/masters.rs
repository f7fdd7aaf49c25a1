//! Fault patterns for a Raft group of masters: the leader repeatedly crashes, is cut off, or is slow.

use cairn_core::rng::Rng;

use super::kind::{Draw, Kind};
use crate::plan::{Cue, Fault, Injection, Moment, Target};

/// A kind of fault pattern for masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MasterFault {
    Crash,
    LosesPower,
    CrashPoint,
    LeaderAfterLeader,
    AllDown,
    Freezes,
    Cut,
    Isolate,
    CutFromMasters,
    CutFromNodes,
    Minority,
    BadLink,
    SlowDisk,
    StuckSync,
    FailingSyncs,
    FullDisk,
    SlowNode,
    Clock,
    LostDisk,
    Rot,
    ShortRun,
    OldPeerMessages,
}

const EACH: [MasterFault; 22] = [
    MasterFault::Crash,
    MasterFault::LosesPower,
    MasterFault::CrashPoint,
    MasterFault::LeaderAfterLeader,
    MasterFault::AllDown,
    MasterFault::Freezes,
    MasterFault::Cut,
    MasterFault::Isolate,
    MasterFault::CutFromMasters,
    MasterFault::CutFromNodes,
    MasterFault::Minority,
    MasterFault::BadLink,
    MasterFault::SlowDisk,
    MasterFault::StuckSync,
    MasterFault::FailingSyncs,
    MasterFault::FullDisk,
    MasterFault::SlowNode,
    MasterFault::Clock,
    MasterFault::LostDisk,
    MasterFault::Rot,
    MasterFault::ShortRun,
    MasterFault::OldPeerMessages,
];

/// Selects about as many patterns for masters as make up a third of a mix with `others` general patterns.
pub(super) fn kinds_beside(rng: &mut Rng, others: usize) -> Vec<Kind> {
    (0..others.div_ceil(2)).filter_map(|_| rng.pick(&EACH).copied()).map(Kind::OfMasters).collect()
}

/// Selects many of the patterns for masters, or a few that then recur often, plus some general ones.
pub(super) fn kinds(rng: &mut Rng) -> Vec<Kind> {
    let (numerator, denominator) = [(2, 3), (1, 4), (1, 8)][rng.below(3) as usize];
    let mut kinds: Vec<Kind> =
        EACH.into_iter().filter(|_| rng.chance(numerator, denominator)).map(Kind::OfMasters).collect();
    kinds.push(Kind::OfMasters(MasterFault::Crash));
    let max_others = 1 + kinds.len() as u64 / 4;
    let others: Vec<Kind> = Kind::EACH.into_iter().filter(|kind| !kind.needs_master_alone()).collect();
    kinds.extend((0..rng.below(max_others + 1)).filter_map(|_| rng.pick(&others).copied()));
    kinds
}

impl Draw<'_> {
    /// The leader, or any of the masters.
    fn master(&mut self) -> Target {
        if self.rng.chance(1, 2) { Target::Master } else { self.random_master() }
    }

    pub(super) fn random_master(&mut self) -> Target {
        Target::MasterAt(self.rng.below(self.shape.masters as u64) as usize)
    }

    /// Half of the time, returns a cue at which a master receives a Raft message or a change, and must
    /// persist something before it responds.
    fn maybe_persist_cue(&mut self) -> Option<Moment> {
        if self.rng.chance(1, 2) {
            self.moment(&[Cue::PeerMessage, Cue::PeerMessage, Cue::Change, Cue::Vote])
        } else {
            None
        }
    }

    pub(super) fn of_masters(&mut self, master_fault: MasterFault) -> Vec<Injection> {
        let duration_ms = self.duration();
        let target = self.master();
        let fault = match master_fault {
            MasterFault::LeaderAfterLeader => return self.leader_after_leader(),
            MasterFault::AllDown => return self.all_down(),
            MasterFault::Minority => return self.minority(),
            MasterFault::ShortRun => return self.short_run(),
            MasterFault::OldPeerMessages => return self.stale_peer_messages(),
            MasterFault::LostDisk | MasterFault::Rot => return vec![self.lose_state(master_fault)],
            MasterFault::Crash | MasterFault::LosesPower | MasterFault::CrashPoint => {
                return vec![self.master_crash(master_fault, duration_ms)];
            }
            MasterFault::Freezes => Fault::Pause { target },
            MasterFault::Cut => {
                Fault::Cut { target, other: self.random_master(), one_way: self.rng.chance(1, 2) }
            }
            MasterFault::Isolate => Fault::Isolate { target },
            // Cut the master off from the other masters only, in one or both directions.
            MasterFault::CutFromMasters => {
                let others = (0..self.shape.masters).map(Target::MasterAt);
                let one_way = self.rng.chance(1, 2);
                let cuts = others.map(|other| Fault::Cut { target: target.clone(), other, one_way });
                return cuts.map(|cut| self.injection(0, duration_ms, cut)).collect();
            }
            // The leader reaches the other masters, but none of the chunkservers or none of the clients.
            MasterFault::CutFromNodes => {
                let servers = self.shape.servers.len();
                let clients = self.shape.clients;
                let others: Vec<Target> = if self.rng.chance(1, 2) {
                    (0..servers).map(Target::Server).collect()
                } else {
                    (0..clients).map(Target::Client).collect()
                };
                let cut = |other| Fault::Cut { target: Target::Master, other, one_way: false };
                return others.into_iter().map(|other| self.injection(0, duration_ms, cut(other))).collect();
            }
            MasterFault::BadLink => Fault::BadLink {
                target,
                latency_us: self.rng.below(80_000),
                loss_per_million: self.rng.below(100_000) as u32,
            },
            MasterFault::SlowDisk => Fault::SlowDisk { target, factor: 2 + self.rng.below(200) as u32 },
            MasterFault::StuckSync => Fault::StuckSync { target, names: self.rng.chance(1, 3) },
            MasterFault::FailingSyncs => Fault::DiskErrors {
                target,
                read_per_million: 0,
                write_per_million: self.rng.below(20_000) as u32,
                sync_per_million: self.rng.below(500_000) as u32,
                chunks_only: false,
            },
            MasterFault::FullDisk => Fault::FullDisk { target },
            MasterFault::SlowNode => Fault::SlowNode { target, each_us: 20 + self.rng.below(5_000) },
            MasterFault::Clock if self.rng.chance(1, 2) => {
                Fault::Jump { target, ahead_ms: 1 << self.rng.below(15) }
            }
            MasterFault::Clock => Fault::Drift { target, ppm: self.rng.below(90_000) as i32 - 45_000 },
        };
        vec![self.injection(0, duration_ms, fault)]
    }

    /// A master crashes or loses power, often while it persists something that another master is waiting for.
    fn master_crash(&mut self, master_fault: MasterFault, duration_ms: u64) -> Injection {
        let cue = self.maybe_persist_cue();
        let target = if cue.is_some() { Target::Cued } else { self.master() };
        let power = self.rng.chance(1, 2);
        let fault = match master_fault {
            MasterFault::Crash => Fault::Kill { target },
            MasterFault::LosesPower => Fault::PowerCut { target },
            _ => self.crash_point(target, 12, power),
        };
        Injection { cue, ..self.injection(0, duration_ms, fault) }
    }

    /// Several successive leaders crash.
    fn leader_after_leader(&mut self) -> Vec<Injection> {
        let mut after_ms = 0;
        let mut injections = Vec::new();
        for _ in 0..2 + self.rng.below(4) {
            let downtime_ms = 100 + self.rng.below(3_000);
            let power = self.rng.chance(1, 2);
            let target = Target::Master;
            let fault = if power { Fault::PowerCut { target } } else { Fault::Kill { target } };
            injections.push(self.injection(after_ms, downtime_ms, fault));
            after_ms += 500 + self.rng.below(2_500);
        }
        injections
    }

    /// The leader is cut off from the other masters while one client still reaches it. Its responses to that
    /// client may be stale.
    fn minority(&mut self) -> Vec<Injection> {
        let duration_ms = 1_000 + self.rng.below(2_000);
        let masters = (0..self.shape.masters).map(Target::MasterAt);
        let others = masters.chain((1..self.shape.clients).map(Target::Client));
        let cut = |other| {
            self.injection(0, duration_ms, Fault::Cut { target: Target::Master, other, one_way: false })
        };
        others.map(cut).collect()
    }

    /// All masters go down at once and restart one by one.
    fn all_down(&mut self) -> Vec<Injection> {
        let masters = self.shape.masters;
        let power = self.rng.chance(1, 2);
        let injection = |i| {
            let target = Target::MasterAt(i);
            let fault = if power { Fault::PowerCut { target } } else { Fault::Kill { target } };
            let downtime_ms = 10 + self.rng.below(2_000);
            self.injection(0, downtime_ms, fault)
        };
        (0..masters).map(injection).collect()
    }

    /// All masters go down, and one stays down. The leader that the others elect fails before most
    /// chunkservers know of it.
    fn short_run(&mut self) -> Vec<Injection> {
        let mut injections = self.all_down();
        let late = self.rng.below(injections.len() as u64) as usize;
        injections[late].for_ms += 2_000 + self.rng.below(4_000);
        injections.push(self.lose_next_leader(0));
        injections
    }

    /// The first leader elected after `after_ms` crashes, freezes or is isolated as soon as one chunkserver
    /// knows of it.
    pub(super) fn lose_next_leader(&mut self, after_ms: u64) -> Injection {
        let target = Target::Cued;
        let fault = match self.rng.below(4) {
            0 => Fault::Kill { target },
            1 => Fault::PowerCut { target },
            2 => Fault::Pause { target },
            _ => Fault::Isolate { target },
        };
        let cue = self.moment(&[Cue::NewRun]);
        let duration_ms = 500 + self.rng.below(5_000);
        Injection { cue, ..self.injection(after_ms, duration_ms, fault) }
    }

    /// A master receives Raft messages after the leadership has changed since they were sent. Half of the
    /// time it was paused meanwhile.
    fn stale_peer_messages(&mut self) -> Vec<Injection> {
        let receiver = self.random_master();
        let duration_ms = 1_500 + self.rng.below(5_000);
        let mut injections = self.late_peer_messages(&receiver, 0, duration_ms);
        if self.rng.chance(1, 2) {
            let after_ms = self.rng.below(300);
            injections.push(self.injection(
                after_ms,
                duration_ms - after_ms,
                Fault::Pause { target: receiver },
            ));
        }
        let crashes = if self.rng.chance(1, 2) { self.all_down() } else { self.leader_after_leader() };
        let after_ms = self.rng.below(500);
        injections.extend(
            crashes.into_iter().map(|injection| Injection { at_ms: injection.at_ms + after_ms, ..injection }),
        );
        injections
    }

    /// Delays the other masters' messages to `receiver` until the end, after everything that they sent over
    /// newer connections.
    pub(super) fn late_peer_messages(
        &mut self,
        receiver: &Target,
        start_ms: u64,
        duration_ms: u64,
    ) -> Vec<Injection> {
        let senders = (0..self.shape.masters).map(Target::MasterAt).filter(|sender| sender != receiver);
        let zombie = |target| {
            let after_ms = 50 + self.rng.below(400);
            self.injection(start_ms, duration_ms, Fault::Zombie { target, other: receiver.clone(), after_ms })
        };
        senders.map(zombie).collect()
    }

    /// A master loses its state, because its disk is replaced or corrupted. Only the highest-numbered masters
    /// are chosen, and never more than the Raft group can tolerate.
    fn lose_state(&mut self, master_fault: MasterFault) -> Injection {
        let minority = (self.shape.masters as u64 - 1) / 2;
        let target = Target::MasterAt(self.shape.masters - 1 - self.rng.below(minority) as usize);
        let downtime_ms = 10 + self.rng.below(2_000);
        let power = self.rng.chance(1, 2);
        let fault = match master_fault {
            MasterFault::Rot => Fault::MasterRot { target },
            _ => Fault::Wipe { target, volume: 0, power },
        };
        self.injection(0, downtime_ms, fault)
    }
}
