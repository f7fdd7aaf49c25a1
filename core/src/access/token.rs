//! Chunk tokens: what opens one chunk on one chunkserver, until its key runs out.
//!
//! ```text
//! 0      1 flags: bit 0, only over an encrypted connection whose dialler is proven; bit 1, for a window
//! 1      8 number of the key (little-endian, as all numbers); or the window: its first byte (4), and the one behind its last (4)
//! 9      8 chunkserver
//! 17    16 HMAC-SHA256, its first half
//! ```
//! The master alone signs. Its key number `n` is HMAC(secret, n); a chunkserver is given HMAC(that key, its own id), and so can forge
//! tokens for nobody but itself. To read, the MAC covers chunk and version; to write, the whole grant.
//!
//! Files share chunks, so readers get a token for a *window* of one, which the MAC covers too. It stands in the place of the key's number, and the
//! chunkserver tries the few keys that it has: so all tokens are of one length, and clients of every release pass them on.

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

/// The flag of tokens that must not travel in the clear.
const PRIVATE: u8 = 1;
/// The flag of those that open a window of their chunk.
const WINDOW: u8 = 2;

/// Opens one chunk on one chunkserver. Whoever has it may use it, so it is not printed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Token {
    flags: u8,
    key: u64,
    server: ServerId,
    mac: [u8; 16],
}

/// What a token allows, as its MAC covers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Right {
    purpose: u8,
    covered: Vec<u8>,
    window: Option<Range<u32>>,
}

impl Right {
    /// To read a chunk as it is known by this version.
    pub fn read(chunk: ChunkId, version: ChunkVersion) -> Right {
        Right { purpose: 1, covered: codec::encode(&(chunk, version)), window: None }
    }

    /// To read these bytes of it, and no others.
    pub fn read_within(chunk: ChunkId, version: ChunkVersion, window: Range<u32>) -> Right {
        Right {
            purpose: 3,
            covered: codec::encode(&(chunk, version, window.start, window.end)),
            window: Some(window),
        }
    }

    /// To have these bytes of a shard decoded, with the ticket that has this digest and with this encrypted ticket key.
    pub(super) fn decode(digest: &[u8; 32], key: &Secret, bytes: Range<u32>) -> Right {
        Right {
            purpose: 4,
            covered: codec::encode(&(digest, key, bytes.start, bytes.end)),
            window: Some(bytes),
        }
    }

    /// To write a chunk as granted, and in no other way.
    pub fn write(grant: &Grant) -> Right {
        Right { purpose: 2, covered: codec::encode(grant), window: None }
    }
}

impl Token {
    /// A token of the key `number`, of which `secret` is the chunkserver's part.
    pub fn sign(secret: &Secret, number: u64, server: ServerId, is_private: bool, right: &Right) -> Token {
        let flags = if is_private { PRIVATE } else { 0 };
        let (flags, number) = match &right.window {
            Some(window) => (flags | WINDOW, u64::from(window.start) | u64::from(window.end) << 32),
            None => (flags, number),
        };
        let whole = mac(secret, &[&[flags, right.purpose], &right.covered]).finalize().into_bytes();
        let mut mac = [0; 16];
        mac.copy_from_slice(&whole[..16]);
        Token { flags, key: number, server, mac }
    }

    /// Whether it was signed with this secret for this purpose. Takes as long whichever byte differs.
    pub fn allows(&self, secret: &Secret, right: &Right) -> bool {
        let expected = mac(secret, &[&[self.flags, right.purpose], &right.covered]);
        expected.verify_truncated_left(&self.mac).is_ok()
    }

    /// Encrypts or decrypts its MAC, which is the only secret part.
    pub(super) fn xor_mac(&mut self, pad: &[u8; 32]) {
        self.mac.iter_mut().zip(pad).for_each(|(byte, pad)| *byte ^= pad);
    }

    /// The number of its key, if it says that.
    pub fn key(&self) -> Option<u64> {
        (self.flags & WINDOW == 0).then_some(self.key)
    }

    /// The bytes that it claims to open, if not all.
    pub fn window(&self) -> Option<Range<u32>> {
        (self.flags & WINDOW != 0).then_some(self.key as u32..(self.key >> 32) as u32)
    }

    /// Where it is good.
    pub fn server(&self) -> ServerId {
        self.server
    }

    /// Whether it must travel encrypted, to and from somebody proven.
    pub fn is_private(&self) -> bool {
        self.flags & PRIVATE != 0
    }

