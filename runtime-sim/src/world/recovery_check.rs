//! The crash-recovery check: what would happen if a node crashed or lost power right now? A new process
//! recovers on forks of its disks. The run itself is unaffected, so a checker can test many crash points
//! where fault injection could test only one.

use std::collections::BTreeSet;

use cairn_core::disk::{DiskError, DiskPath, DiskRequest};
use cairn_core::id::{BootId, OpId, ProcessId};
use cairn_core::machine::{Effect, Effects, Input, Level, Machine};
use cairn_core::rng::Rng;
use cairn_core::time::Time;

use super::{World, volume_of};
use crate::disk::{ExecContext, Volume};
use crate::node::ProcessParams;
use crate::outcome::FaultCounts;

/// Describes a hypothetical crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crash {
    /// Whether the power fails, which puts unsynced data at risk.
    pub power: bool,
    /// An optional second crash during recovery, after which a third process recovers.
    pub during_recovery: Option<SecondCrash>,
}

/// Describes a second crash, during recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecondCrash {
    /// The number of disk operations before the crash.
    pub after: u64,
    /// Count them from the first rename, removal or truncation, instead of from the start.
    pub counts_from_first_change: bool,
    /// Whether the power fails.
    pub power: bool,
    /// A file whose reads fail transiently for the process that crashes.
    pub unreadable: Option<DiskPath>,
}

/// The state of a node after a hypothetical crash and recovery.
#[derive(Debug)]
pub struct RecoveryCheck<M> {
    /// The recovered state machine, once its disks are idle. Its messages are discarded.
    pub machine: M,
    /// The reason for which it halted, if it did.
    pub halted: Option<String>,
    /// The alarms that it raised.
    pub alarms: Vec<String>,
    /// The files that it could not write, because their volume was full.
    pub unwritten: BTreeSet<DiskPath>,
    /// The files with injected damage after a power loss, which can bring back a file that was replaced or
    /// removed.
    pub damaged: BTreeSet<DiskPath>,
    volumes: Vec<Volume>,
    at_risk: BTreeSet<DiskPath>,
}

impl<M> RecoveryCheck<M> {
    /// Returns whether the crash may have changed a file, because it had unsynced or in-flight changes.
    pub fn was_at_risk(&self, volume: u16, path: &str) -> bool {
        self.at_risk.contains(&DiskPath::new(volume, path))
    }

    /// Calls `inspect` with a file's bytes, as the recovered process sees them.
    pub fn with_file<R>(&self, volume: u16, path: &str, inspect: impl FnOnce(&[u8]) -> R) -> Option<R> {
        self.volumes.get(usize::from(volume))?.with_cached(path, inspect)
    }

    /// Returns the length and CRC32 of a file, as the recovered process sees it.
    pub fn file_checksum(&self, volume: u16, path: &str) -> Option<(u64, u32)> {
        self.volumes.get(usize::from(volume))?.cached_checksum(path)
    }
}

impl World {
    /// Crashes and recovers a fork of a node, without affecting the run. `create` creates its state machines.
    pub fn recovery_check<M: Machine>(
        &self,
        name: &str,
        crash: Crash,
        rng: &mut Rng,
        create: impl Fn(&ProcessParams) -> M,
    ) -> RecoveryCheck<M> {
        let (mut fork, params, now) = self.fork_node(name);
        let at_risk = fork.at_risk();
        let mut boot = params.boot;
        let mut next_params = |power: bool, rng: &mut Rng| {
            if power {
                boot = BootId(rng.u64());
            }
            ProcessParams { seed: rng.u64(), process: ProcessId(rng.u64()), boot, ..params.clone() }
        };
        fork.crash(crash.power, rng);
        let mut latest_params = next_params(crash.power, rng);
        if let Some(during_recovery) = crash.during_recovery {
            fork.recover(&mut create(&latest_params), now, rng, Some(&during_recovery));
            fork.crash(during_recovery.power, rng);
            latest_params = next_params(during_recovery.power, rng);
        }
        let mut machine = create(&latest_params);
        fork.alarms.clear();
        fork.unwritten.clear();
        let halted = fork.recover(&mut machine, now, rng, None);
        RecoveryCheck {
            machine,
            halted,
            alarms: fork.alarms,
            unwritten: fork.unwritten,
            damaged: fork.damaged,
            volumes: fork.volumes,
            at_risk,
        }
    }

    fn fork_node(&self, name: &str) -> (ForkedNode, ProcessParams, Time) {
        let now = self.now();
        let mut state = self.lock();
        let node = state.node(name);
        let in_flight =
            node.in_flight.values().map(|op| (op.op, op.request.clone(), op.sync_horizon)).collect();
        let params = node.process_params(now);
        let volumes = node.volumes.iter().map(Volume::fork).collect();
        (ForkedNode { volumes, in_flight, ..ForkedNode::default() }, params, node.clock.read(now))
    }
}

