//! Plans a compaction: which extents move, into which packs, and in which order. The plan depends on its
//! arguments alone.
//!
//! Extents that overlap in a chunk (copies, snapshots) form a *run*, and move together so that they stay
//! shared. A run goes into a pack of the highest storage class that its files have. Cold runs are laid out as
//! whole stripes: each *step* fills k packs evenly, so its k chunks can be encoded at once.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use cairn_core_catalog::{Requirement, target_if_in_snapshot};
use cairn_core_types::erasure::Code;
use cairn_core_types::id::ChunkId;
use cairn_core_types::invariant;
use cairn_core_types::message::{ClassSetting, LivePart, PackKey, StorageClass};

/// If other classes take less than this fraction of a mixed chunk, only they move. Otherwise the chunk is
/// emptied, since too much of it would be dead.
const MINORITY_ONE_IN: u64 = 10;
/// A shard may end this fraction of its length early or late, which saves cutting an extent. Shards of a
/// stripe may differ by a quarter.
const TOLERANCE_ONE_IN: u64 = 16;
/// The data of a step is at most this fraction of the free space. With replicas and parity it takes about
/// four times as much for a moment.
const FREE_ONE_IN: u64 = 12;

/// A chunk that may be compacted.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) length: u64,
    pub(super) keeping: ClassSetting,
    /// It is to be emptied because of its dead bytes. Otherwise it was chosen only because it is mixed.
    pub(super) is_sparse: bool,
    /// Its stripe, if it is erasure-coded.
    pub(super) stripe: Option<Stripe>,
    /// In the order of their offsets in the chunk, the longest first. Deleted files and snapshots have no
    /// requirement.
    pub(super) extents: Vec<(LivePart, Option<Requirement>)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Stripe {
    pub(super) stripe_id: ChunkId,
    pub(super) live_shards: usize,
    /// The bytes that are freed with the last live shard: parity and dead shards.
    pub(super) other_bytes: u64,
}

/// The state of the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The code of new stripes; `None` if nothing can be encoded now.
    pub(super) code: Option<Code>,
    pub(super) cold_least_bytes: u64,
    pub(super) chunk_bytes: u64,
    pub(super) free_bytes: u64,
    pub(super) is_nearly_full: bool,
    /// Numbers the new stripes, so that each step gets packs of its own.
    pub(super) first_stripe: u64,
}

/// The extents of one new stripe, and those of other classes from the same source chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Step {
    /// The index after its last extent.
    pub(crate) end: usize,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) parts: Vec<LivePart>,
    /// The number of leading extents that belong to no step, and can move at once.
    pub(crate) unpaced: usize,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug)]
struct Run {
    from: u32,
    to: u32,
    parts: Vec<LivePart>,
    requirement: Requirement,
    /// Whether only deleted files and snapshots refer to it.
    is_held_only: bool,
}

impl Run {
    fn bytes(&self) -> u64 {
        (self.to - self.from).into()
    }

    fn is_cold(&self) -> bool {
        self.requirement.keeping.class == StorageClass::Cold
    }

    /// An extent of a snapshot moves only as a whole.
    fn can_be_cut(&self) -> bool {
        self.parts.iter().all(|part| part.place.file.of_present() == part.place.file)
    }

    /// Removes the first `bytes`, and returns them.
    fn cut(&mut self, bytes: u32) -> Run {
        invariant!(
            self.can_be_cut() && (1..self.bytes()).contains(&u64::from(bytes)),
            "{self:?} cannot be cut after {bytes} bytes"
        );
        let from = self.from;
        let at = from + bytes;
        let heads = self.parts.iter().filter(|part| part.at < at);
        let parts = heads.map(|part| LivePart { length: part.length.min(at - part.at), ..*part }).collect();
        self.parts.retain(|part| part.at + part.length > at);
        for part in &mut self.parts {
            let skipped = at.saturating_sub(part.at);
            part.place.offset += u64::from(skipped);
            part.at += skipped;
            part.length -= skipped;
        }
        self.parts.sort_by_key(|part| (part.at, Reverse(part.length)));
        self.from = at;
        Run { from, to: at, parts, requirement: self.requirement, is_held_only: self.is_held_only }
    }
}

