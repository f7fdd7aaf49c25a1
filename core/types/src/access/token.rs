//! Access tokens: a token grants access to one chunk on one chunkserver until its signing key expires.
//!
//! ```text
//! 0      1 flags: bit 0, valid only over an encrypted, authenticated connection; bit 1, limited to a byte range
//! 1      8 key number (little-endian, like all numbers); or the byte range: start (4) and exclusive end (4)
//! 9      8 chunkserver
//! 17    16 first half of the HMAC-SHA256
//! ```
//! Only the master signs tokens. Its key number `n` is HMAC(secret, n). A chunkserver receives HMAC(that key,
//! its own id), so it can forge tokens only for itself. The MAC of a read token covers the chunk and its
//! version; that of a write token covers the whole grant.
//!
//! Files share chunks, so a reader gets a token for a byte range (`window`), which the MAC also covers. The
//! range replaces the key number, and the chunkserver tries each of its few keys. All tokens therefore have
//! the same length, and clients of every release can pass them on.

use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::Secret;
use crate::codec;
use crate::id::{ChunkId, ChunkVersion, ServerId};
use crate::message::Grant;

/// Length of a token in bytes.
pub const TOKEN_BYTES: usize = 33;

/// Flag: the token must only be sent over an encrypted connection.
const PRIVATE: u8 = 1;
/// Flag: the token is limited to a byte range of its chunk.
const WINDOW: u8 = 2;

/// A bearer token for one chunk on one chunkserver. `Debug` does not print its MAC.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Token {
    flags: u8,
    key: u64,
    server: ServerId,
    mac: [u8; 16],
}

/// The permission that a token grants, in the form that its MAC covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Right {
    purpose: u8,
    covered: Vec<u8>,
    window: Option<Range<u32>>,
}

impl Right {
    /// Permission to read this version of a chunk.
    pub fn read(chunk: ChunkId, version: ChunkVersion) -> Right {
        Right { purpose: 1, covered: codec::encode(&(chunk, version)), window: None }
    }

    /// Permission to read only the given byte range of a chunk.
    pub fn read_within(chunk: ChunkId, version: ChunkVersion, window: Range<u32>) -> Right {
        Right {
            purpose: 3,
            covered: codec::encode(&(chunk, version, window.start, window.end)),
            window: Some(window),
        }
    }

    /// To have these bytes of a shard decoded, with the ticket that has this digest and with this encrypted
    /// ticket key.
    pub(super) fn decode(digest: &[u8; 32], key: &Secret, bytes: Range<u32>) -> Right {
        Right {
            purpose: 4,
            covered: codec::encode(&(digest, key, bytes.start, bytes.end)),
            window: Some(bytes),
        }
    }

    /// Permission to write a chunk under exactly this grant.
    pub fn write(grant: &Grant) -> Right {
        Right { purpose: 2, covered: codec::encode(grant), window: None }
    }
}

impl Token {
    /// Signs a token with key `number`. `secret` is the chunkserver's key derived from it.
    pub fn sign(secret: &Secret, number: u64, server: ServerId, is_private: bool, right: &Right) -> Token {
        let flags = if is_private { PRIVATE } else { 0 };
        let (flags, number) = match &right.window {
            Some(window) => (flags | WINDOW, u64::from(window.start) | u64::from(window.end) << 32),
            None => (flags, number),
        };
        let full_mac = mac(secret, &[&[flags, right.purpose], &right.covered]).finalize().into_bytes();
        let mut mac = [0; 16];
        mac.copy_from_slice(&full_mac[..16]);
        Token { flags, key: number, server, mac }
    }

    /// Returns whether the token was signed with `secret` for `right`. The comparison takes constant time.
    pub fn allows(&self, secret: &Secret, right: &Right) -> bool {
        let expected = mac(secret, &[&[self.flags, right.purpose], &right.covered]);
        expected.verify_truncated_left(&self.mac).is_ok()
    }

