//! Selects the chunks for new stripes.
//!
//! The leader scans the chunk table in rounds, so that neighbouring chunks, which tend to be deleted
//! together, share a stripe. Candidates wait in a pool until there are k of similar length. They are cold
//! chunks, and the live shards of stripes that are to be replaced.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::copy_places::has_repair_work;
use super::env::{ReplicaView, StripeEnv};
use super::merge::{is_narrow, receivers};
use super::placement::{MIN_SERVERS, ShardLocation, assign_servers, code_for, is_complete};
use super::{ReplicaFilter, StripeShard, Stripes, shards};
use crate::cluster::Cluster;
use crate::cluster::candidates::Wanted;
use crate::context::Context;
use crate::locations::small_sort::sort_few;
use crate::repair::{Repair, base_limit};
use crate::stripes::restore::Pacing;
use cairn_core_catalog::Chunk;
use cairn_core_types::config::{MAX_CHUNK_BYTES, ms};
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::message::StorageClass;
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{levels, reached};

/// The maximum length of a data shard. A parity shard is slightly longer than the longest data shard and must
/// also fit in a chunk.
const MAX_SHARD_BYTES: u64 = MAX_CHUNK_BYTES / 2;
/// The placeholder code of a cluster that cannot use erasure coding. No chunk fits it.
const NO_CODE: Code = Code { data: 0, parity: 0 };
/// The pool's capacity: enough for all mutually incompatible lengths.
const POOL_CAPACITY: usize = 256;
/// The maximum number of pool entries that are tried as partners for one unit.
const MAX_PARTNER_TRIES: usize = 24;
/// The cost of a search for partners, in chunk table rows of the step budget.
const PARTNER_SEARCH_COST: usize = 16;
/// The interval between steps while the scan may find work.
const STEP_INTERVAL: Span = Span::from_ms(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chance {
    Last,
    Early,
}

/// Chunks that join a new stripe together or not at all.
#[derive(Clone, Debug)]
struct Unit {
    /// The id of the chunk, or of the stripe that the chunks are in now.
    unit_id: ChunkId,
    shards: Vec<StripeShard>,
    /// Whether that stripe holds so much dead data that even a narrow replacement is better.
    is_due: bool,
    /// Whether even plain replicas are better: they take no more space, or deleted data has been retained for
    /// too long.
    may_dissolve: bool,
}

/// The summary of a unit in the pool, sufficient to decide which units are compatible.
#[derive(Clone, Copy, Debug, Hash)]
struct PoolEntry {
    unit_id: ChunkId,
    is_stripe: bool,
    count: usize,
    shortest: u64,
    longest: u64,
}

impl PoolEntry {
    fn of(unit: &Unit) -> PoolEntry {
        let lengths = || unit.shards.iter().map(|shard| shard.sealed.length);
        let shortest = lengths().min().unwrap_or(0);
        let longest = lengths().max().unwrap_or(0);
        let is_stripe = unit.shards.iter().any(|shard| shard.is_encoded);
        PoolEntry { unit_id: unit.unit_id, is_stripe, count: unit.shards.len(), shortest, longest }
    }

    /// Combines two entries if they fit in one stripe. The shortest chunk must be at least three quarters as
    /// long as the longest.
    fn with(self, other: PoolEntry, code: Code) -> Option<PoolEntry> {
        let shortest = self.shortest.min(other.shortest);
        let longest = self.longest.max(other.longest);
        let combined = PoolEntry { count: self.count + other.count, shortest, longest, ..self };
        (combined.count <= code.data.into() && shortest * 4 >= longest * 3).then_some(combined)
    }
}

/// The state of one scan of the chunk table.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SelectionRound {
    /// The last chunk that was examined.
    cursor: ChunkId,
    pool: VecDeque<PoolEntry>,
    /// Whether the scan has reached the end of the table and is draining the pool.
    is_draining_pool: bool,
    /// Whether the last round started no stripe and nothing has changed since it began.
    is_idle: bool,
    /// Whether this round has started a stripe or seen a change.
    has_progressed: bool,
    /// Whether this round began while space was short, and no chunk has died or changed its replication
    /// target since.
    is_last_resort: bool,
    /// Whether the last round ended with `is_last_resort` set, so that rewriting stripes cannot free more
    /// space.
    rewrite_was_futile: bool,
    /// Whether narrow stripes may be merged in this round. That requires that no chunks were moving between
    /// stripes when it began, because those could fill the same gaps.
    may_merge: bool,
    next_step: Time,
}

