//! Prefetches the small files of a directory while programs read its files one after another.
//!
//! One request locates a batch of files, and those that are adjacent in a pack arrive with one read. The
//! cache is keyed by content id and length, which identify bytes for good, and `open` gets both from the
//! master. Prefetching therefore cannot make a read stale.
//!
//! Guessing wrong costs little. A file leaves the cache when it is read or when it expires, never to make
//! room, so random access to a large data set fills the cache once and then stops prefetching until the files
//! expire. Requests are rationed in the same way.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::{Buf, Bytes};
use core::ops::{DerefMut, Range};

use crate::ContentVersion;
use crate::calls::unexpected;
use cairn_core_client::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, SmallFiles};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// No batch starts while this much is unread. The batches in flight may add as much again.
const MAX_UNREAD_BYTES: u64 = 32 << 20;
const MAX_BATCHES_IN_FLIGHT: Limit<usize> = Limit::new("prefetch.batches_in_flight", 8, 1);
/// The maximum number of files remembered, including those that were read.
const MAX_FILES: Limit<usize> = Limit::new("prefetch.files", 32_768, 1);
/// How long a file or a directory is remembered.
const TTL: Span = Span::from_ms(30_000);

/// Prefetching begins with the third file in a row, with at most `STREAK_GAP` between two of them.
const MIN_STREAK: Limit<u32> = Limit::new("prefetch.min_streak", 3, 1);
const STREAK_GAP: Span = Span::from_ms(5_000);

/// Credit is counted in requests saved: each file that is read from the cache earns one, and so does each
/// `CREDIT_INTERVAL`.
const MAX_CREDIT: u64 = 1_024;
const BATCH_COST: u64 = 2;
const CREDIT_INTERVAL: Span = Span::from_ms(250);
const MAX_DIRECTORIES: Limit<usize> = Limit::new("prefetch.directories", 1_024, 1);

/// How long to wait before asking a master again that does not know the request.
const UNSUPPORTED_TTL: Span = Span::from_ms(60_000);

/// A read of a small file that the cache does not have.
#[derive(Clone, Copy, Debug)]
pub struct Miss<'a> {
    /// The inode number of the file's directory.
    pub directory: u64,
    /// The directory's number of entries, as last seen.
    pub entries: u64,
    /// The file's name.
    pub name: &'a str,
}

/// What to do about a [`Miss`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prefetch {
    /// Read only this file.
    Nothing,
    /// A batch in flight may bring the file.
    Wait,
    /// Run [`Batch::fetch`].
    Start {
        /// The name after which the batch begins. With `None` it includes the file that is being read.
        after: Option<String>,
    },
}

#[derive(Debug)]
struct UnreadFile {
    /// Only the master knows whether other users may read it.
    reader: Arc<Identity>,
    data: Bytes,
}

/// The prefetched files of a mount, and the decision when to fetch more.
#[derive(Debug, Default)]
pub struct Prefetcher {
    /// By content id. A file that was read stays as `None`, because the kernel has it and no batch should
    /// fetch it again.
    files: BTreeMap<FileId, Option<UnreadFile>>,
    /// The keys of `files`, oldest first.
    arrivals: VecDeque<(Time, FileId)>,
    unread_bytes: u64,
    /// The name after which each directory's batch begins.
    in_flight: BTreeMap<u64, Option<String>>,
    /// The directories that were fetched from their first entry, oldest first.
    fetched_directories: VecDeque<(Time, u64)>,
    consecutive_misses: u32,
    last_miss: Time,
    spent_credit: u64,
    /// The time up to which credit has been earned.
    credited_until: Time,
    paused_until: Time,
}

impl Prefetcher {
    /// Returns whether files of this length are prefetched.
    pub fn is_small(length: u64) -> bool {
        (1..=SmallFiles::MAX_FILE_BYTES).contains(&length)
    }

    /// Returns a range of the file with this content id and length, if it was prefetched for `reader`.
    /// Reading its end removes it.
    pub fn read(
        &mut self,
        now: Time,
        reader: &Identity,
        version: ContentVersion,
        range: Range<u64>,
    ) -> Option<Bytes> {
        let (content, length) = version;
        self.expire(now);
        let slot = self.files.get_mut(&content)?;
        let file =
            slot.as_ref().filter(|file| file.data.len() as u64 == length && *file.reader == *reader)?;
        reached!("mount.prefetched_data_served");
        let end = range.end.min(length);
        let bytes = file.data.slice(range.start.min(end) as usize..end as usize);
        if end == length {
            *slot = None;
            self.unread_bytes -= length;
            self.spent_credit = self.spent_credit.saturating_sub(1);
        }
        Some(bytes)
    }

    /// Decides whether to prefetch the neighbours of a file.
    pub fn on_miss(&mut self, now: Time, miss: Miss<'_>) -> Prefetch {
        let Miss { directory, entries, name } = miss;
        self.expire(now);
        let earlier_misses = if now < self.last_miss + STREAK_GAP { self.consecutive_misses } else { 0 };
        self.consecutive_misses = earlier_misses.saturating_add(1);
        self.last_miss = now;
        if let Some(after) = self.in_flight.get(&directory) {
            return if after.as_deref() < Some(name) { Prefetch::Wait } else { Prefetch::Nothing };
        }
        let earned_credit = now.since(self.credited_until).0 / CREDIT_INTERVAL.0;
        self.spent_credit = self.spent_credit.saturating_sub(earned_credit);
        self.credited_until = self.credited_until + Span(earned_credit * CREDIT_INTERVAL.0);
        if self.consecutive_misses < MIN_STREAK.get()
            || now < self.paused_until
            || self.spent_credit + BATCH_COST > MAX_CREDIT
            || self.unread_bytes >= MAX_UNREAD_BYTES
            || self.in_flight.len() >= MAX_BATCHES_IN_FLIGHT.get()
        {
            return Prefetch::Nothing;
        }
        self.spent_credit += BATCH_COST;
        // A directory that fits into one batch is fetched whole, which serves any order of reading.
        let fetches_whole_directory = entries <= u64::from(SmallFiles::MAX_ENTRIES)
            && !self.fetched_directories.iter().any(|(_, other)| *other == directory);
        if fetches_whole_directory {
            self.fetched_directories.push_back((now, directory));
        }
        let after = (!fetches_whole_directory).then(|| String::from(name));
        self.in_flight.insert(directory, after.clone());
        Prefetch::Start { after }
    }

