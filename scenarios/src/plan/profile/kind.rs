//! Expands each kind of fault pattern into one fault or several related ones.

use cairn_core::rng::Rng;

use super::masters::MasterFault;
use crate::plan::shape::{SHORT_DISK_TIMEOUT_MS, Shape};
use crate::plan::{Cue, Fault, Injection, Moment, Target};

/// A kind of fault pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Kill,
    KillClient,
    CrashPoint,
    CrashLoop,
    RollingRestart,
    Pause,
    PowerCut,
    PowerPoint,
    Outage,
    Split,
    Isolate,
    OneWay,
    Reset,
    BadLink,
    Garble,
    Swizzle,
    Stall,
    Zombie,
    LateOpen,
    Replay,
    RepeatCall,
    Backlog,
    Newcomers,
    LostResponse,
    Complaints,
    Repeats,
    Omits,
    Flip,
    BadSector,
    Wipe,
    DiskErrors,
    FullDisk,
    SlowDisk,
    StuckSync,
    StuckList,
    Misdirect,
    Remove,
    BlankMember,
    LostVote,
    FailedFence,
    TransientReadErrors,
    VolumeAway,
    HungDrop,
    MasterDisk,
    MasterPower,
    Return,
    TwoCrashes,
    JournalRot,
    StaleCopy,
    Outrun,
    MessagesFromPreviousProcess,
    LogRot,
    CheckpointRot,
    Cut,
    BlockDataPort,
    SlowNode,
    Jump,
    Drift,
    AddServer,
    Drain,
    OfMasters(MasterFault),
}

impl Kind {
    /// Returns whether the pattern needs a single master, whose log an operator restores or which falls back
    /// to an older checkpoint. With several masters, one with a corrupt log catches up from the others
    /// ([`MasterFault::Rot`]).
    pub(super) fn needs_master_alone(self) -> bool {
        matches!(self, Kind::LogRot | Kind::CheckpointRot)
    }

    /// The patterns of the `all` profile. `LogRot` is excluded, because the master is legitimately down until
    /// its log is restored.
    pub(super) const EACH: [Kind; 59] = [
        Kind::Kill,
        Kind::KillClient,
        Kind::CrashPoint,
        Kind::CrashLoop,
        Kind::RollingRestart,
        Kind::Pause,
        Kind::PowerCut,
        Kind::PowerPoint,
        Kind::Outage,
        Kind::Split,
        Kind::Isolate,
        Kind::OneWay,
        Kind::Reset,
        Kind::BadLink,
        Kind::Garble,
        Kind::Swizzle,
        Kind::Stall,
        Kind::Zombie,
        Kind::LateOpen,
        Kind::Replay,
        Kind::RepeatCall,
        Kind::Backlog,
        Kind::Newcomers,
        Kind::LostResponse,
        Kind::Complaints,
        Kind::Repeats,
        Kind::Omits,
        Kind::Flip,
        Kind::BadSector,
        Kind::Wipe,
        Kind::DiskErrors,
        Kind::FullDisk,
        Kind::SlowDisk,
        Kind::StuckSync,
        Kind::StuckList,
        Kind::Misdirect,
        Kind::Remove,
        Kind::BlankMember,
        Kind::LostVote,
        Kind::FailedFence,
        Kind::TransientReadErrors,
        Kind::VolumeAway,
        Kind::HungDrop,
        Kind::MasterDisk,
        Kind::MasterPower,
        Kind::Return,
        Kind::TwoCrashes,
        Kind::JournalRot,
        Kind::CheckpointRot,
        Kind::StaleCopy,
        Kind::Outrun,
        Kind::MessagesFromPreviousProcess,
        Kind::Cut,
        Kind::BlockDataPort,
        Kind::SlowNode,
        Kind::Jump,
        Kind::Drift,
        Kind::AddServer,
        Kind::Drain,
    ];
}

/// The context for generating faults.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) shape: &'a Shape,
    /// The one server that may lose its data.
    pub(super) victim: Option<&'a Target>,
    pub(super) at_ms: u64,
}

