//! Which groups need something: an index, brought up to date whenever anything is heard of a member. A lost member that can be derived is not missing.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;

use super::homes::{Place, fits_racks, homes, is_whole};
use super::risk::{Layout, Tolerances};
use super::tolerance::guarantee;
use super::{Counting, Part};
use crate::code::Code;
use crate::id::ChunkId;
use crate::master::Master;
use crate::message::{ColdStatus, FaultTolerance, GroupProblem};
use crate::time::Time;

/// The turn of groups for which nothing can be derived, and that share no server.
const LATER: FaultTolerance = FaultTolerance { servers: u8::MAX, racks: u8::MAX };
/// Groups that are seen to in one step: so many of the most endangered, and as many others in turn.
const ROUND: usize = 32;
/// Somebody waits for so many chunks at the most.
const MOST_ASKED: usize = 256;

/// What is wrong with groups, in members; of one, or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::master) struct Harm {
    /// Nobody has them.
    pub(super) lost: u64,
    /// Those of them by which no file has lost anything.
    pub(in crate::master) spared: u64,
    /// They are on the server of another one.
    pub(in crate::master) shared: u64,
    /// The same if what is to go were gone.
    pub(in crate::master) homeless: u64,
    /// Groups that have too many in one rack, and could be spread.
    pub(in crate::master) few_racks: u64,
    /// Groups that have lost some, or share a server.
    pub(super) hurt: u64,
    /// Groups that only wait for replicas to end.
    ending: u64,
    /// Those of them that were dissolved, and of which something is still to be copied.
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
    pub(in crate::master) needs_leaver: u64,
}

impl Harm {
    fn with(self, other: Harm, how: fn(u64, u64) -> u64) -> Harm {
        Harm {
            lost: how(self.lost, other.lost),
            spared: how(self.spared, other.spared),
            shared: how(self.shared, other.shared),
            homeless: how(self.homeless, other.homeless),
            few_racks: how(self.few_racks, other.few_racks),
            hurt: how(self.hurt, other.hurt),
            ending: how(self.ending, other.ending),
            dissolving: how(self.dissolving, other.dissolving),
            at_risk: how(self.at_risk, other.at_risk),
            at_risk_bytes: how(self.at_risk_bytes, other.at_risk_bytes),
            server_risk: how(self.server_risk, other.server_risk),
            rack_risk: how(self.rack_risk, other.rack_risk),
            too_wide: how(self.too_wide, other.too_wide),
            needs_leaver: how(self.needs_leaver, other.needs_leaver),
        }
    }
}

/// A group that needs something.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Needy {
    pub(super) harm: Harm,
    pub(super) tolerance: FaultTolerance,
    /// Its place in the repair order: its tolerance, or [`LATER`].
    turn: FaultTolerance,
    /// It was dissolved, and nothing is left to copy.
    is_finished: bool,
    /// Since when.
    pub(super) since: Time,
}

/// The index.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Health {
    pub(super) needy: BTreeMap<ChunkId, Needy>,
    order: BTreeSet<(FaultTolerance, ChunkId)>,
    /// Dissolved stripes for which nothing is left to copy.
    pub(super) finished: BTreeSet<ChunkId>,
    pub(super) tolerances: Tolerances,
    pub(super) layout: Layout,
    /// The stripes after this one have not been assessed since the layout changed.
    pub(super) rescan: Option<ChunkId>,
    pub(in crate::master) harm: Harm,
    /// Where the next look at the less endangered ones begins, and the slow one at all groups.
    cursor: (FaultTolerance, ChunkId),
    slow_cursor: ChunkId,
    /// Members that somebody wants to read, and can't.
    pub(super) asked: BTreeSet<ChunkId>,
    /// All groups were looked at once since this master leads.
    pub(super) was_judged: bool,
}

