//! Directed tests of the catalog, which apply commands and check the responses and events.

mod acls;
mod allowances;
mod backups;
mod bookkeeping;
mod chunk_usage;
mod conflicts;
mod copies;
mod defragmentation;
mod deletes;
mod edits;
mod file_names;
mod generations;
mod inherited_classes;
mod mounts;
mod notes;
mod permissions;
mod posix;
mod posix_rules;
mod principals;
mod quotas;
mod redundancy;
mod restores;
mod scan_cost;
mod schedules;
mod search_rights;
mod snapshots;
mod usage;

use super::*;
use crate::command::{Change, Command, MAX_DROPS, ReplicaDrop};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use cairn_core_types::id::{
    BootId, ChunkVersion, Durability, ExclusiveWriter, FileId, ProcessId, ServerId, SessionId, TrashId,
    VolumeId,
};
use cairn_core_types::message::{DropReason, FileStatus, Identity, Member, StorageOptions};
use cairn_core_types::time::UnixMs;

pub(super) const OPTIONS: StorageOptions =
    StorageOptions { replication: 3, quorum: 2, chunk_bytes: 4096, durability: Durability::Sync };
pub(super) const DAY: u64 = 86_400_000;

pub(super) fn caller(user: &str) -> Identity {
    Identity { user: user.into(), groups: vec![format!("{user}s")] }
}

pub(super) fn member(n: u64) -> Member {
    Member {
        server: ServerId(n),
        session: SessionId(n),
        volume: VolumeId(n),
        boot: BootId(n),
        process: ProcessId(n),
    }
}

/// The test fixture: a catalog, and a clock that advances with every command.
struct Fixture {
    catalog: Catalog,
    now: u64,
}

impl Fixture {
    fn new() -> Fixture {
        let mut fixture = Fixture { catalog: Catalog::default(), now: 1_000 };
        fixture.ok(Change::Format { cluster: ClusterId(77) });
        fixture.ok(Change::Start {});
        fixture
    }

    fn apply(&mut self, change: Change) -> Applied {
        self.now += 1;
        let checked = self.catalog.check(&change);
        let applied = self.catalog.apply(&Command { origin: None, at: UnixMs(self.now), change, time: None });
        assert_eq!(checked.err(), applied.reply.as_ref().err().cloned(), "check and apply agree");
        // Checking a large catalog after each of its records would take quadratic time.
        if self.catalog.namespace.nodes.len() + self.catalog.namespace.extents.rows.len() < 50 {
            assert_eq!(self.catalog.check_invariants(), Ok(()));
        }
        applied
    }

    #[track_caller]
    fn ok(&mut self, change: Change) -> MasterReply {
        self.apply(change).reply.unwrap()
    }

    #[track_caller]
    fn refused(&mut self, change: Change) -> String {
        let before = (self.catalog.counts(), self.catalog.namespace_digest());
        let applied = self.apply(change);
        assert_eq!(applied.events, []);
        assert_eq!(before, (self.catalog.counts(), self.catalog.namespace_digest()));
        applied.reply.unwrap_err().to_string()
    }

    /// Asserts that `change` is rejected with an error that contains `reason`.
    #[track_caller]
    fn refused_for(&mut self, reason: &str, change: Change) {
        let refusal = self.refused(change);
        assert!(refusal.contains(reason), "expected {reason} in the error: {refusal}");
    }

