//! Follows the chunks that compaction writes cold data into, until they are erasure-coded.
//!
//! A new chunk counts as young, so the class scan would leave it with replicas for `cold_after_ms`, and would never lower one that only snapshots use. The
//! leader knows where its bytes came from, and makes it cold as soon as it is sealed. A new leader does not know, and leaves it to the class scan.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::{ChunkId, FileId};
use crate::master::Master;
use crate::master::catalog::Chunk;
use crate::master::command::{Change, ChunkGoal, MAX_GOALS};
use crate::master::machine::Fx;
use crate::message::{Edit, Identity, Keeping, StorageClass};
use crate::time::{Span, Time};

/// Compaction stops waiting for a chunk this long after its last write.
const ENCODING_TIMEOUT: Span = Span::from_ms(120_000);
/// A shard that was not encoded counts against further steps for this long.
const FAILURE_TTL: Span = Span::from_ms(3_600_000);
/// The record that makes a chunk cold has no effect if the chunk's references change before it is applied. It is repeated this often.
const MAX_PROPOSALS: u8 = 5;
const PROPOSAL_INTERVAL: Span = Span::from_ms(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// Only deleted files and snapshots have bytes in it so far, and these were not cold.
    Undecided,
    /// It has bytes that need replicas.
    Replicated,
    /// It has cold bytes, and is not cold yet.
    Cooling { proposals: u8, next: Time },
    /// It is cold, and has no parity yet, or still has surplus replicas.
    Encoding,
    /// It has this length, and was not encoded in time.
    Failed(u64),
}

#[derive(Clone, Copy, Debug, Hash)]
struct Target {
    pack: FileId,
    /// It was written in a step, as a shard of a new stripe.
    is_shard: bool,
    /// The most replicas that it or its sources had when bytes were moved into it.
    goal: u8,
    written: Time,
    stage: Stage,
}

