//! The last phase of recovery: verifies unsealed replicas against the journal, verifies duplicates and
//! replicas that were sealed in the page cache of an earlier boot against their sidecars, and determines the
//! state of each replica.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Bound;

use super::scan::{ChunkFiles, Recovery};
use super::{RecoveryContext, abandon};
use crate::context::Context;
use crate::event::Waiter;
use crate::journal::{Record, Replayed};
use crate::out::{Continuation, SyncMode};
use crate::replica::blocks::first_bad_block;
use crate::replica::records::Logged;
use crate::replica::tombstones::Tombstone;
use crate::replica::{Replica, Stored, Unsealed};
use crate::store::Store;
use crate::volume::names::QuarantineTime;
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability};
use cairn_core_types::limits::SCAN_READ_BYTES;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{ReplicaState, SealedChunk};
use cairn_core_types::reached;
use cairn_core_types::violation;

/// The replica that is being verified, and the offset reached.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Verification {
    chunk: ChunkId,
    offset: u64,
}

/// Returns whether a chunk's sidecar makes it sealed despite the journal's records. An unreadable sidecar
/// counts too: going by the journal could truncate the file below its sealed length.
pub(super) fn is_sealed(found: &ChunkFiles, replayed: Option<&Replayed>) -> bool {
    let version = found.sidecar.as_ref().map(|s| s.sealed.version);
    found.unreadable || version.is_some_and(|v| replayed.is_none_or(|r| v > r.grant.version))
}

impl Recovery {
    /// Returns the length and block checksums that a replica must have, or `None` if it needs no
    /// verification.
    fn expected_contents(&self, chunk: ChunkId) -> Option<(u64, &[u32])> {
        let replayed = self.replay.replicas.get(&chunk);
        match self.files.get(&chunk) {
            Some(found) if is_sealed(found, replayed) => {
                let is_wanted = self.unverified.contains(&chunk) || self.duplicated.contains(&chunk);
                if !is_wanted {
                    return None;
                }
                found.sidecar.as_ref().map(|sidecar| (sidecar.sealed.length, &sidecar.blocks[..]))
            }
            _ => replayed.map(|r| (r.length, &r.crcs[..])),
        }
    }

