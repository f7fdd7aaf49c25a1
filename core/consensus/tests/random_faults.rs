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
    commit_index: u64,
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
    raft: Option<Member>,
    disk: Disk,
    /// An earlier state of the disk, for rollbacks.
    disk_snapshot: Disk,
    /// Writes in flight, with the time at which each becomes durable.
    pending_writes: VecDeque<(Time, Work)>,
    /// The last index that this master has applied.
    commit_index: u64,
    is_partitioned: bool,
}

struct World {
    rng: Rng,
    seed: u64,
    now: Time,
    defect: Defect,
    /// Whether disks are rolled back.
    rolls_back_disks: bool,
    /// Whether masters leave and rejoin the group.
    changes_membership: bool,
    masters: Vec<Master>,
    /// Messages in flight, by arrival time.
    network: BTreeMap<(Time, u64), (u64, RaftMessage)>,
    messages_sent: u64,
    /// The committed entries, as first reported by any master.
    log: BTreeMap<u64, Entry>,
    leaders: BTreeMap<u64, u64>,
    count: u64,
    /// Masters that were removed from the group.
    removed: BTreeSet<u64>,
}

/// Returns the next membership change: a follower leaves, as long as a majority of all masters remains, or
/// rejoins. In the fault-free phase all rejoin.
fn next_membership_change(
    removed: &BTreeSet<u64>,
    id: u64,
    leader: u64,
    is_fault_free: bool,
) -> Option<Change> {
    let master = if is_fault_free { *removed.first()? } else { id };
    let address = Address::new("m");
    match removed.contains(&master) {
        true => Some(Change::SetMaster { master, address, role: Role::Votes }),
        false if master != leader && removed.len() < 2 => Some(Change::RemoveMaster { master }),
        false => None,
    }
}

impl World {
    fn new(seed: u64, count: u64, defect: Defect, rolls_back_disks: bool) -> World {
        let mut world = World {
            rng: Rng::stream(seed, "masters"),
            seed,
            now: 0,
            defect,
            rolls_back_disks,
            changes_membership: false,
            masters: (0..count).map(|_| Master::default()).collect(),
            network: BTreeMap::new(),
            messages_sent: 0,
            log: BTreeMap::new(),
            leaders: BTreeMap::new(),
            count,
            removed: BTreeSet::new(),
        };
        (0..count as usize).for_each(|index| world.start(index));
        world
    }

    fn start(&mut self, index: usize) {
        let members = (1..=self.masters.len() as u64).map(|id| (id, true)).collect();
        let count = self.masters.len() as u64;
        let master = &mut self.masters[index];
        let forgets_vote = self.defect == Defect::VoteForgotten;
        let ballot =
            Ballot { vote: if forgets_vote { 0 } else { master.disk.ballot.vote }, ..master.disk.ballot };
        master.commit_index = 0;
        let mut raft = Member::new(self.seed ^ self.now << 8 ^ index as u64);
        let Disk { entries, commit_index, .. } = master.disk.clone();
        let is_state_current = !self.rolls_back_disks || self.defect == Defect::VotesUnconfirmed;
        raft.begin(Start {
            me: index as u64 + 1,
            members,
            ballot,
            applied: (0, 0),
            entries,
            commit_index,
            is_state_current,
        });
        raft.trust(Trust {
            may_campaign: is_state_current,
            allowed_candidates: Vec::new(),
            trusted_leaders: (1..=count).collect(),
        });
        master.raft = Some(raft);
    }

    /// Crashes a master. A prefix of its writes in flight may have reached the disk.
    fn kill(&mut self, index: usize) {
        let master = &mut self.masters[index];
        master.raft = None;
        let count = self.rng.below(master.pending_writes.len() as u64 + 1) as usize;
        for (_, work) in master.pending_writes.drain(..).take(count) {
            master.disk.write(&work);
        }
    }

