//! The health of chunks. `fsck` lists the chunks that have a problem here, and the status and the metrics
//! count them.

use super::Report;
use crate::stripes::shards;
use cairn_core_catalog::{Chunk, OpenChunk, Owner};
use cairn_core_types::config::ms;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::{Problem, StorageClass};

/// The problem of an open chunk.
pub(super) struct OpenProblem {
    pub(super) problem: Problem,
    pub(super) good: u8,
    awaits_finish_restore: bool,
}

/// The numbers of chunks with each problem. See [`cairn_core_types::message::ClusterStatus`].
pub(super) struct ProblemCounts {
    pub(super) under_replicated: u64,
    pub(super) missing: u64,
    pub(super) over_replicated: u64,
    pub(super) lost_scratch: u64,
    pub(super) awaits_finish_restore: bool,
}

impl Report<'_> {
    pub(super) fn open_problem(
        &self,
        chunk: ChunkId,
        entry: &Chunk,
        open: &OpenChunk,
    ) -> Option<OpenProblem> {
        let state = self.seals.availability(self.cx, self.cluster, chunk, entry, open);
        let (problem, good) = match entry.owner {
            Owner::File(_) if state.is_unreadable => (Problem::Missing, 0),
            Owner::File(_) if state.good < entry.replicas() => (Problem::UnderReplicated, state.good),
            Owner::File(_) => return None,
            Owner::Upload(upload) => {
                let silence = ms(self.cx.config.upload_expiry_ms / 2);
                // No server can return and no copy can help, as after a power loss under an `async` upload.
                let has_failed = (state.is_unreadable || state.good == 0)
                    && open.members.iter().all(|member| self.cluster.servers.peer(member.server).is_some());
                if has_failed
                    || self
                        .clients
                        .uploads()
                        .get(&upload)
                        .is_none_or(|last_used| self.cx.now >= *last_used + silence)
                {
                    (Problem::Unsettled, 0)
                } else if usize::from(state.good) < open.members.len() {
                    // Nothing is missing, because no file has this data yet. But the upload depends on it.
                    (Problem::UnderReplicated, state.good)
                } else {
                    return None;
                }
            }
        };
        Some(OpenProblem { problem, good, awaits_finish_restore: state.awaits_finish_restore })
    }

    pub(super) fn sealed_problem(&self, chunk: ChunkId) -> Option<Problem> {
        match self.cluster.locations.problem(chunk, self.cx.expected(chunk))? {
            Problem::Missing if shards::is_recoverable(self.cx, self.cluster, chunk) => {
                Some(Problem::UnderReplicated)
            }
            problem => Some(problem),
        }
    }

    /// Returns whether a chunk's data can be read from the live servers.
    pub(super) fn is_available(&self, chunk: ChunkId, entry: &Chunk) -> bool {
        let problem = match entry.open() {
            Some(open) => self.open_problem(chunk, entry, open).map(|found| found.problem),
            None => self.sealed_problem(chunk),
        };
        problem != Some(Problem::Missing)
    }

    /// Takes the counts of sealed chunks from the indexes, and visits the open ones.
    pub(super) fn problem_counts(&self) -> ProblemCounts {
        let catalog = &self.cx.catalog;
        let (under_replicated, missing, over_replicated, lost_scratch) =
            self.stripes.class_counts(self.cx, self.cluster);
        let mut counts = ProblemCounts {
            under_replicated: under_replicated + self.cluster.locations.index().needing_read_only(),
            missing,
            over_replicated,
            lost_scratch,
            awaits_finish_restore: false,
        };
        let tails = catalog.open_tails().map(|(_, tail)| tail);
        for chunk in tails.chain(catalog.open_upload_chunks()) {
            let Some(entry) = catalog.chunk(chunk) else { continue };
            let Some(found) = entry.open().and_then(|open| self.open_problem(chunk, &entry, open)) else {
                continue;
            };
            counts.awaits_finish_restore |= found.awaits_finish_restore;
            match found.problem {
                Problem::Missing => counts.add_missing(&entry),
                Problem::UnderReplicated => counts.under_replicated += 1,
                _ => {}
            }
        }
        for chunk in self.short_chunks.iter() {
            if let Some(entry) = catalog.chunk(chunk).filter(|entry| self.is_available(chunk, entry)) {
                counts.add_missing(&entry);
            }
        }
        counts
    }
}

impl ProblemCounts {
    /// Counts a chunk that the indexes do not know to be missing.
    fn add_missing(&mut self, entry: &Chunk) {
        if entry.class == StorageClass::Scratch {
            self.lost_scratch += 1;
            // A log accepts no records meanwhile, so the cluster must not pass for healthy.
            self.under_replicated += u64::from(entry.open().is_some());
        } else {
            self.missing += 1;
        }
    }
}
