//! The nodes of the namespace, and their encoding as rows of the node tree.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::acl_table::{AclNumber, AclNumbers};
use super::intern::NameId;
use crate::files::file::File;
use crate::tree::number::{put, put_each, take};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, Durability, FileId};
use cairn_core_types::message::{FileKind, StorageOptions};
use cairn_core_types::path::target_of;
use cairn_core_types::time::UnixNs;

/// A file or directory.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct Node {
    pub(crate) parent: FileId,
    pub(crate) name: Arc<str>,
    pub(crate) modified: UnixNs,
    pub(crate) owner: NameId,
    pub(crate) group: NameId,
    pub(crate) mode: u16,
    pub(crate) acls: AclNumbers,
    pub(crate) kind: Kind,
    /// The time of the last attribute change, if it came after the last write.
    pub(crate) changed: Option<UnixNs>,
    /// The number of hard links that are in a directory. It is kept only for a file with too many to count on
    /// demand.
    pub(crate) link_count: Option<u32>,
}

/// The type of a node, with its type-specific data.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) enum Kind {
    Directory(Directory),
    File(File),
    /// A symbolic link or another node without data, and its target.
    Special(FileKind, Arc<str>),
    /// A hard link. The file that it refers to is a separate node, which is in no directory.
    HardLink(FileId),
}

/// A directory's entry count, and the totals of its subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub(crate) struct Directory {
    pub(crate) entries: u64,
    pub(crate) below: Weight,
    /// An upper bound on the length in bytes of any path below this directory. It is not lowered when nodes
    /// are removed.
    pub(crate) path_bytes: u32,
}

/// The totals of a file or subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Weight {
    pub(crate) files: u64,
    pub(crate) directories: u64,
    /// Disk space, counting all replicas.
    pub(crate) bytes: u64,
    /// The sum of file lengths, once for each name. [`Node::weight`] has it only for a directory: see
    /// `Namespace::weight_of`.
    pub(crate) length: u64,
}

// Flags at the start of a row.
const DIRECTORY: u64 = 1;
const ASYNC: u64 = 2;
/// The file has one extent, which starts at the beginning of its chunk.
const ONE_CHUNK: u64 = 4;
/// The file has one extent, which starts at an offset in its chunk.
const ONE_EXTENT_AT_OFFSET: u64 = 8;
/// The file has a content id, or its checksum is unknown.
const EDITED: u64 = 16;
/// The node is a special file without data.
const SPECIAL: u64 = 32;
/// The node is a hard link.
const HARD_LINK: u64 = 64;
/// The node has a separate change time.
const HAS_CHANGE_TIME: u64 = 128;
/// The directory has a total file length.
const HAS_LENGTH: u64 = 1 << 8;
/// The node has an access ACL with extended entries.
const HAS_ACL: u64 = 1 << 9;
/// The directory has a default ACL.
const HAS_DEFAULT_ACL: u64 = 1 << 10;
/// The node has a link count.
const HAS_LINK_COUNT: u64 = 1 << 11;
const HAS_HOLES: u64 = 1 << 12;
/// Each time is followed by its sign and its nanoseconds.
const PRECISE: u64 = 1 << 13;
/// A class has changed the file's replica count and quorum.
const HAS_ORIGINAL: u64 = 1 << 14;

impl Node {
    pub(crate) fn directory(&self) -> Option<&Directory> {
        match &self.kind {
            Kind::Directory(directory) => Some(directory),
            Kind::File(_) | Kind::Special(..) | Kind::HardLink(_) => None,
        }
    }

    pub(crate) fn file(&self) -> Option<&File> {
        match &self.kind {
            Kind::File(file) => Some(file),
            Kind::Directory(_) | Kind::Special(..) | Kind::HardLink(_) => None,
        }
    }

    /// Returns the contents of a regular file, or an error that names `path` for any other node.
    pub(crate) fn regular_file(&self, path: impl FnOnce() -> String) -> Result<&File, MasterError> {
        match &self.kind {
            Kind::File(file) => Ok(file),
            Kind::Directory(_) => Err(MasterError::IsADirectory(path())),
            Kind::Special(FileKind::Link, target) => Err(MasterError::InvalidArgument(alloc::format!(
                "{} is a symbolic link to {target:?} and has no data of its own",
                path()
            ))),
            Kind::HardLink(_) => Err(MasterError::NotFound(path())),
            Kind::Special(..) => Err(MasterError::InvalidArgument(alloc::format!(
                "{} is a device, a pipe or a socket",
                path()
            ))),
        }
    }