    /// Models the startup quorum check: if all masters are present, those with the newest log may lead.
    fn check_startup_quorum(&mut self) {
        let statuses: Vec<_> = self
            .masters
            .iter()
            .filter(|master| !master.is_partitioned)
            .filter_map(|master| master.raft.as_ref())
            .collect();
        let statuses: Vec<_> = statuses.into_iter().map(Consensus::raft_status).collect();
        let are_all_present = statuses.len() == self.masters.len();
        if !are_all_present
            || statuses.iter().any(|raft_status| raft_status.leads)
            || statuses.iter().all(|raft_status| raft_status.is_state_current)
        {
            return;
        }
        let newest = statuses.iter().map(|raft_status| raft_status.end).max().unwrap_or_default();
        let term = statuses.iter().map(|raft_status| raft_status.term).max().unwrap_or_default();
        // A master whose term differs missed the last jump in terms, so jump again.
        let have_same_term = statuses.iter().all(|raft_status| raft_status.term == term);
        let term =
            if have_same_term && term > 1 << 20 { term } else { term + (1 << 20) + self.rng.below(1 << 20) };
        let ids =
            statuses.iter().zip(1..).filter(|(raft_status, _)| raft_status.end == newest).map(|(_, id)| id);
        let allowed_candidates: Vec<u64> = ids.collect();
        let count = self.masters.len() as u64;
        for (master, id) in self.masters.iter_mut().zip(1..) {
            if let Some(raft) = &mut master.raft {
                raft.advance_term(term);
                let trusted_leaders = (1..=count).collect();
                raft.trust(Trust {
                    may_campaign: allowed_candidates.contains(&id),
                    allowed_candidates: allowed_candidates.clone(),
                    trusted_leaders,
                });
            }
        }
    }

    fn send(&mut self, from: usize, peer_messages: Vec<RaftMessage>, is_fault_free: bool) {
        for peer_message in peer_messages {
            let copies = if is_fault_free { 1 } else { [0, 1, 1, 1, 1, 1, 1, 2][self.rng.below(8) as usize] };
            for _ in 0..copies {
                let delay = 1 + if !is_fault_free && self.rng.chance(1, 10) {
                    self.rng.below(200)
                } else {
                    self.rng.below(3)
                };
                self.messages_sent += 1;
                self.network
                    .insert((self.now + delay, self.messages_sent), (from as u64 + 1, peer_message.clone()));
            }
        }
    }

    fn step(&mut self, is_fault_free: bool) -> Result<(), String> {
        self.now += 1;
        while let Some(first) = self.network.first_entry().filter(|first| first.key().0 <= self.now) {
            let (from, peer_message) = first.remove();
            let is_unreachable = |id: u64| self.masters[id as usize - 1].is_partitioned;
            let is_delivered = !is_unreachable(from) && !is_unreachable(peer_message.to);
            if let Some(raft) =
                self.masters[peer_message.to as usize - 1].raft.as_mut().filter(|_| is_delivered)
            {
                raft.on_message_received(&peer_message.body);
            }
        }
        if self.rolls_back_disks && self.now.is_multiple_of(20 * TICK) {
            self.check_startup_quorum();
        }
        for index in 0..self.masters.len() {
            self.run(index, is_fault_free)?;
        }
        Ok(())
    }

    /// Restores the disk from its earlier copy.
    fn roll_back(&mut self, index: usize) {
        self.kill(index);
        self.masters[index].disk = self.masters[index].disk_snapshot.clone();
    }

    /// Copies the leader's log to a master that has lost entries which it acknowledged.
    fn copy_leaders_log(&mut self, index: usize) {
        let leads = |master: &&Master| master.raft.as_ref().is_some_and(|raft| raft.raft_status().leads);
        if let Some(leader) = self.masters.iter().find(leads) {
            let disk = Disk { ballot: Ballot::default(), ..leader.disk.clone() };
            self.kill(index);
            self.masters[index].disk = disk;
            self.start(index);
        }
    }