    /// Its form on the wire.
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
        let number =
            |at: usize| bytes[at..at + 8].iter().rev().fold(0_u64, |n, byte| n << 8 | u64::from(*byte));
        let mut mac = [0; 16];
        mac.copy_from_slice(&bytes[17..]);
        let token = Token { flags: bytes[0], key: number(1), server: ServerId(number(9)), mac };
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

/// Tokens for several chunkservers, in these servers' order; empty where nobody needs any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tokens(Vec<Option<Token>>);

impl Tokens {
    /// The one for the server at `place`.
    pub fn at(&self, place: usize) -> Option<Token> {
        self.0.get(place).copied().flatten()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For how many servers there is a place.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// One behind the other.
    pub fn to_bytes(&self) -> Vec<u8> {
        let none = [0; TOKEN_BYTES];
        self.0.iter().flat_map(|token| token.as_ref().map_or(none, Token::to_bytes)).collect()
    }

    /// See [`Tokens::to_bytes`]; `None` if these bytes are no tokens.
    pub fn from_bytes(bytes: &[u8]) -> Option<Tokens> {
        let (each, rest) = bytes.as_chunks::<TOKEN_BYTES>();
        rest.is_empty().then(|| each.iter().map(Token::from_bytes).collect())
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
        // Without a single one nothing is said of tokens at all.
        if tokens.iter().any(Option::is_some) { Tokens(tokens) } else { Tokens::default() }
    }
}

/// A key as one chunkserver is given it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenKey {
    /// Its number, as tokens name it. No two masters ever use the same.
    pub number: u64,
    /// This chunkserver's part of it.
    pub secret: Secret,
    /// How long it is still good.
    pub left_ms: u64,
}

/// A chunkserver's part of the key `number`.
pub fn part_of_key(master: &Secret, number: u64, server: ServerId) -> Secret {
    part_of(&whole_key(master, number), server)
}

/// A key's number, and it.
pub(crate) type SigningKey = (u64, Secret);

/// The key `number`, from which the parts of all chunkservers follow.
pub(crate) fn whole_key(master: &Secret, number: u64) -> Secret {
    Secret(mac(master, &[&number.to_le_bytes()]).finalize().into_bytes().into())
}

/// A chunkserver's part of a key.
pub(crate) fn part_of(key: &Secret, server: ServerId) -> Secret {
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

    const ANYWHERE: ServerId = ServerId(7);

    fn token(chunk: u64, is_private: bool) -> (Secret, Token) {
        let secret = part_of_key(&Secret([3; 32]), 9, ANYWHERE);
        let right = Right::read(ChunkId(chunk), ChunkVersion(2));
        let token = Token::sign(&secret, 9, ANYWHERE, is_private, &right);
        (secret, token)
    }

    #[test]
    fn a_key_is_what_the_documents_say() {
        // python3: hmac.new(hmac.new(b'\x03'*32, (9).to_bytes(8,'little'), 'sha256').digest(), (7).to_bytes(8,'little'), 'sha256')
        let hex: alloc::string::String =
            part_of_key(&Secret([3; 32]), 9, ANYWHERE).0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "f7395abb69c60f90f801acca2de284a3329b41c1a12887fcba5ba3dd5df4c69f");
    }

    #[test]
    fn neither_keys_nor_tokens_are_printed() {
        let (secret, token) = token(1, false);
        let key = TokenKey { number: 9, secret, left_ms: 5 };
        assert_eq!(format!("{key:?}"), "TokenKey { number: 9, secret: Secret, left_ms: 5 }");
        assert_eq!(format!("{token:?}"), format!("Token(key 9, {ANYWHERE})"));
    }

    proptest! {
        #[test]
        fn a_token_allows_one_thing(chunk in 1_u64..9, other in 1_u64..9, version in 1_u32..4, is_private: bool) {
            let (secret, token) = token(chunk, is_private);
            let right = Right::read(ChunkId(other), ChunkVersion(version));
            prop_assert_eq!(token.allows(&secret, &right), chunk == other && version == 2);
            prop_assert!(!token.allows(&part_of_key(&Secret([3; 32]), 9, ServerId(8)), &right));
            prop_assert!(!token.allows(&part_of_key(&Secret([3; 32]), 10, ANYWHERE), &right));
        }

        #[test]
        fn no_flipped_bit_is_taken(bit in 0..TOKEN_BYTES * 8) {
            let (secret, token) = token(1, false);
            let mut bytes = token.to_bytes();
            prop_assert_eq!(Token::from_bytes(&bytes), Some(token));
            bytes[bit / 8] ^= 1 << (bit % 8);
            let flipped = Token::from_bytes(&bytes).unwrap();
            let right = Right::read(ChunkId(1), ChunkVersion(2));
            // Number and server choose the secret.
            let same_key = (flipped.key, flipped.server) == (token.key, token.server);
            prop_assert!(!same_key || !flipped.allows(&secret, &right));
        }
    }
}
