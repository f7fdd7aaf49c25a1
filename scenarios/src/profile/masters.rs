//! Fault patterns for a Raft group of masters: the leader repeatedly crashes, is cut off, or is slow.

use cairn_core::rng::Rng;

use super::kind::{Draw, Kind};
use crate::nemesis::{Cue, Fault, Target};
use crate::plan::{Moment, Strike};

/// A kind of fault pattern for masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    Dies,
    LosesPower,
    CrashPoint,
    LeaderAfterLeader,
    AllDown,
    Freezes,
    Apart,
    Alone,
    HalfAlone,
    Unreached,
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
    OldLetters,
}

const EACH: [Trouble; 22] = [
    Trouble::Dies,
    Trouble::LosesPower,
    Trouble::CrashPoint,
    Trouble::LeaderAfterLeader,
    Trouble::AllDown,
    Trouble::Freezes,
    Trouble::Apart,
    Trouble::Alone,
    Trouble::HalfAlone,
    Trouble::Unreached,
    Trouble::Minority,
    Trouble::BadLink,
    Trouble::SlowDisk,
    Trouble::StuckSync,
    Trouble::FailingSyncs,
    Trouble::FullDisk,
    Trouble::SlowNode,
    Trouble::Clock,
    Trouble::LostDisk,
    Trouble::Rot,
    Trouble::ShortRun,
    Trouble::OldLetters,
];

/// Draws the number of masters.
pub(crate) fn count(rng: &mut Rng) -> usize {
    if rng.chance(1, 3) { 5 } else { 3 }
}

/// Selects many of the patterns for masters, or a few that then recur often, plus some general ones.
pub(super) fn kinds(rng: &mut Rng) -> Vec<Kind> {
    let (some, of) = [(2, 3), (1, 4), (1, 8)][rng.below(3) as usize];
    let mut kinds: Vec<Kind> =
        EACH.into_iter().filter(|_| rng.chance(some, of)).map(Kind::OfMasters).collect();
    kinds.push(Kind::OfMasters(Trouble::Dies));
    let few = 1 + kinds.len() as u64 / 4;
    let others: Vec<Kind> = Kind::EACH.into_iter().filter(|kind| !kind.needs_master_alone()).collect();
    kinds.extend((0..rng.below(few + 1)).filter_map(|_| rng.pick(&others).copied()));
    kinds
}

