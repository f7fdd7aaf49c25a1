//! A parallel map on scoped threads.

use std::sync::Mutex;

use crate::cluster::lock;

/// Applies `work` to each item on `jobs` threads. The results are in the order of the items.
///
/// # Panics
/// If `work` panics.
pub fn each<T, R: Send>(
    items: impl IntoIterator<Item = T, IntoIter: Send>,
    jobs: usize,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items = &Mutex::new(items.into_iter().enumerate());
    let work = &work;
    let mut results: Vec<(usize, R)> = std::thread::scope(|scope| {
        let take = || {
            let (i, item) = lock(items).next()?;
            Some((i, work(item)))
        };
        let workers: Vec<_> = (0..jobs.max(1))
            .map(|_| scope.spawn(move || std::iter::from_fn(take).collect::<Vec<_>>()))
            .collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("work does not panic")).collect()
    });
    results.sort_by_key(|(i, _)| *i);
    results.into_iter().map(|(_, result)| result).collect()
}