    /// Returns the path that this node points to, if it is a symbolic link located at `path`.
    pub(crate) fn symlink_target(&self, path: &str) -> Option<String> {
        let Kind::Special(FileKind::Link, link) = &self.kind else { return None };
        target_of(path, link)
    }

    /// Returns the totals of this node and its subtree.
    pub(crate) fn weight(&self) -> Weight {
        match &self.kind {
            Kind::Directory(directory) => {
                Weight { directories: directory.below.directories + 1, ..directory.below }
            }
            Kind::File(file) => {
                let bytes = file.length.saturating_mul(u64::from(file.options.replication));
                Weight { files: 1, directories: 0, bytes, length: 0 }
            }
            Kind::Special(..) | Kind::HardLink(_) => Weight { files: 1, ..Weight::default() },
        }
    }

    /// Returns an upper bound on the length of any path from the node's directory to the node or a
    /// descendant.
    pub(crate) fn path_bound(&self) -> u32 {
        self.name.len() as u32 + 1 + self.directory().map_or(0, |directory| directory.path_bytes)
    }

    /// Encodes the node as a row.
    pub(crate) fn write(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(64 + self.name.len());
        let flags = match &self.kind {
            Kind::Directory(directory) => DIRECTORY | if directory.below.length > 0 { HAS_LENGTH } else { 0 },
            Kind::Special(..) => SPECIAL,
            Kind::HardLink(_) => HARD_LINK,
            Kind::File(file) => {
                let is_async = if file.options.durability == Durability::Async { ASYNC } else { 0 };
                let extents = match file.inline {
                    Some((_, 0)) => ONE_CHUNK,
                    Some(_) => ONE_EXTENT_AT_OFFSET,
                    None => 0,
                };
                let is_edited = file.content.is_some() || file.is_crc_unknown;
                is_async
                    | extents
                    | if is_edited { EDITED } else { 0 }
                    | file.original.map_or(0, |_| HAS_ORIGINAL)
                    | if file.holes > 0 { HAS_HOLES } else { 0 }
            }
        };
        let flags = flags | if self.changed.is_some() { HAS_CHANGE_TIME } else { 0 };
        let is_precise = !self.changed.iter().chain([&self.modified]).all(|time| time.is_whole_ms());
        let flags =
            flags | if is_precise { PRECISE } else { 0 } | self.link_count.map_or(0, |_| HAS_LINK_COUNT);
        let flags = flags
            | if self.acls.access.0 > 0 { HAS_ACL } else { 0 }
            | self.acls.default.map_or(0, |_| HAS_DEFAULT_ACL);
        let owner = u64::from(self.owner.0);
        let group = u64::from(self.group.0);
        put_each(&mut row, [flags, self.parent.0]);
        put_time(&mut row, self.modified, is_precise);
        put_each(&mut row, [owner, group, self.mode.into()]);
        if let Some(changed) = self.changed {
            put_time(&mut row, changed, is_precise);
        }
        if let Some(count) = self.link_count {
            put(&mut row, count.into());
        }
        if flags & HAS_ACL != 0 {
            put(&mut row, self.acls.access.0.into());
        }
        if let Some((mode, number)) = self.acls.default {
            put_each(&mut row, [mode.into(), number.0.into()]);
        }
        match &self.kind {
            Kind::Directory(Directory { entries, below, path_bytes }) => {
                let numbers = [*entries, below.files, below.directories, below.bytes, u64::from(*path_bytes)];
                put_each(&mut row, numbers);
                if flags & HAS_LENGTH != 0 {
                    put(&mut row, below.length);
                }
            }
            Kind::HardLink(file) => put(&mut row, file.0),
            Kind::Special(kind, target) => {
                put_each(&mut row, [kind_code(*kind), target.len() as u64]);
                row.extend_from_slice(target.as_bytes());
            }
            Kind::File(file) => {
                let StorageOptions { replication, quorum, chunk_bytes, .. } = file.options;
                put(&mut row, file.length);
                row.extend_from_slice(&file.crc.to_le_bytes());
                row.extend_from_slice(&[replication, quorum]);
                put(&mut row, size_code(chunk_bytes));
                put(&mut row, file.inline.map_or(u64::from(file.extents), |(chunk, _)| chunk.0));
                if let Some((_, offset @ 1..)) = file.inline {
                    put(&mut row, offset.into());
                }
                if flags & EDITED != 0 {
                    put(&mut row, file.content.unwrap_or_default().0);
                    put(&mut row, file.is_crc_unknown.into());
                }
                if flags & HAS_HOLES != 0 {
                    put(&mut row, file.holes);
                }
                put_each(&mut row, file.original.into_iter().flatten().map(u64::from));
            }
        }
        row.extend_from_slice(self.name.as_bytes());
        row
    }

