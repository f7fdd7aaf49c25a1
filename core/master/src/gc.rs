//! Garbage collection, and queries that need a scan of all files.
//!
//! Whenever references may have changed, the leader scans all files and snapshots in bounded steps, and frees
//! the chunks that nothing refers to any more. The same job runner finds the extents to compact and the users
//! of a chunk, and estimates the space that deleting snapshots would free.

pub(super) mod pages;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use self::pages::PageRequest;
use crate::caller::Caller;
use crate::class_scan::ClassScan;
use crate::cluster::Cluster;
use crate::compaction::Compaction;
use crate::compaction::plan::{Plan, Step};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::stripes::shards;
use crate::stripes::shards::StripeDetail;
use cairn_core_catalog::command::{Change, MAX_FREED, MAX_TARGET_CHANGES, TargetChange};
use cairn_core_catalog::{Finder, GcPass, GcResults, Holders, Space, Uses};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ClientId, FileId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ChunkUsers, LivePart, MasterReply, PartPlace};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant_violated, reached};

/// The number of entries that one step scans, as a multiple of `step_budget`. Entries are much cheaper than
/// other background work.
const ENTRIES_PER_BUDGET: Limit<usize> = Limit::new("gc.entries_per_budget", 16, 1);
const MIN_ENTRIES_PER_STEP: Limit<usize> = Limit::new("gc.min_entries_per_step", 200, 1);
/// The interval between steps.
pub(super) const STEP_INTERVAL: Span = Span::from_ms(10);
/// At most this much of a step's delay counts as duration of its pass. The pause after a pass is a multiple
/// of that duration, so a stall of the master would otherwise suspend garbage collection for much longer.
const MAX_STEP_DELAY: Span = Span::from_ms(100);
/// If there may be chunks to free, the pause after a pass is this multiple of its duration.
const PAUSE_FACTOR: u64 = 4;
/// The multiple that applies if only the space statistics may have changed.
const STATS_PAUSE_FACTOR: u64 = 20;
const MIN_STATS_PAUSE: Span = Span::from_ms(500);
/// The maximum number of extents listed for one compaction.
const MAX_LISTED_EXTENTS: Limit<usize> = Limit::new("gc.listed_extents", 200_000, 16);
/// The limit if storage classes are in use. It is lower because planning looks up the class of each extent's
/// file in one step.
const MAX_PLANNED_EXTENTS: Limit<usize> = Limit::new("gc.planned_extents", 50_000, 16);
/// The list of extents is discarded if no page was requested for this long.
const LIST_TTL: Span = Span::from_ms(60_000);
/// A compactor's queued query is dropped if the compactor has sent no request for this long after an empty
/// page.
const ABANDONED_AFTER: Span = Span::from_ms(10_000);
/// The maximum number of queued queries.
const MAX_QUERIES: usize = 100;

/// The catalog's change counters. A pass is due when they differ from those of the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ChangeCounters {
    snapshot_only: (u64, u64),
    parts: u64,
}

impl ChangeCounters {
    fn of(cx: &Context) -> ChangeCounters {
        ChangeCounters {
            snapshot_only: cx.catalog.snapshot_only_state(),
            parts: cx.catalog.partial_chunks_version(),
        }
    }
}

/// Returns the number of rows that one step of a scan of all files may visit.
pub(super) fn scan_budget(cx: &Context) -> usize {
    (cx.config.step_budget as usize).saturating_mul(ENTRIES_PER_BUDGET.get()).max(MIN_ENTRIES_PER_STEP.get())
}

/// A client request that needs a scan of all files.
#[derive(Clone, Debug, Hash)]
struct PendingQuery {
    caller: Caller,
    at: Time,
    /// When the client was last sent an empty page.
    empty_page_at: Time,
    /// Since when a request has been waiting. `None` between an empty page and the next request.
    unanswered_since: Option<Time>,
    subject: ScanQuery,
}

/// What a query asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum ScanQuery {
    /// The live extents of chunks that are at least `dead_percent` dead.
    Parts { dead_percent: u8, limit: usize },
    /// The files and snapshots that have extents in a chunk.
    Users(ChunkId),
    /// The space that deleting these snapshots would free.
    Snapshots(Vec<u16>),
}

