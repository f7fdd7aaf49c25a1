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
pub(super) type ShardLocation<'a> = (ServerId, &'a str);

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

/// Assigns as many shards as possible to distinct servers, with at most `per_rack` in a rack. `candidates`
/// lists each shard's candidates in order of preference. This is a maximum matching by augmenting paths.
pub(super) fn assign_servers<'a>(
    candidates: &[Vec<ShardLocation<'a>>],
    per_rack: usize,
) -> Vec<Option<ShardLocation<'a>>> {
    let mut search = Search {
        candidates,
        per_rack,
        placement: alloc::vec![None; candidates.len()],
        seen: BTreeSet::new(),
    };
    for shard_index in 0..candidates.len() {
        search.seen.clear();
        search.try_assign(shard_index);
    }
    search.placement
}

/// Returns whether every shard is assigned.
pub(super) fn is_complete(placement: &[Option<ShardLocation<'_>>]) -> bool {
    placement.iter().all(Option::is_some)
}

struct Search<'p, 'a> {
    candidates: &'p [Vec<ShardLocation<'a>>],
    per_rack: usize,
    placement: Vec<Option<ShardLocation<'a>>>,
    /// The servers already tried for the shard that is being added.
    seen: BTreeSet<ServerId>,
}

impl<'a> Search<'_, 'a> {
    /// Returns the shards of which one must move to free a place: the shard on that server, or else all
    /// shards of a full rack.
    fn blocking_shards(&self, location: ShardLocation<'a>) -> Vec<usize> {
        let (server, rack) = location;
        let shards_where = |matches: &dyn Fn(ShardLocation<'a>) -> bool| -> Vec<usize> {
            (0..self.placement.len())
                .filter(|shard_index| self.placement[*shard_index].is_some_and(matches))
                .collect()
        };
        let on_server = shards_where(&|location| location.0 == server);
        let in_rack = shards_where(&|location| location.1 == rack);
        if on_server.is_empty() && in_rack.len() >= self.per_rack { in_rack } else { on_server }
    }

    /// Assigns a shard, displacing another one that can be reassigned if necessary. The assignment is valid
    /// after every step.
    fn try_assign(&mut self, shard_index: usize) -> bool {
        let candidates = self.candidates;
        if let Some(free) =
            candidates[shard_index].iter().find(|location| self.blocking_shards(**location).is_empty())
        {
            self.placement[shard_index] = Some(*free);
            return true;
        }
        for location in &candidates[shard_index] {
            if !self.seen.insert(location.0) {
                continue;
            }
            for other in self.blocking_shards(*location) {
                let previous = self.placement[other].take();
                self.placement[shard_index] = Some(*location);
                if self.try_assign(other) {
                    return true;
                }
                self.placement[shard_index] = None;
                self.placement[other] = previous;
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

    fn is_valid_assignment(placement: &[ShardLocation<'_>], per_rack: usize) -> bool {
        let count = |matches: &dyn Fn(&ShardLocation<'_>) -> bool| {
            placement.iter().filter(|location| matches(location)).count()
        };
        placement.iter().all(|one| {
            count(&|location| location.0 == one.0) == 1 && count(&|location| location.1 == one.1) <= per_rack
        })
    }

    /// Returns the size of the largest valid assignment, by brute force.
    fn max<'a>(candidates: &[Vec<ShardLocation<'a>>], taken: &[ShardLocation<'a>], per_rack: usize) -> usize {
        let Some((first, rest)) = candidates.split_first() else { return taken.len() };
        let with = first
            .iter()
            .map(|location| [taken, &[*location]].concat())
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
            let location = |server: &u64| (ServerId(*server), ["a", "b", "c"][racks[*server as usize]]);
            let candidates: Vec<Vec<ShardLocation<'_>>> = servers.iter().map(|of| of.iter().map(location).collect()).collect();
            let found = assign_servers(&candidates, per_rack);
            prop_assert!(found.iter().zip(&candidates).all(|(location, of)| location.is_none_or(|location| of.contains(&location))));
            let found: Vec<ShardLocation<'_>> = found.into_iter().flatten().collect();
            prop_assert!(is_valid_assignment(&found, per_rack));
            prop_assert_eq!(found.len(), max(&candidates, &[], per_rack));
        }
    }
}