    /// Encrypts or decrypts its MAC, which is the only secret part.
    pub(super) fn xor_mac(&mut self, pad: &[u8; 32]) {
        self.mac.iter_mut().zip(pad).for_each(|(byte, pad)| *byte ^= pad);
    }

    /// Returns the key number, unless the token carries a byte range instead.
    pub fn key(&self) -> Option<u64> {
        (self.flags & WINDOW == 0).then_some(self.key)
    }

    /// Returns the byte range that the token claims to allow, or `None` for the whole chunk.
    pub fn window(&self) -> Option<Range<u32>> {
        (self.flags & WINDOW != 0).then_some(self.key as u32..(self.key >> 32) as u32)
    }

    /// Returns the chunkserver on which the token is valid.
    pub fn server(&self) -> ServerId {
        self.server
    }

    /// Returns whether the token may only be sent over an encrypted, mutually authenticated connection.
    pub fn is_private(&self) -> bool {
        self.flags & PRIVATE != 0
    }

    /// Returns the wire encoding.
    pub fn to_bytes(&self) -> [u8; TOKEN_BYTES] {
        let mut bytes = [0; TOKEN_BYTES];
        bytes[0] = self.flags;
        bytes[1..9].copy_from_slice(&self.key.to_le_bytes());
        bytes[9..17].copy_from_slice(&self.server.0.to_le_bytes());
        bytes[17..].copy_from_slice(&self.mac);
        bytes
    }

    /// See [`Token::to_bytes`]. All zeros stand for no token.
    fn from_bytes(bytes: &[u8; TOKEN_BYTES]) -> Option<Token> {
        let read_u64 =
            |at: usize| bytes[at..at + 8].iter().rev().fold(0_u64, |n, byte| n << 8 | u64::from(*byte));
        let mut mac = [0; 16];
        mac.copy_from_slice(&bytes[17..]);
        let token = Token { flags: bytes[0], key: read_u64(1), server: ServerId(read_u64(9)), mac };
        (*bytes != [0; TOKEN_BYTES]).then_some(token)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.window() {
            Some(window) => write!(f, "Token(bytes {window:?}, {})", self.server),
            None => write!(f, "Token(key {:x}, {})", self.key, self.server),
        }
    }
}

/// One optional token per chunkserver, parallel to a list of servers. Empty if no server needs a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tokens(Vec<Option<Token>>);

impl Tokens {
    /// Returns the token for the server at index `index`.
    pub fn at(&self, index: usize) -> Option<Token> {
        self.0.get(index).copied().flatten()
    }

    /// Returns whether there are no tokens.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of slots, including empty ones.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the concatenated wire encodings. An empty slot is all zeros.
    pub fn to_bytes(&self) -> Vec<u8> {
        let none = [0; TOKEN_BYTES];
        self.0.iter().flat_map(|token| token.as_ref().map_or(none, Token::to_bytes)).collect()
    }

    /// The inverse of [`Tokens::to_bytes`]. Returns `None` if the length is not a multiple of the token size.
    pub fn from_bytes(bytes: &[u8]) -> Option<Tokens> {
        let (encodings, rest) = bytes.as_chunks::<TOKEN_BYTES>();
        rest.is_empty().then(|| encodings.iter().map(Token::from_bytes).collect())
    }
}

impl From<Option<Token>> for Tokens {
    fn from(token: Option<Token>) -> Tokens {
        core::iter::once(token).collect()
    }
}

impl FromIterator<Option<Token>> for Tokens {
    fn from_iter<I: IntoIterator<Item = Option<Token>>>(tokens: I) -> Tokens {
        let tokens: Vec<Option<Token>> = tokens.into_iter().collect();
        // A list without any token is normalized to the empty list.
        if tokens.iter().any(Option::is_some) { Tokens(tokens) } else { Tokens::default() }
    }
}