    #[track_caller]
    fn status_of(&mut self, change: Change) -> FileStatus {
        match self.ok(change) {
            MasterReply::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }

    /// Creates directories as the user `ann`.
    fn directories(&mut self, paths: &[&str]) {
        paths.iter().for_each(|path| drop(self.ok(mkdir("ann", path))));
    }

    /// Returns the catalog restored from a checkpoint, and asserts that it is identical.
    fn checkpointed(&self) -> Catalog {
        let again = Catalog::from_image(self.catalog.image(), self.catalog.image_version()).unwrap();
        assert_eq!(again.digest(), self.catalog.digest());
        again
    }

    /// Asserts that the invariants hold, and that the catalog survives a checkpoint.
    #[track_caller]
    fn check_consistency(&self) {
        assert_eq!(self.checkpointed().check_invariants(), Ok(()));
    }

    fn begin(&mut self, user: &str, path: &str, replace: bool) -> UploadId {
        match self.ok(begin(user, path, replace)) {
            MasterReply::Upload { upload, .. } => upload,
            other => panic!("{other:?}"),
        }
    }

    fn grant(&mut self, upload: UploadId, ordinal: u32) -> ChunkId {
        match self.ok(grant(upload, ordinal)) {
            MasterReply::Grant(grant) => grant.chunk,
            other => panic!("{other:?}"),
        }
    }

    fn seal(&mut self, chunk: ChunkId, length: u64, crc: u32) -> SealedChunk {
        match self.ok(Change::SealChunk { chunk, version: ChunkVersion(1), length, crc }) {
            MasterReply::Sealed(sealed) => sealed,
            other => panic!("{other:?}"),
        }
    }

    /// Writes a file in chunks of up to 4 KiB, each filled with its ordinal.
    fn put(&mut self, user: &str, path: &str, length: u64, replace: bool) -> Vec<ChunkId> {
        let upload = self.begin(user, path, replace);
        let (mut chunks, mut left) = (Vec::new(), length);
        while left > 0 {
            let ordinal = chunks.len() as u32;
            let part = left.min(4096);
            let chunk = self.grant(upload, ordinal);
            self.seal(chunk, part, crc32fast::hash(&vec![ordinal as u8; part as usize]));
            chunks.push(chunk);
            left -= part;
        }
        self.ok(complete(user, upload, length));
        chunks
    }

    fn trash_of(&self, user: &str) -> Vec<String> {
        let (entries, _) = self.catalog.list_trash(&caller(user), None, 0xffff, u64::MAX);
        entries.into_iter().map(|entry| format!("{} {} by {}", entry.id, entry.path, entry.by)).collect()
    }

    fn names(&self, path: &str) -> Vec<String> {
        let (entries, _) = self.catalog.list(&caller("root"), path, None, 1000).unwrap();
        entries.into_iter().map(|entry| entry.path).collect()
    }
}

impl Catalog {
    /// Returns a digest that omits the command count and the deduplication table.
    fn namespace_digest(&self) -> u64 {
        let mut hasher = Digest::default();
        (&self.namespace, &self.chunks, &self.uploads, &self.trash).hash(&mut hasher);
        hasher.finish()
    }
}

fn mkdir(user: &str, path: &str) -> Change {
    Change::Mkdir { identity: caller(user), path: path.into(), parents: false, mode: 0o755 }
}

fn begin(user: &str, path: &str, replace: bool) -> Change {
    begin_with(user, path, replace, OPTIONS)
}

fn begin_with(user: &str, path: &str, replace: bool, options: StorageOptions) -> Change {
    Change::BeginUpload { identity: caller(user), path: path.into(), replace, mode: 0o640, options }
}

fn create(user: &str, path: &str, mode: u16) -> Change {
    Change::CreateFile { identity: caller(user), path: path.into(), mode, options: OPTIONS }
}

fn make_symlink(path: &str, target: &str) -> Change {
    let (identity, path, target) = (caller("ann"), path.into(), target.into());
    let kind = cairn_core_types::message::FileKind::Link;
    Change::MakeNode { identity, path, mode: 0o777, kind, target, options: OPTIONS }
}

fn grant_tail(user: &str, file: FileId) -> Change {
    let members = vec![member(1), member(2), member(3)];
    Change::GrantTail { identity: caller(user), file, term: ExclusiveWriter::NONE, members }
}

fn grant(upload: UploadId, ordinal: u32) -> Change {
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

fn complete(user: &str, upload: UploadId, length: u64) -> Change {
    Change::CompleteUpload { identity: caller(user), upload, length, undelete_ms: DAY }
}

fn rename(user: &str, from: &str, to: &str, replace: bool) -> Change {
    Change::Rename { identity: caller(user), from: from.into(), to: to.into(), replace, undelete_ms: DAY }
}

fn delete(user: &str, path: &str, recursive: bool) -> Change {
    Change::Delete { identity: caller(user), path: path.into(), recursive, undelete_ms: DAY }
}

fn restore(user: &str, entry: Option<u64>, path: &str, to: Option<&str>) -> Change {
    let (entry, to) = (entry.map(TrashId), to.map(String::from));
    Change::Restore { identity: caller(user), entry, path: path.into(), to }
}

fn chmod(user: &str, path: &str, mode: u16) -> Change {
    Change::Chmod { identity: caller(user), path: path.into(), mode }
}

fn chown(user: &str, path: &str, owner: Option<&str>, group: Option<&str>) -> Change {
    let (owner, group) = (owner.map(String::from), group.map(String::from));
    Change::Chown { identity: caller(user), path: path.into(), owner, group }
}

#[test]
fn a_file_is_written_found_replaced_deleted_restored_and_reclaimed() {
    let mut fixture = Fixture::new();
    let first = fixture.put("ann", "/f", 10_000, false);
    let status = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
    assert_eq!((status.length, status.extents, status.owner.as_str()), (10_000, 3, "ann"));
    let bytes = [vec![0; 4096], vec![1; 4096], vec![2; 1808]].concat();
    assert_eq!(status.crc, crc32fast::hash(&bytes));

    let plan = fixture.catalog.plan(&caller("ann"), "/f", 4095, 2, 10).unwrap();
    let places: Vec<_> = plan.extents.iter().map(|e| (e.index, e.file_offset, e.chunk.chunk)).collect();
    assert_eq!(places, [(0, 0, first[0]), (1, 4096, first[1])]);
    assert!(fixture.catalog.plan(&caller("ann"), "/f", 10_000, 5, 10).unwrap().extents.is_empty());
    assert_eq!(fixture.catalog.plan(&caller("ann"), "/f", 0, u64::MAX, 2).unwrap().extents.len(), 2);

    assert_eq!(fixture.refused(begin("ann", "/f", false)), "/f: already exists");
    let second = fixture.put("ann", "/f", 5, true);
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/f").unwrap().length, 5);
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /f by ann"]);
    assert_eq!(fixture.catalog.chunk_path(first[0]).unwrap(), "/f (trash-1)");
    assert_eq!(fixture.catalog.chunk_path(second[0]).unwrap(), "/f");

    assert_eq!(fixture.refused(restore("ann", Some(1), "", None)), "/f: already exists");
    assert_eq!(fixture.ok(restore("ann", Some(1), "", Some("/old"))), MasterReply::Restored("/old".into()));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/old").unwrap().length, 10_000);
    assert_eq!(fixture.trash_of("ann"), Vec::<String>::new());

    assert_eq!(fixture.ok(delete("ann", "/old", false)), MasterReply::Trashed(TrashId(2)));
    let expiry = fixture.catalog.next_trash_expiry().unwrap();
    assert_eq!(fixture.catalog.expired_trash(UnixMs(expiry.0 - 1), u64::MAX, 1).pop(), None);
    assert_eq!(fixture.catalog.expired_trash(expiry, u64::MAX, 1).pop(), Some(TrashId(2)));
    let mut removed = Vec::new();
    let mut steps = 0;
    while let Some(entry) = fixture.catalog.expired_trash(expiry, u64::MAX, 1).pop() {
        for event in fixture.apply(Change::ReclaimTrash { entry, budget: 1 }).events {
            match event {
                Event::ChunksRemoved { chunks, at_once: false } => removed.extend(chunks),
                other => panic!("{other:?}"),
            }
        }
        steps += 1;
        if steps == 1 {
            assert_eq!(
                fixture.refused(restore("ann", Some(2), "", None)),
                "trash-2: no such file or directory"
            );
            assert!(fixture.refused(restore("ann", None, "/old", None)).contains("no such file"));
        }
    }
    removed.sort();
    assert_eq!((removed, steps), (first, 4));
    assert_eq!(fixture.catalog.counts(), Counts { files: 1, chunks: 1, ..Counts::default() });
}

#[test]
fn upload_is_invisible_until_sealed_and_completed() {
    let mut fixture = Fixture::new();
    let upload = fixture.begin("ann", "/f", false);
    assert_eq!(
        fixture.refused(grant(upload, 1)).split(" can't").next(),
        Some("invalid argument: chunk number 1 of upload-1")
    );
    let a = fixture.grant(upload, 0);
    assert_eq!(fixture.grant(upload, 0), a, "the same grant again (rule 17)");
    assert!(fixture.refused(complete("ann", upload, 0)).contains("still open"));
    fixture.seal(a, 7, 1);
    assert!(matches!(fixture.ok(grant(upload, 0)), MasterReply::Sealed(SealedChunk { length: 7, .. })));
    let empty = fixture.grant(upload, 1);
    fixture.seal(empty, 0, 0);
    assert!(fixture.catalog.stat(&caller("ann"), "/f").is_err());
    assert!(fixture.refused(complete("ann", upload, 8)).contains("7 bytes in its chunks, not 8"));
    assert!(fixture.refused(complete("eve", upload, 7)).contains("who began the upload"));
    assert_eq!(fixture.catalog.chunk_path(a).unwrap(), "/f (upload-1)");

    let applied = fixture.apply(complete("ann", upload, 7));
    assert_eq!(
        applied.events,
        [Event::ChunksRemoved { chunks: vec![empty], at_once: false }, Event::UploadGone(upload)]
    );
    assert!(
        matches!(applied.reply, Ok(MasterReply::Status(status)) if status.extents == 1 && status.path == "/f")
    );
    assert!(fixture.refused(complete("ann", upload, 7)).contains("gone"));
    assert!(fixture.refused(grant(upload, 2)).contains("gone"));
}

#[test]
fn completion_fails_and_keeps_the_upload_if_its_name_was_taken() {
    let mut fixture = Fixture::new();
    fixture.ok(mkdir("ann", "/d"));
    let upload = fixture.begin("ann", "/d/f", false);
    fixture.put("ann", "/d/f", 1, false);
    assert_eq!(fixture.refused(complete("ann", upload, 0)), "/d/f: already exists");
    fixture.ok(delete("ann", "/d", true));
    assert_eq!(fixture.refused(complete("ann", upload, 0)), "/d: no such file or directory");
    fixture.ok(mkdir("ann", "/d"));
    fixture.ok(complete("ann", upload, 0));
    assert_eq!(fixture.names("/d"), ["f"]);
}

#[test]
fn a_seal_applies_only_to_the_open_version() {
    let mut fixture = Fixture::new();
    let upload = fixture.begin("ann", "/f", false);
    let chunk = fixture.grant(upload, 0);
    let seal = |version, length| Change::SealChunk { chunk, version: ChunkVersion(version), length, crc: 9 };
    assert!(fixture.refused(seal(2, 1)).contains("not open"));
    assert!(fixture.refused(seal(1, 4097)).contains("capacity"));
    assert_eq!(fixture.catalog.counts().open_chunks, 1);
    let sealed = SealedChunk { chunk, version: ChunkVersion(2), length: 10, crc: 9 };
    assert_eq!(fixture.apply(seal(1, 10)).events, [Event::ChunkSealed(sealed)]);
    // A second seal of the same version returns the length of the first (rule 8).
    let again = fixture.apply(seal(1, 3));
    assert_eq!((again.reply, again.events), (Ok(MasterReply::Sealed(sealed)), vec![]));
    assert!(fixture.refused(seal(2, 3)).contains("not open"));
    assert!(fixture.refused(seal(u32::MAX, 3)).contains("not open"));
    assert_eq!(fixture.catalog.grant(chunk), None);
}

#[test]
fn aborted_upload_releases_its_chunks() {
    let mut fixture = Fixture::new();
    let upload = fixture.begin("ann", "/f", false);
    let (a, b) = (fixture.grant(upload, 0), fixture.grant(upload, 1));
    fixture.seal(a, 5, 0);
    let abort = |user: &str| Change::AbortUpload { identity: caller(user), upload };
    assert!(fixture.refused(abort("eve")).contains("permission denied"));
    let gone = fixture.apply(abort("ann"));
    assert_eq!(
        gone.events,
        [Event::ChunksRemoved { chunks: vec![a, b], at_once: false }, Event::UploadGone(upload)]
    );
    assert!(fixture.refused(Change::ExpireUpload { upload }).contains("gone"));
    let seal = Change::SealChunk { chunk: b, version: ChunkVersion(1), length: 0, crc: 0 };
    fixture.refused_for("not open", seal);
    assert_eq!(fixture.catalog.counts(), Counts::default());
    assert_eq!(fixture.catalog.next_chunk(), ChunkId(3), "ids are never reused");
}

#[test]
fn grants_are_validated() {
    let mut fixture = Fixture::new();
    let upload = fixture.begin("ann", "/f", false);
    let with = |ids: &[u64], replication, quorum, capacity| Change::GrantChunk {
        upload,
        ordinal: 0,
        members: ids.iter().map(|id| member(*id)).collect(),
        replication,
        quorum,
        durability: Durability::Sync,
        capacity,
    };
    for bad in [
        with(&[], 3, 1, 1),
        with(&[1, 1], 3, 1, 1),
        with(&[1], 3, 2, 1),
        with(&[1, 2, 3], 2, 1, 1),
        with(&[1], 3, 0, 1),
        with(&[1], 9, 1, 1),
        with(&[1], 3, 1, 0),
        with(&[1], 3, 1, (1 << 30) + 1),
    ] {
        assert!(fixture.refused(bad).contains("invalid argument"));
    }
    fixture.ok(with(&[1, 2], 3, 2, 1));
}

#[test]
fn storage_options_are_validated() {
    let mut fixture = Fixture::new();
    for (replication, quorum, chunk_bytes) in
        [(0, 1, 4096), (9, 1, 4096), (3, 0, 4096), (3, 4, 4096), (3, 2, 0), (3, 2, 5000), (3, 2, 1 << 31)]
    {
        let options = StorageOptions { replication, quorum, chunk_bytes, durability: Durability::Sync };
        let change = Change::BeginUpload {
            identity: caller("a"),
            path: "/f".into(),
            replace: false,
            mode: 0,
            options,
        };
        assert!(fixture.refused(change).contains("invalid argument"));
        fixture.refused_for("invalid argument", Change::BeginPack { identity: caller("a"), options });
    }
}

#[test]
fn unset_storage_options_get_the_cluster_defaults() {
    use cairn_core_types::config::MasterConfig;
    let resolve = |replication, quorum, default| {
        let asked = StorageOptions { replication, quorum, ..StorageOptions::default() };
        let options = resolve_options(asked, &MasterConfig { quorum: default, ..MasterConfig::default() });
        (options.replication, options.quorum)
    };
    assert_eq!(resolve(0, 0, 0), (3, 2));
    assert_eq!(resolve(5, 0, 0), (5, 3));
    assert_eq!([2, 4].map(|replication| resolve(replication, 0, 0)), [(2, 2), (4, 3)], "a majority");
    assert_eq!(resolve(1, 0, 2), (1, 1));
    assert_eq!(resolve(4, 0, 2), (4, 2));
    assert_eq!(resolve(0, 1, 2), (3, 1));
}

#[test]
fn directories_are_made_listed_in_pages_moved_and_counted() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.refused(mkdir("ann", "/a/b/c")), "/a: no such file or directory");
    let deep = Change::Mkdir { identity: caller("ann"), path: "/a/b/c".into(), parents: true, mode: 0o500 };
    fixture.ok(deep.clone());
    fixture.ok(deep);
    let mode = |path: &str| fixture.catalog.stat(&caller("ann"), path).unwrap().mode;
    assert_eq!((mode("/a"), mode("/a/b"), mode("/a/b/c")), (0o700, 0o700, 0o500));
    assert_eq!(fixture.refused(mkdir("ann", "/a")), "/a: already exists");
    assert_eq!(fixture.refused(mkdir("ann", "/")), "/: already exists");
    for n in 0..25 {
        fixture.put("ann", &format!("/a/b/f{n:02}"), 0, false);
    }
    assert_eq!(fixture.refused(mkdir("ann", "/a/b/f01/x")), "/a/b/f01: not a directory");
    let (page, more) = fixture.catalog.list(&caller("ann"), "/a/b", Some("c"), 10).unwrap();
    assert_eq!((page.len(), page[0].path.as_str(), page[9].path.as_str(), more), (10, "f00", "f09", true));
    let (page, more) = fixture.catalog.list(&caller("ann"), "/a/b", Some("f14"), 10).unwrap();
    assert_eq!((page.len(), more), (10, false));
    let (itself, more) = fixture.catalog.list(&caller("ann"), "/a/b/f03", None, 10).unwrap();
    assert_eq!((itself[0].path.as_str(), more), ("f03", false));
    assert!(fixture.catalog.list(&caller("ann"), "/a/b/f03", Some("f03"), 10).unwrap().0.is_empty());

