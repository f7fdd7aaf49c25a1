//! Erasure-coded stripes: k sealed data chunks and m parity chunks, any k of which can reconstruct the others
//! (`docs/internals/erasure-coding.md`).
//!
//! A stripe is identified by the id of its first parity chunk, and the other parity chunks have the following
//! ids. Each shard has a row in the chunk table that names its stripe. A stripe cannot end while a data chunk
//! depends on it for redundancy.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use super::chunks::{Chunk, ChunkState, Owner};
use crate::apply::Plan;
use crate::reclaim::Disposal;
use crate::tree::Tree;
use crate::tree::number::{key, put_each, take, take_key};
use crate::{Catalog, Event};
use cairn_core_types::erasure::Code;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ChunkVersion, FileId};
use cairn_core_types::invariant;
use cairn_core_types::message::{SealedChunk, StorageClass};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

/// A parity chunk has the version of a chunk that was sealed once.
const PARITY_VERSION: ChunkVersion = ChunkVersion(2);

/// The role of a chunk in its stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ShardRole {
    /// A data chunk. It has one replica as long as its class is `cold`.
    Data,
    /// A data chunk that is being replicated again, whatever its class.
    Leaving,
    /// An unreferenced data chunk that only the other shards need.
    Dead,
    Parity,
}

impl ShardRole {
    /// All roles, in the order of their row encodings, which start at 1.
    pub(super) const ALL: [ShardRole; 4] =
        [ShardRole::Data, ShardRole::Leaving, ShardRole::Dead, ShardRole::Parity];

    /// Whether files or snapshots may refer to a chunk in this role.
    pub fn is_live_data(self) -> bool {
        matches!(self, ShardRole::Data | ShardRole::Leaving)
    }
}

/// An erasure-coded stripe.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stripe {
    /// The data chunks, in shard order.
    pub data: Vec<ChunkId>,
    /// The number of parity chunks.
    pub parity: u8,
    /// When a data chunk first became dead.
    pub dead_since: Option<UnixMs>,
}

impl Stripe {
    /// Returns the stripe's erasure code.
    pub fn code(&self) -> Code {
        Code { data: self.data.len() as u8, parity: self.parity }
    }

    /// Iterates over all shards, data first. `stripe_id` is the stripe's id.
    pub fn members(&self, stripe_id: ChunkId) -> impl Iterator<Item = ChunkId> {
        self.data.iter().copied().chain(self.parity_chunks(stripe_id))
    }

    fn parity_chunks(&self, stripe_id: ChunkId) -> impl Iterator<Item = ChunkId> + use<> {
        (stripe_id.0..stripe_id.0 + u64::from(self.parity)).map(ChunkId)
    }

    fn row(&self) -> Vec<u8> {
        let mut row = Vec::new();
        put_each(&mut row, [self.parity.into(), self.dead_since.map_or(0, |at| at.0 + 1)]);
        put_each(&mut row, self.data.iter().map(|chunk| chunk.0));
        row
    }

    fn of_row(mut row: &[u8]) -> Option<Stripe> {
        let parity = take(&mut row)? as u8;
        let dead_since = take(&mut row)?.checked_sub(1).map(UnixMs);
        Some(Stripe {
            data: core::iter::from_fn(|| take(&mut row).map(ChunkId)).collect(),
            parity,
            dead_since,
        })
    }
}

/// The disk space that all stripes use and save.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StripeBytes {
    /// The total length of the data chunks that have one replica.
    pub encoded: u64,
    /// The space that their other replicas would take.
    pub saved: u64,
    /// The total length of the parity chunks.
    pub parity: u64,
    /// The total length of the dead shards.
    pub dead: u64,
}

impl StripeBytes {
    /// Adds or subtracts a chunk's contribution, using the operation `operation`.
    pub(super) fn count(&mut self, chunk: &Chunk, operation: fn(u64, u64) -> u64) {
        let (Some((_, role)), ChunkState::Sealed { length, .. }) = (chunk.group, &chunk.state) else {
            return;
        };
        match role {
            ShardRole::Dead => self.dead = operation(self.dead, *length),
            ShardRole::Parity => self.parity = operation(self.parity, *length),
            _ if chunk.is_encoded() => {
                self.encoded = operation(self.encoded, *length);
                self.saved = operation(self.saved, chunk.bytes().saturating_sub(*length));
            }
            _ => {}
        }
    }
}

