//! Judges one recovery of a copy of a chunkserver.

use std::collections::BTreeSet;

use cairn_core::chunkserver::promises::{ChunkserverPromises, Contents};
use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::id::ChunkId;
use cairn_core::message::{Medium, ReplicaState};
use runtime_sim::{Damage, RecoveryCheck};

use super::comparison::{Subject, broken_promises};
use super::cues::Server;
use crate::checker::known_damage::KnownDamage;
use crate::cluster::{
    Cluster, Exemption, SIDECAR, chunk_of_any, chunk_of_data_or_sidecar, chunk_path, is_journal,
    is_quarantined,
};

/// What the checkers know about the server.
#[derive(Clone, Copy)]
pub(super) struct CheckerKnowledge<'a> {
    pub(super) server: &'a Server,
    pub(super) damage: &'a KnownDamage,
}

/// A running chunkserver, and what a copy of it has recovered after a crash.
pub(super) struct Trial<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) node: &'a str,
    pub(super) machine: &'a Chunkserver,
    pub(super) knowledge: CheckerKnowledge<'a>,
    pub(super) recovery: &'a RecoveryCheck<Chunkserver>,
    /// Whether the machine lost power, in the first crash or in one during its recovery.
    pub(super) power: bool,
    /// The volumes of which nothing is required.
    pub(super) unchecked: &'a BTreeSet<u16>,
    pub(super) injected_damage: &'a [Damage],
}

