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
use cairn_common::text::shown;
use crc32fast::Hasher;
use rustix::fs::OFlags;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};

/// Read size, in bytes.
const PIECE: u64 = 1024 * 1024;
/// How many times to retry the first read of a file that keeps changing.
const ATTEMPTS: u32 = 10;

/// A local file, device or pipe that is read from its beginning to its end.
#[derive(Debug)]
pub(crate) struct Source {
    file: File,
    name: String,
    /// Length and modification time at open, for a regular file.
    begin: Option<State>,
    /// The first piece, read while the file was unchanged.
    first: Option<Bytes>,
    /// The start offset; `at` is the current offset.
    from: u64,
    at: u64,
    /// Checksum of the bytes read so far.
    sum: Hasher,
    grew: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    length: u64,
    modified: Option<SystemTime>,
}

impl State {
    fn of(metadata: &Metadata) -> State {
        State { length: metadata.len(), modified: metadata.modified().ok() }
    }
}

/// Builds a usage error for a local path.
pub(crate) fn local_error(path: &Path, error: &std::io::Error) -> anyhow::Error {
    usage(format!("{}: {error}", shown(path)))
}

impl Source {
    /// Opens a path that the user named, following symbolic links. Waits for the writer of a named pipe.
    pub(crate) async fn named(path: &Path) -> Result<(Source, Metadata)> {
        Source::open(path, OFlags::empty()).await
    }

    /// Opens a file found in a directory. Does not follow a symbolic link that has replaced it since.
    pub(crate) async fn found(path: &Path) -> Result<(Source, Metadata)> {
        let (source, metadata) = Source::open(path, OFlags::NOFOLLOW).await?;
        if !metadata.is_file() {
            return Err(Exit::Failed.because(format!("{}: is no longer a regular file", shown(path))));
        }
        Ok((source, metadata))
    }

    async fn open(path: &Path, flags: OFlags) -> Result<(Source, Metadata)> {
        let fault = |error| local_error(path, &error);
        let mut options = std::fs::File::options();
        options.read(true).custom_flags(flags.bits().cast_signed());
        let file = tokio::fs::OpenOptions::from(options).open(path).await.map_err(fault)?;
        let metadata = file.metadata().await.map_err(fault)?;
        let mut source = Source::new(file, shown(path), &metadata, 0);
        source.begin().await?;
        Ok((source, metadata))
    }

    /// Opens standard input at its current position.
    pub(crate) async fn standard_input() -> Result<Source> {
        if stdin_closed() {
            return Err(usage("standard input is closed"));
        }
        let fault = |error: std::io::Error| usage(format!("standard input: {error}"));
        let mut file = std::fs::File::from(std::io::stdin().as_fd().try_clone_to_owned().map_err(fault)?);
        let metadata = file.metadata().map_err(fault)?;
        let from = if metadata.is_file() { file.stream_position().map_err(fault)? } else { 0 };
        let mut source = Source::new(File::from_std(file), "standard input".into(), &metadata, from);
        source.begin().await?;
        Ok(source)
    }

    fn new(file: File, name: String, metadata: &Metadata, from: u64) -> Source {
        let begin = metadata.is_file().then(|| State::of(metadata));
        Source { file, name, begin, first: None, from, at: from, sum: Hasher::new(), grew: false }
    }

    /// Reads the first piece of a regular file immediately, so that later changes cannot affect a small file.
    async fn begin(&mut self) -> Result<()> {
        for _ in 0..ATTEMPTS {
            if self.begin.is_none_or(|begin| begin.length <= self.from) {
                break;
            }
            let first = self.read().await?;
            let state = self.state().await?;
            if self.begin.replace(state) == Some(state) {
                self.first = Some(first);
                break;
            }
            self.seek(self.from).await?;
        }
        Ok(())
    }

    /// Returns the number of bytes to read, if it is known.
    pub(crate) fn length(&self) -> Option<u64> {
        self.begin.map(|begin| begin.length.saturating_sub(self.from)).filter(|length| *length > 0)
    }

    /// Returns whether a regular file grew during the read. The added bytes are not read.
    pub(crate) fn grew(&self) -> bool {
        self.grew
    }

    /// Returns the next piece, which is empty at the end. Fails if the file was changed other than by
    /// appending.
    pub(crate) async fn next(&mut self) -> Result<Bytes> {
        if let Some(first) = self.first.take() {
            return Ok(self.took(first));
        }
        let Some(begin) = self.begin else { return self.read().await };
        if begin.length > 0 && self.at >= begin.length {
            return Ok(Bytes::new());
        }
        let piece = self.read().await?;
        let now = self.state().await?;
        if begin.length == 0 {
            // Files in /proc have contents but a length of 0. If the length has changed, this is a real file
            // that was empty.
            self.grew = now.length > 0;
            return Ok(if self.grew { Bytes::new() } else { piece });
        }
        let piece = self.took(piece);
        // Files in /sys may be shorter than their reported length.
        let ended = piece.is_empty() || self.at >= begin.length;
        if now.length < begin.length || (ended && now != begin && !self.prefix_is_unchanged().await?) {
            let text = format!("{}: was changed while it was read; it was not stored", self.name);
            return Err(Exit::Failed.because(text));
        }
        self.grew = now.length > begin.length;
        Ok(piece)
    }

