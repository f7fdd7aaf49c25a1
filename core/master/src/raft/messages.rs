//! Messages between masters. Each is one-way: a response is a new message to the sender's address in the
//! envelope.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::fitness::Fitness;
use super::peers::PeerStatus;
pub use crate::locations::hints::ChunkHints;
use crate::locations::hints::HintMessage;
use cairn_core_types::access::SigningKey;
use cairn_core_types::codec;
use cairn_core_types::id::{Address, ClusterId};
use cairn_core_types::message::{Encryption, LogPosition};
use cairn_core_types::time::UnixMs;
use cairn_core_types::wire::control::MAX_CONTROL_BYTES;

/// A peer message with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's cluster, or 0 if its directory is empty.
    pub(super) cluster: ClusterId,
    pub(super) from: u64,
    /// The address at which the sender can be reached.
    pub(super) address: Address,
    /// The highest feature level that the sender supports.
    pub(super) level: u32,
    /// The receiver's id, or 0 for any master at the address.
    pub(super) to: u64,
    pub(super) peer_message: PeerMessage,
}

/// The master that a peer message came from, as its envelope names it.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) id: u64,
    pub(super) address: &'a Address,
    pub(super) level: u32,
}

/// The body of a peer message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum PeerMessage {
    /// A Raft message.
    Raft(Bytes),
    /// The leader asks whether the receiver can join the cluster.
    Invite,
    /// The sender can join: its directory is empty or holds nothing of use.
    CanJoin,
    /// The sender cannot join: it has a log of its own.
    HasOwnLog,
    /// The master with the given id is no longer at this address; the sender is there instead.
    Moved { old_id: u64 },
    /// The receiver was removed from the cluster.
    Removed,
    /// The sender belongs to the Raft group but has no log yet.
    NeedsCheckpoint,
    /// Offers the checkpoint that ends at this index and term to a follower that needs discarded entries.
    Offer { index: u64, term: u64 },
    /// Requests the next piece of the checkpoint.
    RequestPiece { index: u64, offset: u64 },
    /// A piece of the checkpoint. An empty one marks the end.
    Piece { index: u64, offset: u64, bytes: Bytes },
    /// The sender has installed the checkpoint, or no longer needs it.
    CheckpointInstalled { index: u64 },
    /// The sender's status. Requires feature level 3.
    PeerStatus(PeerStatus),
    /// The sender's fitness to lead. Requires feature level 6.
    Fitness(Fitness),
    /// The receiver was started with `--accept-backup` by mistake: the other masters kept serving, and are at
    /// this position.
    Overruled(LogPosition),
    /// The receiver runs on a restored disk: a new master has since taken its place at the same address.
    Replaced,
    /// The token signing key of a secure cluster's leader, so that the receiver can authorize reads while
    /// there is no leader.
    SigningKey(SigningKey),
    /// [`PeerMessage::PeerStatus`] from an accepted history, with the sender's wall clock, so that the
    /// receiver can place the time of the acceptance on its own clock. Requires level 7.
    AcceptedStatus { status: PeerStatus, clock: UnixMs },
    /// The sender reaches enough voters to be elected without the receiver, whose disk is full or slow.
    /// Requires level 7.
    Electable,
    /// The sender's disk does not complete operations. Requires level 9.
    DiskHung,
    /// The sender has a checkpoint to write. The number grows with its progress. Requires level 9.
    CheckpointProgress(u64),
    /// The encryption of the sender's directory. Requires level 9.
    Encryption(Encryption),
    /// Replica locations for a follower, or its request for them. Requires level 9.
    Hints(HintMessage),
}

