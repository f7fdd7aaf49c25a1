//! The index of stripes that need attention. A stripe is assessed again whenever the state of one of its
//! shards changes. A lost shard that can be reconstructed does not count as missing.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;

use super::env::ReplicaView;
use super::placement::{ShardLocation, assign_servers, fits_racks, is_complete};
use super::risk::{self, Layout, Tolerances};
use super::schedule::STRIPES_PER_STEP;
use super::select::code;
use super::tolerance::guarantee;
use super::{ReplicaFilter, StripeShard, Stripes, shards};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::repair::Repair;
use crate::stripes::shards::Assignment;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::ChunkId;
use cairn_core_types::invariant;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ColdStatus, FaultTolerance, GroupProblem};
use cairn_core_types::time::Time;

/// The repair priority of stripes that are not urgent, or that have already lost data. It sorts last.
const LOWEST_PRIORITY: FaultTolerance = FaultTolerance { servers: u8::MAX, racks: u8::MAX };
/// The maximum number of shards that are queued for reconstruction on behalf of readers.
const MAX_REQUESTED_SHARDS: Limit<usize> = Limit::new("stripes.requested_shards", 256, 1);

#[derive(Default)]
pub(crate) struct ShardProblems {
    pub(crate) in_group: Option<GroupProblem>,
    /// Its rack holds too many shards of the stripe.
    pub(crate) crowds_rack: bool,
}

/// Counts of the problems of one stripe, or their sum over all stripes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct StripeProblems {
    /// Shards without a readable copy.
    pub(super) lost: u64,
    /// Lost shards that cause no data loss: they can be reconstructed, or no file needs them.
    pub(crate) recoverable: u64,
    /// Shards that share a server with another shard.
    pub(crate) shared: u64,
    /// Shards without a server of their own, if draining servers and read-only disks are not counted.
    pub(crate) misplaced: u64,
    /// Stripes that have too many shards in one rack.
    pub(crate) few_racks: u64,
    /// Stripes that have lost shards, or whose shards share a server.
    pub(super) degraded: u64,
    /// Stripes that end as soon as their data chunks have their replicas.
    ending: u64,
    /// Dissolved stripes that still have chunks to copy.
    pub(super) dissolving: u64,
    /// Stripes below their guaranteed fault tolerance, and the bytes of their data.
    pub(super) at_risk: u64,
    pub(super) at_risk_bytes: u64,
    /// Those that survive too few server failures, and those that do not survive a rack failure.
    pub(super) server_risk: u64,
    pub(super) rack_risk: u64,
    /// Stripes whose code is too wide for the racks.
    too_wide: u64,
    /// Stripes that would fall below their guarantee without draining servers and read-only disks.
    pub(crate) needs_draining_server: u64,
}

impl StripeProblems {
    fn combined(self, other: StripeProblems, combine: fn(u64, u64) -> u64) -> StripeProblems {
        StripeProblems {
            lost: combine(self.lost, other.lost),
            recoverable: combine(self.recoverable, other.recoverable),
            shared: combine(self.shared, other.shared),
            misplaced: combine(self.misplaced, other.misplaced),
            few_racks: combine(self.few_racks, other.few_racks),
            degraded: combine(self.degraded, other.degraded),
            ending: combine(self.ending, other.ending),
            dissolving: combine(self.dissolving, other.dissolving),
            at_risk: combine(self.at_risk, other.at_risk),
            at_risk_bytes: combine(self.at_risk_bytes, other.at_risk_bytes),
            server_risk: combine(self.server_risk, other.server_risk),
            rack_risk: combine(self.rack_risk, other.rack_risk),
            too_wide: combine(self.too_wide, other.too_wide),
            needs_draining_server: combine(self.needs_draining_server, other.needs_draining_server),
        }
    }
}

/// The assessment of a stripe.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct StripeAssessment {
    pub(super) problems: StripeProblems,
    pub(super) tolerance: FaultTolerance,
    /// Its place in the repair order: its tolerance, or [`LOWEST_PRIORITY`].
    priority: FaultTolerance,
    /// Whether it was dissolved and nothing is left to copy.
    is_finished: bool,
    /// When the stripe became degraded, or otherwise when it was last assessed.
    pub(super) since: Time,
}

