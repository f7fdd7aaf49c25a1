//! All messages that the state machines exchange, grouped by protocol.

mod attributes;
mod chunks;
mod creation_mode;
mod data;
mod degraded;
mod delegations;
mod display;
mod duties;
mod edit;
mod encryption;
mod feed;
mod located;
mod log_recovery;
mod quotas;
mod reply;
mod reports;
mod request;
mod session;
mod small_files;
mod snapshots;
mod space;
mod standby;
mod status;
mod storage;
mod stripes;
mod trash;
mod versions;

pub use attributes::*;
pub use chunks::*;
pub use creation_mode::*;
pub use data::*;
pub use degraded::*;
pub use delegations::*;
pub use duties::*;
pub use edit::*;
pub use encryption::*;
pub use feed::*;
pub use located::*;
pub use log_recovery::*;
pub use quotas::*;
pub use reply::*;
pub use reports::*;
pub use request::*;
pub use session::*;
pub use small_files::*;
pub use snapshots::*;
pub use space::*;
pub use standby::*;
pub use status::*;
pub use storage::*;
pub use stripes::*;
pub use trash::*;
pub use versions::*;
// The released names.
#[doc(hidden)]
pub use {DelegatedChange as LentChange, Delegation as Loan, UnauthenticatedPeer as Stranger};

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::Token;
use crate::error::MasterError;
use crate::id::{ClientId, RequestId, ServerId};

/// The `stale_ms` of a client that has found no leader and accepts metadata of any age.
pub const UNBOUNDED_STALENESS: u64 = u64::MAX;

/// The maximum number of writers whose sequence numbers a sealed tail records. The most recent ones are kept.
pub const MAX_WRITER_SEQUENCES: usize = 1_024;

/// A message of any protocol. The first five variants travel over gRPC, the last two in data frames.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Client to master.
    MasterRequest {
        /// The id of the client. Together with `request`, it lets the master deduplicate retries.
        client: ClientId,
        /// Numbered by the client; a retry repeats it.
        request: RequestId,
        /// The identity that the client asserts. The master checks it against the connection's authenticated
        /// identity.
        identity: Identity,
        /// Allows a follower to serve a read from metadata up to this old, or of any age with
        /// [`UNBOUNDED_STALENESS`]. With 0, only the leader may respond.
        stale_ms: u64,
        /// When the client made the request, by its own clock. It becomes the timestamp of the files that the
        /// request changes.
        time: Option<crate::time::UnixNs>,
        /// For the retry of a change: the time since its first attempt. Otherwise 0.
        age_ms: u64,
        /// For a request that opens a chunk: the names and IP addresses of the host on which the writer wants
        /// one replica. Masters of earlier releases ignore them.
        writer_hosts: Vec<String>,
        body: MasterRequest,
    },
    /// Master to client.
    MasterReply {
        /// The id of the request.
        request: RequestId,
        /// The response or the error.
        result: Result<MasterReply, MasterError>,
    },
    /// Chunkserver to master, on the session stream.
    FromServer(FromServer),
    /// Master to chunkserver, on the session stream.
    ToServer(ToServer),
    /// Master to master: a peer message. See [`crate::consensus`].
    Masters(Bytes),
    /// Client or chunkserver to chunkserver: writing a chunk.
    Append(AppendMessage),
    /// Client or chunkserver to chunkserver: reading a chunk.
    Read(ReadMessage),
}

impl Message {
    /// Returns the chunkserver that must be authenticated before this message is sent to it, if the message's
    /// token requires that.
    pub fn private_to(&self) -> Option<ServerId> {
        self.token().filter(Token::is_private).map(|token| token.server())
    }

    /// Returns the message's access token.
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
