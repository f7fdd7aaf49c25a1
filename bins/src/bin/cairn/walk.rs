//! Concurrent tree traversal. Many entries are processed at once, because each mostly waits for I/O.

use std::cmp::Reverse;

use anyhow::Result;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

/// Maximum number of entries in flight.
pub(crate) const MAX_CONCURRENCY: usize = 16;

/// Files of at least this size take several permits. More concurrency would use memory without being faster.
const LARGE_FILE_BYTES: u64 = 8 * 1024 * 1024;

/// Returns how many of the [`MAX_CONCURRENCY`] permits a file takes.
pub(crate) fn permits_for(length: u64) -> u32 {
    if length < LARGE_FILE_BYTES { 1 } else { MAX_CONCURRENCY as u32 / 2 }
}

/// Runs `work` on each item and on the items that it returns, so a directory precedes its contents. Each
/// failure is passed to `on_error`. If that returns an error, the walk stops and drops the work in flight.
pub(crate) async fn walk<T>(
    roots: Vec<T>,
    work: impl AsyncFn(T) -> Result<Vec<T>>,
    mut on_error: impl FnMut(Result<()>) -> Result<()>,
) -> Result<()> {
    let mut pending: Vec<T> = roots.into_iter().rev().collect();
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < MAX_CONCURRENCY
            && let Some(item) = pending.pop()
        {
            running.push(work(item));
        }
        match running.next().await {
            None => return Ok(()),
            Some(Ok(children)) => pending.extend(children.into_iter().rev()),
            Some(Err(error)) => on_error(Err(error))?,
        }
    }
}

/// Sorts deeper directories first, because finishing a parent may remove this user's access to it.
pub(crate) fn sort_deepest_first<T>(paths: &mut [(String, T)]) {
    paths.sort_by_key(|(path, _)| Reverse(path.matches('/').count()));
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[tokio::test]
    async fn walk_visits_each_item_once_and_stops_only_on_fatal_errors() {
        let in_flight = Cell::new(0);
        let max = Cell::new(0);
        let visited = RefCell::new(Vec::new());
        let work = async |n: u32| {
            in_flight.set(in_flight.get() + 1);
            max.set(max.get().max(in_flight.get()));
            tokio::task::yield_now().await;
            in_flight.set(in_flight.get() - 1);
            visited.borrow_mut().push(n);
            if n % 7 == 6 {
                return Err(anyhow::anyhow!("{n}"));
            }
            Ok(if n < 50 { vec![2 * n + 1, 2 * n + 2] } else { Vec::new() })
        };
        let mut failures = 0;
        let count_failure = |failure: Result<()>| {
            failures += usize::from(failure.is_err());
            Ok(())
        };
        walk(vec![0], &work, count_failure).await.unwrap();
        assert_eq!(failures, visited.borrow().iter().filter(|n| **n % 7 == 6).count());
        let mut seen = visited.take();
        seen.sort_unstable();
        assert!(seen.is_sorted_by(|a, b| a < b) && seen.len() > 50, "{seen:?}");
        assert_eq!(max.get(), MAX_CONCURRENCY);
        assert!(walk(vec![0], &work, |failure| failure).await.is_err());
    }
}
