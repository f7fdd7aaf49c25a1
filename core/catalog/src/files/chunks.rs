//! The chunk table: the version, state, replication target and owner of every chunk (chunk protocol, rules 1,
//! 8 and 19).
//!
//! A *wholly referenced* chunk counts references, and the table knows all its files. A *partially referenced*
//! chunk, such as a chunk of a pack, counts referenced bytes instead. A chunk leaves the table with its last
//! reference, unless a snapshot or its stripe may still need it.

mod entry;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::Deserialize;

pub use self::entry::{Chunk, ChunkState, OpenChunk, Owner};
use crate::files::snapshot_only::SnapshotOnly;
use crate::files::stripes::{ShardRole, Stripes, unowned_shard};
use crate::id_skip::IdSkip;
use crate::record::Record;
use crate::shared_map::SharedMap;
use crate::tree::Tree;
use crate::tree::number::{key, put, put_each, take, take_key};
use cairn_core_types::id::{ChunkId, ChunkVersion, FileId, UploadId};
use cairn_core_types::invariant;
use cairn_core_types::message::{ClassSetting, SealedChunk, StorageClass};
use cairn_core_types::reached;

// Flags at the start of a row.
const OPEN: u64 = 1;
const OWNED_BY_UPLOAD: u64 = 2;
const PARTIALLY_REFERENCED: u64 = 4;
const HOT: u64 = 8;
const SCRATCH: u64 = 16;
const COLD: u64 = 32;
/// The bits from this position up hold the chunk's role in its stripe, if any. The stripe id is at the end of
/// the row.
const ROLE_SHIFT: u32 = 6;

/// How much of a chunk its files refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkCoverage {
    Partial,
    Whole,
}

/// The table entry of a sealed, partially referenced chunk.
pub(crate) struct PartialChunk {
    /// The sum of all referenced bytes.
    pub(crate) refs: u64,
    pub(crate) length: u64,
    pub(crate) goal: u8,
    pub(crate) owner: FileId,
}

impl PartialChunk {
    pub(crate) fn of(chunks: &Tree, chunk: ChunkId) -> Option<PartialChunk> {
        let row = &mut chunks.get(&key(chunk.0))?;
        let flags = take(row)?;
        let _ = take(row)?;
        let owner = FileId(take(row)?);
        let refs = take(row)?;
        let goal = take(row)? as u8;
        if flags & (PARTIALLY_REFERENCED | OPEN) != PARTIALLY_REFERENCED {
            return None;
        }
        Some(PartialChunk { refs, length: take(row)?, goal, owner })
    }
}

/// All referenced chunks, and the chunk id allocator.
#[derive(Clone, Debug, Hash, Deserialize)]
pub(crate) struct ChunkTable {
    #[serde(skip)]
    pub(crate) chunks: Tree,
    next: ChunkId,
    /// Sorted, half-open ranges of ids that this log does not own. The last one was skipped when an operator
    /// accepted this log as a backup. Earlier entries include single disowned chunks.
    gaps: Vec<(ChunkId, ChunkId)>,
    /// The grants of the open chunks.
    open: BTreeMap<ChunkId, Arc<OpenChunk>>,
    /// Disk space of the sealed chunks of uploads.
    upload_bytes: u64,
    /// The files other than its owner that refer to a chunk, with their reference counts. Only chunks that
    /// copies share have entries.
    sharers: SharedMap<(ChunkId, FileId), u32>,
    /// The disk space that the references in `sharers` would take as separate chunks.
    shared_bytes: u64,
    /// Disk space of unreferenced bytes.
    #[serde(skip)]
    pub(crate) dead_bytes: u64,
    /// The number of sealed chunks of class `scratch`.
    #[serde(skip)]
    pub(crate) scratch: u64,
    #[serde(skip)]
    pub(crate) snapshot_only: SnapshotOnly,
    #[serde(skip)]
    pub(crate) stripes: Stripes,
}

impl Default for ChunkTable {
    fn default() -> ChunkTable {
        ChunkTable {
            chunks: Tree::default(),
            next: ChunkId(1),
            gaps: Vec::new(),
            open: BTreeMap::new(),
            upload_bytes: 0,
            sharers: SharedMap::default(),
            shared_bytes: 0,
            dead_bytes: 0,
            scratch: 0,
            snapshot_only: SnapshotOnly::default(),
            stripes: Stripes::default(),
        }
    }
}

