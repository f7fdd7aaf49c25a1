//! A small sort for the few replicas or shards of a chunk. The standard library's sort generates a lot of
//! code for each key type.

/// Sorts stably, like `sort_by_key`, in quadratic time.
pub(crate) fn sort_few<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    for next in 1..items.len() {
        let own = key(&items[next]);
        let position = items[..next].partition_point(|item| key(item) <= own);
        (position..next).rev().for_each(|at| items.swap(at, at + 1));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn sort_few_matches_the_standard_stable_sort(mut items in proptest::collection::vec((0_u8..4, any::<u8>()), 0..12)) {
            let mut sorted = items.clone();
            sorted.sort_by_key(|item| item.0);
            super::sort_few(&mut items, |item| item.0);
            prop_assert_eq!(items, sorted);
        }
    }
}