/// The index of stripes that need attention, in repair order.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Health {
    pub(super) flagged: BTreeMap<ChunkId, StripeAssessment>,
    order: BTreeSet<(FaultTolerance, ChunkId)>,
    /// Dissolved stripes for which nothing is left to copy.
    pub(super) finished: BTreeSet<ChunkId>,
    pub(super) tolerances: Tolerances,
    pub(super) layout: Layout,
    /// The stripes after this one have not been assessed since the layout changed.
    pub(super) rescan: Option<ChunkId>,
    pub(super) problems: StripeProblems,
    /// The cursor of the rotation through the less endangered stripes. `scan_cursor` is that of the
    /// background scan over all stripes.
    cursor: (FaultTolerance, ChunkId),
    scan_cursor: ChunkId,
    /// The cursor of the rotation through the stripes that are as endangered as the first.
    urgent_cursor: ChunkId,
    /// When a background step last looked for absent servers, and since when the latest of them was absent.
    pub(super) absence: (Time, Option<Time>),
    /// Unavailable shards that readers are waiting for.
    pub(super) requested_shards: BTreeSet<ChunkId>,
    /// Whether every stripe has been assessed once since this master became the leader.
    pub(super) was_assessed: bool,
}

impl Health {
    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [
            ("stripes that need attention", self.flagged.len()),
            ("shards that readers wait for", self.requested_shards.len()),
        ]
    }

    /// Records that a reader needs a shard whose server is unreachable.
    pub(crate) fn request_reconstruction(&mut self, chunk: ChunkId) {
        if self.requested_shards.len() < MAX_REQUESTED_SHARDS.get() {
            self.requested_shards.insert(chunk);
        }
    }

    fn set(&mut self, stripe_id: ChunkId, assessment: Option<StripeAssessment>) {
        self.tolerances.set(stripe_id, assessment.map(|assessment| assessment.tolerance));
        let before = self.flagged.remove(&stripe_id);
        if let Some(before) = before {
            self.order.remove(&(before.priority, stripe_id));
            self.finished.remove(&stripe_id);
            self.problems = self.problems.combined(before.problems, u64::saturating_sub);
        }
        let Some(assessment) =
            assessment.filter(|assessment| assessment.problems != StripeProblems::default())
        else {
            return;
        };
        let degraded = before.filter(|before| before.problems.degraded + before.problems.at_risk > 0);
        self.flagged.insert(
            stripe_id,
            StripeAssessment { since: degraded.unwrap_or(assessment).since, ..assessment },
        );
        self.order.insert((assessment.priority, stripe_id));
        if assessment.is_finished {
            self.finished.insert(stripe_id);
        }
        self.problems = self.problems.combined(assessment.problems, u64::saturating_add);
        invariant!(
            self.order.len() == self.flagged.len(),
            "the repair order lost track of stripe {stripe_id}"
        );
    }

    /// Returns the stripes for one repair step, each with the number of server failures that it survives: the
    /// `count` most endangered, as many that are equally endangered in rotation, and as many of all in
    /// rotation. The most endangered comes last.
    pub(super) fn round(&mut self, count: usize) -> Vec<(u8, ChunkId)> {
        let Some(&(first, _)) = self.order.first() else { return Vec::new() };
        let after =
            |cursor| self.order.range((Bound::Excluded(cursor), Bound::Unbounded)).copied().take(count);
        // The first stripes stay in place while they are being repaired, and the streams may suffice for many
        // more.
        let urgent: Vec<_> =
            after((first, self.urgent_cursor)).take_while(|(priority, _)| *priority == first).collect();
        let rotation: Vec<_> = after(self.cursor).collect();
        self.urgent_cursor = urgent.get(count - 1).map_or(ChunkId::MIN, |(_, stripe_id)| *stripe_id);
        self.cursor = rotation.get(count - 1).copied().unwrap_or_default();
        let mut all: BTreeSet<_> =
            self.order.iter().copied().take(count).chain(urgent).chain(rotation).collect();
        // Their data takes the most space that it ever does, so they do not wait for the cursor.
        all.extend(
            self.finished
                .iter()
                .take(count)
                .filter_map(|stripe_id| Some((self.flagged.get(stripe_id)?.priority, *stripe_id))),
        );
        all.into_iter().rev().map(|(priority, stripe_id)| (priority.servers, stripe_id)).collect()
    }
}

