//! The fixture of all tests: a catalog, and a clock that advances with every command.

use super::*;
use alloc::collections::BTreeMap;
use cairn_core_types::message::{Difference, DifferenceKind, QuotaLimits};
use cairn_core_types::page::EntryPage;

pub(super) struct Fixture {
    pub(super) catalog: Catalog,
    pub(super) now: u64,
}

impl Fixture {
    pub(super) fn new() -> Fixture {
        let mut fixture = Fixture { catalog: Catalog::default(), now: 1_000 };
        fixture.ok(Change::Format { cluster: ClusterId(77) });
        fixture.ok(Change::Start {});
        fixture
    }

    pub(super) fn apply(&mut self, change: Change) -> Applied {
        self.now += 1;
        let checked = self.catalog.check(&change);
        let applied =
            self.catalog.apply(&Command { origin: None, at: UnixMs(self.now), change, client_time: None });
        assert_eq!(checked.err(), applied.reply.as_ref().err().cloned(), "check and apply agree");
        // Checking a large catalog after each of its records would take quadratic time.
        if self.catalog.namespace.nodes.len() + self.catalog.namespace.extents.rows.len() < 50 {
            assert_eq!(self.catalog.check_invariants(), Ok(()));
        }
        applied
    }

    #[track_caller]
    pub(super) fn ok(&mut self, change: Change) -> MasterReply {
        self.apply(change).reply.unwrap()
    }

    #[track_caller]
    pub(super) fn refused(&mut self, change: Change) -> String {
        let before = (self.catalog.counts(), self.catalog.namespace_digest());
        let applied = self.apply(change);
        assert_eq!(applied.events, []);
        assert_eq!(before, (self.catalog.counts(), self.catalog.namespace_digest()));
        applied.reply.unwrap_err().to_string()
    }

    /// Asserts that `change` is rejected with an error that contains `reason`.
    #[track_caller]
    pub(super) fn refused_for(&mut self, reason: &str, change: Change) {
        let refusal = self.refused(change);
        assert!(refusal.contains(reason), "expected {reason} in the error: {refusal}");
    }

