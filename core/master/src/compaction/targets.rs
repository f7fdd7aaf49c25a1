//! Follows the chunks that compaction writes cold data into, until they are erasure-coded.
//!
//! A new chunk counts as young, so the class scan would leave it with replicas for `cold_after_ms`, and would
//! never lower one that only snapshots use. The leader knows where its bytes came from, and makes it cold as
//! soon as it is sealed. A new leader does not know, and leaves it to the class scan.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Compaction;
use crate::class_scan::ClassScan;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::requests::Clients;
use crate::stripes::Stripes;
use cairn_core_catalog::Chunk;
use cairn_core_catalog::command::{Change, MAX_TARGET_CHANGES, TargetChange};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::invariant;
use cairn_core_types::message::{ClassSetting, Edit, StorageClass};
use cairn_core_types::time::{Span, Time};

/// Compaction stops waiting for a chunk this long after its last write.
const ENCODING_TIMEOUT: Span = Span::from_ms(120_000);
/// A shard that was not encoded counts against further steps for this long.
const FAILURE_TTL: Span = Span::from_ms(3_600_000);
/// The record that makes a chunk cold has no effect if the chunk's references change before it is applied. It
/// is repeated this often.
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
        self.0
            .iter()
            .filter(|(_, target)| target.is_shard && target.is_in_progress())
            .map(|(chunk, _)| *chunk)
    }

    /// Whether `width` shards of similar length were left unencoded. Fewer only wait for partners; a full set
    /// shows that encoding does not work.
    pub(super) fn has_failed_stripe(&self, width: usize) -> bool {
        let failed =
            |target: &Target| if let Stage::Failed(length) = target.stage { Some(length) } else { None };
        let mut lengths: Vec<u64> = self.0.values().filter_map(failed).collect();
        lengths.sort_unstable();
        lengths.windows(width.max(1)).any(|stripe| stripe[0] * 4 >= stripe[stripe.len() - 1] * 3)
    }
}

/// What following the targets uses of the rest of the master.
pub(crate) struct TargetEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) cluster: &'a Cluster,
    pub(crate) clients: &'a Clients,
    pub(crate) stripes: &'a mut Stripes,
    pub(crate) out: &'a mut Outbox,
}

impl Compaction {
    /// Notes where edits put cold data. This runs before they are applied, while the chunks that they empty
    /// still exist.
    pub(crate) fn record_cold_edits(&mut self, cx: &Context, scan: &mut ClassScan, change: &Change) {
        let Change::Edit { identity, pack, edits, .. } = change else { return };
        let pack = *pack;
        if !cx.catalog.has_classes() || !cx.is_ready() {
            return;
        }
        let at = cx.wall.at(cx.now);
        let is_root = cx.catalog.require_root(identity).is_ok();
        for edit in edits {
            let moved = match edit {
                Edit::Move { file, chunk, .. } if is_root => Some((*file, *chunk)),
                _ if self.targets.0.is_empty() => continue,
                _ => None,
            };
            let Some((chunk, offset)) = cx.catalog.location_in_pack(pack, edit) else { continue };
            if let Some((_, source)) = moved {
                scan.on_moved_from(source);
                // Data before the first edit that this leader sees may be of any class.
                let stage = if offset == 0 { Stage::Undecided } else { Stage::Replicated };
                let new = Target { pack, is_shard: self.writer.is_some(), goal: 0, written: cx.now, stage };
                self.targets.0.entry(chunk).or_insert(new);
            }
            let Some(target) = self.targets.0.get_mut(&chunk) else { continue };
            let is_cold = moved.map_or(Some(false), |(file, source)| {
                match cx.catalog.requirement(file, source, at) {
                    Some(requirement) => Some(requirement.keeping.class == StorageClass::Cold),
                    // The trash and snapshots allow erasure coding, and keep it.
                    None if cx
                        .catalog
                        .chunk(source)
                        .is_some_and(|source| source.class == StorageClass::Cold) =>
                    {
                        Some(true)
                    }
                    None => None,
                }
            });
            let goals = moved
                .into_iter()
                .flat_map(|(_, source)| [source, chunk])
                .filter_map(|id| cx.catalog.chunk(id));
            target.goal = goals.map(|chunk| chunk.goal).fold(target.goal, u8::max);
            target.written = cx.now;
            target.stage = match (is_cold, target.stage) {
                (Some(false), _) => Stage::Replicated,
                (Some(true), Stage::Undecided) => Stage::Cooling { proposals: 0, next: cx.now },
                (_, stage) => stage,
            };
        }
    }

