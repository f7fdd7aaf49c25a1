//! What masters write to each other. Each letter is a message of its own: who answers dials the address that the letter gives.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::fitness::Able;
use super::peers::Stand;
use crate::access::SigningKey;
use crate::codec;
use crate::id::{Address, ClusterId};
use crate::message::LogPosition;
use crate::time::UnixMs;
use crate::wire::control::MAX_CONTROL_BYTES;

/// A letter with who wrote it, and to whom.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// The cluster of who wrote it; 0 if its directory is blank.
    pub(super) cluster: ClusterId,
    pub(super) from: u64,
    /// Where the writer is dialled.
    pub(super) address: Address,
    /// The newest rules that the writer can apply records by.
    pub(super) level: u32,
    /// 0 for whoever is at the address.
    pub(super) to: u64,
    pub(super) letter: Letter,
}

/// What is written.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Letter {
    /// What those who agree on the log tell each other.
    Agree(Bytes),
    /// The leader asks whether a master can be taken into the cluster.
    Invite,
    /// It can: its directory is blank, or has nothing of use.
    Free,
    /// It can't: it has a log of its own.
    Taken,
    /// Whom the letter was for is not at this address any more, but who writes this.
    Moved { who: u64 },
    /// Whoever reads this belongs to the cluster no more.
    Gone,
    /// Who writes this belongs to the group, and has nothing yet.
    Lacks,
    /// Who lacks more than the log still has is to ask for the checkpoint that ends with this record, of this term.
    Offer { index: u64, term: u64 },
    /// Asks for the next bytes of it.
    Next { index: u64, offset: u64 },
    /// They are these; none at its end.
    Piece { index: u64, offset: u64, bytes: Bytes },
    /// Who asked for it goes on from it, or needs it no more.
    Supplied { index: u64 },
    /// Where who writes this stands. Only masters that write letters of level 3 can read it.
    Stand(Stand),
    /// What who writes this could do as a leader. Only masters that write letters of level 6 can read it.
    Able(Able),
    /// An operator had the reader go on without others by mistake: they served all the time, and are at this position.
    Overruled(LogPosition),
    /// The reader's place was taken by another master, which had nothing: since then the reader's disk was put back.
    Succeeded,
    /// With this the leader of a closed cluster signs tokens, so that the reader can let users at chunks while none leads.
    Signs(SigningKey),
    /// [`Letter::Stand`] from an accepted history, with the sender's wall clock, so that the receiver can place the time of the acceptance on its
    /// own clock. Requires level 7.
    AcceptedStand { stand: Stand, clock: UnixMs },
}

impl Envelope {
    pub(super) fn write(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// What those who agree on the log tell each other in it, if it is such a letter.
    pub fn agreement(&self) -> Option<&Bytes> {
        match &self.letter {
            Letter::Agree(body) => Some(body),
            _ => None,
        }
    }

    /// What it is about, in a few words, unless it is an agreement.
    pub fn brief(&self) -> String {
        match &self.letter {
            Letter::Agree(body) => format!("Agree len={}", body.len()),
            Letter::Piece { index, offset, bytes } => {
                format!("Piece index={index} offset={offset} len={}", bytes.len())
            }
            Letter::Stand(stand) => format!("Stand term={} log={}.{}", stand.term, stand.end.0, stand.end.1),
            letter => format!("{letter:?}"),
        }
    }

    /// `None` for what no master writes.
    pub fn read(bytes: &[u8]) -> Option<Envelope> {
        codec::decode::<Envelope, MAX_CONTROL_BYTES>(bytes).ok()
    }
}

/// A letter from another master, whatever the bytes are.
pub fn fuzz(input: &[u8]) {
    if let Some(envelope) = Envelope::read(input) {
        let bytes: Vec<u8> = envelope.write().into();
        assert_eq!(bytes, input);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Time;
    use alloc::vec;
    use proptest::prelude::*;

    fn letter() -> impl Strategy<Value = Letter> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from);
        prop_oneof![
            bytes().prop_map(Letter::Agree),
            Just(Letter::Invite),
            Just(Letter::Free),
            Just(Letter::Taken),
            any::<u64>().prop_map(|who| Letter::Moved { who }),
            Just(Letter::Gone),
            Just(Letter::Lacks),
            Just(Letter::Succeeded),
            any::<(u64, [u8; 32])>()
                .prop_map(|(number, key)| Letter::Signs((number, crate::access::Secret(key)))),
            any::<(u64, u64)>().prop_map(|(index, term)| Letter::Offer { index, term }),
            any::<(u64, u64)>().prop_map(|(index, offset)| Letter::Next { index, offset }),
            (any::<(u64, u64)>(), bytes()).prop_map(|((index, offset), bytes)| Letter::Piece {
                index,
                offset,
                bytes
            }),
            any::<u64>().prop_map(|index| Letter::Supplied { index }),
            stand().prop_map(Letter::Stand),
            (stand(), any::<u64>())
                .prop_map(|(stand, at)| Letter::AcceptedStand { stand, clock: UnixMs(at) }),
            any::<(bool, u32, u32, u64)>().prop_map(|(is_quick, servers, clients, served_ms)| {
                Letter::Able(Able { is_quick, servers, clients, served_ms })
            }),
            any::<(u64, u64, u64)>().prop_map(|(run, began, index)| {
                Letter::Overruled(LogPosition { run, began: UnixMs(began), index })
            }),
        ]
    }

    fn stand() -> impl Strategy<Value = Stand> {
        let position = |(run, began, index)| LogPosition { run, began: UnixMs(began), index };
        let decided = proptest::option::of(any::<(u64, u64, u64)>().prop_map(position));
        let flags = any::<[bool; 6]>();
        let clocks = any::<(Option<u64>, Option<u64>)>();
        (any::<(u64, (u64, u64), Option<u64>, u32, u32, u64)>(), decided, flags, clocks).prop_map(
            |((term, end, adopted, servers, words, ahead), decided, flags, (asks, answers))| {
                let [vouched, lacks, serves, full, has_gone_ahead, has_leader] = flags;
                let adopted = adopted.map(UnixMs);
                Stand {
                    term,
                    end,
                    decided,
                    adopted,
                    vouched,
                    lacks,
                    servers,
                    words,
                    serves,
                    full,
                    has_leader,
                    parted: has_leader.then_some((ahead, term)),
                    ahead,
                    has_gone_ahead,
                    asks: asks.map(Time),
                    answers: answers.map(Time),
                }
            },
        )
    }

    proptest! {
        #[test]
        fn letters_come_back_and_other_bytes_are_none_or_one(
            letter in letter(),
            (from, to, at, bit) in (any::<u64>(), any::<u64>(), any::<prop::sample::Index>(), 0..8_u8),
        ) {
            let address = Address::new("m1:7400");
            let envelope = Envelope { cluster: ClusterId(7), from, address, level: 2, to, letter };
            let bytes = envelope.write();
            prop_assert_eq!(Envelope::read(&bytes), Some(envelope));
            let mut flipped = bytes.to_vec();
            flipped[at.index(bytes.len())] ^= 1 << bit;
            fuzz(&flipped);
            fuzz(&bytes[..at.index(bytes.len())]);
        }
    }
}
