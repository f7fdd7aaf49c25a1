//! Paged block reports: the leader names ranges of chunk ids with digests of the replicas that it knows, and
//! the chunkserver lists only a range that differs. See `docs/internals/block-reports.md`.

use alloc::vec::Vec;
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};

use super::{FromServer, ReplicaReport, ReplicaState};
use crate::id::ChunkId;
use crate::limits::REPLICAS_PER_REPORT_PAGE;

/// The end of the last range of a block report.
pub const END_OF_REPORT: ChunkId = ChunkId::MAX;

/// A range of chunk ids that begins directly after the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeDigest {
    /// The last chunk id of the range.
    pub last: ChunkId,
    /// The [`digest_of`] the replicas that the leader knows in the range, or `None` if it needs them listed.
    pub digest: Option<u64>,
}

impl ReplicaReport {
    /// Hashes all fields. The function is part of the wire protocol.
    pub fn digest(&self) -> u64 {
        let state = match self.state {
            ReplicaState::Open => 1,
            ReplicaState::Fenced => 2,
            ReplicaState::Sealed => 3,
            ReplicaState::Damaged => 4,
            ReplicaState::Gone => 5,
        };
        let content = u64::from(self.version.0) << 32 | u64::from(self.crc);
        [self.chunk.0, self.volume.0, content, self.length]
            .into_iter()
            .fold(mix(state), |hash, word| mix(hash ^ word))
    }
}

/// The finalizer of SplitMix64, a permutation in which each input bit affects each output bit.
fn mix(word: u64) -> u64 {
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

/// Returns the digest of a set of replicas. It is a sum, so that the leader can update it for one replica.
pub fn digest_of(replicas: impl Iterator<Item = ReplicaReport>) -> u64 {
    replicas.fold(0, |sum, replica| sum.wrapping_add(replica.digest()))
}

/// Returns the response to [`super::ToServer::RequestPage`]. `replicas_in` lists the chunkserver's replicas
/// in a range, which is never empty, in chunk order.
pub fn answer_page_request<I: Iterator<Item = ReplicaReport>>(
    report: u64,
    mut first: ChunkId,
    ranges: &[RangeDigest],
    replicas_in: impl Fn(RangeInclusive<ChunkId>) -> I,
) -> FromServer {
    let mut matched_to = None;
    for &RangeDigest { last, digest } in ranges {
        if last < first {
            break;
        }
        if digest.is_none_or(|digest| digest != digest_of(replicas_in(first..=last))) {
            return list_page(report, first..=last, replicas_in(first..=last));
        }
        matched_to = Some(last);
        first = ChunkId(last.0.saturating_add(1));
    }
    match matched_to {
        Some(last) => FromServer::ReportPage { report, first: None, last, replicas: Vec::new() },
        // The request has no valid range.
        None => list_page(report, first..=END_OF_REPORT, replicas_in(first..=END_OF_REPORT)),
    }
}

fn list_page(
    report: u64,
    range: RangeInclusive<ChunkId>,
    mut held: impl Iterator<Item = ReplicaReport>,
) -> FromServer {
    let replicas: Vec<ReplicaReport> = held.by_ref().take(REPLICAS_PER_REPORT_PAGE.get()).collect();
    let last = held.next().and(replicas.last()).map_or(*range.end(), |replica| replica.chunk);
    FromServer::ReportPage { report, first: Some(*range.start()), last, replicas }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ChunkVersion, VolumeId};

    fn replica(chunk: u64) -> ReplicaReport {
        let volume = VolumeId(7);
        let version = ChunkVersion(2);
        let state = ReplicaState::Sealed;
        ReplicaReport { chunk: ChunkId(chunk), volume, version, length: 10, crc: 99, state }
    }

    /// Returns the listed range and the number of replicas in it, for a server with the chunks 1 to `held`.
    fn answer(held: u64, ranges: &[(u64, Option<u64>)]) -> (Option<u64>, u64, usize) {
        let ranges: Vec<_> =
            ranges.iter().map(|&(last, digest)| RangeDigest { last: ChunkId(last), digest }).collect();
        let replicas_in =
            |ids: RangeInclusive<ChunkId>| (1..=held).map(replica).filter(move |r| ids.contains(&r.chunk));
        match answer_page_request(1, ChunkId(1), &ranges, replicas_in) {
            FromServer::ReportPage { first, last, replicas, .. } => {
                (first.map(|first| first.0), last.0, replicas.len())
            }
            other => panic!("{other}"),
        }
    }

    #[test]
    fn digest_has_its_released_value_and_depends_on_every_field() {
        let base = replica(5);
        assert_eq!(base.digest(), 0x79a7_056d_5bf5_119d);
        for changed in [
            replica(6),
            ReplicaReport { volume: VolumeId(8), ..base },
            ReplicaReport { version: ChunkVersion(1), ..base },
            ReplicaReport { length: 9, ..base },
            ReplicaReport { crc: 98, ..base },
            ReplicaReport { state: ReplicaState::Damaged, ..base },
        ] {
            assert_ne!(changed.digest(), base.digest(), "{changed:?}");
        }
    }

    #[test]
    fn response_lists_one_page_of_the_first_range_that_differs() {
        let digest = |ids: RangeInclusive<u64>| Some(digest_of(ids.map(replica)));
        assert_eq!(answer(4, &[(2, digest(1..=2)), (9, digest(3..=4))]), (None, 9, 0));
        assert_eq!(answer(4, &[(2, digest(1..=2)), (9, digest(3..=5)), (20, None)]), (Some(3), 9, 2));
        let page = REPLICAS_PER_REPORT_PAGE.get();
        assert_eq!(answer(page as u64, &[(u64::MAX, None)]), (Some(1), u64::MAX, page));
        assert_eq!(answer(page as u64 + 1, &[(u64::MAX, None)]), (Some(1), page as u64, page));
    }

    #[test]
    fn ranges_out_of_order_are_ignored() {
        assert_eq!(answer(1, &[]), (Some(1), u64::MAX, 1));
        assert_eq!(answer(1, &[(0, None)]), (Some(1), u64::MAX, 1));
        assert_eq!(answer(1, &[(5, Some(replica(1).digest())), (3, None)]), (None, 5, 0));
    }
}