impl SelectionRound {
    /// Notes that there may be new work.
    pub(super) fn mark_dirty(&mut self) {
        self.is_idle = false;
        self.has_progressed = true;
    }

    /// Notes that chunks have died or changed their replication target.
    pub(super) fn on_change(&mut self) {
        self.mark_dirty();
        self.is_last_resort = false;
        self.rewrite_was_futile = false;
    }

    fn add_to_pool(&mut self, unit: &Unit) {
        if self.pool.len() <= POOL_CAPACITY && self.pool.iter().all(|entry| entry.unit_id != unit.unit_id) {
            self.pool.push_back(PoolEntry::of(unit));
        }
    }

    /// Returns whether everything that can be encoded has been.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }
}

/// The plan for a new stripe.
pub(super) struct StripePlan {
    pub(super) code: Code,
    pub(super) data: Vec<StripeShard>,
    /// The server of each shard, and the target volume if the shard is not there yet.
    pub(super) placement: Vec<(ServerId, Option<VolumeId>)>,
}

impl Stripes {
    /// Returns the time of the next step, if the scan may find work.
    pub(crate) fn next_encoding_step(&self, cx: &Context) -> Option<Time> {
        let round = &self.encoder.round;
        (cx.catalog.has_cold() && !round.is_idle).then_some(round.next_step)
    }

    /// Returns whether rewriting stripes with dead shards may soon free `bytes`, so that nothing else has to
    /// be deleted.
    pub(crate) fn may_free_dead_shards(&self, cx: &Context, bytes: u64) -> bool {
        let encoder = &self.encoder;
        encoder.replaces_any() || cx.catalog.stripe_bytes().dead >= bytes && !encoder.round.rewrite_was_futile
    }

    /// Starts encoding stripes, up to the concurrency limit.
    pub(crate) fn step_encoding(&mut self, env: &mut StripeEnv<'_>, is_trusted: bool) {
        let cx = env.cx;
        if !cx.catalog.has_cold() || cx.now < self.encoder.round.next_step {
            return;
        }
        self.encoder.round.next_step = cx.now + cx.tick();
        if !cx.grace_is_over() || !is_trusted || cx.log.is_full() {
            return;
        }
        if cx.config.background_bytes_per_second == 0 {
            self.encoder.round =
                SelectionRound { is_idle: true, rewrite_was_futile: true, ..SelectionRound::default() };
            self.encoder.awaiting_reencode.clear();
            return;
        }
        // Even without a code, stripes can still be dissolved.
        let code = self::code(cx, env.cluster).unwrap_or(NO_CODE);
        if env.cluster.is_space_needed() && cx.catalog.stripe_bytes().dead > 0 {
            self.encoder.round.is_idle = false;
        }
        // Wait for a server that is only briefly unreachable: stripes encoded without it would stay narrow.
        if shards::hosts(env.cluster).any(|server| !server.is_usable()) || !env.cluster.locations.is_indexed()
        {
            return;
        }
        self.reencode_dissolved(env, code);
        if has_repair_work(cx, env.cluster, env.repair) {
            return;
        }
        let mut spent = 0;
        while spent < cx.config.step_budget as usize {
            let Some(cost) = self.scan_next(env, code) else { return };
            spent += cost;
        }
        self.encoder.round.next_step = cx.now + STEP_INTERVAL;
    }