    /// Seals the shards of a step whose extents have all moved.
    pub(super) fn seal_shards(&self, out: &mut Outbox) {
        for chunk in self.targets.shards_in_progress().collect::<Vec<ChunkId>>() {
            out.request_seal(chunk);
        }
    }

    /// Makes sealed targets cold, and forgets those that need nothing more.
    pub(crate) fn advance_targets(&mut self, env: &mut TargetEnv<'_>, is_trusted: bool) {
        let cx = env.cx;
        let may_propose = is_trusted && !cx.log.is_full();
        let mut targets = core::mem::take(&mut self.targets);
        let mut goals = Vec::new();
        // The search for stripes also rests while the other shards of a step are still being written.
        let is_step_complete = self.writer.is_none()
            && !targets
                .0
                .values()
                .any(|target| target.is_shard && matches!(target.stage, Stage::Cooling { .. }));
        let is_search_over = is_step_complete && env.stripes.is_idle();
        targets.0.retain(|id, target| {
            let Some(chunk) = cx.catalog.chunk(*id).filter(Chunk::is_live_data) else { return false };
            let Some(stage) = next_stage(env, *id, &chunk, target, is_search_over) else {
                return false;
            };
            target.stage = stage;
            if let Stage::Cooling { proposals, next } = &mut target.stage
                && may_propose
                && chunk.open().is_none()
                && cx.now >= *next
                && goals.len() < MAX_TARGET_CHANGES
            {
                // Making any other chunk cold would take away replicas or a medium that a file requires.
                invariant!(
                    chunk.class == StorageClass::Standard && chunk.goal <= target.goal,
                    "{id} must not become cold: {chunk:?}"
                );
                *proposals += 1;
                *next = cx.now + PROPOSAL_INTERVAL;
                let keeping = ClassSetting { class: StorageClass::Cold, replicas: chunk.goal };
                goals.push(TargetChange { chunk: *id, refs: chunk.refs, keeping });
            }
            true
        });
        env.stripes.set_reserved_chunks(targets.shards_in_progress().collect());
        self.targets = targets;
        if !goals.is_empty() {
            env.out.propose(Change::SetTargets { files: Vec::new(), chunks: goals });
        }
    }
}

/// Returns the target's next stage, or `None` if it can be forgotten.
fn next_stage(
    env: &TargetEnv<'_>,
    id: ChunkId,
    chunk: &Chunk,
    target: &Target,
    is_search_over: bool,
) -> Option<Stage> {
    let TargetEnv { cx, cluster, clients, .. } = env;
    let is_cold = chunk.class == StorageClass::Cold;
    let is_late = cx.now >= target.written + ENCODING_TIMEOUT;
    let failed = match chunk.sealed(id) {
        Some(sealed) if target.is_shard => Some(Stage::Failed(sealed.length)),
        _ => None,
    };
    match target.stage {
        // Later edits of the pack may name its first bytes again, so the decision has to last as long as the
        // pack.
        stage @ (Stage::Undecided | Stage::Replicated) => {
            clients.packs().contains_key(&target.pack).then_some(stage)
        }
        Stage::Cooling { .. } if is_cold => target.is_shard.then_some(Stage::Encoding),
        // A file in it has since been given a more demanding class.
        Stage::Cooling { .. } if chunk.class != StorageClass::Standard || chunk.goal > target.goal => {
            Some(Stage::Replicated)
        }
        Stage::Cooling { proposals, next } if is_late || proposals >= MAX_PROPOSALS && cx.now >= next => {
            failed
        }
        stage @ Stage::Cooling { .. } => Some(stage),
        Stage::Encoding if chunk.is_encoded() => {
            (cluster.locations.index().is_over_replicated(id) && !is_late).then_some(Stage::Encoding)
        }
        Stage::Encoding if !is_cold => None,
        Stage::Encoding if is_late || is_search_over => failed,
        Stage::Encoding => Some(Stage::Encoding),
        Stage::Failed(_) if chunk.is_encoded() || cx.now >= target.written + FAILURE_TTL => None,
        Stage::Failed(_) => failed,
    }
}
