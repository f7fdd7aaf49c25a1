//! Generates a large catalog by applying the changes that clients would cause.

use anyhow::{Context, Result, bail, ensure};
use cairn_core::id::{
    BootId, ChunkId, ChunkVersion, ClusterId, Durability, ExclusiveWriter, ProcessId, ServerId, SessionId,
    UploadId, VolumeId,
};
use cairn_core::master::catalog::Catalog;
use cairn_core::master::command::{Change, Command, MAX_EDITS};
use cairn_core::master::levels;
use cairn_core::message::{
    Edit, Edited, Identity, MasterReply, Member, Pack, Piece, SealedChunk, StorageOptions,
};
use cairn_core::time::UnixMs;

/// Files in a typical directory.
const FILES_PER_DIR: u64 = 1_000;
const CHUNK_BYTES: u64 = 64 * 1024 * 1024;
/// Storage options of all files.
const OPTIONS: StorageOptions =
    StorageOptions { replication: 3, quorum: 2, chunk_bytes: CHUNK_BYTES, durability: Durability::Sync };
/// Number of clients whose responses the catalog retains for deduplication.
const CLIENTS: u32 = 4_096;
/// The directory that contains all generated files.
pub(super) const TREE: &str = "/warehouse";
/// The directory that holds a tenth of the files.
pub(super) const LARGE: &str = "/warehouse/events/all";
/// The chunkservers, each of which holds every chunk.
pub(super) const SERVERS: std::ops::RangeInclusive<u64> = 1..=3;

/// Size of a packed file in bytes.
const SMALL_BYTES: u64 = 4096;
/// Number of packed files that fill a chunk.
const FILES_PER_CHUNK: u64 = CHUNK_BYTES / SMALL_BYTES;

/// Describes the catalog to generate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CatalogSpec {
    pub(crate) files: u64,
    /// Whether the files are small and share chunks, as when one client writes many of them.
    pub(crate) packed: bool,
    /// Number of snapshots of the whole tree, with changes between them.
    pub(crate) snapshots: u64,
    /// Number of copies of one directory.
    pub(crate) copies: u64,
}

impl CatalogSpec {
    /// Returns the total number of chunks.
    pub(super) fn chunks(self) -> u64 {
        if self.packed { self.files.div_ceil(FILES_PER_CHUNK) } else { self.files }
    }

    /// Returns the chunk with the given index.
    pub(super) fn sealed(self, number: u64) -> SealedChunk {
        let random = random(number);
        let length = if self.packed {
            (self.files - number * FILES_PER_CHUNK).min(FILES_PER_CHUNK) * SMALL_BYTES
        } else {
            1 + random % CHUNK_BYTES
        };
        SealedChunk { chunk: ChunkId(number + 1), version: ChunkVersion(2), length, crc: random as u32 }
    }

    /// Returns the path of file `number`.
    fn path(self, number: u64) -> String {
        path(number, self.files)
    }
}

/// Builds a catalog, using a synthetic clock.
pub(super) struct CatalogBuilder {
    pub(super) catalog: Catalog,
    spec: CatalogSpec,
    at: u64,
    identity: Identity,
    /// The directory of the most recently created file.
    directory: String,
    /// Total length of all file names in bytes.
    pub(super) name_bytes: u64,
}

fn random(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}

/// Returns the path of file `number` out of `files`.
pub(super) fn path(number: u64, files: u64) -> String {
    let random = random(number);
    // Mimic the output of batch jobs: one directory per run, and file names with a sequence number and a
    // random suffix.
    if number < files / 10 {
        format!("{LARGE}/part-{number:08}-{random:08x}.parquet")
    } else {
        let run = number / FILES_PER_DIR;
        let part = number % FILES_PER_DIR;
        format!("/warehouse/events/run-{run:06}/part-{part:05}-{random:08x}.parquet")
    }
}

impl CatalogBuilder {
    fn apply(&mut self, change: Change) -> Result<MasterReply> {
        self.at += 7;
        let applied =
            self.catalog.apply(&Command { origin: None, at: UnixMs(self.at), change, client_time: None });
        applied.reply.context("cannot apply a change to the catalog")
    }

    pub(super) fn new(identity: &Identity, spec: CatalogSpec) -> Result<CatalogBuilder> {
        let catalog = Catalog::default();
        let mut builder = CatalogBuilder {
            catalog,
            spec,
            at: 1_790_000_000_000,
            identity: identity.clone(),
            directory: String::new(),
            name_bytes: 0,
        };
        builder.apply(Change::Format { cluster: ClusterId(1) })?;
        Ok(builder)
    }

    /// Creates all files, then the copies, snapshots and deletions that accumulate over time.
    pub(super) fn build(&mut self) -> Result<()> {
        self.create_files()?;
        for copy in 0..self.spec.copies {
            self.copy(copy)?;
        }
        for number in 0..self.spec.snapshots {
            let identity = self.identity.clone();
            let path = TREE.to_owned();
            let name = number.to_string();
            self.apply(Change::Snapshot { identity, path, name, by_schedule: false })?;
            self.delete_some(number)?;
        }
        Ok(())
    }

