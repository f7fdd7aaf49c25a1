//! The state that a mount process leaves for its successor on the same FUSE connection. See
//! `docs/internals/mount-handover.md`.
//!
//! The successor is usually a later release, so every change to the encoding needs a new [`VERSION`], and
//! the decoder must go on accepting the version of the previous release.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::write_path::SavedPages;
use super::{Listing, Owner, SavedLocks, SavedNodes};
use cairn_core_types::codec::{self, DecodeError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::Identity;
use cairn_core_types::time::UnixNs;

const MAGIC: [u8; 4] = *b"CRNH";
const VERSION: u32 = 2;
/// This version lacks [`SavedMount::pages`]. It is still written if there are none.
const VERSION_WITHOUT_PAGES: u32 = 1;
/// The magic number, the version and the checksum of the rest.
const HEADER_BYTES: usize = 12;
/// The largest state, which is enough for several million inodes.
pub const MAX_SAVED_BYTES: usize = 1 << 30;

/// What the first process agreed on with the kernel. It holds for the life of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Negotiated {
    /// The cluster's id of the mounted directory.
    pub root: u64,
    /// The kernel's major and minor protocol version.
    pub version: (u32, u32),
    /// The capabilities in the reply to `FUSE_INIT`.
    pub flags: u64,
}

/// Everything that the kernel expects a mount process to remember.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedMount {
    /// The inode table.
    pub nodes: SavedNodes,
    /// The open files.
    pub files: Vec<SavedFile>,
    /// The open directories, by handle.
    pub directories: Vec<(u64, Listing)>,
    /// The access times that programs have set, by inode.
    pub access_times: Vec<(u64, UnixNs)>,
    /// The locks that programs hold.
    pub locks: SavedLocks,
    /// The handles that were used for locking: each file, handle and its owners.
    pub locking_handles: Vec<(FileId, u64, Vec<Owner>)>,
    /// The holds on open files.
    pub holders: Vec<SavedHolder>,
    /// The calls that are blocked on a lock, and have no reply yet.
    pub lock_waits: Vec<LockWait>,
    /// The page copies, which are encoded after the other fields.
    #[serde(skip)]
    pub pages: SavedPages,
}

/// A file that is open under one identity. An entry without handles stands for a loss that has not been
/// reported, and `is_lost` then says whether new descriptors fail.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedFile {
    /// The inode number.
    pub number: u64,
    /// The identity under which its data is accessed.
    pub identity: Identity,
    /// It has lost locks or writes, so its handles must fail.
    pub is_lost: bool,
    /// Its handles.
    pub handles: Vec<SavedHandle>,
}

/// The result of one `open` call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedHandle {
    /// The number by which the kernel refers to it.
    pub id: u64,
    /// The user who opened it.
    pub opener: Identity,
    /// It is open for reading.
    pub reads: bool,
    /// It is open for writing.
    pub writes: bool,
    /// It bypasses the page cache.
    pub is_direct: bool,
}

/// One user's holds on open files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedHolder {
    /// The user whom the holds serve.
    pub identity: Identity,
    /// The pack whose end releases the holds.
    pub pack: FileId,
    /// Whether each file was requested for writing, or `None` if the response is missing.
    pub requested: Vec<(FileId, Option<bool>)>,
}

/// The fields of a `FUSE_SETLKW` request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockWait {
    /// The kernel's id of the request.
    pub request: u64,
    /// The uid, gid and thread id of the caller.
    pub caller: (u32, u32, u32),
    /// The inode number.
    pub number: u64,
    /// The handle.
    pub handle: u64,
    /// The kernel's lock owner.
    pub owner: u64,
    /// The first and the last byte, or `None` for `flock`.
    pub range: Option<(u64, u64)>,
    /// `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    pub kind: i32,
    /// The process to report as the lock's holder.
    pub process: u32,
}