/// The table of stripes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stripes {
    #[serde(skip)]
    pub(crate) rows: Tree,
    /// Stripes whose parity is still being computed. Nothing depends on them yet.
    begun: BTreeMap<ChunkId, Stripe>,
    /// The number of sealed stripes for each code.
    codes: BTreeMap<Code, u64>,
    pub(super) bytes: StripeBytes,
}

/// Skips an empty table, so that logs without stripes keep their digests.
impl Hash for Stripes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if !self.rows.is_empty() || !self.begun.is_empty() {
            (&self.rows, &self.begun, &self.codes, self.bytes).hash(state);
        }
    }
}

/// Returns the chunk table entry for a shard that no file refers to.
pub(super) fn unowned_shard(sealed: SealedChunk, group: (ChunkId, ShardRole)) -> Chunk {
    Chunk {
        state: ChunkState::Sealed { length: sealed.length, crc: sealed.crc },
        owner: Owner::File(FileId::NONE),
        version: sealed.version,
        refs: 0,
        goal: 1,
        is_partially_referenced: false,
        class: StorageClass::Cold,
        group: Some(group),
        referenced_end: None,
    }
}

/// Returns the identity of a stripe's parity chunk number `index`, without its checksum, and the chunk's
/// trailer.
pub fn parity_of(stripe_id: ChunkId, code: Code, index: u8, data: &[SealedChunk]) -> (SealedChunk, Vec<u8>) {
    let trailer = code.trailer(stripe_id, index, data);
    let length = data.iter().map(|chunk| chunk.length).max().unwrap_or(0) + trailer.len() as u64;
    (
        SealedChunk {
            chunk: ChunkId(stripe_id.0 + u64::from(index)),
            version: PARITY_VERSION,
            length,
            crc: 0,
        },
        trailer,
    )
}

fn changed_error(chunk: ChunkId) -> MasterError {
    MasterError::Changed(format!("{chunk}"))
}

impl Catalog {
    /// Returns a sealed stripe.
    pub fn group(&self, stripe_id: ChunkId) -> Option<Stripe> {
        Stripe::of_row(self.chunks.stripes.rows.get(&key(stripe_id.0))?)
    }

