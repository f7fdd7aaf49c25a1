//! Replica placement: a pure random choice, weighted by free space and load, that uses distinct addresses and
//! spreads over racks.
//!
//! The search samples servers until it has a few that no other server can outrank. It therefore finds the
//! same racks and media as a visit of all servers, but visits many only if few can take the replica.

use alloc::string::String;
use alloc::vec::Vec;

use super::pool::{Pool, Rack, random_order};
use super::racks::Spread;
use cairn_core_types::id::{Address, ServerId, VolumeId};
use cairn_core_types::reached;
use cairn_core_types::rng::Rng;

/// The number of equally ranked servers among which free space and load decide. It also bounds the share of
/// new replicas that an empty server attracts, to this multiple of the average.
const CHOICES: usize = 4;
/// The number of servers that are drawn from a whole pool before its racks are searched one by one. Drawing
/// racks first would overfill the small ones.
const DRAWS: usize = 6;

/// A server that could take a replica, and the volume that would hold it.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct Candidate {
    pub(crate) server: ServerId,
    pub(crate) address: Address,
    pub(crate) volume: VolumeId,
    pub(crate) rack: String,
    /// Free bytes on that volume.
    pub(crate) free: u64,
    /// The number of streams that the server is serving.
    pub(crate) load: u32,
    /// Whether the requester had trouble with this server. It is then used only if the others do not suffice.
    pub(crate) avoid: bool,
    /// Whether the server is slow. Others in its rack are then preferred.
    pub(crate) slow: bool,
    /// How well the volume's medium suits the chunk. 0 is best.
    pub(crate) tier: u8,
}

/// Lower is better: whether the server is avoided, the replicas in its rack, its tier, whether it is slow,
/// and again whether it is avoided.
type Rank = (bool, usize, u8, bool, bool);

/// The servers to choose from.
pub(super) struct Search<'a> {
    /// Best first, each with the best tier of the servers that are in no earlier pool.
    pub(super) pools: &'a [(u8, &'a Pool)],
    /// The free bytes that a volume needs.
    pub(super) floor: u64,
    /// The servers on the writer's host. One of them is chosen first, if it is healthy and ranks as well as
    /// any other.
    pub(super) local: &'a [ServerId],
    /// Returns a server's offer, if it can take the replica.
    pub(super) candidate: &'a mut dyn FnMut(ServerId, &mut Rng) -> Option<Candidate>,
    /// Whether any server that can take the replica is slow. Called only if an avoided server is sampled.
    pub(super) is_any_slow: &'a dyn Fn() -> bool,
}

/// The best candidates so far for one replica.
#[derive(Default)]
struct Finalists {
    rank: Rank,
    candidates: Vec<Candidate>,
}

impl Finalists {
    fn offer(&mut self, rank: Rank, candidate: Candidate) {
        if self.candidates.is_empty() || rank < self.rank {
            self.rank = rank;
            self.candidates.clear();
        }
        if rank == self.rank && self.candidates.iter().all(|other| other.server != candidate.server) {
            self.candidates.push(candidate);
        }
    }

    /// Whether the search can end, if no server that it has yet to visit ranks better than `bound`.
    fn suffice(&self, bound: Rank) -> bool {
        self.candidates.len() >= if self.rank < bound { 1 } else { CHOICES } && self.rank <= bound
    }
}

