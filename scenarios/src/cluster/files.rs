//! The files on the simulated disks: their names, and which chunks they belong to.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::id::{ChunkId, ChunkUuid, ClusterId};
use cairn_core::log::{FileHeader, HEADER_BYTES, Scan};
use runtime_sim::World;

use super::Cluster;

/// The location of a file: server, volume and path.
pub(crate) type FileLocation = (String, u16, String);

/// The suffix that turns a chunk file's path into its sidecar's path.
pub const SIDECAR: &str = ".meta";

impl Cluster {
    /// All chunk files in use on a server: `(volume, path, length, chunk)`.
    pub fn chunk_files(&self, server: &str) -> Vec<(u16, String, u64, ChunkId)> {
        let mut files = Vec::new();
        for volume in 0..self.volumes(server) {
            for (path, length) in self.world.files_where(server, volume, |path| !path.ends_with(SIDECAR)) {
                if let Some(chunk) = chunk_of(&path) {
                    files.push((volume, path, length, chunk));
                }
            }
        }
        files
    }

    /// The chunks of which a server has files in use.
    pub(crate) fn chunks_on(&self, server: &str) -> BTreeSet<ChunkId> {
        self.chunk_files(server).into_iter().map(|(.., chunk)| chunk).collect()
    }

    /// Where each chunk has files in use: `(server, volume, path)`.
    pub(crate) fn chunk_locations(&self) -> BTreeMap<ChunkId, Vec<FileLocation>> {
        let mut locations: BTreeMap<ChunkId, Vec<FileLocation>> = BTreeMap::new();
        for server in self.server_names() {
            for (volume, path, _, chunk) in self.chunk_files(&server) {
                locations.entry(chunk).or_default().push((server.clone(), volume, path));
            }
        }
        locations
    }
}

/// Returns the path of a chunk's data file within a volume.
pub fn chunk_path(cluster: ClusterId, chunk: ChunkId) -> String {
    let mut text = [0; 36];
    let uuid = ChunkUuid::new(cluster, chunk).encode(&mut text);
    ["chunks/", &uuid[34..], "/chunk-", uuid].concat()
}

/// Scans the records of a journal or an operation log segment. Returns `None` if the file is still being
/// created or its header is corrupt.
pub(crate) fn scan(file: &[u8]) -> Option<Scan> {
    let mut scan = Scan::new(FileHeader::decode(file).ok()?.first_index);
    scan.feed(file.get(HEADER_BYTES as usize..).unwrap_or_default());
    Some(scan)
}

/// Paths and lengths of the segments of a master's operation log, the oldest first: their names sort by their
/// first index.
pub fn log_segments(world: &World, master: &str) -> Vec<(String, u64)> {
    let mut segments = world.files(master, 0);
    segments.retain(|(path, _)| is_log_segment(path));
    segments.sort();
    segments
}

/// The path of the sidecar of the chunk file at `path`.
pub(crate) fn sidecar(path: &str) -> String {
    format!("{path}{SIDECAR}")
}

/// Whether a path on the master's volume is a segment of its log.
pub(crate) fn is_log_segment(path: &str) -> bool {
    path.ends_with(".log")
}

/// Whether a path on a volume is a journal.
pub(crate) fn is_journal(path: &str) -> bool {
    path.starts_with("journal-")
}

/// Returns the chunk whose data file or sidecar is at `path`.
pub(crate) fn chunk_of_data_or_sidecar(path: &str) -> Option<ChunkId> {
    chunk_of(path.strip_suffix(SIDECAR).unwrap_or(path))
}

/// Returns the chunk that a file belongs to, in any directory: a rename may so far exist only in the page
/// cache.
pub(crate) fn chunk_of_any(path: &str) -> Option<ChunkId> {
    let (_, name) = path.rsplit_once('/')?;
    chunk_named(name.split_once('.').map_or(name, |(name, _)| name))
}

/// Returns whether a fault at `path` can harm a replica of `chunk`, as all but another chunk's files can.
pub(crate) fn may_affect(path: &str, chunk: ChunkId) -> bool {
    chunk_of_any(path).is_none_or(|other| other == chunk)
}

/// Returns whether `path` is in the quarantine directory.
pub(crate) fn is_quarantined(path: &str) -> bool {
    path.starts_with("quarantine/")
}

/// Returns whether `path` is a quarantined file that will be purged.
pub(crate) fn is_purged(path: &str) -> bool {
    is_quarantined(path) && !path.ends_with(".keep")
}

/// Returns the chunk whose sidecar is at `path`, if that sidecar will be purged.
pub(crate) fn purged_sidecar(path: &str) -> Option<ChunkId> {
    let is_sidecar = is_purged(path) && path.contains(SIDECAR);
    if is_sidecar { chunk_of_any(path) } else { None }
}

/// The chunk whose bytes are at `path` on a volume.
pub fn chunk_of(path: &str) -> Option<ChunkId> {
    let (_, name) = path.strip_prefix("chunks/")?.rsplit_once('/')?;
    chunk_named(name)
}

fn chunk_named(name: &str) -> Option<ChunkId> {
    ChunkUuid::parse(name.strip_prefix("chunk-")?)?.parts().map(|(_, chunk)| chunk)
}
