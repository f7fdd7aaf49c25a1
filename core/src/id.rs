//! Identifiers: one newtype for each kind, so that none can stand for another.

use alloc::sync::Arc;
use core::fmt;
use serde::{Deserialize, Serialize};

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident($inner:ty) $prefix:literal;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    )*};
}

ids! {
    /// One Cairn cluster: 58 random bits, drawn when the master's directory is first formatted.
    ClusterId(u64) "cluster-";
    /// A chunk. Allotted by the log, upwards from 1, never reused.
    ChunkId(u64) "chunk-";
    /// A chunk's version: bumped and logged before every grant and by every seal.
    ChunkVersion(u32) "v";
    /// A file or directory. Allotted by the log, never reused; 1 is the root directory.
    FileId(u64) "file-";
    /// An upload: a file being written, invisible until it is completed. Allotted by the log, never reused.
    UploadId(u64) "upload-";
    /// An entry of the trash. Allotted by the log, never reused.
    TrashId(u64) "trash-";
    /// A chunkserver: random, drawn at its first start, kept on each of its volumes.
    ServerId(u64) "server-";
    /// One formatting of one volume: random, kept on it. A blank, replaced or re-made volume has another one.
    VolumeId(u64) "volume-";
    /// One boot of a machine: what was only in the page cache is gone under another one.
    BootId(u64) "boot-";
    /// One process of a chunkserver: what was only in memory is gone under another one.
    ProcessId(u64) "process-";
    /// One registration of a chunkserver with a master, never reused: `(master's start << 32) | count`.
    SessionId(u64) "session-";
    /// One running client, random.
    ClientId(u64) "client-";
    /// A writer of chunk records, random: the identity of one upload's stream.
    WriterId(u64) "writer-";
    /// Who has a file's end to itself: counts upwards for each file. 0 is nobody, and everybody may append.
    ExclusiveWriter(u64) "exclusive-writer-";
    /// A client's request to the master: numbered upwards from 1 by the client.
    RequestId(u64) "request-";
    /// A disk operation, numbered by the machine that asked for it.
    OpId(u64) "op-";
    /// A user's call into a machine, numbered by the caller.
    CallId(u64) "call-";
    /// An inbound connection, numbered by the runtime, never reused within one process.
    ConnId(u64) "conn-";
    /// An open file handle inside a client machine.
    HandleId(u64) "handle-";
}

impl WriterId {
    /// Stands for all who write to a file's tail: its primary puts them into one stream.
    pub const MANY: WriterId = WriterId(0);
}

impl FileId {
    /// A file of a snapshot has that one's number from this bit on: numbers of files are far below it.
    pub const SNAPSHOT_BIT: u32 = 52;

    /// The id without its snapshot number. It equals the id that the file has outside the snapshot only until snapshot numbers are first reused.
    pub fn of_present(self) -> FileId {
        FileId(self.0 & ((1 << FileId::SNAPSHOT_BIT) - 1))
    }
}

impl ExclusiveWriter {
    /// Nobody: all who may write append side by side.
    pub const NONE: ExclusiveWriter = ExclusiveWriter(0);
}

impl ChunkVersion {
    /// The version that a seal of this one leads to.
    pub fn next(self) -> ChunkVersion {
        ChunkVersion(self.0.saturating_add(1))
    }
}

/// Where a node can be dialled: `host:port` in production, a node's name in simulation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Address(pub Arc<str>);

impl Address {
    /// An address from its text.
    pub fn new(text: &str) -> Address {
        Address(Arc::from(text))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The other end of a conversation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Peer {
    /// A node that this one dials; the runtime connects on demand and keeps one connection.
    Dial(Address),
    /// Whoever opened this inbound connection; answers go back on it.
    Conn(ConnId),
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Dial(address) => address.fmt(f),
            Peer::Conn(conn) => conn.fmt(f),
        }
    }
}

/// What a replica's promises hang on. Which parts matter depends on the durability promised (chunk protocol, rules 1 and 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation {
    /// The volume that holds the replica.
    pub volume: VolumeId,
    /// The boot under which it was granted.
    pub boot: BootId,
    /// The process under which it was granted.
    pub process: ProcessId,
}

impl Incarnation {
    /// Whether what was promised under `self` with `durability` still stands on a server that is now `now`.
    pub fn stands(self, durability: Durability, now: Incarnation) -> bool {
        self.volume == now.volume
            && match durability {
                Durability::Sync => true,
                Durability::Async => self.boot == now.boot,
            }
    }
}

/// What READY promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Durability {
    /// On stable storage (fdatasync): survives power loss.
    #[default]
    #[serde(alias = "sync")]
    Sync,
    /// In the page cache: survives the death of every process, and power loss of fewer than W machines.
    #[serde(alias = "async")]
    Async,
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Durability::Sync => "sync",
            Durability::Async => "async",
        })
    }
}