impl Health {
    pub(in crate::master) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("groups that need something", self.needy.len()), ("members that are asked for", self.asked.len())]
    }

    /// Somebody wants to read a member whose server is away.
    pub(in crate::master) fn ask_for(&mut self, chunk: ChunkId) {
        if self.asked.len() < MOST_ASKED {
            self.asked.insert(chunk);
        }
    }

    fn set(&mut self, name: ChunkId, found: Option<Needy>) {
        self.tolerances.set(name, found.map(|found| found.tolerance));
        let before = self.needy.remove(&name);
        if let Some(before) = before {
            self.order.remove(&(before.turn, name));
            self.finished.remove(&name);
            self.harm = self.harm.with(before.harm, u64::saturating_sub);
        }
        let Some(found) = found.filter(|found| found.harm != Harm::default()) else { return };
        let degraded = before.filter(|before| before.harm.hurt + before.harm.at_risk > 0);
        self.needy.insert(name, Needy { since: degraded.unwrap_or(found).since, ..found });
        self.order.insert((found.turn, name));
        if found.is_finished {
            self.finished.insert(name);
        }
        self.harm = self.harm.with(found.harm, u64::saturating_add);
    }

    /// The stripes for one repair step, each with the number of server failures that it survives, the most endangered last.
    pub(in crate::master) fn round(&mut self) -> Vec<(u8, ChunkId)> {
        let later: Vec<_> =
            self.order.range((Bound::Excluded(self.cursor), Bound::Unbounded)).take(ROUND).collect();
        self.cursor = if later.len() < ROUND { <_>::default() } else { *later[ROUND - 1] };
        let mut all: BTreeSet<_> = self.order.iter().take(ROUND).chain(later).copied().collect();
        // Their data takes the most space that it ever does, so they do not wait for the cursor.
        all.extend(
            self.finished.iter().take(ROUND).filter_map(|name| Some((self.needy.get(name)?.turn, *name))),
        );
        all.into_iter().rev().map(|(turn, name)| (turn.servers, name)).collect()
    }
}

impl Master {
    /// Whether there are groups to look at. While chunkservers are still arriving, each would be looked at for each of them.
    pub(in crate::master) fn has_groups_to_judge(&self, now: Time) -> bool {
        self.has_stripes_to_assess()
            && (self.chunks.health.was_judged || self.grace_is_over(now) || self.has_heard_all())
    }

    pub(in crate::master) fn has_stripes_to_assess(&self) -> bool {
        self.chunks.locations.has_touched_groups() || self.chunks.health.rescan.is_some()
    }

    /// Whether it is known which lost chunks are missing.
    pub(in crate::master) fn knows_groups(&self) -> bool {
        self.chunks.health.was_judged || !self.has_stripes_to_assess()
    }

    /// How many groups are looked at in one step.
    pub(in crate::master) fn groups_a_step(&self) -> usize {
        self.config.step_budget as usize / Code::MOST.width() + 1
    }

    /// Looks at some groups of whose members something was heard.
    pub(in crate::master) fn judge_groups(&mut self, now: Time) {
        if !self.has_groups_to_judge(now) {
            return;
        }
        let mut names = self.chunks.locations.take_touched_groups(self.groups_a_step());
        if let Some(after) = self.chunks.health.rescan {
            let page: Vec<ChunkId> = self.catalog.groups_after(after).take(self.groups_a_step()).collect();
            self.chunks.health.rescan = page.get(self.groups_a_step() - 1).copied();
            names.extend(page);
        }
        let racks = self.hosts_by_rack();
        for name in names {
            let found = self.parts(name).map(|(code, parts)| self.assess(now, code, &parts, &racks));
            self.chunks.health.set(name, found);
        }
        self.chunks.health.was_judged |= !self.has_stripes_to_assess();
    }

    /// Has some groups looked at of which nothing was heard: all their members may be away, or the racks be others.
    pub(in crate::master) fn touch_some_groups(&mut self) {
        let count = self.groups_a_step();
        let page: Vec<ChunkId> =
            self.catalog.groups_after(self.chunks.health.slow_cursor).take(count).collect();
        self.chunks.health.slow_cursor = page.get(count - 1).copied().unwrap_or_default();
        page.into_iter().for_each(|name| self.chunks.locations.touch_group(name));
    }