#[derive(Clone, Debug, Hash)]
enum Job {
    GcPass(GcPass),
    EstimateReclaimable(GcPass),
    FindExtents(Finder),
    FindSnapshotHolders(Holders),
}

/// The extents to move, in order, as of log record `since`.
#[derive(Clone, Debug, Default, Hash)]
struct ExtentList {
    since: u64,
    /// The compactor that requested the list, and its query.
    query: Option<(ClientId, ScanQuery)>,
    parts: Vec<LivePart>,
    is_cut: bool,
    unsent_bytes: u64,
    /// The number of leading extents that a compactor may have now.
    released: usize,
    /// The steps that follow those. `None` if there is nothing to wait for, not even the encoding of the last
    /// step.
    steps: Option<VecDeque<Step>>,
}

/// What garbage collection borrows from the rest of the master.
pub(crate) struct GcEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) compaction: &'a mut Compaction,
    pub(crate) out: &'a mut Outbox,
}

/// The state of garbage collection and compaction.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct GarbageCollector {
    job: Option<Job>,
    queries: VecDeque<PendingQuery>,
    next_step: Time,
    /// The number of steps that jobs have made.
    steps: u64,
    /// The catalog state that the last pass saw.
    last_pass: Option<ChangeCounters>,
    pass_began: Time,
    pass_ended: Time,
    /// The duration of that pass, without stalls of the master.
    pass_duration: Span,
    /// Writers wait for the next pass, so it starts without a pause.
    is_pass_awaited: bool,
    uses: Uses,
    /// The bytes that deleting each snapshot alone would free.
    reclaimable_by_snapshot: BTreeMap<u16, u64>,
    list: ExtentList,
    last_page_request: Time,
    /// The total bytes of all extents sent to compactors.
    sent_bytes: u64,
    /// See [`cairn_core_types::message::ClusterStatus::cleanings_asked`].
    compaction_requests: u64,
    /// The compactor that waits for its next step.
    waiting: Option<PageRequest>,
}

impl GarbageCollector {
    /// Discards all jobs and results. Proposals of the last pass may be lost with the term, so the next term
    /// must begin with a new pass.
    pub(super) fn after_step_down(&self) -> GarbageCollector {
        GarbageCollector { compaction_requests: self.compaction_requests, ..GarbageCollector::default() }
    }

    /// The bytes that deleting each snapshot would free, as of the last mark phase.
    pub(super) fn reclaimable_by_snapshot(&self) -> &BTreeMap<u16, u64> {
        &self.reclaimable_by_snapshot
    }

    /// Records that a user has requested a compaction.
    pub(super) fn request_compaction(&mut self) {
        self.compaction_requests += 1;
    }

    pub(super) fn compaction_requests(&self) -> u64 {
        self.compaction_requests
    }

