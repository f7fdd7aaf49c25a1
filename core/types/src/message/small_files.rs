//! The locations of many small files at once, for prefetching.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::id::FileId;
use crate::message::{ExtentPlan, FilePlan};

/// The small files among some entries of a directory, laid end to end in the order in which they are stored.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct SmallFiles {
    /// The files, in the order of their bytes in `plan`.
    pub files: Vec<FileVersion>,
    /// Where the bytes are. Files that are adjacent in a chunk share one extent, and so one token and one
    /// read. The plan has the file id 0.
    pub plan: FilePlan,
}

/// Identifies a file's bytes for good, because under one content id bytes are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileVersion {
    /// The file's [`FileStatus::id`](super::FileStatus::id).
    pub content: FileId,
    /// Its length in bytes.
    pub length: u64,
}

impl SmallFiles {
    /// The number of directory entries that one request examines.
    pub const MAX_ENTRIES: u32 = 256;
    /// The length of the largest file that counts as small.
    pub const MAX_FILE_BYTES: u64 = 512 << 10;
    /// The maximum total length of the files in one response.
    pub const MAX_BYTES: u64 = 4 << 20;

    /// Combines files, each of which is one extent.
    #[doc(hidden)]
    pub fn from_extents(located: impl IntoIterator<Item = (FileId, ExtentPlan)>) -> SmallFiles {
        let mut plan = FilePlan { file: FileId::NONE, length: 0, extents: Vec::new(), tail: None };
        let mut files = Vec::new();
        for (content, extent) in located {
            let length = extent.length;
            match plan.extents.last_mut() {
                // A token may cover only the extent for which it was issued.
                Some(last)
                    if last.chunk.chunk == extent.chunk.chunk
                        && last.chunk_offset + last.length == extent.chunk_offset
                        && last.replicas == extent.replicas =>
                {
                    // An open chunk is described as ending with the extent.
                    last.length += length;
                    last.chunk = extent.chunk;
                }
                _ => {
                    let index = plan.extents.len() as u32;
                    plan.extents.push(ExtentPlan {
                        index,
                        file_offset: plan.length,
                        is_hole: false,
                        ..extent
                    });
                }
            }
            plan.length += length;
            files.push(FileVersion { content, length });
        }
        SmallFiles { files, plan }
    }

    /// Keeps the wanted files that have a replica to read. Drops whatever the plan does not cover or exceeds
    /// the limits.
    #[doc(hidden)]
    pub fn retain(self, mut is_wanted: impl FnMut(FileId) -> bool) -> SmallFiles {
        let mut offset = 0;
        let mut selected = Vec::new();
        for FileVersion { content, length } in self.files.into_iter().take(Self::MAX_ENTRIES as usize) {
            if !(1..=Self::MAX_FILE_BYTES).contains(&length) || offset + length > Self::MAX_BYTES {
                break;
            }
            let covers = |extent: &&ExtentPlan| {
                extent.file_offset <= offset && offset + length - extent.file_offset <= extent.length
            };
            let Some(extent) = self.plan.extents.iter().find(covers) else { break };
            if !extent.replicas.is_empty() && is_wanted(content) {
                let chunk_offset = extent.chunk_offset + (offset - extent.file_offset);
                selected.push((content, ExtentPlan { chunk_offset, length, ..extent.clone() }));
            }
            offset += length;
        }
        SmallFiles::from_extents(selected)
    }
}