    /// Returns the next replica that may need verification.
    fn next_to_verify(&self, chunk: Option<ChunkId>) -> Option<ChunkId> {
        let from = (chunk.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let unsealed = self.replay.replicas.range(from).next().map(|(chunk, _)| *chunk);
        let sealed = [&self.unverified, &self.duplicated].map(|chunks| chunks.range(from).next().copied());
        sealed.into_iter().flatten().chain(unsealed).min()
    }

    /// Starts verifying the next replica, or starts the repairs if none is left.
    pub(super) fn verify_next(&mut self, env: &mut RecoveryContext, volume: u16) {
        loop {
            let Some(chunk) = self.next_to_verify(self.verification.map(|verification| verification.chunk))
            else {
                return self.install_journal(env, volume);
            };
            self.verification = Some(Verification { chunk, offset: 0 });
            let file_length = self.files.entry(chunk).or_default().data.unwrap_or(0);
            if self.damage_reasons.contains_key(&chunk) {
                continue;
            }
            let Some((length, _)) = self.expected_contents(chunk) else { continue };
            if file_length < length {
                reached!("recovery.short_replica");
                let reason = format!("its file has {file_length} bytes, but {length} were acknowledged");
                self.damage_reasons.insert(chunk, reason);
            } else if length > 0 {
                return self.read_for_verification(
                    env.cx,
                    env.store,
                    volume,
                    Verification { chunk, offset: 0 },
                );
            }
        }
    }

    fn read_for_verification(
        &self,
        cx: &mut Context,
        store: &Store,
        volume: u16,
        verification: Verification,
    ) {
        let length = self.expected_contents(verification.chunk).map_or(0, |(length, _)| length);
        let path = names::data(volume, store.volumes[volume].identity().cluster, verification.chunk);
        let offset = verification.offset;
        let length = (length - verification.offset).min(u64::from(SCAN_READ_BYTES.get())) as u32;
        cx.out.disk(DiskRequest::Read { path, offset, length }, Continuation::Recovery { volume, tag: 0 });
    }

    pub(super) fn on_verification_read(
        &mut self,
        env: &mut RecoveryContext,
        volume: u16,
        result: DiskResult,
    ) -> Result<(), DiskError> {
        let current = self
            .verification
            .and_then(|verification| Some((verification, self.expected_contents(verification.chunk)?)));
        let Some((Verification { chunk, offset }, (length, crcs))) = current else {
            return Err(abandon(env.cx, violation!("volume {volume} is verifying no replica")));
        };
        let expected = (length - offset).min(u64::from(SCAN_READ_BYTES.get()));
        let reason = match read_payload(result) {
            Err(error) => {
                reached!("recovery.tail_unreadable");
                self.unreadable_chunks.insert(chunk);
                Some(error.to_string())
            }
            Ok(payload) => {
                let bad = first_bad_block(&payload, expected, crcs);
                bad.map(|offset| {
                    reached!("recovery.bad_block");
                    format!("block at offset {offset} fails its checksum")
                })
            }
        };
        let next = Verification { chunk, offset: offset + expected };
        self.verification = Some(next);
        match reason {
            Some(reason) => {
                self.damage_reasons.insert(chunk, reason);
                self.verify_next(env, volume);
            }
            None if offset + expected >= length => self.verify_next(env, volume),
            None => self.read_for_verification(env.cx, env.store, volume, next),
        }
        Ok(())
    }

    /// Adds the steps that truncate each file to its acknowledged or sealed length.
    pub(super) fn plan_truncations(&mut self, store: &Store, volume: u16) {
        let cluster = store.volumes[volume].identity().cluster;
        for (chunk, found) in &self.files {
            let replayed = self.replay.replicas.get(chunk);
            let sealed = is_sealed(found, replayed);
            // Keep every byte of a damaged replica for investigation.
            let damaged = self.damage_reasons.contains_key(chunk) || self.replay.damaged.contains_key(chunk);
            let length = match (sealed, &found.sidecar, replayed) {
                // Truncate even if the journal has no record of the surplus, as for most unacknowledged
                // bytes.
                (true, Some(sidecar), _) => sidecar.sealed.length,
                (false, _, Some(replayed)) if !damaged => replayed.length,
                _ => continue,
            };
            // The file may be removed from outside in the meantime. That is detected later, and must not fail
            // the whole volume.
            let path = names::data(volume, cluster, *chunk);
            if found.data.is_some_and(|data| data > length) {
                reached!("recovery.cut_unpromised");
                // The sidecar's directory entry may be only in the page cache. If it were lost, the truncated
                // file would be shorter than the journal's acknowledged length.
                if sealed {
                    reached!("recovery.cut_to_seal");
                    self.script.step(DiskRequest::SyncDir(names::dir(volume, *chunk)));
                }
                self.script.step_if_present(DiskRequest::Truncate { path: path.clone(), length });
                // Ignore errors: this sync may report a failed volume sync of an earlier process, and the
                // next startup repeats a lost truncation.
                self.script.best_effort(DiskRequest::Sync(path));
            }
        }
    }

    /// Adds the steps that quarantine orphans: data files that neither a sidecar nor the journal describes.
    pub(super) fn quarantine_orphans(&mut self, store: &mut Store, volume: u16) {
        let cluster = store.volumes[volume].identity().cluster;
        let is_orphan =
            |chunk: &ChunkId, found: &ChunkFiles| !found.meta && !self.replay.replicas.contains_key(chunk);
        let orphans: Vec<ChunkId> = self
            .files
            .iter()
            .filter(|(chunk, found)| is_orphan(chunk, found))
            .map(|(chunk, _)| *chunk)
            .collect();
        for chunk in orphans {
            reached!("recovery.orphan");
            self.files.remove(&chunk);
            let number = store.volumes[volume].next_quarantine_number();
            // The move of the sidecar may be only in the page cache. If that move were lost and this one were
            // not, the chunk would look like a sealed replica without its data.
            self.script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
            let name = names::file_name(cluster, chunk);
            let retention = if self.journal_was_damaged {
                QuarantineTime::Unlimited
            } else {
                QuarantineTime::UntilPurged
            };
            let to = names::quarantined(volume, &name, number, retention);
            self.script
                .step_if_present(DiskRequest::Rename { from: names::data(volume, cluster, chunk), to });
        }
    }

    /// Puts a volume's replicas and tombstones into service.
    pub(super) fn install_recovered(self, env: &mut RecoveryContext, volume: u16) {
        for (chunk, (version, session)) in &self.replay.tombstones {
            let tombstone = Tombstone { version: *version, session: *session, volume, is_durable: true };
            env.store.tombstones.insert(*chunk, tombstone);
        }
        let mut replayed = self.replay.replicas;
        let mut forgets = Vec::new();
        let mut new_damage = Vec::new();
        for (chunk, found) in self.files {
            let unsealed = replayed.remove(&chunk);
            let damage_record = self.replay.damaged.get(&chunk).copied();
            let had_journal = unsealed.is_some();
            let replica = match unsealed {
                Some(unsealed) if !is_sealed(&found, Some(&unsealed)) => {
                    let damage_reason = self.damage_reasons.get(&chunk);
                    // The damage may have been recorded under the sealed version.
                    let was_recorded = damage_record.is_some_and(|version| version >= unsealed.grant.version);
                    if !was_recorded && let Some(reason) = damage_reason {
                        // Data that is still in the journal is not lost: a later startup writes it back once
                        // there is space.
                        let is_lost = unsealed.pieces.is_empty();
                        let (level, problem) = if is_lost {
                            (Level::Alarm, "has lost acknowledged data")
                        } else {
                            (Level::Warn, "is unusable for now, but the journal has its data")
                        };
                        env.cx.out.note(level, format!("volume {volume}: {chunk} {problem}: {reason}"));
                        env.cx.counters.damage_found += u64::from(is_lost);
                    }
                    let damaged = damage_reason.is_some() || was_recorded;
                    let mut replica = fenced_by_restart(env.store, volume, unsealed, found.meta);
                    if damaged {
                        replica.mark_damaged();
                        replica.damage_is_transient =
                            self.unreadable_chunks.contains(&chunk) && !was_recorded;
                    }
                    replica
                }
                unsealed => {
                    let reason = self.damage_reasons.get(&chunk).map(String::as_str);
                    let mut replica = recovered_sealed(
                        env.cx,
                        env.store,
                        volume,
                        chunk,
                        Evidence { found: &found, damage_record, damage_reason: reason },
                    );
                    // A failed read proves nothing, so the scrubber or the next startup verifies the data
                    // again.
                    let is_unverified = reason.is_some() && self.unreadable_chunks.contains(&chunk);
                    replica.damage_is_transient |= is_unverified && damage_record.is_none();
                    replica.may_be_intact |= is_unverified;
                    if reason.is_some() && !is_unverified && damage_record.is_none() {
                        new_damage.push(Record::Damaged { chunk, version: replica.version });
                    }
                    if found.unreadable
                        && let Some(unsealed) = unsealed
                    {
                        // Until the sidecar can be read, these records are all that is known, so a rewritten
                        // journal must keep them.
                        reached!("recovery.seal_unreadable");
                        replica.logged = Some(Box::new(Logged::Sealed(unsealed.records())));
                    } else if had_journal {
                        reached!("recovery.sealed_before_forgotten");
                        forgets.push(chunk);
                    }
                    replica
                }
            };
            install(env, chunk, replica);
            if env.store.replicas.get(&chunk).is_some_and(|installed| {
                installed.state() == ReplicaState::Sealed && installed.volume == volume
            }) {
                env.store.flush_later(env.cx, chunk);
            }
        }
        if !new_damage.is_empty() {
            // The next startup may have no reason to verify these replicas.
            env.store.log(env.cx, volume, new_damage, Waiter::None, SyncMode::Sync);
        }
        for chunk in forgets {
            // The journal forgets a duplicate once its files are moved.
            if !env.store.has_duplicate(volume, chunk) {
                env.store.forget_journaled_data(env.cx, volume, chunk, SyncMode::Sync);
            }
        }
        env.quarantine.start_duplicates(env.cx, env.store);
    }
}

fn fenced_by_restart(store: &mut Store, volume: u16, replayed: Replayed, has_sidecar: bool) -> Replica {
    let unsealed = Unsealed {
        grant: replayed.grant,
        position: replayed.position,
        writer: replayed.writer,
        fence: replayed.fence,
        fence_logged: replayed.fence.is_some(),
        opened_logged: true,
        crcs: replayed.crcs,
        record: replayed.record,
        marks: replayed.marks,
        has_surplus: false,
        is_journal_ahead: false,
        may_have_sidecar: has_sidecar || replayed.sealed.is_some(),
        stream: None,
    };
    let generation = store.replicas.next_generation();
    let stored = match unsealed.grant.durability {
        Durability::Async => Stored::Inherited,
        // Data that could not be written back is durable only in the journal.
        Durability::Sync if !replayed.pieces.is_empty() => Stored::Cached,
        Durability::Sync => Stored::Durable,
    };
    let mut replica = Replica::fenced(volume, generation, unsealed, stored);
    replica.length = replayed.length;
    if !replayed.pieces.is_empty() {
        replica.logged = Some(Box::new(Logged::Pieces(replayed.pieces)));
    }
    replica
}

/// What recovery has learned about a sealed replica.
#[derive(Clone, Copy)]
struct Evidence<'a> {
    found: &'a ChunkFiles,
    /// The version in the journal's damage record.
    damage_record: Option<ChunkVersion>,
    /// Why the verification of its data failed.
    damage_reason: Option<&'a str>,
}

