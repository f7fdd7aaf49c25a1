//! The fault tolerance of a stripe, computed from where its shards are, and how evenly a cluster can hold it.
//! Pure functions.

use alloc::vec::Vec;

use super::placement::{ShardLocation, assign_servers};
use cairn_core_types::erasure::Code;
use cairn_core_types::id::ServerId;
use cairn_core_types::message::FaultTolerance;

/// A shard and all of its intact copies.
pub(super) struct Shard<'a> {
    pub(super) copies: Vec<ShardLocation<'a>>,
    /// Files or snapshots may refer to it. Losing only parity and deleted chunks loses no data.
    pub(super) holds_data: bool,
}

/// The smallest failures that lose data. Both lists are empty if data is already lost.
pub(super) struct FatalFailures<'a> {
    pub(super) servers: Vec<ServerId>,
    pub(super) racks: Vec<&'a str>,
}

impl<'a> FatalFailures<'a> {
    pub(super) fn of(code: Code, shards: &[Shard<'a>]) -> FatalFailures<'a> {
        FatalFailures {
            servers: smallest_fatal_set(code, shards, |(server, _)| server),
            racks: smallest_fatal_set(code, shards, |(_, rack)| rack),
        }
    }

    /// One failure fewer is always survived. Surplus copies are temporary, so the result never exceeds the
    /// parity count.
    pub(super) fn tolerance(&self, code: Code) -> FaultTolerance {
        let survived = |fatal: usize| fatal.saturating_sub(1).min(code.parity.into()) as u8;
        FaultTolerance { servers: survived(self.servers.len()), racks: survived(self.racks.len()) }
    }
}

/// Data is lost when m + 1 shards are gone and one of them holds data. A stripe has at most 126 such sets of
/// shards, so all are tried.
fn smallest_fatal_set<'a, D: Copy + PartialEq>(
    code: Code,
    shards: &[Shard<'a>],
    domain_of: impl Fn(ShardLocation<'a>) -> D,
) -> Vec<D> {
    let mut domains: Vec<D> = Vec::new();
    let mut bit_of = |location: &ShardLocation<'a>| {
        let domain = domain_of(*location);
        let index = domains.iter().position(|known| *known == domain).unwrap_or_else(|| {
            domains.push(domain);
            domains.len() - 1
        });
        // Ignoring a copy can only lower the result.
        1_u64.checked_shl(index as u32).unwrap_or(0)
    };
    let masks: Vec<u64> =
        shards.iter().map(|shard| shard.copies.iter().fold(0, |mask, copy| mask | bit_of(copy))).collect();
    let data = shards.iter().rev().fold(0_u32, |set, shard| set << 1 | u32::from(shard.holds_data));
    let fatal = (0..1_u32 << shards.len())
        .filter(|set| set & data != 0 && set.count_ones() == u32::from(code.parity) + 1)
        .map(|set| {
            (0..masks.len()).filter(|shard| set >> shard & 1 == 1).fold(0, |all, shard| all | masks[shard])
        })
        .min_by_key(|mask: &u64| mask.count_ones())
        .unwrap_or(0);
    (0..u64::BITS)
        .zip(domains)
        .filter(|(index, _)| fatal >> index & 1 == 1)
        .map(|(_, domain)| domain)
        .collect()
}

/// Whether the stripe survives the loss of any one rack, counting all copies of its shards.
pub(super) fn survives_any_rack(code: Code, copies: &[Vec<ShardLocation<'_>>]) -> bool {
    let lost_with =
        |rack| copies.iter().filter(|shard| shard.iter().all(|(_, shard_rack)| *shard_rack == rack)).count();
    copies.iter().flatten().all(|(_, rack)| lost_with(*rack) <= code.parity.into())
}

/// What a stripe is guaranteed to survive in a cluster with this number of racks.
pub(super) fn guarantee(code: Code, racks: usize) -> FaultTolerance {
    FaultTolerance { servers: code.parity, racks: (racks > 1).into() }
}

/// Returns the number of shards that fit in racks with these server counts, at one per server and at most
/// `limit` per rack.
pub(super) fn capacity(racks: &[usize], limit: usize) -> usize {
    racks.iter().map(|servers| limit.min(*servers)).sum()
}

/// The most shards that one rack should hold: the parity count if the racks allow that, otherwise as few as
/// they allow.
pub(super) fn rack_limit(code: Code, racks: &[usize]) -> usize {
    if racks.len() < 2 {
        return usize::MAX;
    }
    let parity = usize::from(code.parity);
    (parity..code.width()).find(|limit| capacity(racks, *limit) >= code.width()).unwrap_or(parity)
}

/// Completes `assigned` so that every shard with a copy counts on one server, and shards that must share
/// servers share them evenly.
pub(super) fn spread_evenly<'a>(
    copies: &[Vec<ShardLocation<'a>>],
    mut assigned: Vec<Option<ShardLocation<'a>>>,
) -> Vec<Option<ShardLocation<'a>>> {
    // Each change either assigns a shard or narrows the gap between two servers, so the loop ends.
    loop {
        let load = |location: &ShardLocation<'a>| {
            assigned.iter().flatten().filter(|other| other.0 == location.0).count()
        };
        let improvement = (0..copies.len()).find_map(|shard| {
            let best = copies[shard].iter().copied().min_by_key(load)?;
            assigned[shard].is_none_or(|current| load(&best) + 1 < load(&current)).then_some((shard, best))
        });
        match improvement {
            Some((shard, location)) => assigned[shard] = Some(location),
            None => return assigned,
        }
    }
}

/// The shards to copy elsewhere so that the fullest server holds fewer, and how many that server holds.
pub(super) fn on_fullest_server(copies: &[Vec<ShardLocation<'_>>]) -> (Vec<usize>, usize) {
    let assigned = spread_evenly(copies, assign_servers(copies, usize::MAX));
    let load = |shard: &usize| {
        assigned[*shard]
            .map_or(0, |location| assigned.iter().flatten().filter(|other| other.0 == location.0).count())
    };
    let max_load = (0..copies.len()).map(|shard| load(&shard)).max().unwrap_or(0);
    ((0..copies.len()).filter(|shard| load(shard) == max_load).collect(), max_load)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::rng::Rng;

    const RACKS: [&str; 4] = ["a", "b", "c", "d"];

    /// Shards are separated by spaces and copies by `+`. `b2` is server 2 of rack b, and `-` is a lost shard.
    fn copies(layout: &str) -> Vec<Vec<ShardLocation<'_>>> {
        fn location(name: &str) -> ShardLocation<'_> {
            (ServerId(u64::from_str_radix(name, 16).unwrap()), &name[..1])
        }
        layout
            .split(' ')
            .map(|shard| shard.split('+').filter(|name| *name != "-").map(location).collect())
            .collect()
    }

