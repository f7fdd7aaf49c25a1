//! Everything that machines say to each other, by conversation.

mod control;
mod data;
mod degraded;
mod display;
mod edit;
mod groups;
mod loans;
mod request;
mod session;
mod snapshots;
mod status;

pub use control::*;
pub use data::*;
pub use degraded::*;
pub use edit::*;
pub use groups::*;
pub use loans::*;
pub use request::*;
pub use session::*;
pub use snapshots::*;
pub use status::*;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::Token;
use crate::error::MasterError;
use crate::id::{ClientId, RequestId, ServerId};

/// The `stale_ms` of somebody who has found no master that leads, and takes what another one has.
pub const ANY_AGE: u64 = u64::MAX;

/// A message of any conversation. The first five travel by gRPC, the last two by data frames.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Client to master.
    MasterRequest {
        /// Who asks; with `request` it makes retries of changes harmless.
        client: ClientId,
        /// Numbered by the client; a retry repeats it.
        request: RequestId,
        /// As whom. Asserted by the client: what the master makes of it depends on who has proven to be there.
        identity: Identity,
        /// A master that does not lead may answer a read by what the cluster had so long ago, or at [`ANY_AGE`]; 0: only the leader.
        stale_ms: u64,
        /// What.
        body: MasterRequest,
    },
    /// Master to client.
    MasterReply {
        /// The request answered.
        request: RequestId,
        /// The answer.
        result: Result<MasterReply, MasterError>,
    },
    /// Chunkserver to master, on the session stream.
    FromServer(FromServer),
    /// Master to chunkserver, on the session stream.
    ToServer(ToServer),
    /// Master to master: what they agree on. See [`crate::consensus`].
    Masters(Bytes),
    /// Client or chunkserver to chunkserver: writing a chunk.
    Append(AppendMessage),
    /// Client or chunkserver to chunkserver: reading a chunk.
    Read(ReadMessage),
}

impl Message {
    /// The chunkserver that must prove itself before this message is said to it, as the message's token asks for.
    pub fn private_to(&self) -> Option<ServerId> {
        self.token().filter(Token::is_private).map(|token| token.server())
    }

    /// The chunk token that came with it.
    pub fn token(&self) -> Option<Token> {
        match self {
            Message::Append(message) => message.token(),
            Message::Read(ReadMessage::Request { token, .. } | ReadMessage::Next { token, .. }) => *token,
            Message::Read(ReadMessage::Decode { token, .. }) => *token,
            _ => None,
        }
    }
}

impl From<FromServer> for Message {
    fn from(message: FromServer) -> Message {
        Message::FromServer(message)
    }
}

impl From<ToServer> for Message {
    fn from(message: ToServer) -> Message {
        Message::ToServer(message)
    }
}

impl From<AppendMessage> for Message {
    fn from(message: AppendMessage) -> Message {
        Message::Append(message)
    }
}

impl From<ReadMessage> for Message {
    fn from(message: ReadMessage) -> Message {
        Message::Read(message)
    }
}
