//! The fault schedule of one round, generated from the seed before the round begins.

use std::fmt;
use std::time::Duration;

use cairn_core::rng::Rng;
use clap::ValueEnum;

use super::participant::Participant;

/// A kind of fault, as named on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Kind {
    /// Kill a daemon with SIGKILL, and restart it later.
    Kill,
    /// Kill the leader with SIGKILL, and restart it later. Needs three masters.
    KillLeader,
    /// Replace a master's disk with a blank one. Affects one master per round; needs three.
    WipeMaster,
    /// Restart a master on a copy of its disk that is up to a minute old, half of the time while the leader
    /// is stopped. Affects one master per round; needs three.
    OldDisk,
    /// Start a copy of a master's disk on another machine while the original runs or hangs. Affects one
    /// master per round; needs three.
    CopiedDisk,
    /// Restart a lagging master and let it run only in short bursts, so that its checkpoint transfer is slow.
    /// Needs three masters.
    SlowCopy,
    /// Stop the leader and drop all its traffic for a few seconds. Needs three masters.
    Vanish,
    /// Fill the leader's disk for a while. Needs three masters and permission to mount.
    FullLog,
    /// Partition the leader from all chunkservers or all clients, but not from the other masters. Needs three
    /// masters.
    Unreached,
    /// Stop a daemon with SIGSTOP, and resume it later.
    Pause,
    /// Fill one chunkserver's disk for a while. Needs permission to mount.
    FullDisk,
    /// Partition one participant from one or all others.
    Cut,
    /// Block traffic in one direction only.
    OneWay,
    /// Delay all traffic to and from one participant.
    Slow,
    /// Reset the connections between two participants.
    Reset,
    /// Flip bits in the traffic to and from a chunkserver.
    Garble,
    /// Flip bits in chunk files and sidecars on disk. Affects one chunkserver per round.
    Flip,
    /// Kill a chunkserver and flip a bit in its journal before it restarts. Affects one chunkserver per
    /// round.
    FlipJournal,
    /// Replace a chunkserver's disk with a blank one. Affects one chunkserver per round.
    Wipe,
    /// Unmount a running chunkserver's disk, and mount it again before the next start.
    Unmount,
    /// Kill a client in the middle of an operation.
    Client,
}

impl Kind {
    /// Returns whether the fault needs several masters, for a failover or a lagging follower.
    fn needs_masters(self) -> bool {
        use Kind::{CopiedDisk, FullLog, KillLeader, OldDisk, SlowCopy, Unreached, Vanish, WipeMaster};
        matches!(
            self,
            KillLeader | WipeMaster | OldDisk | CopiedDisk | SlowCopy | Vanish | FullLog | Unreached
        )
    }

    /// Returns the minimum duration that the fault needs to have an effect.
    fn min_duration(self) -> Duration {
        match self {
            Kind::OldDisk | Kind::CopiedDisk | Kind::SlowCopy | Kind::Vanish | Kind::FullLog => {
                Duration::from_secs(2)
            }
            Kind::Unreached => Duration::from_secs(6),
            _ => Duration::ZERO,
        }
    }
}

/// Returns the enabled fault kinds: those that are `named`, or else all, as far as the configuration allows.
/// Also returns one message for each reason that named kinds were skipped.
pub(super) fn kinds(requested: &[Kind], masters: u16, fill_up: bool) -> (Vec<Kind>, Vec<String>) {
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|kind| requested.is_empty() || requested.contains(kind));
    let mut notices = Vec::new();
    let mut leave_out = |reason: &str, is_skipped: fn(Kind) -> bool| {
        let skipped: Vec<String> =
            kinds.extract_if(.., |kind| is_skipped(*kind)).map(|kind| kind.to_string()).collect();
        if !requested.is_empty() && !skipped.is_empty() {
            notices.push(format!("skipping --faults {}: {reason}", skipped.join(",")));
        }
    };
    if masters < 3 {
        leave_out("needs --masters 3 or more", Kind::needs_masters);
    }
    if fill_up {
        let reason = "--fill-up replaces the other workloads and fills all disks";
        leave_out(reason, |kind| matches!(kind, Kind::FullDisk | Kind::Client));
    }
    (kinds, notices)
}