    fn took(&mut self, piece: Bytes) -> Bytes {
        self.at += piece.len() as u64;
        self.sum.update(&piece);
        piece
    }

    /// Returns whether the file still starts with the bytes that were read, which means that it was only
    /// appended to or touched.
    async fn prefix_is_unchanged(&mut self) -> Result<bool> {
        let (end, sum) = (self.at, std::mem::take(&mut self.sum).finalize());
        self.seek(self.from).await?;
        self.at = self.from;
        while self.at < end {
            let piece = self.read().await?;
            if piece.is_empty() {
                return Ok(false);
            }
            self.took(piece);
        }
        Ok(self.at == end && std::mem::take(&mut self.sum).finalize() == sum)
    }

    async fn state(&self) -> Result<State> {
        let metadata = self.file.metadata().await.with_context(|| format!("reading {}", self.name))?;
        Ok(State::of(&metadata))
    }

    async fn seek(&mut self, to: u64) -> Result<()> {
        let sought = self.file.seek(SeekFrom::Start(to)).await;
        sought.map(drop).with_context(|| format!("reading {}", self.name))
    }

    async fn read(&mut self) -> Result<Bytes> {
        let max = match self.begin {
            Some(begin) if begin.length > 0 => PIECE.min(begin.length.saturating_sub(self.at)),
            _ => PIECE,
        };
        let mut piece = BytesMut::with_capacity(max as usize);
        while (piece.len() as u64) < max {
            let left = max - piece.len() as u64;
            let read = (&mut self.file).take(left).read_buf(&mut piece).await;
            if read.with_context(|| format!("reading {}", self.name))? == 0 {
                break;
            }
        }
        Ok(piece.freeze())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    async fn all(mut source: Source) -> Result<(usize, bool)> {
        let mut length = 0;
        loop {
            match source.next().await?.len() {
                0 => return Ok((length, source.grew())),
                more => length += more,
            }
        }
    }

    /// Returns a file of two and a half pieces, and a source that has read the first.
    async fn begun() -> (tempfile::NamedTempFile, Source) {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&vec![3; PIECE as usize * 5 / 2]).unwrap();
        // Use an old time, so that a change is detected despite coarse file system timestamps.
        file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let (mut source, _) = Source::named(file.path()).await.unwrap();
        assert_eq!(source.next().await.unwrap().len() as u64, PIECE);
        (file, source)
    }

    #[tokio::test]
    async fn a_file_is_read_to_its_end() {
        let (_file, source) = begun().await;
        assert_eq!(all(source).await.unwrap(), (PIECE as usize * 3 / 2, false));
    }

    #[tokio::test]
    async fn small_file_is_read_completely_at_open() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"all of it").unwrap();
        let (mut source, _) = Source::named(file.path()).await.unwrap();
        file.as_file().set_len(3).unwrap();
        assert_eq!(source.next().await.unwrap(), "all of it");
        assert!(source.next().await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn bytes_appended_during_the_read_are_omitted() {
        let (file, source) = begun().await;
        file.as_file().set_modified(SystemTime::now()).unwrap();
        assert_eq!(all(source).await.unwrap(), (PIECE as usize * 3 / 2, false));
        let (mut file, source) = begun().await;
        file.write_all(b"another line").unwrap();
        assert_eq!(all(source).await.unwrap(), (PIECE as usize * 3 / 2, true));
        // The file may start empty, as a new log does.
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let (source, _) = Source::named(file.path()).await.unwrap();
        file.write_all(b"the first line").unwrap();
        assert_eq!(all(source).await.unwrap(), (0, true));
    }

    #[tokio::test]
    async fn file_changed_during_the_read_is_an_error() {
        let cut: fn(&File) = |file| file.set_len(20).unwrap();
        let overwritten: fn(&File) = |file| {
            use std::os::unix::fs::FileExt;
            file.write_all_at(b"other bytes", 0).unwrap();
        };
        let made_anew: fn(&File) = |file| {
            file.set_len(0).unwrap();
            file.set_len(PIECE * 5 / 2).unwrap();
        };
        let made_longer: fn(&File) = |file| {
            file.set_len(0).unwrap();
            file.set_len(PIECE * 4).unwrap();
        };
        for change in [cut, overwritten, made_anew, made_longer] {
            let (file, source) = begun().await;
            change(file.as_file());
            let error = all(source).await.unwrap_err();
            assert!(error.to_string().contains("was changed while it was read"), "{error}");
        }
    }

    #[tokio::test]
    async fn proc_and_sys_files_are_read_despite_wrong_length() {
        let (source, metadata) = Source::named(Path::new("/proc/self/status")).await.unwrap();
        assert_eq!(metadata.len(), 0);
        assert!(all(source).await.unwrap().0 > 100);
        // This file reports a length of 4096.
        let path = Path::new("/sys/kernel/mm/transparent_hugepage/enabled");
        if let Ok(content) = std::fs::read(path) {
            assert_eq!(all(Source::named(path).await.unwrap().0).await.unwrap(), (content.len(), false));
        }
    }
}