    assert!(fixture.refused(rename("ann", "/a", "/a/b/d", false)).contains("into itself"));
    fixture.ok(rename("ann", "/a", "/a", false));
    fixture.ok(mkdir("ann", "/z"));
    fixture.ok(rename("ann", "/a/b", "/z/y", false));
    let all = Counts { files: 25, directories: 4, ..Counts::default() };
    assert_eq!(fixture.catalog.counts(), all);
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/z/y").unwrap().length, 26);
    let id = fixture.catalog.stat(&caller("ann"), "/z/y/f07").unwrap().id;
    assert_eq!(fixture.catalog.path_of(id).unwrap(), "/z/y/f07");
    assert_eq!(fixture.catalog.path_of(FileId(1)).unwrap(), "/");

    assert!(fixture.refused(delete("ann", "/z", false)).contains("not empty"));
    fixture.ok(delete("ann", "/z", true));
    assert_eq!(fixture.catalog.counts(), Counts { directories: 1, trash: 1, ..Counts::default() });
    assert_eq!(fixture.catalog.path_of(id).unwrap(), "/z/y/f07 (trash-1)");
    fixture.ok(restore("ann", None, "/z", None));
    assert_eq!(fixture.catalog.counts(), all);
    fixture.ok(delete("ann", "/z", true));
    let mut steps = 0;
    while let Some(entry) = fixture.catalog.expired_trash(UnixMs(u64::MAX), u64::MAX, 1).pop() {
        fixture.ok(Change::ReclaimTrash { entry, budget: 5 });
        steps += 1;
    }
    // 25 files and 3 directories to free, and the way down to the first leaf of each directory.
    assert!((6..20).contains(&steps), "{steps}");
    assert_eq!(fixture.catalog.path_of(id), None);
    assert_eq!(fixture.catalog.counts(), Counts { directories: 1, ..Counts::default() });
}