impl ChunkTable {
    /// Writes the fields that are decoded with the table. A checkpoint stores the others separately.
    pub(crate) fn write(&self, record: &mut Record) {
        record.value(&(self.next, &self.gaps, &self.open, self.upload_bytes));
        record.table(&self.sharers);
        record.value(&self.shared_bytes);
    }

    pub(crate) fn chunk(&self, chunk: ChunkId) -> Option<Chunk> {
        self.read(chunk, self.chunks.get(&key(chunk.0))?)
    }

    pub(crate) fn after(&self, after: Option<ChunkId>) -> impl Iterator<Item = (ChunkId, Chunk)> + '_ {
        let mut rows = self.chunks.from(&key(after.map_or(0, |after| after.0 + 1)));
        core::iter::from_fn(move || {
            let (mut key, row) = rows.next()?;
            let id = ChunkId(take_key(&mut key)?);
            Some((id, self.read(id, row)?))
        })
    }

    fn read(&self, id: ChunkId, mut row: &[u8]) -> Option<Chunk> {
        let row = &mut row;
        let flags = take(row)?;
        let version = ChunkVersion(take(row)? as u32);
        let owner = take(row)?;
        let owner = if flags & OWNED_BY_UPLOAD != 0 {
            Owner::Upload(UploadId(owner))
        } else {
            Owner::File(FileId(owner))
        };
        let refs = take(row)?;
        let goal = take(row)? as u8;
        let state = if flags & OPEN != 0 {
            ChunkState::Open(self.open.get(&id)?.clone())
        } else {
            let length = take(row)?;
            ChunkState::Sealed { length, crc: u32::from_le_bytes(*row.first_chunk()?) }
        };
        let group = match (flags >> ROLE_SHIFT).checked_sub(1) {
            Some(role) => Some((ChunkId(take(&mut row.get(4..)?)?), *ShardRole::ALL.get(role as usize)?)),
            None => None,
        };
        let class = match flags & (HOT | SCRATCH | COLD) {
            0 => StorageClass::Standard,
            HOT => StorageClass::Hot,
            COLD => StorageClass::Cold,
            _ => StorageClass::Scratch,
        };
        Some(Chunk {
            state,
            owner,
            version,
            refs,
            goal,
            is_partially_referenced: flags & PARTIALLY_REFERENCED != 0,
            class,
            group,
            referenced_end: if flags & OPEN != 0 { take(row) } else { None },
        })
    }

    pub(super) fn put(&mut self, id: ChunkId, chunk: &Chunk) {
        if chunk.group.is_some() {
            if let Some(before) = self.chunk(id) {
                self.stripes.bytes.count(&before, u64::saturating_sub);
            }
            self.stripes.bytes.count(chunk, u64::saturating_add);
        }
        if chunk.is_partially_referenced {
            self.snapshot_only.changes += 1;
            self.dead_bytes -= self.chunk(id).map_or(0, |before| before.dead_bytes());
            self.dead_bytes += chunk.dead_bytes();
        }
        let (owner_flag, owner) = match chunk.owner {
            Owner::Upload(upload) => (OWNED_BY_UPLOAD, upload.0),
            Owner::File(file) => (0, file.0),
        };
        let open_flag = if chunk.open().is_some() { OPEN } else { 0 };
        let partial_flag = if chunk.is_partially_referenced { PARTIALLY_REFERENCED } else { 0 };
        let class_flag = match chunk.class {
            StorageClass::Standard => 0,
            StorageClass::Hot => HOT,
            StorageClass::Scratch => SCRATCH,
            StorageClass::Cold => COLD,
        };
        let role = chunk.group.map_or(0, |(_, role)| role as u64 + 1);
        let mut row = Vec::with_capacity(32);
        let flags = owner_flag | open_flag | partial_flag | class_flag | role << ROLE_SHIFT;
        let numbers = [flags, chunk.version.0.into(), owner, chunk.refs, chunk.goal.into()];
        put_each(&mut row, numbers);
        if let ChunkState::Sealed { length, crc } = &chunk.state {
            put(&mut row, *length);
            row.extend_from_slice(&crc.to_le_bytes());
            put_each(&mut row, chunk.group.map(|(group, _)| group.0));
        } else {
            put_each(&mut row, chunk.referenced_end);
        }
        self.chunks.insert(&key(id.0), &row);
    }

    pub(crate) fn next(&self) -> ChunkId {
        self.next
    }

    /// Skips ids that another log may have allocated. No chunk in the resulting gap was ever in this catalog.
    pub(crate) fn skip(&mut self, id_skip: IdSkip) {
        let next = ChunkId(id_skip.id(self.next.0));
        self.gaps.push((self.next, next));
        self.next = next;
    }

    /// Whether this log allocated the id and knows the chunk's fate. A disowned chunk counts until it is
    /// removed.
    pub(crate) fn has_allocated(&self, chunk: ChunkId) -> bool {
        chunk < self.next && (!self.is_in_gap(chunk) || self.chunk(chunk).is_some())
    }

    fn is_in_gap(&self, chunk: ChunkId) -> bool {
        let earlier_gaps = self.gaps.partition_point(|(from, _)| *from <= chunk);
        self.gaps[..earlier_gaps].last().is_some_and(|(_, to)| chunk < *to)
    }

    /// Whether the chunk existed when an operator accepted this log. The abandoned, longer log may have
    /// continued to use it.
    pub(crate) fn predates_accepted_backup(&self, chunk: ChunkId) -> bool {
        self.gaps.last().is_some_and(|(from, _)| chunk < *from)
    }

    /// Gives up ownership of a chunk that was incomplete in the accepted backup. This log must not
    /// delete data that the longer log stored under that id.
    pub(crate) fn disown(&mut self, chunk: ChunkId) {
        if self.predates_accepted_backup(chunk) && !self.is_in_gap(chunk) {
            let index = self.gaps.partition_point(|(from, _)| *from <= chunk);
            self.gaps.insert(index, (chunk, ChunkId(chunk.0 + 1)));
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.chunks.len()
    }

    pub(crate) fn upload_bytes(&self) -> u64 {
        self.upload_bytes
    }

    pub(crate) fn shared_bytes(&self) -> u64 {
        self.shared_bytes
    }

    pub(crate) fn grant_of(&self, chunk: ChunkId) -> Option<&OpenChunk> {
        self.open.get(&chunk).map(|open| &**open)
    }

    pub(crate) fn open(&self) -> impl ExactSizeIterator<Item = ChunkId> {
        self.open.keys().copied()
    }

    /// Allocates the next id to a chunk that is open at version 1.
    pub(crate) fn grant(
        &mut self,
        open: OpenChunk,
        ClassSetting { class, replicas: goal }: ClassSetting,
        owner: Owner,
        references: ChunkCoverage,
    ) -> ChunkId {
        let id = self.allocate_ids(1);

        invariant!(self.chunk(id).is_none(), "{id} is allocated twice");
        let open = Arc::new(open);
        self.open.insert(id, open.clone());
        let chunk = Chunk {
            state: ChunkState::Open(open),
            owner,
            version: ChunkVersion(1),
            refs: u64::from(references == ChunkCoverage::Whole),
            goal,
            is_partially_referenced: references == ChunkCoverage::Partial,
            class: class.before_encoding(),
            group: None,
            referenced_end: None,
        };
        self.put(id, &chunk);
        id
    }

    /// Allocates `count` consecutive ids and returns the first.
    pub(super) fn allocate_ids(&mut self, count: u64) -> ChunkId {
        let id = self.next;
        self.next = ChunkId(id.0 + count);
        id
    }

    /// Sets or clears a chunk's stripe. A parity chunk or dead shard exists only for its stripe, and is
    /// removed instead.
    pub(super) fn set_stripe(&mut self, id: ChunkId, group: Option<(ChunkId, ShardRole)>) {
        let Some(chunk) = self.chunk(id) else { return };
        if group.is_none() {
            self.stripes.bytes.count(&chunk, u64::saturating_sub);
        }
        if chunk.is_live_data() {
            self.put(id, &Chunk { group, ..chunk })
        } else {
            self.chunks.remove(&key(id.0));
        }
    }

    /// Iterates over the files other than its owner that refer to a wholly referenced chunk.
    pub(crate) fn sharers_of(&self, id: ChunkId) -> impl Iterator<Item = FileId> + '_ {
        self.sharers.range((id, FileId::MIN)..=(id, FileId::MAX)).map(|((_, file), _)| *file)
    }

    /// Sets a chunk's class and replication target. Returns whether they changed.
    pub(crate) fn set_class_and_target(&mut self, id: ChunkId, target: ClassSetting) -> bool {
        let Some(mut chunk) = self.chunk(id).filter(Chunk::is_live_data) else { return false };
        let target = chunk.clamp_setting(target);
        if chunk.keeping() == target {
            return false;
        }
        let extra_references = if chunk.is_partially_referenced { 0 } else { chunk.refs.saturating_sub(1) };
        self.upload_bytes -= chunk.upload_bytes();
        self.shared_bytes -= chunk.bytes() * extra_references;
        self.scratch -= chunk.scratch();
        chunk.class = target.class;
        chunk.goal = target.replicas;
        self.upload_bytes += chunk.upload_bytes();
        self.shared_bytes += chunk.bytes() * extra_references;
        self.scratch += chunk.scratch();
        self.put(id, &chunk);
        true
    }

    /// Fixes an open chunk's length and increments its version.
    pub(crate) fn seal(&mut self, id: ChunkId, length: u64, crc: u32) -> SealedChunk {
        let mut chunk = self.chunk(id).expect("the seal was checked against the table");
        invariant!(chunk.open().is_some(), "{id} is sealed twice");
        self.open.remove(&id);
        chunk.version = chunk.version.next();
        self.upload_bytes -= chunk.upload_bytes();
        chunk.state = ChunkState::Sealed { length, crc };
        self.upload_bytes += chunk.upload_bytes();
        self.scratch += chunk.scratch();
        if chunk.is_partially_referenced {
            // The pack refers to the whole chunk.
            chunk.refs += length;
        }
        self.put(id, &chunk);
        SealedChunk { chunk: id, version: chunk.version, length, crc }
    }

    /// Transfers a chunk from its upload to its file.
    pub(crate) fn transfer_to_file(&mut self, id: ChunkId, file: FileId) {
        if let Some(mut chunk) = self.chunk(id) {
            invariant!(matches!(chunk.owner, Owner::Upload(_)), "{id} does not belong to an upload");
            self.upload_bytes -= chunk.upload_bytes();
            chunk.owner = Owner::File(file);
            self.put(id, &chunk);
        }
    }

    /// Converts a sealed chunk to a partially referenced one, which counts bytes instead of references.
    pub(crate) fn make_partially_referenced(&mut self, id: ChunkId) {
        let Some(mut chunk) = self.chunk(id).filter(|chunk| !chunk.is_partially_referenced) else { return };
        let ChunkState::Sealed { length, .. } = chunk.state else { return };
        self.shared_bytes -= chunk.bytes() * chunk.refs.saturating_sub(1);
        let sharers = (id, FileId::MIN)..=(id, FileId::MAX);
        let sharers: Vec<_> = self.sharers.range(sharers).map(|(key, _)| *key).collect();
        for key in sharers {
            self.sharers.remove(&key);
        }
        chunk.is_partially_referenced = true;
        chunk.refs *= length;
        self.put(id, &chunk);
    }

    /// Adds a reference from `file` to `length` bytes of a chunk. It covers the whole chunk unless that is
    /// partially referenced.
    pub(crate) fn share(&mut self, id: ChunkId, file: FileId, length: u32) {
        invariant!(
            self.chunk(id).is_some_and(|chunk| chunk.is_live_data()),
            "{file} refers to the freed {id}"
        );
        self.share_if_present(id, file, length);
    }

    /// Like [`Self::share`], for a chunk that may have been freed.
    pub(crate) fn share_if_present(&mut self, id: ChunkId, file: FileId, length: u32) {
        if let Some(mut chunk) = self.chunk(id) {
            let was_snapshot_only = self.clear_snapshot_only(id, &chunk);
            if chunk.is_partially_referenced {
                chunk.refs += u64::from(length);
                return self.put(id, &chunk);
            }
            chunk.refs += 1;
            if was_snapshot_only {
                reached!("catalog.snapshot_chunk_shared_again");
                chunk.owner = Owner::File(file);
                return self.put(id, &chunk);
            }
            self.put(id, &chunk);
            self.shared_bytes += chunk.bytes();
            *self.sharers.get_or_insert_with((id, file), || 0) += 1;
        }
    }

    /// Releases the reference of `referrer` to `length` bytes. Returns whether it was the last one and the
    /// chunk was removed.
    pub(crate) fn release(&mut self, id: ChunkId, referrer: Owner, length: u32) -> bool {
        let Some(mut chunk) = self.chunk(id) else { return false };
        if chunk.is_partially_referenced {
            chunk.refs = chunk.refs.saturating_sub(length.into());
            self.put(id, &chunk);
            // A chunk that a pack is still appending to stays until it is sealed.
            if chunk.refs > 0 || chunk.open().is_some() || self.retain_for_snapshots(id, &chunk) {
                return false;
            }
            self.forget(id, &chunk);
            return true;
        }
        chunk.refs -= 1;
        if chunk.refs > 0 {
            self.shared_bytes -= chunk.bytes();
            let sharer = match referrer {
                Owner::File(file) if self.sharers.contains_key(&(id, file)) => Some(file),
                _ => None,
            };
            // If the owner releases the chunk, one of the other files becomes its owner.
            let first_sharer = || {
                self.sharers.range((id, FileId::MIN)..=(id, FileId::MAX)).next().map(|((_, file), _)| *file)
            };
            if let Some(file) = sharer.or_else(first_sharer) {
                if sharer.is_none() {
                    chunk.owner = Owner::File(file);
                }
                if let Some(count) = self.sharers.get_mut(&(id, file)) {
                    *count -= 1;
                    if *count == 0 {
                        self.sharers.remove(&(id, file));
                    }
                }
            }
            self.put(id, &chunk);
            return false;
        }
        self.upload_bytes -= chunk.upload_bytes();
        if self.retain_for_snapshots(id, &chunk) {
            chunk.owner = Owner::File(FileId::NONE);
            self.put(id, &chunk);
            return false;
        }
        self.forget(id, &chunk);
        true
    }

    /// Removes an unreferenced chunk. A shard stays as a dead one, because the rest of its stripe needs its
    /// data.
    fn forget(&mut self, id: ChunkId, chunk: &Chunk) {
        invariant!(chunk.refs == 0, "{id} is removed with {} references", chunk.refs);
        self.dead_bytes -= chunk.dead_bytes();
        self.scratch -= chunk.scratch();
        self.open.remove(&id);
        match chunk.group.zip(chunk.sealed(id)) {
            Some(((group, _), sealed)) => self.put(id, &unowned_shard(sealed, (group, ShardRole::Dead))),
            None => {
                self.chunks.remove(&key(id.0));
            }
        }
    }

    /// Retains an unreferenced chunk as snapshot-only if a snapshot may need it. Returns whether it did.
    fn retain_for_snapshots(&mut self, id: ChunkId, chunk: &Chunk) -> bool {
        if id >= self.snapshot_only.before || chunk.open().is_some() {
            return false;
        }
        self.snapshot_only.chunks.insert(id, self.snapshot_only.now);
        self.snapshot_only.latest = self.snapshot_only.now;
        self.snapshot_only.bytes += chunk.bytes();
        self.snapshot_only.dead_bytes += chunk.dead_bytes();
        true
    }

    /// Clears a chunk's snapshot-only state, because it is referenced again or about to be freed. Returns
    /// whether it was snapshot-only.
    fn clear_snapshot_only(&mut self, id: ChunkId, chunk: &Chunk) -> bool {
        let was_snapshot_only = self.snapshot_only.chunks.remove(&id).is_some();
        if was_snapshot_only {
            self.snapshot_only.bytes = self.snapshot_only.bytes.saturating_sub(chunk.bytes());
            self.snapshot_only.dead_bytes = self.snapshot_only.dead_bytes.saturating_sub(chunk.dead_bytes());
        }
        was_snapshot_only
    }

    /// Frees a snapshot-only chunk that no snapshot needs, provided that it has been unreferenced since
    /// record `since`.
    pub(crate) fn free_snapshot_only(&mut self, id: ChunkId, since: u64) -> bool {
        if self.snapshot_only.chunks.get(&id).is_none_or(|released_at| *released_at > since) {
            return false;
        }
        let Some(chunk) = self.chunk(id) else { return false };
        self.clear_snapshot_only(id, &chunk);
        self.forget(id, &chunk);
        true
    }

    /// Compares the counters with their sums over all entries.
    pub(crate) fn check_counters(&self) -> Result<(), String> {
        let mut sums = [0; 5];
        for (_, chunk) in self.after(None) {
            let sharers = if chunk.is_partially_referenced { 0 } else { chunk.refs.saturating_sub(1) };
            let is_open = chunk.open().is_some();
            let terms = [
                chunk.upload_bytes(),
                chunk.bytes() * sharers,
                chunk.dead_bytes(),
                chunk.scratch(),
                is_open.into(),
            ];
            sums.iter_mut().zip(terms).for_each(|(sum, term)| *sum += term);
        }
        let counters =
            [self.upload_bytes, self.shared_bytes, self.dead_bytes, self.scratch, self.open.len() as u64];
        if counters == sums {
            return Ok(());
        }
        Err(format!(
            "upload, shared and dead bytes, scratch and open chunks are {counters:?}, but sum to {sums:?}"
        ))
    }
}
