use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::disk::{DiskOk, DiskPath, Entry};

use super::*;

struct Fixture {
    disks: Disks,
    ended: mpsc::Receiver<(OpId, DiskResult)>,
    next: u64,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let (sender, ended) = mpsc::channel();
        let sender = Mutex::new(sender);
        let done: Done = Arc::new(move |results| {
            results.into_iter().for_each(|ended| sender.lock().unwrap().send(ended).unwrap())
        });
        let disks =
            Disks::start(vec![Ok(DataDir::unlocked(directory.path()))], 3, Duration::from_secs(60), done)
                .unwrap();
        Fixture { disks, ended, next: 0, directory }
    }

    fn run(&mut self, request: DiskRequest) -> DiskResult {
        self.run_with(request, DiskHint::None)
    }

    fn run_with(&mut self, request: DiskRequest, hint: DiskHint) -> DiskResult {
        self.next += 1;
        let op = OpId(self.next);
        self.disks.submit([(op, request, hint)]);
        let (ended, result) = self.ended.recv_timeout(Duration::from_secs(10)).expect("answered");
        assert_eq!(ended, op);
        result
    }

    fn write(&mut self, name: &str, offset: u64, data: &[&'static [u8]], create: bool) -> DiskResult {
        let data = data.iter().map(|bytes| Bytes::from_static(bytes)).collect();
        self.run(DiskRequest::Write { path: at(name), offset, data, create })
    }

    fn read(&mut self, name: &str, offset: u64, length: u32) -> Vec<u8> {
        match self.run(DiskRequest::Read { path: at(name), offset, length }) {
            Ok(DiskOk::Data(payload)) => {
                assert!(payload.is_intact() && payload.offset == offset);
                payload.bytes.to_vec()
            }
            other => panic!("{other:?}"),
        }
    }
}

fn at(name: &str) -> DiskPath {
    DiskPath::new(0, name)
}

#[test]
fn files_are_written_read_renamed_and_removed() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.run(DiskRequest::MakeDir(at("a/b"))), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::MakeDir(at("a/b"))), Ok(DiskOk::Done));
    assert_eq!(fixture.write("a/b/f", 2, &[b"", b"one", b"", b"two", b""], true), Ok(DiskOk::Done));
    assert_eq!(fixture.read("a/b/f", 0, 100), b"\0\0onetwo");
    assert_eq!(fixture.read("a/b/f", 3, 2), b"ne");
    assert_eq!(fixture.read("a/b/f", 99, 2), b"");
    assert_eq!(fixture.run(DiskRequest::Sync(at("a/b/f"))), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::SyncDir(at("a/b"))), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::Truncate { path: at("a/b/f"), length: 4 }), Ok(DiskOk::Done));
    let entry = Entry { name: "f".into(), length: 4, directory: false };
    assert_eq!(fixture.run(DiskRequest::List(at("a/b"))), Ok(DiskOk::Entries(vec![entry])));
    // The target's descriptor is cached, but after the rename the name must refer to the new file.
    assert_eq!(fixture.write("a/g", 0, &[b"old"], true), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::Rename { from: at("a/b/f"), to: at("a/g") }), Ok(DiskOk::Done));
    assert_eq!(fixture.read("a/g", 0, 100), b"\0\0on");
    assert_eq!(
        fixture.run(DiskRequest::Read { path: at("a/b/f"), offset: 0, length: 1 }),
        Err(DiskError::NotFound)
    );
    assert_eq!(fixture.run(DiskRequest::Remove(at("a/g"))), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::Remove(at("a/g"))), Err(DiskError::NotFound));
    assert_eq!(fixture.write("a/g", 0, &[b"x"], false), Err(DiskError::NotFound));
    assert!(matches!(fixture.run(DiskRequest::Space { volume: 0 }), Ok(DiskOk::Space { total: 1.., .. })));
}

/// Renames the directory and creates another in its place, like the empty mount point that an unmount leaves.
#[test]
fn nothing_is_written_to_a_replacement_directory() {
    let mut fixture = Fixture::new();
    let path = fixture.directory.path().to_owned();
    let other_parent = tempfile::tempdir().unwrap();
    let moved = other_parent.path().join("volume");
    assert_eq!(fixture.run(DiskRequest::MakeDir(at("a"))), Ok(DiskOk::Done));
    std::fs::rename(&path, &moved).unwrap();
    std::fs::create_dir(&path).unwrap();
    assert_eq!(fixture.run(DiskRequest::MakeDir(at("b/c"))), Ok(DiskOk::Done));
    assert_eq!(fixture.write("a/f", 0, &[b"one"], true), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::Rename { from: at("a/f"), to: at("b/g") }), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::SyncDir(at(""))), Ok(DiskOk::Done));
    assert_eq!(fixture.read("b/g", 0, 10), b"one");
    assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
    assert_eq!(std::fs::read(moved.join("b/g")).unwrap(), b"one");
    let Err(DiskError::Gone(reason)) = fixture.run(DiskRequest::Space { volume: 0 }) else {
        panic!("measured")
    };
    assert!(reason.contains("unmounted or replaced"), "{reason}");

    std::fs::remove_dir_all(&moved).unwrap();
    let Err(DiskError::Gone(reason)) = fixture.write("a/h", 0, &[b"x"], true) else { panic!("written") };
    assert!(reason.contains("unmounted or replaced"), "{reason}");
    assert!(fixture.run(DiskRequest::MakeDir(at("d"))).is_err());
    assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
}