impl Stripes {
    /// Returns whether stripes should be assessed now. This waits while chunkservers are still registering,
    /// because every stripe would be assessed again for each of them.
    pub(super) fn should_assess_stripes(&self, cx: &Context, cluster: &Cluster) -> bool {
        self.has_stripes_to_assess(cluster)
            && (self.health.was_assessed || cx.grace_is_over() || cluster.have_all_servers_reported(cx))
    }

    pub(crate) fn has_stripes_to_assess(&self, cluster: &Cluster) -> bool {
        cluster.locations.has_touched_stripes() || self.health.rescan.is_some()
    }

    /// Returns whether stripes have been assessed, so that it is known which lost chunks cannot be
    /// reconstructed.
    pub(crate) fn are_stripes_assessed(&self, cluster: &Cluster) -> bool {
        self.health.was_assessed || !self.has_stripes_to_assess(cluster)
    }

    /// Assesses a batch of the stripes whose shards or layout have changed.
    pub(super) fn assess_stripes(&mut self, cx: &Context, cluster: &mut Cluster, repair: &Repair) {
        if !self.should_assess_stripes(cx, cluster) {
            return;
        }
        let mut stripe_ids = cluster.locations.take_touched_stripes(stripes_per_step(cx));
        if let Some(after) = self.health.rescan {
            let page: Vec<ChunkId> = cx.catalog.stripes_after(after).take(stripes_per_step(cx)).collect();
            self.health.rescan = page.get(stripes_per_step(cx) - 1).copied();
            stripe_ids.extend(page);
        }
        let racks = shards::hosts_by_rack(cluster);
        for stripe_id in stripe_ids {
            let assessment = shards::load_stripe(cx, stripe_id)
                .map(|(code, shards)| assess(ReplicaView { cx, cluster, repair }, code, &shards, &racks));
            self.health.set(stripe_id, assessment);
        }
        self.health.was_assessed |= !self.has_stripes_to_assess(cluster);
    }

    /// Queues a batch of stripes for assessment although no change was reported: all their shards may be
    /// absent, or the racks may have changed.
    pub(crate) fn queue_periodic_assessment(&mut self, cx: &Context, cluster: &mut Cluster) {
        let count = stripes_per_step(cx);
        let page: Vec<ChunkId> = cx.catalog.stripes_after(self.health.scan_cursor).take(count).collect();
        self.health.scan_cursor = page.get(count - 1).copied().unwrap_or_default();
        page.into_iter().for_each(|stripe_id| cluster.locations.touch_stripe(stripe_id));
    }

    /// Whether a stripe has too many shards in one rack, so that it may need surplus copies in other racks.
    pub(crate) fn is_crowded(&self, stripe_id: ChunkId) -> bool {
        self.health
            .flagged
            .get(&stripe_id)
            .is_some_and(|assessment| assessment.problems.too_wide + assessment.problems.few_racks > 0)
    }

    /// Returns the problems of a shard that is present.
    pub(crate) fn shard_problem(
        &self,
        view: ReplicaView<'_>,
        stripe_id: ChunkId,
        chunk: ChunkId,
    ) -> ShardProblems {
        let ReplicaView { cx, cluster, repair } = view;
        let Some((flagged, (code, shards))) =
            self.health.flagged.get(&stripe_id).zip(shards::load_stripe(cx, stripe_id))
        else {
            return ShardProblems::default();
        };
        let is_unassigned = |filter, per_rack| {
            let placement = assign_servers(&shards::locations_of(cluster, repair, &shards, filter), per_rack);
            shards.iter().zip(placement).any(|(shard, location)| shard.id() == chunk && location.is_none())
        };
        let shares_server = flagged.problems.shared > 0 && is_unassigned(ReplicaFilter::Durable, usize::MAX);
        let crowds_rack = flagged.problems.few_racks > 0
            && is_unassigned(ReplicaFilter::NotDraining, shards::per_rack(cluster, code));
        // If shards are lost, report only those: the remaining ones are placed correctly.
        let is_exposed = flagged.problems.rack_risk > 0
            && flagged.problems.lost == 0
            && is_in_fatal_rack(cluster, repair, code, &shards, chunk);
        ShardProblems {
            in_group: shares_server.then_some(GroupProblem::SharedServer),
            crowds_rack: crowds_rack || is_exposed,
        }
    }

