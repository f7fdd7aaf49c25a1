//! Directed tests of the catalog, which apply commands and check the responses and events.

mod backups;
mod builders;
mod classes;
mod delegations;
mod feeds;
mod files;
mod fixture;
mod model;
mod mounts;
mod names;
mod principals;
mod quotas;
mod records;
mod scale;
mod sessions;
mod snapshots;
mod standbys;
mod usage;
mod versions;

use self::builders::*;
use self::fixture::Fixture;
use super::*;
use crate::command::{Change, Command};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use cairn_core_types::id::{
    BootId, ChunkVersion, Durability, ExclusiveWriter, FileId, ProcessId, ServerId, SessionId, TrashId,
    VolumeId,
};
use cairn_core_types::levels;
use cairn_core_types::message::{
    ClassSetting, Edit, Edited, FileKind, FileStatus, Identity, Member, Piece, Replaces, StorageClass,
    StorageOptions,
};
use cairn_core_types::time::UnixMs;

const OPTIONS: StorageOptions =
    StorageOptions { replication: 3, quorum: 2, chunk_bytes: 4096, durability: Durability::Sync };
const DAY: u64 = 86_400_000;

fn caller(user: &str) -> Identity {
    Identity { user: user.into(), groups: vec![format!("{user}s")] }
}

fn member(n: u64) -> Member {
    Member {
        server: ServerId(n),
        session: SessionId(n),
        volume: VolumeId(n),
        boot: BootId(n),
        process: ProcessId(n),
    }
}
