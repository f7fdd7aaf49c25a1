//! Counts the requests and the bytes that reading a data set costs.

use alloc::format;
use alloc::vec;

use super::*;
use cairn_core_types::id::{Address, ChunkId, ChunkVersion, ServerId};
use cairn_core_types::message::{ExtentPlan, ReplicaPlace, SealedChunk};
use cairn_core_types::rng::Rng;

fn user(name: &str) -> Identity {
    Identity { user: name.into(), groups: Vec::new() }
}

/// Equal files in equal directories, stored one after the other. A program reads one file per millisecond.
#[derive(Default)]
struct DataSet {
    per_directory: u64,
    data: Bytes,
    prefetcher: Prefetcher,
    now: Time,
    batches: u64,
    reads: u64,
    misses: u64,
    fetched_bytes: u64,
}

impl DataSet {
    fn new(per_directory: u64, length: usize) -> DataSet {
        DataSet { per_directory, data: vec![7; length].into(), ..DataSet::default() }
    }

    fn extent(&self, file: u64) -> (FileId, ExtentPlan) {
        let length = self.data.len() as u64;
        let replica = ReplicaPlace {
            server: ServerId(1),
            address: Address::new("a:1"),
            rack: Default::default(),
            token: None,
            slow: false,
            medium: Default::default(),
        };
        let extent = ExtentPlan {
            index: 0,
            file_offset: 0,
            chunk_offset: file * length,
            length,
            chunk: SealedChunk { chunk: ChunkId(1), version: ChunkVersion(1), length: u64::MAX, crc: 0 },
            replicas: vec![replica],
            group: None,
            decode: None,
            corrupt: 0,
            is_hole: false,
        };
        (FileId(file), extent)
    }

    fn is_hit(&mut self, file: u64) -> bool {
        let version = (FileId(file), self.data.len() as u64);
        self.prefetcher.read(self.now, &user("ann"), version, 0..u64::MAX).is_some()
    }

    fn read(&mut self, file: u64) {
        self.now = self.now + Span::from_ms(1);
        if self.is_hit(file) {
            return;
        }
        let directory = file / self.per_directory;
        let entries = self.per_directory;
        let miss = Miss { directory, entries, name: &format!("{file:09}") };
        if let Prefetch::Start { after } = self.prefetcher.on_miss(self.now, miss) {
            let first = after.map_or(directory * entries, |_| file + 1);
            let count = (SmallFiles::MAX_BYTES / self.data.len() as u64).min(SmallFiles::MAX_ENTRIES.into());
            let page = (first..(directory + 1) * entries).take(count as usize);
            let selected =
                self.prefetcher.select(SmallFiles::from_extents(page.map(|file| self.extent(file))));
            self.batches += 1;
            self.reads += selected.plan.extents.len() as u64;
            self.fetched_bytes += selected.plan.length;
            let fetched = selected.files.iter().map(|file| (file.content, self.data.clone())).collect();
            self.prefetcher.finish(self.now, directory, user("ann"), Ok(fetched));
        }
        if !self.is_hit(file) {
            self.misses += 1;
            self.prefetcher.bypassed(self.now, FileId(file));
        }
        assert!(self.prefetcher.unread_bytes < MAX_UNREAD_BYTES + SmallFiles::MAX_BYTES);
        assert!(
            self.prefetcher.files.len() <= MAX_FILES.get()
                && self.prefetcher.fetched_directories.len() <= MAX_DIRECTORIES.get() + 1
        );
    }
}

#[test]
fn small_directories_cost_one_batch_each_in_any_order() {
    for step in [1, 997] {
        let mut data_set = DataSet::new(12, 8_000);
        (0..2_040).for_each(|index| data_set.read(index * step % 2_040));
        assert_eq!((data_set.batches, data_set.misses, data_set.fetched_bytes), (170, 2, 2_038 * 8_000));
        assert!(data_set.reads <= 172, "{}", data_set.reads);
        assert_eq!(data_set.prefetcher.unread_bytes, 0);
    }
}

#[test]
fn scan_of_a_large_directory_keeps_prefetching() {
    let mut data_set = DataSet::new(1_000_000, 10_000);
    (0..40_000).for_each(|file| data_set.read(file));
    assert_eq!((data_set.batches, data_set.reads, data_set.misses), (156, 156, 158));
}

#[test]
fn random_access_to_a_large_data_set_wastes_little() {
    for (per_directory, length) in [(1_300, 100_000), (10, 100)] {
        let mut data_set = DataSet::new(per_directory, length);
        let mut rng = Rng::new(1);
        (0..60_000).for_each(|_| data_set.read(rng.below(100_000_000)));
        // In one minute the cache fills twice and time earns 240 credits. A batch that brings the file being
        // read earns one back.
        assert!(
            data_set.fetched_bytes <= 2 * (MAX_UNREAD_BYTES + SmallFiles::MAX_BYTES),
            "{}",
            data_set.fetched_bytes
        );
        assert!(data_set.batches <= (MAX_CREDIT + 300) / (BATCH_COST - 1), "{}", data_set.batches);
    }
}

#[test]
fn only_the_same_version_is_served_and_only_to_the_same_user() {
    let mut cache = Prefetcher::default();
    let now = Time::ZERO;
    let file = FileId(5);
    let fetched = vec![(file, Bytes::from_static(b"abcde")), (FileId(6), Bytes::from_static(b"x"))];
    cache.finish(now, 1, user("ann"), Ok(fetched));
    assert_eq!(cache.read(now, &user("bob"), (file, 5), 0..9), None);
    assert_eq!(cache.read(now, &user("ann"), (file, 6), 0..9), None);
    assert_eq!(cache.read(now, &user("ann"), (file, 5), 1..3).unwrap(), "bc");
    assert_eq!(cache.read(now, &user("ann"), (file, 5), 3..12).unwrap(), "de");
    assert_eq!(cache.read(now, &user("ann"), (file, 5), 0..9), None);
    assert_eq!(cache.read(now + TTL, &user("ann"), (FileId(6), 1), 0..1), None);
    assert_eq!((cache.unread_bytes, cache.files.len()), (0, 0));
}

#[test]
fn old_master_is_asked_once_a_minute() {
    let mut cache = Prefetcher::default();
    let miss = Miss { directory: 1, entries: 9, name: "a" };
    let mut requests = 0;
    for second in 0..120 {
        let now = Time::ZERO + Span::from_ms(second * 1_000);
        if cache.on_miss(now, miss) != Prefetch::Nothing {
            assert_eq!(cache.on_miss(now, miss), Prefetch::Wait);
            requests += 1;
            cache.finish(now, 1, user("ann"), Err(unexpected()));
        }
    }
    assert_eq!(requests, 2);
}

#[test]
fn files_that_the_plan_does_not_cover_are_dropped() {
    let data_set = DataSet::new(9, 10);
    let mut located = SmallFiles::from_extents((1..5).map(|file| data_set.extent(file)));
    located.plan.extents[0].length = 35;
    let selected = located.retain(|file| file != FileId(2));
    let ranges: Vec<_> = selected
        .plan
        .extents
        .iter()
        .map(|extent| (extent.file_offset, extent.chunk_offset, extent.length))
        .collect();
    assert_eq!((ranges, selected.files.len()), (vec![(0, 10, 10), (10, 30, 10)], 2));
}
