//! Storage class queries on the leader: whether the cluster can provide a class, and how far files are from
//! being stored in theirs.

use alloc::collections::BTreeSet;
use alloc::format;

use super::Master;
use super::catalog::Wish;
use super::chunks::class_scan::Conflict;
use super::chunks::grants::tier;
use super::machine::Fx;
use crate::error::MasterError;
use crate::id::{ChunkId, FileId};
use crate::message::{ClassProgress, Identity, MasterReply, MasterRequest, Medium, StorageClass};
use crate::time::Time;

/// The default number of replicas for class `scratch`, which need not be durable.
pub(super) const SCRATCH_REPLICAS: u8 = 2;

/// The number of names and chunks that are examined for one page of results.
const LOOKS: usize = 2_000;

/// Open chunks with cold data that a client waits for. A writer that has ended leaves its last chunk open until a timeout, and only sealed chunks are encoded.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct AwaitedTails {
    /// Only chunks older than the latest change of a class are sealed, so that polling does not cut an active writer's chunks short again and again.
    before: Option<ChunkId>,
    to_seal: BTreeSet<ChunkId>,
}

impl AwaitedTails {
    pub(super) fn on_class_set(&mut self, next_chunk: ChunkId) {
        self.before = Some(next_chunk);
    }
}

impl Master {
    /// Rejects a class with more replicas than there are chunkservers. The cluster's default is left to the
    /// operator.
    pub(super) fn check_replicas(&self, now: Time, body: &MasterRequest) -> Result<(), MasterError> {
        let replicas = match body {
            MasterRequest::SetClass { class: Some(StorageClass::Scratch), replicas: 0, .. } => {
                SCRATCH_REPLICAS
            }
            MasterRequest::SetClass { class: Some(_), replicas, .. }
            | MasterRequest::SetColdAfter { replicas, .. } => *replicas,
            _ => return Ok(()),
        };
        // A chunkserver that is down counts, because it is expected back and repair then adds the missing replicas.
        let possible = self.server_statuses(now).iter().filter(|server| !server.draining).count();
        if usize::from(replicas) <= possible {
            return Ok(());
        }
        Err(MasterError::InvalidArgument(format!(
            "{replicas} replicas need as many chunkservers; at most {possible} are possible now: choose fewer, or start more chunkservers"
        )))
    }

    /// Handles [`MasterRequest::CheckClass`].
    pub(super) fn class_progress(
        &mut self,
        now: Time,
        identity: &Identity,
        path: &str,
        after: Option<FileId>,
    ) -> Result<MasterReply, MasterError> {
        let top = self.catalog.found_at(identity, path)?;
        if self.awaits_reports(now) {
            return Err(self.awaiting_reports());
        }
        // If the cursor's entry has been removed, its successor is unknown, so start over.
        let mut next = match after.filter(|after| self.catalog.is_below(*after, top)) {
            Some(after) => self.catalog.next_below(top, after),
            None => Some(top),
        };
        let (mut progress, mut looks) = (ClassProgress::default(), 0);
        while let Some(name) = next {
            looks += 1 + self.count_file(now, self.catalog.file_behind(name), &mut progress);
            next = self.catalog.next_below(top, name);
            if looks >= LOOKS {
                progress.next = next.map(|_| name);
                break;
            }
        }
        Ok(MasterReply::ClassProgress(progress))
    }

