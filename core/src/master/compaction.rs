//! The leader's side of compaction where storage classes are in use: it selects chunks, [plans](plan) the moves, and releases cold data to the compactor one
//! stripe at a time, as fast as the [new chunks](targets) are encoded. So compaction needs spare space for a few stripes, however much it moves.

mod plan;
mod targets;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use self::plan::{Limits, Source, Stripe};
pub(super) use self::plan::{Plan, Step};
use self::targets::Targets;
use super::Master;
use super::catalog::{Chunk, Finder, Uses};
use super::machine::Fx;
use crate::code::Code;
use crate::config::ms;
use crate::id::{ChunkId, ClientId};
use crate::message::LivePart;
use crate::time::{Span, Time};

/// In a nearly full cluster a stripe is emptied as a whole if this much of it is dead, and one of its shards is selected.
const FULL_STRIPE_DEAD_PERCENT: u8 = 20;
/// The most stripes that are written and not encoded yet.
const MAX_STRIPES_IN_PROGRESS: usize = 4;
/// A chunk that is still mixed after this many compactions is left alone for [`SEPARATION_RETRY_INTERVAL`].
const MAX_SEPARATION_ATTEMPTS: u8 = 3;
const SEPARATION_RETRY_INTERVAL: Span = Span::from_ms(600_000);
/// How long other compactors wait for one that is in the middle of a step but has stopped requesting extents.
const WRITER_TIMEOUT: Span = Span::from_ms(20_000);
/// Freed space shows in the reports of chunkservers after this many heartbeats.
const SETTLING_HEARTBEATS: u64 = 4;

/// The leader's volatile state for compaction.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Compaction {
    targets: Targets,
    /// The chunks whose extents are being searched for: those with enough dead bytes, and those that are mixed.
    sparse: BTreeSet<ChunkId>,
    mixed: BTreeSet<ChunkId>,
    /// The number of unsuccessful compactions of each mixed chunk, and the time of the last one.
    attempts: BTreeMap<ChunkId, (u8, Time)>,
    /// The compactor that is writing a step, and when it last got extents.
    writer: Option<(ClientId, Time)>,
    next_stripe: u64,
    /// Whether the cluster was nearly full when the current plan was made.
    was_nearly_full: bool,
    /// Until this time, the space of the last shards may still be freed.
    settled_at: Time,
    next_purge: Time,
    /// Shards are in progress in a nearly full cluster, so erasure coding may use the space that writers leave free.
    pub(super) needs_reserve: bool,
}

/// The response to a compactor at the end of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Continue,
    Wait,
    /// The plan is too large for the space that is left.
    Replan,
    Stop,
}

/// Space on the reachable chunkservers, in bytes.
struct Capacity {
    free: u64,
    /// The part of `free` that writers may use.
    spare: u64,
    total: u64,
}

impl Capacity {
    fn is_nearly_full(&self) -> bool {
        self.spare < self.total / 10
    }
}

impl Compaction {
    /// Whether compaction has written cold data into a chunk that is not yet stored as it will be.
    pub(super) fn is_encoding(&self, chunk: ChunkId) -> bool {
        self.targets.is_in_progress(chunk)
    }

    /// Whether compaction is still expected to separate the classes in a mixed chunk.
    pub(super) fn will_separate(&self, chunk: ChunkId) -> bool {
        self.attempts.get(&chunk).is_none_or(|(attempts, _)| *attempts < MAX_SEPARATION_ATTEMPTS)
    }

    /// Resets the attempts after a class was set, since mixed chunks may be separable now.
    pub(super) fn on_class_set(&mut self) {
        self.attempts.clear();
    }

    /// Whether a compactor other than `client` is in the middle of a step. A new plan would leave its stripe incomplete.
    pub(super) fn is_busy_for(&self, now: Time, client: ClientId) -> bool {
        self.writer.is_some_and(|(writer, heard)| writer != client && now < heard + WRITER_TIMEOUT)
    }

    /// Records that these extents were sent to a compactor.
    pub(super) fn on_listed(&mut self, now: Time, parts: &[LivePart]) {
        if let Some((_, heard)) = &mut self.writer {
            *heard = now;
        }
        for part in parts.iter().filter(|part| self.mixed.remove(&part.chunk)) {
            let (attempts, last) = self.attempts.entry(part.chunk).or_default();
            (*attempts, *last) = (attempts.saturating_add(1), now);
        }
    }

    /// Stops expecting the separation of the plan's mixed chunks, except for those that `is_planned` names.
    fn defer_mixed(&mut self, now: Time, is_planned: impl Fn(&ChunkId) -> bool) {
        let deferred = self.mixed.extract_if(.., |chunk| !is_planned(chunk));
        self.attempts.extend(deferred.map(|chunk| (chunk, (MAX_SEPARATION_ATTEMPTS, now))));
    }
}

