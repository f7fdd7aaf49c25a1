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
use super::merge::{is_narrow, receivers};
use super::placement::{MIN_SERVERS, Place, code_for, homes, is_complete};
use super::{Counting, StripeShard, Stripes, shards};
use crate::cluster::{Cluster, placement};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::locations::small_sort::sort_few;
use crate::repair::Repair;
use cairn_core_catalog::Chunk;
use cairn_core_types::config::{MAX_CHUNK_BYTES, ms};
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::levels;
use cairn_core_types::message::StorageClass;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The maximum length of a data shard. A parity shard is slightly longer than the longest data shard and must
/// also fit in a chunk.
const MAX_SHARD_BYTES: u64 = MAX_CHUNK_BYTES / 2;
/// The placeholder code of a cluster that cannot use erasure coding. No chunk fits it.
const NONE: Code = Code { data: 0, parity: 0 };
/// The pool's capacity: enough for all mutually incompatible lengths.
const POOL_CAPACITY: usize = 256;
/// The maximum number of pool entries that are tried as partners for one unit.
const TRIES: usize = 24;
/// The cost of a search for partners, in chunk table rows of the step budget.
const PARTNER_SEARCH_COST: usize = 16;
/// The interval between steps while the scan may find work.
const STEP_INTERVAL: Span = Span::from_ms(20);

/// Chunks that join a new stripe together or not at all.
#[derive(Clone, Debug)]
struct Unit {
    /// The id of the chunk, or of the stripe that the chunks are in now.
    name: ChunkId,
    parts: Vec<StripeShard>,
    /// Whether that stripe holds so much dead data that even a narrow replacement is better.
    is_due: bool,
    /// Whether even plain replicas are better: they take no more space, or deleted data has been retained for
    /// too long.
    may_dissolve: bool,
}

/// The summary of a unit in the pool, sufficient to decide which units are compatible.
#[derive(Clone, Copy, Debug, Hash)]
struct PoolEntry {
    name: ChunkId,
    is_stripe: bool,
    count: usize,
    shortest: u64,
    longest: u64,
}

impl PoolEntry {
    fn of(unit: &Unit) -> PoolEntry {
        let lengths = || unit.parts.iter().map(|part| part.sealed.length);
        let (shortest, longest) = (lengths().min().unwrap_or(0), lengths().max().unwrap_or(0));
        let is_stripe = unit.parts.iter().any(|part| part.is_encoded);
        PoolEntry { name: unit.name, is_stripe, count: unit.parts.len(), shortest, longest }
    }

    /// Combines two entries if they fit in one stripe. The shortest chunk must be at least three quarters as
    /// long as the longest.
    fn with(self, other: PoolEntry, code: Code) -> Option<PoolEntry> {
        let (shortest, longest) = (self.shortest.min(other.shortest), self.longest.max(other.longest));
        let both = PoolEntry { count: self.count + other.count, shortest, longest, ..self };
        (both.count <= code.data.into() && shortest * 4 >= longest * 3).then_some(both)
    }
}

/// The state of one scan of the chunk table.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Round {
    /// The last chunk that was examined.
    cursor: ChunkId,
    pool: VecDeque<PoolEntry>,
    /// Whether the scan has reached the end of the table and is draining the pool.
    is_ending: bool,
    /// Whether the last round started no stripe and nothing has changed since it began.
    is_idle: bool,
    /// Whether this round has started a stripe or seen a change.
    found: bool,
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

impl Round {
    /// Notes that there may be new work.
    pub(super) fn mark_dirty(&mut self) {
        (self.is_idle, self.found) = (false, true);
    }

    /// Notes that chunks have died or changed their replication target.
    pub(super) fn on_change(&mut self) {
        self.mark_dirty();
        (self.is_last_resort, self.rewrite_was_futile) = (false, false);
    }

    fn add_to_pool(&mut self, unit: &Unit) {
        if self.pool.len() <= POOL_CAPACITY && self.pool.iter().all(|met| met.name != unit.name) {
            self.pool.push_back(PoolEntry::of(unit));
        }
    }

    /// Returns whether everything that can be encoded has been.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }
}