    #[track_caller]
    pub(super) fn status_of(&mut self, change: Change) -> FileStatus {
        match self.ok(change) {
            MasterReply::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }

    /// Creates directories as the user `ann`.
    pub(super) fn directories(&mut self, paths: &[&str]) {
        paths.iter().for_each(|path| drop(self.ok(mkdir("ann", path))));
    }

    /// Returns the catalog restored from a checkpoint, and asserts that it is identical.
    pub(super) fn checkpointed(&self) -> Catalog {
        let restored = Catalog::from_image(self.catalog.image(), self.catalog.image_version()).unwrap();
        assert_eq!(restored.digest(), self.catalog.digest());
        restored
    }

    /// Asserts that the invariants hold, and that the catalog survives a checkpoint.
    #[track_caller]
    pub(super) fn check_consistency(&self) {
        assert_eq!(self.checkpointed().check_invariants(), Ok(()));
    }

    pub(super) fn begin(&mut self, user: &str, path: &str, replace: bool) -> UploadId {
        match self.ok(begin(user, path, replace)) {
            MasterReply::Upload { upload, .. } => upload,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn grant(&mut self, upload: UploadId, ordinal: u32) -> ChunkId {
        match self.ok(grant(upload, ordinal)) {
            MasterReply::Grant(grant) => grant.chunk,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn seal(&mut self, chunk: ChunkId, length: u64, crc: u32) -> SealedChunk {
        match self.ok(Change::SealChunk { chunk, version: ChunkVersion(1), length, crc }) {
            MasterReply::Sealed(sealed) => sealed,
            other => panic!("{other:?}"),
        }
    }

    /// Writes a file in chunks of up to 4 KiB, each filled with its ordinal.
    pub(super) fn put(&mut self, user: &str, path: &str, length: u64, replace: bool) -> Vec<ChunkId> {
        let upload = self.begin(user, path, replace);
        let mut chunks = Vec::new();
        let mut left = length;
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

    pub(super) fn trash_of(&self, user: &str) -> Vec<String> {
        let EntryPage { entries, .. } = self.catalog.list_trash(&caller(user), None, 0xffff, u64::MAX);
        entries.into_iter().map(|entry| format!("{} {} by {}", entry.id, entry.path, entry.by)).collect()
    }

    pub(super) fn names(&self, path: &str) -> Vec<String> {
        let EntryPage { entries, .. } = self.catalog.list(&caller("root"), path, None, 1000).unwrap();
        entries.into_iter().map(|entry| entry.path).collect()
    }

    pub(super) fn at_level(level: u32) -> Fixture {
        let mut fixture = Fixture::new();
        fixture.ok(raise(level));
        fixture
    }

    /// Applies a change that must succeed, and returns its events.
    #[track_caller]
    pub(super) fn events(&mut self, change: Change) -> Vec<Event> {
        let applied = self.apply(change);
        applied.reply.unwrap();
        applied.events
    }

    pub(super) fn empty_file(&mut self, path: &str) -> FileId {
        self.status_of(create("ann", path, 0o644)).node
    }

    pub(super) fn one_chunk(&mut self, path: &str, length: u64) -> ChunkId {
        self.put("ann", path, length, false)[0]
    }

    /// Moves `path` to the trash, and returns its entry.
    pub(super) fn discard(&mut self, path: &str) -> TrashId {
        let MasterReply::Trashed(entry) = self.ok(delete("ann", path, true)) else { panic!() };
        entry
    }

    /// Deletes and reclaims `path`, and returns the events of reclaiming.
    pub(super) fn erase(&mut self, path: &str) -> Vec<Event> {
        let entry = self.discard(path);
        self.events(reclaim(entry))
    }

    pub(super) fn expired_now(&self) -> Vec<TrashId> {
        self.catalog.expired_trash(UnixMs(self.now), u64::MAX, 100)
    }

    /// Applies the record that the class scan logs for `paths`, and returns its events.
    pub(super) fn scan(&mut self, paths: &[&str]) -> Vec<Event> {
        let files = paths.iter().map(|path| self.id_of(path)).collect();
        self.events(Change::SetTargets { files, chunks: Vec::new() })
    }

    pub(super) fn target_of(&self, chunk: ChunkId) -> ClassSetting {
        self.catalog.chunk(chunk).unwrap().keeping()
    }

    pub(super) fn status_at(&self, path: &str) -> FileStatus {
        self.catalog.stat(&caller("root"), path).unwrap()
    }

    pub(super) fn snapshot_times(&self) -> Vec<(String, UnixMs)> {
        let (all, _) = self.catalog.list_snapshots(&caller("ann"), None, &BTreeMap::new()).unwrap();
        all.into_iter().map(|snapshot| (snapshot.name, snapshot.at)).collect()
    }

    /// Reclaims all trash entries, and returns the chunks that were removed.
    pub(super) fn empty_trash(&mut self) -> Vec<ChunkId> {
        let mut removed = Vec::new();
        while let Some(entry) = self.catalog.expired_trash(UnixMs(u64::MAX), u64::MAX, 1).pop() {
            let applied = self.apply(Change::ReclaimTrash { entry, budget: 3 });
            applied.reply.unwrap();
            for event in applied.events {
                if let Event::ChunksRemoved { chunks, .. } = event {
                    removed.extend(chunks);
                }
            }
        }
        removed
    }

    /// Returns a fixture at the latest feature level.
    pub(super) fn at_latest_level() -> Fixture {
        Fixture::at_level(levels::LATEST)
    }

    pub(super) fn with_directories(paths: &[&str]) -> Fixture {
        let mut fixture = Fixture::at_latest_level();
        fixture.directories(paths);
        fixture
    }

    /// Begins a pack and opens its first chunk.
    pub(super) fn open_pack(&mut self, user: &str) -> (FileId, ChunkId) {
        let pack = self.pack(user);
        (pack, self.open_tail(user, pack))
    }

    pub(super) fn pack(&mut self, user: &str) -> FileId {
        match self.ok(Change::BeginPack { identity: caller(user), options: OPTIONS }) {
            MasterReply::Pack(pack) => pack.file,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn open_tail(&mut self, user: &str, file: FileId) -> ChunkId {
        match self.ok(grant_tail(user, file)) {
            MasterReply::Tail { grant, .. } => grant.chunk,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn seal_tail(&mut self, chunk: ChunkId, length: u64) {
        let modified = UnixMs(self.now);
        let version = ChunkVersion(1);
        let marks = Vec::new();
        self.ok(Change::SealTail { chunk, version, length, crc: 0, marks, modified });
    }

    pub(super) fn edit(&mut self, user: &str, pack: FileId, edits: Vec<Edit>) -> Vec<Edited> {
        match self.ok(Change::Edit { identity: caller(user), pack, edits, undelete_ms: DAY }) {
            MasterReply::Edited { edits } => edits,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn limit(&mut self, path: &str, bytes: Option<u64>, inodes: Option<u64>) {
        self.ok(set_quota("root", path, QuotaLimits { bytes, inodes, snapshots: None }, false));
    }

    pub(super) fn link_to(&mut self, from: &str, to: &str) {
        let file = self.catalog.file_at(from).unwrap_or_default();
        self.apply(Change::Link { identity: caller("ann"), file, to: to.into() });
    }

    /// Returns the changes to `/d` since a snapshot, as readable lines.
    pub(super) fn diff_lines(
        &self,
        user: &str,
        from: &str,
        to: Option<&str>,
    ) -> Result<Vec<String>, MasterError> {
        let mut diff = self.catalog.diff(&caller(user), "/d", from, to)?;
        while !diff.step(1)? {}
        let line = |difference: Difference| match difference.kind {
            DifferenceKind::Made => format!("+ {}", difference.path),
            DifferenceKind::Changed => format!("M {}", difference.path),
            DifferenceKind::Deleted => format!("- {}", difference.path),
            DifferenceKind::Moved => format!("R {} -> {}", difference.from.unwrap(), difference.path),
        };
        Ok(diff.finish().into_iter().map(line).collect())
    }

    pub(super) fn snapshot_names(&self) -> Vec<String> {
        self.snapshot_times().into_iter().map(|(name, _)| name).collect()
    }

    pub(super) fn id_of(&self, path: &str) -> FileId {
        self.catalog.stat(&caller("root"), path).unwrap().node
    }

    /// Returns the bytes and inodes below `path`.
    pub(super) fn used(&self, path: &str) -> (u64, u64) {
        let usage = self.catalog.usage(&caller("root"), path, |_| 0).unwrap();
        (usage.bytes, usage.inodes())
    }
}

impl Catalog {
    /// Returns a digest that omits the command count and the deduplication table.
    pub(super) fn namespace_digest(&self) -> u64 {
        let mut hasher = Digest::default();
        (&self.namespace, &self.chunks, &self.uploads, &self.trash).hash(&mut hasher);
        hasher.finish()
    }
}