    /// Encodes the chunks of dissolved stripes again. This does not wait for repairs, because no further
    /// stripes are dissolved until these chunks have released the space of their replicas.
    fn reencode_dissolved(&mut self, env: &mut StripeEnv<'_>, code: Code) {
        let cx = env.cx;
        let waiting: Vec<ChunkId> =
            self.encoder.awaiting_reencode.iter().copied().take(cx.config.step_budget as usize).collect();
        for chunk in waiting {
            let stripe = shards::load_shard(cx, chunk).and_then(|shard| shard.target.group);
            if stripe.is_some_and(|stripe| self.encoder.ending.contains(&stripe)) {
                continue;
            }
            if let Some(unit) = self.unit_by_id(env.view(), code, chunk) {
                match self.choose(env, code, &unit, Chance::Last) {
                    Some(plan) if !self.has_capacity_for(cx, env.repair, &plan) => return,
                    Some(plan) => self.start_chosen_stripe(env, plan),
                    None => self.encoder.round.add_to_pool(&unit),
                }
            }
            self.encoder.awaiting_reencode.remove(&chunk);
        }
    }

    /// Returns whether chunks of dissolved stripes are still waiting to join new ones.
    fn has_chunks_in_transit(&self) -> bool {
        let encoder = &self.encoder;
        let health = &self.health;
        health.problems.dissolving > 0
            || !health.finished.is_empty()
            || !encoder.awaiting_reencode.is_empty()
            || !encoder.ending.is_empty()
    }

    /// Dissolves a narrow stripe if its chunks fill other narrow stripes of the pool. Returns whether it did.
    fn merge(&mut self, env: &mut StripeEnv<'_>, code: Code, unit: &Unit) -> bool {
        let donor = PoolEntry::of(unit);
        let round = &self.encoder.round;
        if !donor.is_stripe
            || donor.count >= code.data.into()
            || !round.may_merge
            || env.cluster.is_space_needed()
        {
            return false;
        }
        let others = || round.pool.iter().filter(|entry| entry.unit_id != donor.unit_id);
        // Joining units that make a full stripe as they are takes less work.
        let is_partner = |entry: &PoolEntry| {
            donor.with(*entry, code).is_some_and(|combined| combined.count == code.data.into())
        };
        let singles =
            others().filter(|entry| entry.count == 1 && donor.with(**entry, code).is_some()).count();
        if others().any(is_partner) || donor.count + singles >= code.data.into() {
            return false;
        }
        let fits = |entry: &&PoolEntry| {
            entry.is_stripe && PoolEntry { count: 1, ..donor }.with(**entry, code).is_some()
        };
        let (unit_ids, counts): (Vec<ChunkId>, Vec<usize>) =
            others().filter(fits).map(|entry| (entry.unit_id, entry.count)).unzip();
        let Some(chosen) = receivers(code, donor.count, &counts) else { return false };
        let Some((_, shards)) = shards::load_stripe(env.cx, unit.unit_id) else { return false };
        if !self.dissolve_paced(env, unit.unit_id, &shards, Pacing::WithinBandwidth) {
            return false;
        }
        self.encoder.round.mark_dirty();
        // No other stripe may count on the same gaps.
        self.encoder.round.pool.retain(|entry| chosen.iter().all(|index| unit_ids[*index] != entry.unit_id));
        true
    }

