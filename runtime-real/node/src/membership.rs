//! The credentials with which a node connects to others.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_core_types::id::ServerId;
use cairn_trust::{Credentials, Stream};
use tokio::time::timeout;

use super::socket;

/// Timeout of the TLS handshake, which takes two round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How a node authenticates itself on outgoing connections.
#[derive(Clone, Debug, Default)]
pub enum Membership {
    /// No credentials: connections are unencrypted.
    #[default]
    None,
    /// A principal of a secure cluster, which connects to the masters with mutual TLS.
    Member(Credentials),
    /// Like `Member`, but falls back to plaintext for masters that have not enabled authentication yet.
    Founder(Credentials),
    /// Holds an invitation from the masters whose certificate authority has this digest.
    Invited([u8; 32]),
    /// The identity is unusable for this reason. Connections to masters fail instead of falling back to
    /// plaintext.
    Unusable(Arc<str>),
}

impl Membership {
    /// Returns the credentials, if there are any.
    pub fn credentials(&self) -> Option<&Credentials> {
        match self {
            Membership::Member(credentials) | Membership::Founder(credentials) => Some(credentials),
            Membership::None | Membership::Invited(_) | Membership::Unusable(_) => None,
        }
    }

    /// Connects to a master at `host:port`.
    pub async fn dial_master(&self, address: &str) -> io::Result<Stream> {
        let dial = || socket::dial(address);
        match self {
            Membership::None => dial().await.map(Stream::Plain),
            Membership::Unusable(reason) => Err(io::Error::other(&**reason)),
            Membership::Member(credentials) | Membership::Founder(credentials) => {
                match with_handshake_timeout(address, credentials.to_master(dial().await?)).await {
                    Err(_) if matches!(self, Membership::Founder(_)) => dial().await.map(Stream::Plain),
                    result => result,
                }
            }
            Membership::Invited(authority) => {
                with_handshake_timeout(address, cairn_trust::dial_to_join(*authority, dial().await?)).await
            }
        }
    }

    /// Connects to a chunkserver at `host:port`. If `server` is given, uses TLS and verifies that the peer is
    /// that server.
    pub async fn dial_server(&self, address: &str, server: Option<ServerId>) -> io::Result<Stream> {
        let Some(server) = server else { return socket::dial(address).await.map(Stream::Plain) };
        let Some(credentials) = self.credentials() else {
            return Err(io::Error::other("the chunkservers of this cluster require authentication"));
        };
        let stream = socket::dial(address).await?;
        with_handshake_timeout(address, credentials.to_server(server, stream)).await
    }
}

async fn with_handshake_timeout(
    address: &str,
    handshake: impl Future<Output = io::Result<Stream>>,
) -> io::Result<Stream> {
    timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|_| {
        let text =
            format!("{address} did not complete the TLS handshake within {} s", HANDSHAKE_TIMEOUT.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    })
}