impl Master {
    fn capacity(&self) -> Capacity {
        let (mut free, mut reserve, mut total) = (0_u64, 0_u64, 0_u64);
        for (_, server) in self.servers.usable() {
            free = free.saturating_add(server.free_bytes());
            total = total.saturating_add(server.total_bytes());
            reserve = reserve
                .saturating_add(self.config.min_free_bytes.saturating_mul(server.volumes.len() as u64));
        }
        Capacity { free, spare: free.saturating_sub(reserve), total }
    }

    /// Returns the code that compacted data would get now. There is none while a chunkserver is unreachable,
    /// or after a stripe's worth of shards was left unencoded.
    fn compaction_code(&self) -> Option<Code> {
        let is_any_away = self.servers.iter().any(|(_, server)| server.live && !server.is_usable());
        let targets = &self.surveyor.compaction.targets;
        self.code().ok().filter(|code| !is_any_away && !targets.has_failed_stripe(code.data.into()))
    }

    /// Returns the number of mixed chunks that are waiting for a compactor.
    pub(super) fn mixed_chunks(&self, now: Time) -> u64 {
        let Compaction { writer, targets, .. } = &self.surveyor.compaction;
        let is_writing = writer.is_some_and(|(_, heard)| now < heard + WRITER_TIMEOUT);
        if is_writing || targets.shards_in_progress().next().is_some() {
            return 0;
        }
        self.chunks.walk.mixed().filter(|chunk| self.surveyor.compaction.will_separate(*chunk)).count() as u64
    }

    /// Returns the chunks to compact, each with its priority. Lower values come first, and free more space
    /// per byte moved.
    pub(super) fn select_for_compaction(&mut self, dead_percent: u8) -> BTreeMap<ChunkId, u8> {
        let uses = self.surveyor.uses();
        let mut dead = self.catalog.mostly_dead(uses, dead_percent);
        let of_stripe = match self.capacity().is_nearly_full() {
            true => dead_percent.min(FULL_STRIPE_DEAD_PERCENT),
            false => dead_percent,
        };
        let stripe_of = |chunk: &ChunkId| Some(self.catalog.chunk(*chunk).filter(Chunk::is_coded)?.group?.0);
        for name in dead.keys().filter_map(stripe_of).collect::<BTreeSet<ChunkId>>() {
            // Emptying all shards frees the parity, too, and saves encoding the remaining ones again.
            let (shards, percent) = self.packed_shards(name, uses);
            dead.extend(shards.into_iter().filter(|_| percent >= of_stripe).map(|shard| (shard, percent)));
        }
        let compaction = &mut self.surveyor.compaction;
        (compaction.sparse, compaction.mixed) =
            (dead.keys().copied().collect(), self.chunks.walk.mixed().collect());
        let mixed = compaction.mixed.iter().map(|chunk| (*chunk, 0));
        mixed.chain(dead).map(|(chunk, dead)| (chunk, 100 - dead)).collect()
    }

    /// Returns the erasure-coded data shards of a stripe that files share, and the percentage of the stripe's
    /// data that is dead.
    fn packed_shards(&self, name: ChunkId, uses: &Uses) -> (Vec<ChunkId>, u8) {
        let data = self.catalog.group(name).map_or_else(Vec::new, |group| group.data);
        let percent = |id: &ChunkId| match self.catalog.chunk(*id).is_some_and(|chunk| chunk.is_living()) {
            true => self.catalog.dead_percent(*id, uses),
            false => 100,
        };
        let dead = data.iter().map(percent).sum::<u64>() / data.len().max(1) as u64;
        let is_packed = |id: &ChunkId| self.catalog.chunk(*id).is_some_and(|it| it.is_coded() && it.in_parts);
        (data.into_iter().filter(is_packed).collect(), dead as u8)
    }

    /// Plans the moves of the extents that a search has found.
    pub(super) fn plan_compaction(&mut self, now: Time, finder: Finder) -> Plan {
        let is_complete = !finder.is_cut;
        let parts = self.catalog.movable(finder, &self.surveyor.compaction.mixed);
        self.surveyor.compaction.writer = None;
        if !self.catalog.has_classes() {
            return Plan { unpaced: parts.len(), parts, steps: Vec::new() };
        }
        let by_chunk = parts.chunk_by(|one, next| one.chunk == next.chunk);
        let sources: Vec<Source> = by_chunk.filter_map(|parts| self.compaction_source(now, parts)).collect();
        let capacity = self.capacity();
        let limits = Limits {
            code: self.compaction_code(),
            cold_least_bytes: self.config.cold_least_bytes,
            chunk_bytes: self.config.chunk_bytes,
            free_bytes: capacity.free,
            is_nearly_full: capacity.is_nearly_full(),
            first_stripe: self.surveyor.compaction.next_stripe,
        };
        let (plan, compaction) = (plan::plan(&sources, &limits), &mut self.surveyor.compaction);
        compaction.next_stripe += plan.steps.len() as u64;
        compaction.was_nearly_full = limits.is_nearly_full;
        compaction.sparse.clear();
        if is_complete {
            let planned: BTreeSet<ChunkId> = plan.parts.iter().map(|part| part.chunk).collect();
            compaction.defer_mixed(now, |chunk| planned.contains(chunk));
        }
        plan
    }