/// The reason why a saved state cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SavedMountError {
    /// The header or the checksum is wrong.
    #[error("the saved state is damaged")]
    Damaged,
    /// Another release wrote it.
    #[error("the saved state has version {0}, and this release reads versions up to {VERSION}")]
    Version(u32),
    /// The checksum is right, but the contents are not.
    #[error("the saved state is invalid: {0}")]
    Invalid(#[from] DecodeError),
}

fn with_header(version: u32, body: &[u8]) -> Vec<u8> {
    [&MAGIC, &version.to_le_bytes(), &crc32fast::hash(body).to_le_bytes(), body].concat()
}

impl SavedMount {
    /// Encodes the state.
    pub fn encode(&self) -> Vec<u8> {
        if self.pages.is_empty() {
            return with_header(VERSION_WITHOUT_PAGES, &codec::encode(self));
        }
        with_header(VERSION, &codec::encode(&(self, &self.pages)))
    }

    /// Decodes a state.
    pub fn decode(bytes: &[u8]) -> Result<SavedMount, SavedMountError> {
        let (header, body) = bytes.split_at_checked(HEADER_BYTES).ok_or(SavedMountError::Damaged)?;
        let read_u32 = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|index| header[at + index]));
        match read_u32(4) {
            _ if header[..4] != MAGIC => Err(SavedMountError::Damaged),
            VERSION_WITHOUT_PAGES | VERSION if read_u32(8) != crc32fast::hash(body) => {
                Err(SavedMountError::Damaged)
            }
            VERSION_WITHOUT_PAGES => Ok(codec::decode::<_, MAX_SAVED_BYTES>(body)?),
            VERSION => {
                let (saved, pages) = codec::decode::<(SavedMount, SavedPages), MAX_SAVED_BYTES>(body)?;
                Ok(SavedMount { pages, ..saved })
            }
            other => Err(SavedMountError::Version(other)),
        }
    }
}