impl Trial<'_> {
    /// The error says what the copy would do wrong.
    pub(super) fn check(&self) -> Result<(), String> {
        self.check_start()?;
        let damaged_chunks = self.damaged_chunks();
        self.check_promises(&damaged_chunks)?;
        for recovered in self.recovery.machine.replicas() {
            // A volume that has failed is read again on restart, and the running server does not know its
            // contents.
            if !self.unchecked.contains(&recovered.volume_index) && !damaged_chunks.contains(&recovered.chunk)
            {
                self.check_replica(recovered)?;
            }
        }
        self.check_detections()
    }

    fn check_start(&self) -> Result<(), String> {
        let Trial { cluster, node, recovery, unchecked, .. } = *self;
        if let Some(reason) = &recovery.halted {
            return Err(format!("would halt: {reason}"));
        }
        // A power loss erases a memory volume, and a blank volume cannot be formatted while it is full.
        let is_unformatted = |volume: u16, cause: &str| {
            self.is_erased(volume) && is_full(cluster, node, volume) && cause.contains("no space left")
        };
        let is_excused =
            |volume: u16, cause: &str| unchecked.contains(&volume) || is_unformatted(volume, cause);
        if let Some((_, cause)) =
            recovery.machine.failed_volumes().find(|(volume, cause)| !is_excused(*volume, cause))
        {
            return Err(format!("would have {cause}"));
        }
        // A failed write took a volume out of service, and may have left a partial record in the journal.
        if recovery.machine.damaged_journals() > 0 && unchecked.is_empty() {
            return Err("would find a journal corrupt, although no damage was injected".into());
        }
        Ok(())
    }

    /// Returns the chunks whose replicas need not survive.
    fn damaged_chunks(&self) -> BTreeSet<ChunkId> {
        let Trial { cluster, node, machine, knowledge, recovery, unchecked, .. } = *self;
        let world = &cluster.world;
        // Damage to a replica that was quarantined for a copy cannot affect the copy. Once the copy is
        // dropped, the quarantined file may be the copy itself.
        let is_present = |chunk| machine.replica(chunk).is_some_and(|running| !running.is_moving);
        let is_superseded = |damage: &Damage, chunk| {
            is_quarantined(&damage.path) && knowledge.server.copies.is_copy(chunk) && is_present(chunk)
        };
        let mut damaged_chunks: BTreeSet<ChunkId> = self
            .injected_damage
            .iter()
            .filter_map(|damage| chunk_of_any(&damage.path).filter(|chunk| !is_superseded(damage, *chunk)))
            .collect();
        // A nearly full disk may have no space for journaled bytes either, as above.
        if cluster.shape.chunkserver.small_write_bytes > 0 {
            damaged_chunks.extend(recovery.unwritten.iter().filter_map(|path| chunk_of_any(&path.name)));
        }
        damaged_chunks.extend(self.leftovers());
        // A duplicate on an unchecked volume may take the place of a replica on a checked one, or the
        // reverse.
        for volume in
            unchecked.iter().filter(|volume| machine.failed_volumes().all(|(failed, _)| failed != **volume))
        {
            damaged_chunks
                .extend(world.files(node, *volume).iter().filter_map(|(path, _)| chunk_of_any(path)));
        }
        damaged_chunks
    }

    /// A failed copy may have replaced a file with injected damage, but not durably. This excuses nothing
    /// that the server has reported.
    fn leftovers(&self) -> impl Iterator<Item = ChunkId> {
        let damaged = self.recovery.damaged.iter().filter_map(|path| chunk_of_any(&path.name));
        damaged.filter(|chunk| self.machine.replica(*chunk).is_none())
    }

    fn check_promises(&self, damaged_chunks: &BTreeSet<ChunkId>) -> Result<(), String> {
        let Trial { cluster, node, machine, knowledge, recovery, power, unchecked, .. } = *self;
        let world = &cluster.world;
        if let Some(open) =
            recovery.machine.replicas().find(|recovered| recovered.state == ReplicaState::Open)
        {
            return Err(format!("would continue writing {} {}", open.chunk, open.version));
        }
        let keeps_volume = |volume| !unchecked.contains(&volume) && !self.is_erased(volume);
        // A replica that was considered damaged and is good again, without being a copy, recovers as damaged
        // until the journal has recorded the change. An unsealed one must not vote before that.
        let was_cleared = |running: &ReplicaView| {
            let is_restored = running.state == ReplicaState::Fenced
                && knowledge.server.voted_length(running.chunk) == 0
                && knowledge.server.reported_damaged.contains(&running.chunk);
            (running.state == ReplicaState::Sealed || is_restored)
                && recovery
                    .machine
                    .replica(running.chunk)
                    .is_some_and(|recovered| recovered.state == ReplicaState::Damaged)
                && !knowledge.server.copies.is_copy(running.chunk)
                && !machine.is_journaled()
        };
        let at_rest = |chunk| {
            machine.replica(chunk).filter(|running| keeps_volume(running.volume_index) && !running.is_moving)
        };
        let must_survive = |subject: Subject| match subject {
            Subject::Volume(volume) => keeps_volume(volume),
            // The successor of a corrupt journal has no tombstones: the volume's new id voids the old grants
            // (rule 2).
            Subject::Tombstone(volume) => {
                let is_its_journal = |damage: &Damage| damage.volume == volume && is_journal(&damage.path);
                keeps_volume(volume)
                    && !(machine.damaged_journals() > 0 && cluster.was_damaged(node, is_its_journal))
            }
            Subject::Replica(chunk) => at_rest(chunk).is_some_and(|running| {
                (!power || running.is_durable)
                    && !cluster.exempts(Exemption::DamagedReplica, damaged_chunks.contains(&chunk))
                    && !was_cleared(&running)
                    && !is_resurrected(cluster, node, machine, &running)
            }),
            // A server returns a replica to service once it has verified it, so only damage that is still
            // there must be known.
            Subject::Damage(chunk) => at_rest(chunk).is_some_and(|running| {
                let is_in_replica = |damage: &Damage| {
                    damage.volume == running.volume_index
                        && chunk_of_data_or_sidecar(&damage.path) == Some(chunk)
                };
                world.remaining_damage_at(node).iter().any(is_in_replica)
            }),
        };
        let broken = broken_promises(&live_promises(machine, knowledge.server), &recovery.machine.promises());
        if let Some((_, text)) = broken.into_iter().find(|(subject, _)| must_survive(*subject)) {
            return Err(format!("would {text}; its alarms: [{}]", self.alarms()));
        }
        if let Some(text) = knowledge.damage.forgotten(cluster, node, &recovery.machine) {
            return Err(format!("would forget known damage: it {text}"));
        }
        Ok(())
    }

    fn check_replica(&self, recovered: ReplicaView) -> Result<(), String> {
        let Trial { cluster, node, machine, knowledge, recovery, power, .. } = *self;
        let world = &cluster.world;
        let running = machine.replica(recovered.chunk);
        // The journal may not have recorded yet that the replica is good again.
        let may_be_cleared =
            !machine.is_journaled() && knowledge.server.reported_damaged.contains(&recovered.chunk);
        // The better of two replicas was dropped. The other, which the journal may list as damaged, is still
        // being quarantined.
        let is_duplicate = running.is_none() && machine.has_pending_duplicate(recovered.chunk);
        let is_expected = is_duplicate
            || self.was_reported_damaged(&recovered)
            || running.is_some_and(|running| {
                !running.is_moving || self.is_damaged(&running) || self.is_torn(&running) || may_be_cleared
            });
        // The worse of two replicas may be on another volume, and only in the page cache.
        let is_durable_on_volume = running.is_some_and(|running| {
            is_durably_sealed(&running) && running.volume_index == recovered.volume_index
        });
        // A corrupt journal leaves a sealed replica in the page cache too, until it is flushed.
        let is_cached_on_volume = running.is_some_and(|running| {
            running.state == ReplicaState::Sealed
                && !running.is_durable
                && running.volume_index == recovered.volume_index
        });
        // An earlier process may have found it.
        let had_corrupt_journal = || {
            let is_this_journal = |damage: &Damage| {
                damage.node == node && damage.volume == recovered.volume_index && is_journal(&damage.path)
            };
            machine.damaged_journals() > 0 || world.damage_injected().iter().any(is_this_journal)
        };
        let unsynced = self.may_lose_unsynced() && !is_durable_on_volume
            || power && is_cached_on_volume && had_corrupt_journal();
        if recovered.state == ReplicaState::Damaged && !is_expected && !unsynced {
            let chunk = recovered.chunk;
            let volume = recovered.volume_index;
            return Err(format!("would newly find {chunk} on volume {volume} corrupt: {}", self.alarms()));
        }
        if recovered.state == ReplicaState::Sealed {
            let path = chunk_path(machine.cluster(), recovered.chunk);
            let is_unchanged = running.is_some_and(|running| {
                running.state == recovered.state && running.version == recovered.version
            }) && !recovery.was_at_risk(recovered.volume_index, &path);
            if !is_unchanged && !has_sealed_bytes(recovery, &recovered, &path) {
                return Err(format!(
                    "would claim {} {}, but has different bytes",
                    recovered.chunk, recovered.version
                ));
            }
        }
        Ok(())
    }

    fn check_detections(&self) -> Result<(), String> {
        let Trial { machine, recovery, unchecked, .. } = *self;
        // Of two replicas of a chunk, only the better was checked above. The other may be unreadable. A
        // corrupt journal may also have lost the record that a damaged one was dropped, and then restores it.
        let knows_damage = machine.damage_found() > 0
            || machine.damaged_journals() > 0
            || machine.replicas().any(|replica| self.is_damaged(&replica) || self.is_torn(&replica))
            || recovery.machine.replicas().any(|recovered| self.was_reported_damaged(&recovered));
        let detections = recovery.machine.damage_found();
        let is_intact = self.injected_damage.is_empty() && self.leftovers().next().is_none();
        if detections > 0 && !knows_damage && is_intact && unchecked.is_empty() && !self.may_lose_unsynced() {
            return Err(format!("would find corruption, although no damage was injected: {}", self.alarms()));
        }
        Ok(())
    }

    fn alarms(&self) -> String {
        self.recovery.alarms.join("; ")
    }

    fn is_erased(&self, volume: u16) -> bool {
        self.power && self.cluster.medium(self.node, volume) == Medium::Ram
    }

    /// A replica that was sealed in the page cache and dropped before it was durable may partly reappear.
    fn may_lose_unsynced(&self) -> bool {
        self.power && self.cluster.shape.is_relaxed()
    }

    fn is_damaged(&self, replica: &ReplicaView) -> bool {
        replica.state == ReplicaState::Damaged && !self.knowledge.server.copies.is_replaced(replica)
    }

    /// A replica that is being dropped may have a sidecar that an earlier power loss tore.
    fn is_torn(&self, running: &ReplicaView) -> bool {
        running.is_moving
            && !is_durably_sealed(running)
            && self.cluster.lost_cached_chunk(self.node, running.chunk)
    }

    /// A replica that could not be moved away was reported once. A restart finds nothing of it, but a power
    /// loss may bring part of it back.
    fn was_reported_damaged(&self, recovered: &ReplicaView) -> bool {
        recovered.state == ReplicaState::Damaged
            && self.machine.replica(recovered.chunk).is_none()
            && self.knowledge.server.reported_damaged.contains(&recovered.chunk)
    }
}

