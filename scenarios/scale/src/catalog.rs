//! Generates the directory from which the first master starts, by applying the changes that clients would
//! cause.

use std::convert::Infallible;
use std::io::Write;
use std::ops::Range;
use std::path::Path;

use cairn_core_catalog::command::{Change, Command};
use cairn_core_catalog::{Catalog, as_root};
use cairn_core_master::checkpoint::{self, write_directory};
use cairn_core_types::config::{DEFAULT_CHUNK_BYTES, MasterConfig};
use cairn_core_types::id::{
    BootId, ChunkId, ChunkVersion, ClusterId, Durability, ProcessId, SessionId, UploadId,
};
use cairn_core_types::levels;
use cairn_core_types::message::{
    Identity, Keeping, MasterReply, Member, QuotaLimits, SealedChunk, StorageClass, StorageOptions,
};
use cairn_core_types::time::UnixMs;

use crate::Result;
use crate::disk::{File, Files};
use crate::options::Options;
use crate::placement::{address, rack, server_id, volume_id};

pub(crate) const CLUSTER: ClusterId = ClusterId(1);
/// The time of all generated changes.
pub(crate) const CREATED: UnixMs = UnixMs(1_790_000_000_000);
pub(crate) const STORAGE: StorageOptions = StorageOptions {
    replication: 3,
    quorum: 2,
    chunk_bytes: DEFAULT_CHUNK_BYTES,
    durability: Durability::Sync,
};
const FILES_PER_DIRECTORY: u64 = 1_000;
/// The trash has one entry for this many files.
const FILES_PER_TRASH_ENTRY: u64 = 20;
/// One directory in this many has the class `hot`, although the cluster has no SSDs.
const DIRECTORIES_PER_HOT_ONE: u64 = 100;
/// Fewer than the cluster allows.
const MAX_SNAPSHOTS: usize = 3_000;
const MAX_QUOTAS: usize = 10_000;

/// The owner of all files.
pub(crate) fn user() -> Identity {
    Identity { user: "ann".into(), groups: vec!["staff".into()] }
}

/// Returns the directory of a file. File `number` has chunk `number + 1`.
pub(crate) fn directory_of(number: u64) -> String {
    format!("/warehouse/run-{:06}", number / FILES_PER_DIRECTORY)
}

fn name_of(number: u64) -> String {
    let suffix = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    format!("part-{:05}-{suffix:08x}.parquet", number % FILES_PER_DIRECTORY)
}

pub(crate) fn path_of(number: u64) -> String {
    format!("{}/{}", directory_of(number), name_of(number))
}

pub(crate) fn home_of(mount: usize) -> String {
    format!("/home/{mount}")
}

/// Every chunk is full, and its checksum follows from its id.
pub(crate) fn sealed(chunk: ChunkId) -> SealedChunk {
    let crc = (chunk.0 as u32).wrapping_mul(0x9e37_79b9);
    SealedChunk { chunk, version: ChunkVersion(2), length: DEFAULT_CHUNK_BYTES, crc }
}

/// Returns the files of the master's directory, from the cache if it has them.
pub(crate) fn master_directory(options: &Options) -> Result<Files> {
    let Options { servers, racks, mounts, files, .. } = options;
    let Some(cache) = &options.cache else {
        let mut files = Files::new();
        let Ok(()) = write_directory::<Infallible>(&generate(options)?, |name, bytes| {
            files.entry(name.into()).or_default().bytes_mut().extend_from_slice(bytes);
            Ok(())
        });
        return Ok(files);
    };
    let directory = cache.join(format!("{servers}-{racks}-{mounts}-{files}"));
    if !directory.exists() {
        let partial = directory.with_extension("new");
        if partial.exists() {
            std::fs::remove_dir_all(&partial)?;
        }
        std::fs::create_dir_all(&partial)?;
        write_directory(&generate(options)?, |name, bytes| {
            std::fs::File::options().create(true).append(true).open(partial.join(name))?.write_all(bytes)
        })?;
        std::fs::rename(partial, &directory)?;
    }
    open_files(&directory)
}

fn open_files(directory: &Path) -> Result<Files> {
    let open = |entry: std::fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        let file = match checkpoint::index(&name) {
            Some(_) => File::Cached(std::fs::File::open(entry.path())?, entry.metadata()?.len()),
            None => File::InMemory(std::fs::read(entry.path())?),
        };
        Ok((name, file))
    };
    std::fs::read_dir(directory)?.map(|entry| open(entry?)).collect()
}