    /// Whether a compactor has asked for a new list, which will replace the current one.
    pub(super) fn has_list_request(&self) -> bool {
        self.queries.iter().any(|query| matches!(query.subject, ScanQuery::Parts { .. }))
    }

    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        let job = match &self.job {
            Some(Job::GcPass(gc_pass) | Job::EstimateReclaimable(gc_pass)) => gc_pass.entry_count(),
            Some(Job::FindExtents(finder)) => finder.entry_count(),
            Some(Job::FindSnapshotHolders(holders)) => holders.free.len() + holders.held.len(),
            None => 0,
        };
        [("extents and queries of garbage collection", job + self.list.parts.len() + self.queries.len())]
    }

    /// Returns the bytes that compactors have yet to fetch, and the bytes that they have fetched so far.
    pub(super) fn compaction_bytes(&self) -> (u64, u64) {
        (self.list.unsent_bytes, self.sent_bytes)
    }

    /// Returns whether a garbage collection pass is running, which may free snapshot-only chunks.
    pub(super) fn is_pass_running(&self) -> bool {
        matches!(self.job, Some(Job::GcPass(_)))
    }

    /// Returns whether a pass is running or due. A compactor's request for a list may have to wait, and has
    /// priority.
    pub(super) fn has_work(&self, cx: &Context) -> bool {
        let counters = ChangeCounters::of(cx);
        let may_free = self.last_pass.is_none_or(|last| last.snapshot_only != counters.snapshot_only);
        let is_due = self.last_pass != Some(counters) && self.is_pass_due(cx.now, may_free);
        self.is_pass_running() || is_due && !self.has_list_request()
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns whether a compactor waits for the leader's search, or for the encoding of what it has written.
    pub(super) fn delays_compactor(&self) -> bool {
        self.has_list_request() || self.waiting.is_some()
    }

    /// The results of the last pass.
    pub(super) fn uses(&self) -> &Uses {
        &self.uses
    }

    /// Returns whether the last pass has seen all changes before `since`, and all that may free a
    /// snapshot-only chunk. Otherwise starts another one as soon as possible.
    pub(super) fn await_pass(&mut self, cx: &Context, since: Time) -> bool {
        let counters = ChangeCounters::of(cx);
        let is_recent = self.last_pass.is_some_and(|last| {
            last == counters || last.snapshot_only == counters.snapshot_only && self.pass_began >= since
        });
        self.is_pass_awaited = !is_recent;
        is_recent && !self.is_pass_running()
    }

    /// Returns the time of the next step, if a job is running or a query is waiting.
    pub(super) fn next_gc_step(&self) -> Option<Time> {
        let GarbageCollector { job, queries, next_step, .. } = self;
        (job.is_some() || !queries.is_empty()).then_some(*next_step)
    }

    /// Returns the space in use by category, counting each byte once.
    pub(super) fn space(&self, cx: &Context) -> Space {
        let space = cx.catalog.space();
        let uses = &self.uses;
        let adjusted = |bytes: u64, more: i64| bytes.saturating_add_signed(more);
        Space {
            shared: adjusted(space.shared, uses.shared).saturating_add(uses.holes_in(&space)),
            snapshots: adjusted(space.snapshots, uses.kept),
            dead: adjusted(space.dead, uses.dead),
            ..space
        }
    }

    /// Queues a query, which is answered after a scan of all files.
    pub(super) fn on_scan_query(
        &mut self,
        cx: &Context,
        caller: Caller,
        subject: ScanQuery,
        out: &mut Outbox,
    ) {
        let queries = &mut self.queries;
        // A client that timed out sends a new request, which takes over the scan in progress.
        let is_same_query = |query: &&mut PendingQuery| {
            query.caller.key.client == caller.key.client && query.subject == subject
        };
        if let Some(query) = queries.iter_mut().find(is_same_query) {
            query.caller = caller;
            query.unanswered_since.get_or_insert(cx.now);
        } else if queries.len() < MAX_QUERIES {
            // The result of the client's previous search must not pass for the result of this one.
            self.list
                .query
                .take_if(|(owner, listed_subject)| *owner == caller.key.client && *listed_subject == subject);
            queries.push_back(PendingQuery {
                caller,
                at: cx.now,
                empty_page_at: cx.now,
                unanswered_since: Some(cx.now),
                subject,
            });
        } else {
            let reason = "too many space usage queries are in progress";
            out.respond(&caller, Err(MasterError::Busy(reason.into())));
        }
    }

    /// Runs one step of the current job, or starts the next job. A step takes a few milliseconds and is
    /// followed by a pause.
    pub(super) fn gc_pass(&mut self, env: &mut GcEnv<'_>, cluster: &mut Cluster, scan: &mut ClassScan) {
        let cx = env.cx;
        if cx.now < self.next_step {
            return;
        }
        self.begin_step(cx.now);
        if cx.now > self.last_page_request + LIST_TTL {
            self.list = ExtentList::default();
        }
        self.send_empty_pages(cx.now, env.out);
        let Some(mut job) = self.job.take().or_else(|| self.next_job(cx, cluster, scan, env.compaction))
        else {
            return;
        };
        self.steps += 1;
        let budget = scan_budget(cx);
        let is_finished = match &mut job {
            Job::GcPass(gc_pass) => {
                let is_finished = gc_pass.step(&cx.catalog, budget);
                free_unneeded_chunks(gc_pass, env.out);
                is_finished
            }
            Job::EstimateReclaimable(gc_pass) => gc_pass.step(&cx.catalog, budget),
            Job::FindExtents(finder) => finder.step(budget),
            Job::FindSnapshotHolders(holders) => holders.step(budget),
        };
        match job {
            job if !is_finished => self.job = Some(job),
            Job::GcPass(gc_pass) => self.end_gc_pass(cx.now, gc_pass.results),
            Job::EstimateReclaimable(gc_pass) => {
                let bytes = gc_pass.results.non_primary_bytes;
                let Some(PendingQuery { caller, subject: ScanQuery::Snapshots(_), .. }) =
                    self.queries.pop_front()
                else {
                    return invariant_violated!(
                        env.out,
                        "no query waits for the estimate of reclaimable space"
                    );
                };
                env.out.respond(&caller, Ok(MasterReply::Weight { bytes }));
            }
            Job::FindExtents(finder) => {
                let Some(query) = self.queries.pop_front() else {
                    return invariant_violated!(env.out, "no query waits for the search for extents");
                };
                if let Some(response) = self.finish_search(env, cluster, finder, &query) {
                    env.out.respond(&query.caller, Ok(response));
                }
            }
            Job::FindSnapshotHolders(holders) => downgrade_unheld_chunks(scan, holders, env.out),
        }
    }

    /// Adds the time since the last step to the duration of a running pass, and schedules the next step.
    fn begin_step(&mut self, now: Time) {
        if self.is_pass_running() {
            self.pass_duration =
                self.pass_duration + STEP_INTERVAL + now.since(self.next_step).min(MAX_STEP_DELAY);
        }
        self.next_step = now + STEP_INTERVAL;
    }

    /// Returns whether the pause after the last pass is over.
    fn is_pass_due(&self, now: Time, may_free: bool) -> bool {
        let pass_duration = self.pass_duration.as_ms();
        if may_free {
            now >= self.pass_ended + ms(pass_duration * PAUSE_FACTOR)
        } else {
            now >= self.pass_ended + ms(pass_duration * STATS_PAUSE_FACTOR).max(MIN_STATS_PAUSE)
        }
    }

    fn next_job(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        scan: &ClassScan,
        compaction: &mut Compaction,
    ) -> Option<Job> {
        // A search for a compactor that is gone would delay the others, and replace the list that one is
        // using.
        self.queries.retain(|query| {
            query.unanswered_since.is_some() || cx.now < query.empty_page_at + ABANDONED_AFTER
        });
        let counters = ChangeCounters::of(cx);
        let GarbageCollector { last_pass, pass_began, queries, .. } = &*self;
        let is_pass_current = *last_pass == Some(counters);
        let may_free = last_pass.is_none_or(|last_pass| counters.snapshot_only != last_pass.snapshot_only);
        match queries.front() {
            Some(PendingQuery { subject: ScanQuery::Parts { .. }, caller, .. })
                if compaction.is_busy_for(cx.now, caller.key.client) =>
            {
                return None;
            }
            // The last pass is current, or began after the request arrived.
            Some(PendingQuery { subject: ScanQuery::Parts { dead_percent, .. }, at, .. })
                if is_pass_current || pass_began >= at =>
            {
                let wanted = compaction.select_for_compaction(cx, cluster, scan, &self.uses, *dead_percent);
                let limit = if cx.catalog.has_classes() {
                    MAX_PLANNED_EXTENTS.get()
                } else {
                    MAX_LISTED_EXTENTS.get()
                };
                return Some(Job::FindExtents(Finder::new(&cx.catalog, wanted, limit)));
            }
            Some(PendingQuery { subject: ScanQuery::Parts { .. }, .. }) => {}
            Some(PendingQuery { subject: ScanQuery::Users(chunk), .. }) => {
                let wanted = BTreeMap::from([(*chunk, 0)]);
                return Some(Job::FindExtents(Finder::new(&cx.catalog, wanted, MAX_LISTED_EXTENTS.get())));
            }
            Some(PendingQuery { subject: ScanQuery::Snapshots(numbers), .. }) => {
                return Some(Job::EstimateReclaimable(GcPass::of_snapshots(&cx.catalog, numbers)));
            }
            None if is_pass_current || !self.is_pass_awaited && !self.is_pass_due(cx.now, may_free) => {
                let unchecked = scan.unchecked();
                return (!unchecked.is_empty())
                    .then(|| Job::FindSnapshotHolders(Holders::new(&cx.catalog, unchecked.clone())));
            }
            None => {}
        }
        self.last_pass = Some(counters);
        self.pass_began = cx.now;
        self.pass_duration = Span::ZERO;
        self.is_pass_awaited = false;
        Some(Job::GcPass(GcPass::new(&cx.catalog)))
    }

    fn end_gc_pass(&mut self, now: Time, results: GcResults) {
        self.pass_ended = now;
        self.reclaimable_by_snapshot = results.alone;
        self.uses = results.uses;
    }

    /// Builds the response from a finished search for extents, if a request is waiting for it.
    fn finish_search(
        &mut self,
        env: &mut GcEnv<'_>,
        cluster: &mut Cluster,
        finder: Finder,
        query: &PendingQuery,
    ) -> Option<MasterReply> {
        let cx = env.cx;
        let since = finder.since;
        let is_cut = finder.is_cut;
        match &query.subject {
            ScanQuery::Parts { limit, .. } => {
                let Plan { parts, unpaced: released, steps } =
                    env.compaction.plan_compaction(cx, cluster, finder);
                let steps = Some(VecDeque::from(steps)).filter(|steps| !steps.is_empty());
                let unsent_bytes = bytes_of(&parts);
                let owner = Some((query.caller.key.client, query.subject.clone()));
                self.list = ExtentList { since, query: owner, unsent_bytes, parts, is_cut, released, steps };
                let start = PartPlace { file: FileId(since), offset: 0 };
                query
                    .unanswered_since
                    .is_some()
                    .then(|| self.next_extent_page(cx, env.compaction, start, *limit))
            }
            ScanQuery::Users(chunk) => {
                let group = shards::stripe_plan(cx, cluster, *chunk, StripeDetail::Summary);
                Some(MasterReply::Users(ChunkUsers { group, ..cx.catalog.users_of(*chunk, finder) }))
            }
            ScanQuery::Snapshots(_) => {
                invariant_violated!(env.out, "a search for extents ended for a query about snapshots");
                None
            }
        }
    }
}