#[test]
fn renames_replace_only_files_by_files() {
    let mut fixture = Fixture::new();
    fixture.put("ann", "/f", 1, false);
    fixture.put("ann", "/g", 2, false);
    fixture.ok(mkdir("ann", "/d"));
    assert_eq!(fixture.refused(rename("ann", "/f", "/g", false)), "/g: already exists");
    assert_eq!(fixture.refused(rename("ann", "/f", "/d", false)), "/d: already exists");
    assert_eq!(fixture.refused(rename("ann", "/f", "/d", true)), "/d: is a directory");
    assert_eq!(fixture.refused(rename("ann", "/d", "/f", true)), "/f: not a directory");
    assert_eq!(fixture.refused(rename("ann", "/x", "/y", true)), "/x: no such file or directory");
    assert_eq!(fixture.refused(rename("ann", "/f", "/x/y", true)), "/x: no such file or directory");
    assert!(fixture.refused(rename("root", "/", "/x", true)).contains("root directory"));
    assert!(fixture.refused(delete("root", "/", true)).contains("root directory"));
    fixture.ok(rename("ann", "/f", "/g", true));
    assert_eq!(fixture.names("/"), ["d", "g"]);
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/g").unwrap().length, 1);
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /g by ann"]);
}

#[test]
fn the_latest_of_several_deletions_is_restored_by_path() {
    let mut fixture = Fixture::new();
    for length in [1, 2, 3] {
        fixture.put("ann", "/f", length, false);
        fixture.ok(delete("ann", "/f", false));
    }
    let (page, more) = fixture.catalog.list_trash(&caller("ann"), None, 2, u64::MAX);
    assert_eq!((page.len(), page[0].id, more), (2, TrashId(1), true));
    let (page, more) = fixture.catalog.list_trash(&caller("root"), Some(TrashId(2)), 2, u64::MAX);
    assert_eq!((page.len(), page[0].id, more), (1, TrashId(3), false));
    fixture.ok(restore("ann", None, "/f", None));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/f").unwrap().length, 3);
    assert!(fixture.refused(restore("ann", Some(1), "", Some("/no/dir"))).contains("/no: no such file"));
}

