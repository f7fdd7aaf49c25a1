//! The input of `put`. Yields the complete contents that a source had when it was opened, or an error, so
//! that a partial file is never stored as complete.

use std::fs::Metadata;
use std::io::{Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
use cairn_common::exit::{Exit, usage};
use cairn_common::streams::stdin_closed;
use cairn_common::text::display_path;
use crc32fast::Hasher;
use rustix::fs::OFlags;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};

use super::local::local_error;

/// Read size, in bytes.
const BLOCK_BYTES: u64 = 1024 * 1024;
/// How many times to retry the first read of a file that keeps changing.
const FIRST_READ_ATTEMPTS: u32 = 10;

/// A local file, device or pipe that is read from its beginning to its end.
#[derive(Debug)]
pub(crate) struct Source {
    file: File,
    name: String,
    /// Length and modification time at open, for a regular file.
    initial: Option<Version>,
    /// The first piece, read while the file was unchanged.
    first_block: Option<Bytes>,

    start_offset: u64,
    offset: u64,
    /// Checksum of the bytes read so far.
    hasher: Hasher,
    grew: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    length: u64,
    modified: Option<SystemTime>,
}

impl Version {
    fn of(metadata: &Metadata) -> Version {
        Version { length: metadata.len(), modified: metadata.modified().ok() }
    }
}

impl Source {
    /// Opens a path that the user named, following symbolic links. Waits for the writer of a named pipe.
    pub(crate) async fn open_operand(path: &Path) -> Result<(Source, Metadata)> {
        Source::open(path, OFlags::empty()).await
    }

    /// Opens a file found in a directory. Does not follow a symbolic link that has replaced it since.
    pub(crate) async fn open_in_tree(path: &Path) -> Result<(Source, Metadata)> {
        let (source, metadata) = Source::open(path, OFlags::NOFOLLOW).await?;
        if !metadata.is_file() {
            return Err(Exit::Failed.because(format!("{}: is no longer a regular file", display_path(path))));
        }
        Ok((source, metadata))
    }

    async fn open(path: &Path, flags: OFlags) -> Result<(Source, Metadata)> {
        let io_error = |error| local_error(path, &error);
        let mut options = std::fs::File::options();
        options.read(true).custom_flags(flags.bits().cast_signed());
        let file = tokio::fs::OpenOptions::from(options).open(path).await.map_err(io_error)?;
        let metadata = file.metadata().await.map_err(io_error)?;
        let mut source = Source::new(file, display_path(path), &metadata, 0);
        source.read_first_block().await?;
        Ok((source, metadata))
    }

    /// Opens standard input at its current position.
    pub(crate) async fn standard_input() -> Result<Source> {
        if stdin_closed() {
            return Err(usage("standard input is closed"));
        }
        let io_error = |error: std::io::Error| usage(format!("standard input: {error}"));
        let mut file = std::fs::File::from(std::io::stdin().as_fd().try_clone_to_owned().map_err(io_error)?);
        let metadata = file.metadata().map_err(io_error)?;
        let start_offset = if metadata.is_file() { file.stream_position().map_err(io_error)? } else { 0 };
        let mut source = Source::new(File::from_std(file), "standard input".into(), &metadata, start_offset);
        source.read_first_block().await?;
        Ok(source)
    }

    fn new(file: File, name: String, metadata: &Metadata, start_offset: u64) -> Source {
        let initial = metadata.is_file().then(|| Version::of(metadata));
        Source {
            file,
            name,
            initial,
            first_block: None,
            start_offset,
            offset: start_offset,
            hasher: Hasher::new(),
            grew: false,
        }
    }

    /// Reads the first piece of a regular file immediately, so that later changes cannot affect a small file.
    async fn read_first_block(&mut self) -> Result<()> {
        for _ in 0..FIRST_READ_ATTEMPTS {
            if self.initial.is_none_or(|initial| initial.length <= self.start_offset) {
                break;
            }
            let first_block = self.read().await?;
            let current = self.current_version().await?;
            if self.initial.replace(current) == Some(current) {
                self.first_block = Some(first_block);
                break;
            }
            self.seek(self.start_offset).await?;
        }
        Ok(())
    }

    /// Returns the number of bytes to read, if it is known.
    pub(crate) fn length(&self) -> Option<u64> {
        self.initial
            .map(|initial| initial.length.saturating_sub(self.start_offset))
            .filter(|length| *length > 0)
    }

    /// Returns whether a regular file grew during the read. The added bytes are not read.
    pub(crate) fn grew(&self) -> bool {
        self.grew
    }

    /// Returns the next piece, which is empty at the end. Fails if the file was changed other than by
    /// appending.
    pub(crate) async fn next(&mut self) -> Result<Bytes> {
        if let Some(first_block) = self.first_block.take() {
            return Ok(self.consume(first_block));
        }
        let Some(initial) = self.initial else { return self.read().await };
        if initial.length > 0 && self.offset >= initial.length {
            return Ok(Bytes::new());
        }
        let block = self.read().await?;
        let current = self.current_version().await?;
        if initial.length == 0 {
            // Files in /proc have contents but a length of 0. If the length has changed, this is a real file
            // that was empty.
            self.grew = current.length > 0;
            return Ok(if self.grew { Bytes::new() } else { block });
        }
        let block = self.consume(block);
        // Files in /sys may be shorter than their reported length.
        let is_at_end = block.is_empty() || self.offset >= initial.length;
        if current.length < initial.length
            || (is_at_end && current != initial && !self.prefix_is_unchanged().await?)
        {
            let text = format!("{}: was changed while it was read; it was not stored", self.name);
            return Err(Exit::Failed.because(text));
        }
        self.grew = current.length > initial.length;
        Ok(block)
    }