    /// The first stripes in the repair order that lack a shard or are below their guarantee.
    pub(super) fn endangered_stripes(
        &self,
        cx: &Context,
    ) -> impl Iterator<Item = (StripeAssessment, Code, Vec<StripeShard>)> {
        let Health { order, flagged, .. } = &self.health;
        order.iter().take(STRIPES_PER_STEP.get()).filter_map(|(_, stripe_id)| {
            let flagged = flagged
                .get(stripe_id)
                .filter(|flagged| flagged.problems.degraded + flagged.problems.at_risk > 0)?;
            shards::load_stripe(cx, *stripe_id).map(|(code, shards)| (*flagged, code, shards))
        })
    }

    /// Returns the number of servers needed by the most endangered stripes whose shards share a server.
    pub(crate) fn servers_needed_by_stripes(&self, cx: &Context) -> Option<u8> {
        let Health { order, flagged, .. } = &self.health;
        let shares_server = order.iter().take(STRIPES_PER_STEP.get()).filter(|(_, stripe_id)| {
            flagged.get(stripe_id).is_some_and(|assessment| assessment.problems.shared > 0)
        });
        shares_server
            .filter_map(|(_, stripe_id)| Some(cx.catalog.group(*stripe_id)?.code().width() as u8))
            .max()
    }

    pub(crate) fn cold_status(&self, cx: &Context, cluster: &Cluster, repair: &Repair) -> Box<ColdStatus> {
        let codes = cx.catalog.stripe_codes();
        let bytes = cx.catalog.stripe_bytes();
        let racks = shards::hosts_by_rack(cluster);
        let code = code(cx, cluster);
        Box::new(ColdStatus {
            code: code.as_ref().ok().copied(),
            why_not: code.err().unwrap_or_default(),
            groups: codes.values().sum(),
            hurt: self.health.problems.degraded,
            too_wide: codes
                .iter()
                .filter(|(code, _)| !fits_racks(**code, &racks))
                .map(|(_, count)| count)
                .sum(),
            making: self.encoder.in_flight() as u64,
            derived: self.encoder.reconstructed,
            widest: codes.keys().map(|code| code.width() as u8).max().unwrap_or(0),
            coded_bytes: bytes.encoded,
            saved_bytes: bytes.saved,
            parity_bytes: bytes.parity,
            dead_bytes: bytes.dead,
            tolerance: self.lowest_tolerance(cx, cluster),
            guaranteed: risk::lowest_guarantee(cx, cluster),
            risk: self.stripe_risk(cx, cluster, repair),
            codes: codes.keys().copied().collect(),
            assessing: self.is_assessing_stripes(cx, cluster),
        })
    }

    /// Returns the numbers of sealed chunks that are under-replicated (including missing), missing,
    /// over-replicated, and lost from memory.
    pub(crate) fn class_counts(&self, cx: &Context, cluster: &Cluster) -> (u64, u64, u64, u64) {
        let (under, missing, over, lost) = cluster.replica_counts(cx);
        let problems = self.health.problems;
        (under + problems.shared, missing.saturating_sub(problems.recoverable), over, lost)
    }
}

/// Returns the number of stripes that are assessed in one step.
pub(super) fn stripes_per_step(cx: &Context) -> usize {
    cx.config.step_budget as usize / Code::MOST.width() + 1
}