    fn copy(&mut self, copy: u64) -> Result<()> {
        let files = self.spec.files;
        let from = self.spec.files / FILES_PER_DIR * FILES_PER_DIR - FILES_PER_DIR;
        let identity = self.identity.clone();
        let path = format!("/copies/{copy}");
        self.apply(Change::Mkdir { identity, path: path.clone(), parents: true, mode: 0o755 })?;
        for number in from..from + FILES_PER_DIR {
            let identity = self.identity.clone();
            let sources = vec![self.spec.path(number)];
            let to = format!("{path}/{number}");
            self.apply(Change::Concat {
                identity,
                sources,
                to,
                replace: false,
                mode: 0o644,
                undelete_ms: 0,
            })?;
        }
        ensure!(files >= 2 * FILES_PER_DIR, "there is no directory to copy");
        Ok(())
    }

    /// Deletes one file in a thousand, except in the large directory.
    fn delete_some(&mut self, round: u64) -> Result<()> {
        let first = self.spec.files.div_ceil(10).next_multiple_of(FILES_PER_DIR) + round % FILES_PER_DIR;
        for number in (first..self.spec.files).step_by(FILES_PER_DIR as usize) {
            let identity = self.identity.clone();
            let path = self.spec.path(number);
            self.apply(Change::Delete { identity, path, recursive: false, undelete_ms: 0 })?;
        }
        self.empty_trash()
    }

    fn empty_trash(&mut self) -> Result<()> {
        while let Some(entry) = self.catalog.expired_trash(UnixMs(self.at), 0, 1).pop() {
            self.apply(Change::ReclaimTrash { entry, budget: 1_000 })?;
        }
        Ok(())
    }

    fn create_files(&mut self) -> Result<()> {
        let chunks = 0..self.spec.chunks();
        if self.spec.packed || self.spec.snapshots > 0 {
            self.apply(Change::Raise { level: levels::LATEST, clients: CLIENTS })?;
        }
        if self.spec.packed {
            chunks.into_iter().try_for_each(|chunk| self.create_packed_files(chunk))
        } else {
            chunks.into_iter().try_for_each(|number| self.create_large_file(number))
        }
    }

    /// Returns the path of file `number`, creating its directory if necessary.
    fn prepare_path(&mut self, number: u64) -> Result<String> {
        let path = self.spec.path(number);
        let (directory, name) = path.rsplit_once('/').context("expected an absolute path")?;
        self.name_bytes += name.len() as u64;
        if self.directory != directory {
            self.directory = directory.to_owned();
            let identity = self.identity.clone();
            let path = self.directory.clone();
            self.apply(Change::Mkdir { identity, path, parents: true, mode: 0o755 })?;
        }
        Ok(path)
    }

    /// Creates a file with its own chunk.
    fn create_large_file(&mut self, number: u64) -> Result<()> {
        let path = self.prepare_path(number)?;
        let identity = self.identity.clone();
        self.apply(Change::BeginUpload {
            identity: identity.clone(),
            path,
            replace: false,
            mode: 0o644,
            options: OPTIONS,
        })?;
        let StorageOptions { replication, quorum, durability, chunk_bytes: capacity } = OPTIONS;
        let upload = UploadId(number + 1);
        let members = members();
        self.apply(Change::GrantChunk {
            upload,
            ordinal: 0,
            members,
            replication,
            quorum,
            durability,
            capacity,
        })?;
        let SealedChunk { chunk, length, crc, .. } = self.spec.sealed(number);
        self.apply(Change::SealChunk { chunk, version: ChunkVersion(1), length, crc })?;
        self.apply(Change::CompleteUpload { identity, upload, length, undelete_ms: 0 }).map(drop)
    }

    /// Creates all files that share chunk `number`, using one pack.
    fn create_packed_files(&mut self, number: u64) -> Result<()> {
        let identity = self.identity.clone();
        let begin = Change::BeginPack { identity: identity.clone(), options: OPTIONS };
        let MasterReply::Pack(Pack { file: pack, .. }) = self.apply(begin)? else {
            bail!("the catalog did not create a pack")
        };
        let term = ExclusiveWriter::NONE;
        let members = members();
        self.apply(Change::GrantTail { identity: identity.clone(), file: pack, term, members })?;
        let SealedChunk { chunk, length, crc, .. } = self.spec.sealed(number);
        let first = number * FILES_PER_CHUNK;
        let end = number * FILES_PER_CHUNK + length / SMALL_BYTES;
        let mut next = first;
        while next < end {
            let mut edits = Vec::new();
            while next < end && edits.len() < MAX_EDITS {
                let piece = Piece {
                    at: (next - first) * SMALL_BYTES,
                    length: SMALL_BYTES as u32,
                    crc: random(next) as u32,
                };
                let path = self.prepare_path(next)?;
                let replace = false;
                let mode = 0o644;
                edits.push(Edit::Make { path, replace, mode, modified: None, piece: Some(piece) });
                next += 1;
            }
            let edit = Change::Edit { identity: identity.clone(), pack, edits, undelete_ms: 0 };
            let MasterReply::Edited { edits } = self.apply(edit)? else {
                bail!("the catalog did not create the files")
            };
            ensure!(
                edits.iter().all(|edit| matches!(edit, Edited::Made(_))),
                "a file was rejected: {edits:?}"
            );
        }
        let version = ChunkVersion(1);
        let marks = Vec::new();
        let modified = UnixMs(self.at);
        self.apply(Change::SealTail { chunk, version, length, crc, marks, modified })?;
        self.apply(Change::EndPack { identity, pack })?;
        self.empty_trash()
    }
}

fn members() -> Vec<Member> {
    let member = |server| Member {
        server: ServerId(server),
        session: SessionId(server),
        volume: VolumeId(server),
        boot: BootId(server),
        process: ProcessId(server),
    };
    SERVERS.map(member).collect()
}
