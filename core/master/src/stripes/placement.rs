//! Chooses the cluster's erasure code and assigns each shard of a stripe to a server. Pure functions.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use cairn_core_types::erasure::Code;
use cairn_core_types::id::ServerId;

/// The supported codes, lowest overhead first. Each survives at least as many failures as three replicas.
const CODES: [Code; 4] = [
    Code { data: 6, parity: 3 },
    Code { data: 4, parity: 2 },
    Code { data: 3, parity: 2 },
    Code { data: 2, parity: 2 },
];

/// The number of servers that the narrowest code needs, including one spare.
pub(super) const MIN_SERVERS: usize = 5;

/// A server and its rack.
pub(super) type Place<'a> = (ServerId, &'a str);

/// Returns the best code for racks with these server counts. One server is left spare for repairs.
pub fn code_for(racks: &[usize]) -> Option<Code> {
    CODES.into_iter().find(|code| racks.iter().sum::<usize>() > code.width() && fits_racks(*code, racks))
}

/// Returns whether a stripe can be spread so that it survives the loss of a rack. With a single rack that is
/// impossible, and the requirement is waived.
pub fn fits_racks(code: Code, racks: &[usize]) -> bool {
    racks.len() < 2
        || racks.iter().map(|servers| *servers.min(&code.parity.into())).sum::<usize>() >= code.width()
}

/// Assigns as many shards as possible to distinct servers, with at most `per_rack` in a rack. `places` lists
/// each shard's candidates in order of preference. This is a maximum matching by augmenting paths.
pub(super) fn homes<'a>(places: &[Vec<Place<'a>>], per_rack: usize) -> Vec<Option<Place<'a>>> {
    let mut search =
        Search { places, per_rack, homes: alloc::vec![None; places.len()], seen: BTreeSet::new() };
    for member in 0..places.len() {
        search.seen.clear();
        search.settle(member);
    }
    search.homes
}

/// Returns whether every shard is assigned.
pub(super) fn is_complete(homes: &[Option<Place<'_>>]) -> bool {
    homes.iter().all(Option::is_some)
}

struct Search<'p, 'a> {
    places: &'p [Vec<Place<'a>>],
    per_rack: usize,
    homes: Vec<Option<Place<'a>>>,
    /// The servers already tried for the shard that is being added.
    seen: BTreeSet<ServerId>,
}

impl<'a> Search<'_, 'a> {
    /// Returns the shards of which one must move to free a place: the shard on that server, or else all
    /// shards of a full rack.
    fn blocking_shards(&self, (server, rack): Place<'a>) -> Vec<usize> {
        let at = |is: &dyn Fn(Place<'a>) -> bool| -> Vec<usize> {
            (0..self.homes.len()).filter(|member| self.homes[*member].is_some_and(is)).collect()
        };
        let (there, near) = (at(&|home| home.0 == server), at(&|home| home.1 == rack));
        if there.is_empty() && near.len() >= self.per_rack { near } else { there }
    }

    /// Assigns a shard, displacing another one that can be reassigned if necessary. The assignment is valid
    /// after every step.
    fn settle(&mut self, member: usize) -> bool {
        let places = self.places;
        if let Some(free) = places[member].iter().find(|place| self.blocking_shards(**place).is_empty()) {
            self.homes[member] = Some(*free);
            return true;
        }
        for place in &places[member] {
            if !self.seen.insert(place.0) {
                continue;
            }
            for other in self.blocking_shards(*place) {
                let was = self.homes[other].take();
                self.homes[member] = Some(*place);
                if self.settle(other) {
                    return true;
                }
                (self.homes[member], self.homes[other]) = (None, was);
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::collection::vec;
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    #[test]
    fn code_is_chosen_by_server_and_rack_counts() {
        let table: [(&[usize], &str); 11] = [
            (&[4], ""),
            (&[5], "2+2"),
            (&[6], "3+2"),
            (&[9], "4+2"),
            (&[10], "6+3"),
            (&[5, 5], "2+2"),
            (&[6, 1], ""),
            (&[3, 3, 1], "3+2"),
            (&[3, 2, 2], "4+2"),
            (&[6, 2, 2], "4+2"),
            (&[4, 3, 3], "6+3"),
        ];
        for (racks, code) in table {
            assert_eq!(code_for(racks).map(|code| code.to_string()).unwrap_or_default(), code, "{racks:?}");
        }
    }

    fn is_valid_assignment(homes: &[Place<'_>], per_rack: usize) -> bool {
        let count = |is: &dyn Fn(&Place<'_>) -> bool| homes.iter().filter(|home| is(home)).count();
        homes
            .iter()
            .all(|one| count(&|home| home.0 == one.0) == 1 && count(&|home| home.1 == one.1) <= per_rack)
    }

    /// Returns the size of the largest valid assignment, by brute force.
    fn max<'a>(places: &[Vec<Place<'a>>], taken: &[Place<'a>], per_rack: usize) -> usize {
        let Some((first, rest)) = places.split_first() else { return taken.len() };
        let with = first
            .iter()
            .map(|place| [taken, &[*place]].concat())
            .filter(|all| is_valid_assignment(all, per_rack));
        with.map(|all| max(rest, &all, per_rack)).fold(max(rest, taken, per_rack), usize::max)
    }

    proptest! {
        #[test]
        fn assignment_is_valid_and_maximal(
            servers in vec(vec(0_u64..9, 0..4), 1..8),
            racks in vec(0_usize..3, 9),
            per_rack in 2_usize..5,
        ) {
            let place = |server: &u64| (ServerId(*server), ["a", "b", "c"][racks[*server as usize]]);
            let places: Vec<Vec<Place<'_>>> = servers.iter().map(|of| of.iter().map(place).collect()).collect();
            let found = homes(&places, per_rack);
            prop_assert!(found.iter().zip(&places).all(|(home, of)| home.is_none_or(|home| of.contains(&home))));
            let found: Vec<Place<'_>> = found.into_iter().flatten().collect();
            prop_assert!(is_valid_assignment(&found, per_rack));
            prop_assert_eq!(found.len(), max(&places, &[], per_rack));
        }
    }
}