/// Computes a stripe's fault tolerance and what it needs. `racks` has the number of hosts in each rack.
fn assess(view: ReplicaView<'_>, code: Code, shards: &[StripeShard], racks: &[usize]) -> StripeAssessment {
    let ReplicaView { cx, cluster, repair } = view;
    let tolerance_with =
        |filter| shards::fatal_failures(cluster, repair, code, shards, filter).tolerance(code);
    let tolerance = tolerance_with(ReplicaFilter::Durable);
    let guaranteed = guarantee(code, racks.len());
    let server_risk = tolerance.servers < guaranteed.servers;
    let rack_risk = tolerance.racks < guaranteed.racks;
    let at_risk = server_risk || rack_risk;
    let remaining = tolerance_with(ReplicaFilter::NotDraining);
    let data = shards.iter().filter(|shard| shard.is_live_data);
    let problems = StripeProblems {
        at_risk: at_risk.into(),
        at_risk_bytes: if at_risk { data.map(|shard| shard.sealed.length).sum() } else { 0 },
        server_risk: server_risk.into(),
        rack_risk: rack_risk.into(),
        too_wide: (!fits_racks(code, racks)).into(),
        needs_draining_server: (remaining.servers < tolerance.servers
            || remaining.racks < tolerance.racks.min(guaranteed.racks))
        .into(),
        ..problems_of(view, code, shards, racks.iter().sum())
    };
    // Nothing can be done soon for a stripe that has lost data.
    let is_urgent = (problems.degraded > 0 || at_risk) && problems.recoverable == problems.lost;
    let has_lost_data =
        shards.iter().any(|shard| shard.is_live_data && shards::is_lost_shard(cluster, shard));
    let is_finished =
        problems.dissolving == 0 && !has_lost_data && shards.iter().any(|shard| shard.is_dissolved);
    StripeAssessment {
        problems,
        tolerance,
        priority: if is_urgent { tolerance } else { LOWEST_PRIORITY },
        is_finished,
        since: cx.now,
    }
}

fn problems_of(view: ReplicaView<'_>, code: Code, shards: &[StripeShard], hosts: usize) -> StripeProblems {
    let ReplicaView { cx, cluster, repair } = view;
    let is_needed = shards.iter().any(|shard| shard.is_encoded);
    let Assignment { placement, is_spread } = shards::best_assignment(
        cluster,
        code,
        &shards::locations_of(cluster, repair, shards, ReplicaFilter::NotDraining),
    );
    let needs_copies = |shard: &StripeShard| {
        let reachable = hosts.min(shard.target.replicas.into());
        shard.is_dissolved
            && !shards::is_lost_shard(cluster, shard)
            && cluster.good_places(cx, shard.id()).len() < reachable
    };
    let ending = (!is_needed).into();
    let dissolving = shards.iter().any(needs_copies).into();
    if is_spread {
        return StripeProblems { ending, dissolving, ..StripeProblems::default() };
    }
    let count =
        |matches: &dyn Fn(&StripeShard) -> bool| shards.iter().filter(|shard| matches(shard)).count() as u64;
    let lost = count(&|shard| shards::is_lost_shard(cluster, shard));
    let is_broken = lost > code.parity.into();
    let unassigned = |placement: &[Option<_>]| {
        placement.iter().filter(|location| location.is_none()).count() as u64 - lost
    };
    let shared = unassigned(&assign_servers(
        &shards::locations_of(cluster, repair, shards, ReplicaFilter::Durable),
        usize::MAX,
    ));
    StripeProblems {
        lost,
        recoverable: count(&|shard| {
            shards::is_lost_shard(cluster, shard) && !(is_broken && shard.is_live_data)
        }),
        shared: if is_needed { shared } else { 0 },
        misplaced: if is_needed { unassigned(&placement) } else { 0 },
        few_racks: (is_needed && is_complete(&placement)).into(),
        degraded: (lost > 0 || is_needed && shared > 0).into(),
        ending,
        dissolving,
        ..StripeProblems::default()
    }
}

/// Whether a shard is only in one rack, together with more shards than the stripe can lose.
fn is_in_fatal_rack(
    cluster: &Cluster,
    repair: &Repair,
    code: Code,
    shards: &[StripeShard],
    chunk: ChunkId,
) -> bool {
    let locations = shards::locations_of(cluster, repair, shards, ReplicaFilter::Durable);
    let Some((_, own)) = shards.iter().zip(&locations).find(|(shard, _)| shard.id() == chunk) else {
        return false;
    };
    own.first().is_some_and(|(_, rack)| {
        let is_confined = |copies: &Vec<ShardLocation<'_>>| copies.iter().all(|(_, other)| other == rack);
        is_confined(own) && locations.iter().filter(|copies| is_confined(copies)).count() > code.parity.into()
    })
}
