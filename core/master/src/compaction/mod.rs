//! The leader's side of compaction where storage classes are in use: it selects chunks, [plans](plan) the
//! moves, and releases cold data to the compactor one stripe at a time, as fast as the [new chunks](targets)
//! are encoded. So compaction needs spare space for a few stripes, however much it moves.

pub(super) mod plan;
pub(super) mod targets;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use self::plan::{Limits, Plan, Source, Step, Stripe};
use self::targets::Targets;
use crate::class_scan::ClassScan;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::stripes::select::code;
use cairn_core_catalog::{Chunk, Finder, Uses};
use cairn_core_types::config::ms;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ClientId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::LivePart;
use cairn_core_types::time::{Span, Time};

/// In a nearly full cluster a stripe is emptied as a whole if this much of it is dead, and one of its shards
/// is selected.
const FULL_STRIPE_DEAD_PERCENT: u8 = 20;
/// The most stripes that are written and not encoded yet.
const MAX_STRIPES_IN_PROGRESS: Limit<usize> = Limit::new("compaction.stripes_in_progress", 4, 1);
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
    /// The chunks whose extents are being searched for: those with enough dead bytes, and those that are
    /// mixed.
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

/// A compactor has moved all extents that it was given, and requests more.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepRequest {
    pub(super) compactor: ClientId,
    /// `None` at the end of the plan.
    pub(super) next_step: Option<Step>,
    /// Whether some compactor has requested a new plan.
    pub(super) has_list_request: bool,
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

    /// Whether a compactor other than `client` is in the middle of a step. A new plan would leave its stripe
    /// incomplete.
    pub(super) fn is_busy_for(&self, now: Time, client: ClientId) -> bool {
        self.writer
            .is_some_and(|(writer, last_request)| writer != client && now < last_request + WRITER_TIMEOUT)
    }

    /// Records that these extents were sent to a compactor.
    pub(super) fn on_listed(&mut self, now: Time, parts: &[LivePart]) {
        if let Some((_, last_request)) = &mut self.writer {
            *last_request = now;
        }
        for part in parts.iter().filter(|part| self.mixed.remove(&part.chunk)) {
            let (attempts, last) = self.attempts.entry(part.chunk).or_default();
            *attempts = attempts.saturating_add(1);
            *last = now;
        }
    }

    /// Stops expecting the separation of the plan's mixed chunks, except for those that `is_planned` names.
    fn defer_mixed(&mut self, now: Time, is_planned: impl Fn(&ChunkId) -> bool) {
        let deferred = self.mixed.extract_if(.., |chunk| !is_planned(chunk));
        self.attempts.extend(deferred.map(|chunk| (chunk, (MAX_SEPARATION_ATTEMPTS, now))));
    }

    /// Returns the code that compacted data would get now. There is none while a chunkserver is unreachable,
    /// or after a stripe's worth of shards was left unencoded.
    fn compaction_code(&self, cx: &Context, cluster: &Cluster) -> Option<Code> {
        let is_any_unreachable = cluster.servers.iter().any(|(_, server)| server.live && !server.is_usable());
        let targets = &self.targets;
        code(cx, cluster)
            .ok()
            .filter(|code| !is_any_unreachable && !targets.has_failed_stripe(code.data.into()))
    }

    /// Returns the number of mixed chunks that are waiting for a compactor.
    pub(super) fn mixed_chunks(&self, cx: &Context, scan: &ClassScan) -> u64 {
        let Compaction { writer, targets, .. } = self;
        let is_writing = writer.is_some_and(|(_, last_request)| cx.now < last_request + WRITER_TIMEOUT);
        if is_writing || targets.shards_in_progress().next().is_some() {
            return 0;
        }
        scan.mixed_class_chunks().filter(|chunk| self.will_separate(*chunk)).count() as u64
    }

    /// Returns the chunks to compact, each with its priority. Lower values come first, and free more space
    /// per byte moved.
    pub(super) fn select_for_compaction(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        scan: &ClassScan,
        uses: &Uses,
        dead_percent: u8,
    ) -> BTreeMap<ChunkId, u8> {
        let mut dead = cx.catalog.mostly_dead(uses, dead_percent);
        let stripe_threshold = if cluster.capacity(cx).is_nearly_full() {
            dead_percent.min(FULL_STRIPE_DEAD_PERCENT)
        } else {
            dead_percent
        };
        let stripe_of = |chunk: &ChunkId| Some(cx.catalog.chunk(*chunk).filter(Chunk::is_encoded)?.group?.0);
        for stripe_id in dead.keys().filter_map(stripe_of).collect::<BTreeSet<ChunkId>>() {
            // Emptying all shards frees the parity, too, and saves encoding the remaining ones again.
            let (shards, percent) = packed_shards(cx, stripe_id, uses);
            if percent >= stripe_threshold {
                dead.extend(shards.into_iter().map(|shard| (shard, percent)));
            }
        }
        self.sparse = dead.keys().copied().collect();
        self.mixed = scan.mixed_class_chunks().collect();
        let mixed = self.mixed.iter().map(|chunk| (*chunk, 0));
        mixed.chain(dead).map(|(chunk, dead)| (chunk, 100 - dead)).collect()
    }

    /// Plans the moves of the extents that a search has found.
    pub(super) fn plan_compaction(&mut self, cx: &Context, cluster: &Cluster, finder: Finder) -> Plan {
        let is_complete = !finder.is_cut;
        let parts = cx.catalog.movable(finder, &self.mixed);
        self.writer = None;
        if !cx.catalog.has_classes() {
            return Plan { unpaced: parts.len(), parts, steps: Vec::new() };
        }
        let by_chunk = parts.chunk_by(|one, next| one.chunk == next.chunk);
        let sources: Vec<Source> = by_chunk.filter_map(|parts| self.compaction_source(cx, parts)).collect();
        let capacity = cluster.capacity(cx);
        let limits = Limits {
            code: self.compaction_code(cx, cluster),
            cold_least_bytes: cx.config.cold_least_bytes,
            chunk_bytes: cx.config.chunk_bytes,
            free_bytes: capacity.free,
            is_nearly_full: capacity.is_nearly_full(),
            first_stripe: self.next_stripe,
        };
        let plan = plan::plan(&sources, &limits);
        self.next_stripe += plan.steps.len() as u64;
        self.was_nearly_full = limits.is_nearly_full;
        self.sparse.clear();
        if is_complete {
            let planned: BTreeSet<ChunkId> = plan.parts.iter().map(|part| part.chunk).collect();
            self.defer_mixed(cx.now, |chunk| planned.contains(chunk));
        }
        plan
    }

    fn compaction_source(&self, cx: &Context, parts: &[LivePart]) -> Option<Source> {
        let id = parts.first()?.chunk;
        let at = cx.wall.at(cx.now);
        let chunk = cx.catalog.chunk(id)?;
        let extent = |part: &LivePart| (*part, cx.catalog.requirement(part.place.file, id, at));
        Some(Source {
            length: chunk.sealed(id)?.length,
            keeping: chunk.keeping(),
            is_sparse: self.sparse.contains(&id),
            stripe: match chunk.group {
                Some((stripe_id, _)) if chunk.is_encoded() => source_stripe(cx, stripe_id),
                _ => None,
            },
            extents: parts.iter().map(extent).collect(),
        })
    }

    pub(super) fn pace_compaction(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        request: StepRequest,
        out: &mut Outbox,
    ) -> Pace {
        if self.writer.take().is_some() {
            self.seal_shards(out);
        }
        let pace = self.compaction_pace(cx, cluster, request);
        match pace {
            Pace::Continue => self.writer = Some((request.compactor, cx.now)),
            Pace::Stop => self.defer_mixed(cx.now, |_| false),
            Pace::Wait | Pace::Replan => {}
        }
        pace
    }

    fn compaction_pace(&self, cx: &Context, cluster: &Cluster, request: StepRequest) -> Pace {
        let capacity = cluster.capacity(cx);
        let Some(code) = self.compaction_code(cx, cluster) else { return Pace::Stop };
        let stripes = self.targets.shards_in_progress().count().div_ceil(code.data.into());
        let Some(step) = request.next_step else { return if stripes > 0 { Pace::Wait } else { Pace::Stop } };
        if request.has_list_request {
            return Pace::Wait;
        }
        // Space for the replicas, and for parity, which is at most as large as the data.
        let needed = step.bytes.saturating_mul(u64::from(cx.config.replication) + 1);
        if stripes > 0 {
            let fits = needed.saturating_mul(stripes as u64 + 1) <= capacity.spare / 2;
            let may_overlap = fits && stripes < MAX_STRIPES_IN_PROGRESS.get() && !capacity.is_nearly_full();
            return if may_overlap { Pace::Continue } else { Pace::Wait };
        }
        if capacity.is_nearly_full() && !self.was_nearly_full {
            Pace::Replan
        } else if needed <= capacity.free {
            Pace::Continue
        } else if cx.now < self.settled_at {
            Pace::Wait
        } else {
            Pace::Stop
        }
    }

    /// Expires old state, and frees space early while compaction runs in a nearly full cluster.
    pub(super) fn maintain(&mut self, cx: &Context, cluster: &mut Cluster, out: &mut Outbox) {
        let is_nearly_full = cluster.capacity(cx).is_nearly_full();
        let heartbeat = cx.config.heartbeat_ms;
        self.attempts.retain(|_, (_, last)| cx.now < *last + SEPARATION_RETRY_INTERVAL);
        self.writer.take_if(|(_, last_request)| cx.now >= *last_request + WRITER_TIMEOUT + WRITER_TIMEOUT);
        let is_busy = self.targets.shards_in_progress().next().is_some();
        if is_busy {
            self.settled_at = cx.now + ms(heartbeat * SETTLING_HEARTBEATS);
        }
        cluster.set_needs_reserve(is_busy && is_nearly_full);
        if is_nearly_full && cx.now < self.settled_at && cx.now >= self.next_purge {
            // Each step drops more than it writes, but quarantines would hold all of that for an hour.
            self.next_purge = cx.now + ms(heartbeat);
            cluster.empty_quarantines(out);
        }
    }
}