    /// Examines the next chunk, or gives the oldest pool entry its last chance. Returns the budget used, or
    /// `None` to end this step.
    fn scan_next(&mut self, env: &mut StripeEnv<'_>, code: Code) -> Option<usize> {
        let cx = env.cx;
        let round = &mut self.encoder.round;
        if round.is_draining_pool || round.pool.len() > POOL_CAPACITY {
            let Some(oldest) = round.pool.pop_front() else {
                let rewrite_was_futile = round.is_last_resort;
                let is_idle = !round.has_progressed && self.encoder.encoding.is_empty();
                let is_last_resort = env.cluster.is_space_needed();
                let may_merge = self.encoder.encoding.is_empty() && !self.has_chunks_in_transit();
                self.encoder.round = SelectionRound {
                    // A round that was not allowed to merge may have skipped work.
                    is_idle: is_idle && (self.encoder.round.may_merge || !may_merge),
                    may_merge,
                    is_last_resort,
                    rewrite_was_futile,
                    next_step: cx.now + cx.tick(),
                    ..SelectionRound::default()
                };
                return None;
            };
            let Some(unit) = self.unit_by_id(env.view(), code, oldest.unit_id) else {
                return Some(1);
            };
            // Do not rewrite the stripe with a narrower code if chunks in transit may soon fill it.
            let may_be_filled = unit.is_due && self.has_chunks_in_transit() && !env.cluster.is_space_needed();
            if self.merge(env, code, &unit) || may_be_filled {
                return Some(PARTNER_SEARCH_COST);
            }
            match self.choose(env, code, &unit, Chance::Last) {
                Some(plan) if !self.has_capacity_for(cx, env.repair, &plan) => {
                    self.encoder.round.pool.push_front(oldest);
                    return None;
                }
                Some(plan) => self.start_chosen_stripe(env, plan),
                None if unit.may_dissolve && !env.cluster.is_space_needed() => {
                    self.dissolve(cx, unit.unit_id, &unit.shards, env.out)
                }
                None => {}
            }
            return Some(PARTNER_SEARCH_COST);
        }
        let Some((id, chunk)) = cx.catalog.chunks_after(Some(round.cursor)).next() else {
            round.is_draining_pool = true;
            return Some(1);
        };
        let Some(unit) = self.unit(env.view(), code, id, &chunk) else {
            self.encoder.round.cursor = id;
            return Some(if chunk.group.is_some_and(|(stripe_id, _)| stripe_id == id) {
                Code::MOST.width()
            } else {
                1
            });
        };
        match self.choose(env, code, &unit, Chance::Early) {
            Some(plan) if !self.has_capacity_for(cx, env.repair, &plan) => return None,
            Some(plan) => self.start_chosen_stripe(env, plan),
            None => self.encoder.round.add_to_pool(&unit),
        }
        self.encoder.round.cursor = id;
        Some(PARTNER_SEARCH_COST)
    }

    fn has_capacity_for(&self, cx: &Context, repair: &Repair, plan: &StripePlan) -> bool {
        self.encoder.in_flight() < base_limit(cx)
            && !plan.placement.iter().any(|(server, _)| repair.is_throttled(cx, *server))
    }

    fn start_chosen_stripe(&mut self, env: &mut StripeEnv<'_>, plan: StripePlan) {
        let is_taken = |unit_id: ChunkId| {
            plan.data.iter().any(|shard| shard.target.group.unwrap_or(shard.id()) == unit_id)
        };
        self.encoder.round.pool.retain(|entry| !is_taken(entry.unit_id));
        self.encoder.round.mark_dirty();
        self.begin_stripe(env, plan);
    }

    fn unit_by_id(&self, view: ReplicaView<'_>, code: Code, unit_id: ChunkId) -> Option<Unit> {
        self.unit(view, code, unit_id, &view.cx.catalog.chunk(unit_id)?)
    }

    /// Returns what a row of the chunk table offers to a new stripe. A cold chunk offers itself. The first
    /// parity chunk of a stripe offers that stripe's encoded data shards.
    fn unit(&self, view: ReplicaView<'_>, code: Code, id: ChunkId, chunk: &Chunk) -> Option<Unit> {
        let ReplicaView { cx, cluster, repair } = view;
        let unit = match chunk.group {
            None if chunk.class == StorageClass::Cold && chunk.goal > 1 && code != NO_CODE => {
                let fits = |shard: &StripeShard| {
                    (cx.config.cold_least_bytes..=MAX_SHARD_BYTES).contains(&shard.sealed.length)
                };
                let shard = StripeShard::of(id, chunk)
                    .filter(|shard| fits(shard) && shards::is_fully_replicated(cluster, repair, shard))?;
                Unit { unit_id: id, shards: Vec::from([shard]), is_due: false, may_dissolve: false }
            }
            Some((stripe_id, _)) if stripe_id == id => self.replaceable_stripe(view, code, stripe_id)?,
            _ => return None,
        };
        let is_free = |shard: &StripeShard| {
            !self.encoder.contains_chunk(shard.id()) && repair.targets(shard.id()).next().is_none()
        };
        unit.shards.iter().all(is_free).then_some(unit)
    }

