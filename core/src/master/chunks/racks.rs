//! The rack rule: a chunk's replicas are spread over as many racks as possible. Placement, repair, moves,
//! drops, `fsck` and `status` all use this definition.
//!
//! Racks can be added and servers can change racks. A background scan therefore finds chunks that violate the
//! rule, and rebalancing moves their replicas.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::id::{ChunkId, ServerId};
use crate::master::Master;

/// How many replicas of a chunk each rack has.
#[derive(Clone, Debug, Default)]
pub(in crate::master) struct Spread<'a>(BTreeMap<&'a str, usize>);

impl<'a> FromIterator<&'a str> for Spread<'a> {
    fn from_iter<I: IntoIterator<Item = &'a str>>(racks: I) -> Spread<'a> {
        let mut spread = Spread::default();
        racks.into_iter().for_each(|rack| spread.add(rack));
        spread
    }
}

impl<'a> Spread<'a> {
    /// Counts one more replica in `rack`.
    pub(super) fn add(&mut self, rack: &'a str) {
        *self.0.entry(rack).or_default() += 1;
    }

    /// Returns the number of replicas in `rack`. New replicas go where this is lowest, and surplus ones are
    /// dropped where it is highest.
    pub(super) fn crowd(&self, rack: &str) -> usize {
        self.0.get(rack).copied().unwrap_or(0)
    }

    /// Returns whether a replica in `rack` may be dropped. It may not if it is alone there while another rack
    /// has several.
    pub(super) fn may_lose(&self, rack: &str) -> bool {
        self.crowd(rack) > 1 || self.0.values().all(|crowd| *crowd <= 1)
    }

    /// Returns how many more racks a chunk with this number of replicas could span, given the racks that have
    /// room.
    pub(super) fn lacks<'b>(&self, replicas: usize, with_room: impl Iterator<Item = &'b str>) -> usize {
        let most = replicas.saturating_sub(self.0.len());
        if most == 0 {
            return 0;
        }
        with_room.filter(|rack| self.crowd(rack) == 0).collect::<BTreeSet<_>>().len().min(most)
    }
}

/// Chunks that were found to be in too few racks.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct FewRacks {
    chunks: BTreeSet<ChunkId>,
    /// The cursor of the scan over all chunks. `turn` is that of the scan over `chunks`.
    cursor: ChunkId,
    turn: ChunkId,
}

impl FewRacks {
    pub(in crate::master) fn len(&self) -> u64 {
        self.chunks.len() as u64
    }
}

impl Master {
    /// Returns the rack of each of these servers.
    pub(super) fn racks_of(&self, servers: impl Iterator<Item = ServerId>) -> Vec<String> {
        servers.filter_map(|id| self.rack_of(id)).map(String::from).collect()
    }

    /// Returns whether the rack rule allows dropping the replica on `server`, if `others` also have one.
    pub(super) fn may_leave(&self, server: ServerId, others: impl Iterator<Item = ServerId>) -> bool {
        let all = others.filter(|id| *id != server).chain([server]);
        let spread: Spread<'_> = all.filter_map(|id| self.rack_of(id)).collect();
        spread.may_lose(self.rack_of(server).unwrap_or_default())
    }

    /// Returns how many more racks a fully replicated sealed chunk could span.
    pub(in crate::master) fn lacks_racks(&self, chunk: ChunkId) -> u8 {
        let Some((sealed, goal)) = self.expected(chunk) else { return 0 };
        let good = self.good_places(chunk);
        if good.len() < usize::from(goal.replicas) {
            return 0;
        }
        let with_room = self.servers.usable().filter(|(id, server)| {
            self.stays(*id) && self.fitting_volumes(server, goal.class, sealed.length).next().is_some()
        });
        let spread: Spread<'_> = good.iter().map(|(_, rack)| *rack).collect();
        spread.lacks(goal.replicas.into(), with_room.map(|(_, server)| server.rack.as_str())) as u8
    }

    /// Scans one page of all chunks and rechecks one page of known violations. Returns those of the latter
    /// that are still in too few racks.
    pub(super) fn find_few_racks(&mut self) -> Vec<ChunkId> {
        let budget = self.config.step_budget as usize;
        if self.servers.usable().map(|(_, server)| &server.rack).collect::<BTreeSet<_>>().len() < 2 {
            self.chunks.racks = FewRacks::default();
            return Vec::new();
        }
        let next = |page: &[ChunkId]| if page.len() < budget { ChunkId(0) } else { page[page.len() - 1] };
        let page: Vec<ChunkId> = self
            .catalog
            .chunks_after(Some(self.chunks.racks.cursor))
            .take(budget)
            .map(|(id, _)| id)
            .collect();
        let found: Vec<ChunkId> = page.iter().copied().filter(|chunk| self.lacks_racks(*chunk) > 0).collect();
        let racks = &mut self.chunks.racks;
        racks.cursor = next(&page);
        racks.chunks.extend(found);
        let page: Vec<ChunkId> = racks
            .chunks
            .range((Bound::Excluded(racks.turn), Bound::Unbounded))
            .take(budget)
            .copied()
            .collect();
        racks.turn = next(&page);
        let (few, mended): (Vec<ChunkId>, Vec<ChunkId>) =
            page.into_iter().partition(|chunk| self.lacks_racks(*chunk) > 0);
        for chunk in mended {
            self.chunks.racks.chunks.remove(&chunk);
        }
        few
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(racks: &str) -> Spread<'_> {
        racks.split_whitespace().collect()
    }

    #[test]
    fn a_chunk_is_in_as_many_racks_as_there_are() {
        for (has, with_room, lacks) in [
            ("a a a", "a", 0),
            ("a a a", "a b b", 1),
            ("a a a", "b c d", 2),
            ("a a b", "a b", 0),
            ("a a b", "c", 1),
            ("a b c", "d", 0),
            ("a", "b c", 0),
        ] {
            let replicas = has.split_whitespace().count();
            assert_eq!(
                spread(has).lacks(replicas, with_room.split_whitespace()),
                lacks,
                "{has}, room in {with_room}"
            );
        }
    }

    #[test]
    fn no_rack_is_left_bare_while_another_one_has_several() {
        for (has, rack, may) in
            [("a a b c", "a", true), ("a a b c", "b", false), ("a b c d", "d", true), ("a a b b", "b", true)]
        {
            assert_eq!(spread(has).may_lose(rack), may, "{rack} of {has}");
        }
    }
}