impl Source {
    fn runs(&self) -> Vec<Run> {
        let mut runs = Vec::new();
        let mut rest = &self.extents[..];
        while let Some((first, _)) = rest.first() {
            let mut to = first.at + first.length;
            let overlaps = |(part, _): &&(LivePart, _)| {
                let overlaps = part.at < to;
                to = if overlaps { to.max(part.at + part.length) } else { to };
                overlaps
            };
            let (extents, later) = rest.split_at(rest.iter().take_while(overlaps).count().max(1));
            rest = later;
            let highest = extents
                .iter()
                .filter_map(|(_, requirement)| *requirement)
                .max_by_key(|requirement| (requirement.storage(), requirement.key));
            let is_held = extents.iter().any(|(_, requirement)| requirement.is_none());
            let keeping = match highest {
                Some(file) if is_held => target_if_in_snapshot(file.keeping, self.keeping),
                Some(file) => file.keeping,
                None => self.keeping,
            };
            let requirement = highest
                .filter(|file| file.keeping == keeping)
                .unwrap_or(Requirement { keeping, key: PackKey::of_class(keeping, 0) });
            let parts = extents.iter().map(|(part, _)| *part).collect();
            runs.push(Run { from: first.at, to, parts, requirement, is_held_only: highest.is_none() });
        }
        runs
    }

    /// The runs that leave the chunk.
    fn runs_to_move(&self) -> Vec<Run> {
        let mut runs = self.runs();
        if self.is_sparse {
            return runs;
        }
        let mut classes: BTreeMap<_, u64> = BTreeMap::new();
        for run in runs.iter().filter(|run| !run.is_held_only) {
            *classes.entry(run.requirement.storage()).or_default() += run.bytes();
        }
        let majority = classes.iter().max_by_key(|(_, bytes)| **bytes);
        let Some((majority, bytes)) = majority else { return Vec::new() };
        if (classes.values().sum::<u64>() - bytes) * MINORITY_ONE_IN < self.length {
            runs.retain(|run| !run.is_held_only && run.requirement.storage() != *majority);
        }
        runs
    }
}

/// A source and the runs that leave it.
struct Moves<'a> {
    source: &'a Source,
    runs: Vec<Run>,
}

impl Moves<'_> {
    fn cold_bytes(&self) -> u64 {
        self.runs.iter().filter(|run| run.is_cold()).map(Run::bytes).sum()
    }
}

/// What compacting the selected shards of one stripe would free and write.
#[derive(Default)]
struct StripeBalance {
    shards: usize,
    freed_bytes: u64,
    written_bytes: u64,
}

/// The new stripes that the cold data of a plan fills.
struct StripeLayout {
    cold_bytes: u64,
    data_shards: u64,
    stripes: u64,
    first_stripe: u64,
}

/// Leaves out the stripes whose compaction would write more than it frees.
fn retain_profitable(moves: &mut Vec<Moves<'_>>, code: Code) {
    let mut balances: BTreeMap<ChunkId, StripeBalance> = BTreeMap::new();
    for shard in moves.iter() {
        let Some(stripe) = shard.source.stripe else { continue };
        let balance = balances.entry(stripe.stripe_id).or_default();
        balance.shards += 1;
        balance.freed_bytes += shard.source.length;
        if balance.shards == stripe.live_shards {
            balance.freed_bytes += stripe.other_bytes;
        }
        balance.written_bytes += shard.cold_bytes() * code.width() as u64 / u64::from(code.data);
    }
    let is_loss = |stripe: Stripe| {
        balances.get(&stripe.stripe_id).is_some_and(|balance| balance.written_bytes > balance.freed_bytes)
    };
    moves.retain(|shard| !shard.source.stripe.is_some_and(is_loss));
}

/// The number of stripes of `code` that `bytes` of cold data are to fill; `None` if their shards would be too
/// short to be encoded.
fn stripe_count(bytes: u64, code: Code, limits: &Limits) -> Option<u64> {
    let width = u64::from(code.data);
    // Each end of a shard may deviate by the tolerance.
    let shortest = limits.cold_least_bytes.div_ceil(TOLERANCE_ONE_IN - 2).max(1) * TOLERANCE_ONE_IN;
    let longest = limits.chunk_bytes / TOLERANCE_ONE_IN * (TOLERANCE_ONE_IN - 2);
    if shortest > longest || bytes < shortest * width {
        return None;
    }
    let shard = (limits.free_bytes / FREE_ONE_IN / width).clamp(shortest, longest);
    Some(bytes.div_ceil(shard * width).min(bytes / (shortest * width)))
}