    pub(super) fn is_lost_part(&self, part: &Part) -> bool {
        self.readable(part).next().is_none()
    }

    /// Computes a stripe's fault tolerance and what it needs. `racks` has the number of hosts in each rack.
    fn assess(&self, now: Time, code: Code, parts: &[Part], racks: &[usize]) -> Needy {
        let tolerance_with = |counting| self.fatal_failures(code, parts, counting).tolerance(code);
        let (tolerance, guaranteed) = (tolerance_with(Counting::There), guarantee(code, racks.len()));
        let (server_risk, rack_risk) =
            (tolerance.servers < guaranteed.servers, tolerance.racks < guaranteed.racks);
        let at_risk = server_risk || rack_risk;
        let remaining = tolerance_with(Counting::Staying);
        let data = parts.iter().filter(|part| part.is_living);
        let harm = Harm {
            at_risk: at_risk.into(),
            at_risk_bytes: if at_risk { data.map(|part| part.sealed.length).sum() } else { 0 },
            server_risk: server_risk.into(),
            rack_risk: rack_risk.into(),
            too_wide: (!fits_racks(code, racks)).into(),
            needs_leaver: (remaining.servers < tolerance.servers
                || remaining.racks < tolerance.racks.min(guaranteed.racks))
            .into(),
            ..self.harm_of(code, parts, racks.iter().sum())
        };
        // Nothing can be done soon for a stripe that has lost data.
        let is_urgent = (harm.hurt > 0 || at_risk) && harm.spared == harm.lost;
        let has_lost_data = parts.iter().any(|part| part.is_living && self.is_lost_part(part));
        let is_finished = harm.dissolving == 0 && !has_lost_data && parts.iter().any(|part| part.is_leaving);
        Needy { harm, tolerance, turn: if is_urgent { tolerance } else { LATER }, is_finished, since: now }
    }

    fn harm_of(&self, code: Code, parts: &[Part], hosts: usize) -> Harm {
        let is_needed = parts.iter().any(|part| part.is_coded);
        let (staying, is_spread) = self.best_homes(code, &self.places_of(parts, Counting::Staying));
        let is_copied = |part: &Part| {
            let reachable = hosts.min(part.goal.replicas.into());
            part.is_leaving && !self.is_lost_part(part) && self.good_places(part.id()).len() < reachable
        };
        let (ending, dissolving) = ((!is_needed).into(), parts.iter().any(is_copied).into());
        if is_spread {
            return Harm { ending, dissolving, ..Harm::default() };
        }
        let count = |is: &dyn Fn(&Part) -> bool| parts.iter().filter(|part| is(part)).count() as u64;
        let lost = count(&|part| self.is_lost_part(part));
        let is_broken = lost > code.parity.into();
        let unhoused = |homes: &[Option<_>]| homes.iter().filter(|home| home.is_none()).count() as u64 - lost;
        let shared = unhoused(&homes(&self.places_of(parts, Counting::There), usize::MAX));
        Harm {
            lost,
            spared: count(&|part| self.is_lost_part(part) && !(is_broken && part.is_living)),
            shared: if is_needed { shared } else { 0 },
            homeless: if is_needed { unhoused(&staying) } else { 0 },
            few_racks: (is_needed && is_whole(&staying)).into(),
            hurt: (lost > 0 || is_needed && shared > 0).into(),
            ending,
            dissolving,
            ..Harm::default()
        }
    }

    /// Whether a chunk that nobody has can be derived, or is needed by no file.
    pub(in crate::master) fn is_spared(&self, chunk: ChunkId) -> bool {
        let Some(entry) = self.catalog.chunk(chunk) else { return false };
        let Some((code, parts)) = entry.group.and_then(|(name, _)| self.parts(name)) else { return false };
        !entry.is_living()
            || parts.iter().filter(|part| self.is_lost_part(part)).count() <= code.parity.into()
    }