/// A fault with its targets and parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill(Participant),
    KillLeader,
    WipeMaster(usize),
    OldDisk {
        master: usize,
        /// Minimum age of the copy, if one that old exists.
        age: Duration,
        /// Whether the leader is stopped while this master starts, and the third master lacks the newest
        /// changes.
        freezes: bool,
    },
    CopiedDisk {
        master: usize,
        /// Whether the original is stopped at first. The clone runs until the round ends.
        hangs: bool,
    },
    SlowCopy(usize),
    Vanish,
    FullLog,
    /// The participants that cannot reach the leader.
    Unreached(Vec<Participant>),
    Pause(Participant),
    FullDisk(usize),
    /// Blocks traffic from `some` to `others`, and back unless `one_way`.
    Cut {
        senders: Vec<Participant>,
        receivers: Vec<Participant>,
        one_way: bool,
    },
    Slow(Participant, Duration),
    Reset(Participant, Participant),
    Garble(Participant, u64),
    Flip {
        server: usize,
        bits: u64,
    },
    FlipJournal(usize),
    Wipe(usize),
    Unmount(usize),
    Client(usize),
}

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Injection {
    /// Offset from the start of the round.
    pub(super) at: Duration,
    /// Ignored for instantaneous faults.
    pub(super) duration: Duration,
    pub(super) fault: Fault,
}

/// The inputs from which a round's schedule is generated.
#[derive(Clone, Debug)]
pub(super) struct RoundConfig {
    pub(super) kinds: Vec<Kind>,
    pub(super) masters: usize,
    pub(super) servers: usize,
    pub(super) users: usize,
    /// The chunkserver that has its own small disk.
    pub(super) small_disk_server: Option<usize>,
    pub(super) length: Duration,
}

impl RoundConfig {
    /// Generates the faults of one round, in time order. At most one chunkserver loses data, because a seal
    /// guarantees only two replicas
    /// (docs/internals/testing/fault-injection.md#how-much-data-a-run-may-destroy).
    pub(super) fn draw(&self, rng: &mut Rng) -> Vec<Injection> {
        let victim = rng.below(self.servers as u64) as usize;
        let master = if self.masters > 1 { rng.below(self.masters as u64) as usize } else { 0 };
        let mean_ms = 600 + rng.below(1_500);
        let mut injections: Vec<Injection> = Vec::new();
        let mut at = Duration::from_millis(500 + rng.below(1_000));
        while at < self.length {
            if let Some(kind) = rng.pick(&self.kinds).copied() {
                let longest = if rng.chance(1, 4) { 7_000 } else { 1_800 };
                let duration = Duration::from_millis(100 + rng.below(longest));
                let fault = self.fault(rng, kind, master, victim);
                let duration = duration + kind.min_duration();
                if let Some(fault) = fault.filter(|fault| is_process_free(&injections, fault, at)) {
                    injections.push(Injection { at, duration, fault });
                }
            }
            at += Duration::from_millis(1 + rng.below(mean_ms * 2));
        }
        injections
    }