fn recovered_sealed(
    cx: &mut Context,
    store: &mut Store,
    volume: u16,
    chunk: ChunkId,
    evidence: Evidence,
) -> Replica {
    let Evidence { found, damage_record, damage_reason } = evidence;
    let unknown = SealedChunk { chunk, version: ChunkVersion::NONE, length: 0, crc: 0 };
    let sealed = found.sidecar.as_ref().map_or(unknown, |s| s.sealed);
    let generation = store.replicas.next_generation();
    let unsynced = found.sidecar.as_ref().and_then(|s| s.unsynced);
    let stored = Stored::after_restart(cx.setup.boot, unsynced);
    // Damage that was already recorded stays recorded, even if the sidecar is unreadable now.
    let is_transient = found.unreadable && damage_record.is_none();
    let mut replica = Replica::sealed(volume, generation, &sealed, stored);
    replica.damage_is_transient = is_transient;
    // The file may be longer, because its truncation may have been lost.
    let has_full_length = found.data.is_some_and(|data| data >= sealed.length);
    // A mark with version 0 records only that the sidecar was unreadable.
    let is_unchecked = found.unreadable && damage_record.is_none_or(|version| version == unknown.version);
    replica.may_be_intact =
        is_unchecked || (found.sidecar.is_some() && has_full_length && damage_reason.is_none());
    if stored == Stored::Recovered && (damage_reason.is_some() || !has_full_length) {
        // This is the accepted risk of `async` durability, so it raises no alarm.
        reached!("recovery.unsynced_seal_lost");
        let reason = damage_reason.unwrap_or("its file is gone");
        let text = format!("volume {volume}: {chunk} was not synced when the power failed: {reason}");
        cx.out.note(Level::Warn, text);
        replica.mark_damaged();
    } else if found.sidecar.is_none()
        || !has_full_length
        || damage_reason.is_some()
        || damage_record.is_some_and(|v| v <= sealed.version)
    {
        reached!("recovery.sealed_damaged");
        let reason = damage_reason.map_or(String::new(), |reason| format!(": {reason}"));
        let text = format!("volume {volume}: {chunk} {} is damaged{reason}", sealed.version);
        cx.out.note(Level::Alarm, text);
        cx.counters.damage_found += 1;
        replica.mark_damaged();
    }
    replica
}

