//! Local storage: the volumes, the replicas on them and their journals.
//!
//! Each part of [`Store`] keeps its own fields private. The methods in this folder are the operations that
//! span several parts, such as logging a record or marking a replica as damaged. The store knows nothing
//! about requests, jobs or recovery.

mod damage;
pub(super) mod flush_queue;
mod logging;
pub(super) mod status;
mod streams;
mod write_back;

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::flush_queue::Flusher;
use super::context::Context;
use super::journal::write_back::WriteBack;
use super::journal::{Journal, Journals, Record};
use super::out::Continuation;
use super::replica::changes::Changes;
use super::replica::checksum_cache::ChecksumCache;
use super::replica::locks::Locks;
use super::replica::replicas::Replicas;
use super::replica::sidecar::Sidecar;
use super::replica::tombstones::Tombstones;
use super::replica::{Replica, Stored};
use super::volume::{PerVolume, Volume, Volumes, names, read_payload};
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::id::ChunkId;
use cairn_core_types::invariant;
use cairn_core_types::message::SealedChunk;
use cairn_core_types::payload::{BLOCK_BYTES, MAX_PAYLOAD};

/// The state that all higher components work on.
#[derive(Clone, Debug)]
pub(super) struct Store {
    pub(super) volumes: Volumes,
    pub(super) journals: Journals,
    pub(super) write_back: PerVolume<WriteBack>,
    pub(super) flushers: PerVolume<Flusher>,
    pub(super) replicas: Replicas,
    /// The journal records of duplicate replicas, by volume and chunk, until that journal forgets them.
    pub(super) duplicate_records: BTreeMap<(u16, ChunkId), DuplicateRecords>,
    pub(super) checksum_cache: ChecksumCache,
    pub(super) tombstones: Tombstones,
    pub(super) locks: Locks,
    pub(super) changes: Changes,
}

/// What a volume's journal holds for a duplicate replica.
#[derive(Clone, Debug, Hash)]
pub(super) struct DuplicateRecords {
    pub(super) records: Vec<Record>,
    /// Whether the journal must forget the replica before its files are moved, instead of afterwards.
    pub(super) forgets_first: bool,
    /// Whether the replica stays in place because it may be the only good one.
    pub(super) is_fallback: bool,
    /// Whether its sidecar could not be read, so that its version may exceed that of the preferred replica.
    pub(super) may_be_newer: bool,
    /// Whether it is no longer needed, but could not be queued for its move because its volume hung.
    pub(super) is_deferred: bool,
}

/// The locks repeat the state of the jobs, and the changes matter only to a block report, which hashes them.
impl Hash for Store {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Store {
            volumes,
            journals,
            write_back,
            flushers,
            replicas,
            duplicate_records,
            checksum_cache,
            tombstones,
            locks: _,
            changes: _,
        } = self;
        (volumes, journals, write_back, flushers, replicas, duplicate_records, checksum_cache, tombstones)
            .hash(state);
    }
}

impl Store {
    pub(super) fn new(volumes: u16) -> Store {
        Store {
            volumes: PerVolume::new(volumes, Volume::starting),
            journals: PerVolume::new(volumes, Journal::starting),
            write_back: PerVolume::new(volumes, WriteBack::default),
            flushers: PerVolume::new(volumes, Flusher::default),
            replicas: Replicas::default(),
            duplicate_records: BTreeMap::new(),
            checksum_cache: ChecksumCache::default(),
            tombstones: Tombstones::default(),
            locks: Locks::default(),
            changes: Changes::default(),
        }
    }

    /// Gives a replica a new generation before its files change, which invalidates in-flight disk operations
    /// on it.
    pub(super) fn renew_generation(&mut self, chunk: ChunkId) {
        let generation = self.replicas.next_generation();
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            replica.generation = generation;
        }
        self.changes.touch(chunk);
    }

    /// Registers a sealed replica whose files are in place, and reports it to the master.
    pub(super) fn become_sealed(
        &mut self,
        cx: &mut Context,
        volume: u16,
        sealed: &SealedChunk,
        checksums: Vec<u32>,
        stored: Stored,
    ) {
        let chunk = sealed.chunk;
        invariant!(checksums.len() as u64 == sealed.length.div_ceil(BLOCK_BYTES), "{chunk} lacks checksums");
        invariant!(
            self.replicas.get(&chunk).is_none_or(Replica::is_quiesced),
            "{chunk} is still being written"
        );
        let generation = self.replicas.next_generation();
        self.volumes[volume].add_chunk_dir(chunk);
        self.replicas.remove_open(chunk);
        self.replicas.insert(chunk, Replica::sealed(volume, generation, sealed, stored));
        self.flush_later(cx, chunk);
        self.checksum_cache.put(chunk, checksums);
        self.report_replica_state(cx, chunk);
    }

    /// Returns a replica's block checksums if they are in memory.
    pub(super) fn checksums_of(&mut self, chunk: ChunkId) -> Option<Arc<Vec<u32>>> {
        match &self.replicas.get(&chunk)?.unsealed {
            Some(unsealed) => Some(Arc::new(unsealed.crcs.clone())),
            None => self.checksum_cache.lookup(chunk),
        }
    }

    pub(super) fn read_sidecar(&mut self, cx: &mut Context, chunk: ChunkId, continuation: Continuation) {
        let Some(replica) = self.replicas.require(cx, chunk) else { return };
        let path = names::meta(replica.volume, cx.cluster, chunk);
        cx.out.disk(DiskRequest::Read { path, offset: 0, length: MAX_PAYLOAD }, continuation);
    }

    /// Verifies that a sidecar matches the replica, and caches its block checksums.
    pub(super) fn cache_sidecar_checksums(
        &mut self,
        chunk: ChunkId,
        result: DiskResult,
    ) -> Result<Arc<Vec<u32>>, DiskError> {
        let payload = read_payload(result)?;
        let sidecar = Sidecar::decode(&payload.bytes).map_err(|error| DiskError::Io(error.to_string()))?;
        let is_described = |r: &Replica| sidecar.sealed.chunk == chunk && r.is_described_by(&sidecar);
        if !self.replicas.get(&chunk).is_some_and(is_described) {
            return Err(DiskError::Io("its sidecar belongs to a different chunk or version".into()));
        }
        self.checksum_cache.put(chunk, sidecar.blocks);
        self.checksum_cache.lookup(chunk).ok_or(DiskError::NotFound)
    }
}
