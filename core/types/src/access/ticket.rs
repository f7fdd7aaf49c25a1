//! Decode tickets: they let a user have a chunkserver decode a byte range of one shard, without access to the
//! other shards of the stripe.
//!
//! The master describes the stripe in a [`Ticket`], and the client passes it on to a chunkserver, the
//! *decoder*. The client is not trusted:
//!
//! - The decoder's token covers the SHA-256 of the whole ticket and the byte range. A client that changes the
//!   code, the wanted shard, the order of the shards or an address would get a combination of other users'
//!   bytes, and is rejected instead.
//! - The read tokens for the other shards are encrypted: the MAC of token number `i` is XORed with
//!   HMAC(ticket key, `i`). The ticket key is an HMAC of the unencrypted ticket under a secret of the master,
//!   so different tickets never share a pad.
//! - Each decoder gets the ticket key XORed with HMAC(its own token key, SHA-256 of the ticket).
//!
//! The decrypted tokens are ordinary read tokens, so chunkservers of earlier releases serve as sources.

use alloc::vec::Vec;
use core::array;
use core::ops::Range;
use hmac::Mac;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::token::mac;
use super::{Right, Secret, Token};
use crate::codec;
use crate::erasure::Code;
use crate::id::{Address, ChunkId, ChunkVersion, ServerId};

/// The largest encoded ticket in bytes. It must fit into a frame header together with the rest of the
/// request.
pub const MAX_TICKET_BYTES: usize = 63 * 1024;

/// The layout of a stripe and the locations of its shards.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ticket {
    /// The stripe's code.
    pub code: Code,
    /// The index of the shard to decode.
    pub wanted: u8,
    /// All shards, in the order of the code. They carry no checksums, which would reveal something about
    /// other users' data.
    pub shards: Vec<TicketShard>,
    /// The chunkservers that [`ShardSource::server`] refers to.
    pub servers: Vec<(ServerId, Address)>,
    /// Whether the sources are known to hold their shards. A follower knows no locations, and names every
    /// chunkserver for every shard.
    pub is_located: bool,
}

/// One shard of a [`Ticket`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TicketShard {
    pub chunk: ChunkId,
    /// Its sealed version.
    pub version: ChunkVersion,
    /// Its length in bytes.
    pub length: u64,
    /// Where to read it, best first. Empty for the wanted shard.
    pub sources: Vec<ShardSource>,
}

/// A chunkserver from which a shard can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShardSource {
    /// An index into [`Ticket::servers`].
    pub server: u16,
    /// The read token for that chunkserver. It is encrypted everywhere but inside the master and the decoder.
    pub token: Option<Token>,
}

/// The SHA-256 of an encrypted ticket.
#[derive(Clone, Copy, Debug)]
pub struct TicketDigest([u8; 32]);

impl Ticket {
    /// Whether all indexes are in range. Decoders of both planes check this, so the state machines can index
    /// without checking.
    pub fn is_valid(&self) -> bool {
        let mut sources = self.shards.iter().flat_map(|shard| &shard.sources);
        self.code.is_valid()
            && self.shards.len() == self.code.width()
            && usize::from(self.wanted) < self.shards.len()
            && sources.all(|source| usize::from(source.server) < self.servers.len())
    }

    /// The shard to decode.
    pub fn wanted_shard(&self) -> &TicketShard {
        &self.shards[usize::from(self.wanted)]
    }

    /// The id and address of a source.
    pub fn server(&self, source: &ShardSource) -> &(ServerId, Address) {
        &self.servers[usize::from(source.server)]
    }

    /// Whether it is small enough to be sent to a decoder.
    #[doc(hidden)]
    pub fn fits_in_frame(&self) -> bool {
        codec::encode(self).len() <= MAX_TICKET_BYTES
    }

    /// Encrypts the read tokens, and returns the ticket key. Only masters may know `master_secret`.
    #[doc(hidden)]
    pub fn encrypt(&mut self, master_secret: &Secret) -> Secret {
        let key = Secret(hmac(master_secret, &[b"cairn ticket key", &codec::encode(self)]));
        self.apply_pads(&key);
        key
    }

    /// Decrypts the read tokens.
    #[doc(hidden)]
    pub fn decrypt(&mut self, key: &Secret) {
        self.apply_pads(key);
    }

    fn apply_pads(&mut self, key: &Secret) {
        let tokens = self.shards.iter_mut().flat_map(|shard| &mut shard.sources).flat_map(|s| &mut s.token);
        for (number, token) in (0_u64..).zip(tokens) {
            token.xor_mac(&hmac(key, &[&number.to_le_bytes()]));
        }
    }

    /// The digest that the decoders' tokens and keys are bound to.
    #[doc(hidden)]
    pub fn digest(&self) -> TicketDigest {
        TicketDigest(Sha256::digest(codec::encode(self)).into())
    }
}

impl TicketDigest {
    /// The right to have these bytes of the wanted shard decoded, by the decoder that `wrapped_key` is for.
    #[doc(hidden)]
    pub fn right(&self, wrapped_key: &Secret, bytes: Range<u32>) -> Right {
        Right::decode(&self.0, wrapped_key, bytes)
    }

    /// Encrypts the ticket key for the chunkserver that holds the token key `secret`. Applied again, it
    /// decrypts.
    #[doc(hidden)]
    pub fn wrap_key(&self, key: &Secret, secret: &Secret) -> Secret {
        let pad = hmac(secret, &[b"cairn ticket wrap", &self.0]);
        Secret(array::from_fn(|i| key.0[i] ^ pad[i]))
    }
}

fn hmac(secret: &Secret, parts: &[&[u8]]) -> [u8; 32] {
    mac(secret, parts).finalize().into_bytes().into()
}