#[test]
fn retry_gets_the_original_response_and_changes_nothing() {
    let mut fixture = Fixture::new();
    let origin = Some((ClientId(5), RequestId(1)));
    let make = Command { origin, at: UnixMs(1), change: mkdir("ann", "/d"), time: None };
    assert_eq!(fixture.catalog.apply(&make).reply, Ok(MasterReply::Done));
    assert_eq!(fixture.catalog.apply(&make), Applied { reply: Ok(MasterReply::Done), events: vec![] });
    assert_eq!(fixture.catalog.outcome_of(ClientId(5), RequestId(1)), Some(Ok(MasterReply::Done)));
    let second = Command { origin: Some((ClientId(5), RequestId(2))), ..make };
    assert!(fixture.catalog.apply(&second).reply.is_err());
    fixture.ok(delete("ann", "/d", false));
    assert!(fixture.catalog.apply(&second).reply.is_err(), "rejections are deduplicated too");
    assert!(fixture.names("/").is_empty());
}

#[test]
fn only_the_first_record_formats() {
    let mut fixture = Fixture::new();
    assert_eq!((fixture.catalog.cluster(), fixture.catalog.epoch()), (ClusterId(77), 1));
    assert!(fixture.refused(Change::Format { cluster: ClusterId(78) }).contains("first record"));
    fixture.ok(Change::Start {});
    assert_eq!((fixture.catalog.cluster(), fixture.catalog.epoch()), (ClusterId(77), 2));
}

