//! Runs the calls against a model of the master, and counts the requests and bytes that they cost.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::{format, vec};
use bytes::Bytes;
use core::cell::{Cell, RefCell};
use core::ops::{Bound, DerefMut, Range};
use core::pin::pin;
use core::task::{Context, Poll, Waker};

use cairn_core_client::{Caller, ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::access::Role;
use cairn_core_types::id::{Address, ChunkId, ChunkVersion, ServerId};
use cairn_core_types::message::{
    ExtentPlan, MasterReply, MasterRequest, MemberStatus, ReplicaPlace, SealedChunk, SmallFiles,
};
use cairn_core_types::path::split_numbered;
use cairn_core_types::rng::Rng;

use super::small_files::{IDLE_TIMEOUT, MIN_AGE};
use super::*;
use crate::ContentVersion;
use crate::calls::Response;

const TOP: FileId = FileId(1 << FileId::SNAPSHOT_BIT);
const FILE_BYTES: u64 = 1_024;
const SMALL_LIMITS: Limits = Limits { metadata: 256 << 10, data: 5 << 20 };

fn ready<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the model never waits"),
    }
}

fn name(index: u64) -> String {
    format!("{index:07}")
}

fn contents(file: FileId, length: u64) -> Bytes {
    file.0.to_le_bytes().repeat(length as usize / 8).into()
}

/// A snapshot of one directory of equal files, which only the group `staff` may read, and Ann's mount of it.
struct Model {
    cache: RefCell<Cache>,
    top: FileStatus,
    entries: BTreeMap<String, FileStatus>,
    groups: RefCell<Vec<String>>,
    /// The response to every request, if the snapshot is unavailable.
    error: RefCell<Option<ClientError>>,
    /// A check finds the snapshot deleted while the next response is in flight.
    is_deleted_during_request: Cell<bool>,
    has_data_moved: Cell<bool>,
    now: Cell<Time>,
    requests: Cell<u64>,
    listed_entries: Cell<u64>,
    fetched_bytes: Cell<u64>,
}

impl Model {
    fn new(files: u64, limits: Limits) -> Model {
        Model::with(files, FILE_BYTES, 0o750, limits)
    }

    fn with(files: u64, length: u64, directory_mode: u16, limits: Limits) -> Model {
        let status = |id, path, mode| FileStatus {
            id,
            node: id,
            path,
            mode,
            length,
            owner: "bob".into(),
            group: "staff".into(),
            ..FileStatus::default()
        };
        let entry = |index| (name(index), status(FileId(TOP.0 + 1 + index), name(index), 0o640));
        let model = Model {
            cache: Cache::new(TOP, Identity { user: "ann".into(), groups: Vec::new() }, limits).into(),
            top: FileStatus { directory: true, length: files, ..status(TOP, String::new(), directory_mode) },
            entries: (0..files).map(entry).collect(),
            groups: vec!["staff".into()].into(),
            error: None.into(),
            is_deleted_during_request: false.into(),
            has_data_moved: false.into(),
            now: Time::ZERO.into(),
            requests: 0.into(),
            listed_entries: 0.into(),
            fetched_bytes: 0.into(),
        };
        model.check().unwrap();
        model.requests.set(0);
        model
    }

    fn check(&self) -> Response<()> {
        ready(Tree::new(self).check())
    }

    fn lookup(&self, name: &str) -> Result<Option<Node>> {
        ready(Tree::new(self).lookup(ROOT, name))
    }

    #[track_caller]
    fn read(&self, index: u64) {
        let node = self.lookup(&name(index)).unwrap().unwrap();
        assert_eq!(node.number, TOP.0 + 1 + index);
        let data = ready(Tree::new(self).read(node.number, 0, 1 << 20)).unwrap();
        assert!(data == contents(FileId(node.number), node.known.length), "file {index} differs");
    }

    /// Lists from an offset, with room for 100 entries in each reply.
    fn list(&self, mut offset: u64) -> Result<Vec<String>> {
        let mut names = Vec::new();
        loop {
            let before = names.len();
            ready(Tree::new(self).list(ROOT, offset, |listed| {
                let fits = names.len() < before + 100;
                if fits {
                    names.push(listed.name.to_string());
                    offset = listed.next_offset;
                }
                fits
            }))?;
            if names.len() == before {
                return Ok(names);
            }
        }
    }

    fn after(&self, after: Option<String>) -> impl Iterator<Item = &FileStatus> {
        self.entries
            .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .map(|entry| entry.1)
    }