impl Draw<'_> {
    /// The leader, or any of the masters.
    fn master(&mut self) -> Target {
        if self.rng.chance(1, 2) { Target::Master } else { self.numbered() }
    }

    pub(super) fn numbered(&mut self) -> Target {
        Target::MasterAt(self.rng.below(self.shape.masters as u64) as usize)
    }

    /// Half of the time, returns a cue at which a master receives a Raft message or a change, and must
    /// persist something before it responds.
    fn heard(&mut self) -> Option<Moment> {
        if self.rng.chance(1, 2) {
            self.moment(&[Cue::Letter, Cue::Letter, Cue::Change, Cue::Vote])
        } else {
            None
        }
    }

    pub(super) fn of_masters(&mut self, trouble: Trouble) -> Vec<Strike> {
        let lasts = self.duration();
        let target = self.master();
        let fault = match trouble {
            Trouble::LeaderAfterLeader => return self.leader_after_leader(),
            Trouble::AllDown => return self.all_down(),
            Trouble::Minority => return self.minority(),
            Trouble::ShortRun => return self.short_run(),
            Trouble::OldLetters => return self.overtaken_letters(),
            Trouble::LostDisk | Trouble::Rot => return vec![self.lost(trouble)],
            Trouble::Dies | Trouble::LosesPower | Trouble::CrashPoint => {
                return vec![self.ends(trouble, lasts)];
            }
            Trouble::Freezes => Fault::Pause { target },
            Trouble::Apart => Fault::Cut { target, other: self.numbered(), one_way: self.rng.chance(1, 2) },
            Trouble::Alone => Fault::Isolate { target },
            // Cut the master off from the other masters only, in one or both directions.
            Trouble::HalfAlone => {
                let others = (0..self.shape.masters).map(Target::MasterAt);
                let one_way = self.rng.chance(1, 2);
                let cuts = others.map(|other| Fault::Cut { target: target.clone(), other, one_way });
                return cuts.map(|cut| self.strike(0, lasts, cut)).collect();
            }
            // The leader reaches the other masters, but none of the chunkservers or none of the clients.
            Trouble::Unreached => {
                let (servers, clients) = (self.shape.servers.len(), self.shape.clients);
                let others: Vec<Target> = match self.rng.chance(1, 2) {
                    true => (0..servers).map(Target::Server).collect(),
                    false => (0..clients).map(Target::Client).collect(),
                };
                let cut = |other| Fault::Cut { target: Target::Master, other, one_way: false };
                return others.into_iter().map(|other| self.strike(0, lasts, cut(other))).collect();
            }
            Trouble::BadLink => Fault::BadLink {
                target,
                latency_us: self.rng.below(80_000),
                loss_per_million: self.rng.below(100_000) as u32,
            },
            Trouble::SlowDisk => Fault::SlowDisk { target, factor: 2 + self.rng.below(200) as u32 },
            Trouble::StuckSync => Fault::StuckSync { target, names: self.rng.chance(1, 3) },
            Trouble::FailingSyncs => Fault::DiskErrors {
                target,
                read_per_million: 0,
                write_per_million: self.rng.below(20_000) as u32,
                sync_per_million: self.rng.below(500_000) as u32,
                chunks_only: false,
            },
            Trouble::FullDisk => Fault::FullDisk { target },
            Trouble::SlowNode => Fault::SlowNode { target, each_us: 20 + self.rng.below(5_000) },
            Trouble::Clock if self.rng.chance(1, 2) => {
                Fault::Jump { target, ahead_ms: 1 << self.rng.below(15) }
            }
            Trouble::Clock => Fault::Drift { target, ppm: self.rng.below(90_000) as i32 - 45_000 },
        };
        vec![self.strike(0, lasts, fault)]
    }

    /// A master crashes or loses power, often while it persists something that another master is waiting for.
    fn ends(&mut self, trouble: Trouble, lasts: u64) -> Strike {
        let cue = self.heard();
        let target = if cue.is_some() { Target::Cued } else { self.master() };
        let power = self.rng.chance(1, 2);
        let fault = match trouble {
            Trouble::Dies => Fault::Kill { target },
            Trouble::LosesPower => Fault::PowerCut { target },
            _ => self.crash_point(target, 12, power),
        };
        Strike { cue, ..self.strike(0, lasts, fault) }
    }

    /// Several successive leaders crash.
    fn leader_after_leader(&mut self) -> Vec<Strike> {
        let mut after = 0;
        let mut strikes = Vec::new();
        for _ in 0..2 + self.rng.below(4) {
            let (down, power) = (100 + self.rng.below(3_000), self.rng.chance(1, 2));
            let target = Target::Master;
            let fault = if power { Fault::PowerCut { target } } else { Fault::Kill { target } };
            strikes.push(self.strike(after, down, fault));
            after += 500 + self.rng.below(2_500);
        }
        strikes
    }

    /// The leader is cut off from the other masters while one client still reaches it. Its responses to that
    /// client may be stale.
    fn minority(&mut self) -> Vec<Strike> {
        let lasts = 1_000 + self.rng.below(2_000);
        let masters = (0..self.shape.masters).map(Target::MasterAt);
        let others = masters.chain((1..self.shape.clients).map(Target::Client));
        let cut = |other| self.strike(0, lasts, Fault::Cut { target: Target::Master, other, one_way: false });
        others.map(cut).collect()
    }

    /// All masters go down at once and restart one by one.
    fn all_down(&mut self) -> Vec<Strike> {
        let (masters, power) = (self.shape.masters, self.rng.chance(1, 2));
        let strike = |i| {
            let target = Target::MasterAt(i);
            let fault = if power { Fault::PowerCut { target } } else { Fault::Kill { target } };
            let down = 10 + self.rng.below(2_000);
            self.strike(0, down, fault)
        };
        (0..masters).map(strike).collect()
    }

    /// All masters go down, and one stays down. The leader that the others elect fails before most
    /// chunkservers know of it.
    fn short_run(&mut self) -> Vec<Strike> {
        let mut strikes = self.all_down();
        let late = self.rng.below(strikes.len() as u64) as usize;
        strikes[late].for_ms += 2_000 + self.rng.below(4_000);
        strikes.push(self.lose_next_leader(0));
        strikes
    }

    /// The first leader elected after `after_ms` crashes, freezes or is isolated as soon as one chunkserver
    /// knows of it.
    pub(super) fn lose_next_leader(&mut self, after_ms: u64) -> Strike {
        let target = Target::Cued;
        let fault = match self.rng.below(4) {
            0 => Fault::Kill { target },
            1 => Fault::PowerCut { target },
            2 => Fault::Pause { target },
            _ => Fault::Isolate { target },
        };
        let (cue, lasts) = (self.moment(&[Cue::NewRun]), 500 + self.rng.below(5_000));
        Strike { cue, ..self.strike(after_ms, lasts, fault) }
    }

    /// A master receives Raft messages after the leadership has changed since they were sent. Half of the
    /// time it was paused meanwhile.
    fn overtaken_letters(&mut self) -> Vec<Strike> {
        let (reader, lasts) = (self.numbered(), 1_500 + self.rng.below(5_000));
        let mut strikes = self.late_letters(&reader, 0, lasts);
        if self.rng.chance(1, 2) {
            let after = self.rng.below(300);
            strikes.push(self.strike(after, lasts - after, Fault::Pause { target: reader }));
        }
        let meanwhile = if self.rng.chance(1, 2) { self.all_down() } else { self.leader_after_leader() };
        let after = self.rng.below(500);
        strikes.extend(meanwhile.into_iter().map(|strike| Strike { at_ms: strike.at_ms + after, ..strike }));
        strikes
    }

    /// Delays the other masters' messages to `reader` until the end, after everything that they sent over
    /// newer connections.
    pub(super) fn late_letters(&mut self, reader: &Target, after: u64, lasts: u64) -> Vec<Strike> {
        let writers = (0..self.shape.masters).map(Target::MasterAt).filter(|writer| writer != reader);
        let late = |target| {
            let after_ms = 50 + self.rng.below(400);
            self.strike(after, lasts, Fault::Zombie { target, other: reader.clone(), after_ms })
        };
        writers.map(late).collect()
    }

    /// A master loses its state, because its disk is replaced or corrupted. Only the highest-numbered masters
    /// are chosen, and never more than the Raft group can tolerate.
    fn lost(&mut self, trouble: Trouble) -> Strike {
        let most = (self.shape.masters as u64 - 1) / 2;
        let target = Target::MasterAt(self.shape.masters - 1 - self.rng.below(most) as usize);
        let (down, power) = (10 + self.rng.below(2_000), self.rng.chance(1, 2));
        let fault = match trouble {
            Trouble::Rot => Fault::MasterRot { target },
            _ => Fault::Wipe { target, volume: 0, power },
        };
        self.strike(0, down, fault)
    }
}