/// Installs a recovered replica. A server keeps one replica per chunk, so of two, as left by an interrupted
/// copy or by a volume that was out of service during a copy, the better one stays. A damaged replica that
/// may be intact outranks an older version, but not an intact replica of its own version. Between equals, the
/// one that is not in memory is preferred, and then the durable one.
fn install(env: &mut RecoveryContext, chunk: ChunkId, replica: Replica) {
    let rank = |r: &Replica| {
        let is_safe = !r.stored().is_at_risk();
        let is_on_disk = !env.cx.is_memory(r.volume);
        (r.may_be_intact, r.version, r.length, r.state() == ReplicaState::Sealed, is_on_disk, is_safe)
    };
    let Some(other) = env.store.replicas.get(&chunk) else {
        env.store.replicas.insert(chunk, replica);
        return;
    };
    reached!("recovery.two_replicas");
    let is_better = rank(&replica) > rank(other);
    let (preferred, other_replica) = if is_better { (&replica, other) } else { (other, &replica) };
    let may_have_data = other_replica.may_be_intact || other_replica.state() == ReplicaState::Fenced;
    let is_fallback = preferred.state() != ReplicaState::Sealed
        || other_replica.may_be_newer()
        || (may_have_data && env.cx.is_more_durable(other_replica.volume, preferred.volume));
    let duplicate = other_replica.clone();
    if is_better {
        env.store.replicas.insert(chunk, replica);
    }
    if is_fallback {
        env.quarantine.add_fallback(env.store, chunk, &duplicate);
    } else {
        env.quarantine.add_duplicate(env.cx, env.store, chunk, &duplicate);
    }
}