impl Envelope {
    pub fn write(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// Returns the id of the master that sent the envelope.
    pub fn sender(&self) -> u64 {
        self.from
    }

    /// Returns the address of the master that sent the envelope.
    pub fn sender_address(&self) -> &Address {
        &self.address
    }

    /// Returns the Raft message in the envelope, if it holds one.
    pub fn raft_message(&self) -> Option<&Bytes> {
        match &self.peer_message {
            PeerMessage::Raft(body) => Some(body),
            _ => None,
        }
    }

    /// Returns the hints in the envelope, for the simulator to falsify.
    pub fn hints_mut(&mut self) -> Option<&mut Vec<ChunkHints>> {
        let PeerMessage::Hints(HintMessage::Batch(batch)) = &mut self.peer_message else { return None };
        Some(&mut batch.chunks)
    }

    /// Summarizes the message for traces. A Raft message is not decoded.
    pub fn brief(&self) -> String {
        match &self.peer_message {
            PeerMessage::Raft(body) => format!("Raft len={}", body.len()),
            PeerMessage::Piece { index, offset, bytes } => {
                format!("Piece index={index} offset={offset} len={}", bytes.len())
            }
            PeerMessage::PeerStatus(status) => {
                format!("PeerStatus term={} log={}.{}", status.term, status.end.0, status.end.1)
            }
            PeerMessage::Hints(HintMessage::Batch(batch)) => format!("Hints chunks={}", batch.chunks.len()),
            peer_message => format!("{peer_message:?}"),
        }
    }

    /// Decodes an envelope. Returns `None` if it is malformed.
    pub fn read(bytes: &[u8]) -> Option<Envelope> {
        codec::decode::<Envelope, MAX_CONTROL_BYTES>(bytes).ok()
    }
}

/// Fuzz target: any input that decodes as an envelope must encode to the same bytes.
pub fn fuzz(input: &[u8]) {
    if let Some(envelope) = Envelope::read(input) {
        let bytes: Vec<u8> = envelope.write().into();
        assert_eq!(bytes, input);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use cairn_core_types::time::Time;
    use proptest::prelude::*;

    fn peer_message() -> impl Strategy<Value = PeerMessage> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from);
        prop_oneof![
            bytes().prop_map(PeerMessage::Raft),
            Just(PeerMessage::Invite),
            Just(PeerMessage::CanJoin),
            Just(PeerMessage::HasOwnLog),
            any::<u64>().prop_map(|old_id| PeerMessage::Moved { old_id }),
            Just(PeerMessage::Removed),
            Just(PeerMessage::NeedsCheckpoint),
            Just(PeerMessage::Replaced),
            Just(PeerMessage::Electable),
            Just(PeerMessage::DiskHung),
            Just(PeerMessage::Encryption(Encryption::default())),
            crate::locations::hints::any_message().prop_map(PeerMessage::Hints),
            any::<(u64, [u8; 32])>().prop_map(|(number, key)| PeerMessage::SigningKey((
                number,
                cairn_core_types::access::Secret(key)
            ))),
            any::<(u64, u64)>().prop_map(|(index, term)| PeerMessage::Offer { index, term }),
            any::<(u64, u64)>().prop_map(|(index, offset)| PeerMessage::RequestPiece { index, offset }),
            (any::<(u64, u64)>(), bytes()).prop_map(|((index, offset), bytes)| PeerMessage::Piece {
                index,
                offset,
                bytes
            }),
            any::<u64>().prop_map(|index| PeerMessage::CheckpointInstalled { index }),
            peer_status().prop_map(PeerMessage::PeerStatus),
            (peer_status(), any::<u64>())
                .prop_map(|(status, at)| PeerMessage::AcceptedStatus { status, clock: UnixMs(at) }),
            any::<(bool, u32, u32, u64)>().prop_map(|(has_fast_disk, servers, clients, served_ms)| {
                PeerMessage::Fitness(Fitness { has_fast_disk, servers, clients, served_ms })
            }),
            any::<(u64, u64, u64)>().prop_map(|(run, began, index)| {
                PeerMessage::Overruled(LogPosition { run, began: UnixMs(began), index })
            }),
        ]
    }

    fn peer_status() -> impl Strategy<Value = PeerStatus> {
        let position = |(run, began, index)| LogPosition { run, began: UnixMs(began), index };
        let commit_position = proptest::option::of(any::<(u64, u64, u64)>().prop_map(position));
        let flags = any::<[bool; 6]>();
        let clocks = any::<(Option<u64>, Option<u64>)>();
        (any::<(u64, (u64, u64), Option<u64>, u32, u32, u64)>(), commit_position, flags, clocks).prop_map(
            |(
                (term, end, accepted_backup_at, servers, server_reports, term_jump),
                commit_position,
                flags,
                (requested_at, responds_to),
            )| {
                let [is_state_current, lacks_committed, serves, full, has_jumped_term, has_leader] = flags;
                let accepted_backup_at = accepted_backup_at.map(UnixMs);
                PeerStatus {
                    term,
                    end,
                    commit_position,
                    accepted_backup_at,
                    is_state_current,
                    lacks_committed,
                    servers,
                    server_reports,
                    serves,
                    full,
                    has_leader,
                    diverged_from: has_leader.then_some((term_jump, term)),
                    term_jump,
                    has_jumped_term,
                    requested_at: requested_at.map(Time),
                    responds_to: responds_to.map(Time),
                }
            },
        )
    }

    proptest! {
        #[test]
        fn peer_messages_round_trip_and_corrupt_input_does_not_panic(
            peer_message in peer_message(),
            from in any::<u64>(),
            to in any::<u64>(),
            at in any::<prop::sample::Index>(),
            bit in 0..8_u8,
        ) {
            let address = Address::new("m1:7400");
            let envelope = Envelope { cluster: ClusterId(7), from, address, level: 2, to, peer_message };
            let bytes = envelope.write();
            prop_assert_eq!(Envelope::read(&bytes), Some(envelope));
            let mut flipped = bytes.to_vec();
            flipped[at.index(bytes.len())] ^= 1 << bit;
            fuzz(&flipped);
            fuzz(&bytes[..at.index(bytes.len())]);
        }
    }
}
