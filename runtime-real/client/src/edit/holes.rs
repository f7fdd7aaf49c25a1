//! Finds the holes of a file. A hole is stored as one block of zeros that is referenced repeatedly, and
//! nothing marks such blocks. Repeated extents are therefore read, and only verified zeros are reported as a
//! hole.

use std::collections::HashMap;
use std::sync::PoisonError;

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::ChunkId;
use cairn_core::message::{ExtentPlan, MasterReply, MasterRequest};

use super::{File, PIECE_BYTES, TRIES};
use crate::Result;

/// The maximum number of zero ranges remembered.
const MAX_ZERO_RANGES: usize = 256;
/// The size of the first read. Data that is not a hole usually shows that in its first bytes.
const FIRST_BYTES: u64 = 4_096;

/// Ranges of chunks that are known to be zeros, as start and end offsets. They never change.
#[derive(Debug, Default)]
pub(super) struct Zeros(Vec<(ChunkId, u64, u64)>);

fn part(extent: &ExtentPlan) -> (ChunkId, u64, u64) {
    (extent.chunk.chunk, extent.chunk_offset, extent.chunk_offset + extent.length)
}

#[doc(hidden)]
impl File {
    /// Returns the offset of the next hole at or after `offset`, or of the next data if `is_hole` is false.
    /// The end of the file counts as a hole. Returns `None` if there is no such offset.
    pub async fn seek(&self, offset: u64, is_hole: bool) -> Result<Option<u64>> {
        self.sync().await?;
        for _ in 0..TRIES {
            match self.seek_stored(offset, is_hole).await {
                Err(ClientError::Master(MasterError::NotFound(_)) | ClientError::Stale(_)) => {}
                found => return found,
            }
        }
        // The file keeps changing or is in the trash. Reporting all of it as data is always valid.
        let end = self.state().end();
        Ok((offset < end).then_some(if is_hole { end } else { offset }))
    }

    async fn seek_stored(&self, offset: u64, is_hole: bool) -> Result<Option<u64>> {
        let reader = self.reader(true).await?;
        let mut at = offset;
        while at < reader.len() {
            let request =
                MasterRequest::LocateFile { file: reader.id(), offset: at, length: reader.len() - at };
            let extents = match self.cluster.master(request).await? {
                MasterReply::Located(plan) => plan.extents,
                other => unreachable!("unexpected response to LocateFile: {other:?}"),
            };
            let mut uses: HashMap<(ChunkId, u64), u32> = HashMap::new();
            for (chunk, from, _) in extents.iter().map(part) {
                *uses.entry((chunk, from)).or_default() += 1;
            }
            let before = at;
            for extent in &extents {
                let (chunk, from, to) = part(extent);
                // Appended data that is not sealed yet may be missing between the extents.
                if !(extent.file_offset..extent.file_offset + extent.length).contains(&at) {
                    continue;
                }
                let zeros = || self.zeros.lock().unwrap_or_else(PoisonError::into_inner);
                let mut is_zeros =
                    zeros().0.iter().any(|known| known.0 == chunk && known.1 <= from && to <= known.2);
                if !is_zeros && uses.get(&(chunk, from)).is_some_and(|uses| *uses > 1) {
                    let end = reader.len().min(extent.file_offset + extent.length);
                    is_zeros = end - extent.file_offset == extent.length
                        && has_only_zeros(&reader, extent.file_offset, end).await?;
                    if is_zeros {
                        let known = &mut zeros().0;
                        known.insert(0, (chunk, from, to));
                        known.truncate(MAX_ZERO_RANGES);
                    } else {
                        uses.remove(&(chunk, from));
                    }
                }
                if is_zeros == is_hole {
                    return Ok(Some(at));
                }
                at = extent.file_offset + extent.length;
            }
            if at == before {
                return Ok(Some(if is_hole { reader.len() } else { at }));
            }
        }
        Ok((is_hole && offset < reader.len()).then_some(reader.len()))
    }
}

async fn has_only_zeros(reader: &crate::FileReader, mut from: u64, to: u64) -> Result<bool> {
    let mut step = FIRST_BYTES;
    while from < to {
        let length = step.min(to - from) as usize;
        if reader.read_at(from, length).await? != vec![0; length] {
            return Ok(false);
        }
        (from, step) = (from + step, PIECE_BYTES as u64);
    }
    Ok(true)
}
