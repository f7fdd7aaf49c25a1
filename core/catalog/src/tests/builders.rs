//! Constructors for the changes, events and values that tests of several components use.

use super::*;
use cairn_core_types::access::acl::{Acl, ExtendedAcl};
use cairn_core_types::message::{Lock, LockKind, LockPlace, QuotaLimits};

pub(super) fn mkdir(user: &str, path: &str) -> Change {
    Change::Mkdir { identity: caller(user), path: path.into(), parents: false, mode: 0o755 }
}

pub(super) fn begin_with(user: &str, path: &str, replace: bool, options: StorageOptions) -> Change {
    Change::BeginUpload { identity: caller(user), path: path.into(), replace, mode: 0o640, options }
}

pub(super) fn create(user: &str, path: &str, mode: u16) -> Change {
    Change::CreateFile { identity: caller(user), path: path.into(), mode, options: OPTIONS }
}

pub(super) fn make_symlink(path: &str, target: &str) -> Change {
    let identity = caller("ann");
    let path = path.into();
    let target = target.into();
    let kind = FileKind::Link;
    Change::MakeNode { identity, path, mode: 0o777, kind, target, options: OPTIONS }
}

pub(super) fn grant_tail(user: &str, file: FileId) -> Change {
    let members = vec![member(1), member(2), member(3)];
    Change::GrantTail { identity: caller(user), file, term: ExclusiveWriter::NONE, members }
}

pub(super) fn complete(user: &str, upload: UploadId, length: u64) -> Change {
    Change::CompleteUpload { identity: caller(user), upload, length, undelete_ms: DAY }
}

pub(super) fn rename(user: &str, from: &str, to: &str, replace: bool) -> Change {
    Change::Rename { identity: caller(user), from: from.into(), to: to.into(), replace, undelete_ms: DAY }
}

pub(super) fn delete(user: &str, path: &str, recursive: bool) -> Change {
    Change::Delete { identity: caller(user), path: path.into(), recursive, undelete_ms: DAY }
}

pub(super) fn restore(user: &str, entry: Option<u64>, path: &str, to: Option<&str>) -> Change {
    let entry = entry.map(TrashId);
    let to = to.map(String::from);
    Change::Restore { identity: caller(user), entry, path: path.into(), to }
}

pub(super) fn chmod(user: &str, path: &str, mode: u16) -> Change {
    Change::Chmod { identity: caller(user), path: path.into(), mode }
}

pub(super) fn chown(user: &str, path: &str, owner: Option<&str>, group: Option<&str>) -> Change {
    let owner = owner.map(String::from);
    let group = group.map(String::from);
    Change::Chown { identity: caller(user), path: path.into(), owner, group }
}

pub(super) fn begin(user: &str, path: &str, replace: bool) -> Change {
    begin_with(user, path, replace, OPTIONS)
}

pub(super) fn grant(upload: UploadId, ordinal: u32) -> Change {
    Change::GrantChunk {
        upload,
        ordinal,
        members: vec![member(1), member(2), member(3)],
        replication: 3,
        quorum: 2,
        durability: Durability::Sync,
        capacity: 4096,
    }
}

pub(super) fn raise(level: u32) -> Change {
    Change::Raise { level, clients: 10 }
}

pub(super) fn set_class(user: &str, path: &str, keeping: impl Into<Option<ClassSetting>>) -> Change {
    Change::SetClass { identity: caller(user), path: path.into(), keeping: keeping.into() }
}

pub(super) fn set_cold(path: &str, after_ms: u64, at_once: bool) -> Change {
    Change::SetCold { identity: caller("ann"), path: path.into(), replicas: 3, after_ms, at_once }
}

pub(super) fn standard(replicas: u8) -> ClassSetting {
    ClassSetting { class: StorageClass::Standard, replicas }
}

pub(super) const SCRATCH: ClassSetting = ClassSetting { class: StorageClass::Scratch, replicas: 1 };

pub(super) fn reclaim(entry: TrashId) -> Change {
    Change::ReclaimTrash { entry, budget: 100 }
}

pub(super) fn purge(entry: TrashId) -> Change {
    Change::PurgeTrash { identity: caller("ann"), entries: vec![entry] }
}