impl Target {
    fn is_in_progress(&self) -> bool {
        matches!(self.stage, Stage::Cooling { .. } | Stage::Encoding)
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Targets(BTreeMap<ChunkId, Target>);

impl Targets {
    pub(super) fn is_in_progress(&self, chunk: ChunkId) -> bool {
        self.0.get(&chunk).is_some_and(Target::is_in_progress)
    }

    /// Returns the shards that are waiting to be encoded.
    pub(super) fn shards_in_progress(&self) -> impl Iterator<Item = ChunkId> {
        self.0.iter().filter(|(_, it)| it.is_shard && it.is_in_progress()).map(|(chunk, _)| *chunk)
    }

    /// Whether `width` shards of similar length were left unencoded. Fewer only wait for partners; a full set shows that encoding does not work.
    pub(super) fn has_failed_stripe(&self, width: usize) -> bool {
        let failed =
            |target: &Target| if let Stage::Failed(length) = target.stage { Some(length) } else { None };
        let mut lengths: Vec<u64> = self.0.values().filter_map(failed).collect();
        lengths.sort_unstable();
        lengths.windows(width.max(1)).any(|stripe| stripe[0] * 4 >= stripe[stripe.len() - 1] * 3)
    }
}

impl Master {
    /// Notes where edits put cold data. This runs before they are applied, while the chunks that they empty still exist.
    pub(in crate::master) fn note_edits(
        &mut self,
        now: Time,
        identity: &Identity,
        pack: FileId,
        edits: &[Edit],
    ) {
        if !self.catalog.has_classes() || !self.is_ready() {
            return;
        }
        let (at, is_root) = (self.wall.at(now), self.catalog.require_root(identity).is_ok());
        let compaction = &mut self.surveyor.compaction;
        for edit in edits {
            let moved = match edit {
                Edit::Move { file, chunk, .. } if is_root => Some((*file, *chunk)),
                _ if compaction.targets.0.is_empty() => continue,
                _ => None,
            };
            let Some((chunk, offset)) = self.catalog.place_in_pack(pack, edit) else { continue };
            if let Some((_, source)) = moved {
                self.chunks.walk.on_moved_from(source);
                // What lies before the first edit that this leader sees may be of any class.
                let stage = if offset == 0 { Stage::Undecided } else { Stage::Replicated };
                let new =
                    Target { pack, is_shard: compaction.writer.is_some(), goal: 0, written: now, stage };
                compaction.targets.0.entry(chunk).or_insert(new);
            }
            let Some(target) = compaction.targets.0.get_mut(&chunk) else { continue };
            let is_cold = moved.map_or(Some(false), |(file, source)| {
                match self.catalog.requirement(file, source, at) {
                    Some(requirement) => Some(requirement.keeping.class == StorageClass::Cold),
                    // The trash and snapshots allow erasure coding, and keep it.
                    None => {
                        self.catalog.chunk(source).filter(|it| it.class == StorageClass::Cold).map(|_| true)
                    }
                }
            });
            let goals = moved
                .into_iter()
                .flat_map(|(_, source)| [source, chunk])
                .filter_map(|id| self.catalog.chunk(id));
            target.goal = goals.map(|chunk| chunk.goal).fold(target.goal, u8::max);
            target.written = now;
            target.stage = match (is_cold, target.stage) {
                (Some(false), _) => Stage::Replicated,
                (Some(true), Stage::Undecided) => Stage::Cooling { proposals: 0, next: now },
                (_, stage) => stage,
            };
        }
    }

    /// Seals the shards of a step whose extents have all moved.
    pub(super) fn seal_shards(&mut self, now: Time, fx: &mut Fx) {
        for chunk in self.surveyor.compaction.targets.shards_in_progress().collect::<Vec<ChunkId>>() {
            self.want_seal(now, chunk, fx);
        }
    }

    /// Makes sealed targets cold, and forgets those that need nothing more.
    pub(super) fn advance_targets(&mut self, now: Time) {
        let may_propose = self.is_trusted(now) && !self.log.is_full();
        let (mut targets, mut goals) = (core::mem::take(&mut self.surveyor.compaction.targets), Vec::new());
        // The search for stripes also rests while the other shards of a step are still being written.
        let is_step_complete = self.surveyor.compaction.writer.is_none()
            && !targets.0.values().any(|it| it.is_shard && matches!(it.stage, Stage::Cooling { .. }));
        let is_search_over = is_step_complete && self.chunks.coder.round.is_at_rest();
        targets.0.retain(|id, target| {
            let Some(chunk) = self.catalog.chunk(*id).filter(Chunk::is_living) else { return false };
            let Some(stage) = self.next_stage(now, *id, &chunk, target, is_search_over) else { return false };
            target.stage = stage;
            if let Stage::Cooling { proposals, next } = &mut target.stage
                && may_propose
                && chunk.open().is_none()
                && now >= *next
                && goals.len() < MAX_GOALS
            {
                (*proposals, *next) = (*proposals + 1, now + PROPOSAL_INTERVAL);
                let keeping = Keeping { class: StorageClass::Cold, replicas: chunk.goal };
                goals.push(ChunkGoal { chunk: *id, refs: chunk.refs, keeping });
            }
            true
        });
        self.surveyor.compaction.targets = targets;
        if !goals.is_empty() {
            self.propose(now, Change::SetGoals { files: Vec::new(), chunks: goals });
        }
    }

    /// Returns the target's next stage, or `None` if it can be forgotten.
    fn next_stage(
        &self,
        now: Time,
        id: ChunkId,
        chunk: &Chunk,
        target: &Target,
        is_search_over: bool,
    ) -> Option<Stage> {
        let (is_cold, is_late) =
            (chunk.class == StorageClass::Cold, now >= target.written + ENCODING_TIMEOUT);
        let failed = chunk.sealed(id).filter(|_| target.is_shard).map(|sealed| Stage::Failed(sealed.length));
        match target.stage {
            // Later edits of the pack may name its first bytes again, so the decision has to last as long as the pack.
            stage @ (Stage::Undecided | Stage::Replicated) => {
                self.clients.packs.contains_key(&target.pack).then_some(stage)
            }
            Stage::Cooling { .. } if is_cold => target.is_shard.then_some(Stage::Encoding),
            // A file in it has since been given a more demanding class.
            Stage::Cooling { .. } if chunk.class != StorageClass::Standard || chunk.goal > target.goal => {
                Some(Stage::Replicated)
            }
            Stage::Cooling { proposals, next } if is_late || proposals >= MAX_PROPOSALS && now >= next => {
                failed
            }
            stage @ Stage::Cooling { .. } => Some(stage),
            Stage::Encoding if chunk.is_coded() => {
                (self.chunks.locations.index().is_crowded(id) && !is_late).then_some(Stage::Encoding)
            }
            Stage::Encoding if !is_cold => None,
            Stage::Encoding if is_late || is_search_over => failed,
            Stage::Encoding => Some(Stage::Encoding),
            Stage::Failed(_) => failed.filter(|_| !chunk.is_coded() && now < target.written + FAILURE_TTL),
        }
    }
}
