//! The rack rule: a chunk's replicas are spread over as many racks as possible. Placement, repair, moves,
//! drops, `fsck` and `status` all use this definition.
//!
//! Racks can be added and servers can change racks. A background scan therefore finds chunks that violate the
//! rule, and rebalancing moves their replicas.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::Cluster;
use super::candidates::count_distinct;
use crate::context::Context;
use cairn_core_types::id::{ChunkId, ServerId};

/// How many replicas of a chunk each rack has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spread<'a>(BTreeMap<&'a str, usize>);

impl<'a> FromIterator<&'a str> for Spread<'a> {
    fn from_iter<I: IntoIterator<Item = &'a str>>(racks: I) -> Spread<'a> {
        let mut spread = Spread::default();
        racks.into_iter().for_each(|rack| spread.add(rack));
        spread
    }
}

impl<'a> Spread<'a> {
    /// Counts one more replica in `rack`.
    pub(crate) fn add(&mut self, rack: &'a str) {
        *self.0.entry(rack).or_default() += 1;
    }

    /// Returns the number of replicas in `rack`. New replicas go where this is lowest, and surplus ones are
    /// dropped where it is highest.
    pub(crate) fn rack_load(&self, rack: &str) -> usize {
        self.0.get(rack).copied().unwrap_or(0)
    }

    /// Returns the highest number of replicas in one rack.
    pub(crate) fn max_load(&self) -> usize {
        self.0.values().copied().max().unwrap_or(0)
    }

    /// Returns whether a replica in `rack` may be dropped. It may not if it is alone there while another rack
    /// has several.
    pub(crate) fn may_lose(&self, rack: &str) -> bool {
        self.rack_load(rack) > 1 || self.0.values().all(|rack_load| *rack_load <= 1)
    }

    /// Returns how many more racks a chunk with this number of replicas could span, given the racks that have
    /// room.
    pub(crate) fn lacks<'b>(&self, replicas: usize, with_room: impl Iterator<Item = &'b str>) -> usize {
        count_distinct(
            with_room.filter(|rack| self.rack_load(rack) == 0),
            replicas.saturating_sub(self.0.len()),
        )
    }
}

impl Cluster {
    /// Returns the rack of each of these servers.
    pub(crate) fn racks_of(&self, servers: impl Iterator<Item = ServerId>) -> Vec<String> {
        servers.filter_map(|id| self.rack_of(id)).map(String::from).collect()
    }

    /// Returns whether the rack rule allows dropping the replica on `server`, if `others` also have one.
    pub(crate) fn may_leave(&self, server: ServerId, others: impl Iterator<Item = ServerId>) -> bool {
        let all = others.filter(|id| *id != server).chain([server]);
        let spread: Spread<'_> = all.filter_map(|id| self.rack_of(id)).collect();
        spread.may_lose(self.rack_of(server).unwrap_or_default())
    }

    /// Returns how many more racks a fully replicated sealed chunk could span.
    pub(crate) fn lacks_racks(&self, cx: &Context, chunk: ChunkId) -> u8 {
        let Some((sealed, target)) = cx.expected(chunk) else { return 0 };
        let good = self.good_places(cx, chunk);
        if good.len() < usize::from(target.replicas) {
            return 0;
        }
        let spread: Spread<'_> = good.iter().map(|(_, rack)| *rack).collect();
        let with_room = self
            .racks_with_room(target.class, cx.config.min_free_bytes.saturating_add(sealed.length))
            .filter(|(rack, _)| spread.rack_load(rack) == 0)
            .filter_map(|(rack, mut servers)| servers.next().map(|_| rack));
        spread.lacks(target.replicas.into(), with_room) as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(racks: &str) -> Spread<'_> {
        racks.split_whitespace().collect()
    }

    #[test]
    fn missing_racks_are_limited_by_replicas_and_racks_with_room() {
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
    fn sole_replica_of_a_rack_is_retained_while_another_rack_has_several() {
        for (has, rack, may) in
            [("a a b c", "a", true), ("a a b c", "b", false), ("a b c d", "d", true), ("a a b b", "b", true)]
        {
            assert_eq!(spread(has).may_lose(rack), may, "{rack} of {has}");
        }
    }
}
