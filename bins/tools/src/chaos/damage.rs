//! Disk faults: bit flips and full disks.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_core::log::{FileHeader, HEADER_BYTES, Scan};
use cairn_core::rng::Rng;

/// The file that fills a small file system, next to the volume on it.
const FILLER: &str = "filler";

/// Fills the file system mounted at `disk` completely.
pub(super) fn fill(disk: &Path) -> Result<()> {
    let mut filler = File::create(disk.join(FILLER))?;
    let zeros = vec![0; 1 << 20];
    loop {
        match filler.write_all(&zeros) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(error).context("filling a disk"),
        }
    }
}

/// Undoes [`fill`].
pub(super) fn free(disk: &Path) -> Result<()> {
    std::fs::remove_file(disk.join(FILLER)).context("freeing a disk")
}

/// Flips bits in the chunk files and sidecars of a volume. Returns a description of each flip, which is none
/// if there are no files.
pub(super) fn flip(volume: &Path, bits: u64, rng: &mut Rng) -> Result<Vec<String>> {
    let mut flipped = Vec::new();
    for _ in 0..bits {
        let mut files = files_below(&volume.join("chunks"));
        files.sort();
        let Some(file) = rng.pick(&files) else { break };
        let length = match std::fs::metadata(file) {
            Ok(metadata) => metadata.len(),
            // The chunkserver dropped it meanwhile.
            Err(_) => continue,
        };
        flipped.extend(flip_below(file, length, rng)?);
    }
    Ok(flipped)
}

/// Flips a bit in the journal of a stopped chunkserver, and returns a description. The corruption must be
/// detectable at the next start, so the last batch of records is spared: an increased length there would look
/// like a torn write (docs/internals/on-disk-format.md).
pub(super) fn flip_journal(volume: &Path, rng: &mut Rng) -> Result<Option<String>> {
    // Journal names have fixed-width numbers, so the greatest name is the newest, which recovery reads.
    let journals = std::fs::read_dir(volume)?.flatten().map(|entry| entry.path()).filter(|path| {
        path.extension().is_some_and(|extension| extension == "log")
            && path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("journal-"))
    });
    match journals.max() {
        Some(journal) => flip_below(&journal, durable_end(&std::fs::read(&journal)?), rng),
        None => Ok(None),
    }
}

/// Returns the length of the log prefix that a later batch declares durable.
fn durable_end(log: &[u8]) -> u64 {
    let Ok(header) = FileHeader::decode(log) else { return 0 };
    let mut scan = Scan::new(header.first_index);
    scan.feed(&log[HEADER_BYTES as usize..]);
    scan.finish().map_or(0, |end| end.durable_end)
}

/// Flips one bit within the first `length` bytes of a file.
fn flip_below(path: &Path, length: u64, rng: &mut Rng) -> Result<Option<String>> {
    if length == 0 {
        return Ok(None);
    }
    let offset = rng.below(length);
    let bit = rng.below(8);
    let flip = || {
        let file = File::options().read(true).write(true).open(path)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset)?;
        byte[0] ^= 1 << bit;
        file.write_all_at(&byte, offset)
    };
    match flip() {
        Ok(()) => Ok(Some(format!("bit {bit} of byte {offset} of {}", path.display()))),
        // The chunkserver dropped or truncated the file meanwhile.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("flipping a bit of {}", path.display())),
    }
}

/// Reads the current id of a volume (docs/internals/on-disk-format.md).
pub(super) fn volume_id(volume: &Path) -> Option<u64> {
    let identity = std::fs::read(volume.join(cairn_core::chunkserver::VOLUME_IDENTITY)).ok()?;
    Some(u64::from_le_bytes(identity.get(28..36)?.try_into().ok()?))
}

/// Reads the master id from `master-vote`, which exists only in a cluster with several masters.
pub(super) fn master_id(disk: &Path) -> Option<u64> {
    let vote = std::fs::read(disk.join("master-vote")).ok()?;
    Some(u64::from_le_bytes(vote.get(12..20)?.try_into().ok()?))
}

/// Lists files recursively, skipping any that disappear meanwhile.
pub(super) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() { files.extend(files_below(&path)) } else { files.push(path) }
    }
    files
}

#[cfg(test)]
mod tests {
    use cairn_core::log::{BatchWriter, LogKind};

    use super::*;

    /// Builds a journal of `batches` batches with one record each.
    fn journal(batches: u8) -> Vec<u8> {
        let header = FileHeader { kind: LogKind::Journal, owner: 1, first_index: 1 };
        let mut bytes = header.encode().to_vec();
        for batch in 0..batches {
            let end = bytes.len() as u64;
            let mut writer = BatchWriter::new(end, end, 1 + u64::from(batch));
            writer.push(5, &[batch; 20]);
            bytes.extend(writer.finish());
        }
        bytes
    }

    #[test]
    fn journal_bit_flip_is_never_mistaken_for_a_torn_write() {
        let volume = tempfile::tempdir().unwrap();
        let path = volume.path().join("journal-00000000000000000002.log");
        assert!(flip_journal(volume.path(), &mut Rng::new(1)).unwrap().is_none());
        std::fs::write(volume.path().join("journal-00000000000000000001.log"), journal(9)).unwrap();
        for seed in 0..300 {
            std::fs::write(&path, journal(3)).unwrap();
            let flipped = flip_journal(volume.path(), &mut Rng::new(seed)).unwrap().unwrap();
            assert!(flipped.contains("journal-00000000000000000002"), "{flipped}");
            assert_eq!(durable_end(&std::fs::read(&path).unwrap()), 0, "{flipped}");
        }
    }

    #[test]
    fn flip_changes_exactly_one_bit_of_a_chunk_file() {
        let volume = tempfile::tempdir().unwrap();
        let file = volume.path().join("chunks/07/chunk-x");
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, [0; 100]).unwrap();
        std::fs::write(volume.path().join("journal"), [0; 100]).unwrap();
        flip(volume.path(), 1, &mut Rng::new(1)).unwrap();
        let ones: u32 = std::fs::read(&file).unwrap().iter().map(|byte| byte.count_ones()).sum();
        assert_eq!(ones, 1);
        assert_eq!(files_below(volume.path()).len(), 2);
        flip(Path::new("/nonexistent"), 3, &mut Rng::new(1)).unwrap();
    }
}
