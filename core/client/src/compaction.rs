//! Compaction and defragmentation. Compaction reads the live extents of a mostly dead chunk, appends them to
//! a pack and repoints the files, which leaves the old chunk unreferenced. Defragmentation rewrites runs of
//! small extents in the same way.
//!
//! Neither changes a file's bytes or its content id. A file that is modified or copied concurrently keeps its
//! reference to the old chunk, which a later pass compacts. The work runs in a client, so the data takes the
//! normal path with the normal checks.

mod background;
mod holes;
mod moves;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

pub use self::background::Compactor;
use self::moves::{ExtentCopy, commit_all, commit_moves, fetch, read_chunk};
use super::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ExtentPlan, FilePlan, LivePart, MasterReply, MasterRequest, PartPlace};

/// The maximum total size of the extents that are moved together, unless a single one is larger.
const MAX_BATCH_BYTES: Limit<u64> = Limit::new("compactor.batch_bytes", 32 << 20, 65_536);
/// The number of extents listed per request.
const PAGE_EXTENTS: Limit<u32> = Limit::new("compactor.page_extents", 1_000, 2);
/// A file that changes this many times between a stat and a locate is left for a later pass.
const MAX_LOCATE_ATTEMPTS: u32 = 20;

/// The result of a compaction or defragmentation pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// The number of extents moved.
    pub parts: u64,
    /// The total size of the moved extents, in bytes.
    pub bytes: u64,
    /// The number of extents skipped because they changed concurrently or could not be read.
    pub left: u64,
}

impl Cleaned {
    fn add(&mut self, other: Cleaned) {
        self.parts += other.parts;
        self.bytes += other.bytes;
        self.left += other.left;
    }
}

/// Moves all live data out of chunks that are at least `dead_percent` dead, and separates files of different
/// storage classes that share a chunk, until `max_bytes` have been moved. The master chooses the new packs,
/// and paces cold data by the speed of re-encoding. Requires root. With `keep`, the old chunks are retained
/// as long as deleted files are, because a backup of the master's directory may refer to them. Without it,
/// the chunks that earlier compactions have retained are freed too.
///
/// # Errors
/// Fails if the master rejects a request or is unreachable. Data that was already moved stays moved.
pub async fn clean<C: Caller>(
    caller: &C,
    dead_percent: u8,
    max_bytes: u64,
    keep: bool,
) -> Result<Cleaned, ClientError> {
    if !keep {
        match caller.call(ClientRequest::Master(MasterRequest::FreeRetained)).await {
            // Masters of earlier releases do not know the request.
            Ok(_) | Err(ClientError::Master(MasterError::Protocol(_))) => {}
            Err(error) => return Err(error),
        }
    }
    compact(caller, dead_percent, max_bytes, keep).await
}

