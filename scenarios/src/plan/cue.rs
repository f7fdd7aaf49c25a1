//! Cues: events that a fault can wait for, in order to hit the narrow window between a message and the write
//! that must be durable before its response.

use cairn_core::id::ChunkId;
use cairn_core::message::{
    AppendMessage, DropReason, FromServer, MasterReply, MasterRequest, Message, ReadMessage, ReplicaState,
    ToServer,
};
use cairn_core::time::Span;
use serde::{Deserialize, Serialize};

/// The arrival of a message. `Target::Cued` is its receiver, except for `Damage`, `Finish` and `NewRun`,
/// where it is the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cue {
    /// A chunkserver is told to open a chunk.
    Open,
    /// A chunkserver receives data.
    Data,
    /// A chunkserver is told to fence.
    Fence,
    /// The master gets a vote.
    Vote,
    /// A chunkserver is told that a chunk is sealed.
    Seal,
    /// A chunkserver is told to copy.
    Copy,
    /// A chunkserver is told to copy a chunk for which it earlier received data from a writer.
    CopyOver,
    /// The master receives a namespace change.
    Change,
    /// The master is told that an upload is finished.
    Finish,
    /// A client receives a grant.
    Grant,
    /// A client is told that bytes are committed.
    Committed,
    /// A chunkserver is told to complete a shorter replica.
    Complete,
    /// A chunkserver is told to drop a surplus replica.
    Drop,
    /// A chunkserver is told to drop a replica of an unreferenced chunk.
    Reclaim,
    /// A chunkserver is told to drop the chunk that it was told to seal last.
    DropLast,
    /// A chunkserver is told that it is registered.
    Registered,
    /// A client receives the response to a read.
    Read,
    /// The master is told that a replica is damaged.
    Damage,
    /// A master receives a Raft message.
    #[serde(rename = "letter")]
    PeerMessage,
    /// A chunkserver is asked whether a chunk that is about to be erasure-coded is synced.
    Confirm,
    /// A chunkserver is told to compute a parity shard or reconstruct a lost shard.
    Derive,
    /// A chunkserver is told to verify parity.
    Try,
    /// The master receives the result of a parity verification or of `Confirm`.
    Checked,
    /// The first chunkserver learns that a new leader has taken over.
    NewRun,
}

impl Cue {
    /// The cues that occur in every cluster.
    pub const EACH: [Cue; 18] = [
        Cue::Open,
        Cue::Data,
        Cue::Fence,
        Cue::Vote,
        Cue::Seal,
        Cue::Copy,
        Cue::CopyOver,
        Cue::Change,
        Cue::Finish,
        Cue::Grant,
        Cue::Committed,
        Cue::Complete,
        Cue::Drop,
        Cue::Reclaim,
        Cue::DropLast,
        Cue::Registered,
        Cue::Read,
        Cue::Damage,
    ];

    /// Orders that a chunkserver executes on its disk. `Complete` is listed twice because it is rare and few
    /// servers receive it.
    pub(crate) const ORDERS: [Cue; 7] =
        [Cue::Fence, Cue::Seal, Cue::Copy, Cue::CopyOver, Cue::Drop, Cue::Complete, Cue::Complete];

    /// The steps in the life cycle of a stripe.
    pub(crate) const STRIPE_STEPS: [Cue; 6] =
        [Cue::Confirm, Cue::Derive, Cue::Derive, Cue::Try, Cue::Checked, Cue::Drop];

    /// Whether `Target::Cued` is a master.
    pub(crate) fn is_for_masters(self) -> bool {
        matches!(self, Cue::PeerMessage | Cue::Vote | Cue::Change | Cue::Checked | Cue::NewRun)
    }

    /// Returns how long a fault waits for this cue.
    pub(crate) fn timeout(self) -> Span {
        match self {
            // The wait starts as soon as the fault that causes the cue is injected.
            Cue::CopyOver | Cue::Damage | Cue::Registered | Cue::DropLast | Cue::NewRun => {
                Span::from_ms(8_000)
            }
            Cue::Confirm | Cue::Derive | Cue::Try | Cue::Checked => Span::from_ms(2_000),
            Cue::Reclaim | Cue::Finish | Cue::Complete => Span::from_ms(4_000),
            _ => Span::from_ms(1_000),
        }
    }

    /// Returns `Some` if the message matches the cue, with the chunk that it concerns, if any.
    pub(crate) fn match_message(self, message: &Message) -> Option<Option<ChunkId>> {
        match (self, message) {
            (
                Cue::Open,
                Message::Append(
                    AppendMessage::Open { grant, .. }
                    | AppendMessage::OpenTail { grant, .. }
                    | AppendMessage::Join { grant, .. },
                ),
            )
            | (
                Cue::Grant,
                Message::MasterReply {
                    result: Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }),
                    ..
                },
            ) => Some(Some(grant.chunk)),
            (
                Cue::Data,
                Message::Append(AppendMessage::Data { chunk, .. } | AppendMessage::Merged { chunk, .. }),
            )
            | (
                Cue::Committed,
                Message::Append(AppendMessage::Committed { chunk, .. } | AppendMessage::Placed { chunk, .. }),
            )
            | (Cue::Fence, Message::ToServer(ToServer::Fence { chunk, .. }))
            | (Cue::Complete, Message::ToServer(ToServer::Complete { chunk, .. }))
            | (Cue::Drop, Message::ToServer(ToServer::Drop { chunk, reason: DropReason::Excess, .. }))
            | (
                Cue::Reclaim,
                Message::ToServer(ToServer::Drop { chunk, reason: DropReason::Reclaimed, .. }),
            )
            | (Cue::DropLast, Message::ToServer(ToServer::Drop { chunk, .. }))
            | (Cue::Checked, Message::FromServer(FromServer::Checked { chunk, .. }))
            | (Cue::Vote, Message::FromServer(FromServer::Vote { chunk, .. })) => Some(Some(*chunk)),
            (Cue::Seal, Message::ToServer(ToServer::Seal { sealed, .. }))
            | (Cue::Confirm, Message::ToServer(ToServer::Confirm { sealed, .. }))
            | (Cue::Derive, Message::ToServer(ToServer::Derive { sealed, .. }))
            | (Cue::Try, Message::ToServer(ToServer::Try { sealed, .. }))
            | (Cue::Copy | Cue::CopyOver, Message::ToServer(ToServer::Copy { sealed, .. })) => {
                Some(Some(sealed.chunk))
            }
            (Cue::Damage, Message::FromServer(FromServer::ReplicaChanged(replica))) => {
                (replica.state == ReplicaState::Damaged).then_some(Some(replica.chunk))
            }
            (Cue::Registered, Message::ToServer(ToServer::Registered { .. }))
            | (Cue::NewRun, Message::ToServer(ToServer::HeartbeatAck { .. }))
            | (Cue::PeerMessage, Message::Masters(_))
            | (Cue::Read, Message::Read(ReadMessage::Reply { .. })) => Some(None),
            (Cue::Finish, Message::MasterRequest { body: MasterRequest::CompleteUpload { .. }, .. }) => {
                Some(None)
            }
            (Cue::Change, Message::MasterRequest { body, .. }) => {
                (body.rules().changes && !matches!(body, MasterRequest::AbortUpload { .. })).then_some(None)
            }
            _ => None,
        }
    }
}