    fn respond(&self, request: MasterRequest) -> Response<MasterReply> {
        self.requests.update(|count| count + 1);
        if let Some(error) = self.error.borrow().clone() {
            return Err(error);
        }
        Ok(match request {
            MasterRequest::StatFile { file: TOP } => MasterReply::Status(self.top.clone()),
            MasterRequest::StatFile { file } => {
                MasterReply::Status(self.entries[&name(file.0 - TOP.0 - 1)].clone())
            }
            MasterRequest::Stat { path } => {
                let name = &split_numbered(&path).unwrap().1[1..];
                let missing = || ClientError::Master(MasterError::NotFound(name.into()));
                MasterReply::Status(self.entries.get(name).ok_or_else(missing)?.clone())
            }
            MasterRequest::List { after, limit, .. } => {
                assert!(self.top.mode & 0o040 != 0, "the mount may not list the directory");
                let mut remaining = self.after(after);
                // Less than a page, as a master may return.
                let entries: Vec<_> = remaining.by_ref().take(limit.min(200) as usize).cloned().collect();
                self.listed_entries.update(|count| count + entries.len() as u64);
                MasterReply::Entries { entries, more: remaining.next().is_some() }
            }
            MasterRequest::LocateSmallFiles { after, .. } => {
                let mut bytes = 0;
                let files = self.after(after).take(SmallFiles::MAX_ENTRIES as usize).take_while(|status| {
                    bytes += status.length;
                    bytes <= SmallFiles::MAX_BYTES
                });
                MasterReply::SmallFiles(SmallFiles::from_extents(
                    files.map(|status| (status.id, extent(status))),
                ))
            }
            MasterRequest::ListMembers { .. } => {
                let groups = self.groups.borrow().clone();
                let ann = MemberStatus {
                    name: "ann".into(),
                    role: Role::User,
                    groups,
                    joined: Default::default(),
                    since: 1,
                };
                MasterReply::Members { members: vec![ann], more: false, invitations: Vec::new() }
            }
            other => panic!("unexpected request {other:?}"),
        })
    }
}

/// Each file has a chunk with the file's id.
fn extent(status: &FileStatus) -> ExtentPlan {
    let FileStatus { id, length, .. } = *status;
    let (rack, token, slow, medium) = Default::default();
    ExtentPlan {
        length,
        chunk: SealedChunk { chunk: ChunkId(id.0), version: ChunkVersion(1), length, crc: 0 },
        replicas: vec![ReplicaPlace {
            server: ServerId(1),
            address: Address::new("a:1"),
            rack,
            token,
            slow,
            medium,
        }],
        index: 0,
        chunk_offset: 0,
        file_offset: 0,
        corrupt: 0,
        decode: None,
        group: None,
        is_hole: false,
    }
}

impl Caller for Model {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        match request {
            ClientRequest::Master(request) => {
                let reply = self.respond(request);
                if self.is_deleted_during_request.take() {
                    self.error.replace(Some(gone()));
                    self.check().unwrap_err();
                }
                reply.map(ClientResponse::Master)
            }
            ClientRequest::Fetch(_) if self.has_data_moved.get() => Err(ClientError::Stale(String::new())),
            ClientRequest::Fetch(plan) => {
                self.fetched_bytes.update(|bytes| bytes + plan.length);
                let parts =
                    plan.extents.iter().map(|extent| contents(FileId(extent.chunk.chunk.0), extent.length));
                Ok(ClientResponse::Data(parts.collect()))
            }
            other => panic!("unexpected call {other:?}"),
        }
    }
}

impl Runtime for Model {
    fn cache(&self) -> impl DerefMut<Target = Cache> {
        self.cache.borrow_mut()
    }

    fn now(&self) -> Time {
        self.now.get()
    }

    async fn exclusive(&self, _: Fetch) -> impl Sized {}

    async fn owner_ids(&self, _: &FileStatus) -> (u32, u32) {
        (1, 1)
    }

    async fn read_small(&self, (content, length): ContentVersion, range: Range<u64>) -> Response<Bytes> {
        self.requests.update(|count| count + 1);
        self.fetched_bytes.update(|bytes| bytes + range.end - range.start);
        Ok(contents(content, length).slice(range.start as usize..range.end as usize))
    }

    async fn read_large(&self, _: FileId, _: u64, _: usize) -> Response<Bytes> {
        panic!("the model has only small files")
    }
}

fn shuffled(count: u64) -> Vec<u64> {
    let mut order: Vec<u64> = (0..count).collect();
    Rng::new(1).shuffle(&mut order);
    order
}

fn gone() -> ClientError {
    ClientError::Master(MasterError::NotFound(TOP.to_string()))
}

