//! Determines a chunk's final length from its replicas' votes. A pure function (chunk protocol, rules 1, 2, 5
//! to 7, 20).
//!
//! Every commit reached W of the M granted replicas, so any M − W + 1 valid votes include a replica that
//! holds all committed data. Replicas of one version are prefixes of one byte sequence, so the longest vote
//! contains every other.

use alloc::vec::Vec;

/// The voting state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Ballot {
    /// Its server is reachable but has not voted yet.
    Waiting,
    /// Its server is unreachable, and may return.
    Away,
    /// Its vote does not count: the replica is corrupt or the server has a different incarnation.
    Void,
    /// It durably holds this prefix and accepts no more writes.
    Prefix {
        /// Length in bytes.
        length: u64,
        /// CRC32 of that prefix.
        crc: u32,
    },
}

/// The vote of a server that has no data of the chunk.
pub(super) const ABSENT: Ballot = Ballot::Prefix { length: 0, crc: 0 };

/// The next action of a seal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Decision {
    /// Wait for more votes: `answered` valid ones have arrived, and `needed` are required.
    Wait { needed: u8, answered: u8 },
    /// Too few replicas hold the longest prefix: those in `short` must copy the rest from `holders`.
    Complete { length: u64, crc: u32, holders: Vec<usize>, short: Vec<usize> },
    /// The length is final.
    Seal { length: u64, crc: u32, holders: Vec<usize> },
    /// Only one surviving replica holds the longest prefix: another server must stand in for the lost ones.
    StandIn { length: u64 },
    /// Replicas of equal length have different contents. The master never guesses which is right.
    Conflict { length: u64 },
}

/// How long the seal has been waiting for votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timeouts {
    /// Replicas that have not voted are still awaited.
    Waiting,
    /// The grace period is over: votes beyond the required number are no longer awaited.
    GraceOver,
    /// Replicas that have not voted are presumed lost.
    Over,
}