impl Search<'_> {
    /// Picks up to `count` servers, one after the other, each time from a rack with the fewest replicas so
    /// far (counting `existing_racks`), at random with weight `free / (load + 1)`.
    pub(super) fn choose(
        &mut self,
        count: usize,
        existing_racks: &[String],
        rng: &mut Rng,
    ) -> Vec<Candidate> {
        let mut chosen: Vec<Candidate> = Vec::new();
        while chosen.len() < count {
            let racks = existing_racks.iter().chain(chosen.iter().map(|picked| &picked.rack));
            let mut finalists = self.finalists(&racks.map(String::as_str).collect(), &chosen, rng);
            if finalists.is_empty() {
                break;
            }
            let picked = weighted(&finalists, weight, rng);
            chosen.push(finalists.swap_remove(picked));
        }
        chosen
    }

    /// Returns some of the best-ranked servers. It searches the racks and pools in the order of their best
    /// possible rank.
    fn finalists(&mut self, spread: &Spread<'_>, chosen: &[Candidate], rng: &mut Rng) -> Vec<Candidate> {
        let pools = self.pools;
        let floor = self.floor;
        let mut finalists = Finalists::default();
        let mut visit = |servers: &mut dyn Iterator<Item = &ServerId>, bound: Rank, rng: &mut Rng| {
            while !finalists.suffice(bound)
                && let Some(id) = servers.next()
            {
                // A machine that returns with a blank disk is a new server, and the old one at that address
                // may not be declared dead yet.
                let is_distinct = |c: &Candidate| chosen.iter().all(|picked| c.address != picked.address);
                if let Some(c) = (self.candidate)(*id, rng).filter(is_distinct) {
                    // A writer whose pipeline has a slow server also blames that server's neighbours, so
                    // `avoid` ranks last if any server is slow.
                    let is_avoided = c.avoid && !(self.is_any_slow)();
                    finalists.offer((is_avoided, spread.rack_load(&c.rack), c.tier, c.slow, c.avoid), c);
                }
            }
            finalists.suffice(bound)
        };
        'search: for rack_load in 0..=spread.max_load() {
            for (tier, pool) in pools {
                let bound = (false, rack_load, *tier, false, false);
                let is_due = |rack: &&Rack| {
                    spread.rack_load(&rack.name) == rack_load && rack.with_room(floor).next().is_some()
                };
                let mut racks = random_order(&pool.racks, rng).filter(is_due).peekable();
                if racks.peek().is_some()
                    && visit(&mut random_order(&pool.servers, rng).take(DRAWS), bound, rng)
                {
                    break 'search;
                }
                if pool.servers.len() > DRAWS
                    && racks.any(|rack| visit(&mut random_order(&rack.servers, rng), bound, rng))
                {
                    break 'search;
                }
            }
        }
        if chosen.is_empty() && !self.local.is_empty() {
            let local = self.local_finalists(spread, rng);
            if !local.candidates.is_empty() && local.rank <= finalists.rank {
                reached!("placement.on_writers_host");
                return local.candidates;
            }
            reached!("placement.writers_host_unfit");
        }
        finalists.candidates
    }

    /// Returns the best-ranked of the healthy servers on the writer's host.
    fn local_finalists(&mut self, spread: &Spread<'_>, rng: &mut Rng) -> Finalists {
        let mut finalists = Finalists::default();
        for id in self.local {
            if let Some(c) = (self.candidate)(*id, rng).filter(|c| !c.avoid && !c.slow) {
                finalists.offer((false, spread.rack_load(&c.rack), c.tier, false, false), c);
            }
        }
        finalists
    }
}

/// Returns the free MiB per stream, plus 1 so that every candidate can be chosen.
fn weight(candidate: &Candidate) -> u64 {
    (candidate.free >> 20) / (u64::from(candidate.load) + 1) + 1
}