/// The plan for a new stripe.
pub(super) struct Choice {
    pub(super) code: Code,
    pub(super) data: Vec<StripeShard>,
    /// The server of each shard, and the target volume if the shard is not there yet.
    pub(super) homes: Vec<(ServerId, Option<VolumeId>)>,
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
    pub(crate) fn step_encoding(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        is_trusted: bool,
        out: &mut Outbox,
    ) {
        if !cx.catalog.has_cold() || cx.now < self.encoder.round.next_step {
            return;
        }
        self.encoder.round.next_step = cx.now + cx.tick();
        if !cx.grace_is_over() || !is_trusted || cx.log.is_full() {
            return;
        }
        if cx.config.background_bytes_per_second == 0 {
            self.encoder.round = Round { is_idle: true, rewrite_was_futile: true, ..Round::default() };
            self.encoder.to_encode.clear();
            return;
        }
        // Even without a code, stripes can still be dissolved.
        let code = self::code(cx, cluster).unwrap_or(NONE);
        if cluster.is_space_needed() && cx.catalog.stripe_bytes().dead > 0 {
            self.encoder.round.is_idle = false;
        }
        // Wait for a server that is only briefly unreachable: stripes encoded without it would stay narrow.
        if shards::hosts(cluster).any(|server| !server.is_usable()) || !cluster.locations.is_indexed() {
            return;
        }
        self.reencode_dissolved(cx, cluster, repair, code, out);
        if has_repair_work(cx, cluster, repair) {
            return;
        }
        let mut looks = 0;
        while looks < cx.config.step_budget as usize {
            let Some(took) = self.scan_next(cx, cluster, repair, code, out) else { return };
            looks += took;
        }
        self.encoder.round.next_step = cx.now + STEP_INTERVAL;
    }

    /// Encodes the chunks of dissolved stripes again. This does not wait for repairs, because no further
    /// stripes are dissolved until these chunks have released the space of their replicas.
    fn reencode_dissolved(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        code: Code,
        out: &mut Outbox,
    ) {
        let waiting: Vec<ChunkId> =
            self.encoder.to_encode.iter().copied().take(cx.config.step_budget as usize).collect();
        for chunk in waiting {
            let stripe = shards::part(cx, chunk).and_then(|part| part.goal.group);
            if stripe.is_some_and(|stripe| self.encoder.ending.contains(&stripe)) {
                continue;
            }
            if let Some(unit) = self.current_unit(cx, cluster, repair, code, chunk) {
                match self.choose(cx, cluster, repair, code, &unit, true) {
                    Some(choice) if !self.has_capacity_for(cx, repair, &choice) => return,
                    Some(choice) => self.start_chosen_stripe(cx, cluster, repair, choice, out),
                    None => self.encoder.round.add_to_pool(&unit),
                }
            }
            self.encoder.to_encode.remove(&chunk);
        }
    }

    /// Returns whether chunks of dissolved stripes are still waiting to join new ones.
    fn has_chunks_in_transit(&self) -> bool {
        let (encoder, health) = (&self.encoder, &self.health);
        health.problems.dissolving > 0
            || !health.finished.is_empty()
            || !encoder.to_encode.is_empty()
            || !encoder.ending.is_empty()
    }

    /// Dissolves a narrow stripe if its chunks fill other narrow stripes of the pool. Returns whether it did.
    fn merge(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        repair: &mut Repair,
        code: Code,
        unit: &Unit,
        out: &mut Outbox,
    ) -> bool {
        let (donor, round) = (PoolEntry::of(unit), &self.encoder.round);
        if !donor.is_stripe
            || donor.count >= code.data.into()
            || !round.may_merge
            || cluster.is_space_needed()
        {
            return false;
        }
        let others = || round.pool.iter().filter(|met| met.name != donor.name);
        // Joining units that make a full stripe as they are takes less work.
        let is_partner =
            |met: &PoolEntry| donor.with(*met, code).is_some_and(|both| both.count == code.data.into());
        let singles = others().filter(|met| met.count == 1 && donor.with(**met, code).is_some()).count();
        if others().any(is_partner) || donor.count + singles >= code.data.into() {
            return false;
        }
        let fits =
            |met: &&PoolEntry| met.is_stripe && PoolEntry { count: 1, ..donor }.with(**met, code).is_some();
        let (names, counts): (Vec<ChunkId>, Vec<usize>) =
            others().filter(fits).map(|met| (met.name, met.count)).unzip();
        let Some(chosen) = receivers(code, donor.count, &counts) else { return false };
        let Some((_, parts)) = shards::parts(cx, unit.name) else { return false };
        if !self.dissolve_paced(cx, cluster, repair, (unit.name, &parts), false, out) {
            return false;
        }
        self.encoder.round.mark_dirty();
        // No other stripe may count on the same gaps.
        self.encoder.round.pool.retain(|met| chosen.iter().all(|index| names[*index] != met.name));
        true
    }