#[test]
fn oversized_input_is_refused_before_it_is_logged() {
    let mut fixture = Fixture::new();
    let long = "x".repeat(5_000);
    assert!(fixture.refused(mkdir("ann", &format!("/{long}"))).contains("not a valid path"));
    assert!(fixture.refused(mkdir(&long, "/d")).contains("longer than 255"));
    assert!(fixture.refused(restore("ann", Some(1), &long, None)).contains("not a valid path"));
    assert!(fixture.refused(chown("root", "/", Some(&long), None)).contains("longer than 255"));
    assert!(fixture.refused(complete(&long, UploadId(1), 0)).contains("longer than 255"));
    let drop = ReplicaDrop {
        chunk: ChunkId(1),
        version: ChunkVersion(1),
        server: ServerId(1),
        volume: VolumeId(1),
        reason: DropReason::Stale,
    };
    fixture.ok(Change::DropReplicas { drops: vec![drop; MAX_DROPS] });
    assert!(fixture.refused(Change::DropReplicas { drops: vec![drop; MAX_DROPS + 1] }).contains("at most"));
}

/// Returns the first chunk id, upload id and file id, and the epoch, of a log that an operator accepted at
/// `now`.
fn accepted(now: u64, level: u32, change: Change) -> [u64; 4] {
    let mut fixture = Fixture::new();
    if level > 2 {
        fixture.ok(Change::Raise { level, clients: 6 });
    }
    fixture.now = now;
    fixture.ok(change);
    let upload = fixture.begin("ann", "/f", false);
    let chunk = fixture.grant(upload, 0);
    fixture.ok(mkdir("ann", "/d"));
    let file = fixture.catalog.stat(&caller("ann"), "/d").unwrap().id;
    [chunk.0, upload.0, file.0, fixture.catalog.epoch().into()]
}

