//! Giving back what is dead in chunks that files have parts of. What still lives there is read, appended to a pack and put in its place, after
//! which nobody refers to the old chunk. Files in many small parts are written together in the same way.
//!
//! No file changes by it: its content keeps its number, and whoever changes or copies a file meanwhile keeps the old chunk, which is then
//! cleaned another time. This is done by a client, so the bytes go the way on which all others go, with the same checks.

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

/// Parts that are moved at once.
const AT_ONCE: usize = 64;
/// Bytes of them at the most, unless one alone has more.
const AT_ONCE_BYTES: u64 = 32 << 20;
/// Parts asked for with one request.
const PAGE: u32 = 1_000;
/// A file that changes so often between two questions is gathered another time.
const LOCATE_TRIES: u32 = 20;

/// What was done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// Parts of files that were moved.
    pub parts: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Parts that somebody changed meanwhile, or that could not be read.
    pub left: u64,
}

/// Moves everything out of the chunks of which at least `dead_percent` is dead, and separates files of different storage classes that share a chunk, until
/// `most_bytes` were moved. The master chooses the new packs, and paces cold data by how fast it is encoded again. Root only. With `keep` the old chunks
/// stay for as long as something deleted: a backup of the master's directory may refer to them.
///
/// # Errors
/// The master's refusal, or that it can't be reached. What was moved before stays moved.
pub async fn clean<C: Caller>(
    caller: &C,
    dead_percent: u8,
    most_bytes: u64,
    keep: bool,
) -> Result<Cleaned, ClientError> {
    let (mut cleaned, mut after) = (Cleaned::default(), None);
    // A chunk of which a part can't be moved stays anyway, and must not hold up those behind it.
    let mut stuck = BTreeSet::new();
    let mut before = cleaned;
    // A stripe that is only partly written could not be encoded.
    let mut is_in_stripe = false;
    loop {
        let (parts, next) =
            page(caller, MasterRequest::ListParts { after, limit: PAGE, dead_percent }).await?;
        let mut rest = &parts[..];
        while !rest.is_empty() && (cleaned.bytes < most_bytes || is_in_stripe) {
            let mut bytes = 0;
            let fits = |part: &&LivePart| {
                bytes += u64::from(part.length);
                bytes <= AT_ONCE_BYTES
            };
            let count = rest.iter().take(AT_ONCE).take_while(fits).count().max(1);
            let (now, later) = rest.split_at(count);
            rest = later;
            is_in_stripe = now.last().is_some_and(|part| part.is_continued);
            // What files have in common is moved for one of them first, so that the others can share it there, too.
            let mut moves = (ChunkId(0), 0);
            let (first, others): (Vec<&LivePart>, Vec<&LivePart>) = now.iter().partition(|part| {
                let (of, end) = (part.chunk, part.at + part.length);
                let is_first = moves.0 != of || end > moves.1;
                moves = if is_first { (of, end) } else { moves };
                is_first
            });
            for mut parts in [first, others] {
                cleaned.left += parts.extract_if(.., |part| stuck.contains(&part.chunk)).count() as u64;
                let moved = all(parts.iter().map(|part| move_part(caller, part, keep))).await;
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
            // There are more than were listed: whoever finds nothing that moves ends.
            Some(place) if place.offset == u64::MAX && cleaned.parts == before.parts => return Ok(cleaned),
            Some(place) if cleaned.bytes < most_bytes || is_in_stripe => {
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
        "unexpected answer to the cleaner: {response:?}"
    )))
}

async fn move_part<C: Caller>(caller: &C, part: &LivePart, keep: bool) -> Result<(), ClientError> {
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
        let text = alloc::format!("{} of {length} bytes at {offset} of a file of {ends}", data.len());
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

/// Writes the next stretches of files together that consist of many small parts, and returns where to go on; `None` at the end of all files. Root only.
/// Of files that were changed within `rest_ms`, only the worst. `keep` as in [`clean`].
///
/// # Errors
/// The master's refusal, or that it can't be reached.
pub async fn gather<C: Caller>(
    caller: &C,
    from: Option<PartPlace>,
    rest_ms: u64,
    keep: bool,
    gathered: &mut Cleaned,
) -> Result<Option<PartPlace>, ClientError> {
    let (stretches, next) = page(caller, MasterRequest::ListScattered { from, rest_ms }).await?;
    for stretch in stretches {
        match gather_stretch(caller, stretch, keep).await {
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

/// Moves all parts of a stretch in their order, so that they follow each other in the pack, and are one. A part that is written over meanwhile stays
/// out of that alone.
async fn gather_stretch<C: Caller>(caller: &C, stretch: LivePart, keep: bool) -> Result<u64, ClientError> {
    let plan = locate(caller, stretch).await?;
    let places: Vec<_> = plan
        .extents
        .iter()
        .map(|part| (part.file_offset, part.chunk.chunk, part.chunk_offset, part.length))
        .collect();
    let bytes: u64 = places.iter().map(|(.., length)| length).sum();
    // The parts at its ends may have become large ones.
    if places.len() < 2 || bytes > AT_ONCE_BYTES {
        return Ok(0);
    }
    let mut rest = joined(caller.call(ClientRequest::Fetch(plan)).await?)?;
    if rest.len() as u64 != bytes {
        return Err(ClientError::Master(MasterError::Changed(alloc::format!("{}", stretch.place.file))));
    }
    let edits = places.iter().map(|&(offset, chunk, at, length)| {
        let data = rest.split_to(length as usize);
        // The zeros of a hole are the same few again and again, and would never join their neighbours.
        let shares = data.iter().any(|byte| *byte != 0);
        FileEdit::Move { offset, chunk, at: at as u32, data, keep, shares }
    });
    let (file, storage, pack_key) = (stretch.place.file, (stretch.replication, 0), stretch.pack_key);
    caller.call(ClientRequest::Edit { file, storage, pack_key, edits: edits.collect() }).await?;
    Ok(places.len() as u64)
}

/// Where the bytes of a stretch are now. A file that is being written has another content every moment.
async fn locate<C: Caller>(caller: &C, stretch: LivePart) -> Result<FilePlan, ClientError> {
    let LivePart { place: PartPlace { file: node, offset }, mut content, length, .. } = stretch;
    let mut tries = 0..LOCATE_TRIES;
    loop {
        let request = MasterRequest::LocateFile { file: content, offset, length: length.into() };
        match caller.call(ClientRequest::Master(request)).await {
            Ok(ClientResponse::Master(MasterReply::Located(mut plan))) => {
                // What somebody appends to is no part yet.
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

/// Waits for all of them, which go on side by side.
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
