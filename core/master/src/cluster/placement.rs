//! Replica placement: a pure random choice, weighted by free space and load, that uses distinct addresses and
//! spreads over racks.

use alloc::string::String;
use alloc::vec::Vec;

use super::racks::Spread;
use cairn_core_types::id::{Address, ServerId, VolumeId};
use cairn_core_types::rng::Rng;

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

/// Picks up to `count` of the candidates, one after the other, each time from a rack with the fewest replicas so far
/// (counting `existing_racks`), at random with weight `free / (load + 1)`.
pub(crate) fn choose(
    candidates: &[Candidate],
    count: usize,
    existing_racks: &[String],
    rng: &mut Rng,
) -> Vec<Candidate> {
    let mut spread: Spread<'_> = existing_racks.iter().map(String::as_str).collect();
    let mut remaining: Vec<&Candidate> = candidates.iter().collect();
    let any_slow = remaining.iter().any(|candidate| candidate.slow);
    let mut chosen: Vec<Candidate> = Vec::new();
    while chosen.len() < count && !remaining.is_empty() {
        // A writer whose pipeline has a slow server also blames that server's neighbours, so `avoid` ranks
        // last if any server is slow.
        let rank = |c: &Candidate| (c.avoid && !any_slow, spread.rack_load(&c.rack), c.tier, c.slow, c.avoid);
        let best = remaining.iter().map(|c| rank(c)).min().unwrap_or_default();
        let pool: Vec<usize> = (0..remaining.len()).filter(|&i| rank(remaining[i]) == best).collect();
        let picked = remaining.remove(pool[weighted(&pool, |&i| weight(remaining[i]), rng)]);
        spread.add(&picked.rack);
        // A machine that returns with a blank disk is a new server, and the old one at that address may not
        // be declared dead yet.
        remaining.retain(|c| c.address != picked.address);
        chosen.push(picked.clone());
    }
    chosen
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
        let (candidates, existing_racks) =
            (parse(table), existing_racks.iter().copied().map(String::from).collect::<Vec<_>>());
        let (mut counts, mut racks) = (BTreeMap::new(), BTreeSet::new());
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

    proptest! {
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
