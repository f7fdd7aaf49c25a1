//! Reads extents from their chunks, and moves them into a pack.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

use super::{Cleaned, unexpected};
use crate::join::join_all;
use crate::{Caller, ClientRequest, ClientResponse, FileEdit, concatenate};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ExtentPlan, FilePlan, LivePart};
use cairn_core_types::payload::BLOCK_BYTES;

/// The most extents in one call. The client may have to split some, and merges calls into records of 1,000
/// moves.
const MAX_MOVES_PER_CALL: Limit<usize> = Limit::new("compactor.moves_per_call", 250, 1);

/// An extent with its data.
pub(super) struct ExtentCopy {
    pub(super) part: LivePart,
    pub(super) data: Bytes,
    /// See [`FileEdit::Move`].
    pub(super) shares: bool,
}

/// Reads ranges of chunks, and returns their concatenation.
pub(super) async fn fetch<C: Caller>(caller: &C, mut extents: Vec<ExtentPlan>) -> Result<Bytes, ClientError> {
    let mut length = 0;
    for extent in &mut extents {
        extent.file_offset = length;
        length += extent.length;
    }
    match caller
        .call(ClientRequest::Fetch(FilePlan { file: FileId::NONE, length, extents, tail: None }))
        .await?
    {
        ClientResponse::Data(pieces) => Some(concatenate(pieces))
            .filter(|data| data.len() as u64 == length)
            .ok_or_else(|| MasterError::Protocol("a read during compaction was incomplete".into()).into()),
        other => Err(unexpected(&other)),
    }
}

/// Reads extents of the chunk that `source` locates. A chunkserver verifies whole blocks, so extents that are
/// less than a block apart share one read.
pub(super) async fn read_chunk<C: Caller>(
    caller: &C,
    source: &ExtentPlan,
    parts: &[LivePart],
) -> Result<Vec<ExtentCopy>, ClientError> {
    let mut ranges: Vec<ExtentPlan> = Vec::new();
    // The position of each extent in the concatenation of the ranges.
    let mut positions = Vec::with_capacity(parts.len());
    for part in parts {
        let start = u64::from(part.at);
        let length = u64::from(part.length);
        match ranges.last_mut() {
            Some(last)
                if (last.chunk_offset..last.chunk_offset + last.length + BLOCK_BYTES).contains(&start) =>
            {
                last.length = last.length.max(start + length - last.chunk_offset);
                positions.push(last.file_offset + start - last.chunk_offset);
            }
            last => {
                let file_offset = last.map_or(0, |last| last.file_offset + last.length);
                positions.push(file_offset);
                ranges.push(ExtentPlan { file_offset, chunk_offset: start, length, ..source.clone() });
            }
        }
    }
    let data = fetch(caller, ranges).await?;
    let copy = |(part, position): (&LivePart, u64)| {
        let data = data.slice(position as usize..position as usize + part.length as usize);
        ExtentCopy { part: *part, data, shares: true }
    };
    Ok(parts.iter().zip(positions).map(copy).collect())
}

/// Moves extents of one file into one pack, with one log record. An extent that has changed is skipped.
pub(super) async fn commit_moves<C: Caller>(
    caller: &C,
    copies: &[ExtentCopy],
    keep: bool,
) -> Result<Cleaned, ClientError> {
    let Some(LivePart { place, replication, pack_key, .. }) = copies.first().map(|first| first.part) else {
        return Ok(Cleaned::default());
    };
    let edit = |ExtentCopy { part, data, shares }: &ExtentCopy| {
        let offset = part.place.offset;
        let chunk = part.chunk;
        let at = part.at;
        FileEdit::Move { offset, chunk, at, data: data.clone(), keep, shares: *shares }
    };
    let request = ClientRequest::Edit {
        file: place.file,
        storage: (replication, 0),
        pack_key,
        edits: copies.iter().map(edit).collect(),
    };
    let skipped: BTreeSet<u64> = match caller.call(request).await? {
        ClientResponse::Moved { skipped } => skipped.into_iter().collect(),
        other => return Err(unexpected(&other)),
    };
    let mut total = Cleaned::default();
    for ExtentCopy { part, .. } in copies {
        let offset = part.place.offset;
        let bytes = u64::from(part.length);
        match skipped.range(offset..offset + bytes).next() {
            Some(_) => total.left += 1,
            None => total.add(Cleaned { parts: 1, bytes, left: 0 }),
        }
    }
    Ok(total)
}

/// Moves extents of any files in order, and adds the chunks for which that fails to `stuck_chunks`.
pub(super) async fn commit_all<C: Caller>(
    caller: &C,
    copies: &[ExtentCopy],
    keep: bool,
    total: &mut Cleaned,
    stuck_chunks: &mut BTreeSet<ChunkId>,
) -> Result<(), ClientError> {
    // A call covers one chunk at most, so that a full cluster can free each before it needs room for the
    // next.
    let key =
        |ExtentCopy { part, .. }: &ExtentCopy| (part.place.file, part.chunk, part.replication, part.pack_key);
    let mut calls: Vec<&[ExtentCopy]> = Vec::new();
    for run in copies.chunk_by(|previous, next| key(previous) == key(next)) {
        calls.extend(run.chunks(MAX_MOVES_PER_CALL.get()));
    }
    let moves: Vec<_> = calls.iter().map(|call| commit_moves(caller, call, keep)).collect();
    for (result, call) in join_all(moves.into_iter()).await.into_iter().zip(calls) {
        match result {
            Ok(moved) => total.add(moved),
            Err(ClientError::Closed) => return Err(ClientError::Closed),
            Err(_) => {
                total.left += call.len() as u64;
                stuck_chunks.insert(call[0].part.chunk);
            }
        }
    }
    Ok(())
}