async fn compact<C: Caller>(
    caller: &C,
    dead_percent: u8,
    max_bytes: u64,
    keep: bool,
) -> Result<Cleaned, ClientError> {
    let mut total = Cleaned::default();
    let mut after = None;
    // A chunk with an unmovable extent cannot be freed anyway, and must not delay the chunks after it.
    let mut stuck_chunks = BTreeSet::new();
    let mut total_at_round_start = total;
    // Do not stop in the middle of a stripe: a partly written one could not be encoded.
    let mut is_in_stripe = false;
    loop {
        let (parts, next) =
            list_extents(caller, MasterRequest::ListParts { after, limit: PAGE_EXTENTS.get(), dead_percent })
                .await?;
        let mut rest = &parts[..];
        while !rest.is_empty() && (total.bytes < max_bytes || is_in_stripe) {
            let budget = if is_in_stripe { u64::MAX } else { max_bytes - total.bytes };
            let mut bytes = 0;
            let fits = |part: &&LivePart| {
                bytes += u64::from(part.length);
                bytes <= MAX_BATCH_BYTES.get().min(budget)
            };
            let (batch, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
            rest = later;
            is_in_stripe = batch.last().is_some_and(|part| part.is_continued);
            let copies = read_batch(caller, batch, &mut stuck_chunks).await?;
            total.left += (batch.len() - copies.len()) as u64;
            // Move shared data for one file first, so that the other files can share the new copy.
            let mut moved_end = None;
            let (first, others): (Vec<ExtentCopy>, Vec<ExtentCopy>) =
                copies.into_iter().partition(|ExtentCopy { part, .. }| {
                    let end = (part.chunk, part.at + part.length);
                    let is_first = moved_end.is_none_or(|(chunk, offset)| end.0 != chunk || end.1 > offset);
                    moved_end = if is_first { Some(end) } else { moved_end };
                    is_first
                });
            for copies in [first, others] {
                commit_all(caller, &copies, keep, &mut total, &mut stuck_chunks).await?;
            }
        }
        match next {
            // The master has more candidates than it listed. Stop if the last round moved nothing.
            Some(cursor) if cursor.offset == u64::MAX && total.parts == total_at_round_start.parts => {
                return Ok(total);
            }
            Some(cursor) if total.bytes < max_bytes || is_in_stripe => {
                if cursor.offset == u64::MAX {
                    total_at_round_start = total;
                }
                after = next;
            }
            _ => return Ok(total),
        }
    }
}

async fn list_extents<C: Caller>(
    caller: &C,
    request: MasterRequest,
) -> Result<(Vec<LivePart>, Option<PartPlace>), ClientError> {
    match caller.call(ClientRequest::Master(request)).await? {
        ClientResponse::Master(MasterReply::Parts { parts, next }) => Ok((parts, next)),
        other => Err(unexpected(&other)),
    }
}

fn unexpected(response: &ClientResponse) -> ClientError {
    ClientError::Master(MasterError::Protocol(alloc::format!(
        "unexpected response during compaction: {response:?}"
    )))
}

/// Reads the extents by chunk and range, so that concurrent changes of their files do not matter. Omits those
/// that are gone, and adds unreadable chunks to `stuck_chunks`.
async fn read_batch<C: Caller>(
    caller: &C,
    batch: &[LivePart],
    stuck_chunks: &mut BTreeSet<ChunkId>,
) -> Result<Vec<ExtentCopy>, ClientError> {
    let by_chunk = || batch.chunk_by(|previous, next| previous.chunk == next.chunk);
    let chunks = by_chunk().map(|parts| parts[0].chunk).collect();
    let located: Option<BTreeMap<ChunkId, ExtentPlan>> =
        match caller.call(ClientRequest::Master(MasterRequest::LocateChunks { chunks })).await {
            Ok(ClientResponse::Master(MasterReply::Located(plan))) => Some(
                plan.extents.into_iter().map(|whole_chunk| (whole_chunk.chunk.chunk, whole_chunk)).collect(),
            ),
            Ok(other) => return Err(unexpected(&other)),
            Err(ClientError::Master(MasterError::Protocol(_))) => None,
            Err(error) => return Err(error),
        };
    let mut copies = Vec::new();
    for parts in by_chunk() {
        let chunk = parts[0].chunk;
        let read = match located.as_ref().map(|located| located.get(&chunk)) {
            _ if stuck_chunks.contains(&chunk) => continue,
            Some(None) => continue,
            Some(Some(whole_chunk)) => read_chunk(caller, whole_chunk, parts).await,
            None => read_through_files(caller, parts).await,
        };
        match read {
            Ok(read) => copies.extend(read),
            Err(ClientError::Closed) => return Err(ClientError::Closed),
            Err(_) => {
                stuck_chunks.insert(chunk);
            }
        }
    }
    Ok(copies)
}

/// Reads extents from a cluster of an earlier release, whose masters locate only files.
async fn read_through_files<C: Caller>(
    caller: &C,
    parts: &[LivePart],
) -> Result<Vec<ExtentCopy>, ClientError> {
    let mut copies = Vec::new();
    for part in parts {
        let extents = match locate_range(caller, *part).await {
            Err(ClientError::Master(MasterError::NotFound(_))) => continue,
            plan => plan?.extents,
        };
        if let [source] = &extents[..]
            && source.chunk.chunk == part.chunk
        {
            copies.extend(read_chunk(caller, source, &[*part]).await?);
        }
    }
    Ok(copies)
}

/// Defragments the next ranges that consist of many small extents. Returns the position at which to continue,
/// or `None` after the last file. Requires root. Files modified within `rest_ms` are only included if they
/// are severely fragmented. See [`clean`] for `keep`.
///
/// # Errors
/// Fails if the master rejects a request or is unreachable.
pub async fn gather<C: Caller>(
    caller: &C,
    from: Option<PartPlace>,
    rest_ms: u64,
    keep: bool,
    total: &mut Cleaned,
) -> Result<Option<PartPlace>, ClientError> {
    let (ranges, next) = list_extents(caller, MasterRequest::ListScattered { from, rest_ms }).await?;
    for range in ranges {
        match defragment_range(caller, range, rest_ms, keep).await {
            Ok(moved) => total.add(moved),
            Err(ClientError::Closed) => return Err(ClientError::Closed),
            Err(_) => total.left += 1,
        }
    }
    Ok(next)
}

/// Moves all extents of a range in order, so that they are contiguous in the pack and merge into one. If an
/// extent is overwritten concurrently, only that extent is skipped.
async fn defragment_range<C: Caller>(
    caller: &C,
    range: LivePart,
    rest_ms: u64,
    keep: bool,
) -> Result<Cleaned, ClientError> {
    let mut extents = locate_range(caller, range).await?.extents;
    if let [extent] = &extents[..] {
        // Marking zeros as a hole changes a file's status, so only a pass that an operator has asked for does
        // it.
        if !extent.is_hole && rest_ms > 0 {
            return Ok(Cleaned::default());
        }
        return holes::merge(caller, range, extent).await.map(|()| Cleaned::default());
    }
    // Writes since the listing may have split extents, and those at either end may have become large ones.
    extents.truncate(PAGE_EXTENTS.get() as usize);
    if extents.len() < 2 || extents.iter().map(|extent| extent.length).sum::<u64>() > MAX_BATCH_BYTES.get() {
        return Ok(Cleaned::default());
    }
    let mut rest = fetch(caller, extents.clone()).await?;
    let copy = |extent: &ExtentPlan| {
        let place = PartPlace { offset: extent.file_offset, ..range.place };
        let chunk = extent.chunk.chunk;
        let at = extent.chunk_offset as u32;
        let length = extent.length as u32;
        let data = rest.split_to(length as usize);
        // A hole repeats one small block of zeros. If that stayed shared, it would never merge with its
        // neighbours.
        let shares = data.iter().any(|byte| *byte != 0);
        ExtentCopy { part: LivePart { place, chunk, at, length, ..range }, data, shares }
    };
    commit_moves(caller, &extents.iter().map(copy).collect::<Vec<ExtentCopy>>(), keep).await
}

/// Returns the current locations of a range. Retries because the content id of a file that is being written
/// keeps changing.
async fn locate_range<C: Caller>(caller: &C, range: LivePart) -> Result<FilePlan, ClientError> {
    let LivePart { place: PartPlace { file: node, offset }, mut content, length, .. } = range;
    let mut attempts = 0..MAX_LOCATE_ATTEMPTS;
    loop {
        let request = MasterRequest::LocateFile { file: content, offset, length: length.into() };
        match caller.call(ClientRequest::Master(request)).await {
            Ok(ClientResponse::Master(MasterReply::Located(mut plan))) => {
                // The open tail is not an extent yet.
                let tail = plan.tail.take().map_or(u64::MAX, |tail| tail.file_offset);
                plan.extents.retain(|part| part.file_offset < tail);
                return Ok(plan);
            }
            Ok(other) => return Err(unexpected(&other)),
            Err(ClientError::Master(MasterError::NotFound(_))) if attempts.next().is_some() => {}
            Err(error) => return Err(error),
        }
        match caller.call(ClientRequest::Master(MasterRequest::StatFile { file: node })).await? {
            ClientResponse::Master(MasterReply::Status(status)) => content = status.id,
            other => return Err(unexpected(&other)),
        }
    }
}
