//! Seeded fault-injection runs of a Raft group. Processes crash and lose unsynced writes; messages are lost,
//! delayed and duplicated; masters are partitioned; and in some runs a disk is rolled back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::catch_unwind;

use cairn_consensus::Member;
use cairn_core_catalog::command::{Change, Command, Role, membership_change};
use cairn_core_types::consensus::{
    Ballot, Consensus, Entry, MembershipChange, RaftMessage, Start, Trust, Work,
};
use cairn_core_types::id::Address;
use cairn_core_types::rng::Rng;
use cairn_core_types::time::UnixMs;

/// Simulated time in milliseconds.
type Time = u64;

const TICK: Time = 10;
/// Duration of the fault phase, and of the fault-free phase in which the group must recover.
const FAULT_PHASE: Time = 6_000;
const RECOVERY_PHASE: Time = 3_000;

/// A deliberate bug that the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    None,
    /// The master forgets its vote on restart.
    VoteForgotten,
    /// The master acknowledges entries and votes before they are durable.
    AcknowledgedEarly,
    /// The master votes although its disk may have been rolled back.
    VotesUnconfirmed,
}

#[derive(Clone, Default)]
struct Disk {
    ballot: Ballot,
    entries: Vec<Entry>,
    /// The persisted commit index.
    decided: u64,
}

impl Disk {
    fn write(&mut self, work: &Work) {
        self.ballot = work.ballot.unwrap_or(self.ballot);
        if let Some(first) = work.entries.first() {
            self.entries.truncate(first.index as usize - 1);
            self.entries.extend(work.entries.iter().cloned());
        }
    }
}

#[derive(Default)]
struct Master {
    group: Option<Member>,
    disk: Disk,
    /// An earlier state of the disk, for rollbacks.
    copy: Disk,
    /// Writes in flight, with the time at which each becomes durable.
    writing: VecDeque<(Time, Work)>,
    /// The last index that this master has applied.
    decided: u64,
    cut_off: bool,
}

struct World {
    rng: Rng,
    seed: u64,
    now: Time,
    defect: Defect,
    /// Whether disks are rolled back.
    old_disks: bool,
    /// Whether masters leave and rejoin the group.
    changes: bool,
    masters: Vec<Master>,
    /// Messages in flight, by arrival time.
    post: BTreeMap<(Time, u64), (u64, RaftMessage)>,
    peer_messages: u64,
    /// The committed entries, as first reported by any master.
    log: BTreeMap<u64, Entry>,
    leaders: BTreeMap<u64, u64>,
    count: u64,
    /// Masters that were removed from the group.
    gone: BTreeSet<u64>,
}

/// Returns the next membership change: a follower leaves, as long as a majority of all masters remains, or
/// rejoins. In the fault-free phase all rejoin.
fn seat(gone: &BTreeSet<u64>, id: u64, leader: u64, calm: bool) -> Option<Change> {
    let master = if calm { *gone.first()? } else { id };
    let address = Address::new("m");
    match gone.contains(&master) {
        true => Some(Change::SeatMaster { master, address, role: Role::Votes }),
        false if master != leader && gone.len() < 2 => Some(Change::UnseatMaster { master }),
        false => None,
    }
}

impl World {
    fn new(seed: u64, count: u64, defect: Defect, old_disks: bool) -> World {
        let mut world = World {
            rng: Rng::stream(seed, "masters"),
            seed,
            now: 0,
            defect,
            old_disks,
            changes: false,
            masters: (0..count).map(|_| Master::default()).collect(),
            post: BTreeMap::new(),
            peer_messages: 0,
            log: BTreeMap::new(),
            leaders: BTreeMap::new(),
            count,
            gone: BTreeSet::new(),
        };
        (0..count as usize).for_each(|at| world.start(at));
        world
    }