pub(super) fn plan(sources: &[Source], limits: &Limits) -> Plan {
    let mut moves: Vec<Moves<'_>> =
        sources.iter().map(|source| Moves { source, runs: source.runs_to_move() }).collect();
    if limits.is_nearly_full
        && let Some(code) = limits.code
    {
        retain_profitable(&mut moves, code);
    }
    let cold: u64 = moves.iter().map(Moves::cold_bytes).sum();
    let layout = limits.code.and_then(|code| Some((code, stripe_count(cold, code, limits)?)));
    if layout.is_none() {
        // Data that moves now stays replicated. Erasure-coded data gives up its parity only where that takes
        // no more space.
        moves.retain(|moved| {
            let source = moved.source;
            source.stripe.is_none()
                || moved.cold_bytes() * u64::from(source.keeping.replicas) <= source.length
        });
    }
    let (paced, unpaced): (Vec<_>, Vec<_>) =
        moves.into_iter().partition(|moved| layout.is_some() && moved.cold_bytes() > 0);
    let mut plan = Plan::default();
    for run in unpaced.into_iter().flat_map(|moved| moved.runs) {
        plan.add(&run, None);
    }
    plan.unpaced = plan.parts.len();
    if let Some((code, stripes)) = layout {
        // A stripe frees its parity only with its last shard, so its shards are emptied one after the other.
        let mut first: BTreeMap<ChunkId, usize> = BTreeMap::new();
        let mut order: Vec<(usize, Vec<Run>)> = Vec::new();
        for (index, Moves { source, runs }) in paced.into_iter().enumerate() {
            order.push((
                source.stripe.map_or(index, |stripe| *first.entry(stripe.stripe_id).or_insert(index)),
                runs,
            ));
        }
        order.sort_by_key(|(index, _)| *index);
        let runs: Vec<Run> = order.into_iter().flat_map(|(_, runs)| runs).collect();
        plan.add_stripes(
            runs,
            StripeLayout {
                cold_bytes: cold,
                data_shards: code.data.into(),
                stripes,
                first_stripe: limits.first_stripe,
            },
        );
    }
    invariant!(
        plan.steps.last().map_or(plan.unpaced, |step| step.end) == plan.parts.len(),
        "the plan has extents that no step releases"
    );
    plan
}

impl Plan {
    /// Adds a run for a pack of its class, or for a shard, which has one number of replicas for all files.
    fn add(&mut self, run: &Run, shard: Option<(PackKey, u8)>) {
        let key = if run.is_cold() { PackKey::DUE_FOR_ENCODING } else { run.requirement.key };
        self.parts.extend(run.parts.iter().map(|part| {
            let (pack_key, replication) = shard.unwrap_or((key, part.replication));
            LivePart { pack_key, replication, ..*part }
        }));
    }

    /// Spreads the cold runs evenly over the data shards.
    fn add_stripes(&mut self, runs: Vec<Run>, layout: StripeLayout) {
        let StripeLayout { cold_bytes, data_shards, stripes, first_stripe } = layout;
        let cold_extents = runs.iter().filter(|run| run.is_cold()).flat_map(|run| &run.parts);
        let replication = cold_extents.map(|part| part.replication).max().unwrap_or(0);
        let shards = data_shards * stripes;
        let tolerance = cold_bytes / shards / TOLERANCE_ONE_IN;
        let mut shard = 0;
        let mut placed = 0;
        let mut step_bytes = 0;
        for mut run in runs {
            if !run.is_cold() {
                step_bytes += run.bytes();
                self.add(&run, None);
                continue;
            }
            loop {
                let pack = Some((
                    PackKey::of_shard(first_stripe + shard / data_shards, (shard % data_shards) as u8),
                    replication,
                ));
                let end = (u128::from(cold_bytes) * u128::from(shard + 1) / u128::from(shards)) as u64;
                let room = end.saturating_sub(placed);
                let fits =
                    placed + run.bytes() <= end + tolerance || !run.can_be_cut() && run.bytes() <= 2 * room;
                if fits || shard + 1 == shards {
                    placed += run.bytes();
                    step_bytes += run.bytes();
                    self.add(&run, pack);
                    break;
                }
                if room > tolerance && run.can_be_cut() {
                    placed += room;
                    step_bytes += room;
                    self.add(&run.cut(room as u32), pack);
                }
                shard += 1;
                if shard.is_multiple_of(data_shards) {
                    self.end_step(core::mem::take(&mut step_bytes));
                }
            }
        }
        self.end_step(step_bytes);
    }

    fn end_step(&mut self, bytes: u64) {
        let start = self.steps.last().map_or(self.unpaced, |step| step.end);
        let Some((_, others)) = self.parts[start..].split_last_mut() else { return };
        others.iter_mut().for_each(|part| part.is_continued = true);
        self.steps.push(Step { end: self.parts.len(), bytes });
    }
}

#[cfg(test)]
mod tests;
