//! The crash-recovery check for masters: one that crashed or lost power now would start again, with
//! everything that it has acknowledged (invariant 83).

mod comparison;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cairn_core::disk::DiskRequest;
use cairn_core::machine::{Effects, Input, Machine, WakeReason};
use cairn_core::master::{Master, MasterCall, MasterCallReply, MasterPromises};
use cairn_core::rng::Rng;
use cairn_core::time::Time;
use runtime_sim::{Crash, SecondCrash};

use self::comparison::{Broken, compare};
use crate::cluster::masters::is_master;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, Exemption};
use crate::violation::Violations;

const NAME: &str = "master-recovery";

/// One in this many inputs is followed by a check, if it applies a record or changes a name on the disk. Both
/// grow with the checks of a run, because each replays the log.
const ONE_IN_AFTER_RECORD: u64 = 40;
const ONE_IN_AFTER_NAME_CHANGE: u64 = 6;

pub fn watch(cluster: &Cluster, violations: &Violations) {
    let changes_names = Arc::new(AtomicBool::new(false));
    let changes_names_handle = changes_names.clone();
    cluster.world.observe_disks(move |_, node, request| {
        use DiskRequest::{Remove, Rename, SyncDir, Truncate};
        if is_master(node) && matches!(request, Rename { .. } | Remove(_) | Truncate { .. } | SyncDir(_)) {
            changes_names_handle.store(true, Relaxed);
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut rng = cluster.world.rng(NAME);
    let mut applied = PerNode::<u64>::default();
    let mut checks = 0;
    cluster.world.observe(move |_, name, master: &Master| {
        let has_applied =
            std::mem::replace(applied.of(name), master.applied_index()) < master.applied_index();
        let one_in = match (changes_names.swap(false, Relaxed), has_applied) {
            (true, _) => ONE_IN_AFTER_NAME_CHANGE,
            (false, true) => ONE_IN_AFTER_RECORD,
            (false, false) => return,
        };
        // What a starting master has read need not be durable yet.
        let has_started =
            master.is_ready() || master.raft_status().term > 0 && master.raft_status().leader != 0;
        if has_started && master.applied_index() > 0 && rng.chance(1, one_in * (1 + checks)) {
            checks += 1;
            violations.add_err(NAME, check(&cluster_handle, name, master, &mut rng));
        }
    });
}

/// A restarted master, and its promises at the end of its recovery. It then logs records of its own, which
/// the live master does not have.
struct Restarted {
    master: Master,
    recovered: Option<MasterPromises>,
}

impl Machine for Restarted {
    type Request = MasterCall;
    type Response = MasterCallReply;

    fn handle(&mut self, now: Time, input: Input<MasterCall>, effects: &mut Effects<MasterCallReply>) {
        self.master.handle(now, input, effects);
        if self.recovered.is_none() {
            self.recovered = self.master.promises();
        }
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        self.master.next_wake()
    }
}

fn check(cluster: &Cluster, name: &str, master: &Master, rng: &mut Rng) -> Result<(), String> {
    let Some(mut live) = master.promises() else { return Ok(()) };
    let world = &cluster.world;
    let second_crash = rng.chance(1, 4).then(|| SecondCrash {
        after: rng.below(20),
        counts_from_first_change: false,
        power: true,
        unreadable: None,
    });
    if second_crash.is_some() {
        // The process between the two crashes may log its own records in place of those in flight.
        live.raft.state.unapplied.retain(|entry| entry.index <= live.acknowledged_index);
    }
    let crash = Crash { power: rng.chance(3, 4), during_recovery: second_crash };
    let factory = world.master_factory(cluster.shape.master.clone(), false, Vec::new());
    let restart = |params: &_| Restarted { master: factory(params), recovered: None };
    let recovered = world.recovery_check(name, crash.clone(), rng, restart);
    let result = match (&recovered.halted, &recovered.machine.recovered) {
        (Some(reason), _) => Err(Broken::Lost(format!("halt: {reason}"))),
        (None, None) => Err(Broken::Lost("not finish its recovery".into())),
        (None, Some(promises)) => compare(&live, promises),
    };
    let problem = match result {
        Ok(()) => return Ok(()),
        // Damage can shorten a log, but must never change what its records say.
        Err(Broken::Changed(problem)) => return Err(format!("after {crash:?}, {name} would {problem}")),
        Err(Broken::Lost(problem)) => problem,
    };
    let is_damaged = !recovered.damaged.is_empty() || !world.remaining_damage_at(name).is_empty();
    if cluster.exempts(Exemption::DamagedDisk, is_damaged)
        || cluster.exempts(Exemption::FullDisk, !recovered.unwritten.is_empty())
    {
        return Ok(());
    }
    Err(format!("after {crash:?}, {name} would {problem}; its alarms: {:?}", recovered.alarms))
}