/// The UUID (version 8, RFC 9562) that names a chunk's file: made of cluster and chunk, so the master keeps 8 bytes.
///
/// Layout: 48 high bits of the cluster id, version 8, 10 low bits of the cluster id, 2 zero bits, variant, then 62 bits
/// of the chunk id. Cluster ids have 58 bits, chunk ids fewer than 62.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkUuid(pub u128);

impl ChunkUuid {
    /// The name of `chunk` in `cluster`.
    pub fn new(cluster: ClusterId, chunk: ChunkId) -> ChunkUuid {
        let high = u128::from(cluster.0 >> 10 & 0xffff_ffff_ffff) << 80;
        let low_cluster = u128::from(cluster.0 & 0x3ff) << 66;
        ChunkUuid(high | 8 << 76 | low_cluster | 0b10 << 62 | u128::from(chunk.0 & (u64::MAX >> 2)))
    }

    /// The cluster and chunk that the UUID was made of; `None` if it was not made by [`ChunkUuid::new`].
    pub fn parts(self) -> Option<(ClusterId, ChunkId)> {
        let cluster = ((self.0 >> 80) as u64) << 10 | (self.0 >> 66) as u64 & 0x3ff;
        let chunk = ChunkId(self.0 as u64 & (u64::MAX >> 2));
        (ChunkUuid::new(ClusterId(cluster), chunk) == self).then_some((ClusterId(cluster), chunk))
    }

    /// Reads the hyphenated form.
    pub fn parse(text: &str) -> Option<ChunkUuid> {
        let text: &[u8; 36] = text.as_bytes().try_into().ok()?;
        let mut halves = [0_u64; 2];
        let mut seen = 0;
        for (half, places) in halves.iter_mut().zip(&DIGITS) {
            for at in places {
                let digit = VALUES[usize::from(text[usize::from(*at)])];
                seen |= digit;
                *half = *half << 4 | u64::from(digit & 0xf);
            }
        }
        let is_one = seen != NO_DIGIT && HYPHENS.iter().all(|at| text[*at] == b'-');
        is_one.then_some(ChunkUuid(u128::from(halves[0]) << 64 | u128::from(halves[1])))
    }

    /// Its hyphenated form, written into `text`.
    pub fn encode(self, text: &mut [u8; 36]) -> &str {
        for (half, places) in [(self.0 >> 64) as u64, self.0 as u64].into_iter().zip(&DIGITS) {
            for (place, at) in places.iter().enumerate() {
                text[usize::from(*at)] = b"0123456789abcdef"[(half >> (60 - 4 * place) & 0xf) as usize];
            }
        }
        HYPHENS.iter().for_each(|at| text[*at] = b'-');
        core::str::from_utf8(text).expect("digits and hyphens")
    }
}

// Every path on a chunkserver's disks has a UUID, and every report reads all of them: hence tables instead of a way that is
// easier to read.

/// Where the digits of a UUID's halves stand in its text.
const DIGITS: [[u8; 16]; 2] = [
    [0, 1, 2, 3, 4, 5, 6, 7, 9, 10, 11, 12, 14, 15, 16, 17],
    [19, 20, 21, 22, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35],
];
const HYPHENS: [usize; 4] = [8, 13, 18, 23];
/// All bits, so that one such value among others shows.
const NO_DIGIT: u8 = 0xff;
/// What each character is worth as a digit.
const VALUES: [u8; 256] = {
    let mut values = [NO_DIGIT; 256];
    let mut value = 0;
    while value < 16 {
        values[b"0123456789abcdef"[value as usize] as usize] = value;
        value += 1;
    }
    values
};

impl fmt::Display for ChunkUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.encode(&mut [0; 36]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_chunk_uuid_keeps_its_parts(cluster in 0_u64..1 << 58, chunk in 0_u64..1 << 62) {
            let uuid = ChunkUuid::new(ClusterId(cluster), ChunkId(chunk));
            let read = ChunkUuid::parse(&uuid.to_string()).unwrap();
            prop_assert_eq!(read.parts(), Some((ClusterId(cluster), ChunkId(chunk))));
            prop_assert_eq!(&uuid.to_string()[14..15], "8");
            prop_assert!(matches!(&uuid.to_string()[19..20], "8" | "9" | "a" | "b"));
        }

        #[test]
        fn only_what_is_printed_is_read(value in proptest::num::u128::ANY, at in 0_usize..36, other in 0_u8..128) {
            let text = ChunkUuid(value).to_string();
            let digits = alloc::format!("{value:032x}");
            let parts = [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]];
            prop_assert_eq!(&text, &parts.join("-"));
            prop_assert_eq!(ChunkUuid::parse(&text), Some(ChunkUuid(value)));
            let mut changed = text.clone().into_bytes();
            changed[at] = other;
            let changed = alloc::string::String::from_utf8(changed).unwrap();
            let same = ChunkUuid::parse(&changed).is_none_or(|read| read.to_string() == changed);
            prop_assert!(same, "{changed}");
            prop_assert_eq!(ChunkUuid::parse(&text[1..]), None);
        }

        #[test]
        fn no_text_makes_the_parser_panic(text in "\\PC{0,40}") {
            let _ = ChunkUuid::parse(&text);
        }
    }
}