    fn run(&mut self, index: usize, is_fault_free: bool) -> Result<(), String> {
        let acknowledges_early = self.defect == Defect::AcknowledgedEarly;
        let master = &mut self.masters[index];
        let Some(raft) = &mut master.raft else { return Ok(()) };
        if self.now % TICK == index as u64 {
            raft.tick();
        }
        let mut outgoing = Vec::new();
        while master.pending_writes.front().is_some_and(|(durable, _)| *durable <= self.now) {
            let Some((_, work)) = master.pending_writes.pop_front() else { break };
            master.disk.write(&work);
            raft.on_work_durable(work.number);
            outgoing.extend(if acknowledges_early { Vec::new() } else { work.messages_after_sync });
        }
        let raft_status = raft.raft_status();
        if raft_status.is_state_current && self.rolls_back_disks {
            raft.trust(Trust { may_campaign: true, ..Trust::default() });
        }
        if raft_status.has_lost_acked_entry {
            self.copy_leaders_log(index);
            return Ok(());
        }
        if raft_status.leads {
            let leader = *self.leaders.entry(raft_status.term).or_insert(index as u64 + 1);
            if leader != index as u64 + 1 {
                return Err(format!(
                    "masters {leader} and {} are both leaders in term {}",
                    index + 1,
                    raft_status.term
                ));
            }
            if self.changes_membership && (is_fault_free || self.rng.chance(1, 60)) {
                let id = 1 + self.rng.below(self.count);
                if let Some(change) =
                    next_membership_change(&self.removed, id, index as u64 + 1, is_fault_free)
                {
                    let (op, payload) =
                        Command { origin: None, at: UnixMs(0), change, client_time: None }.encode();
                    raft.propose(op, payload.into());
                }
            }
            if self.rng.chance(1, 5) {
                raft.propose(1 + self.rng.below(200) as u8, self.now.to_le_bytes().to_vec().into());
            }
        }
        while let Some(work) = raft.work() {
            outgoing.extend(work.peer_messages.iter().cloned());
            if acknowledges_early {
                outgoing.extend(work.messages_after_sync.iter().cloned());
            }
            let last = master.pending_writes.back().map_or(self.now, |(durable, _)| *durable);
            let latency = if is_fault_free { 1 } else { self.rng.below(15) };
            master.pending_writes.push_back((last.max(self.now + latency), work));
        }
        for entry in raft.take_committed() {
            if entry.index != master.commit_index + 1 {
                return Err(format!(
                    "master {} skips from record {} to {}",
                    index + 1,
                    master.commit_index,
                    entry.index
                ));
            }
            master.commit_index = entry.index;
            master.disk.commit_index = master.disk.commit_index.max(entry.index);
            if !self.log.contains_key(&entry.index) {
                match membership_change(entry.op, &entry.payload) {
                    Some(MembershipChange::Gone { master }) => {
                        self.removed.insert(master);
                    }
                    Some(MembershipChange::RoleAssigned { master, .. }) => {
                        self.removed.remove(&master);
                    }
                    None => {}
                }
            }
            let known = self.log.entry(entry.index).or_insert_with(|| entry.clone());
            if *known != entry {
                return Err(format!("master {} has {entry:?}, another had {known:?}", index + 1));
            }
        }
        self.send(index, outgoing, is_fault_free);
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
    run(World { changes_membership: true, ..World::new(seed, count, Defect::None, false) })
}

fn run(mut world: World) -> Result<u64, String> {
    let count = world.masters.len() as u64;
    while world.now < FAULT_PHASE {
        if world.rolls_back_disks && world.rng.chance(1, 400) {
            // Only the first master's disk: two rolled-back disks could lose a committed entry.
            match world.rng.below(2) {
                0 => world.masters[0].disk_snapshot = world.masters[0].disk.clone(),
                _ => world.roll_back(0),
            }
        }
        if world.rng.chance(1, 150) {
            let index = world.rng.below(count) as usize;
            match world.rng.below(4) {
                0 if world.masters[index].raft.is_some() => world.kill(index),
                0 | 1 if world.masters[index].raft.is_none() => world.start(index),
                2 => world.masters[index].is_partitioned ^= true,
                _ => {}
            }
        }
        world.step(false)?;
    }
    let committed_during_faults = world.log.len() as u64;
    for index in 0..count as usize {
        world.masters[index].is_partitioned = false;
        if world.masters[index].raft.is_none() {
            world.start(index);
        }
    }
    while world.now < FAULT_PHASE + RECOVERY_PHASE {
        world.step(true)?;
    }
    let newest = world.log.len() as u64;
    if newest <= committed_during_faults {
        return Err("nothing is committed after the faults end".into());
    }
    match world.masters.iter().position(|master| master.commit_index + 50 < newest) {
        Some(index) => {
            Err(format!("master {} has {} of {newest} records", index + 1, world.masters[index].commit_index))
        }
        None => Ok(newest),
    }
}

/// Runs each `(number of masters, number of seeds)` in `sizes_and_seeds`, and asserts that more than `min`
/// records are committed in total.
#[track_caller]
fn assert_runs_pass(
    sizes_and_seeds: &[(u64, u64)],
    min: u64,
    simulate: impl Fn(u64, u64) -> Result<u64, String>,
) {
    let mut records = 0;
    for &(count, seeds) in sizes_and_seeds {
        for seed in 0..seeds {
            match simulate(seed, count) {
                Ok(committed) => records += committed,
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
        let is_detected = |seed| !matches!(catch_unwind(|| simulate(seed, 3, defect)), Ok(Ok(_)));
        assert!((0..300).any(is_detected), "{defect:?} was not detected");
    }
    let is_detected = |seed| {
        !matches!(catch_unwind(|| simulate_disk_rollbacks(seed, 3, Defect::VotesUnconfirmed)), Ok(Ok(_)))
    };
    assert!((0..300).any(is_detected), "a vote lost in a disk rollback was not detected");
}