#[test]
fn a_file_in_the_way_of_a_directory_is_an_error() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.write("f", 0, &[b"x"], true), Ok(DiskOk::Done));
    assert!(fixture.run(DiskRequest::MakeDir(at("f"))).is_err());
    assert!(fixture.run(DiskRequest::MakeDir(at("f/g"))).is_err());
}

#[test]
fn large_reads_return_the_requested_range() {
    let mut fixture = Fixture::new();
    let bytes: &'static [u8] = Vec::leak((0..1 << 20).map(|i: u32| (i % 251) as u8).collect());
    assert_eq!(fixture.write("f", 0, &[bytes], true), Ok(DiskOk::Done));
    for (offset, length) in [(0, 1 << 20), (5, 300_000), (1 << 19, 1 << 20), (65_536, 131_072)] {
        let end = bytes.len().min(offset + length);
        assert!(fixture.read("f", offset as u64, length as u32) == bytes[offset..end], "{offset} {length}");
    }
}

#[test]
fn escaping_paths_and_unknown_volumes_are_rejected() {
    let mut fixture = Fixture::new();
    assert!(matches!(fixture.write("../f", 0, &[b"x"], true), Err(DiskError::Io(_))));
    assert!(matches!(fixture.run(DiskRequest::Space { volume: 1 }), Err(DiskError::Io(_))));
}

#[test]
fn a_log_write_and_its_sync_have_separate_results() {
    let mut fixture = Fixture::new();
    let write = |create| DiskRequest::Write { path: at("log"), offset: 0, data: vec!["x".into()], create };
    assert_eq!(fixture.run_with(write(false), DiskHint::SyncFollows), Err(DiskError::NotFound));
    assert_eq!(fixture.run(DiskRequest::Sync(at("log"))), Err(DiskError::NotFound));
    assert_eq!(fixture.run_with(write(true), DiskHint::SyncFollows), Ok(DiskOk::Done));
    fixture.disks.submit([(OpId(0), DiskRequest::Sync(at("log")), DiskHint::None)]);
    assert_eq!(fixture.ended.try_recv(), Ok((OpId(0), Ok(DiskOk::Done))), "answered without a disk thread");

    assert_eq!(fixture.run_with(write(false), DiskHint::SyncFollows), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::Remove(at("log"))), Ok(DiskOk::Done));
    assert_eq!(fixture.run(DiskRequest::Sync(at("log"))), Err(DiskError::NotFound));
}

/// Linux accepts writes to `/dev/null`, but rejects a sync of it.
#[test]
fn the_failure_of_an_early_sync_reaches_the_sync_request() {
    let mut fixture = Fixture::new();
    std::os::unix::fs::symlink("/dev/null", fixture.directory.path().join("log")).unwrap();
    let write = DiskRequest::Write { path: at("log"), offset: 0, data: vec!["x".into()], create: false };
    assert_eq!(fixture.run_with(write, DiskHint::SyncFollows), Ok(DiskOk::Done));
    fixture.disks.submit([(OpId(0), DiskRequest::Sync(at("log")), DiskHint::None)]);
    assert!(matches!(fixture.ended.try_recv(), Ok((OpId(0), Err(DiskError::Io(_))))));
}

/// `/dev/full` rejects `O_DIRECT`, and has no space for the buffered write that takes over.
#[test]
fn every_bulk_write_to_a_full_disk_fails_with_no_space() {
    let mut fixture = Fixture::new();
    std::os::unix::fs::symlink("/dev/full", fixture.directory.path().join("full")).unwrap();
    for mib in 0..6 {
        let data = vec![vec![1; 1 << 20].into()];
        let write = DiskRequest::Write { path: at("full"), offset: mib << 20, data, create: false };
        fixture.disks.submit([(OpId(mib), write, DiskHint::Uncached)]);
    }
    for _ in 0..6 {
        let (_, result) = fixture.ended.recv_timeout(Duration::from_secs(60)).expect("answered");
        assert_eq!(result, Err(DiskError::NoSpace));
    }
    assert_eq!(fixture.write("other", 0, &[b"x"], true), Ok(DiskOk::Done));
}

#[test]
fn concurrent_writes_to_one_file_all_complete() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.write("f", 0, &[], true), Ok(DiskOk::Done));
    for i in 0..200 {
        let data = vec![Bytes::from(vec![i as u8; 100])];
        let write = DiskRequest::Write { path: at("f"), offset: i * 100, data, create: false };
        fixture.disks.submit([(OpId(i), write, if i < 150 { DiskHint::Uncached } else { DiskHint::None })]);
    }
    for _ in 0..200 {
        let (_, result) = fixture.ended.recv_timeout(Duration::from_secs(10)).expect("answered");
        assert_eq!(result, Ok(DiskOk::Done));
    }
    fixture.next = 200;
    let contents = fixture.read("f", 0, 20_000);
    assert!(contents.iter().enumerate().all(|(i, byte)| usize::from(*byte) == i / 100));
}

#[test]
fn small_read_for_a_client_is_complete_whether_or_not_it_is_cached() {
    let mut fixture = Fixture::new();
    fixture.write("chunk", 0, &[b"0123456789"], true).unwrap();
    fixture.run(DiskRequest::Sync(at("chunk"))).unwrap();
    let file = std::fs::File::open(fixture.directory.path().join("chunk")).unwrap();
    for (is_evicted, length, expected) in [(false, 4, "2345"), (true, 4, "2345"), (false, 40, "23456789")] {
        if is_evicted {
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        let read = DiskRequest::Read { path: at("chunk"), offset: 2, length };
        let Ok(DiskOk::Data(payload)) = fixture.run_with(read, DiskHint::CacheIfRepeated) else { panic!() };
        assert!(payload.is_intact() && payload.offset == 2 && payload.bytes == expected);
    }
}
