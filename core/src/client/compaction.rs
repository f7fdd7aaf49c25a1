//! Compaction and defragmentation. Compaction reads the live extents of a mostly dead chunk, appends them to
//! a pack and repoints the files, which leaves the old chunk unreferenced. Defragmentation rewrites runs of
//! small extents in the same way.
//!
//! Neither changes a file's bytes or its content id. A file that is modified or copied concurrently keeps its
//! reference to the old chunk, which a later pass compacts. The work runs in a client, so the data takes the
//! normal path with the normal checks.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::future::{Future, poll_fn};
use core::pin::Pin;
use core::task::Poll;

use super::{Caller, ClientRequest, ClientResponse, FileEdit};
use crate::error::{ClientError, MasterError};
use crate::id::ChunkId;
use crate::message::{FilePlan, LivePart, MasterReply, MasterRequest, PartPlace};

/// The maximum number of extents moved concurrently.
const MAX_BATCH_EXTENTS: usize = 64;
/// The maximum total size of those extents, unless a single one is larger.
const MAX_BATCH_BYTES: u64 = 32 << 20;
/// The number of extents listed per request.
const PAGE: u32 = 1_000;
/// A file that changes this many times between a stat and a locate is left for a later pass.
const LOCATE_TRIES: u32 = 20;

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

/// Moves all live data out of chunks that are at least `dead_percent` dead, and separates files of different
/// storage classes that share a chunk, until `max_bytes` have been moved. The master chooses the new packs,
/// and paces cold data by the speed of re-encoding. Requires root. With `keep`, the old chunks are retained
/// as long as deleted files are, because a backup of the master's directory may refer to them.
///
/// # Errors
/// Fails if the master rejects a request or is unreachable. Data that was already moved stays moved.
pub async fn clean<C: Caller>(
    caller: &C,
    dead_percent: u8,
    max_bytes: u64,
    keep: bool,
) -> Result<Cleaned, ClientError> {
    let (mut cleaned, mut after) = (Cleaned::default(), None);
    // A chunk with an unmovable extent cannot be freed anyway, and must not delay the chunks after it.
    let mut stuck = BTreeSet::new();
    let mut before = cleaned;
    // Do not stop in the middle of a stripe: a partly written one could not be encoded.
    let mut is_in_stripe = false;
    loop {
        let (parts, next) =
            page(caller, MasterRequest::ListParts { after, limit: PAGE, dead_percent }).await?;
        let mut rest = &parts[..];
        while !rest.is_empty() && (cleaned.bytes < max_bytes || is_in_stripe) {
            let mut bytes = 0;
            let fits = |part: &&LivePart| {
                bytes += u64::from(part.length);
                bytes <= MAX_BATCH_BYTES
            };
            let count = rest.iter().take(MAX_BATCH_EXTENTS).take_while(fits).count().max(1);
            let (now, later) = rest.split_at(count);
            rest = later;
            is_in_stripe = now.last().is_some_and(|part| part.is_continued);
            // Move shared data for one file first, so that the other files can share the new copy.
            let mut moves = (ChunkId(0), 0);
            let (first, others): (Vec<&LivePart>, Vec<&LivePart>) = now.iter().partition(|part| {
                let (of, end) = (part.chunk, part.at + part.length);
                let is_first = moves.0 != of || end > moves.1;
                moves = if is_first { (of, end) } else { moves };
                is_first
            });
            for mut parts in [first, others] {
                cleaned.left += parts.extract_if(.., |part| stuck.contains(&part.chunk)).count() as u64;
                let moved = all(parts.iter().map(|part| move_extent(caller, part, keep))).await;
                for (part, moved) in parts.into_iter().zip(moved) {
                    match moved {
                        Ok(()) => {
                            cleaned.parts += 1;
                            cleaned.bytes += u64::from(part.length);
                        }
                        Err(ClientError::Closed) => return Err(ClientError::Closed),
                        Err(ClientError::Master(MasterError::Changed(_) | MasterError::NotFound(_))) => {
                            cleaned.left += 1
                        }
                        Err(_) => {
                            cleaned.left += 1;
                            stuck.insert(part.chunk);
                        }
                    }
                }
            }
        }
        match next {
            // The master has more candidates than it listed. Stop if the last round moved nothing.
            Some(place) if place.offset == u64::MAX && cleaned.parts == before.parts => return Ok(cleaned),
            Some(place) if cleaned.bytes < max_bytes || is_in_stripe => {
                before = if place.offset == u64::MAX { cleaned } else { before };
                after = next;
            }
            _ => return Ok(cleaned),
        }
    }
}