#[test]
fn logs_from_one_backup_allocate_different_ids_regardless_of_the_clock() {
    let day = 1_766_000_000_000;
    for (now, other) in [(day, day), (day, day + 1_000), (day, 5_000), (5_000, 5_000), (0, u64::MAX / 2)] {
        let one = accepted(now, 4, Change::Accept { drawn: 0x0012_3456_0078_9abc });
        let other = accepted(other, 4, Change::Accept { drawn: 0x0034_5678_0056_7812 });
        for (one, other) in one.iter().zip(&other).take(3) {
            assert!(one.abs_diff(*other) >= 1 << 20, "{one} {other}");
        }
        assert_ne!(one[3], other[3]);
    }
    let last = accepted(day, 4, Change::Accept { drawn: u64::MAX });
    assert!(last[0] < 1 << 53, "ids must be exact as floating-point numbers");
}

/// Records of earlier releases contain no random value.
#[test]
fn adopt_records_of_earlier_releases_keep_their_meaning() {
    let (day, second) = (1_766_000_000_000, 1_000);
    let by_time = (day / second) << 20;
    assert_eq!(accepted(day, 3, Change::Adopt {}), [by_time, by_time + 1, by_time, day / second]);
    let skipped = 1 << 40;
    for now in [day, day + second] {
        assert_eq!(
            accepted(now, 2, Change::Adopt {}),
            [skipped + 1, skipped + 1, skipped + 2, 1 + (1 << 16)]
        );
    }
}

#[test]
fn invariant_check_finds_a_wrong_reference_count_and_a_missing_chunk() {
    let mut fixture = Fixture::new();
    let chunk = fixture.put("ann", "/f", 10, false)[0];
    let file = fixture.catalog.file_at("/f").unwrap();
    let mut leaked = fixture.catalog.clone();
    leaked.chunks.share(chunk, file, 10);
    assert!(leaked.check_invariants().unwrap_err().contains("but its entry is"));
    let mut freed = fixture.catalog;
    freed.chunks.release(chunk, Owner::File(file), 10);
    assert!(freed.check_invariants().unwrap_err().contains("is not in the chunk table"));
}