/// Snapshots, quotas and the trash grow with the cluster, so that a request that scans them shows up.
pub(crate) fn generate(options: &Options) -> Result<Catalog> {
    let mut builder = Builder(Catalog::default());
    let config = MasterConfig::default();
    builder.apply(Change::Format { cluster: CLUSTER })?;
    builder.apply(Change::Raise { level: levels::LATEST, clients: config.remembered_clients })?;
    for index in 0..options.servers {
        let rack = rack(index, options.racks);
        builder.apply(Change::SetServer { server: server_id(index), address: address(index), rack })?;
    }
    for first in (0..options.files).step_by(FILES_PER_DIRECTORY as usize) {
        builder.fill_directory(first..options.files.min(first + FILES_PER_DIRECTORY))?;
    }
    builder.mkdir("/deleted")?;
    for number in 0..options.files / FILES_PER_TRASH_ENTRY {
        let path = format!("/deleted/{number}");
        let undelete_ms = config.undelete_ms;
        builder.mkdir(&path)?;
        builder.apply(Change::Delete { identity: user(), path, recursive: false, undelete_ms })?;
    }
    for mount in 0..options.mounts {
        let path = home_of(mount);
        let limits = QuotaLimits { bytes: Some(1 << 50), ..QuotaLimits::default() };
        builder.mkdir(&path)?;
        if mount < MAX_QUOTAS {
            builder.apply(Change::SetQuota { identity: as_root(), path, limits, merge: false })?;
        }
    }
    for number in 0..options.servers.min(MAX_SNAPSHOTS) {
        let path = format!("/projects/{number}");
        builder.mkdir(&path)?;
        builder.apply(Change::Snapshot {
            identity: user(),
            path,
            name: "first".into(),
            by_schedule: false,
        })?;
    }
    Ok(builder.0)
}

struct Builder(Catalog);

impl Builder {
    fn apply(&mut self, change: Change) -> Result<MasterReply> {
        let reply = self.0.apply(&Command { origin: None, at: CREATED, change, client_time: None }).reply;
        reply.map_err(|error| format!("cannot generate the catalog: {error}").into())
    }

    fn mkdir(&mut self, path: &str) -> Result<()> {
        self.apply(Change::Mkdir { identity: user(), path: path.into(), parents: true, mode: 0o755 })
            .map(drop)
    }

    /// Uploads the first file, and adds the others in bulk, which is much faster.
    fn fill_directory(&mut self, numbers: Range<u64>) -> Result<()> {
        let MasterReply::Status(model) = self.upload(numbers.start)? else {
            return Err("the catalog did not complete an upload".into());
        };
        let others = numbers.skip(1).map(|number| (name_of(number), sealed(ChunkId(number + 1)).crc));
        Ok(self.0.add_files_like(model.node, others).ok_or("the uploaded file has several extents")?)
    }

    fn upload(&mut self, number: u64) -> Result<MasterReply> {
        self.mkdir(&directory_of(number))?;
        if number.is_multiple_of(FILES_PER_DIRECTORY * DIRECTORIES_PER_HOT_ONE) {
            let keeping = Some(Keeping { class: StorageClass::Hot, replicas: STORAGE.replication });
            self.apply(Change::SetClass { identity: as_root(), path: directory_of(number), keeping })?;
        }
        let path = path_of(number);
        let options = STORAGE;
        let begin = Change::BeginUpload { identity: user(), path, replace: false, mode: 0o644, options };
        let MasterReply::Upload { upload, .. } = self.apply(begin)? else {
            return Err("the catalog did not begin an upload".into());
        };
        self.write_chunk(upload, sealed(ChunkId(number + 1)))
    }

    fn write_chunk(&mut self, upload: UploadId, sealed: SealedChunk) -> Result<MasterReply> {
        let SealedChunk { chunk, length, crc, .. } = sealed;
        let StorageOptions { replication, quorum, durability, chunk_bytes: capacity } = STORAGE;
        // The catalog forgets the grant with the seal, so any servers will do.
        let member = |index| Member {
            server: server_id(index),
            session: SessionId(1),
            volume: volume_id(index, 0),
            boot: BootId(1),
            process: ProcessId(1),
        };
        let members = (0..replication.into()).map(member).collect();
        self.apply(Change::GrantChunk {
            upload,
            ordinal: 0,
            members,
            replication,
            quorum,
            durability,
            capacity,
        })?;
        self.apply(Change::SealChunk { chunk, version: ChunkVersion(1), length, crc })?;
        self.apply(Change::CompleteUpload { identity: user(), upload, length, undelete_ms: 0 })
    }
}