    pub(crate) fn read(mut row: &[u8]) -> Option<Node> {
        let row = &mut row;
        let flags = take(row)?;
        let parent = FileId(take(row)?);
        let modified = take_time(row, flags)?;
        let owner = NameId(take(row)? as u32);
        let group = NameId(take(row)? as u32);
        let mode = take(row)? as u16;
        let changed = if flags & HAS_CHANGE_TIME != 0 { Some(take_time(row, flags)?) } else { None };
        let link_count = if flags & HAS_LINK_COUNT != 0 { Some(take(row)? as u32) } else { None };
        let mut acls = AclNumbers::default();
        if flags & HAS_ACL != 0 {
            acls.access = AclNumber(take(row)? as u32);
        }
        if flags & HAS_DEFAULT_ACL != 0 {
            acls.default = Some((take(row)? as u16, AclNumber(take(row)? as u32)));
        }
        let kind = if flags & DIRECTORY != 0 {
            let entries = take(row)?;
            let files = take(row)?;
            let directories = take(row)?;
            let bytes = take(row)?;
            let path_bytes = take(row)? as u32;
            let length = if flags & HAS_LENGTH != 0 { take(row)? } else { 0 };
            Kind::Directory(Directory {
                entries,
                below: Weight { files, directories, bytes, length },
                path_bytes,
            })
        } else if flags & HARD_LINK != 0 {
            Kind::HardLink(FileId(take(row)?))
        } else if flags & SPECIAL != 0 {
            let kind = kind_of_code(take(row)?)?;
            let length = usize::try_from(take(row)?).ok()?;
            let (target, rest) = row.split_at_checked(length)?;
            *row = rest;
            Kind::Special(kind, Arc::from(core::str::from_utf8(target).ok()?))
        } else {
            let length = take(row)?;
            let (crc, rest) = row.split_first_chunk::<4>()?;
            let ([replication, quorum], rest) = rest.split_first_chunk::<2>()?;
            *row = rest;
            let durability = if flags & ASYNC != 0 { Durability::Async } else { Durability::Sync };
            let replication = *replication;
            let quorum = *quorum;
            let chunk_bytes = size_of_code(take(row)?);
            let options = StorageOptions { replication, quorum, chunk_bytes, durability };
            let chunk_or_count = take(row)?;
            let offset = if flags & ONE_EXTENT_AT_OFFSET != 0 { take(row)? as u32 } else { 0 };
            let inline = (flags & (ONE_CHUNK | ONE_EXTENT_AT_OFFSET) != 0)
                .then_some((ChunkId(chunk_or_count), offset));
            let extents = if inline.is_some() { 1 } else { chunk_or_count as u32 };
            let mut content = None;
            let mut is_crc_unknown = false;
            if flags & EDITED != 0 {
                content = FileId(take(row)?).non_zero();
                is_crc_unknown = take(row)? != 0;
            }
            let holes = if flags & HAS_HOLES != 0 { take(row)? } else { 0 };
            let original =
                if flags & HAS_ORIGINAL != 0 { Some([take(row)? as u8, take(row)? as u8]) } else { None };
            let crc = u32::from_le_bytes(*crc);
            Kind::File(File {
                length,
                crc,
                options,
                original,
                extents,
                inline,
                content,
                is_crc_unknown,
                holes,
            })
        };
        let name = Arc::from(core::str::from_utf8(row).ok()?);
        Some(Node { parent, name, modified, owner, group, mode, acls, kind, changed, link_count })
    }
}

/// Encodes the distance of a time from the epoch in milliseconds. A precise time takes at most three bytes
/// more.
fn put_time(row: &mut Vec<u8>, time: UnixNs, is_precise: bool) {
    if !is_precise {
        return put(row, time.to_ms().0);
    }
    let nanos = UnixNs::from_nanos(time.as_nanos()).as_nanos();
    let ms = nanos.unsigned_abs() / 1_000_000;
    let rest = nanos.unsigned_abs() % 1_000_000;
    put_each(row, [ms as u64, (rest as u64) << 1 | u64::from(nanos < 0)]);
}

fn take_time(row: &mut &[u8], flags: u64) -> Option<UnixNs> {
    let ms = take(row)?;
    if flags & PRECISE == 0 {
        return Some(cairn_core_types::time::UnixMs(ms).into());
    }
    let rest = take(row)?;
    let distance = i128::from(ms) * 1_000_000 + i128::from(rest >> 1);
    Some(UnixNs::from_nanos(if rest & 1 == 0 { distance } else { -distance }))
}

