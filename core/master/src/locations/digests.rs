//! Digests of each server's replicas, by range of chunk ids, so that a block report can skip what has not
//! changed.
//!
//! A range's digest equals the chunkserver's only if listing the range would have no effect. A replica whose
//! report the master acts on, or that its server has yet to confirm, therefore adds a value that no
//! chunkserver computes. A hint adds what its replica would, so that a match confirms it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::RangeInclusive;

use super::Replica;
use super::rows::Row;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::limits::{Limit, REPLICAS_PER_REPORT_PAGE};
use cairn_core_types::message::{END_OF_REPORT, RangeDigest, ReplicaReport, ReplicaState};

/// The maximum number of ranges in one request, which bounds the chunkserver's work for it.
const MAX_RANGES_PER_REQUEST: Limit<usize> = Limit::new("reports.ranges_per_request", 128, 1);
/// A range that has grown beyond this number of pages is listed again, which splits it.
const MAX_RANGE_PAGES: usize = 4;

#[derive(Clone, Copy, Debug)]
struct Range {
    last: ChunkId,
    replicas: usize,
    digest: u64,
    /// No replica in the range has a higher chunk id.
    highest: ChunkId,
}

impl Range {
    fn empty(last: ChunkId) -> Range {
        Range { last, replicas: 0, digest: 0, highest: ChunkId::MIN }
    }

    fn add(&mut self, chunk: ChunkId, summand: u64) {
        self.replicas += 1;
        self.digest = self.digest.wrapping_add(summand);
        self.highest = self.highest.max(chunk);
    }
}

/// The disjoint ranges of each server, by their first chunk id. Each began as a page of a block report, or as
/// that many hints.
#[derive(Clone, Debug, Default)]
pub(super) struct Digests(BTreeMap<ServerId, BTreeMap<ChunkId, Range>>);

/// Returns what a replica of `row` adds to the digest of its range.
fn summand(row: &Row, replica: &Replica) -> u64 {
    let is_settled = row.health.is_readable()
        && replica.report.state == ReplicaState::Sealed
        && replica.confirmed
        && replica.required_from_report == 0;
    if is_settled { replica.report.digest() } else { replica.report.digest().rotate_left(32) }
}

impl Digests {
    /// Discards a server's ranges, so that its next report lists everything.
    pub(super) fn forget(&mut self, server: ServerId) {
        self.0.remove(&server);
    }

    /// Makes `ids` a range, in place of those that overlap it. `rows` are its rows with replicas of the
    /// server.
    pub(super) fn define(
        &mut self,
        server: ServerId,
        ids: &RangeInclusive<ChunkId>,
        rows: impl Iterator<Item = Row>,
    ) {
        let ranges = self.0.entry(server).or_default();
        while let Some((&first, range)) = ranges.range(..=*ids.end()).next_back()
            && range.last >= *ids.start()
        {
            ranges.remove(&first);
        }
        let mut range = Range::empty(*ids.end());
        for row in rows {
            for replica in row.replicas.iter().filter(|replica| replica.server == server) {
                range.add(replica.report.chunk, summand(&row, replica));
            }
        }
        ranges.insert(*ids.start(), range);
    }

    /// Accounts for the change of a row.
    pub(super) fn update(&mut self, old: &Row, new: &Row) {
        let is_as_readable = old.health.is_readable() == new.health.is_readable();
        let is_missing_from =
            |row: &Row, replica: &Replica| !is_as_readable || !row.replicas.contains(replica);
        for replica in old.replicas.iter().filter(|replica| is_missing_from(new, replica)) {
            if let Some(range) = self.range_of(replica.server, replica.report.chunk) {
                range.replicas = range.replicas.saturating_sub(1);
                range.digest = range.digest.wrapping_sub(summand(old, replica));
            }
        }
        for replica in new.replicas.iter().filter(|replica| is_missing_from(old, replica)) {
            if let Some(range) = self.range_of(replica.server, replica.report.chunk) {
                range.add(replica.report.chunk, summand(new, replica));
            }
        }
    }

    /// Accounts for a new replica that needs no action, of a chunk that is readable.
    pub(super) fn add_settled(&mut self, server: ServerId, report: &ReplicaReport) {
        if let Some(range) = self.range_of(server, report.chunk) {
            range.add(report.chunk, report.digest());
        }
    }