    fn start(&mut self, at: usize) {
        let members = (1..=self.masters.len() as u64).map(|id| (id, true)).collect();
        let count = self.masters.len() as u64;
        let master = &mut self.masters[at];
        let forgets = self.defect == Defect::VoteForgotten;
        let ballot = Ballot { vote: if forgets { 0 } else { master.disk.ballot.vote }, ..master.disk.ballot };
        master.decided = 0;
        let mut group = Member::new(self.seed ^ self.now << 8 ^ at as u64);
        let Disk { entries, decided, .. } = master.disk.clone();
        let vouched = !self.old_disks || self.defect == Defect::VotesUnconfirmed;
        group.begin(Start { me: at as u64 + 1, members, ballot, applied: (0, 0), entries, decided, vouched });
        group.trust(Trust { stands: vouched, votes_for: Vec::new(), trusted_leaders: (1..=count).collect() });
        master.group = Some(group);
    }

    /// Crashes a master. A prefix of its writes in flight may have reached the disk.
    fn kill(&mut self, at: usize) {
        let master = &mut self.masters[at];
        master.group = None;
        let count = self.rng.below(master.writing.len() as u64 + 1) as usize;
        for (_, work) in master.writing.drain(..).take(count) {
            master.disk.write(&work);
        }
    }

    /// Models the startup quorum check: if all masters are present, those with the newest log may lead.
    fn check_startup_quorum(&mut self) {
        let standings: Vec<_> =
            self.masters.iter().filter(|master| !master.cut_off).filter_map(|m| m.group.as_ref()).collect();
        let standings: Vec<_> = standings.into_iter().map(Consensus::standing).collect();
        let all_here = standings.len() == self.masters.len();
        if !all_here || standings.iter().any(|s| s.leads) || standings.iter().all(|s| s.vouched) {
            return;
        }
        let newest = standings.iter().map(|s| s.end).max().unwrap_or_default();
        let term = standings.iter().map(|s| s.term).max().unwrap_or_default();
        // A master whose term differs missed the last jump in terms, so jump again.
        let is_even = standings.iter().all(|s| s.term == term);
        let term = if is_even && term > 1 << 20 { term } else { term + (1 << 20) + self.rng.below(1 << 20) };
        let ids = standings.iter().zip(1..).filter(|(s, _)| s.end == newest).map(|(_, id)| id);
        let votes_for: Vec<u64> = ids.collect();
        let count = self.masters.len() as u64;
        for (master, id) in self.masters.iter_mut().zip(1..) {
            if let Some(group) = &mut master.group {
                group.go_ahead(term);
                let trusted_leaders = (1..=count).collect();
                group.trust(Trust {
                    stands: votes_for.contains(&id),
                    votes_for: votes_for.clone(),
                    trusted_leaders,
                });
            }
        }
    }

    fn send(&mut self, from: usize, peer_messages: Vec<RaftMessage>, calm: bool) {
        for peer_message in peer_messages {
            let copies = if calm { 1 } else { [0, 1, 1, 1, 1, 1, 1, 2][self.rng.below(8) as usize] };
            for _ in 0..copies {
                let delay =
                    1 + if !calm && self.rng.chance(1, 10) { self.rng.below(200) } else { self.rng.below(3) };
                self.peer_messages += 1;
                self.post
                    .insert((self.now + delay, self.peer_messages), (from as u64 + 1, peer_message.clone()));
            }
        }
    }

    fn step(&mut self, calm: bool) -> Result<(), String> {
        self.now += 1;
        while let Some(first) = self.post.first_entry().filter(|first| first.key().0 <= self.now) {
            let (from, peer_message) = first.remove();
            let is_cut = |id: u64| self.masters[id as usize - 1].cut_off;
            let passes = !is_cut(from) && !is_cut(peer_message.to);
            if let Some(group) = self.masters[peer_message.to as usize - 1].group.as_mut().filter(|_| passes)
            {
                group.hear(&peer_message.body);
            }
        }
        if self.old_disks && self.now.is_multiple_of(20 * TICK) {
            self.check_startup_quorum();
        }
        for at in 0..self.masters.len() {
            self.run(at, calm)?;
        }
        Ok(())
    }