#[test]
fn only_a_directory_in_a_named_snapshot_can_be_mounted() {
    let list = FileId(SNAPSHOT_LIST << FileId::SNAPSHOT_BIT | 7);
    assert_eq!(RootKind::of("/d/.snapshot/v1/sub", TOP), RootKind::Snapshot);
    assert_eq!(RootKind::of("/d/.snapshot", list), RootKind::SnapshotList);
    assert_eq!(RootKind::of("/d/.snapshot/real", FileId(7)), RootKind::Live);
    assert_eq!(RootKind::of("/standby/sub", TOP), RootKind::Live);
}

#[test]
fn data_set_that_fits_is_fetched_once_with_few_requests_in_any_order() {
    for (files, length) in [(5_000, FILE_BYTES), (300, 100 << 10)] {
        let model = Model::with(files, length, 0o750, Limits::default());
        shuffled(files).into_iter().for_each(|index| model.read(index));
        assert_eq!(model.listed_entries.get(), files);
        assert!(model.requests.get() < files / 10, "{} requests", model.requests.get());
        assert!(model.fetched_bytes.get() < files * length * 21 / 20, "{} bytes", model.fetched_bytes.get());
    }
}

#[test]
fn single_read_fetches_only_its_file() {
    let model = Model::new(100, Limits::default());
    model.read(7);
    assert_eq!(model.fetched_bytes.get(), FILE_BYTES);
}

#[test]
fn cached_page_answers_for_missing_names() {
    let model = Model::new(600, Limits::default());
    // The first page cannot say whether a later name exists.
    assert!(model.lookup(&name(599)).unwrap().is_some());
    model.list(0).unwrap();
    let before = model.requests.get();
    for missing in ["!", "0000255a", "0000256a", "z"] {
        assert!(model.lookup(missing).unwrap().is_none(), "{missing}");
    }
    assert_eq!(model.requests.get(), before);
}

#[test]
fn random_access_beyond_the_limits_stays_within_them_and_wastes_little() {
    let files = 20_000;
    let model = Model::new(files, SMALL_LIMITS);
    for index in shuffled(files) {
        model.read(index);
        let cache = model.cache.borrow();
        assert!(
            cache.pages.bytes() <= SMALL_LIMITS.metadata && cache.small_files.bytes() <= SMALL_LIMITS.data
        );
    }
    assert!(model.listed_entries.get() < 20 * files, "{} entries", model.listed_entries.get());
    assert!(model.fetched_bytes.get() < files * FILE_BYTES * 5 / 4, "{} bytes", model.fetched_bytes.get());
}

#[test]
fn scan_beyond_the_limits_still_fetches_pages_and_batches() {
    let files = 20_000;
    let model = Model::new(files, SMALL_LIMITS);
    (0..files).for_each(|index| model.read(index));
    assert!(model.requests.get() < files / 10, "{} requests", model.requests.get());
}

#[test]
fn listing_is_complete_from_any_offset_although_its_pages_are_evicted() {
    for files in [0, 1, 255, 256, 257, 512, 5_000] {
        let model = Model::new(files, SMALL_LIMITS);
        for skipped in [files * 3 / 4, 0, files / 2, files, files + 1_000] {
            let expected: Vec<String> = (skipped..files).map(name).collect();
            assert_eq!(model.list(skipped + crate::DOT_ENTRIES).unwrap(), expected, "{skipped} of {files}");
        }
        assert_eq!(model.list(u64::MAX).unwrap(), [""; 0]);
    }
}

#[test]
fn attributes_of_an_evicted_page_are_fetched_again() {
    let model = Model::new(5_000, SMALL_LIMITS);
    model.list(0).unwrap();
    let before = model.requests.get();
    assert_eq!(ready(Tree::new(&model).node(TOP.0 + 1)).unwrap().known.length, FILE_BYTES);
    assert_eq!(model.requests.get(), before + 1);
}

#[test]
fn files_are_read_one_by_one_if_their_batch_has_moved() {
    let model = Model::new(100, Limits::default());
    model.has_data_moved.set(true);
    (0..100).for_each(|index| model.read(index));
    assert!(model.requests.get() < 105, "{} requests", model.requests.get());
}

#[test]
fn batch_is_fetched_again_for_a_later_epoch_and_freed_when_idle() {
    let model = Model::new(100, Limits::default());
    (0..100).for_each(|index| model.read(index));
    model.now.set(Time::ZERO + MIN_AGE);
    model.requests.set(0);
    (0..50).for_each(|index| model.read(index));
    assert!(model.requests.get() < 5, "{} requests", model.requests.get());
    model.cache().expire(model.now() + MIN_AGE);
    assert_ne!(model.cache().small_files.bytes(), 0);
    model.cache().expire(model.now() + IDLE_TIMEOUT);
    assert_eq!(model.cache().small_files.bytes(), 0);
}