    fn consume(&mut self, block: Bytes) -> Bytes {
        self.offset += block.len() as u64;
        self.hasher.update(&block);
        block
    }

    /// Returns whether the file still starts with the bytes that were read, which means that it was only
    /// appended to or touched.
    async fn prefix_is_unchanged(&mut self) -> Result<bool> {
        let end = self.offset;
        let expected_crc = std::mem::take(&mut self.hasher).finalize();
        self.seek(self.start_offset).await?;
        self.offset = self.start_offset;
        while self.offset < end {
            let block = self.read().await?;
            if block.is_empty() {
                return Ok(false);
            }
            self.consume(block);
        }
        Ok(self.offset == end && std::mem::take(&mut self.hasher).finalize() == expected_crc)
    }

    async fn current_version(&self) -> Result<Version> {
        let metadata = self.file.metadata().await.with_context(|| format!("reading {}", self.name))?;
        Ok(Version::of(&metadata))
    }

    async fn seek(&mut self, to: u64) -> Result<()> {
        let result = self.file.seek(SeekFrom::Start(to)).await;
        result.map(drop).with_context(|| format!("reading {}", self.name))
    }

    async fn read(&mut self) -> Result<Bytes> {
        let max = match self.initial {
            Some(initial) if initial.length > 0 => {
                BLOCK_BYTES.min(initial.length.saturating_sub(self.offset))
            }
            _ => BLOCK_BYTES,
        };
        let mut block = BytesMut::with_capacity(max as usize);
        while (block.len() as u64) < max {
            let remaining = max - block.len() as u64;
            let read = (&mut self.file).take(remaining).read_buf(&mut block).await;
            if read.with_context(|| format!("reading {}", self.name))? == 0 {
                break;
            }
        }
        Ok(block.freeze())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    async fn read_to_end(mut source: Source) -> Result<(usize, bool)> {
        let mut length = 0;
        loop {
            match source.next().await?.len() {
                0 => return Ok((length, source.grew())),
                block_length => length += block_length,
            }
        }
    }

    /// Returns a file of two and a half pieces, and a source that has read the first.
    async fn partly_read() -> (tempfile::NamedTempFile, Source) {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&vec![3; BLOCK_BYTES as usize * 5 / 2]).unwrap();
        // Use an old time, so that a change is detected despite coarse file system timestamps.
        file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let (mut source, _) = Source::open_operand(file.path()).await.unwrap();
        assert_eq!(source.next().await.unwrap().len() as u64, BLOCK_BYTES);
        (file, source)
    }

    #[tokio::test]
    async fn a_file_is_read_to_its_end() {
        let (_file, source) = partly_read().await;
        assert_eq!(read_to_end(source).await.unwrap(), (BLOCK_BYTES as usize * 3 / 2, false));
    }

    #[tokio::test]
    async fn small_file_is_read_completely_at_open() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"all of it").unwrap();
        let (mut source, _) = Source::open_operand(file.path()).await.unwrap();
        file.as_file().set_len(3).unwrap();
        assert_eq!(source.next().await.unwrap(), "all of it");
        assert!(source.next().await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn bytes_appended_during_the_read_are_omitted() {
        let (file, source) = partly_read().await;
        file.as_file().set_modified(SystemTime::now()).unwrap();
        assert_eq!(read_to_end(source).await.unwrap(), (BLOCK_BYTES as usize * 3 / 2, false));
        let (mut file, source) = partly_read().await;
        file.write_all(b"another line").unwrap();
        assert_eq!(read_to_end(source).await.unwrap(), (BLOCK_BYTES as usize * 3 / 2, true));
        // The file may start empty, as a new log does.
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let (source, _) = Source::open_operand(file.path()).await.unwrap();
        file.write_all(b"the first line").unwrap();
        assert_eq!(read_to_end(source).await.unwrap(), (0, true));
    }

    #[tokio::test]
    async fn file_changed_during_the_read_is_an_error() {
        let truncated: fn(&File) = |file| file.set_len(20).unwrap();
        let overwritten: fn(&File) = |file| {
            use std::os::unix::fs::FileExt;
            file.write_all_at(b"other bytes", 0).unwrap();
        };
        let recreated: fn(&File) = |file| {
            file.set_len(0).unwrap();
            file.set_len(BLOCK_BYTES * 5 / 2).unwrap();
        };
        let recreated_longer: fn(&File) = |file| {
            file.set_len(0).unwrap();
            file.set_len(BLOCK_BYTES * 4).unwrap();
        };
        for change in [truncated, overwritten, recreated, recreated_longer] {
            let (file, source) = partly_read().await;
            change(file.as_file());
            let error = read_to_end(source).await.unwrap_err();
            assert!(error.to_string().contains("was changed while it was read"), "{error}");
        }
    }

    #[tokio::test]
    async fn proc_and_sys_files_are_read_despite_wrong_length() {
        let (source, metadata) = Source::open_operand(Path::new("/proc/self/status")).await.unwrap();
        assert_eq!(metadata.len(), 0);
        assert!(read_to_end(source).await.unwrap().0 > 100);
        // This file reports a length of 4096.
        let path = Path::new("/sys/kernel/mm/transparent_hugepage/enabled");
        if let Ok(content) = std::fs::read(path) {
            assert_eq!(
                read_to_end(Source::open_operand(path).await.unwrap().0).await.unwrap(),
                (content.len(), false)
            );
        }
    }
}