    /// Records that a file is being read without the cache.
    pub fn bypassed(&mut self, now: Time, content: FileId) {
        self.insert(now, content, None);
    }

    /// Returns whether any prefetched file is waiting to be read.
    pub fn has_unread(&self) -> bool {
        self.unread_bytes > 0
    }

    /// Returns whether a batch of this directory is in flight.
    pub fn is_fetching(&self, directory: u64) -> bool {
        self.in_flight.contains_key(&directory)
    }

    /// Drops the files of a batch that are cached or were just read.
    pub fn select(&self, located: SmallFiles) -> SmallFiles {
        located.retain(|content| !self.files.contains_key(&content))
    }

    /// Ends a directory's batch, which was fetched for `reader`.
    pub fn finish(
        &mut self,
        now: Time,
        directory: u64,
        reader: Identity,
        fetched: Result<Vec<(FileId, Bytes)>, ClientError>,
    ) {
        self.in_flight.remove(&directory);
        if matches!(fetched, Err(ClientError::Master(MasterError::Protocol(_)))) {
            self.paused_until = now + UNSUPPORTED_TTL;
        }
        let reader = Arc::new(reader);
        for (content, data) in fetched.unwrap_or_default() {
            self.insert(now, content, Some(UnreadFile { reader: reader.clone(), data }));
        }
    }

    fn insert(&mut self, now: Time, content: FileId, file: Option<UnreadFile>) {
        if !self.files.contains_key(&content) {
            self.unread_bytes += file.as_ref().map_or(0, |file| file.data.len() as u64);
            self.files.insert(content, file);
            self.arrivals.push_back((now, content));
            self.expire(now);
        }
    }

    /// Frees what is too old. An idle mount calls this from time to time.
    pub fn expire(&mut self, now: Time) {
        while let Some(&(since, content)) = self.arrivals.front()
            && (now >= since + TTL || self.arrivals.len() > MAX_FILES.get())
        {
            self.arrivals.pop_front();
            self.unread_bytes -=
                self.files.remove(&content).flatten().map_or(0, |file| file.data.len() as u64);
        }
        while let Some(&(since, _)) = self.fetched_directories.front()
            && (now >= since + TTL || self.fetched_directories.len() > MAX_DIRECTORIES.get())
        {
            self.fetched_directories.pop_front();
        }
    }
}

/// The small files of a directory that are to be prefetched.
#[derive(Debug)]
pub struct Batch {
    /// The directory's inode number.
    pub directory: u64,
    /// The path by which to refer to it.
    pub path: String,
    /// The name after which the batch begins.
    pub after: Option<String>,
    /// The user for whom the files are fetched.
    pub reader: Identity,
}

impl Batch {
    /// Fetches the files through a client that acts as the reader. `prefetcher` locks the cache.
    pub async fn fetch<P: DerefMut<Target = Prefetcher>>(
        self,
        client: &impl Caller,
        prefetcher: impl Fn() -> P,
        now: impl Fn() -> Time,
    ) {
        let fetching = async {
            let located = locate_batch(client, self.path, self.after).await?;
            let selected = prefetcher().select(located);
            read_batch(client, selected).await
        };
        let fetched = fetching.await;
        prefetcher().finish(now(), self.directory, self.reader, fetched);
    }
}

/// Locates the small files of the directory at `path` that follow the name `after`.
pub(crate) async fn locate_batch(
    client: &impl Caller,
    path: String,
    after: Option<String>,
) -> Result<SmallFiles, ClientError> {
    match client.call(ClientRequest::Master(MasterRequest::LocateSmallFiles { path, after })).await? {
        ClientResponse::Master(MasterReply::SmallFiles(located)) => Ok(located),
        _ => Err(unexpected()),
    }
}

/// Reads the files that [`Prefetcher::select`] returned.
pub(crate) async fn read_batch(
    client: &impl Caller,
    selected: SmallFiles,
) -> Result<Vec<(FileId, Bytes)>, ClientError> {
    let SmallFiles { files, plan } = selected;
    let ClientResponse::Data(parts) = client.call(ClientRequest::Fetch(plan)).await? else {
        return Err(unexpected());
    };
    let mut parts = VecDeque::from(parts);
    let mut read = Vec::new();
    for file in files {
        // Each file gets a copy, because a slice would keep the whole batch in memory.
        let length = file.length as usize;
        let mut data = Vec::with_capacity(length);
        while data.len() < length {
            let Some(part) = parts.front_mut() else { return Err(unexpected()) };
            let count = part.len().min(length - data.len());
            data.extend_from_slice(&part[..count]);
            part.advance(count);
            parts.pop_front_if(|part| part.is_empty());
        }
        read.push((file.content, Bytes::from(data)));
    }
    Ok(read)
}

#[cfg(test)]
mod tests;
