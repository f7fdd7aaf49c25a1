//! The last phase of recovery: verifies unsealed replicas against the journal, verifies duplicates and
//! replicas that were sealed in the page cache of an earlier boot against their sidecars, and determines the
//! state of each replica.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Bound;

use super::scan::{Found, Recovery};
use crate::context::Context;
use crate::journal::Replayed;
use crate::out::Then;
use crate::quarantine::Quarantine;
use crate::replica::blocks::first_bad_block;
use crate::replica::records::Logged;
use crate::replica::tombstones::Tombstone;
use crate::replica::{Replica, Stored, Unsealed};
use crate::store::Store;
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, ChunkVersion, Durability};
use cairn_core_types::limits::SCAN_READ_BYTES;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{ReplicaState, SealedChunk};
use cairn_core_types::reached;

/// The replica that is being verified, and the offset reached.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Tail {
    chunk: ChunkId,
    offset: u64,
}

/// Returns whether a chunk's sidecar makes it sealed despite the journal's records. An unreadable sidecar
/// counts too: going by the journal could truncate the file below its sealed length.
pub(super) fn is_sealed(found: &Found, replayed: Option<&Replayed>) -> bool {
    let version = found.sidecar.as_ref().map(|s| s.sealed.version);
    found.unreadable || version.is_some_and(|v| replayed.is_none_or(|r| v > r.grant.version))
}