    fn fault(&self, rng: &mut Rng, kind: Kind, lost_master: usize, victim: usize) -> Option<Fault> {
        let server_index = |rng: &mut Rng| rng.below(self.servers as u64) as usize;
        let server = |rng: &mut Rng| Participant::Server(server_index(rng));
        let master = |rng: &mut Rng| match self.masters {
            1 => Participant::Master(0),
            masters => Participant::Master(rng.below(masters as u64) as usize),
        };
        let daemon = |rng: &mut Rng| if rng.chance(1, 5) { master(rng) } else { server(rng) };
        let any_participant = |rng: &mut Rng| if rng.chance(1, 5) { Participant::Users } else { daemon(rng) };
        Some(match kind {
            Kind::Kill => Fault::Kill(daemon(rng)),
            Kind::KillLeader => Fault::KillLeader,
            Kind::WipeMaster => Fault::WipeMaster(lost_master),
            Kind::OldDisk => {
                let longest = if rng.chance(1, 3) { 60 } else { 8 };
                let age = Duration::from_secs(1 + rng.below(longest));
                Fault::OldDisk { master: lost_master, age, freezes: rng.chance(1, 2) }
            }
            Kind::CopiedDisk => Fault::CopiedDisk { master: lost_master, hangs: rng.chance(1, 2) },
            Kind::SlowCopy => Fault::SlowCopy(rng.below(self.masters as u64) as usize),
            Kind::Vanish => Fault::Vanish,
            Kind::FullLog => Fault::FullLog,
            Kind::Unreached if rng.chance(1, 2) => Fault::Unreached(vec![Participant::Users]),
            Kind::Unreached => Fault::Unreached((0..self.servers).map(Participant::Server).collect()),
            Kind::Pause => Fault::Pause(daemon(rng)),
            Kind::FullDisk => Fault::FullDisk(self.small_disk_server?),
            Kind::Cut | Kind::OneWay => {
                let one = any_participant(rng);
                let mut receivers: Vec<Participant> =
                    self.participants().into_iter().filter(|participant| *participant != one).collect();
                if rng.chance(1, 2) {
                    receivers = vec![*rng.pick(&receivers)?];
                }
                let one_way = kind == Kind::OneWay;
                if one_way && rng.chance(1, 2) {
                    Fault::Cut { senders: receivers, receivers: vec![one], one_way }
                } else {
                    Fault::Cut { senders: vec![one], receivers, one_way }
                }
            }
            Kind::Slow => Fault::Slow(any_participant(rng), Duration::from_millis(1 + rng.below(80))),
            Kind::Reset => {
                let one = any_participant(rng);
                let other = server(rng);
                if one == other {
                    Fault::Reset(Participant::Master(0), other)
                } else {
                    Fault::Reset(one, other)
                }
            }
            Kind::Garble => Fault::Garble(server(rng), 5 + rng.below(100)),
            Kind::Flip => Fault::Flip { server: victim, bits: 1 + rng.below(3) },
            Kind::FlipJournal => Fault::FlipJournal(victim),
            Kind::Wipe => Fault::Wipe(victim),
            // Any server can be the target, because no data is lost: acknowledged writes return with the
            // disk.
            Kind::Unmount => Fault::Unmount(server_index(rng)),
            Kind::Client => Fault::Client(rng.below(self.users as u64) as usize),
        })
    }

    fn participants(&self) -> Vec<Participant> {
        let masters = (0..self.masters).map(Participant::Master);
        [Participant::Users]
            .into_iter()
            .chain(masters)
            .chain((0..self.servers).map(Participant::Server))
            .collect()
    }
}

/// Returns whether the process that `fault` targets is unaffected by earlier faults at time `at`.
fn is_process_free(injections: &[Injection], fault: &Fault, at: Duration) -> bool {
    fault.process().is_none_or(|participant| {
        let has_ended = |injection: &Injection| {
            injection.at + injection.duration < at && injection.fault.kind() != Kind::CopiedDisk
        };
        injections
            .iter()
            .all(|injection| injection.fault.process() != Some(participant) || has_ended(injection))
    })
}