    fn compaction_source(&self, now: Time, parts: &[LivePart]) -> Option<Source> {
        let (id, at) = (parts.first()?.chunk, self.wall.at(now));
        let chunk = self.catalog.chunk(id)?;
        let extent = |part: &LivePart| (*part, self.catalog.requirement(part.place.file, id, at));
        Some(Source {
            length: chunk.sealed(id)?.length,
            keeping: chunk.keeping(),
            is_sparse: self.surveyor.compaction.sparse.contains(&id),
            stripe: chunk.group.filter(|_| chunk.is_coded()).and_then(|(name, _)| self.source_stripe(name)),
            extents: parts.iter().map(extent).collect(),
        })
    }

    fn source_stripe(&self, name: ChunkId) -> Option<Stripe> {
        let mut stripe = Stripe { name, living_shards: 0, other_bytes: 0 };
        for id in self.catalog.group(name)?.members(name) {
            match self.catalog.chunk(id)? {
                shard if shard.is_living() => stripe.living_shards += 1,
                shard => stripe.other_bytes += shard.sealed(id)?.length,
            }
        }
        Some(stripe)
    }

    /// Handles a compactor that has moved all its extents and requests the `next` step, or the end of the
    /// plan.
    pub(super) fn pace_compaction(
        &mut self,
        now: Time,
        client: ClientId,
        next: Option<Step>,
        fx: &mut Fx,
    ) -> Pace {
        if self.surveyor.compaction.writer.take().is_some() {
            self.seal_shards(now, fx);
        }
        let pace = self.compaction_pace(now, next);
        let compaction = &mut self.surveyor.compaction;
        match pace {
            Pace::Continue => compaction.writer = Some((client, now)),
            Pace::Stop => compaction.defer_mixed(now, |_| false),
            Pace::Wait | Pace::Replan => {}
        }
        pace
    }

    fn compaction_pace(&self, now: Time, next: Option<Step>) -> Pace {
        let (compaction, capacity) = (&self.surveyor.compaction, self.capacity());
        let Some(code) = self.compaction_code() else { return Pace::Stop };
        let stripes = compaction.targets.shards_in_progress().count().div_ceil(code.data.into());
        let Some(step) = next else { return if stripes > 0 { Pace::Wait } else { Pace::Stop } };
        if self.surveyor.has_list_request() {
            return Pace::Wait;
        }
        // Space for the replicas, and for parity, which is at most as large as the data.
        let needed = step.bytes.saturating_mul(u64::from(self.config.replication) + 1);
        if stripes > 0 {
            let fits = needed.saturating_mul(stripes as u64 + 1) <= capacity.spare / 2;
            let may_overlap = fits && stripes < MAX_STRIPES_IN_PROGRESS && !capacity.is_nearly_full();
            return if may_overlap { Pace::Continue } else { Pace::Wait };
        }
        if capacity.is_nearly_full() && !compaction.was_nearly_full {
            Pace::Replan
        } else if needed <= capacity.free {
            Pace::Continue
        } else if now < compaction.settled_at {
            Pace::Wait
        } else {
            Pace::Stop
        }
    }

    /// Runs one background step.
    pub(super) fn step_compaction(&mut self, now: Time, fx: &mut Fx) {
        if !self.catalog.has_classes() {
            return;
        }
        self.seal_awaited_tails(now, fx);
        self.advance_targets(now);
        let (is_nearly_full, heartbeat) = (self.capacity().is_nearly_full(), self.config.heartbeat_ms);
        let compaction = &mut self.surveyor.compaction;
        compaction.attempts.retain(|_, (_, last)| now < *last + SEPARATION_RETRY_INTERVAL);
        compaction.writer.take_if(|(_, heard)| now >= *heard + WRITER_TIMEOUT + WRITER_TIMEOUT);
        let is_busy = compaction.targets.shards_in_progress().next().is_some();
        if is_busy {
            compaction.settled_at = now + ms(heartbeat * SETTLING_HEARTBEATS);
        }
        compaction.needs_reserve = is_busy && is_nearly_full;
        if is_nearly_full && now < compaction.settled_at && now >= compaction.next_purge {
            // Each step drops more than it writes, but quarantines would hold all of that for an hour.
            compaction.next_purge = now + ms(heartbeat);
            self.empty_quarantines(fx);
        }
        self.answer_waiting_compactor(now, fx);
    }
}