    /// Restores the disk from its earlier copy.
    fn roll_back(&mut self, at: usize) {
        self.kill(at);
        self.masters[at].disk = self.masters[at].copy.clone();
    }

    /// Copies the leader's log to a master that has lost entries which it acknowledged.
    fn refill(&mut self, at: usize) {
        let leads = |master: &&Master| master.group.as_ref().is_some_and(|group| group.standing().leads);
        if let Some(leader) = self.masters.iter().find(leads) {
            let disk = Disk { ballot: Ballot::default(), ..leader.disk.clone() };
            self.kill(at);
            self.masters[at].disk = disk;
            self.start(at);
        }
    }

    fn run(&mut self, at: usize, calm: bool) -> Result<(), String> {
        let early = self.defect == Defect::AcknowledgedEarly;
        let master = &mut self.masters[at];
        let Some(group) = &mut master.group else { return Ok(()) };
        if self.now % TICK == at as u64 {
            group.tick();
        }
        let mut post = Vec::new();
        while master.writing.front().is_some_and(|(durable, _)| *durable <= self.now) {
            let Some((_, work)) = master.writing.pop_front() else { break };
            master.disk.write(&work);
            group.done(work.number);
            post.extend(if early { Vec::new() } else { work.promises });
        }
        let standing = group.standing();
        if standing.vouched && self.old_disks {
            group.trust(Trust { stands: true, ..Trust::default() });
        }
        if standing.forgot {
            self.refill(at);
            return Ok(());
        }
        if standing.leads {
            let leader = *self.leaders.entry(standing.term).or_insert(at as u64 + 1);
            if leader != at as u64 + 1 {
                return Err(format!(
                    "masters {leader} and {} are both leaders in term {}",
                    at + 1,
                    standing.term
                ));
            }
            if self.changes && (calm || self.rng.chance(1, 60)) {
                let id = 1 + self.rng.below(self.count);
                if let Some(change) = seat(&self.gone, id, at as u64 + 1, calm) {
                    let (op, payload) = Command { origin: None, at: UnixMs(0), change, time: None }.encode();
                    group.propose(op, payload.into());
                }
            }
            if self.rng.chance(1, 5) {
                group.propose(1 + self.rng.below(200) as u8, self.now.to_le_bytes().to_vec().into());
            }
        }
        while let Some(work) = group.work() {
            post.extend(work.peer_messages.iter().cloned());
            if early {
                post.extend(work.promises.iter().cloned());
            }
            let last = master.writing.back().map_or(self.now, |(durable, _)| *durable);
            let takes = if calm { 1 } else { self.rng.below(15) };
            master.writing.push_back((last.max(self.now + takes), work));
        }
        for entry in group.decided() {
            if entry.index != master.decided + 1 {
                return Err(format!(
                    "master {} skips from record {} to {}",
                    at + 1,
                    master.decided,
                    entry.index
                ));
            }
            master.decided = entry.index;
            master.disk.decided = master.disk.decided.max(entry.index);
            if !self.log.contains_key(&entry.index) {
                match membership_change(entry.op, &entry.payload) {
                    Some(MembershipChange::Gone { master }) => drop(self.gone.insert(master)),
                    Some(MembershipChange::Seated { master, .. }) => drop(self.gone.remove(&master)),
                    None => {}
                }
            }
            let known = self.log.entry(entry.index).or_insert_with(|| entry.clone());
            if *known != entry {
                return Err(format!("master {} has {entry:?}, another had {known:?}", at + 1));
            }
        }
        self.send(at, post, calm);
        Ok(())
    }
}

/// Runs one simulation. Returns the number of committed records, or the violation.
fn simulate(seed: u64, count: u64, defect: Defect) -> Result<u64, String> {
    run(World::new(seed, count, defect, false))
}