    /// Returns the encoded data shards of a stripe that should be replaced. That is the case if a third of
    /// its data shards are dead, if any has been dead for long or space is short, or if the stripe is
    /// narrower than the cluster allows.
    fn replaceable_stripe(&self, view: ReplicaView<'_>, code: Code, stripe_id: ChunkId) -> Option<Unit> {
        let ReplicaView { cx, cluster, repair } = view;
        let dead_since = cx.catalog.group(stripe_id)?.dead_since;
        let (old_code, shards) = shards::load_stripe(cx, stripe_id)?;
        let (encoded, others): (Vec<StripeShard>, Vec<StripeShard>) =
            shards[..old_code.data.into()].iter().copied().partition(|shard| shard.is_encoded);
        // Use the absolute difference, so that a timestamp from a clock that ran ahead does not pin the
        // stripe forever.
        let dead_for = dead_since.map(|since| cx.wall.at(cx.now).0.abs_diff(since.0));
        // Wait briefly: a client that is deleting a directory may not have finished.
        let has_settled = dead_for.is_none_or(|time| ms(time) >= ms(cx.config.heartbeat_ms));
        let is_overdue = dead_for.is_some_and(|time| time >= cx.config.cold_dead_ms);
        let is_due = is_overdue
            || others.len() * 3 >= old_code.data.into() && has_settled
            || dead_for.is_some() && cluster.is_space_needed();
        let replicas: usize = encoded
            .iter()
            .filter_map(|shard| cx.catalog.chunk(shard.id()))
            .map(|chunk| usize::from(chunk.goal))
            .sum();
        let may_dissolve = is_overdue || is_due && replicas <= old_code.width();
        let is_replaceable = !encoded.is_empty()
            && !self.encoder.ending.contains(&stripe_id)
            && encoded.iter().all(|shard| !shards::sources(cluster, shard).is_empty())
            && others
                .iter()
                .all(|shard| !shard.is_live_data || shards::is_fully_replicated(cluster, repair, shard));
        (is_replaceable && (is_due || is_narrow(old_code, code) && others.is_empty())).then_some(Unit {
            unit_id: stripe_id,
            shards: encoded,
            is_due,
            may_dissolve,
        })
    }