    /// Examines the next chunk, or gives the oldest pool entry its last chance. Returns the budget used, or
    /// `None` to end this step.
    fn scan_next(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        code: Code,
        out: &mut Outbox,
    ) -> Option<usize> {
        let round = &mut self.encoder.round;
        if round.is_ending || round.pool.len() > POOL_CAPACITY {
            let Some(oldest) = round.pool.pop_front() else {
                let (found, rewrite_was_futile) = (round.found, round.is_last_resort);
                let (is_idle, is_last_resort) =
                    (!found && self.encoder.encoding.is_empty(), cluster.is_space_needed());
                let may_merge = self.encoder.encoding.is_empty() && !self.has_chunks_in_transit();
                self.encoder.round = Round {
                    // A round that was not allowed to merge may have skipped work.
                    is_idle: is_idle && (self.encoder.round.may_merge || !may_merge),
                    may_merge,
                    is_last_resort,
                    rewrite_was_futile,
                    next_step: cx.now + cx.tick(),
                    ..Round::default()
                };
                return None;
            };
            let Some(unit) = self.current_unit(cx, cluster, repair, code, oldest.name) else {
                return Some(1);
            };
            // Do not rewrite the stripe with a narrower code if chunks in transit may soon fill it.
            let may_be_filled = unit.is_due && self.has_chunks_in_transit() && !cluster.is_space_needed();
            if self.merge(cx, cluster, repair, code, &unit, out) || may_be_filled {
                return Some(PARTNER_SEARCH_COST);
            }
            match self.choose(cx, cluster, repair, code, &unit, true) {
                Some(choice) if !self.has_capacity_for(cx, repair, &choice) => {
                    self.encoder.round.pool.push_front(oldest);
                    return None;
                }
                Some(choice) => self.start_chosen_stripe(cx, cluster, repair, choice, out),
                None if unit.may_dissolve && !cluster.is_space_needed() => {
                    self.dissolve(cx, unit.name, &unit.parts, out)
                }
                None => {}
            }
            return Some(PARTNER_SEARCH_COST);
        }
        let Some((id, chunk)) = cx.catalog.chunks_after(Some(round.cursor)).next() else {
            round.is_ending = true;
            return Some(1);
        };
        let Some(unit) = self.unit(cx, cluster, repair, code, id, &chunk) else {
            self.encoder.round.cursor = id;
            return Some(if chunk.group.is_some_and(|(name, _)| name == id) {
                Code::MOST.width()
            } else {
                1
            });
        };
        match self.choose(cx, cluster, repair, code, &unit, false) {
            Some(choice) if !self.has_capacity_for(cx, repair, &choice) => return None,
            Some(choice) => self.start_chosen_stripe(cx, cluster, repair, choice, out),
            None => self.encoder.round.add_to_pool(&unit),
        }
        self.encoder.round.cursor = id;
        Some(PARTNER_SEARCH_COST)
    }

    fn has_capacity_for(&self, cx: &Context, repair: &Repair, choice: &Choice) -> bool {
        self.encoder.in_flight() < cx.config.repair_streams as usize
            && !choice.homes.iter().any(|(server, _)| repair.is_throttled(cx, *server))
    }

    fn start_chosen_stripe(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        choice: Choice,
        out: &mut Outbox,
    ) {
        let is_taken =
            |name: ChunkId| choice.data.iter().any(|part| part.goal.group.unwrap_or(part.id()) == name);
        self.encoder.round.pool.retain(|met| !is_taken(met.name));
        self.encoder.round.mark_dirty();
        self.begin_stripe(cx, cluster, repair, choice, out);
    }

