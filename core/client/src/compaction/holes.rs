//! Has the master merge the holes that an earlier release stored as many extents. No data moves.

use alloc::vec::Vec;

use super::moves::fetch;
use crate::{Caller, ClientRequest};
use cairn_core_types::error::ClientError;
use cairn_core_types::message::{ExtentPlan, LivePart, MasterRequest};

/// The size of the first read. Data that is not a hole usually shows that in its first bytes.
const PROBE_BYTES: u64 = 4_096;

/// Merges the holes from `range` on, if its only extent is the listed one and holds zeros.
pub(super) async fn merge<C: Caller>(
    caller: &C,
    range: LivePart,
    extent: &ExtentPlan,
) -> Result<(), ClientError> {
    let LivePart { place, chunk, at, length, .. } = range;
    let is_unchanged =
        (extent.chunk.chunk, extent.chunk_offset, extent.length) == (chunk, at.into(), length.into());
    if is_unchanged && (extent.is_hole || has_only_zeros(caller, extent).await?) {
        let request = MasterRequest::MergeHoles { file: place.file, offset: place.offset, chunk, at, length };
        caller.call(ClientRequest::Master(request)).await?;
    }
    Ok(())
}

async fn has_only_zeros<C: Caller>(caller: &C, extent: &ExtentPlan) -> Result<bool, ClientError> {
    for length in (extent.length > PROBE_BYTES).then_some(PROBE_BYTES).into_iter().chain([extent.length]) {
        let bytes = fetch(caller, Vec::from([ExtentPlan { length, ..extent.clone() }])).await?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}
