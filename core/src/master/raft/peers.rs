//! Where masters stand, in their own words.
//!
//! Letters can be late, and their writers gone: a frozen process reads in one moment what was sent to it for minutes. So only an answer shows
//! that a master is there, and it counts from when it was asked for.

use alloc::collections::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::id::Address;
use crate::message::LogPosition;
use crate::time::{Span, Time, UnixMs};

/// What a master said of itself holds for so long.
const HOLDS: Span = Span::from_ms(2_500);

/// Where a master stands.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(Default))]
pub(super) struct Stand {
    /// Its term, and term and index of the last record in its log.
    pub(super) term: u64,
    pub(super) end: (u64, u64),
    /// How far that is which it knows to be decided.
    pub(super) decided: Option<LogPosition>,
    /// When an operator last had its log go on without others.
    pub(super) adopted: Option<UnixMs>,
    /// Whether it answers for what it remembers.
    pub(super) vouched: bool,
    /// Whether another master, or most chunkservers, know of something decided that it lacks.
    pub(super) lacks: bool,
    /// How many chunkservers its log knows, and how many of them have told it whom they obeyed.
    pub(super) servers: u32,
    pub(super) words: u32,
    /// Whether users are served, by it or by the leader that it follows.
    pub(super) serves: bool,
    /// Whether its disk is full.
    pub(super) full: bool,
    /// Whether it leads, or hears of who does.
    pub(super) has_leader: bool,
    /// Who leads, and in which term, without something that it knows to be decided.
    pub(super) parted: Option<(u64, u64)>,
    /// By how many terms it goes ahead in a roll call, and whether it has done so in this one.
    pub(super) ahead: u64,
    pub(super) has_gone_ahead: bool,
    /// What its clock shows, if it wants to hear where the reader stands.
    pub(super) asks: Option<Time>,
    /// What the reader's clock showed when it asked.
    pub(super) answers: Option<Time>,
}

#[derive(Clone, Debug, Hash)]
struct Said {
    at: Time,
    address: Address,
    stand: Stand,
    answer: Option<(Time, Stand)>,
}

/// What the others said last.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Stands(BTreeMap<u64, Said>);

impl Stands {
    /// Takes what a master says.
    pub(super) fn hear(&mut self, now: Time, master: u64, address: Address, stand: Stand) {
        self.0.retain(|_, said| now < said.at + HOLDS);
        let known = self.0.remove(&master).and_then(|said| said.answer);
        // An answer from before the last one was overtaken.
        let answered = stand.answers.filter(|asked| known.as_ref().is_none_or(|(last, _)| asked >= last));
        let answer = answered.map(|asked| (asked, stand.clone())).or(known);
        self.0.insert(master, Said { at: now, address, stand, answer });
    }

    /// Those heard of lately, each with its address. What they know to be decided stays so, however late the letter was.
    pub(super) fn heard(&self, now: Time) -> impl Iterator<Item = (u64, &Address, &Stand)> {
        let is_new = move |(_, said): &(&u64, &Said)| now < said.at + HOLDS;
        self.0.iter().filter(is_new).map(|(master, said)| (*master, &said.address, &said.stand))
    }

    /// Those that are there.
    pub(super) fn here(&self, now: Time) -> impl Iterator<Item = (u64, &Stand)> {
        self.0.iter().filter_map(move |(master, said)| {
            let (asked, stand) = said.answer.as_ref()?;
            (now < *asked + HOLDS).then_some((*master, stand))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_to_a_late_question_shows_that_a_master_is_there() {
        let at = |seconds: u64| Time(seconds * 1_000_000_000);
        let said = |end, answers| Stand {
            term: 1,
            end: (1, end),
            vouched: true,
            ahead: 1,
            answers,
            ..Stand::default()
        };
        let mut stands = Stands::default();
        let here = |stands: &Stands, now| {
            stands.here(now).map(|(_, stand)| stand.end.1).collect::<alloc::vec::Vec<_>>()
        };
        stands.hear(at(10), 2, Address::new("m2"), said(5, None));
        assert!(here(&stands, at(10)).is_empty(), "it may have been written long ago");
        stands.hear(at(10), 2, Address::new("m2"), said(7, Some(at(9))));
        stands.hear(at(10), 2, Address::new("m2"), said(6, Some(at(8))));
        stands.hear(at(11), 2, Address::new("m2"), said(3, None));
        assert_eq!((here(&stands, at(11)), stands.heard(at(11)).count()), (alloc::vec![7], 1));
        assert_eq!((here(&stands, at(12)), stands.heard(at(12)).count()), (alloc::vec![], 1));
        stands.hear(at(20), 3, Address::new("m3"), said(3, None));
        assert_eq!(stands.0.len(), 1, "who is gone is forgotten");
    }
}