/// Returns the erasure-coded data shards of a stripe that files share, and the percentage of the stripe's
/// data that is dead.
fn packed_shards(cx: &Context, stripe_id: ChunkId, uses: &Uses) -> (Vec<ChunkId>, u8) {
    let data = cx.catalog.group(stripe_id).map_or_else(Vec::new, |group| group.data);
    let percent = |id: &ChunkId| {
        if cx.catalog.chunk(*id).is_some_and(|chunk| chunk.is_live_data()) {
            cx.catalog.dead_percent(*id, uses)
        } else {
            100
        }
    };
    let dead = data.iter().map(percent).sum::<u64>() / data.len().max(1) as u64;
    let is_packed = |id: &ChunkId| {
        cx.catalog.chunk(*id).is_some_and(|chunk| chunk.is_encoded() && chunk.is_partially_referenced)
    };
    (data.into_iter().filter(is_packed).collect(), dead as u8)
}

fn source_stripe(cx: &Context, stripe_id: ChunkId) -> Option<Stripe> {
    let mut stripe = Stripe { stripe_id, live_shards: 0, other_bytes: 0 };
    for id in cx.catalog.group(stripe_id)?.members(stripe_id) {
        match cx.catalog.chunk(id)? {
            shard if shard.is_live_data() => stripe.live_shards += 1,
            shard => stripe.other_bytes += shard.sealed(id)?.length,
        }
    }
    Some(stripe)
}