    /// Iterates over the ids of the sealed stripes after `after`, in order.
    pub fn stripes_after(&self, after: ChunkId) -> impl Iterator<Item = ChunkId> + '_ {
        let mut rows = self.chunks.stripes.rows.from(&key(after.0 + 1));
        core::iter::from_fn(move || take_key(&mut rows.next()?.0).map(ChunkId))
    }

    /// Returns the stripes that were begun and are not yet sealed.
    pub fn pending_stripes(&self) -> &BTreeMap<ChunkId, Stripe> {
        &self.chunks.stripes.begun
    }

    /// Returns the number of sealed stripes for each code.
    pub fn stripe_codes(&self) -> &BTreeMap<Code, u64> {
        &self.chunks.stripes.codes
    }

    /// Returns the disk space that stripes use and save.
    pub fn stripe_bytes(&self) -> StripeBytes {
        self.chunks.stripes.bytes
    }

    /// Whether `chunk` is parity that is still being computed. It has no row yet, but its replica is not an
    /// orphan.
    pub fn is_pending_parity(&self, chunk: ChunkId) -> bool {
        let before = self.pending_stripes().range(..=chunk).next_back();
        before.is_some_and(|(stripe_id, stripe)| chunk.0 - stripe_id.0 < u64::from(stripe.parity))
    }

    /// Returns a file's length and how many of its bytes are erasure-coded.
    pub fn encoded_share(&self, id: FileId) -> (u64, u64) {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(|node| node.file()) else { return (0, 0) };
        if !self.has_cold() {
            return (file.length, 0);
        }
        let extents = self.namespace.extents.from(id, file, 0).map(|(.., extent)| extent);
        let encoded =
            extents.filter(|extent| self.chunk(extent.chunk).is_some_and(|chunk| chunk.is_encoded()));
        (file.length, encoded.map(|extent| extent.span).sum())
    }

    /// Returns a sealed chunk that files or snapshots may refer to.
    fn live_sealed_chunk(&self, id: ChunkId) -> Result<Chunk, MasterError> {
        let is_live = |chunk: &Chunk| chunk.open().is_none() && chunk.is_live_data();
        self.chunk(id).filter(is_live).ok_or_else(|| changed_error(id))
    }

    pub(crate) fn prepare_begin_stripe<'a>(
        &self,
        data: &[ChunkId],
        parity: u8,
    ) -> Result<Plan<'a>, MasterError> {
        let stripe = Stripe { data: data.to_vec(), parity, dead_since: None };
        if !stripe.code().is_valid()
            || data.iter().collect::<BTreeSet<_>>().len() != usize::from(stripe.code().data)
        {
            return Err(MasterError::InvalidArgument(format!(
                "these chunks cannot form a {} stripe",
                stripe.code()
            )));
        }
        data.iter().try_for_each(|chunk| self.live_sealed_chunk(*chunk).map(drop))?;
        Ok(Plan::BeginStripe(stripe))
    }

    pub(crate) fn commit_begin_stripe(&mut self, stripe: Stripe) {
        let stripe_id = self.chunks.allocate_ids(stripe.parity.into());
        self.chunks.stripes.begun.insert(stripe_id, stripe);
    }

    pub(crate) fn prepare_seal_stripe<'a>(
        &self,
        stripe_id: ChunkId,
        crcs: &'a [u32],
    ) -> Result<Plan<'a>, MasterError> {
        let begun =
            self.pending_stripes().get(&stripe_id).filter(|stripe| crcs.len() == usize::from(stripe.parity));
        let stripe = begun.ok_or_else(|| changed_error(stripe_id))?;
        for chunk in &stripe.data {
            let entry = self.live_sealed_chunk(*chunk)?;
            if entry.class == StorageClass::Scratch {
                return Err(changed_error(*chunk));
            }
            if let Some((old, _)) = entry.group {
                self.check_unneeded(old, &stripe.data)?;
            }
        }
        Ok(Plan::SealStripe(stripe_id, crcs))
    }

    /// Checks that a stripe may end: no chunk outside `replacement_data` relies on it for redundancy.
    fn check_unneeded(&self, stripe_id: ChunkId, replacement_data: &[ChunkId]) -> Result<(), MasterError> {
        let stripe = self.group(stripe_id).ok_or_else(|| changed_error(stripe_id))?;
        let depends = |id: &ChunkId| {
            !replacement_data.contains(id) && self.chunk(*id).is_some_and(|chunk| chunk.is_encoded())
        };
        stripe.data.into_iter().find(depends).map_or(Ok(()), |chunk| Err(changed_error(chunk)))
    }

    pub(crate) fn commit_seal_stripe(&mut self, stripe_id: ChunkId, crcs: &[u32], events: &mut Vec<Event>) {
        invariant!(self.pending_stripes().contains_key(&stripe_id), "the stripe {stripe_id} was not begun");
        let Some(stripe) = self.chunks.stripes.begun.remove(&stripe_id) else { return };
        for chunk in &stripe.data {
            if let Some((old, _)) = self.chunk(*chunk).and_then(|chunk| chunk.group) {
                self.end_stripe(old, Disposal::AfterQuarantine, events);
            }
            self.chunks.set_stripe(*chunk, Some((stripe_id, ShardRole::Data)));
        }
        let data: Vec<SealedChunk> = stripe.data.iter().filter_map(|chunk| self.sealed(*chunk)).collect();
        invariant!(data.len() == stripe.data.len(), "the stripe {stripe_id} lacks a sealed data chunk");
        for (index, crc) in (0..).zip(crcs) {
            let sealed = SealedChunk { crc: *crc, ..parity_of(stripe_id, stripe.code(), index, &data).0 };
            self.chunks.put(sealed.chunk, &unowned_shard(sealed, (stripe_id, ShardRole::Parity)));
        }
        self.chunks.stripes.rows.insert(&key(stripe_id.0), &stripe.row());
        *self.chunks.stripes.codes.entry(stripe.code()).or_default() += 1;
        events.push(Event::TargetsChanged(stripe.members(stripe_id).collect()));
    }

    pub(crate) fn prepare_end_stripe<'a>(&self, stripe_id: ChunkId) -> Result<Plan<'a>, MasterError> {
        if !self.pending_stripes().contains_key(&stripe_id) {
            self.check_unneeded(stripe_id, &[])?;
        }
        Ok(Plan::EndStripe(stripe_id))
    }

    /// Ends a stripe. Its parity and dead shards leave the chunk table, and its other shards become ordinary
    /// chunks.
    pub(crate) fn end_stripe(&mut self, stripe_id: ChunkId, disposal: Disposal, events: &mut Vec<Event>) {
        if let Some(begun) = self.chunks.stripes.begun.remove(&stripe_id) {
            return events.push(Event::ChunksRemoved {
                chunks: begun.parity_chunks(stripe_id).collect(),
                at_once: disposal == Disposal::AtOnce,
            });
        }
        let Some(stripe) = self.group(stripe_id) else { return };
        let (live, chunks): (Vec<ChunkId>, Vec<ChunkId>) =
            stripe.members(stripe_id).partition(|shard| self.live_sealed_chunk(*shard).is_ok());
        stripe.members(stripe_id).for_each(|shard| self.chunks.set_stripe(shard, None));
        let stripes = &mut self.chunks.stripes;
        stripes.rows.remove(&key(stripe_id.0));
        stripes.codes.entry(stripe.code()).and_modify(|count| *count -= 1);
        stripes.codes.retain(|_, count| *count > 0);
        events.extend([
            Event::TargetsChanged(live),
            Event::ChunksRemoved { chunks, at_once: disposal == Disposal::AtOnce },
            Event::StripeEnded(stripe_id),
        ]);
    }

    /// Abandons the stripes that an earlier leader began. After a backup was accepted, the longer log may
    /// have sealed some of them, and this log must not delete their parity.
    pub(crate) fn abandon_pending_stripes(&mut self, events: &mut Vec<Event>) {
        for (stripe_id, stripe) in core::mem::take(&mut self.chunks.stripes.begun) {
            stripe.parity_chunks(stripe_id).for_each(|chunk| self.record_release(chunk));
            stripe.parity_chunks(stripe_id).for_each(|chunk| self.chunks.disown(chunk));
            let chunks = stripe.parity_chunks(stripe_id).filter(|chunk| self.has_allocated(*chunk)).collect();
            events.push(Event::ChunksRemoved { chunks, at_once: false });
        }
    }

    pub(crate) fn commit_dissolve_stripe(&mut self, stripe_id: ChunkId, events: &mut Vec<Event>) {
        let Some(mut stripe) = self.group(stripe_id) else { return };
        stripe.data.retain(|chunk| self.live_sealed_chunk(*chunk).is_ok());
        stripe
            .data
            .iter()
            .for_each(|chunk| self.chunks.set_stripe(*chunk, Some((stripe_id, ShardRole::Leaving))));
        events.push(Event::TargetsChanged(stripe.data));
    }

    /// Handles chunks that have lost their last reference. A shard stays as long as its stripe has a live
    /// data chunk.
    pub(crate) fn retire_chunks(
        &mut self,
        mut chunks: Vec<ChunkId>,
        disposal: Disposal,
        events: &mut Vec<Event>,
    ) {
        let stripe_of = |chunk: &ChunkId| Some(self.chunk(*chunk)?.group?.0);
        let stripe_ids: BTreeSet<ChunkId> = chunks.iter().filter_map(stripe_of).collect();
        let dead: Vec<ChunkId> = chunks.extract_if(.., |chunk| stripe_of(chunk).is_some()).collect();
        if !chunks.is_empty() {
            events.push(Event::ChunksRemoved { chunks, at_once: disposal == Disposal::AtOnce });
        }
        if !dead.is_empty() {
            events.push(Event::TargetsChanged(dead));
        }
        for stripe_id in stripe_ids {
            let Some(mut stripe) = self.group(stripe_id) else { continue };
            if stripe.data.iter().any(|chunk| self.live_sealed_chunk(*chunk).is_ok()) {
                reached!("catalog.stripe_outlives_a_member");
                stripe.dead_since.get_or_insert(self.latest);
                self.chunks.stripes.rows.insert(&key(stripe_id.0), &stripe.row());
            } else {
                self.end_stripe(stripe_id, disposal, events);
            }
        }
    }
}
