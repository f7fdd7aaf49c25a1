//! One scenario per run, in which the masters' disks are outdated, slow, blank or full. There are no other
//! faults, so the cluster must recover on its own and retain everything that it acknowledged. It may end
//! without a serving master only if chunkservers are rolled back too.

use super::kind::Draw;
use crate::plan::shape::Shape;
use crate::plan::{Fault, Injection, Target};
use crate::workload::generate::Step;
use crate::workload::operation::Operation;

/// A scenario for the masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// A minority of the disks is outdated, while the leader hangs.
    Minority,
    /// An outdated disk is that of a former leader, with records that were never committed.
    DeposedLeader,
    /// A majority of the disks is outdated, and one master starts late.
    Majority,
    /// As `Majority`, and the disks of half of the chunkservers are outdated too.
    Host,
    /// The new leader fails before most chunkservers know of it.
    ShortRun,
    /// Raft messages sent before a master was rolled back arrive afterwards.
    OldPeerMessages,
    /// A master receives a checkpoint, and has not synced it when the leadership changes.
    StuckCopy,
    /// As `StuckCopy`, but the sync of the checkpoint's name fails.
    UnnamedCopy,
    GivenUp,
    BlankFounder,
    FarBehind,
    FullLeader,
}

const EACH: [Scenario; 23] = [
    Scenario::DeposedLeader,
    Scenario::DeposedLeader,
    Scenario::DeposedLeader,
    Scenario::Minority,
    Scenario::Minority,
    Scenario::Minority,
    Scenario::Majority,
    Scenario::Majority,
    Scenario::Majority,
    Scenario::Host,
    Scenario::ShortRun,
    Scenario::ShortRun,
    Scenario::OldPeerMessages,
    Scenario::OldPeerMessages,
    Scenario::StuckCopy,
    Scenario::StuckCopy,
    Scenario::UnnamedCopy,
    Scenario::GivenUp,
    Scenario::GivenUp,
    Scenario::GivenUp,
    Scenario::BlankFounder,
    Scenario::FarBehind,
    Scenario::FullLeader,
];

/// Generates the faults of a random scenario.
pub(super) fn injections(draw: &mut Draw<'_>) -> Vec<Injection> {
    draw.at_ms = 1_000 + draw.rng.below(4_000);
    match *draw.rng.pick(&EACH).unwrap_or(&Scenario::Minority) {
        Scenario::Minority => draw.minority_rollback(),
        Scenario::DeposedLeader => draw.deposed_leader(),
        Scenario::Majority => draw.majority_rollback(false),
        Scenario::Host => draw.majority_rollback(true),
        Scenario::ShortRun => {
            let rollback =
                if draw.rng.chance(1, 2) { draw.minority_rollback() } else { draw.majority_rollback(false) };
            let leader_loss = draw.lose_next_leader(rollback[0].for_ms);
            [rollback, vec![leader_loss]].concat()
        }
        Scenario::OldPeerMessages => {
            let rollback = draw.minority_rollback();
            let reader = draw.random_master();
            let lead_ms = 100 + draw.rng.below(1_500);
            let after = 300 + draw.rng.below(4_000);
            let peer_messages =
                draw.late_peer_messages(&reader, rollback[0].for_ms - lead_ms, lead_ms + after);
            [rollback, peer_messages].concat()
        }
        Scenario::StuckCopy => draw.checkpoint_transfer(|target| Fault::StuckCopy { target }),
        Scenario::UnnamedCopy => draw.checkpoint_transfer(|target| Fault::UnnamedCopy { target }),
        Scenario::GivenUp => {
            // Half of the time the other masters return just after the survivor has begun to take over.
            let downtime_ms = if draw.rng.chance(1, 2) {
                200 + draw.rng.below(2_000)
            } else {
                8_000 + draw.rng.below(8_000)
            };
            vec![draw.injection(0, downtime_ms, Fault::GivenUp)]
        }
        Scenario::BlankFounder => {
            let alone_ms = 2_000 + draw.rng.below(8_000);
            vec![draw.injection(0, alone_ms, Fault::BlankFounder)]
        }
        Scenario::FarBehind => {
            let away_ms = 8_000 + draw.rng.below(8_000);
            let kill_follower = Fault::Kill { target: draw.follower() };
            let changes = 2_000 + draw.rng.below(2_000) as usize;
            let mut injections = vec![
                draw.injection(0, away_ms, kill_follower),
                draw.injection(100, 1, Fault::Busy { changes }),
            ];
            if draw.rng.chance(1, 2) {
                let after = away_ms + draw.rng.below(1_000);
                let duration_ms = 1_000 + draw.rng.below(4_000);
                injections.push(draw.injection(after, duration_ms, Fault::Kill { target: Target::Master }));
            }
            injections
        }
        Scenario::FullLeader => vec![draw.injection(0, 8_000, Fault::FullDisk { target: Target::Master })],
    }
}

