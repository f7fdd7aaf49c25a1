use std::os::fd::AsRawFd;

use cairn_core::rng::Rng;

use super::*;

const MIB: usize = 1 << 20;

struct Fixture {
    direct: Direct,
    file: File,
    pool: Arc<Pool>,
    /// What the file must contain.
    model: Vec<u8>,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let file = File::create_new(directory.path().join("f")).unwrap();
        let direct = Direct::new(DataDir::unlocked(directory.path()));
        Fixture { direct, file, pool: Arc::default(), model: Vec::new(), directory }
    }

    /// Returns a bench if a direct write to the temporary directory bypasses the cache. It does not on tmpfs.
    fn with_direct_io() -> Option<Fixture> {
        let probe = Fixture::new();
        let direct = probe.direct.open("f", &probe.file, OFlags::WRONLY)?;
        direct.file.write_all_at(probe.pool.take(MIB).space(), 0).ok()?;
        (direct.block == ALIGNMENT && probe.cached(0..MIB) == 0).then(Fixture::new)
    }

    /// Writes pooled buffers of the given lengths, as they come from a connection.
    fn write(&mut self, offset: usize, lengths: &[usize]) -> io::Result<()> {
        let pattern: Vec<u8> = (0..251).map(|i: usize| (i * 7 + offset + self.model.len()) as u8).collect();
        let buffer = |length: &usize| {
            let mut buffer = self.pool.take(*length);
            buffer.space().chunks_mut(251).for_each(|part| part.copy_from_slice(&pattern[..part.len()]));
            buffer.freeze(())
        };
        let data: Vec<Bytes> = lengths.iter().map(buffer).collect();
        self.direct.write("f", &self.file, offset as u64, &data, &self.pool)?;
        let bytes = data.concat();
        self.model.resize(self.model.len().max(offset + bytes.len()), 0);
        self.model[offset..offset + bytes.len()].copy_from_slice(&bytes);
        Ok(())
    }

    /// Checks a read of 1 MiB against the model, and returns how much of it was direct.
    fn read(&self, offset: usize, hint: DiskHint) -> usize {
        let mut buffer = self.pool.take(MIB);
        let space = buffer.space();
        let direct = self.direct.read("f", &self.file, offset as u64, space, hint).unwrap();
        let rest = buffered::read(&self.file, (offset + direct) as u64, &mut space[direct..]).unwrap();
        let expected = &self.model[offset..self.model.len().min(offset + MIB)];
        assert!(space[..direct + rest] == *expected, "at {offset}");
        direct
    }

    fn cached(&self, range: Range<usize>) -> usize {
        let pages = residency::cached_pages(&self.file, range.start as u64, range.len()).unwrap();
        pages.into_iter().filter(|is_cached| *is_cached).count()
    }

    /// Compares the file with the model, in the cache and then on the disk.
    fn verify(&self) {
        let path = self.directory.path().join("f");
        assert!(std::fs::read(&path).unwrap() == self.model);
        self.file.sync_data().unwrap();
        rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        assert!(std::fs::read(&path).unwrap() == self.model);
    }
}

#[test]
fn only_the_partial_blocks_at_the_ends_of_a_write_are_cached() {
    let Some(mut fixture) = Fixture::with_direct_io() else { return };
    fixture.write(0, &[MIB, MIB]).unwrap();
    assert_eq!(fixture.cached(0..2 * MIB), 0);
    fixture.write(2 * MIB, &[100]).unwrap();
    fixture.write(2 * MIB + 100, &[MIB, 1, MIB]).unwrap();
    assert_eq!(fixture.cached(2 * MIB + ALIGNMENT..4 * MIB), 0);
    fixture.write(4 * MIB + 101, &[7]).unwrap();
    fixture.verify();
}

#[test]
fn preallocation_keeps_the_length_and_a_truncation_frees_it() {
    let Some(mut fixture) = Fixture::with_direct_io() else { return };
    let allocated_mib = |file: &File| file.metadata().unwrap().blocks() * 512 / MIB as u64;
    let allocated = [0, 1, 2, 3, 4].map(|n| {
        fixture.direct.preallocate(&fixture.file, (n * MIB) as u64, &[Bytes::from(vec![0; MIB])]);
        fixture.write(n * MIB, &[MIB]).unwrap();
        allocated_mib(&fixture.file)
    });
    fixture.verify();
    // Not every file system supports `fallocate`.
    assert!([[1, 4, 4, 4, 16], [1, 2, 3, 4, 5]].contains(&allocated), "{allocated:?}");
    fixture.file.set_len(5 * MIB as u64).unwrap();
    assert_eq!(allocated_mib(&fixture.file), 5);
}