/// A token key, as issued to one chunkserver.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenKey {
    /// The key number that tokens refer to. No two masters ever use the same number.
    pub number: u64,
    /// The key derived for this chunkserver.
    pub secret: Secret,
    /// The remaining lifetime in milliseconds.
    pub left_ms: u64,
}

/// Derives a chunkserver's key for key `number` from the master's secret.
pub fn derive_server_key(master: &Secret, number: u64, server: ServerId) -> Secret {
    server_key_from(&derive_signing_key(master, number), server)
}

/// A key number and its signing key.
pub type SigningKey = (u64, Secret);

/// Derives signing key `number`, from which the keys of all chunkservers are derived.
pub fn derive_signing_key(master: &Secret, number: u64) -> Secret {
    Secret(mac(master, &[&number.to_le_bytes()]).finalize().into_bytes().into())
}

/// Derives a chunkserver's key from a signing key.
pub fn server_key_from(key: &Secret, server: ServerId) -> Secret {
    Secret(mac(key, &[&server.0.to_le_bytes()]).finalize().into_bytes().into())
}

pub(super) fn mac(secret: &Secret, parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(&secret.0).expect("HMAC takes keys of any length");
    parts.iter().for_each(|part| mac.update(part));
    mac
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use proptest::prelude::*;

    const SERVER: ServerId = ServerId(7);

    fn token(chunk: u64, is_private: bool) -> (Secret, Token) {
        let secret = derive_server_key(&Secret([3; 32]), 9, SERVER);
        let right = Right::read(ChunkId(chunk), ChunkVersion(2));
        let token = Token::sign(&secret, 9, SERVER, is_private, &right);
        (secret, token)
    }

    #[test]
    fn key_derivation_matches_the_documented_formula() {
        // python3: hmac.new(hmac.new(b'\x03'*32, (9).to_bytes(8,'little'), 'sha256').digest(),
        // (7).to_bytes(8,'little'), 'sha256')
        let hex: alloc::string::String = derive_server_key(&Secret([3; 32]), 9, SERVER)
            .0
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(hex, "f7395abb69c60f90f801acca2de284a3329b41c1a12887fcba5ba3dd5df4c69f");
    }

    #[test]
    fn neither_keys_nor_tokens_are_printed() {
        let (secret, token) = token(1, false);
        let key = TokenKey { number: 9, secret, left_ms: 5 };
        assert_eq!(format!("{key:?}"), "TokenKey { number: 9, secret: Secret, left_ms: 5 }");
        assert_eq!(format!("{token:?}"), format!("Token(key 9, {SERVER})"));
    }

    proptest! {
        #[test]
        fn token_is_valid_only_for_its_chunk_version_server_and_key(chunk in 1_u64..9, other in 1_u64..9, version in 1_u32..4, is_private: bool) {
            let (secret, token) = token(chunk, is_private);
            let right = Right::read(ChunkId(other), ChunkVersion(version));
            prop_assert_eq!(token.allows(&secret, &right), chunk == other && version == 2);
            prop_assert!(!token.allows(&derive_server_key(&Secret([3; 32]), 9, ServerId(8)), &right));
            prop_assert!(!token.allows(&derive_server_key(&Secret([3; 32]), 10, SERVER), &right));
        }

        #[test]
        fn token_with_a_flipped_bit_is_rejected(bit in 0..TOKEN_BYTES * 8) {
            let (secret, token) = token(1, false);
            let mut bytes = token.to_bytes();
            prop_assert_eq!(Token::from_bytes(&bytes), Some(token));
            bytes[bit / 8] ^= 1 << (bit % 8);
            let flipped = Token::from_bytes(&bytes).unwrap();
            let right = Right::read(ChunkId(1), ChunkVersion(2));
            // The key number and the server select the secret, so flipping them selects another one.
            let same_key = (flipped.key, flipped.server) == (token.key, token.server);
            prop_assert!(!same_key || !flipped.allows(&secret, &right));
        }
    }
}