    fn current_unit(
        &self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
        code: Code,
        name: ChunkId,
    ) -> Option<Unit> {
        self.unit(cx, cluster, repair, code, name, &cx.catalog.chunk(name)?)
    }

    /// Returns what a row of the chunk table offers to a new stripe. A cold chunk offers itself. The first
    /// parity chunk of a stripe offers that stripe's encoded data shards.
    fn unit(
        &self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
        code: Code,
        id: ChunkId,
        chunk: &Chunk,
    ) -> Option<Unit> {
        let unit = match chunk.group {
            None if chunk.class == StorageClass::Cold && chunk.goal > 1 && code != NONE => {
                let fits = |part: &StripeShard| {
                    (cx.config.cold_least_bytes..=MAX_SHARD_BYTES).contains(&part.sealed.length)
                };
                let part = StripeShard::of(id, chunk)
                    .filter(|part| fits(part) && shards::is_fully_replicated(cluster, repair, part))?;
                Unit { name: id, parts: Vec::from([part]), is_due: false, may_dissolve: false }
            }
            Some((name, _)) if name == id => self.replaceable(cx, cluster, repair, code, name)?,
            _ => return None,
        };
        let is_free =
            |part: &StripeShard| !self.encoder.has(part.id()) && repair.targets(part.id()).next().is_none();
        unit.parts.iter().all(is_free).then_some(unit)
    }

    /// Returns the encoded data shards of a stripe that should be replaced. That is the case if a third of
    /// its data shards are dead, if any has been dead for long or space is short, or if the stripe is
    /// narrower than the cluster allows.
    fn replaceable(
        &self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
        code: Code,
        name: ChunkId,
    ) -> Option<Unit> {
        let (dead_since, (old, parts)) = (cx.catalog.group(name)?.dead_since, shards::parts(cx, name)?);
        let (encoded, others): (Vec<StripeShard>, Vec<StripeShard>) =
            parts[..old.data.into()].iter().copied().partition(|part| part.is_encoded);
        // Use the absolute difference, so that a timestamp from a clock that ran ahead does not pin the
        // stripe forever.
        let dead_for = dead_since.map(|since| cx.wall.at(cx.now).0.abs_diff(since.0));
        // Wait briefly: a client that is deleting a directory may not have finished.
        let has_settled = dead_for.is_none_or(|time| ms(time) >= ms(cx.config.heartbeat_ms));
        let is_overdue = dead_for.is_some_and(|time| time >= cx.config.cold_dead_ms);
        let is_due = is_overdue
            || others.len() * 3 >= old.data.into() && has_settled
            || dead_for.is_some() && cluster.is_space_needed();
        let replicas: usize = encoded
            .iter()
            .filter_map(|part| cx.catalog.chunk(part.id()))
            .map(|chunk| usize::from(chunk.goal))
            .sum();
        let may_dissolve = is_overdue || is_due && replicas <= old.width();
        let can = !encoded.is_empty()
            && !self.encoder.ending.contains(&name)
            && encoded.iter().all(|part| !shards::sources(cluster, part).is_empty())
            && others
                .iter()
                .all(|part| !part.is_live_data || shards::is_fully_replicated(cluster, repair, part));
        (can && (is_due || is_narrow(old, code) && others.is_empty())).then_some(Unit {
            name,
            parts: encoded,
            is_due,
            may_dissolve,
        })
    }