/// Decides the next action. The first `granted_count` ballots belong to the granted replicas, and only those
/// count towards the required votes. The others belong to stand-ins, which only add durable copies.
///
/// With `sufficient_length`, one prefix of at least that length replaces the required votes (rules 21 and
/// 22).
pub(super) fn decide(
    ballots: &[Ballot],
    granted_count: usize,
    quorum: u8,
    sufficient_length: Option<u64>,
    stage: Timeouts,
) -> Decision {
    struct Vote {
        slot: usize,
        length: u64,
        crc: u32,
    }
    let mut votes = Vec::new();
    for (slot, ballot) in ballots.iter().enumerate() {
        if let Ballot::Prefix { length, crc } = *ballot {
            votes.push(Vote { slot, length, crc });
        }
    }
    let answered = votes.iter().filter(|vote| vote.slot < granted_count).count();
    let needed = granted_count.saturating_sub(usize::from(quorum)) + 1;
    let wait = Decision::Wait { needed: needed as u8, answered: answered as u8 };
    let is_covered =
        sufficient_length.is_some_and(|end| end == 0 || votes.iter().any(|vote| vote.length >= end));
    // A granted replica whose disk hangs must not delay a seal that does not need its vote.
    let waiting = ballots[if is_covered { granted_count } else { 0 }..].contains(&Ballot::Waiting);
    if (answered < needed && !is_covered) || (waiting && stage == Timeouts::Waiting) {
        return wait;
    }
    if votes.is_empty() && is_covered {
        return Decision::Seal { length: 0, crc: 0, holders: Vec::new() };
    }
    let Some(length) = votes.iter().map(|vote| vote.length).max() else { return wait };
    let (longest, shorter): (Vec<Vote>, Vec<Vote>) =
        votes.into_iter().partition(|vote| vote.length == length);
    let holders: Vec<usize> = longest.iter().map(|vote| vote.slot).collect();
    let crc = longest[0].crc;
    if longest.iter().any(|vote| vote.crc != crc) {
        return Decision::Conflict { length };
    }
    // An empty chunk has no data to lose.
    let required_holders = if length == 0 { 1 } else { usize::from(quorum.min(2)) };
    if holders.len() >= required_holders {
        return Decision::Seal { length, crc, holders };
    }
    let short: Vec<usize> = shorter.iter().map(|vote| vote.slot).collect();
    if !short.is_empty() {
        Decision::Complete { length, crc, holders, short }
    } else if stage == Timeouts::Over && !waiting {
        Decision::StandIn { length }
    } else {
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::String;
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    /// `5` is a vote for 5 bytes, `5!` one with different contents, `?` waiting, `-` away and `x` void.
    fn parse(text: &str) -> Vec<Ballot> {
        let one = |word: &str| match word {
            "?" => Ballot::Waiting,
            "-" => Ballot::Away,
            "x" => Ballot::Void,
            _ => {
                let length: u64 = word.trim_end_matches('!').parse().unwrap();
                Ballot::Prefix { length, crc: length as u32 + u32::from(word.ends_with('!')) * 100 }
            }
        };
        text.split_whitespace().map(one).collect()
    }

    #[test]
    fn decisions() {
        let cases = [
            ("9 9 9", 2),
            ("9 9 ?", 2),
            ("9 9 -", 2),
            ("9 5 5", 2),
            ("9 5 -", 2),
            ("9 - -", 2),
            ("9 x 5", 2),
            ("9 x x", 2),
            ("9 ? ?", 2),
            ("0 0 -", 2),
            ("0 - -", 3),
            ("9 - -", 3),
            ("9 5 0", 3),
            ("9 9 5", 1),
            ("9 9 -", 1),
            ("9 9! 5", 2),
            ("9", 1),
            ("x", 1),
            ("9 5", 2),
            ("9 -", 2),
            ("9 8 7 6 5", 3),
            ("9 8 ? 6 5", 3),
        ];
        let line = |(text, quorum): &(&str, u8)| {
            let ballots = parse(text);
            let early = decide(&ballots, ballots.len(), *quorum, None, Timeouts::Waiting);
            let late = decide(&ballots, ballots.len(), *quorum, None, Timeouts::GraceOver);
            let same =
                if early == late { String::new() } else { format!("\n{:>18}after the grace: {late:?}", "") };
            format!("{text:>10}  W={quorum}  {early:?}{same}")
        };
        insta::assert_snapshot!(cases.iter().map(line).collect::<Vec<_>>().join("\n"));
    }

    #[test]
    fn sole_holder_gets_a_stand_in_when_other_replicas_are_lost() {
        let decide = |text, granted_count, stage| decide(&parse(text), granted_count, 2, None, stage);
        for text in ["9 x", "9 -"] {
            assert!(matches!(decide(text, 2, Timeouts::GraceOver), Decision::Wait { .. }), "{text}");
            assert_eq!(decide(text, 2, Timeouts::Over), Decision::StandIn { length: 9 }, "{text}");
        }
        assert!(
            matches!(decide("9 x ?", 2, Timeouts::Over), Decision::Wait { .. }),
            "the stand-in has yet to vote"
        );
        let complete =
            Decision::Complete { length: 9, crc: 9, holders: alloc::vec![0], short: alloc::vec![2] };
        assert_eq!(decide("9 x 0", 2, Timeouts::Over), complete, "the stand-in has no data yet");
        let sealed = Decision::Seal { length: 9, crc: 9, holders: alloc::vec![0, 2] };
        assert_eq!(decide("9 x 9", 2, Timeouts::Over), sealed);
        assert!(
            matches!(decide("9 x x 9", 3, Timeouts::Over), Decision::Wait { .. }),
            "a stand-in cannot attest the length"
        );
    }

    proptest! {
        /// Replicas hold prefixes, and at least W hold the committed data. No subset of voters truncates
        /// committed data.
        #[test]
        fn seal_never_truncates_committed_data(
            ends in proptest::collection::vec(0_u64..6, 1..7),
            quorum in 1_u8..7,
            away in proptest::collection::vec(any::<bool>(), 7),
            grace in any::<bool>(),
        ) {
            let quorum = quorum.min(ends.len() as u8);
            let mut sorted = ends.clone();
            sorted.sort_unstable_by(|a, b| b.cmp(a));
            let committed = sorted[usize::from(quorum) - 1];
            let ballots: Vec<Ballot> = ends.iter().zip(&away).map(|(end, away)| {
                if *away { Ballot::Away } else { Ballot::Prefix { length: *end, crc: *end as u32 } }
            }).collect();
            let stage = if grace { Timeouts::GraceOver } else { Timeouts::Waiting };
            match decide(&ballots, ballots.len(), quorum, None, stage) {
                Decision::Seal { length, holders, .. } => {
                    prop_assert!(length >= committed);
                    prop_assert!(length == 0 || holders.len() >= usize::from(quorum.min(2)));
                    prop_assert!(holders.iter().all(|h| ends[*h] == length && !away[*h]));
                }
                Decision::Complete { length, holders, short, .. } => {
                    prop_assert!(length >= committed);
                    prop_assert!(!holders.is_empty() && !short.is_empty());
                }
                Decision::Wait { needed, answered } => {
                    let votes = away[..ends.len()].iter().filter(|a| !**a).count();
                    prop_assert_eq!(usize::from(answered), votes);
                    prop_assert!(usize::from(needed) > votes || votes < 2);
                }
                Decision::StandIn { .. } => prop_assert!(false, "absent replicas may still return"),
                Decision::Conflict { .. } => prop_assert!(false, "prefixes of one sequence cannot conflict"),
            }
        }
    }
}
