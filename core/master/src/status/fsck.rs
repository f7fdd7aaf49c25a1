//! Answers `fsck` queries: lists chunks that are missing, under-replicated or over-replicated, and stray
//! replicas, whose chunk ids this log never allocated.

use alloc::string::String;
use alloc::vec::Vec;

use super::Report;
use crate::locations::{Quality, Replica};
use crate::stripes::env::ReplicaView;
use crate::stripes::health::ShardProblems;
use crate::stripes::shards;
use cairn_core_catalog::Chunk;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{
    ClassSetting, Finding, GroupProblem, Identity, MasterReply, Problem, ReplicaReport, Stray,
};

/// The maximum number of chunks examined for one page of findings. Each may need a path lookup, and other
/// requests wait meanwhile.
pub(super) const MAX_FSCK_PAGE: Limit<u32> = Limit::new("fsck.page_chunks", 500, 1);
/// `fsck` checks files after all chunks. Its cursor is then a file id plus this value, which no chunk id
/// reaches.
const FILE_CURSOR_BASE: u64 = 1 << 63;
/// The names and extents that are examined for one page of lost files.
const LOST_FILES_BUDGET: Limit<usize> =
    Limit::new("fsck.lost_files_budget", if cfg!(test) { 4 } else { 50_000 }, 1);

impl Report<'_> {
    pub(crate) fn fsck(&self, after: Option<ChunkId>, limit: u32) -> MasterReply {
        let limit = limit.clamp(1, MAX_FSCK_PAGE.get()) as usize;
        let mut findings = Vec::new();
        let first = after.and_then(|after| after.0.checked_sub(FILE_CURSOR_BASE));
        if first.is_none() {
            let chunks: Vec<ChunkId> =
                self.cx.catalog.chunks_after(after).take(limit).map(|(id, _)| id).collect();
            findings.extend(chunks.iter().filter_map(|chunk| self.finding(*chunk)));
            if chunks.len() == limit {
                return MasterReply::Findings { findings, next: chunks.last().copied() };
            }
        }
        let left = limit.saturating_sub(findings.len()).max(1);
        let (files, next) =
            self.cx.catalog.files_with_missing_data(FileId(first.unwrap_or(0)), left, |chunk, entry| {
                self.is_available(chunk, entry)
            });
        findings.extend(files.into_iter().filter_map(|(file, chunk)| {
            let path = self.cx.catalog.path_of(file);
            let ClassSetting { replicas: goal, class } = self.cx.catalog.chunk(chunk)?.keeping();
            Some(Finding {
                chunk,
                path,
                problem: Problem::Missing,
                good: 0,
                goal,
                class: Some(class.before_encoding()),
                lacks_racks: 0,
                in_group: None,
                corrupt: self.cluster.corrupt_replicas(self.cx, chunk) > 0,
                tolerance: None,
            })
        }));
        MasterReply::Findings { findings, next: next.map(|file| ChunkId(FILE_CURSOR_BASE + file.0)) }
    }

    /// Returns a page of the names at or below `path` whose files have lost data. A healthy cluster needs no
    /// scan.
    pub(crate) fn lost_files(
        &self,
        identity: &Identity,
        path: &str,
        after: Option<FileId>,
    ) -> Result<(Vec<String>, Option<FileId>), MasterError> {
        let counts = self.problem_counts();
        let cluster = self.cluster;
        // Its replicas count until it is declared dead, which is too late for a promotion.
        let has_absent_server =
            cluster.servers.iter().any(|(_, server)| server.live && server.peer.is_none());
        if cluster.locations.is_indexed() && counts.missing + counts.lost_scratch == 0 && !has_absent_server {
            return Ok((Vec::new(), None));
        }
        let is_reachable = |chunk| {
            let replicas = cluster.locations.replicas(chunk, self.cx.expected(chunk));
            replicas.iter().any(|(quality, replica)| {
                *quality != Quality::Bad && cluster.servers.peer(replica.server).is_some()
            })
        };
        let is_available = |chunk, entry: &Chunk| {
            self.is_available(chunk, entry)
                && (!has_absent_server || entry.open().is_some() || is_reachable(chunk))
        };
        let page =
            self.cx.catalog.lost_files(identity, path, (after, LOST_FILES_BUDGET.get()), is_available)?;
        if !page.0.is_empty() && (has_absent_server || cluster.awaits_reports(self.cx)) {
            return Err(self.cx.awaiting_reports());
        }
        Ok(page)
    }

    /// Returns a page of replicas whose chunk ids this log did not issue.
    pub(crate) fn strays(&self, after: Option<ChunkId>, limit: u32) -> MasterReply {
        let limit = limit.clamp(1, MAX_FSCK_PAGE.get()) as usize;
        let chunks: Vec<ChunkId> = self.cluster.locations.chunks_after(after).take(limit).collect();
        let next = if chunks.len() == limit { chunks.last().copied() } else { None };
        let stray = |(_, replica): &(_, Replica)| {
            let ReplicaReport { chunk, volume, length, .. } = replica.report;
            Stray { chunk, server: replica.server, volume, length }
        };
        let unknown = chunks.into_iter().filter(|chunk| !self.cx.catalog.has_allocated(*chunk));
        let strays = unknown.flat_map(|chunk| {
            self.cluster.locations.replicas(chunk, None).iter().map(stray).collect::<Vec<Stray>>()
        });
        MasterReply::Strays { strays: strays.collect(), next }
    }

    fn finding(&self, chunk: ChunkId) -> Option<Finding> {
        let entry = self.cx.catalog.chunk(chunk)?;
        let expected = self.cx.expected(chunk);
        let mut good = self.cluster.locations.good_writable_count(chunk, expected);
        let goal = entry.replicas();
        let mut lacks_racks = 0;
        let ShardProblems { in_group, crowds_rack } = match entry.group {
            Some((group, _)) if self.cluster.locations.is_readable(chunk, expected) => {
                self.stripes.shard_problem(
                    ReplicaView { cx: self.cx, cluster: self.cluster, repair: self.repair },
                    group,
                    chunk,
                )
            }
            Some(_) => ShardProblems {
                in_group: shards::is_recoverable(self.cx, self.cluster, chunk).then_some(GroupProblem::Lost),
                crowds_rack: false,
            },
            None => ShardProblems::default(),
        };
        let problem = match entry.open() {
            Some(open) => {
                let found = self.open_problem(chunk, &entry, open)?;
                good = found.good;
                found.problem
            }
            None => match self.sealed_problem(chunk) {
                Some(Problem::Missing) => Problem::Missing,
                _ if in_group.is_some() => Problem::UnderReplicated,
                Some(problem) => problem,
                None => {
                    lacks_racks = self.cluster.lacks_racks(self.cx, chunk).max(crowds_rack.into());
                    (lacks_racks > 0).then_some(Problem::UnderReplicated)?
                }
            },
        };
        let path = self.cx.catalog.chunk_path(chunk);
        // Earlier releases do not know the class `cold`.
        let class = Some(entry.class.before_encoding());
        let corrupt = self.cluster.corrupt_replicas(self.cx, chunk) > 0;
        let tolerance =
            entry.group.and_then(|(stripe, _)| self.stripes.stripe_tolerance(self.cx, self.cluster, stripe));
        Some(Finding { chunk, path, problem, good, goal, class, lacks_racks, in_group, corrupt, tolerance })
    }
}