    /// Adds a file to `progress`, and returns its number of chunks.
    fn count_file(&mut self, now: Time, file: FileId, progress: &mut ClassProgress) -> usize {
        if self.catalog.tail(file).is_some_and(|(chunk, ..)| self.must_leave_memory(file, chunk)) {
            progress.pending += 1;
            progress.in_memory += 1;
        }
        let wishes = self.catalog.wishes_of(file, self.wall.at(now));
        let (bytes, coded) = self.catalog.coded_share(file);
        (progress.bytes, progress.coded_bytes) =
            (progress.bytes.saturating_add(bytes), progress.coded_bytes.saturating_add(coded));
        self.count_unencoded(now, file, bytes.saturating_sub(coded), progress);
        let (mut is_due, mut awaits_scan) = (false, false);
        for Wish { id, chunk, asked, goal } in wishes.iter().filter(|wish| wish.chunk.open().is_none()) {
            let (locations, expected) = (&self.chunks.locations, self.expected(*id));
            if !locations.is_readable(*id, expected) {
                *if self.is_spared(*id) { &mut progress.pending } else { &mut progress.missing } += 1;
                continue;
            }
            let is_held = asked != goal && self.chunks.walk.is_held(*id);
            // For a shared chunk, it is not yet known what the other files require.
            let changes = *goal != chunk.keeping() || asked != goal && !is_held && !chunk.in_parts;
            let (good, replicas) = (locations.good(*id, expected), locations.replicas(*id, expected));
            let mut media = replicas.iter().map(|(_, replica)| locations.medium(replica));
            let is_fleeting = chunk.class == StorageClass::Scratch
                || good <= goal.replicas / 2
                    && !locations.memory_must_do()
                    && media.clone().any(|m| m == Some(Medium::Ram));
            let in_memory = is_fleeting && goal.class != StorageClass::Scratch;
            let moves = self.moves_to_media() && media.any(|m| tier(m, goal.class, false) != Some(0));
            let cools = asked.class == StorageClass::Cold
                && !chunk.is_coded()
                && match chunk.class {
                    // A chunk that is leaving a stripe becomes a candidate again when that stripe has ended.
                    StorageClass::Cold => !self.chunks.coder.round.is_at_rest() || chunk.group.is_some(),
                    _ if !chunk.in_parts || is_held => false,
                    _ => match self.chunks.walk.conflict(*id) {
                        Some(Conflict::Mixed) => self.surveyor.compaction.will_separate(*id),
                        Some(Conflict::Replicated) => false,
                        None => {
                            awaits_scan = true;
                            true
                        }
                    },
                };
            let lacks = good < if chunk.is_coded() { 1 } else { goal.replicas };
            is_due |= changes;
            progress.pending +=
                u64::from(changes || moves || cools || lacks || locations.index().is_crowded(*id));
            progress.in_memory += u64::from(in_memory);
            progress.held += u64::from(is_held);
        }
        if is_due {
            self.chunks.walk.hurry(file);
        } else if awaits_scan {
            self.chunks.walk.wake();
        }
        wishes.len()
    }

    /// Counts the `unencoded` bytes of a file by reason, and as pending those chunks that will be encoded once they are sealed or compacted.
    fn count_unencoded(&mut self, now: Time, file: FileId, unencoded: u64, progress: &mut ClassProgress) {
        let Some(young) = self.catalog.first_young_chunk(file, self.wall.at(now)) else {
            progress.other_class_bytes = progress.other_class_bytes.saturating_add(unencoded);
            return;
        };
        let before = young.min(*self.surveyor.tails.before.get_or_insert(self.catalog.next_chunk()));
        let tail = self.catalog.tail(file).map(|(chunk, ..)| (chunk, 0));
        for (id, bytes) in self.catalog.bytes_by_chunk(file).into_iter().chain(tail) {
            let Some(chunk) = self.catalog.chunk(id).filter(|chunk| !chunk.is_coded()) else { continue };
            let length = chunk.sealed(id).map(|sealed| sealed.length);
            if length.is_none() && id < before && self.is_stuck(now, id).is_none() {
                self.surveyor.tails.to_seal.insert(id);
                progress.pending += 1;
            } else if self.surveyor.compaction.is_encoding(id) && chunk.class != StorageClass::Cold {
                progress.pending += 1;
            }
            let reason = match (length, chunk.class) {
                (Some(length), StorageClass::Cold) if length < self.config.cold_least_bytes => {
                    &mut progress.short_bytes
                }
                (Some(_), StorageClass::Cold) => &mut progress.unmatched_bytes,
                (Some(_), _) if id < young => &mut progress.shared_bytes,
                _ => &mut progress.young_bytes,
            };
            *reason = reason.saturating_add(bytes);
        }
    }

    pub(super) fn seal_awaited_tails(&mut self, now: Time, fx: &mut Fx) {
        if self.is_trusted(now) {
            for chunk in core::mem::take(&mut self.surveyor.tails.to_seal) {
                self.want_seal(now, chunk, fx);
            }
        }
    }
}
