//! Checks on the data that a request builds on: chunks that must be sealed first, and chunks that were lost
//! from memory.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::caller::WaitFor;
use crate::cluster::Cluster;
use crate::cluster::replicas::lost;
use crate::context::Context;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::{Edit, Identity, MasterRequest};
use cairn_core_types::requests::Source;

/// Returns the chunk that must be sealed before an upload can complete.
pub(crate) fn open_chunk_of_upload(
    cx: &Context,
    identity: &Identity,
    body: &MasterRequest,
) -> Option<ChunkId> {
    let MasterRequest::CompleteUpload { upload, .. } = body else { return None };
    let chunks = &cx.catalog.writable_upload(identity, *upload).ok()?.chunks;
    chunks.iter().copied().find(|chunk| cx.catalog.chunk(*chunk).is_some_and(|entry| entry.open().is_some()))
}

/// Returns the length of an upload's last chunk according to the writer's total, if all other chunks are
/// sealed.
pub(crate) fn last_chunk_length(cx: &Context, body: &MasterRequest, last: ChunkId) -> Option<u64> {
    let MasterRequest::CompleteUpload { upload, length } = body else { return None };
    let others = cx.catalog.upload(*upload)?.chunks.iter().filter(|chunk| **chunk != last);
    let lengths: Option<Vec<u64>> = others.map(|chunk| Some(cx.catalog.sealed(*chunk)?.length)).collect();
    length.checked_sub(lengths?.iter().sum())
}

/// Returns the open tails of the files that a request edits or closes, or the first one of those that it copies.
pub(crate) fn open_source_tails(
    cx: &Context,
    identity: &Identity,
    body: &MasterRequest,
    wait_for: WaitFor,
) -> Vec<ChunkId> {
    let tail =
        |file| cx.catalog.tail(file).map(|(chunk, ..)| chunk).filter(|chunk| wait_for.includes(*chunk));
    match body.rules().source {
        // The length of a file is unknown while a client is appending to it.
        Source::Edits(edits) => {
            let files = edits.iter().filter_map(Edit::file);
            let may_write =
                files.filter(|file| !cx.access.is_closed() || cx.catalog.may_seal(identity, *file).is_ok());
            may_write.filter_map(tail).collect::<BTreeSet<_>>().into_iter().collect()
        }
        Source::Files(sources) => {
            // A caller that may not read a file is about to be rejected, and must not cause a seal.
            let may_read =
                |path: &&String| !cx.access.is_closed() || cx.catalog.plan(identity, path, 0, 0, 1).is_ok();
            sources
                .iter()
                .filter(may_read)
                .filter_map(|source| tail(cx.catalog.file_at(source)?))
                .take(1)
                .collect()
        }
        Source::Stream { file, term } => {
            Vec::from_iter(tail(file).filter(|_| cx.catalog.may_close_stream(identity, file, term).is_ok()))
        }
        Source::Upload(_) | Source::Nothing => Vec::new(),
    }
}

/// Rejects a request that needs `scratch` data that is lost.
pub(crate) fn check_scratch_data(
    cx: &Context,
    cluster: &Cluster,
    body: &MasterRequest,
) -> Result<(), MasterError> {
    if !cx.catalog.has_classes() {
        return Ok(());
    }
    let files = match body.rules().source {
        Source::Upload(upload) => {
            let mut chunks = cx.catalog.upload(upload).into_iter().flat_map(|upload| &upload.chunks);
            let is_lost = chunks.any(|chunk| cluster.is_lost_scratch(cx, *chunk));
            return if is_lost { Err(lost("the start of the upload")) } else { Ok(()) };
        }
        Source::Files(files) => files,
        Source::Edits(_) | Source::Stream { .. } | Source::Nothing => return Ok(()),
    };
    for path in files {
        if cx.catalog.has_chunk_at(path, |chunk| cluster.is_lost_scratch(cx, chunk)) {
            return Err(lost(path));
        }
    }
    Ok(())
}