/// Fuzzes the decoder, with and without a correct header.
#[cfg(any(test, feature = "fuzz"))]
pub fn fuzz_saved_mount(input: &[u8]) {
    use super::{Locks, Nodes};
    use cairn_core_types::time::Time;

    let [old, new] = [VERSION_WITHOUT_PAGES, VERSION].map(|version| with_header(version, input));
    for saved in [input, &old, &new].into_iter().flat_map(SavedMount::decode) {
        let bytes = saved.encode();
        assert_eq!(SavedMount::decode(&bytes).map(|decoded| decoded.encode()), Ok(bytes));
        let status = cairn_core_types::message::FileStatus::default();
        let mut nodes = Nodes::new("/", super::SeenAttributes::of(&status, (0, 0)));
        nodes.restore(saved.nodes);
        nodes.save();
        Locks::restore(saved.locks, Time(0)).end();
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;

    use rand_core::{Rng, SeedableRng};

    use super::super::{Locks, Nodes, ROOT, SeenAttributes, Step};
    use super::*;
    use cairn_core_types::message::{FileStatus, Lock, LockKind};
    use cairn_core_types::time::Time;

    fn known(directory: bool) -> SeenAttributes {
        SeenAttributes::of(
            &FileStatus { id: FileId(9), directory, names: 1, ..FileStatus::default() },
            (3, 4),
        )
    }

    fn example() -> SavedMount {
        let mut nodes = Nodes::new("/", known(true));
        nodes.found(2, ROOT, "directory", known(true));
        nodes.found(3, 2, "old", known(false));
        nodes.found(3, 2, "file", known(false));
        nodes.opened(3);
        let mut listing = Listing::default();
        listing
            .take(["a", "b"].map(|name| FileStatus { path: name.into(), ..Default::default() }).into(), true);
        let lock = Lock { owner: 7, kind: LockKind::Exclusive, ..Lock::default() };
        let mut locks = Locks::default();
        locks.on_holder_confirmed(FileId(40), Time(5));
        locks.on_request(FileId(3), 11, &lock);
        let ann = Identity { user: "ann".into(), groups: vec![String::from("staff")] };
        let handle = SavedHandle { id: 11, opener: ann.clone(), reads: true, writes: true, is_direct: false };
        SavedMount {
            nodes: nodes.save(),
            files: vec![SavedFile {
                number: 3,
                identity: ann.clone(),
                is_lost: false,
                handles: vec![handle],
            }],
            directories: vec![(12, listing)],
            access_times: vec![(3, UnixNs::default())],
            locks: locks.save(),
            locking_handles: vec![(FileId(3), 11, vec![Owner::of(FileId(3), &lock)])],
            holders: vec![SavedHolder {
                identity: ann,
                pack: FileId(41),
                requested: vec![(FileId(3), Some(true))],
            }],
            lock_waits: vec![LockWait { request: 8, range: Some((1, 2)), ..LockWait::default() }],
            pages: SavedPages::default(),
        }
    }

    #[test]
    fn successor_continues_with_the_inodes_locks_and_directory_positions() {
        let mut saved = SavedMount::decode(&example().encode()).unwrap();
        let mut nodes = Nodes::new("/", known(true));
        nodes.restore(saved.nodes);
        assert_eq!((nodes.path(3).as_deref(), nodes.handles(3)), (Some("/directory/file"), 1));
        assert!(nodes.route(3).is_ambiguous, "the kernel may still use the former name");
        nodes.closed(3);
        nodes.forget(3, 1);
        // The saved form does not say which extended attributes a file lacks, nor what its class was.
        let expected = SeenAttributes {
            may_have_security_xattrs: true,
            may_have_capability: true,
            was_scratch: None,
            ..known(false)
        };
        assert_eq!(nodes.known(3), Some(expected));
        nodes.forget(3, 1);
        assert_eq!(nodes.known(3), None);

        let mut locks = Locks::restore(saved.locks, Time(0));
        assert_eq!(locks.guard(FileId(3)), Some(FileId(40)));
        assert_eq!(locks.on_handle_closed(FileId(3), 11).len(), 1);
        assert_eq!(saved.directories[0].1.at(2), Step::Ask(Some("b".into())));
    }

    #[test]
    fn successor_gets_the_page_copies() {
        let mut copies = crate::write_path::PageCopies::default();
        copies.begin(FileId(3));
        copies.on_read(FileId(3), 0..4_096, &[1]);
        let bytes = SavedMount { pages: copies.save(), ..example() }.encode();
        assert!(bytes.len() > 4_096);
        assert_eq!(SavedMount::decode(&bytes).unwrap().encode(), bytes);
    }

    #[test]
    fn table_without_saved_state_adopts_inodes_and_distrusts_their_pages() {
        let mut nodes = Nodes::new("/", known(true));
        nodes.seen(5, known(false));
        assert_eq!(nodes.known(5), None);
        nodes.mark_incomplete();
        let mut successor = Nodes::new("/", known(true));
        successor.restore(nodes.save());
        successor.seen(5, known(false));
        successor.found(6, ROOT, "file", known(false));
        for number in [5, 6] {
            assert_eq!(successor.cached(number).unwrap().outdated(known(false).version(), true), Some(0));
            successor.forget(number, 3);
        }
        assert_eq!(successor.len(), 1);
    }

    #[test]
    fn damaged_and_foreign_states_are_rejected() {
        let bytes = example().encode();
        let mut random = rand_xoshiro::Xoshiro256PlusPlus::seed_from_u64(1);
        for length in 0..bytes.len() {
            assert!(SavedMount::decode(&bytes[..length]).is_err(), "{length}");
        }
        for _ in 0..5_000 {
            let mut changed = bytes.clone();
            changed[random.next_u32() as usize % bytes.len()] ^= (random.next_u32() % 255 + 1) as u8;
            assert!(SavedMount::decode(&changed).is_err());
            fuzz_saved_mount(&changed[HEADER_BYTES..]);
        }
        let mut later = bytes;
        later[4] = 3;
        assert_eq!(SavedMount::decode(&later).err(), Some(SavedMountError::Version(3)));
    }
}