    /// Begins a new range at `chunk` if the current one is full and can end there. Hints arrive mostly in
    /// order, so their ranges get the size of a page.
    pub(super) fn make_room(&mut self, server: ServerId, chunk: ChunkId) {
        let Some(range) = self.range_of(server, chunk) else { return };
        if range.replicas >= REPLICAS_PER_REPORT_PAGE.get() && chunk > range.highest {
            let last = core::mem::replace(&mut range.last, ChunkId(chunk.0 - 1));
            self.merge_small_ranges(server);
            self.0.entry(server).or_default().insert(chunk, Range::empty(last));
        }
    }

    /// Returns whether a server's ranges cover all chunk ids.
    pub(super) fn is_complete(&self, server: ServerId) -> bool {
        let mut next = Some(ChunkId::MIN);
        let mut ranges = self.0.get(&server).into_iter().flatten();
        let is_contiguous = ranges.all(|(first, range)| {
            core::mem::replace(&mut next, range.last.0.checked_add(1).map(ChunkId)) == Some(*first)
        });
        is_contiguous && next.is_none()
    }

    pub(super) fn retain(&mut self, is_retained: impl Fn(ServerId) -> bool) {
        self.0.retain(|server, _| is_retained(*server));
    }

    fn range_of(&mut self, server: ServerId, chunk: ChunkId) -> Option<&mut Range> {
        let (_, range) = self.0.get_mut(&server)?.range_mut(..=chunk).next_back()?;
        (chunk <= range.last).then_some(range)
    }

    /// Returns the digest of `ids`, if that is one of the server's ranges.
    pub(super) fn get(&self, server: ServerId, ids: &RangeInclusive<ChunkId>) -> Option<u64> {
        let range = self.0.get(&server)?.get(ids.start())?;
        (range.last == *ids.end()).then_some(range.digest)
    }

    /// Joins adjacent ranges that fit in one page, so that the number of ranges follows the number of
    /// replicas.
    pub(super) fn merge_small_ranges(&mut self, server: ServerId) {
        let Some(ranges) = self.0.get_mut(&server) else { return };
        let mut merged: Vec<(ChunkId, Range)> = Vec::with_capacity(ranges.len());
        for (first, range) in core::mem::take(ranges) {
            match merged.last_mut() {
                Some((_, previous))
                    if previous.last.0 + 1 == first.0
                        && previous.replicas + range.replicas <= REPLICAS_PER_REPORT_PAGE.get() =>
                {
                    previous.last = range.last;
                    previous.replicas += range.replicas;
                    previous.highest = previous.highest.max(range.highest);
                    previous.digest = previous.digest.wrapping_add(range.digest);
                }
                _ => merged.push((first, range)),
            }
        }
        *ranges = merged.into_iter().collect();
    }

    /// Returns consecutive ranges from `first` on. The first one without a digest ends the list, and so does
    /// an oversized one. That has a digest only if it holds hints, because listing it would delay a new leader.
    pub(super) fn ranges_from(
        &self,
        server: ServerId,
        mut first: ChunkId,
        has_hints: bool,
    ) -> Vec<RangeDigest> {
        let mut list = Vec::new();
        for (&start, range) in self.0.get(&server).map(|ranges| ranges.range(first..)).into_iter().flatten() {
            let is_oversized = range.replicas > MAX_RANGE_PAGES * REPLICAS_PER_REPORT_PAGE.get();
            let next = if start == first {
                RangeDigest { last: range.last, digest: (has_hints || !is_oversized).then_some(range.digest) }
            } else {
                RangeDigest { last: ChunkId(start.0 - 1), digest: None }
            };
            list.push(next);
            if next.digest.is_none()
                || is_oversized
                || next.last == END_OF_REPORT
                || list.len() == MAX_RANGES_PER_REQUEST.get()
            {
                return list;
            }
            first = ChunkId(next.last.0 + 1);
        }
        list.push(RangeDigest { last: END_OF_REPORT, digest: None });
        list
    }
}

impl Hash for Digests {
    /// Hashes nothing: digests only let the master skip pages that would have no effect.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
