//! Merging narrow stripes into full-width ones. A new stripe takes all data of an old stripe or none of it,
//! so three shards and three shards do not make a stripe of four. Instead one narrow stripe is dissolved, and
//! its chunks fill the gaps of the others.

use alloc::vec::Vec;
use core::cmp::Reverse;

use cairn_core_types::erasure::Code;

/// Whether a stripe has fewer data shards than the cluster's code, and takes more space per byte.
pub(super) fn is_narrow(stripe: Code, cluster: Code) -> bool {
    stripe.data < cluster.data
        && stripe.width() * usize::from(cluster.data) > cluster.width() * usize::from(stripe.data)
}

/// Chooses the stripes that the `chunks` of a dissolved stripe fill to full width, as indexes into `others`,
/// their numbers of data shards. `None` if that would save no space: each chunk that is left over keeps two
/// more replicas, and only one stripe's parity is saved.
pub(super) fn receivers(code: Code, chunks: usize, others: &[usize]) -> Option<Vec<usize>> {
    let gap = |other: usize| usize::from(code.data).saturating_sub(others[other]);
    let mut widest_gap_first: Vec<usize> = (0..others.len()).filter(|other| gap(*other) > 0).collect();
    widest_gap_first.sort_by_key(|other| Reverse(gap(*other)));
    let mut leftover = chunks;
    let mut chosen = Vec::new();
    for other in widest_gap_first {
        if gap(other) <= leftover {
            leftover -= gap(other);
            chosen.push(other);
        }
    }
    (!chosen.is_empty() && 2 * leftover < code.parity.into()).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(shards: [u8; 2]) -> Code {
        Code { data: shards[0], parity: shards[1] }
    }

    #[test]
    fn a_stripe_is_narrow_only_if_the_clusters_code_takes_less_space() {
        for (stripe, cluster, narrow) in [
            ([3, 2], [4, 2], true),
            ([5, 3], [6, 3], true),
            ([4, 2], [6, 3], false),
            ([4, 3], [4, 2], false),
            ([2, 2], [0, 0], false),
        ] {
            assert_eq!(is_narrow(code(stripe), code(cluster)), narrow, "{stripe:?} in {cluster:?}");
        }
    }

    #[test]
    fn a_stripe_is_dissolved_only_if_its_chunks_fill_others() {
        let filled = |cluster, chunks, others: &[usize]| receivers(code(cluster), chunks, others);
        assert_eq!(filled([4, 2], 3, &[3, 3]), None);
        assert_eq!(filled([4, 2], 3, &[3, 3, 3, 3]), Some(Vec::from([0, 1, 2])));
        assert_eq!(filled([4, 2], 3, &[3, 2]), Some(Vec::from([1, 0])));
        assert_eq!(filled([6, 3], 2, &[3]), None);
        assert_eq!(filled([6, 3], 4, &[4, 4]), Some(Vec::from([0, 1])));
        assert_eq!(filled([6, 3], 5, &[4, 4, 4]), Some(Vec::from([0, 1])));
    }
}