/// Forks of a node's volumes, and the operations in flight on them.
#[derive(Default)]
struct ForkedNode {
    volumes: Vec<Volume>,
    in_flight: Vec<(OpId, DiskRequest, u64)>,
    alarms: Vec<String>,
    unwritten: BTreeSet<DiskPath>,
    damaged: BTreeSet<DiskPath>,
}

impl ForkedNode {
    fn at_risk(&self) -> BTreeSet<DiskPath> {
        let unsynced = (0..).zip(&self.volumes).flat_map(|(volume, disk)| {
            disk.unsynced_names().into_iter().map(move |name| DiskPath { volume, name })
        });
        let in_flight = self.in_flight.iter().filter_map(|(_, request, _)| request.path().cloned());
        unsynced.chain(in_flight).collect()
    }

    fn crash(&mut self, power: bool, rng: &mut Rng) {
        let counts = &mut FaultCounts::default();
        let in_flight =
            self.in_flight.drain(..).map(|(_, request, sync_horizon)| (request, sync_horizon)).collect();
        interrupt_operations(&mut self.volumes, in_flight, rng, counts);
        if power {
            for (index, volume) in (0..).zip(&mut self.volumes) {
                volume.cut_power(rng, counts);
                self.damaged
                    .extend(volume.remaining_damage().iter().map(|(path, ..)| DiskPath::new(index, path)));
            }
        }
    }

    /// Runs a new process until its disks are idle or its second crash is due. Returns the reason if it
    /// halted.
    fn recover<M: Machine>(
        &mut self,
        machine: &mut M,
        now: Time,
        rng: &mut Rng,
        during_recovery: Option<&SecondCrash>,
    ) -> Option<String> {
        let mut operations_left = during_recovery.map(|during_recovery| during_recovery.after);
        let mut awaits_first_change =
            during_recovery.is_some_and(|during_recovery| during_recovery.counts_from_first_change);
        let unreadable = during_recovery.and_then(|during_recovery| during_recovery.unreadable.as_ref());
        let mut effects = Effects::default();
        machine.handle(now, Input::Wake, &mut effects);
        loop {
            for effect in effects.drain() {
                match effect {
                    Effect::Disk { op, request } => {
                        let sync_horizon = self.volumes[usize::from(volume_of(&request))].sync_horizon();
                        self.in_flight.push((op, request, sync_horizon));
                    }
                    Effect::Halt { reason, .. } => return Some(reason),
                    Effect::Note { level: Level::Alarm, text } => self.alarms.push(text),
                    _ => {}
                }
            }
            if self.in_flight.is_empty() || (operations_left == Some(0) && !awaits_first_change) {
                return None;
            }
            let next = rng.below(self.in_flight.len() as u64) as usize;
            let (op, request, sync_horizon) = self.in_flight.swap_remove(next);
            if awaits_first_change {
                awaits_first_change = !is_order_sensitive(&request);
            } else {
                operations_left = operations_left.map(|operations_left| operations_left - 1);
            }
            let counts = &mut FaultCounts::default();
            let mut context = ExecContext::new(rng, counts);
            let is_read = matches!(request, DiskRequest::Read { .. });
            let path = request.path().cloned();
            let result = if is_read && unreadable.is_some() && path.as_ref() == unreadable {
                Err(DiskError::Io("a passing error".into()))
            } else {
                self.volumes[usize::from(volume_of(&request))].execute(request, sync_horizon, &mut context)
            };
            if matches!(result, Err(DiskError::NoSpace)) {
                self.unwritten.extend(path);
            }
            machine.handle(now, Input::DiskDone { op, result }, &mut effects);
        }
    }
}

/// Returns whether an operation is one whose order matters for crash recovery.
fn is_order_sensitive(request: &DiskRequest) -> bool {
    matches!(request, DiskRequest::Rename { .. } | DiskRequest::Remove(_) | DiskRequest::Truncate { .. })
}

/// Applies the operations that were in flight when a process died. Each may or may not take effect, and a
/// write may be partial.
pub(super) fn interrupt_operations(
    volumes: &mut [Volume],
    mut in_flight: Vec<(DiskRequest, u64)>,
    rng: &mut Rng,
    counts: &mut FaultCounts,
) {
    rng.shuffle(&mut in_flight);
    for (request, sync_horizon) in in_flight {
        let volume = &mut volumes[usize::from(volume_of(&request))];
        let mut context = ExecContext::new(rng, counts);
        match context.rng.below(3) {
            0 => {}
            1 => {
                // The process is dead, so the result is discarded.
                let _ = volume.execute(request, sync_horizon, &mut context);
            }
            _ => volume.apply_torn_write(request, context.rng),
        }
    }
}