    /// Plans a stripe from `unit` and partners from the pool. On the unit's last chance (`is_last`), chunks
    /// may be copied to other servers, and a unit that is due may get a narrower code.
    fn choose(
        &self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &Repair,
        code: Code,
        unit: &Unit,
        is_last: bool,
    ) -> Option<Choice> {
        let min = if is_last && unit.is_due { 2 } else { code.data.into() };
        let (mut all, reserved) = (PoolEntry::of(unit), &self.encoder.reserved);
        let mut fitting: Vec<PoolEntry> = self
            .encoder
            .round
            .pool
            .iter()
            .copied()
            .filter(|met| met.name != unit.name && all.with(*met, code).is_some())
            .filter(|met| reserved.contains(&met.name) == reserved.contains(&unit.name))
            .collect();
        if all.count > code.data.into()
            || all.count + fitting.iter().map(|met| met.count).sum::<usize>() < min
        {
            return None;
        }
        if !is_last {
            fitting.reverse();
        }
        // Single chunks fill any gap, so whole stripes go first.
        fitting.sort_by_key(|met| Reverse(met.count));
        // Encoding frees space, so it may use the reserve when space is short.
        let floor = if cluster.is_space_needed() { 0 } else { cx.config.min_free_bytes };
        let longest = fitting.iter().map(|met| met.longest).fold(all.longest, u64::max);
        let candidates =
            cluster.candidates_with(floor.saturating_add(longest * 2), StorageClass::Standard, &[], |_| true);
        let targets = placement::choose(&candidates, 2 * code.width(), &[], &mut cluster.rng);
        let places: Vec<Place<'_>> =
            targets.iter().map(|target| (target.server, target.rack.as_str())).collect();
        let mut data = unit.parts.clone();
        let mut tries = 0..TRIES;
        for met in fitting {
            let Some(both) = all.with(met, code) else { continue };
            if tries.next().is_none() {
                break;
            }
            let Some(other) = self.current_unit(cx, cluster, repair, code, met.name) else { continue };
            let more = [&data[..], &other.parts[..]].concat();
            if other.parts.len() == met.count
                && place_stripe(cluster, repair, code, &more, &places, is_last).is_some()
            {
                (all, data) = (both, more);
            }
        }
        let code = Code { data: data.len() as u8, parity: code.parity.min(data.len() as u8) };
        sort_few(&mut data, StripeShard::id);
        let homes =
            place_stripe(cluster, repair, code, &data, &places, is_last).filter(|_| data.len() >= min)?;
        if data.iter().any(|part| part.goal.group.is_some()) {
            reached!("groups.replaced");
        }
        let home = |(member, server): (usize, ServerId)| {
            let is_there =
                data.get(member).is_some_and(|part| shards::sources(cluster, part).contains(&server));
            (
                server,
                targets
                    .iter()
                    .find(|target| target.server == server && !is_there)
                    .map(|target| target.volume),
            )
        };
        let homes = homes.into_iter().enumerate().map(home).collect();
        Some(Choice { code, data, homes })
    }
}

/// Returns the code for new stripes, or the reason why erasure coding is unavailable.
pub(crate) fn code(cx: &Context, cluster: &Cluster) -> Result<Code, String> {
    let (racks, old) =
        (shards::hosts_by_rack(cluster), shards::hosts(cluster).filter(|server| !server.derives).count());
    let servers: usize = racks.iter().sum();
    match code_for(&racks) {
        _ if cx.catalog.rules().level < levels::JOINED => Err("not all masters run this release".into()),
        None if servers < MIN_SERVERS => Err(format!(
            "erasure coding needs {MIN_SERVERS} chunkservers with disks, but there are {servers}"
        )),
        None => Err("no code would survive the loss of the largest rack: the other racks have too few \
            chunkservers"
            .into()),
        Some(_) if old > 0 => Err(format!("{old} chunkservers run a release without erasure coding")),
        Some(_) if cx.config.background_bytes_per_second == 0 => {
            Err("`background_bytes_per_second` is 0".into())
        }
        Some(code) => Ok(code),
    }
}

/// Chooses a server for each data shard and then for each parity shard. Data shards stay where they are,
/// unless they must move and `may_move` is set.
fn place_stripe(
    cluster: &Cluster,
    repair: &Repair,
    code: Code,
    data: &[StripeShard],
    targets: &[Place<'_>],
    may_move: bool,
) -> Option<Vec<ServerId>> {
    let per_rack = shards::per_rack(cluster, code);
    let mut places = shards::places_of(cluster, repair, data, Counting::Sure);
    if may_move {
        for (member, home) in homes(&places, per_rack).into_iter().enumerate() {
            places[member].extend(targets.iter().filter(|_| home.is_none()));
        }
    }
    places.extend((0..code.parity).map(|_| targets.to_vec()));
    let homes = homes(&places, per_rack);
    is_complete(&homes).then(|| homes.into_iter().flatten().map(|(server, _)| server).collect())
}