    /// Plans a stripe from `unit` and partners from the pool. On the unit's last chance (`Chance::Last`),
    /// chunks may be copied to other servers, and a unit that is due may get a narrower code.
    fn choose(&self, env: &mut StripeEnv<'_>, code: Code, unit: &Unit, chance: Chance) -> Option<StripePlan> {
        let min_shards = if chance == Chance::Last && unit.is_due { 2 } else { code.data.into() };
        let mut summary = PoolEntry::of(unit);
        let reserved = &self.encoder.reserved;
        let mut partners: Vec<PoolEntry> = self
            .encoder
            .round
            .pool
            .iter()
            .copied()
            .filter(|entry| entry.unit_id != unit.unit_id && summary.with(*entry, code).is_some())
            .filter(|entry| reserved.contains(&entry.unit_id) == reserved.contains(&unit.unit_id))
            .collect();
        if summary.count > code.data.into()
            || summary.count + partners.iter().map(|entry| entry.count).sum::<usize>() < min_shards
        {
            return None;
        }
        if chance == Chance::Early {
            partners.reverse();
        }
        // Single chunks fill any gap, so whole stripes go first.
        partners.sort_by_key(|entry| Reverse(entry.count));
        // Encoding frees space, so it may use the reserve when space is short.
        let min_free = if env.cluster.is_space_needed() { 0 } else { env.cx.config.min_free_bytes };
        let longest = partners.iter().map(|entry| entry.longest).fold(summary.longest, u64::max);
        let one = Wanted::one(min_free.saturating_add(longest * 2), StorageClass::Standard);
        let targets = env.cluster.place(Wanted { count: 2 * code.width(), ..one }, |_, _| true);
        let locations: Vec<ShardLocation<'_>> =
            targets.iter().map(|target| (target.server, target.rack.as_str())).collect();
        let mut data = unit.shards.clone();
        let mut tries = 0;
        for entry in partners {
            let Some(combined) = summary.with(entry, code) else { continue };
            if tries == MAX_PARTNER_TRIES {
                break;
            }
            tries += 1;
            let Some(other) = self.unit_by_id(env.view(), code, entry.unit_id) else { continue };
            let extended = [&data[..], &other.shards[..]].concat();
            if other.shards.len() == entry.count
                && place_stripe(env.view(), code, &extended, &locations, chance == Chance::Last).is_some()
            {
                summary = combined;
                data = extended;
            }
        }
        let code = Code { data: data.len() as u8, parity: code.parity.min(data.len() as u8) };
        sort_few(&mut data, StripeShard::id);
        if data.len() < min_shards {
            return None;
        }
        let placement = place_stripe(env.view(), code, &data, &locations, chance == Chance::Last)?;
        if data.iter().any(|shard| shard.target.group.is_some()) {
            reached!("groups.replaced");
        }
        let location = |(shard_index, server): (usize, ServerId)| {
            let has_replica = data
                .get(shard_index)
                .is_some_and(|shard| shards::sources(env.cluster, shard).contains(&server));
            (
                server,
                targets
                    .iter()
                    .find(|target| target.server == server && !has_replica)
                    .map(|target| target.volume),
            )
        };
        let placement = placement.into_iter().enumerate().map(location).collect();
        Some(StripePlan { code, data, placement })
    }
}

/// Returns the code for new stripes, or the reason why erasure coding is unavailable.
pub(crate) fn code(cx: &Context, cluster: &Cluster) -> Result<Code, String> {
    let racks = shards::hosts_by_rack(cluster);
    let outdated = shards::hosts(cluster).filter(|server| !server.can_reconstruct_shards).count();
    let servers: usize = racks.iter().sum();
    match code_for(&racks) {
        _ if cx.catalog.rules().level < levels::ERASURE_CODING => {
            Err("not all masters run this release".into())
        }
        None if servers < MIN_SERVERS => Err(format!(
            "erasure coding needs {MIN_SERVERS} chunkservers with disks, but there are {servers}"
        )),
        None => Err("no code would survive the loss of the largest rack: the other racks have too few \
            chunkservers"
            .into()),
        Some(_) if outdated > 0 => {
            Err(format!("{outdated} chunkservers run a release without erasure coding"))
        }
        Some(_) if cx.config.background_bytes_per_second == 0 => {
            Err("`background_bytes_per_second` is 0".into())
        }
        Some(code) => Ok(code),
    }
}

/// Chooses a server for each data shard and then for each parity shard. Data shards stay where they are,
/// unless they must move and `may_move` is set.
fn place_stripe(
    view: ReplicaView<'_>,
    code: Code,
    data: &[StripeShard],
    targets: &[ShardLocation<'_>],
    may_move: bool,
) -> Option<Vec<ServerId>> {
    let ReplicaView { cluster, repair, .. } = view;
    let per_rack = shards::per_rack(cluster, code);
    let mut locations = shards::locations_of(cluster, repair, data, ReplicaFilter::Confirmed);
    if may_move {
        for (shard_index, location) in assign_servers(&locations, per_rack).into_iter().enumerate() {
            if location.is_none() {
                locations[shard_index].extend(targets);
            }
        }
    }
    locations.extend((0..code.parity).map(|_| targets.to_vec()));
    let placement = assign_servers(&locations, per_rack);
    is_complete(&placement).then(|| placement.into_iter().flatten().map(|(server, _)| server).collect())
}