#[test]
fn overwrites_and_small_writes_are_buffered() {
    let Some(mut fixture) = Fixture::with_direct_io() else { return };
    fixture.write(0, &[MIB]).unwrap();
    fixture.write(0, &[MIB]).unwrap();
    fixture.write(MIB, &[MIN_WRITE_BYTES - 1]).unwrap();
    assert!(fixture.cached(0..MIB) > 0 && fixture.cached(MIB..MIB + MIN_WRITE_BYTES) > 0);
    fixture.verify();
}

#[test]
fn random_writes_truncations_and_reads_match_a_model() {
    for seed in 0..6 {
        let mut fixture = Fixture::new();
        let mut rng = Rng::new(seed);
        fixture.direct.is_supported.fetch_and(seed > 0, Ordering::Relaxed);
        let mut below = |limit: usize| rng.u64() as usize % limit;
        for _ in 0..16 {
            let end = fixture.model.len();
            let lengths: Vec<usize> = (0..1 + below(3))
                .map(|_| [MIB, 1 + below(MIB), ALIGNMENT * (1 + below(100)), 1 + below(5_000)][below(4)])
                .collect();
            match below(8) {
                0 => {
                    fixture.model.truncate(below(end + 1));
                    fixture.file.set_len(fixture.model.len() as u64).unwrap();
                }
                1 => fixture.write(below(end + 1), &lengths).unwrap(),
                2 => fixture.write(end + below(10_000), &lengths).unwrap(),
                _ => fixture.write(end, &lengths).unwrap(),
            }
            fixture.read(below(fixture.model.len() + 1) / 65_536 * 65_536, DiskHint::Uncached);
        }
        fixture.verify();
    }
}

#[test]
fn the_second_read_for_a_client_fills_the_cache_and_a_scan_never_does() {
    let Some(mut fixture) = Fixture::with_direct_io() else { return };
    fixture.write(0, &[MIB]).unwrap();
    for hint in [DiskHint::Uncached, DiskHint::Uncached, DiskHint::CacheIfRepeated, DiskHint::Uncached] {
        assert_eq!((fixture.read(0, hint), fixture.cached(0..MIB)), (MIB, 0));
    }
    assert_eq!(fixture.read(0, DiskHint::CacheIfRepeated), 0);
    assert_eq!(fixture.read(0, DiskHint::Uncached), 0);
}

#[test]
fn a_direct_read_includes_unsynced_partial_blocks_and_stops_at_the_end() {
    let Some(mut fixture) = Fixture::with_direct_io() else { return };
    fixture.write(0, &[300_000]).unwrap();
    fixture.write(300_000, &[400_000]).unwrap();
    assert_eq!(fixture.read(0, DiskHint::Uncached), 700_000 / ALIGNMENT * ALIGNMENT);
}

#[test]
fn a_rejected_alignment_switches_the_volume_to_buffered_io() {
    let Some(mut fixture) = Fixture::with_direct_io() else { return };
    let direct = fixture.direct.open("f", &fixture.file, OFlags::WRONLY).unwrap();
    // Some file systems buffer a misaligned write themselves.
    let rejection = direct.file.write_at(b"x", 0).err().unwrap_or(Errno::INVAL.into());
    assert_eq!(fixture.direct.fall_back(rejection).unwrap(), 0);
    fixture.write(0, &[MIB]).unwrap();
    assert!(fixture.cached(0..MIB) > 0);
    fixture.verify();
}

#[test]
fn a_full_or_failing_disk_is_reported_and_is_no_reason_to_fall_back() {
    let fixture = Fixture::new();
    let before = fixture.direct.is_supported.load(Ordering::Relaxed);
    for errno in [Errno::NOSPC, Errno::DQUOT, Errno::IO] {
        let error = fixture.direct.fall_back(errno.into()).unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(errno));
    }
    assert_eq!(fixture.direct.is_supported.load(Ordering::Relaxed), before);
}

#[test]
fn a_write_goes_to_the_open_file_after_its_name_was_reused() {
    let mut fixture = Fixture::new();
    let path = fixture.directory.path().join("f");
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, b"").unwrap();
    fixture.write(0, &[MIB]).unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), b"");
    assert!(std::fs::read(format!("/proc/self/fd/{}", fixture.file.as_raw_fd())).unwrap() == fixture.model);
}