    /// What is wrong with a member that is there, and whether it is one too many in its rack.
    pub(in crate::master) fn member_problem(
        &self,
        name: ChunkId,
        chunk: ChunkId,
    ) -> (Option<GroupProblem>, bool) {
        let Some((needy, (code, parts))) = self.chunks.health.needy.get(&name).zip(self.parts(name)) else {
            return (None, false);
        };
        let is_left_out = |counting, per_rack| {
            let homes = homes(&self.places_of(&parts, counting), per_rack);
            parts.iter().zip(homes).any(|(part, home)| part.id() == chunk && home.is_none())
        };
        let shares = needy.harm.shared > 0 && is_left_out(Counting::There, usize::MAX);
        let crowds = needy.harm.few_racks > 0 && is_left_out(Counting::Staying, self.per_rack(code));
        // With lost shards, those are the finding; the others are where they belong.
        let is_exposed =
            needy.harm.rack_risk > 0 && needy.harm.lost == 0 && self.is_in_fatal_rack(code, &parts, chunk);
        (shares.then_some(GroupProblem::SharedServer), crowds || is_exposed)
    }

    /// Whether a shard is only in one rack, together with more shards than the stripe can lose.
    fn is_in_fatal_rack(&self, code: Code, parts: &[Part], chunk: ChunkId) -> bool {
        let places = self.places_of(parts, Counting::There);
        let Some((_, own)) = parts.iter().zip(&places).find(|(part, _)| part.id() == chunk) else {
            return false;
        };
        own.first().is_some_and(|(_, rack)| {
            let is_confined = |copies: &Vec<Place<'_>>| copies.iter().all(|(_, other)| other == rack);
            is_confined(own)
                && places.iter().filter(|copies| is_confined(copies)).count() > code.parity.into()
        })
    }

    /// The first stripes in the repair order that lack a shard or are below their guarantee.
    pub(super) fn endangered_stripes(&self) -> impl Iterator<Item = (Needy, Code, Vec<Part>)> {
        let Health { order, needy, .. } = &self.chunks.health;
        order.iter().take(ROUND).filter_map(|(_, name)| {
            let needy = needy.get(name).filter(|needy| needy.harm.hurt + needy.harm.at_risk > 0)?;
            self.parts(*name).map(|(code, parts)| (*needy, code, parts))
        })
    }

    /// How many servers it takes for the most endangered groups that share one.
    pub(in crate::master) fn wanted_by_groups(&self) -> Option<u8> {
        let Health { order, needy, .. } = &self.chunks.health;
        let shares =
            order.iter().take(ROUND).filter(|(_, name)| needy.get(name).is_some_and(|it| it.harm.shared > 0));
        shares.filter_map(|(_, name)| Some(self.catalog.group(*name)?.code().width() as u8)).max()
    }

    pub(in crate::master) fn cold_status(&self, now: Time) -> Box<ColdStatus> {
        let (codes, bytes, racks) =
            (self.catalog.group_codes(), self.catalog.group_bytes(), self.hosts_by_rack());
        let code = self.code();
        Box::new(ColdStatus {
            code: code.as_ref().ok().copied(),
            why_not: code.err().unwrap_or_default(),
            groups: codes.values().sum(),
            hurt: self.chunks.health.harm.hurt,
            too_wide: codes
                .iter()
                .filter(|(code, _)| !fits_racks(**code, &racks))
                .map(|(_, count)| count)
                .sum(),
            making: self.chunks.coder.under_way() as u64,
            derived: self.chunks.coder.derived,
            widest: codes.keys().map(|code| code.width() as u8).max().unwrap_or(0),
            coded_bytes: bytes.coded,
            saved_bytes: bytes.saved,
            parity_bytes: bytes.parity,
            dead_bytes: bytes.dead,
            tolerance: self.lowest_tolerance(),
            guaranteed: self.lowest_guarantee(),
            risk: self.stripe_risk(now),
            codes: codes.keys().copied().collect(),
            assessing: self.is_assessing_stripes(),
        })
    }
}