/// Runs one simulation in which one disk is rolled back repeatedly.
fn simulate_disk_rollbacks(seed: u64, count: u64, defect: Defect) -> Result<u64, String> {
    run(World::new(seed, count, defect, true))
}

/// Runs one simulation in which masters leave and rejoin the group.
fn simulate_membership_changes(seed: u64, count: u64) -> Result<u64, String> {
    run(World { changes: true, ..World::new(seed, count, Defect::None, false) })
}

fn run(mut world: World) -> Result<u64, String> {
    let count = world.masters.len() as u64;
    while world.now < FAULT_PHASE {
        if world.old_disks && world.rng.chance(1, 400) {
            // Only the first master's disk: two rolled-back disks could lose a committed entry.
            match world.rng.below(2) {
                0 => world.masters[0].copy = world.masters[0].disk.clone(),
                _ => world.roll_back(0),
            }
        }
        if world.rng.chance(1, 150) {
            let at = world.rng.below(count) as usize;
            match world.rng.below(4) {
                0 if world.masters[at].group.is_some() => world.kill(at),
                0 | 1 if world.masters[at].group.is_none() => world.start(at),
                2 => world.masters[at].cut_off ^= true,
                _ => {}
            }
        }
        world.step(false)?;
    }
    let committed_during_faults = world.log.len() as u64;
    for at in 0..count as usize {
        world.masters[at].cut_off = false;
        if world.masters[at].group.is_none() {
            world.start(at);
        }
    }
    while world.now < FAULT_PHASE + RECOVERY_PHASE {
        world.step(true)?;
    }
    let newest = world.log.len() as u64;
    if newest <= committed_during_faults {
        return Err("nothing is committed after the faults end".into());
    }
    match world.masters.iter().position(|master| master.decided + 50 < newest) {
        Some(at) => Err(format!("master {} has {} of {newest} records", at + 1, world.masters[at].decided)),
        None => Ok(newest),
    }
}

/// Runs each `(number of masters, number of seeds)` in `groups`, and asserts that more than `min` records
/// are committed in total.
#[track_caller]
fn assert_runs_pass(groups: &[(u64, u64)], min: u64, simulate: impl Fn(u64, u64) -> Result<u64, String>) {
    let mut records = 0;
    for &(count, seeds) in groups {
        for seed in 0..seeds {
            match simulate(seed, count) {
                Ok(decided) => records += decided,
                Err(error) => panic!("{count} masters, seed {seed}: {error}"),
            }
        }
    }
    assert!(records > min, "only {records} records were committed: the runs tested too little");
}

#[test]
fn logs_agree_under_random_faults() {
    assert_runs_pass(&[(1, 20), (3, 120), (5, 60)], 50_000, |seed, count| {
        simulate(seed, count, Defect::None)
    });
}

#[test]
fn committed_records_survive_a_disk_rollback() {
    assert_runs_pass(&[(3, 100), (5, 20)], 10_000, |seed, count| {
        simulate_disk_rollbacks(seed, count, Defect::None)
    });
}

#[test]
fn logs_agree_while_masters_leave_and_rejoin() {
    assert_runs_pass(&[(5, 60)], 10_000, simulate_membership_changes);
}

#[test]
fn same_seed_gives_the_same_run() {
    let run = || simulate(7, 3, Defect::None);
    assert_eq!(run(), run());
}

#[test]
fn injected_bugs_are_detected() {
    for defect in [Defect::VoteForgotten, Defect::AcknowledgedEarly] {
        // The `raft` crate panics if it finds its log inconsistent.
        let is_noticed = |seed| !matches!(catch_unwind(|| simulate(seed, 3, defect)), Ok(Ok(_)));
        assert!((0..300).any(is_noticed), "{defect:?} was not detected");
    }
    let is_noticed = |seed| {
        !matches!(catch_unwind(|| simulate_disk_rollbacks(seed, 3, Defect::VotesUnconfirmed)), Ok(Ok(_)))
    };
    assert!((0..300).any(is_noticed), "a vote lost in a disk rollback was not detected");
}