fn kind_code(kind: FileKind) -> u64 {
    match kind {
        FileKind::Regular => 0,
        FileKind::Link => 1,
        FileKind::Fifo => 2,
        FileKind::Socket => 3,
        FileKind::CharDevice => 4,
        FileKind::BlockDevice => 5,
    }
}

fn kind_of_code(code: u64) -> Option<FileKind> {
    use FileKind::*;
    [Regular, Link, Fifo, Socket, CharDevice, BlockDevice].into_iter().find(|kind| kind_code(*kind) == code)
}

/// Encodes a chunk size. A power of two, which is the usual case, gets a small code.
fn size_code(bytes: u64) -> u64 {
    if bytes.is_power_of_two() { bytes.trailing_zeros().into() } else { bytes.saturating_add(64) }
}

fn size_of_code(code: u64) -> u64 {
    if code < 64 { 1 << code } else { code - 64 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn precise_times_cost_at_most_eight_bytes() {
        let row = |nanos| {
            let time = UnixNs { seconds: 1_800_000_000, nanos };
            let kind = Kind::File(File::new(StorageOptions::default()));
            let owner = NameId(1);
            let group = NameId(1);
            let name = "a".into();
            let node = Node {
                parent: FileId(1),
                name,
                modified: time,
                owner,
                group,
                mode: 0,
                acls: AclNumbers::default(),
                kind,
                changed: Some(time),
                link_count: None,
            };
            node.write().len()
        };
        assert_eq!((row(999_000_000), row(999_999_999)), (28, 34));
    }

    prop_compose! {
        fn storage_options()(
            replication in 0..9_u8,
            quorum in 0..9_u8,
            chunk_bytes in prop_oneof![Just(1_u64 << 26), 0..1_u64 << 31],
            durability in prop_oneof![Just(Durability::Async), Just(Durability::Sync)],
        ) -> StorageOptions {
            StorageOptions { replication, quorum, chunk_bytes, durability }
        }
    }

    prop_compose! {
        fn file()(
            (length, crc, extents, holes) in any::<(u64, u32, u32, u64)>(),
            (inline, original) in any::<(Option<(u32, u32)>, Option<[u8; 2]>)>(),
            (content, is_crc_unknown) in any::<(Option<core::num::NonZeroU32>, bool)>(),
            options in storage_options(),
        ) -> File {
            let inline = inline.map(|(chunk, offset)| (ChunkId(chunk.into()), offset));
            let content = content.map(|content| FileId(content.get().into()));
            let extents = if inline.is_some() { 1 } else { extents };
            File { length, crc, options, original, extents, inline, content, is_crc_unknown, holes }
        }
    }

    fn kind() -> impl Strategy<Value = Kind> {
        let directory = |(entries, [files, directories, bytes, length], path_bytes): (u64, [u64; 4], u32)| {
            Kind::Directory(Directory {
                entries,
                below: Weight { files, directories, bytes, length },
                path_bytes,
            })
        };
        let special =
            |(code, target): (u64, String)| Kind::Special(kind_of_code(code).unwrap(), target.into());
        prop_oneof![
            file().prop_map(Kind::File),
            any::<(u64, [u64; 4], u32)>().prop_map(directory),
            (1_u64..6, "\\PC{0,20}").prop_map(special),
            any::<u64>().prop_map(|file| Kind::HardLink(FileId(file))),
        ]
    }

    prop_compose! {
        fn node()(
            (parent, owner, group, mode) in any::<(u32, u32, u32, u16)>(),
            (modified, changed, link_count) in any::<(u64, Option<i64>, Option<u32>)>(),
            (access, default) in (0..3_u32, proptest::option::of((0..512_u16, any::<u32>()))),
            name in "\\PC{0,20}",
            kind in kind(),
        ) -> Node {
            let default = default.map(|(mode, number)| (mode, AclNumber(number)));
            Node {
                parent: FileId(parent.into()),
                name: name.into(),
                modified: cairn_core_types::time::UnixMs(modified).into(),
                owner: NameId(owner),
                group: NameId(group),
                mode,
                acls: AclNumbers { access: AclNumber(access), default },
                kind,
                changed: changed.map(|nanos| UnixNs::from_nanos(nanos.into())),
                link_count,
            }
        }
    }

    proptest! {
        #[test]
        fn node_round_trips_and_truncated_rows_do_not_panic(node in node()) {
            let row = node.write();
            prop_assert_eq!(Node::read(&row), Some(node));
            for length in 0..row.len() {
                Node::read(&row[..length]);
            }
        }
    }
}