impl Recovery {
    /// Returns the length and block checksums that a replica must have, or `None` if it needs no
    /// verification.
    fn promise(&self, chunk: ChunkId) -> Option<(u64, &[u32])> {
        let replayed = self.replay.replicas.get(&chunk);
        match self.files.get(&chunk) {
            Some(found) if is_sealed(found, replayed) => {
                let is_wanted = self.unverified.contains(&chunk) || self.duplicated.contains(&chunk);
                let sidecar = found.sidecar.as_ref().filter(|_| is_wanted);
                sidecar.map(|s| (s.sealed.length, &s.blocks[..]))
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
    pub(super) fn next_tail(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        loop {
            let Some(chunk) = self.next_to_verify(self.tail.map(|tail| tail.chunk)) else {
                return self.start_repairs(cx, store, quarantine, index);
            };
            self.tail = Some(Tail { chunk, offset: 0 });
            let have = self.files.entry(chunk).or_default().data;
            let Some((length, _)) = self.promise(chunk).filter(|_| !self.broken.contains_key(&chunk)) else {
                continue;
            };
            if have.unwrap_or(0) < length {
                reached!("recovery.short_replica");
                let have = have.unwrap_or(0);
                self.broken
                    .insert(chunk, format!("its file has {have} bytes, but {length} were acknowledged"));
            } else if length > 0 {
                return self.read_tail(cx, store, index);
            }
        }
    }

    fn read_tail(&self, cx: &mut Context, store: &Store, index: u16) {
        let Some(tail) = self.tail else { return };
        let length = self.promise(tail.chunk).map_or(0, |(length, _)| length);
        let path = names::data(index, store.volumes[index].identity().cluster, tail.chunk);
        let (offset, length) = (tail.offset, (length - tail.offset).min(u64::from(SCAN_READ_BYTES)) as u32);
        cx.out.disk(DiskRequest::Read { path, offset, length }, Then::Recovery { volume: index, tag: 0 });
    }

    pub(super) fn on_tail_read(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
        result: DiskResult,
    ) {
        let Some(Tail { chunk, offset }) = self.tail else { return };
        let Some((length, crcs)) = self.promise(chunk) else { return };
        let expected = (length - offset).min(u64::from(SCAN_READ_BYTES));
        let why = match read_payload(result) {
            Err(error) => {
                reached!("recovery.tail_unreadable");
                self.unread.insert(chunk);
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
        self.tail = Some(Tail { chunk, offset: offset + expected });
        match why {
            Some(why) => {
                self.broken.insert(chunk, why);
                self.next_tail(cx, store, quarantine, index);
            }
            None if offset + expected >= length => self.next_tail(cx, store, quarantine, index),
            None => self.read_tail(cx, store, index),
        }
    }

    /// Adds the steps that truncate each file to its acknowledged or sealed length.
    pub(super) fn plan_cuts(&mut self, store: &Store, index: u16) {
        let cluster = store.volumes[index].identity().cluster;
        for (chunk, found) in &self.files {
            let replayed = self.replay.replicas.get(chunk);
            let sealed = is_sealed(found, replayed);
            // Keep every byte of a damaged replica for investigation.
            let damaged = self.broken.contains_key(chunk) || self.replay.damaged.contains_key(chunk);
            let length = match (sealed, &found.sidecar, replayed) {
                // Truncate even if the journal has no record of the surplus: unacknowledged bytes are never
                // journaled.
                (true, Some(sidecar), _) => sidecar.sealed.length,
                (false, _, Some(replayed)) if !damaged => replayed.length,
                _ => continue,
            };
            // The file may be removed from outside in the meantime. That is detected later, and must not fail
            // the whole volume.
            let path = names::data(index, cluster, *chunk);
            if found.data.is_some_and(|data| data > length) {
                reached!("recovery.cut_unpromised");
                // The sidecar's directory entry may be only in the page cache. If it were lost, the truncated
                // file would be shorter than the journal's acknowledged length.
                if sealed {
                    reached!("recovery.cut_to_seal");
                    self.script.step(DiskRequest::SyncDir(names::dir(index, *chunk)));
                }
                self.script.attempt(DiskRequest::Truncate { path: path.clone(), length });
                // Ignore errors: this sync may report a failed volume sync of an earlier process, and the
                // next startup repeats a lost truncation.
                self.script.best_effort(DiskRequest::Sync(path));
            }
        }
    }

    /// Adds the steps that quarantine orphans: data files that neither a sidecar nor the journal describes.
    pub(super) fn quarantine_orphans(&mut self, store: &mut Store, index: u16) {
        let cluster = store.volumes[index].identity().cluster;
        let is_orphan =
            |chunk: &ChunkId, found: &Found| !found.meta && !self.replay.replicas.contains_key(chunk);
        let orphans: Vec<ChunkId> = self
            .files
            .iter()
            .filter(|(chunk, found)| is_orphan(chunk, found))
            .map(|(chunk, _)| *chunk)
            .collect();
        for chunk in orphans {
            reached!("recovery.orphan");
            self.files.remove(&chunk);
            let number = store.volumes[index].next_quarantine_number();
            // The move of the sidecar may be only in the page cache. If that move were lost and this one were
            // not, the chunk would look like a sealed replica without its data.
            self.script.step(DiskRequest::SyncDir(names::dir(index, chunk)));
            let to = names::quarantined(index, &names::file_name(cluster, chunk), number, self.distrusted);
            self.script.attempt(DiskRequest::Rename { from: names::data(index, cluster, chunk), to });
        }
    }

    /// Puts a volume's replicas and tombstones into service.
    pub(super) fn install_recovered(
        self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        for (chunk, (version, session)) in &self.replay.tombstones {
            let tombstone =
                Tombstone { version: *version, session: *session, volume: index, is_durable: true };
            store.tombstones.insert(*chunk, tombstone);
        }
        let mut replayed = self.replay.replicas;
        let mut forgets = Vec::new();
        for (chunk, found) in self.files {
            let unsealed = replayed.remove(&chunk);
            let marked = self.replay.damaged.get(&chunk).copied();
            let had_journal = unsealed.is_some();
            let replica = match unsealed {
                Some(unsealed) if !is_sealed(&found, Some(&unsealed)) => {
                    let broken = self.broken.get(&chunk);
                    // The damage may have been recorded under the sealed version.
                    let known = marked.is_some_and(|version| version >= unsealed.grant.version);
                    if let Some(why) = broken.filter(|_| !known) {
                        let text = format!("volume {index}: {chunk} has lost acknowledged data: {why}");
                        // Data that is still in the journal is not lost: a later startup writes it back once
                        // there is space.
                        let is_lost = unsealed.pieces.is_empty();
                        cx.out.note(if is_lost { Level::Alarm } else { Level::Warn }, text);
                        cx.counters.damage_found += u64::from(is_lost);
                    }
                    let damaged = broken.is_some() || known;
                    let unread = damaged && self.unread.contains(&chunk) && !known;
                    Replica { unread, ..fenced_by_restart(store, index, unsealed, damaged, found.meta) }
                }
                unsealed => {
                    let why = self.broken.get(&chunk).map(String::as_str);
                    let mut replica = recovered_sealed(cx, store, index, chunk, &found, marked, why);
                    // A failed read proves nothing, so the scrubber or the next startup verifies the data again.
                    let is_unverified = why.is_some() && self.unread.contains(&chunk);
                    replica.unread |= is_unverified && marked.is_none();
                    replica.may_be_intact |= is_unverified;
                    if let Some(unsealed) = unsealed.filter(|_| found.unreadable) {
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
            install(cx, store, quarantine, chunk, replica);
            if store
                .replicas
                .get(&chunk)
                .is_some_and(|it| it.state == ReplicaState::Sealed && it.volume == index)
            {
                store.flush_later(cx, chunk);
            }
        }
        for chunk in forgets {
            // The journal forgets a duplicate once its files are moved.
            if !store.has_duplicate(index, chunk) {
                store.forget_journaled_data(cx, index, chunk, true);
            }
        }
        quarantine.start_duplicates(cx, store);
    }
}

fn fenced_by_restart(
    store: &mut Store,
    volume: u16,
    replayed: Replayed,
    damaged: bool,
    has_sidecar: bool,
) -> Replica {
    let state = if damaged { ReplicaState::Damaged } else { ReplicaState::Fenced };
    let version = replayed.grant.version;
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
    let (length, unsealed) = (replayed.length, Some(Box::new(unsealed)));
    let logged = (!replayed.pieces.is_empty()).then(|| Box::new(Logged::Pieces(replayed.pieces)));
    Replica {
        volume,
        version,
        state,
        length,
        crc: 0,
        stored,
        generation,
        unread: false,
        may_be_intact: false,
        logged,
        unsealed,
    }
}

fn recovered_sealed(
    cx: &mut Context,
    store: &mut Store,
    index: u16,
    chunk: ChunkId,
    found: &Found,
    marked: Option<ChunkVersion>,
    broken: Option<&str>,
) -> Replica {
    let unknown = SealedChunk { chunk, version: ChunkVersion(0), length: 0, crc: 0 };
    let sealed = found.sidecar.as_ref().map_or(unknown, |s| s.sealed);
    let generation = store.replicas.next_generation();
    let unsynced = found.sidecar.as_ref().and_then(|s| s.unsynced);
    let stored = Stored::after_restart(cx.setup.boot, unsynced);
    // Damage that was already recorded stays recorded, even if the sidecar is unreadable now.
    let unread = found.unreadable && marked.is_none();
    let mut replica = Replica { unread, ..Replica::sealed(index, generation, &sealed, stored) };
    // The file may be longer, because its truncation may have been lost.
    let fits = found.data.is_some_and(|data| data >= sealed.length);
    // A mark with version 0 records only that the sidecar was unreadable.
    let is_unchecked = found.unreadable && marked.is_none_or(|version| version == unknown.version);
    replica.may_be_intact = is_unchecked || (found.sidecar.is_some() && fits && broken.is_none());
    if stored == Stored::Recovered && (broken.is_some() || !fits) {
        // This is the accepted risk of `async` durability, so it raises no alarm.
        reached!("recovery.unsynced_seal_lost");
        let why = broken.unwrap_or("its file is gone");
        let text = format!("volume {index}: {chunk} was not synced when the power failed: {why}");
        cx.out.note(Level::Warn, text);
        replica.state = ReplicaState::Damaged;
    } else if found.sidecar.is_none()
        || !fits
        || broken.is_some()
        || marked.is_some_and(|v| v <= sealed.version)
    {
        reached!("recovery.sealed_damaged");
        let why = broken.map_or(String::new(), |why| format!(": {why}"));
        let text = format!("volume {index}: {chunk} {} is damaged{why}", sealed.version);
        cx.out.note(Level::Alarm, text);
        cx.counters.damage_found += 1;
        replica.state = ReplicaState::Damaged;
    }
    replica
}

/// Installs a recovered replica. A server keeps one replica per chunk, so of two, as left by an interrupted
/// copy or by a volume that was out of service during a copy, the better one stays. A damaged replica that
/// may be intact outranks an older version, but not an intact replica of its own version. Between equals, the
/// one that is not in memory is preferred, and then the durable one.
fn install(cx: &Context, store: &mut Store, quarantine: &mut Quarantine, chunk: ChunkId, replica: Replica) {
    let rank = |r: &Replica| {
        let is_safe = !r.stored.is_at_risk();
        let lasts = !cx.is_memory(r.volume);
        (r.may_be_intact, r.version, r.length, r.state == ReplicaState::Sealed, lasts, is_safe)
    };
    let Some(other) = store.replicas.get(&chunk) else {
        store.replicas.insert(chunk, replica);
        return;
    };
    reached!("recovery.two_replicas");
    let is_better = rank(&replica) > rank(other);
    let (won, lost) = if is_better { (&replica, other) } else { (other, &replica) };
    let may_have_data = lost.may_be_intact || lost.state == ReplicaState::Fenced;
    let is_fallback = won.state != ReplicaState::Sealed
        || lost.may_be_newer()
        || (may_have_data && cx.outlasts(lost.volume, won.volume));
    let duplicate = lost.clone();
    if is_better {
        store.replicas.insert(chunk, replica);
    }
    quarantine.add_duplicate(cx, store, chunk, &duplicate, is_fallback);
}
