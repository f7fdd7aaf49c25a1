//! `--shard I/N`: splits a range of seeds between machines.

use std::str::FromStr;

/// One of `count` consecutive parts of a sweep. `number` starts at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    number: u64,
    count: u64,
}

impl Shard {
    /// Returns the offset of this shard's first seed in a sweep of `seeds`, and its number of seeds.
    pub fn of(self, seeds: u64) -> (u64, u64) {
        // The quotient is at most `seeds`.
        let end = |number: u64| (u128::from(seeds) * u128::from(number) / u128::from(self.count)) as u64;
        let start = end(self.number - 1);
        (start, end(self.number) - start)
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Shard, Self::Err> {
        let parse = |(number, count): (&str, &str)| {
            Some(Shard { number: number.parse().ok()?, count: count.parse().ok()? })
        };
        let shard = text.split_once('/').and_then(parse);
        shard
            .filter(|shard| (1..=shard.count).contains(&shard.number))
            .ok_or("expected I/N with I from 1 to N, such as 2/8")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_cover_each_seed_once_and_differ_by_at_most_one_seed() {
        for (seeds, count) in [(0, 3), (2, 5), (10, 1), (10_000, 7), (u64::MAX, 3)] {
            let mut next = 0;
            for number in 1..=count {
                let (start, length) = Shard { number, count }.of(seeds);
                assert_eq!(start, next);
                assert!(length.abs_diff(seeds / count) <= 1);
                next += length;
            }
            assert_eq!(next, seeds);
        }
    }

    #[test]
    fn shard_outside_its_count_is_rejected() {
        assert_eq!("8/8".parse(), Ok(Shard { number: 8, count: 8 }));
        for text in ["0/4", "5/4", "1/0", "1", "-1/4", "1/2/3", ""] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
    }
}