/// Returns the index of an item drawn at random with the given weights.
pub(crate) fn weighted<T>(items: &[T], weight: impl Fn(&T) -> u64, rng: &mut Rng) -> usize {
    let total: u64 = items.iter().map(&weight).sum();
    let mut draw = rng.below(total);
    for (i, item) in items.iter().enumerate() {
        let weight = weight(item);
        if draw < weight {
            return i;
        }
        draw -= weight;
    }
    items.len().saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::{BTreeMap, BTreeSet};
    use alloc::format;
    use cairn_core_types::rng::Rng;
    use proptest::prelude::{any, prop_assert_eq, proptest};

    fn choose(all: &[Candidate], count: usize, existing_racks: &[String], rng: &mut Rng) -> Vec<Candidate> {
        let mut best = Pool::default();
        let mut any = Pool::default();
        for c in all {
            best.update(c.server, None, (c.tier == 0).then_some((&c.rack, c.free)));
            any.update(c.server, None, Some((&c.rack, c.free)));
        }
        let mut search = Search {
            pools: &[(0, &best), (1, &any)],
            floor: 0,
            local: &[],
            candidate: &mut |id, _| all.iter().find(|c| c.server == id).cloned(),
            is_any_slow: &|| all.iter().any(|c| c.slow),
        };
        search.choose(count, existing_racks, rng)
    }

    /// `server rack free-GiB load [avoid]` on each line.
    fn parse(table: &str) -> Vec<Candidate> {
        let line = |line: &str| {
            let columns: Vec<&str> = line.split_whitespace().collect();
            let server = columns[0].parse().unwrap();
            Candidate {
                server: ServerId(server),
                address: Address::new(columns[0]),
                volume: VolumeId(server * 10),
                rack: columns[1].into(),
                free: columns[2].parse::<u64>().unwrap() << 30,
                load: columns[3].parse().unwrap(),
                avoid: columns.get(4) == Some(&"avoid"),
                slow: columns.get(4) == Some(&"slow"),
                tier: u8::from(columns.get(4) == Some(&"unfit")),
            }
        };
        table.lines().map(str::trim).filter(|l| !l.is_empty()).map(line).collect()
    }

    /// Returns how often each server was chosen in 1,000 draws, and the distinct sets of racks.
    fn draw(table: &str, count: usize, existing_racks: &[&str]) -> String {
        let candidates = parse(table);
        let existing_racks = existing_racks.iter().copied().map(String::from).collect::<Vec<_>>();
        let mut counts = BTreeMap::new();
        let mut racks = BTreeSet::new();
        let mut rng = Rng::new(1);
        for _ in 0..1000 {
            let chosen = choose(&candidates, count, &existing_racks, &mut rng);
            let mut set: Vec<String> = chosen.iter().map(|c| c.rack.clone()).collect();
            set.sort();
            racks.insert(set.join("+"));
            for c in chosen {
                *counts.entry(c.server.0).or_insert(0) += 1;
            }
        }
        let racks: Vec<String> = racks.into_iter().collect();
        format!("{counts:?} racks {}", racks.join(" "))
    }

    #[test]
    fn choices() {
        let three = "1 a 10 0\n2 a 10 0\n3 a 10 0";
        let racks = "1 a 10 0\n2 a 10 0\n3 b 10 0\n4 b 10 0";
        let uneven = "1 a 100 0\n2 a 10 0\n3 a 1 0";
        let loaded = "1 a 10 0\n2 a 10 9\n3 a 10 9";
        let avoided = "1 a 10 0 avoid\n2 a 10 0\n3 a 10 0";
        let table = [
            ("three of three", draw(three, 3, &[])),
            ("one of three", draw(three, 1, &[])),
            ("four asked of three", draw(three, 4, &[])),
            ("three over two racks", draw(racks, 3, &[])),
            ("two over two racks", draw(racks, 2, &[])),
            ("one where rack a has two", draw(racks, 1, &["a", "a"])),
            ("by free space", draw(uneven, 1, &[])),
            ("by load", draw(loaded, 1, &[])),
            ("avoided while others suffice", draw(avoided, 2, &[])),
            ("avoided used when needed", draw(avoided, 3, &[])),
            ("none", draw("", 3, &[])),
        ];
        let text: Vec<String> = table.iter().map(|(name, drawn)| format!("{name}: {drawn}")).collect();
        insta::assert_snapshot!(text.join("\n"));
    }

    #[test]
    fn racks_get_replicas_in_proportion_to_their_servers() {
        let rack = |n: u64| if n < 10 { "small" } else { ["a", "b", "c"][n as usize % 3] };
        let table: String = (0..100).map(|n| format!("{n} {} 10 0\n", rack(n))).collect();
        let candidates = parse(&table);
        let rng = &mut Rng::new(1);
        let in_small = (0..1_000).filter(|_| choose(&candidates, 1, &[], rng)[0].rack == "small").count();
        assert!((70..130).contains(&in_small), "{in_small}");
    }

    proptest! {
        #[test]
        fn sampling_finds_the_rank_that_a_visit_of_all_servers_finds(
            servers in proptest::collection::vec((0_u8..5, 0_u8..8, 0_u8..4, 0_u8..12), 0..40),
            existing in proptest::collection::vec(0_u8..5, 0..4),
            seed in any::<u64>(),
        ) {
            let mut remaining: Vec<Candidate> = (0..).zip(&servers).map(|(i, (rack, tier, avoid, slow))| Candidate {
                server: ServerId(i), address: Address::new(&format!("{i}")), volume: VolumeId(0),
                rack: format!("r{rack}"), free: 1, load: 0, avoid: *avoid == 0, slow: *slow == 0, tier: (*tier > 0).into(),
            }).collect();
            let mut racks: Vec<String> = existing.iter().map(|rack| format!("r{rack}")).collect();
            let any_slow = remaining.iter().any(|c| c.slow);
            for picked in choose(&remaining, 8, &racks, &mut Rng::new(seed)) {
                let load = |c: &Candidate| racks.iter().filter(|rack| **rack == c.rack).count();
                let rank = |c: &Candidate| (c.avoid && !any_slow, load(c), c.tier, c.slow, c.avoid);
                prop_assert_eq!(Some(rank(&picked)), remaining.iter().map(rank).min());
                remaining.retain(|c| c.server != picked.server);
                racks.push(picked.rack);
            }
            prop_assert_eq!(remaining.len(), servers.len().saturating_sub(8));
        }

        #[test]
        fn servers_are_distinct_and_racks_spread(
            servers in proptest::collection::vec((0_u8..4, 0_u64..1 << 40, 0_u32..9, any::<bool>()), 0..12),
            count in 1_usize..8,
            seed in any::<u64>(),
        ) {
            let candidates: Vec<Candidate> = servers.iter().enumerate().map(|(i, (rack, free, load, _))| Candidate {
                server: ServerId(i as u64), address: Address::new(&format!("{i}")),
                volume: VolumeId(0), rack: format!("r{rack}"),
                free: *free, load: *load, avoid: false, slow: false, tier: 0,
            }).collect();
            let chosen = choose(&candidates, count, &[], &mut Rng::new(seed));
            let distinct: BTreeSet<ServerId> = chosen.iter().map(|c| c.server).collect();
            prop_assert_eq!(distinct.len(), count.min(candidates.len()));
            let all: BTreeSet<&String> = candidates.iter().map(|c| &c.rack).collect();
            let used: BTreeSet<&String> = chosen.iter().map(|c| &c.rack).collect();
            prop_assert_eq!(used.len(), all.len().min(chosen.len()));
        }
    }
}