#[test]
fn search_and_read_permission_of_a_directory_are_separate() {
    let searchable = Model::with(10, FILE_BYTES, 0o710, Limits::default());
    (0..10).for_each(|index| searchable.read(index));
    assert!(searchable.lookup("missing").unwrap().is_none());
    assert_eq!(searchable.list(0), Err(Failure::Denied));

    let readable = Model::with(10, FILE_BYTES, 0o740, Limits::default());
    assert_eq!(readable.list(0).unwrap().len(), 10);
    assert_eq!(readable.lookup(&name(1)).unwrap_err(), Failure::Denied);
    assert_eq!(readable.cache().inodes.kernel_caches().inodes, [ROOT]);
}

#[test]
fn outage_keeps_the_caches() {
    let model = Model::new(10, Limits::default());
    (0..2).for_each(|index| model.read(index));
    let no_leader = ClientError::Master(MasterError::Unavailable(String::new()));
    for error in [ClientError::Timeout(String::new()), no_leader] {
        model.error.replace(Some(error));
        model.check().unwrap_err();
    }
    assert_eq!(model.cache().take_invalidation(), None);
    (2..10).for_each(|index| model.read(index));
}

#[test]
fn lost_access_fails_cached_calls_and_invalidates_the_kernel_twice() {
    let revoked = ClientError::Master(MasterError::NotAdmitted(String::new()));
    for (error, expected) in [(gone(), Failure::Stale), (revoked, Failure::Denied)] {
        let model = Model::new(10, Limits::default());
        (0..2).for_each(|index| model.read(index));
        model.lookup("missing").unwrap();
        model.cache().forget(TOP.0 + 1, 1);
        model.error.replace(Some(error));
        for _ in 0..2 {
            model.check().unwrap_err();
            let root_names = vec!["missing".into(), name(1).into()];
            let caches = KernelCaches { inodes: vec![ROOT, TOP.0 + 2], root_names };
            assert_eq!(model.cache().take_invalidation(), Some(caches));
        }
        model.check().unwrap_err();
        assert_eq!(model.cache().take_invalidation(), None);
        assert_eq!(model.lookup(&name(3)).unwrap_err(), expected);
        assert_eq!(ready(Tree::new(&model).read(TOP.0 + 2, 0, 1)), Err(expected));

        model.error.replace(None);
        model.check().unwrap();
        model.read(3);
    }
}

#[test]
fn response_from_before_a_loss_of_access_is_not_used() {
    let model = Model::new(10, Limits::default());
    model.is_deleted_during_request.set(true);
    assert_eq!(model.lookup(&name(1)).unwrap_err(), Failure::Stale);
    assert_eq!(model.cache().pages.bytes(), 0);
}

#[test]
fn change_of_groups_discards_what_the_old_ones_allowed() {
    let model = Model::with(10, FILE_BYTES, 0o755, Limits::default());
    (0..2).for_each(|index| model.read(index));
    model.groups.replace(vec!["guests".into()]);
    model.check().unwrap();
    assert!(model.cache().take_invalidation().is_some());
    assert_eq!(model.cache().small_files.bytes(), 0);
    assert!(!model.lookup(&name(3)).unwrap().unwrap().allows(READ));
}

#[test]
fn inode_stays_until_the_kernel_has_forgotten_every_lookup() {
    let model = Model::new(3, Limits::default());
    model.list(0).unwrap();
    model.read(0);
    (1..=3).for_each(|index| model.cache().forget(TOP.0 + index, 1));
    let remaining = KernelCaches { inodes: vec![ROOT, TOP.0 + 1], root_names: vec![name(0).into()] };
    assert_eq!(model.cache().inodes.kernel_caches(), remaining);
}

#[test]
fn kernel_caches_only_the_missing_names_that_can_be_invalidated() {
    for (method, is_limited) in [(NameInvalidation::ByName, true), (NameInvalidation::AllAtOnce, false)] {
        let model = Model::new(0, Limits::default());
        model.cache().set_name_invalidation(method);
        let cached = (0..20_000).filter(|index| model.lookup(&name(*index)).is_ok()).count();
        assert_eq!(cached < 20_000, is_limited);
        assert_eq!(
            model.cache().inodes.kernel_caches().root_names.len(),
            if is_limited { cached } else { 0 }
        );
    }
}