pub(super) fn end_pack(pack: FileId) -> Change {
    Change::EndPack { identity: caller("ann"), pack }
}

pub(super) fn piece(at: u64, length: u32) -> Piece {
    Piece { at, length, crc: 7 }
}

pub(super) fn edit(pack: FileId, edits: &[Edit]) -> Change {
    Change::Edit { identity: caller("ann"), pack, edits: edits.to_vec(), undelete_ms: DAY }
}

pub(super) fn removed(chunks: &[ChunkId]) -> Event {
    Event::ChunksRemoved { chunks: chunks.to_vec(), at_once: false }
}

pub(super) fn retargeted(chunks: &[ChunkId]) -> Event {
    Event::TargetsChanged(chunks.to_vec())
}

pub(super) fn acl_for_user(user: &str) -> Acl {
    Acl::new(
        0o770,
        Some(ExtendedAcl { group: 5, users: [(user.into(), 7)].into(), ..ExtendedAcl::default() }),
    )
}

pub(super) fn set_quota(user: &str, path: &str, limits: QuotaLimits, merge: bool) -> Change {
    Change::SetQuota { identity: caller(user), path: path.into(), limits, merge }
}

pub(super) const MINUTE: u64 = 60_000;

pub(super) fn make_node(user: &str, path: &str, mode: u16, kind: FileKind, target: &str) -> Change {
    let identity = caller(user);
    let path = path.into();
    let target = target.into();
    Change::MakeNode { identity, path, mode, kind, target, options: OPTIONS }
}

pub(super) fn unlink(user: &str, path: &str, directory: bool) -> Change {
    let keep_ms = Some(MINUTE);
    Change::Unlink { identity: caller(user), path: path.into(), directory, keep_ms, undelete_ms: DAY }
}

/// An ACL that gives `bob` all permissions, the owning group read and search, and others none.
pub(super) fn acl_for_bob() -> Acl {
    acl_for_user("bob")
}

pub(super) fn set_default(user: &str, file: FileId, default: Option<Acl>) -> Change {
    Change::SetAcl {
        identity: caller(user),
        file,
        access: None,
        remove_default: default.is_none(),
        default,
        expected: None,
    }
}

pub(super) fn concat(user: &str, sources: &[&str], to: &str, replace: bool) -> Change {
    let sources = sources.iter().map(|path| path.to_string()).collect();
    Change::Concat { identity: caller(user), sources, to: to.into(), replace, mode: 0o640, undelete_ms: DAY }
}

pub(super) fn publish(user: &str, from: &str, to: &str, replaces: Replaces, notes: &str) -> Change {
    let from = from.into();
    let to = to.into();
    let notes = notes.into();
    Change::Publish { identity: caller(user), from, to, replaces, notes, undelete_ms: DAY }
}

pub(super) fn restore_snapshot(user: &str, path: &str, name: &str, keep_as: &str) -> Change {
    let path = path.into();
    let name = name.into();
    let keep_as = keep_as.into();
    Change::RestoreSnapshot { identity: caller(user), path, name, keep_as, undelete_ms: DAY }
}

pub(super) fn snapshot(user: &str, path: &str, name: &str) -> Change {
    Change::Snapshot { identity: caller(user), path: path.into(), name: name.into(), by_schedule: false }
}

pub(super) fn drop_snapshot(user: &str, path: &str, name: &str) -> Change {
    Change::DropSnapshot { identity: caller(user), path: path.into(), name: name.into() }
}

pub(super) fn copy_of(from: &str, to: &str) -> Change {
    concat("ann", &[from], to, true)
}

pub(super) fn append(file: FileId, length: u32) -> Edit {
    Edit::Append { file, piece: Piece { at: 0, length, crc: 0 } }
}

pub(super) fn link(user: &str, file: FileId, to: &str) -> Change {
    Change::Link { identity: caller(user), file, to: to.into() }
}

pub(super) fn range_lock(kind: LockKind, from: u64, to: u64) -> Lock {
    Lock { owner: 1, process: 1, kind, place: LockPlace { whole: false, from, to } }
}

pub(super) fn set_lock(holder: FileId, file: FileId, lock: Lock) -> Change {
    Change::SetLock { identity: caller("ann"), holder, file, lock }
}