impl Draw<'_> {
    /// Generates faults of this kind that the cluster must survive. The result is empty if there are none.
    pub(super) fn injections(mut self, kind: Kind) -> Vec<Injection> {
        let cued = if kind == Kind::Remove { self.removed_unsealed() } else { self.cued(kind) };
        match cued {
            Some((cue, fault)) => vec![self.single(Some(cue), fault)],
            None => self.uncued(kind).unwrap_or_default(),
        }
    }

    pub(super) fn injection(&self, after_ms: u64, for_ms: u64, fault: Fault) -> Injection {
        Injection { at_ms: self.at_ms + after_ms, cue: None, for_ms, fault }
    }

    pub(super) fn duration(&mut self) -> u64 {
        let longest = if self.rng.chance(1, 5) { 6_000 } else { 1_200 };
        20 + self.rng.below(longest)
    }

    pub(super) fn moment(&mut self, cues: &[Cue]) -> Option<Moment> {
        let trigger = *self.rng.pick(cues)?;
        let after_us = self.rng.below(400) * u64::from(self.shape.disk_slow_factor);
        Some(Moment { what: trigger, at: None, after_us })
    }

    fn single(&mut self, cue: Option<Moment>, fault: Fault) -> Injection {
        let mut for_ms = self.duration();
        if matches!(cue, Some(Moment { what: Cue::Committed, .. })) && matches!(fault, Fault::Pause { .. }) {
            // Pause for long enough that the client's upload expires.
            for_ms += self.shape.master.upload_expiry_ms;
        }
        let timeout_ms = self.shape.chunkserver.disk_timeout_ms;
        let fault = match fault {
            // Derived instead of drawn, so that existing seeds keep their other faults.
            Fault::StuckSync { target, names: false }
                if timeout_ms <= SHORT_DISK_TIMEOUT_MS && !for_ms.is_multiple_of(3) =>
            {
                // Long enough for the node to notice it.
                for_ms += timeout_ms + 3_000;
                Fault::HungDisk { target }
            }
            fault => fault,
        };
        Injection { at_ms: self.at_ms, cue, for_ms, fault }
    }

    /// Ties a third of the faults that stop or isolate a process to a cue, so that they hit at a critical
    /// moment.
    fn cued(&mut self, kind: Kind) -> Option<(Moment, Fault)> {
        let target = Target::Cued;
        let relaxed = self.shape.is_relaxed();
        let fault = match kind {
            Kind::Kill => Fault::Kill { target },
            Kind::PowerCut if !relaxed => Fault::PowerCut { target },
            Kind::CrashPoint => self.crash_point(target, 12, false),
            Kind::PowerPoint if !relaxed => self.crash_point(target, 12, true),
            Kind::Outage => self.outage(),
            Kind::Isolate => Fault::Isolate { target },
            Kind::SlowDisk => Fault::SlowDisk { target, factor: 2 + self.rng.below(200) as u32 },
            Kind::StuckSync => Fault::StuckSync { target, names: false },
            Kind::DiskErrors if !relaxed => self.failing_writes(target),
            Kind::Pause => Fault::Pause { target },
            Kind::Reset => Fault::Reset { target: self.client(), other: target },
            _ => return None,
        };
        if !self.rng.chance(1, 3) {
            return None;
        }
        let cues: &[Cue] = match kind {
            // Slow a disk down while data arrives, so that the other replicas proceed without it.
            Kind::SlowDisk | Kind::StuckSync => &[Cue::Open, Cue::Data],
            Kind::DiskErrors => &Cue::ORDERS,
            // While the client is paused, the file that it reads may be replaced, or its upload may expire.
            Kind::Pause => &[Cue::Read, Cue::Committed],
            // The change is applied, but its response is lost.
            Kind::Reset => &[Cue::Change],
            _ => &Cue::EACH,
        };
        let mut moment = self.moment(cues)?;
        if kind == Kind::DiskErrors && self.rng.chance(1, 2) {
            // The server may have to fetch the data before it writes.
            moment.after_us *= 10;
        }
        Some((moment, fault))
    }

    /// Removes a chunk file after its stream has ended and before its seal is executed.
    fn removed_unsealed(&mut self) -> Option<(Moment, Fault)> {
        let target = self.victim.cloned()?;
        let Target::Server(at) = target else { return None };
        if !self.rng.chance(1, 3) {
            return None;
        }
        let moment = self.moment(&[Cue::Fence, Cue::Seal])?;
        Some((Moment { at: Some(at), ..moment }, Fault::Remove { target, directory: false }))
    }

    /// Returns a crash within the next `max` disk operations or, less often, at one of the next operations
    /// that create a name.
    pub(super) fn crash_point(&mut self, target: Target, max: u64, power: bool) -> Fault {
        let counts_only_new_names = self.rng.chance(1, 3);
        let operation = 1 + self.rng.below(if counts_only_new_names { 3 } else { max });
        Fault::CrashPoint { target, operation, power, counts_only_new_names }
    }

    /// Returns how far back a repeated request lies. A third of the time it may be older than anything the
    /// master remembers of the client.
    fn requests_back(&mut self) -> usize {
        let max = if self.rng.chance(1, 3) { 512 } else { 64 };
        self.rng.below(max) as usize
    }

    /// Returns a random server's index.
    pub(super) fn random_server_index(&mut self) -> usize {
        self.rng.below(self.shape.servers.len() as u64) as usize
    }

    pub(super) fn server(&mut self) -> Target {
        Target::Server(self.random_server_index())
    }

    pub(super) fn client(&mut self) -> Target {
        Target::Client(self.rng.below(self.shape.clients as u64) as usize)
    }

    /// Returns a server, with a bias towards the replicas of the chunk that is being written.
    pub(super) fn holder(&mut self) -> Target {
        match self.rng.below(4) {
            0 => Target::Primary,
            1 => Target::Member(1 + self.rng.below(2) as usize),
            _ => self.server(),
        }
    }

    pub(super) fn master_or_holder(&mut self) -> Target {
        if self.rng.chance(1, 5) { Target::Master } else { self.holder() }
    }

    pub(super) fn any_node(&mut self) -> Target {
        if self.rng.chance(1, 4) { self.client() } else { self.master_or_holder() }
    }

    /// Returns two nodes that exchange messages.
    fn pair(&mut self) -> (Target, Target) {
        match self.rng.below(8) {
            0..=2 => (self.client(), Target::Primary),
            3 => (Target::Primary, Target::Member(1)),
            4 => (Target::Member(1), Target::Member(2)),
            5 => (Target::Member(1), Target::Primary),
            6 => (self.server(), Target::Master),
            _ => (Target::Master, self.holder()),
        }
    }

    /// Returns a random server's rack.
    fn rack(&mut self) -> Option<String> {
        self.rng.pick(&self.shape.servers).map(|server| server.rack.clone())
    }

    fn outage(&mut self) -> Fault {
        let rack = if self.rng.chance(1, 2) { self.rack() } else { None };
        Fault::Outage { rack, power: !self.shape.is_relaxed() && self.rng.chance(2, 3) }
    }

    /// Generates faults of this kind when no cue has been chosen yet. Returns `None` if the cluster could not
    /// survive them.
    fn uncued(&mut self, kind: Kind) -> Option<Vec<Injection>> {
        let relaxed = self.shape.is_relaxed();
        let fault = match kind {
            Kind::Kill => Fault::Kill { target: self.master_or_holder() },
            Kind::KillClient => Fault::Kill { target: self.client() },
            Kind::CrashPoint => {
                let target = self.master_or_holder();
                self.crash_point(target, 40, false)
            }
            Kind::Pause => Fault::Pause { target: self.any_node() },
            Kind::PowerCut if self.rng.chance(1, 4) => Fault::PowerCut { target: Target::Master },
            Kind::PowerCut if relaxed => Fault::PowerCut { target: self.victim?.clone() },
            Kind::PowerCut => Fault::PowerCut { target: self.holder() },
            Kind::PowerPoint => {
                let target = match self.rng.below(4) {
                    0 => Target::Master,
                    _ if relaxed => self.victim?.clone(),
                    _ => self.holder(),
                };
                self.crash_point(target, 40, true)
            }
            Kind::Outage => self.outage(),
            Kind::Split => Fault::Split { mask: self.rng.u64(), one_way: false },
            Kind::OneWay => Fault::Split { mask: self.rng.u64(), one_way: true },
            Kind::Isolate => Fault::Isolate { target: self.any_node() },
            Kind::Reset => Fault::Reset { target: self.any_node(), other: self.any_node() },
            Kind::BadLink => Fault::BadLink {
                target: self.any_node(),
                latency_us: self.rng.below(80_000),
                loss_per_million: self.rng.below(100_000) as u32,
            },
            Kind::Garble => {
                Fault::Garble { target: self.any_node(), per_million: self.rng.below(20_000) as u32 }
            }
            Kind::Stall => {
                let (target, other) = self.pair();
                Fault::Stall { target, other }
            }
            Kind::Zombie => {
                let (target, other) = self.pair();
                Fault::Zombie { target, other, after_ms: self.rng.below(400) }
            }
            Kind::RepeatCall => Fault::RepeatCall { back: self.requests_back(), count: 1 },
            Kind::Backlog => {
                let back = self.requests_back();
                Fault::RepeatCall { back, count: 1 + self.rng.below(back as u64 + 1) as usize }
            }
            Kind::Repeats => {
                Fault::Repeats { target: self.any_node(), per_million: self.rng.below(300_000) as u32 }
            }
            Kind::Omits => {
                Fault::Omits { target: self.any_node(), per_million: self.rng.below(100_000) as u32 }
            }
            Kind::BadSector => Fault::BadSector { target: self.victim?.clone() },
            Kind::Wipe => Fault::Wipe {
                target: self.victim?.clone(),
                volume: self.rng.below(4) as u16,
                power: self.rng.chance(1, 3),
            },
            Kind::DiskErrors => {
                let target = if relaxed { self.victim?.clone() } else { self.server() };
                Fault::DiskErrors {
                    target,
                    read_per_million: self.rng.below(50_000) as u32,
                    write_per_million: self.rng.below(20_000) as u32,
                    sync_per_million: self.rng.below(20_000) as u32,
                    chunks_only: self.rng.chance(1, 3),
                }
            }
            Kind::SlowDisk => {
                Fault::SlowDisk { target: self.master_or_holder(), factor: 2 + self.rng.below(200) as u32 }
            }
            Kind::StuckSync => {
                Fault::StuckSync { target: self.master_or_holder(), names: self.rng.chance(1, 3) }
            }
            Kind::StuckList => Fault::StuckList { target: self.master_or_holder() },
            Kind::Misdirect => Fault::Misdirect { target: self.victim?.clone() },
            Kind::Remove => Fault::Remove { target: self.victim?.clone(), directory: true },
            Kind::MasterDisk => Fault::DiskErrors {
                target: Target::Master,
                read_per_million: 0,
                write_per_million: self.rng.below(20_000) as u32,
                sync_per_million: self.rng.below(20_000) as u32,
                chunks_only: false,
            },
            Kind::LogRot => Fault::LogRot,
            Kind::CheckpointRot => Fault::CheckpointRot,
            Kind::Cut => {
                let (target, other) = self.pair();
                Fault::Cut { target, other, one_way: self.rng.chance(1, 2) }
            }
            Kind::BlockDataPort => {
                // Long enough, half of the time, for writers, readers and copies to give up on the server.
                let duration_ms =
                    self.duration() + self.rng.below(2) * self.shape.client.operation_deadline_ms;
                let fault = Fault::BlockDataPort { target: self.holder() };
                return Some(vec![self.injection(0, duration_ms, fault)]);
            }
            Kind::SlowNode => {
                Fault::SlowNode { target: self.any_node(), each_us: 20 + self.rng.below(2_000) }
            }
            Kind::Jump => Fault::Jump { target: self.any_node(), ahead_ms: 1 << self.rng.below(15) },
            Kind::AddServer => Fault::AddServer { rack: self.rack()? },
            Kind::Drain => Fault::Drain { target: self.server() },
            Kind::Drift => {
                // Either nearly half of the leases' safety margin, or the drift of real clocks.
                let max = if self.rng.chance(1, 2) { 45_000 } else { 5_000 };
                Fault::Drift { target: self.any_node(), ppm: self.rng.below(2 * max) as i32 - max as i32 }
            }
            Kind::CrashLoop => return Some(self.crash_loop()),
            Kind::RollingRestart => return Some(self.rolling_restart()),
            Kind::Swizzle => return Some(self.swizzle()),
            Kind::LateOpen => return Some(self.late_open()),
            Kind::Newcomers => return Some(self.newcomers()),
            Kind::LostResponse => return Some(self.lost_response()),
            Kind::Complaints => return Some(self.complaints()),
            Kind::Replay => return Some(self.replay()),
            Kind::BlankMember => return Some(self.blank_member()),
            Kind::LostVote => return Some(self.lost_vote()),
            Kind::FailedFence => return Some(self.failed_fence()),
            Kind::TransientReadErrors => return Some(self.transient_read_errors()),
            Kind::VolumeAway => return Some(self.volume_away()),
            Kind::HungDrop => return Some(self.hung_drop()),
            Kind::MasterPower => return Some(self.master_power()),
            Kind::Return => return Some(self.server_returns()),
            Kind::TwoCrashes => return Some(self.two_crashes()),
            Kind::Flip => return Some(self.flip()),
            Kind::JournalRot => return Some(self.journal_rot()),
            Kind::StaleCopy => return Some(self.stale_copy()),
            Kind::Outrun => return Some(self.outrun()),
            Kind::MessagesFromPreviousProcess => return Some(self.messages_from_previous_process()),
            Kind::FullDisk => return Some(self.full_disk()),
            Kind::OfMasters(master_fault) => return Some(self.of_masters(master_fault)),
        };
        Some(vec![self.single(None, fault)])
    }
}