impl Fault {
    /// Returns the process that the fault occupies for its duration.
    fn process(&self) -> Option<Participant> {
        match self {
            Fault::Kill(participant) | Fault::Pause(participant) => Some(*participant),
            Fault::WipeMaster(master)
            | Fault::OldDisk { master, .. }
            | Fault::CopiedDisk { master, .. }
            | Fault::SlowCopy(master) => Some(Participant::Master(*master)),
            Fault::FullDisk(server)
            | Fault::FlipJournal(server)
            | Fault::Wipe(server)
            | Fault::Unmount(server) => Some(Participant::Server(*server)),
            _ => None,
        }
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Fault::Kill(_) => Kind::Kill,
            Fault::KillLeader => Kind::KillLeader,
            Fault::WipeMaster(_) => Kind::WipeMaster,
            Fault::OldDisk { .. } => Kind::OldDisk,
            Fault::CopiedDisk { .. } => Kind::CopiedDisk,
            Fault::SlowCopy(_) => Kind::SlowCopy,
            Fault::Vanish => Kind::Vanish,
            Fault::FullLog => Kind::FullLog,
            Fault::Unreached(_) => Kind::Unreached,
            Fault::Pause(_) => Kind::Pause,
            Fault::FullDisk(_) => Kind::FullDisk,
            Fault::Cut { one_way: false, .. } => Kind::Cut,
            Fault::Cut { one_way: true, .. } => Kind::OneWay,
            Fault::Slow(..) => Kind::Slow,
            Fault::Reset(..) => Kind::Reset,
            Fault::Garble(..) => Kind::Garble,
            Fault::Flip { .. } => Kind::Flip,
            Fault::FlipJournal(_) => Kind::FlipJournal,
            Fault::Wipe(_) => Kind::Wipe,
            Fault::Unmount(_) => Kind::Unmount,
            Fault::Client(_) => Kind::Client,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}

impl fmt::Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |participants: &[Participant]| {
            let names: Vec<String> = participants.iter().map(Participant::to_string).collect();
            names.join(",")
        };
        let duration = format!("for {:.1} s", self.duration.as_secs_f64());
        match &self.fault {
            Fault::Kill(participant) => write!(f, "kill -9 {participant} {duration}"),
            Fault::KillLeader => write!(f, "kill -9 the leader {duration}"),
            Fault::WipeMaster(master) => {
                write!(f, "replace the disk of {} {duration}", Participant::Master(*master))
            }
            Fault::OldDisk { master, age, freezes } => {
                let frozen = if *freezes { ", with the leader frozen" } else { "" };
                let master = Participant::Master(*master);
                let age = age.as_secs();
                write!(f, "roll the disk of {master} back by {age} s {duration}{frozen}")
            }
            Fault::CopiedDisk { master, hangs } => {
                let state = if *hangs { format!("hangs {duration}") } else { "runs".into() };
                write!(
                    f,
                    "start a copy of the disk of {} elsewhere, while it {state}",
                    Participant::Master(*master)
                )
            }
            Fault::SlowCopy(master) => {
                write!(
                    f,
                    "kill -9 {0} {duration}, and slow {0} down for as long",
                    Participant::Master(*master)
                )
            }
            Fault::Vanish => write!(f, "the leader's machine vanishes {duration}"),
            Fault::FullLog => write!(f, "fill the leader's disk {duration}"),
            Fault::Unreached(unreached) => write!(f, "cut the leader <-> {} {duration}", names(unreached)),
            Fault::Pause(participant) => write!(f, "pause {participant} {duration}"),
            Fault::FullDisk(server) => {
                write!(f, "fill the disk of {} {duration}", Participant::Server(*server))
            }
            Fault::Cut { senders, receivers, one_way } => {
                let arrow = if *one_way { "->" } else { "<->" };
                write!(f, "cut {} {arrow} {} {duration}", names(senders), names(receivers))
            }
            Fault::Slow(participant, delay) => {
                write!(f, "slow {participant} by {} ms {duration}", delay.as_millis())
            }
            Fault::Reset(one, other) => write!(f, "reset {one} <-> {other}"),
            Fault::Garble(participant, one_in) => {
                write!(f, "corrupt 1 in {one_in} buffers of {participant} {duration}")
            }
            Fault::Flip { server, bits } => {
                write!(f, "flip {bits} bits on the disk of {}", Participant::Server(*server))
            }
            Fault::FlipJournal(server) => {
                write!(f, "kill -9 {}, flip a bit of its journal {duration}", Participant::Server(*server))
            }
            Fault::Wipe(server) => {
                write!(f, "replace the disk of {} {duration}", Participant::Server(*server))
            }
            Fault::Unmount(server) => {
                write!(f, "unmount the disk of {} {duration}", Participant::Server(*server))
            }
            Fault::Client(user) => write!(f, "kill the client of user {user}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn config() -> RoundConfig {
        RoundConfig {
            kinds: Kind::value_variants().to_vec(),
            masters: 3,
            servers: 5,
            users: 4,
            small_disk_server: Some(4),
            length: Duration::from_secs(60),
        }
    }

    #[test]
    fn skipped_faults_are_reported_with_the_reason() {
        use Kind::{Client, FullDisk, Kill, KillLeader, Vanish};
        let requested = [Client, Vanish, Kill, KillLeader, FullDisk, Kill];
        let masters_notice = "skipping --faults kill-leader,vanish: needs --masters 3 or more";
        let fill_up_notice =
            "skipping --faults full-disk,client: --fill-up replaces the other workloads and fills all disks";
        assert_eq!(kinds(&requested, 3, false), (vec![Kill, KillLeader, Vanish, FullDisk, Client], vec![]));
        assert_eq!(
            kinds(&requested, 2, false),
            (vec![Kill, FullDisk, Client], vec![masters_notice.to_owned()])
        );
        assert_eq!(
            kinds(&requested, 1, true),
            (vec![Kill], vec![masters_notice.to_owned(), fill_up_notice.to_owned()])
        );
        // Without `--faults`, every possible kind is enabled and no message is printed.
        let (all, notices) = kinds(&[], 1, true);
        assert!(
            notices.is_empty() && all.contains(&Kill) && !all.contains(&Vanish) && !all.contains(&Client)
        );
    }

    #[test]
    fn schedule_is_deterministic_and_covers_all_fault_kinds() {
        let draw = |seed| config().draw(&mut Rng::stream(seed, "round 0"));
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        let kinds: BTreeSet<Kind> = (0..20).flat_map(draw).map(|injection| injection.fault.kind()).collect();
        assert_eq!(kinds.len(), Kind::value_variants().len());
    }

    #[test]
    fn at_most_one_master_disk_is_damaged_per_round() {
        for seed in 0..300 {
            let injections = config().draw(&mut Rng::stream(seed, "round 0"));
            let masters: BTreeSet<usize> = injections
                .iter()
                .filter_map(|injection| match injection.fault {
                    Fault::WipeMaster(master)
                    | Fault::OldDisk { master, .. }
                    | Fault::CopiedDisk { master, .. } => Some(master),
                    _ => None,
                })
                .collect();
            assert!(masters.len() <= 1, "seed {seed}: {masters:?}");
        }
    }

    #[test]
    fn at_most_one_server_loses_data_and_faults_on_a_process_never_overlap() {
        for seed in 0..300 {
            let injections = config().draw(&mut Rng::stream(seed, "round 0"));
            let damaged_servers: BTreeSet<usize> = injections
                .iter()
                .filter_map(|injection| match injection.fault {
                    Fault::Flip { server, .. } | Fault::FlipJournal(server) | Fault::Wipe(server) => {
                        Some(server)
                    }
                    _ => None,
                })
                .collect();
            assert!(damaged_servers.len() <= 1, "seed {seed}: {damaged_servers:?}");
            for (i, injection) in injections.iter().enumerate() {
                assert!(
                    is_process_free(&injections[..i], &injection.fault, injection.at),
                    "seed {seed}: {injection}"
                );
            }
        }
    }
}