    #[test]
    fn tolerance_follows_the_placement() {
        for (data, layout, expected) in [
            (4, "a1 a2 a3 a4 a5 a6", (2, 0)),
            (4, "a1 a2 b1 b2 c1 c2", (2, 1)),
            (4, "a1 a2 a3 b1 b2 c1", (2, 0)),
            (4, "a1 a1 b1 b2 c1 c2", (1, 1)),
            (4, "a1 a1 a1 b2 c1 c2", (0, 0)),
            (4, "- a2 b1 b2 c1 c2", (1, 0)),
            (4, "- - b1 b2 c1 c2", (0, 0)),
            (4, "- - - b2 c1 c2", (0, 0)),
            (4, "a1 a1+a2 b1 b2 c1 c2", (2, 1)),
            (2, "a1 b1 c1 d1", (2, 2)),
            (2, "a1+b1+c1 a2+b2+c2 - -", (2, 2)),
            (6, "a1 a2 a3 b1 b2 b3 c1 c2 c3", (3, 1)),
            (6, "a1 a1 a3 b1 b2 b3 c1 c2 c3", (2, 1)),
            (6, "a1 a1 a3 b1 b1 b3 c1 c2 c3", (1, 1)),
        ] {
            let shard = |(index, copies)| Shard { copies, holds_data: index < data };
            let shards: Vec<Shard<'_>> = copies(layout).into_iter().enumerate().map(shard).collect();
            let code = Code { data: data as u8, parity: (shards.len() - data) as u8 };
            let found = FatalFailures::of(code, &shards).tolerance(code);
            assert_eq!((found.servers, found.racks), expected, "{layout}");
        }
    }

    #[test]
    fn the_fatal_set_is_the_smallest_that_loses_data_in_random_placements() {
        let rng = &mut Rng::stream(1, "tolerance");
        for _ in 0..500 {
            let (data, parity) = *rng.pick(&[(2, 2), (3, 2), (4, 2), (3, 3), (6, 3)]).unwrap();
            let code = Code { data, parity };
            let count = 2 + rng.below(8);
            let servers: Vec<ShardLocation<'_>> =
                (0..count).map(|id| (ServerId(id), *rng.pick(&RACKS).unwrap())).collect();
            let shard = |index: usize| Shard {
                copies: (0..*rng.pick(&[0, 1, 1, 1, 1, 1, 2, 3]).unwrap())
                    .map(|_| *rng.pick(&servers).unwrap())
                    .collect(),
                holds_data: index == 0 || index < data.into() && rng.chance(2, 3),
            };
            let shards: Vec<Shard<'_>> = (0..code.width()).map(shard).collect();
            let loses_data = |is_down: &dyn Fn(&ShardLocation<'_>) -> bool| {
                let mut lost_shards = shards.iter().filter(|shard| shard.copies.iter().all(is_down));
                lost_shards.clone().count() > parity.into() && lost_shards.any(|shard| shard.holds_data)
            };
            let fewest = |domains: u64, index_of: &dyn Fn(&ShardLocation<'_>) -> u64| {
                let fatal =
                    (0..1_u64 << domains).filter(|set| loses_data(&|at| set >> index_of(at) & 1 == 1));
                fatal.map(|set| set.count_ones() as usize).min()
            };
            let found = FatalFailures::of(code, &shards);
            assert!(loses_data(&|at| found.servers.contains(&at.0)));
            assert!(loses_data(&|at| found.racks.contains(&at.1)));
            assert_eq!(Some(found.servers.len()), fewest(count, &|at| at.0.0));
            assert_eq!(Some(found.racks.len()), fewest(4, &|at| u64::from(at.1.as_bytes()[0] - b'a')));
        }
    }

    #[test]
    fn the_rack_limit_is_the_parity_count_or_the_lowest_that_fits() {
        let table: [(&[usize], usize); 6] =
            [(&[7], usize::MAX), (&[3, 2, 2], 2), (&[3, 2, 1], 3), (&[4, 3], 3), (&[6, 1], 5), (&[3, 2], 2)];
        for (racks, limit) in table {
            assert_eq!(rack_limit(Code { data: 4, parity: 2 }, racks), limit, "{racks:?}");
        }
    }

    #[test]
    fn a_second_copy_relieves_the_fullest_server() {
        assert_eq!(on_fullest_server(&copies("a1 a1 a1 a2 a3 -")), (Vec::from([0, 1, 2]), 3));
        assert_eq!(on_fullest_server(&copies("a1+a2 a1 a1 a2 a3 a4")).1, 2);
    }
}