pub(super) fn is_full(cluster: &Cluster, node: &str, volume: u16) -> bool {
    cluster.world.disk_faults(node, volume).capacity_bytes == 1
}

fn is_durably_sealed(running: &ReplicaView) -> bool {
    running.state == ReplicaState::Sealed && running.is_durable
}

/// Returns whether old journal records have resurrected a replica that was sealed and dropped. A restart
/// treats it as a remnant of that replica.
fn is_resurrected(cluster: &Cluster, node: &str, machine: &Chunkserver, running: &ReplicaView) -> bool {
    let path = chunk_path(machine.cluster(), running.chunk);
    let quarantine_prefix = format!("quarantine/{}{SIDECAR}.", path.rsplit('/').next().unwrap_or_default());
    let files = cluster.world.files(node, running.volume_index);
    matches!(running.state, ReplicaState::Open | ReplicaState::Fenced)
        && files.iter().any(|(path, _)| path.starts_with(&quarantine_prefix))
}

/// Returns a server's promises, with the votes that the checker has seen it send.
fn live_promises(machine: &Chunkserver, server: &Server) -> ChunkserverPromises {
    let mut promises = machine.promises();
    for (chunk, replica) in &mut promises.replicas {
        if let Contents::Unsealed(prefix) = &mut replica.contents {
            let voted = server.voted_length(*chunk);
            let was_ordered_to_seal = server.ordered_to_seal.contains(chunk);
            prefix.acknowledged = if was_ordered_to_seal { voted } else { prefix.acknowledged.max(voted) };
        }
    }
    promises
}

/// Returns whether the recovered server has a sealed replica's bytes.
fn has_sealed_bytes(recovery: &RecoveryCheck<Chunkserver>, replica: &ReplicaView, path: &str) -> bool {
    recovery.file_checksum(replica.volume_index, path) == Some((replica.ready, replica.crc))
}
