//! The paths of the files on a volume. The layout is described in `docs/internals/on-disk-format.md`.

use alloc::format;
use alloc::string::String;

use cairn_core_types::disk::DiskPath;
pub use cairn_core_types::disk::VOLUME_IDENTITY as IDENTITY;
use cairn_core_types::id::{ChunkId, ChunkUuid, ClusterId};
use cairn_core_types::log::number_in;

/// The temporary name of a new identity file.
pub(super) const IDENTITY_NEW: &str = "cairn-volume.new";

/// A file name in `quarantine/`.
pub(crate) struct QuarantinedName<'a> {
    pub(crate) original: &'a str,
    pub(crate) number: u64,
    pub(crate) is_permanent: bool,
}

/// A file name in `chunks/`.
#[derive(Clone, Copy)]
pub(crate) struct ChunkFile {
    pub(crate) cluster: ClusterId,
    pub(crate) chunk: ChunkId,
    pub(crate) is_sidecar: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuarantineTime {
    Unlimited,
    UntilPurged,
}

/// Returns the directory of a chunk's files. There are 256, each created on first use.
fn dir_name(chunk: ChunkId) -> String {
    format!("chunks/{:02x}", chunk.0 & 0xff)
}

/// Returns the name of a chunk's data file, without its directory.
pub(crate) fn file_name(cluster: ClusterId, chunk: ChunkId) -> String {
    ["chunk-", ChunkUuid::new(cluster, chunk).encode(&mut [0; 36])].concat()
}

/// Returns the path of a chunk's data file, relative to its volume.
pub fn chunk_path(cluster: ClusterId, chunk: ChunkId) -> String {
    format!("{}/{}", dir_name(chunk), file_name(cluster, chunk))
}

/// Returns the path of a chunk's directory.
pub(crate) fn dir(volume: u16, chunk: ChunkId) -> DiskPath {
    DiskPath::new(volume, &dir_name(chunk))
}

/// Returns the path of a chunk's data file.
pub(crate) fn data(volume: u16, cluster: ClusterId, chunk: ChunkId) -> DiskPath {
    in_place(volume, cluster, chunk, "")
}

/// Returns the path of a sealed chunk's sidecar.
pub(crate) fn meta(volume: u16, cluster: ClusterId, chunk: ChunkId) -> DiskPath {
    in_place(volume, cluster, chunk, ".meta")
}

/// Builds the path by concatenation, which is faster than formatting. Every startup and block report does
/// this for each file.
fn in_place(volume: u16, cluster: ClusterId, chunk: ChunkId, suffix: &str) -> DiskPath {
    let mut text = [0; 36];
    let uuid = ChunkUuid::new(cluster, chunk).encode(&mut text);
    // A UUID ends with the lowest byte of the chunk id, which names the directory.
    DiskPath::new(volume, &["chunks/", &uuid[34..], "/chunk-", uuid, suffix].concat())
}

/// Returns the staging path of a copy's data file.
pub(crate) fn staged_data(volume: u16, cluster: ClusterId, chunk: ChunkId) -> DiskPath {
    DiskPath::new(volume, &format!("staging/{}", file_name(cluster, chunk)))
}

/// Returns the staging path of a sidecar.
pub(crate) fn staged_meta(volume: u16, cluster: ClusterId, chunk: ChunkId) -> DiskPath {
    DiskPath::new(volume, &format!("staging/{}.meta", file_name(cluster, chunk)))
}

/// Parses a file name in `chunks/` .
pub(crate) fn parse(name: &str) -> Option<ChunkFile> {
    let rest = name.strip_prefix("chunk-")?;
    let (uuid, is_sidecar) = match rest.strip_suffix(".meta") {
        Some(uuid) => (uuid, true),
        None => (rest, false),
    };
    let (cluster, chunk) = ChunkUuid::parse(uuid)?.parts()?;
    Some(ChunkFile { cluster, chunk, is_sidecar })
}

pub(crate) fn journal(volume: u16, number: u64) -> DiskPath {
    DiskPath::new(volume, &format!("journal-{number:020}.log"))
}

/// Returns the temporary path of a journal that is being rewritten.
pub(crate) fn journal_new(volume: u16) -> DiskPath {
    DiskPath::new(volume, "journal.new")
}

/// Parses the number in a journal's file name.
pub(crate) fn parse_journal(name: &str) -> Option<u64> {
    number_in(name, "journal-", ".log")
}

/// Returns a path in the quarantine. The number ensures that no file there is ever replaced. With
/// `QuarantineTime::Unlimited`, the file is never purged.
pub(crate) fn quarantined(volume: u16, file: &str, number: u64, retention: QuarantineTime) -> DiskPath {
    let suffix = if retention == QuarantineTime::Unlimited { ".keep" } else { "" };
    DiskPath::new(volume, &format!("quarantine/{file}.{number}{suffix}"))
}

/// Returns whether a path is in the quarantine and subject to purging.
pub(crate) fn is_purgeable(path: &DiskPath) -> bool {
    let name = path.name.strip_prefix("quarantine/");
    name.and_then(parse_quarantined).is_some_and(|name| !name.is_permanent)
}

/// Returns what a quarantined file was before.
pub(crate) fn quarantined_chunk(path: &DiskPath) -> Option<ChunkFile> {
    parse(parse_quarantined(path.name.strip_prefix("quarantine/")?)?.original)
}

pub(crate) fn parse_quarantined(name: &str) -> Option<QuarantinedName<'_>> {
    let (name, is_permanent) = match name.strip_suffix(".keep") {
        Some(name) => (name, true),
        None => (name, false),
    };
    let (name, number) = name.rsplit_once('.')?;
    Some(QuarantinedName { original: name, number: number.parse().ok()?, is_permanent })
}