/// Adapts the settings and the workload to the scenario.
pub(crate) fn suit(injections: &[Injection], shape: &mut Shape, users: &mut [Vec<Step>]) {
    let has_fault =
        |predicate: fn(&Fault) -> bool| injections.iter().any(|injection| predicate(&injection.fault));
    if has_fault(|fault| matches!(fault, Fault::StuckCopy { .. } | Fault::UnnamedCopy { .. })) {
        // The first master soon truncates its log beyond what an absent master needs. The others keep their
        // whole logs.
        shape.master.log_segment_bytes = 2_048;
        shape.master.checkpoint_bytes = 4_096;
        shape.lone_checkpoints = true;
    }
    if has_fault(|fault| matches!(fault, Fault::GivenUp)) {
        // The run must end with no surplus replica left.
        shape.master.accept_backup_hold_ms = 2_000;
    }
    if has_fault(Fault::may_fork_history) {
        // Otherwise chunks stored since the copy would be on too few disks.
        shape.servers.iter_mut().for_each(|server| server.volumes = 1);
        users.iter_mut().for_each(|steps| steps.retain_mut(|step| is_namespace_only(&mut step.operation)));
    }
}

/// Returns whether a step affects only the namespace, after making any file that it creates empty.
fn is_namespace_only(operation: &mut Operation) -> bool {
    match operation {
        Operation::Put { content, .. } => content.length = 0,
        Operation::Abandon { .. } | Operation::Append { .. } | Operation::ReadLog { .. } => return false,
        _ => {}
    }
    true
}

impl Draw<'_> {
    /// Returns a master that is very likely a follower, because the first master leads from the start.
    fn follower(&mut self) -> Target {
        Target::MasterAt(1 + self.rng.below(self.shape.masters as u64 - 1) as usize)
    }

    /// Changes acknowledged while another master hung are only on the leader's disk and on one that is rolled
    /// back. Then the leader hangs too.
    fn minority_rollback(&mut self) -> Vec<Injection> {
        let age_ms = 10_000 + self.rng.below(6_000);
        let count = if self.shape.masters > 3 { 1 + self.rng.below(2) as usize } else { 1 };
        let rollback = Fault::OldDisks { masters: count, servers: false, late_ms: self.rng.below(1_000) };
        let mut injections = vec![self.injection(0, age_ms, rollback)];
        if self.rng.chance(2, 3) {
            // Two of five masters may hang.
            for i in 0..self.shape.masters / 2 {
                let pause = Fault::Pause { target: Target::MasterAt(1 + i) };
                injections.push(self.injection(1_000, age_ms - 900, pause));
            }
        }
        if self.rng.chance(2, 3) {
            let lead_ms = 20 + self.rng.below(60);
            let duration_ms = 2_000 + self.rng.below(5_000);
            injections.push(self.injection(
                age_ms - lead_ms,
                duration_ms,
                Fault::Pause { target: Target::Master },
            ));
        }
        injections
    }

    /// The disks are copied while the leader is cut off and logs changes, which the next leader replaces.
    fn deposed_leader(&mut self) -> Vec<Injection> {
        let cut =
            |other| Fault::Cut { target: Target::Master, other: Target::MasterAt(other), one_way: false };
        let mut injections: Vec<Injection> =
            (0..self.shape.masters).map(|other| self.injection(0, 3_000, cut(other))).collect();
        let age_ms = self.rng.between(3_500, 6_000);
        let late_ms = self.rng.below(1_000);
        injections.push(self.injection(1, 1, Fault::Busy { changes: 2 }));
        injections.push(self.injection(200, age_ms, Fault::OldDisks { masters: 1, servers: false, late_ms }));
        injections
    }

    /// A majority of the masters restart on outdated disks.
    fn majority_rollback(&mut self, servers: bool) -> Vec<Injection> {
        let age_ms = 10_000 + self.rng.below(6_000);
        let late_ms = if self.rng.chance(1, 4) { 0 } else { 1_000 + self.rng.below(9_000) };
        let rollback = Fault::OldDisks { masters: self.shape.masters.div_ceil(2), servers, late_ms };
        vec![self.injection(0, age_ms, rollback)]
    }

    /// A master returns and receives a checkpoint from the first master. That one goes down, and the others
    /// continue with their logs. Once the checkpoint has arrived they go down too, so everything acknowledged
    /// since must be on the receiver's disk.
    fn checkpoint_transfer(&mut self, fault: fn(Target) -> Fault) -> Vec<Injection> {
        let last = Target::MasterAt(self.shape.masters - 1);
        let away_ms = 3_000 + self.rng.below(3_000);
        let received_ms = away_ms + 1_500 + self.rng.below(1_500);
        let takeover_ms = received_ms + 3_000 + self.rng.below(4_000);
        let first = Target::MasterAt(0);
        let shutdown =
            if self.rng.chance(1, 2) { Fault::Kill { target: first } } else { Fault::Stop { target: first } };
        let mut injections = vec![
            self.injection(0, away_ms, Fault::Kill { target: last.clone() }),
            self.injection(0, takeover_ms + 300, fault(last)),
            self.injection(100, 1, Fault::Busy { changes: 400 }),
            self.injection(received_ms, takeover_ms - received_ms + 200, shutdown),
        ];
        for other in 1..self.shape.masters / 2 + 1 {
            let duration_ms = 4_000 + self.rng.below(4_000);
            injections.push(self.injection(
                takeover_ms,
                duration_ms,
                Fault::Kill { target: Target::MasterAt(other) },
            ));
        }
        injections
    }
}
