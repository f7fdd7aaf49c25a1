//! Who is let in: what a connection's other end has proven, and what a master is told of a cluster with members.

mod ticket;
mod token;

use alloc::string::String;
use core::fmt;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{ClientId, RequestId};

pub use ticket::{MAX_TICKET_BYTES, ShardSource, Ticket, TicketShard};
pub use token::{Right, TOKEN_BYTES, Token, TokenKey, Tokens, part_of_key};
pub(crate) use token::{SigningKey, part_of, whole_key};

/// What a member does in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Uses files.
    User,
    /// Holds chunks.
    Server,
    /// Decides, and certifies who everybody is.
    Master,
}

/// Who is at the other end of a connection, as the authority's signature proves.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proof {
    /// As what.
    pub role: Role,
    /// A user's name, or a chunkserver's id as [`crate::id::ServerId`] displays it; of a master, `master`.
    pub name: String,
    /// The log record by which this key joined. Whoever was revoked later is out.
    pub joined: u64,
}

/// The upper half of the numbers under which the log has clients that act for others.
const FOR_OTHERS: u64 = 0x7468_7275 << 32;

/// The number of a client of root's, as the log has it for what the client does in somebody else's name.
pub fn for_others(client: ClientId) -> ClientId {
    ClientId(FOR_OTHERS | client.0 & 0xffff_ffff)
}

/// Through whom a change was made, if not by the user that the log names for it: only root acts for others.
pub fn through(origin: Option<(ClientId, RequestId)>) -> Option<&'static str> {
    origin.filter(|(client, _)| client.0 & !0xffff_ffff == FOR_OTHERS).map(|_| "root")
}

/// What a master of a cluster with members knows from its start.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Access {
    /// Members alone are served. Else those who prove nothing are, too, as in a cluster without members.
    pub closed: bool,
    /// Chunks travel encrypted.
    pub private: bool,
    /// Fresh random bytes, for the keys of chunk tokens.
    pub secret: Secret,
}

/// A SHA-256 sum, which people read as hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sum(pub [u8; 32]);

impl Access {
    /// What a master with these settings proves to be.
    pub fn master(&self) -> Proof {
        let name = match (self.closed, self.private) {
            (false, _) => "master",
            (true, false) => "closed master",
            (true, true) => "closed and private master",
        };
        Proof { role: Role::Master, name: name.into(), joined: 0 }
    }
}

/// Bytes that must not be printed.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Sum {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => self.0.serialize(serializer),
        }
    }
}

/// Only records are read back, which have the bytes.
impl<'de> Deserialize<'de> for Sum {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Sum, D::Error> {
        <[u8; 32]>::deserialize(deserializer).map(Sum)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::User => "user",
            Role::Server => "chunkserver",
            Role::Master => "master",
        })
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.role, self.name)
    }
}
