//! Authentication and authorization: the verified identity of a peer, the master's security settings, access
//! tokens for chunks, and access control lists.

pub mod acl;
mod privilege;
mod ticket;
mod token;

use alloc::string::String;
use core::fmt;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{ClientId, RequestId};

pub use privilege::Privilege;
pub use ticket::{MAX_TICKET_BYTES, ShardSource, Ticket, TicketShard};
pub use token::{Right, TOKEN_BYTES, Token, TokenKey, Tokens, derive_server_key};
pub use token::{SigningKey, derive_signing_key, server_key_from};

/// The role of a principal in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A user that accesses files.
    User,
    /// A chunkserver, which stores chunks.
    Server,
    /// A master, which holds the metadata and issues certificates.
    Master,
}

/// The authenticated identity of a peer, taken from a certificate that the cluster's certificate authority
/// signed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proof {
    /// The role of the peer.
    pub role: Role,
    /// A user name, a chunkserver's id as [`crate::id::ServerId`] displays it, or `master` for a master.
    pub name: String,
    /// The index of the log record with which this key joined. A later revocation of the principal
    /// invalidates the key.
    pub joined: u64,
}

/// The upper 32 bits of the client ids that the log records for impersonated requests.
const IMPERSONATION_PREFIX: u64 = 0x7468_7275 << 32;

/// Returns the client id that the log records when a client of root acts as another user.
pub fn impersonating_client_id(client: ClientId) -> ClientId {
    ClientId(IMPERSONATION_PREFIX | client.0 & 0xffff_ffff)
}

/// Returns the real author of a change that was made by impersonation. Only root can act as another user.
pub fn through(origin: Option<(ClientId, RequestId)>) -> Option<&'static str> {
    origin.filter(|(client, _)| client.0 & !0xffff_ffff == IMPERSONATION_PREFIX).map(|_| "root")
}

/// The security settings with which a master starts in a cluster that has principals.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Access {
    /// Whether only authenticated principals are served. If false, unauthenticated peers are served too.
    pub closed: bool,
    /// Whether chunk data is encrypted in transit.
    pub private: bool,
    /// Whether the directories of all masters and chunkservers must be encrypted at rest.
    pub requires_encryption: bool,
    /// Fresh random bytes from which the token keys are derived.
    pub secret: Secret,
}

/// A SHA-256 digest, displayed in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sha256Digest(pub [u8; 32]);

impl Access {
    /// Returns the identity that a master with these settings presents.
    pub fn master(&self) -> Proof {
        let name = match (self.closed, self.private) {
            (false, _) => "master",
            (true, false) => "closed master",
            (true, true) => "closed and private master",
        };
        let prefix = if self.requires_encryption { "encrypted, " } else { "" };
        Proof { role: Role::Master, name: [prefix, name].concat(), joined: 0 }
    }
}

/// Secret bytes, which `Debug` does not print.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl fmt::Display for Sha256Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Sha256Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Sha256Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

/// Only the binary form is deserialized, from log records.
impl<'de> Deserialize<'de> for Sha256Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Sha256Digest, D::Error> {
        <[u8; 32]>::deserialize(deserializer).map(Sha256Digest)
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