/// Frees the chunks that the last step of a pass has found to be unneeded.
fn free_unneeded_chunks(gc_pass: &mut GcPass, out: &mut Outbox) {
    for chunks in core::mem::take(&mut gc_pass.results.unneeded).chunks(MAX_FREED) {
        reached!("snapshots.freed");
        out.propose(Change::FreeSnapshotChunks { chunks: chunks.to_vec(), since: gc_pass.since });
    }
}

fn bytes_of(parts: &[LivePart]) -> u64 {
    parts.iter().map(|part| u64::from(part.length)).sum()
}

/// Downgrades the chunks that no snapshot references to what their files require.
fn downgrade_unheld_chunks(scan: &mut ClassScan, holders: Holders, out: &mut Outbox) {
    // Classes may have changed during the search.
    let unchecked = scan.unchecked();
    let is_wanted = |goal: &TargetChange| unchecked.get(&goal.chunk) == Some(goal);
    let free: Vec<TargetChange> = holders.free.values().copied().filter(is_wanted).collect();
    for chunks in free.chunks(MAX_TARGET_CHANGES) {
        out.propose(Change::LowerTargets { chunks: chunks.to_vec(), since: holders.since });
    }
    scan.on_searched(holders);
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_catalog::Catalog;

    fn at(millis: u64) -> Time {
        Time::ZERO + Span::from_ms(millis)
    }

    /// Returns a collector whose pass began at time zero.
    fn with_running_pass() -> GarbageCollector {
        let job = Some(Job::GcPass(GcPass::new(&Catalog::default())));
        GarbageCollector {
            job,
            next_step: at(10),
            last_pass: Some(ChangeCounters::default()),
            ..Default::default()
        }
    }

    #[test]
    fn stall_during_a_pass_does_not_multiply_the_pause_after_it() {
        for (steps, pause) in [([10, 20, 50], 200), ([10, 20, 3_600_000], 520)] {
            let mut gc = with_running_pass();
            for step in steps {
                gc.begin_step(at(step));
            }
            gc.pass_ended = at(steps[2]);
            assert!(!gc.is_pass_due(at(steps[2] + pause - 1), true), "{steps:?}");
            assert!(gc.is_pass_due(at(steps[2] + pause), true), "{steps:?}");
        }
    }

    #[test]
    fn deposed_leader_forgets_its_pass_but_not_the_count_of_compaction_requests() {
        let mut gc = with_running_pass();
        gc.request_compaction();
        let gc = gc.after_step_down();
        assert_eq!((gc.is_pass_running(), gc.last_pass, gc.compaction_requests()), (false, None, 1));
    }
}