async fn page<C: Caller>(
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

async fn move_extent<C: Caller>(caller: &C, part: &LivePart, keep: bool) -> Result<(), ClientError> {
    let LivePart {
        place: PartPlace { file, offset }, content, chunk, at, length, replication, pack_key, ..
    } = *part;
    let (handle, ends) = match caller.call(ClientRequest::OpenFile { file: content }).await? {
        ClientResponse::Opened { handle, length, .. } => (handle, length),
        other => return Err(unexpected(&other)),
    };
    let read = caller.call(ClientRequest::Read { handle, offset, length }).await;
    caller.call(ClientRequest::Release { handle }).await?;
    let data = joined(read?)?;
    if data.len() != length as usize {
        let text = alloc::format!(
            "read {} of {length} bytes at offset {offset} of a file of {ends} bytes",
            data.len()
        );
        return Err(ClientError::Master(MasterError::Changed(text)));
    }
    let edits = Vec::from([FileEdit::Move { offset, chunk, at, data, keep, shares: true }]);
    caller.call(ClientRequest::Edit { file, storage: (replication, 0), pack_key, edits }).await.map(drop)
}

fn joined(read: ClientResponse) -> Result<Bytes, ClientError> {
    match read {
        ClientResponse::Data(pieces) => Ok(super::joined(pieces)),
        other => Err(unexpected(&other)),
    }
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
    gathered: &mut Cleaned,
) -> Result<Option<PartPlace>, ClientError> {
    let (stretches, next) = page(caller, MasterRequest::ListScattered { from, rest_ms }).await?;
    for stretch in stretches {
        match defragment_range(caller, stretch, keep).await {
            Ok(parts) => {
                gathered.parts += parts;
                gathered.bytes += u64::from(stretch.length);
            }
            Err(ClientError::Closed) => return Err(ClientError::Closed),
            Err(_) => gathered.left += 1,
        }
    }
    Ok(next)
}

/// Moves all extents of a range in order, so that they are contiguous in the pack and merge into one. If an
/// extent is overwritten concurrently, only that extent is skipped.
async fn defragment_range<C: Caller>(caller: &C, stretch: LivePart, keep: bool) -> Result<u64, ClientError> {
    let plan = locate(caller, stretch).await?;
    let places: Vec<_> = plan
        .extents
        .iter()
        .map(|part| (part.file_offset, part.chunk.chunk, part.chunk_offset, part.length))
        .collect();
    let bytes: u64 = places.iter().map(|(.., length)| length).sum();
    // The extents at either end of the range may have become large ones.
    if places.len() < 2 || bytes > MAX_BATCH_BYTES {
        return Ok(0);
    }
    let mut rest = joined(caller.call(ClientRequest::Fetch(plan)).await?)?;
    if rest.len() as u64 != bytes {
        return Err(ClientError::Master(MasterError::Changed(alloc::format!("{}", stretch.place.file))));
    }
    let edits = places.iter().map(|&(offset, chunk, at, length)| {
        let data = rest.split_to(length as usize);
        // A hole repeats one small block of zeros. If that stayed shared, it would never merge with its
        // neighbours.
        let shares = data.iter().any(|byte| *byte != 0);
        FileEdit::Move { offset, chunk, at: at as u32, data, keep, shares }
    });
    let (file, storage, pack_key) = (stretch.place.file, (stretch.replication, 0), stretch.pack_key);
    caller.call(ClientRequest::Edit { file, storage, pack_key, edits: edits.collect() }).await?;
    Ok(places.len() as u64)
}

/// Returns the current locations of a range. Retries because the content id of a file that is being written
/// keeps changing.
async fn locate<C: Caller>(caller: &C, stretch: LivePart) -> Result<FilePlan, ClientError> {
    let LivePart { place: PartPlace { file: node, offset }, mut content, length, .. } = stretch;
    let mut tries = 0..LOCATE_TRIES;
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
            Err(ClientError::Master(MasterError::NotFound(_))) if tries.next().is_some() => {}
            Err(error) => return Err(error),
        }
        match caller.call(ClientRequest::Master(MasterRequest::StatFile { file: node })).await? {
            ClientResponse::Master(MasterReply::Status(status)) => content = status.id,
            other => return Err(unexpected(&other)),
        }
    }
}

/// Runs the futures concurrently and returns their outputs in order.
async fn all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut doing: Vec<Result<Pin<Box<F>>, F::Output>> = futures.map(|future| Ok(Box::pin(future))).collect();
    poll_fn(|cx| {
        let mut is_done = true;
        for one in &mut doing {
            if let Ok(future) = one {
                match future.as_mut().poll(cx) {
                    Poll::Ready(output) => *one = Err(output),
                    Poll::Pending => is_done = false,
                }
            }
        }
        if is_done { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    doing.into_iter().filter_map(Result::err).collect()
}
